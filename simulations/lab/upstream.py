"""The lab's upstream: a module proxy and checksum database, served from a directory, that counts every byte.

`python -m simulations.lab.upstream DIRECTORY PORT [CLIENT …]` prints `ready` and serves until it is stopped. The
clients, given by IP address, get the login page of a captive portal for every request. With a leading `--login
CERTIFICATE USER:PASSWORD`, it uses HTTPS and requires that login. With `--no-ranges` as the first argument, it
ignores Range headers.

Each line on its standard input is a query, answered by one line of JSON. `tally` returns the number of requests for
each path and the body bytes sent for them, including interrupted responses. `under way` lists the bodies that are
being sent, each with `client`, `path` and `sent`.
"""

from __future__ import annotations

import json
import os
import re
import socket
import ssl
import sys
from base64 import b64encode
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import unquote

import trio

if TYPE_CHECKING:
    from collections.abc import Iterator

    Stream = trio.SocketStream | trio.SSLStream[trio.SocketStream]

GONE_SUFFIX: Final = ".gone"  # A file that has been renamed with this suffix gets the status 410.
_MAX_HEAD: Final = 16 << 10
_CHUNK_SIZE: Final = 32 << 10
_SEND_BUFFER: Final = 64 << 10  # Small, so that an interrupted response is counted about as far as it was delivered.
_HASH_SIZE: Final = 32
_RANGE: Final = re.compile(rb"\r\nRange: bytes=(?!-\r)([0-9]{0,15})-([0-9]{0,15})\r\n")
_ETAG: Final = b'ETag: "immutable"\r\n'  # The files never change, so every If-Range matches.
_PORTAL_PAGE: Final = b"<!DOCTYPE html><title>Welcome to the hotel</title><form><input name=room></form>\n"


@dataclass(slots=True)
class Tally:
    """The requests and body bytes for one path."""

    requests: int = 0
    bytes: int = 0


@dataclass(slots=True, eq=False)
class ServedBody:
    """A response body that is being sent. `sent` is the number of bytes so far."""

    client: str
    path: str
    sent: int = 0


class LabUpstream:
    """Serves the files below `root`. A tile is served at any width up to that of the stored one."""

    def __init__(self, root: Path, captives: frozenset[str], login: str = "", *, has_ranges: bool = True) -> None:
        """Create the server.

        `captives` are the clients behind the portal, and `login` is a NAME:PASSWORD to require.
        """
        self._root = root
        self._captives = captives
        self._has_ranges = has_ranges
        self._authorization = b"Authorization: Basic " + b64encode(login.encode()) if login else b""
        self._tallies: dict[str, Tally] = {}
        self._in_flight: list[ServedBody] = []

    async def serve(self, port: int, certificate: str = "") -> None:
        # Bound only within this namespace.
        listeners: list[Any] = await trio.open_tcp_listeners(port, host="0.0.0.0")
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate)
            listeners = [trio.SSLListener(listener, context, https_compatible=True) for listener in listeners]
        print("ready", flush=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._serve_queries)
            nursery.start_soon(trio.serve_listeners, self._connection, listeners)

    async def _serve_queries(self) -> None:
        async with trio.lowlevel.FdStream(os.dup(sys.stdin.fileno())) as queries:
            pending = b""
            async for data in queries:
                *whole, pending = (pending + data).split(b"\n")
                for query in whole:
                    print(json.dumps(self._run_query(query.decode())), flush=True)

    def _run_query(self, query: str) -> object:
        if query == "tally":
            return {path: asdict(tally) for path, tally in self._tallies.items()}
        return [asdict(body) for body in self._in_flight]

    async def _connection(self, stream: Stream) -> None:
        transport = stream.transport_stream if isinstance(stream, trio.SSLStream) else stream
        transport.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER)
        client, buffer = transport.socket.getpeername()[0], b""
        try:
            while True:
                while b"\r\n\r\n" not in buffer:
                    data = await stream.receive_some(_MAX_HEAD)
                    if not data or len(buffer) > _MAX_HEAD:
                        return
                    buffer += data
                head, _, buffer = buffer.partition(b"\r\n\r\n")
                path = unquote(head.split(b" ")[1].decode("latin-1")).partition("?")[0]
                if self._authorization in head:
                    await self._respond(stream, client, path, head)
                else:
                    await stream.send_all(_head(401, 0))
        except (trio.BrokenResourceError, trio.ClosedResourceError, IndexError):
            return
        finally:
            await trio.aclose_forcefully(stream)

    async def _respond(self, stream: Stream, client: str, path: str, request: bytes) -> None:
        part = _RANGE.search(request) if self._has_ranges else None
        has_body = not request.startswith(b"HEAD ")
        if client in self._captives:
            await stream.send_all(_head(200, len(_PORTAL_PAGE), b"text/html") + _PORTAL_PAGE * has_body)
            return
        tally = self._tallies.setdefault(path, Tally())
        tally.requests += 1
        if generated := self._generate(path):
            status, data = generated
            await stream.send_all(_head(status, len(data)) + data * has_body)
            tally.bytes += len(data) * has_body
            return
        found = self._find(path)
        if found is None:
            status = 410 if os.path.lexists(f"{self._root}{path}{GONE_SUFFIX}") else 404
            await stream.send_all(_head(status, 10, b"text/plain; charset=utf-8") + b"not found\n" * has_body)
            return
        descriptor, size = found
        start, end = (0, size) if part is None else _bounds(part[1], part[2], size)
        try:
            with self._sending(client, path) as body:
                length = max(end - start, 0)
                content_range = b"" if part is None else b"Content-Range: bytes %d-%d/%d\r\n" % (start, end - 1, size)
                ranges = (b"Accept-Ranges: bytes\r\n" + _ETAG) * self._has_ranges
                await stream.send_all(_head(200 if part is None else 206, length, more=ranges + content_range))
                while has_body and body.sent < length:
                    chunk = os.pread(descriptor, min(_CHUNK_SIZE, length - body.sent), start + body.sent)
                    await stream.send_all(chunk)
                    tally.bytes += len(chunk)
                    body.sent += len(chunk)
        finally:
            os.close(descriptor)

    @contextmanager
    def _sending(self, client: str, path: str) -> Iterator[ServedBody]:
        body = ServedBody(client, path)
        self._in_flight.append(body)
        try:
            yield body
        finally:
            self._in_flight.remove(body)

    def _generate(self, _path: str, /) -> tuple[int, bytes] | None:
        """Return the status and body of a response that is not a file. Only subclasses have any."""
        return None

    def _find(self, path: str) -> tuple[int, int] | None:
        """Return an open descriptor for `path` and the number of bytes to send, or None if it does not exist."""
        if "/../" in path:
            return None
        file = self._root / path.lstrip("/")
        whole, partial, width = path.rpartition(".p/")
        try:
            if file.is_file():
                descriptor = os.open(file, os.O_RDONLY)
                return descriptor, os.fstat(descriptor).st_size
            if not partial:
                return None
            wider = [self._root / whole.lstrip("/"), *sorted((self._root / f"{whole}.p".lstrip("/")).glob("*"))]
            for candidate in wider:
                if candidate.is_file() and candidate.stat().st_size >= int(width) * _HASH_SIZE:
                    return os.open(candidate, os.O_RDONLY), int(width) * _HASH_SIZE
        except (OSError, ValueError):
            pass
        return None


def _bounds(first: bytes, last: bytes, size: int) -> tuple[int, int]:
    """Return the start and end offsets of the range `first-last`. Without `first`, it is the last `last` bytes."""
    return (int(first), min(int(last or size) + 1, size)) if first else (max(size - int(last), 0), size)


def _head(status: int, length: int, kind: bytes = b"application/octet-stream", more: bytes = b"") -> bytes:
    return b"HTTP/1.1 %d X\r\nContent-Length: %d\r\nContent-Type: %s\r\n%s\r\n" % (status, length, kind, more)


if __name__ == "__main__":
    certificate, login, arguments = "", "", sys.argv[1:]
    if not (has_ranges := arguments[0] != "--no-ranges"):
        del arguments[0]
    if arguments[0] == "--login":
        _, certificate, login, *arguments = arguments
    directory, port, *captives = arguments
    trio.run(
        LabUpstream(Path(directory), frozenset(captives), login, has_ranges=has_ranges).serve, int(port), certificate
    )
