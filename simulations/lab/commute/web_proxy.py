"""The office's web proxy. It requires a password, and connects only to the lab's upstream, whatever the host name."""

from __future__ import annotations

import select
import socket
import threading
from base64 import b64encode
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from simulations.lab.netns import UPSTREAM, in_namespace

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from simulations.lab.netns import Host

_PORT: Final = 3128
_LOGIN: Final = "staff:office-password"
_UPSTREAM_TIMEOUT: Final = 30.0  # seconds
_CHUNK_SIZE: Final = 1 << 16
_EMPTY: Final = ("Content-Length", "0")


class _Server(ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 128


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with suppress(OSError):  # The client has left.
            super().handle()

    def do_CONNECT(self) -> None:
        if not self._authenticate():
            return
        try:
            upstream = socket.create_connection((UPSTREAM, int(self.path.rpartition(":")[2])), _UPSTREAM_TIMEOUT)
        except OSError:
            self._respond(503, [_EMPTY])
            return
        self.close_connection = True
        with upstream:
            self._respond(200, [])
            _relay(self.connection, upstream)

    def do_GET(self) -> None:
        if not self._authenticate():
            return
        url = urlsplit(self.path)
        target = url._replace(scheme="", netloc="").geturl()
        try:
            with closing(HTTPConnection(UPSTREAM, url.port, _UPSTREAM_TIMEOUT)) as upstream:
                upstream.request(self.command, target, headers=dict(self.headers))
                response = upstream.getresponse()
                body = response.read()
        except (OSError, HTTPException):
            self._respond(503, [_EMPTY])
        else:
            self._respond(response.status, response.getheaders(), body)

    def do_HEAD(self) -> None:
        self.do_GET()

    def log_message(self, *_: object) -> None:
        """Log nothing. The scenario observes the client side."""

    def _authenticate(self) -> bool:
        """Return whether the request has the password, and ask for it otherwise."""
        is_valid = self.headers["Proxy-Authorization"] == f"Basic {b64encode(_LOGIN.encode()).decode()}"
        if not is_valid:
            self._respond(407, [("Proxy-Authenticate", 'Basic realm="office"'), _EMPTY])
        return is_valid

    def _respond(self, status: int, fields: Iterable[tuple[str, str]], body: bytes = b"") -> None:
        self.send_response_only(status)
        for name, value in fields:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)


def _relay(first: socket.socket, second: socket.socket) -> None:
    while readable := select.select([first, second], [], [], _UPSTREAM_TIMEOUT)[0]:
        for end in readable:
            if not (data := end.recv(_CHUNK_SIZE)):
                return
            (second if end is first else first).sendall(data)


@contextmanager
def running_web_proxy(host: Host) -> Iterator[str]:
    """Run the proxy on `host`, and yield its URL with the password."""
    with in_namespace(host.namespace):  # The server's threads stay in the namespace in which they start.
        server = _Server((host.address, _PORT), _Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
    with server:
        try:
            yield f"http://{_LOGIN}@{host.address}:{_PORT}"
        finally:
            server.shutdown()
