"""A company's web proxy and its module proxy, which require a password and record the logins that they reject.

Both connect only to the lab's upstream, whatever the host name.
"""

from __future__ import annotations

import select
import socket
import ssl
import threading
from base64 import b64encode
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from simulations.lab.external_services import MODULE_PROXY_HOST
from simulations.lab.machines import PORT as UPSTREAM_PORT
from simulations.lab.netns import UPSTREAM, in_namespace

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from pathlib import Path

    from simulations.lab.netns import Host

USER: Final = "staff"
_WEB_PORT: Final = 3128
_MODULE_PORT: Final = 8443
_UPSTREAM_TIMEOUT: Final = 30.0  # seconds
_CHUNK_SIZE: Final = 1 << 16
_EMPTY: Final = ("Content-Length", "0")


class PasswordProxy(ThreadingTCPServer):
    """A server that clients reach at `authority`. `rejected` has the client's address for each wrong password."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, name: str, port: int, handler: type[_Handler]) -> None:
        super().__init__(("0.0.0.0", port), handler)  # Bound only within this namespace.
        self.authority = f"{name}:{port}"
        self.password = "office-password"
        self.rejected: list[str] = []

    @property
    def url_with_password(self) -> str:
        """The value of HTTP_PROXY for a web proxy."""
        return f"http://{USER}:{self.password}@{self.authority}"


class _Handler(BaseHTTPRequestHandler):
    """Handles the requests to a web proxy."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: PasswordProxy
    login_field = "Proxy-Authorization"
    challenge_field = "Proxy-Authenticate"
    challenge_status = 407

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
            with closing(HTTPConnection(UPSTREAM, self._upstream_port(), _UPSTREAM_TIMEOUT)) as upstream:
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

    def _upstream_port(self) -> int | None:
        return urlsplit(self.path).port

    def _authenticate(self) -> bool:
        """Return whether the request has the password, and ask for it otherwise."""
        login = self.headers[self.login_field]
        if login == "Basic " + b64encode(f"{USER}:{self.server.password}".encode()).decode():
            return True
        if login is not None:
            self.server.rejected.append(self.client_address[0])
        self._respond(self.challenge_status, [(self.challenge_field, 'Basic realm="office"'), _EMPTY])
        return False

    def _respond(self, status: int, fields: Iterable[tuple[str, str]], body: bytes = b"") -> None:
        self.send_response_only(status)
        for name, value in fields:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)


class _ModuleHandler(_Handler):
    """Handles the requests to a module proxy."""

    login_field = "Authorization"
    challenge_field = "WWW-Authenticate"
    challenge_status = 401

    def _upstream_port(self) -> int:
        return UPSTREAM_PORT


def _relay(first: socket.socket, second: socket.socket) -> None:
    while readable := select.select([first, second], [], [], _UPSTREAM_TIMEOUT)[0]:
        for end in readable:
            if not (data := end.recv(_CHUNK_SIZE)):
                return
            (second if end is first else first).sendall(data)


@contextmanager
def running_web_proxy(host: Host) -> Iterator[PasswordProxy]:
    with in_namespace(host.namespace):
        server = PasswordProxy(host.address, _WEB_PORT, _Handler)
    with _serving(host, server):
        yield server


@contextmanager
def running_module_proxy(host: Host, certificate: Path) -> Iterator[PasswordProxy]:
    """Run the proxy on the code host's machine. It has TLS, without which `go` sends no password."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    with in_namespace(host.namespace):
        server = PasswordProxy(MODULE_PROXY_HOST, _MODULE_PORT, _ModuleHandler)
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    with _serving(host, server):
        yield server


@contextmanager
def _serving(host: Host, server: PasswordProxy) -> Iterator[None]:
    with in_namespace(host.namespace):  # The server's threads stay in the namespace in which they start.
        threading.Thread(target=server.serve_forever, daemon=True).start()
    with server:
        try:
            yield
        finally:
            server.shutdown()
