"""A small S3 server on loopback. Like Amazon S3, it reads a `+` in a URL's path as a space."""

from __future__ import annotations

import threading
import time
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import TYPE_CHECKING
from urllib.parse import parse_qsl, unquote_plus

if TYPE_CHECKING:
    import ssl
    from collections.abc import Iterator

PIECE_SIZE = 8 << 10


class FakeS3(ThreadingHTTPServer):
    """Serves one bucket of any name. It waits `pause` seconds after each piece of a body in either direction."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.objects: dict[str, bytes] = {}
        self.hosts: set[str] = set()
        self.pause = 0.0
        self.missing = 404, b"<Code>NoSuchKey</Code>"  # the response for a missing object
        self.requests: list[str] = []  # their methods
        self.denials: dict[str, tuple[int, str]] = {}  # the status and the error code, by method
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)

    def handle_error(self, *_: object) -> None:
        """Ignore clients that reject the certificate."""


@contextmanager
def fake_s3(tls: ssl.SSLContext | None = None) -> Iterator[FakeS3]:
    with FakeS3(tls) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


class _Handler(BaseHTTPRequestHandler):
    server: FakeS3
    protocol_version = "HTTP/1.1"

    def log_message(self, *_: object) -> None:
        pass

    def do_GET(self) -> None:
        path, _, query = self.path.partition("?")
        key, objects = unquote_plus(path)[1:].partition("/")[2], self.server.objects
        self.server.hosts.add(self.headers["Host"])
        status, body, content = 200, b"", b""
        while missing := int(self.headers.get("Content-Length", 0)) - len(content):
            content += self.rfile.read(min(missing, PIECE_SIZE))
            time.sleep(self.server.pause)
        self.server.requests.append(self.command)
        if denial := self.server.denials.get(self.command):
            status, body = denial[0], f"<Error><Code>{denial[1]}</Code></Error>".encode()
        elif self.command == "PUT":
            objects[key] = content
        elif self.command == "DELETE":
            objects.pop(key, None)
        elif self.command == "POST":  # DeleteObjects
            key = content.decode().partition("<Key>")[2].partition("</Key>")[0]
            objects.pop(key, None)
            body = f"<DeleteResult><Deleted><Key>{key}</Key></Deleted></DeleteResult>".encode()
        elif not key:
            body = self._listing(dict(parse_qsl(query)).get("prefix", ""))
        else:
            status, body = (200, objects[key]) if key in objects else self.server.missing
        self._send(status, body)

    do_HEAD = do_PUT = do_POST = do_DELETE = do_GET  # noqa: N815

    def _listing(self, prefix: str) -> bytes:
        rows = (
            f"<Contents><Key>{key}</Key><Size>{len(data)}</Size><LastModified>2024-01-02T03:04:05Z</LastModified>"
            "</Contents>"
            for key, data in sorted(self.server.objects.copy().items())
            if key.startswith(prefix)
        )
        return f"<ListBucketResult>{''.join(rows)}</ListBucketResult>".encode()

    def _send(self, status: int, body: bytes) -> None:
        self.send_response(status)
        for name, value in {"Content-Length": len(body), "ETag": '"1"'}.items():
            self.send_header(name, str(value))
        self.end_headers()
        for start in range(0, 0 if self.command == "HEAD" else len(body), PIECE_SIZE):
            self.wfile.write(body[start : start + PIECE_SIZE])
            time.sleep(self.server.pause)
