"""A general HTTP/1.1 server on trio and httptools, with sendfile and pre-rendered responses for hot requests.

A handler receives a size-limited `Request` and returns a `Response` (both in `message.py`). The server takes care of
HEAD, Range, conditional requests, timeouts, limits and malformed input.

Start with `server.py`, then `connection.py`, which reads requests through `parser.py` or `fast_path.py` and sends
responses through `response_writer.py`. `server_context.py` has the state that the connections share, and
`listening.py` opens the listening sockets, or `inherited.py` takes them from a service manager. `browser_guard.py`
has the checks against requests from web pages, and `socket_table.py` finds the owner of a client socket.
For HTTPS, `tls.py` encrypts a connection and `certificate.py` loads the certificate.
"""
