"""Authenticated connections (links) between nodes, over which the other packages send requests by node ID.

Open `pool.py` first. Its `Links` class is the package's interface, together with `incoming_request.py` and
`response.py`. `connection.py` runs one link over a TLS socket from `tls_sockets.py`, and `dispatch.py` routes that
link's events. `dialer.py` opens new links, `admission.py` decides which ones to keep, and `adaptive_timeout.py`
scales timeouts with latency.
"""
