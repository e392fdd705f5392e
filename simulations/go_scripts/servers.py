"""Two small HTTP servers through which the scripts talk to the comparison."""

from __future__ import annotations

import threading
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import TYPE_CHECKING

from simulations.go_scripts.suite import PROXY_ADDRESS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from contextlib import AbstractContextManager


class _Server(ThreadingHTTPServer):
    request_queue_size = 256


class _QuietHandler(BaseHTTPRequestHandler):
    def log_message(self, *_: object, **__: object) -> None:
        """Log nothing."""


def recording_relay(on_request: Callable[[str], None]) -> AbstractContextManager[int]:
    """Forward requests to the test proxy, and report the address at which each one arrived. Yields the port."""

    class Handler(_QuietHandler):
        def do_GET(self) -> None:
            on_request(self.connection.getsockname()[0])
            with closing(HTTPConnection(PROXY_ADDRESS)) as proxy, suppress(ConnectionError):
                proxy.request("GET", self.path)
                response = proxy.getresponse()
                self.send_response_only(response.status, response.reason)
                for name in ("Content-Type", "Location"):
                    if value := response.getheader(name):
                        self.send_header(name, value)
                self.end_headers()
                self.wfile.write(response.read())

    return _serving(Handler)


def receiver(on_post: Callable[[str], None]) -> AbstractContextManager[int]:
    """Pass the body of each POST request to `on_post`, and respond when that has returned. Yields the port."""

    class Handler(_QuietHandler):
        def do_POST(self) -> None:
            on_post(self.rfile.read(int(self.headers["Content-Length"])).decode())
            self.send_response(204)
            self.end_headers()

    return _serving(Handler)


@contextmanager
def _serving(handler: type[BaseHTTPRequestHandler]) -> Iterator[int]:
    with _Server(("", 0), handler) as server:  # The namespace has only loopback addresses.
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()
