"""The `Request` and `Response` types, and functions that serialize responses."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import AsyncIterator, Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from http import HTTPStatus
from typing import TYPE_CHECKING, Protocol, Self

from p2pmods.base.errors import printable
from p2pmods.base.system.files import open_file
from p2pmods.base.util.redact import redact_urls

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.base.httpd.socket_table import SocketEndpoints


Headers = Mapping[str, str]  # names are lowercase; repeated headers are joined with ", "

_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+\Z")
_SERVER_HEADERS = frozenset({"content-length", "transfer-encoding", "connection"})  # only the server sets these
_VALUE = re.compile(r"[\t\x20-\x7e\x80-\xff]*\Z")  # no CR, LF or NUL, to prevent header injection


class Upload(Protocol):
    """Receives a request body as it arrives, so that it is never held in memory.

    The server calls `discard` when the connection ends.
    """

    @property
    def limit(self) -> int:
        """The largest body accepted, in bytes."""

    def write(self, data: bytes, /) -> None:
        """Append `data` to the body. Raises StoreError."""

    def discard(self) -> None:
        """Delete the data, unless the handler has moved it elsewhere. Safe to call more than once."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """A complete request. `path` and `query` are still percent-encoded, and `path` starts with a slash.

    If the body was streamed to `upload`, then `body` is empty and the connection closes after the response.
    """

    method: str
    path: str
    query: str
    headers: Headers
    body: bytes = b""
    upload: Upload | None = None
    client: str = ""  # the client's IP address
    endpoints: SocketEndpoints | None = None  # of the TCP connection, or None if unknown
    keep_alive: bool = True
    http11: bool = True

    @property
    def target(self) -> str:
        """The path and query as they appear on the request line."""
        return f"{self.path}?{self.query}" if self.query else self.path


class FileBody:
    """An open file as a response body. It owns the descriptor, and closes it whether or not the body is sent.

    `size` becomes the Content-Length. If the file turns out to be shorter, the connection is closed.
    """

    __slots__ = ("_fd", "size")

    def __init__(self, fd: int, size: int) -> None:
        self._fd = fd
        self.size = size

    @classmethod
    def open(cls, path: Path) -> Self:
        """Open the file at `path` for reading. Raises OSError."""
        fd = open_file(path, os.O_RDONLY)
        try:
            return cls(fd, os.fstat(fd).st_size)
        except BaseException:
            os.close(fd)
            raise

    @property
    def fd(self) -> int:
        """The file descriptor. Raises ValueError after `close`."""
        if self._fd < 0:
            raise ValueError("the response body's file is closed")
        return self._fd

    def close(self) -> None:
        """Close the file. Safe to call more than once."""
        fd, self._fd = self._fd, -1
        if fd >= 0:
            with contextlib.suppress(OSError):
                os.close(fd)

    def __del__(self) -> None:
        self.close()


Body = bytes | FileBody | AsyncIterator[bytes] | None


@lru_cache(128)  # nearly all responses have the same few headers
def _is_sendable(name: str, value: str) -> bool:
    return bool(_NAME.match(name) and _VALUE.match(value)) and name.lower() not in _SERVER_HEADERS


@dataclass(frozen=True, slots=True)
class Response:
    """A status, headers and a body. The server adds Content-Length, and omits the body for a HEAD request.

    For a 200 response with an ETag, the server handles Range and If-None-Match, unless the body is an iterator. An
    iterator is sent in chunks as it yields them. Raises ValueError for a header that is malformed, for example with a
    line break, or that only the server may set.
    """

    status: int
    headers: list[tuple[str, str]] = field(default_factory=list)
    body: Body = None

    def __post_init__(self) -> None:
        for name, value in self.headers:
            if not _is_sendable(name, value):
                raise ValueError(f"invalid header {printable(name)}: {printable(value)!r}")

    def header(self, name: str) -> str | None:
        """Return the first value of the header `name`, which must be lowercase, or None."""
        for key, value in self.headers:
            if key.lower() == name:
                return value
        return None

    def close(self) -> None:
        """Close the body's file, if there is one. Call this for a response that will not be sent."""
        if isinstance(self.body, FileBody):
            self.body.close()


CLIENT_CLOSED = 499  # nginx's status for a request whose client disconnected before there was a response


@dataclass(slots=True)
class HttpExchange:
    """A request and what was sent in response. The connection fills it in, and reports it when the response ends."""

    request: Request  # if it was malformed, the part that could be parsed
    status: int = CLIENT_CLOSED
    size: int = 0  # bytes of the body that were sent
    duration: float = 0.0  # seconds from the end of the request to the end of the response
    response: Response | None = None  # None unless the handler responded


def text(status: int, message: str, headers: list[tuple[str, str]] | None = None) -> Response:
    """Return a plain-text response that ends in a newline.

    The `go` command shows this text to the user, so secrets in URLs are redacted.
    """
    fields = [("Content-Type", "text/plain; charset=utf-8"), *(headers or [])]
    return Response(status, fields, redact_urls(message.rstrip("\n")).encode() + b"\n")


CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
NO_BODY = frozenset({204, 304})  # statuses that have neither a body nor a Content-Length

_STATUS_LINES = {int(status): f"HTTP/1.1 {int(status)} {status.phrase}\r\n" for status in HTTPStatus}


def encode_head(status: int, headers: Iterable[tuple[str, str]], length: int | None) -> bytes:
    """Return the status line, the headers and the blank line. If `length` is None, omit Content-Length."""
    lines = [_STATUS_LINES.get(status) or f"HTTP/1.1 {status} \r\n"]
    lines += [f"{name}: {value}\r\n" for name, value in headers]
    lines.append("\r\n" if length is None else f"Content-Length: {length}\r\n\r\n")
    return "".join(lines).encode("latin-1")


def prerender(response: Response) -> bytes:
    """Serialize a complete keep-alive response to a GET, for a `FastHandler`. The body must be bytes or None."""
    body = response.body
    if body is not None and not isinstance(body, bytes):
        raise TypeError("only an in-memory body can be pre-rendered")
    content = body or b""
    headers = list(response.headers)
    if response.status == 200 and response.header("etag") is not None:
        headers.append(("Accept-Ranges", "bytes"))
    return encode_head(response.status, headers, None if response.status in NO_BODY else len(content)) + content


def closing_response(status: int, reason: str) -> bytes:
    """Serialize a complete plain-text response that announces that the connection will close."""
    body = reason.encode() + b"\n"
    fields = [("Content-Type", "text/plain; charset=utf-8"), ("Connection", "close")]
    if status == 401:
        fields.append(("WWW-Authenticate", "Basic"))
    return encode_head(status, fields, len(body)) + body
