"""The value types `Request` and `Response`, and the bytes of a response."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import AsyncIterator, Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from http import HTTPStatus
from typing import TYPE_CHECKING, Protocol, Self

from p2pmods.errors import printable
from p2pmods.system.files import open_file
from p2pmods.util.redact import without_secrets

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.httpd.socket_table import Ends


Headers = Mapping[str, str]  # names in lower case; a repeated field is joined by ", "

_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+\Z")
_OURS = frozenset({"content-length", "transfer-encoding", "connection"})  # set by the server
_VALUE = re.compile(r"[\t\x20-\x7e\x80-\xff]*\Z")  # no CR, LF or NUL, to prevent header injection


class Upload(Protocol):
    """Takes a request's body as it arrives, so that it is never in memory. The server discards it in the end."""

    @property
    def limit(self) -> int:
        """The largest body accepted, in bytes."""

    def write(self, data: bytes, /) -> None:
        """Raises StoreError."""

    def discard(self) -> None:
        """Release what was written, unless the handler has moved it elsewhere. May be called again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """One complete request. `path` and `query` are still percent-encoded; `path` begins with a slash.

    If the body went to an `upload`, `body` is empty, and the connection closes after the answer.
    """

    method: str
    path: str
    query: str
    headers: Headers
    body: bytes = b""
    upload: Upload | None = None
    client: str = ""  # IP address
    ends: Ends | None = None  # of the connection; None: not known
    keep_alive: bool = True
    http11: bool = True

    @property
    def target(self) -> str:
        """Path and query as on the request line."""
        return f"{self.path}?{self.query}" if self.query else self.path


class FileBody:
    """An open file as the body of a response. It owns the descriptor, and closes it whether it was sent or not.

    `size` becomes Content-Length; if the file turns out shorter, the connection is closed.
    """

    __slots__ = ("_fd", "size")

    def __init__(self, fd: int, size: int) -> None:
        self._fd = fd
        self.size = size

    @classmethod
    def open(cls, path: Path) -> Self:
        """Raises OSError."""
        fd = open_file(path, os.O_RDONLY)
        try:
            return cls(fd, os.fstat(fd).st_size)
        except BaseException:
            os.close(fd)
            raise

    @property
    def fd(self) -> int:
        """Raises ValueError once closed."""
        if self._fd < 0:
            raise ValueError("the response body's file is closed")
        return self._fd

    def close(self) -> None:
        """May be called again."""
        fd, self._fd = self._fd, -1
        if fd >= 0:
            with contextlib.suppress(OSError):
                os.close(fd)

    def __del__(self) -> None:
        self.close()


Body = bytes | FileBody | AsyncIterator[bytes] | None


@lru_cache(4096)  # nearly all answers have the same few headers
def _is_sendable(name: str, value: str) -> bool:
    return bool(_NAME.match(name) and _VALUE.match(value)) and name.lower() not in _OURS


@dataclass(frozen=True, slots=True)
class Response:
    """A status, headers without Content-Length (the server adds it), and the whole body.

    For a 200 with an ETag the server handles HEAD, Range and If-None-Match. An iterator is sent as it yields, in
    chunks. Raises ValueError for a header with a line break, and for headers that only the server may set.
    """

    status: int
    headers: list[tuple[str, str]] = field(default_factory=list)
    body: Body = None

    def __post_init__(self) -> None:
        for name, value in self.headers:
            if not _is_sendable(name, value):
                raise ValueError(f"invalid header {printable(name)}: {printable(value)!r}")

    def header(self, name: str) -> str | None:
        """The first value of the header `name` (in lower case), or None."""
        for key, value in self.headers:
            if key.lower() == name:
                return value
        return None

    def close(self) -> None:
        """Close the file of a response that is not sent."""
        if isinstance(self.body, FileBody):
            self.body.close()


def text(status: int, message: str, headers: list[tuple[str, str]] | None = None) -> Response:
    """A plain-text answer with a final newline, which the go command shows to its user: without secrets of URLs."""
    fields = [("Content-Type", "text/plain; charset=utf-8"), *(headers or [])]
    return Response(status, fields, without_secrets(message.rstrip("\n")).encode() + b"\n")


CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
NO_BODY = frozenset({204, 304})  # answers without a body and Content-Length

_STATUS_LINES = {int(status): f"HTTP/1.1 {int(status)} {status.phrase}\r\n" for status in HTTPStatus}


def head(status: int, headers: Iterable[tuple[str, str]], length: int | None) -> bytes:
    """Status line and headers with the blank line. `length` None: no Content-Length."""
    lines = [_STATUS_LINES.get(status) or f"HTTP/1.1 {status} \r\n"]
    lines += [f"{name}: {value}\r\n" for name, value in headers]
    lines.append("\r\n" if length is None else f"Content-Length: {length}\r\n\r\n")
    return "".join(lines).encode("latin-1")


def ready_made(response: Response) -> bytes:
    """A complete keep-alive answer to a GET as bytes, for the `fast` hook. The body must be bytes or None."""
    body = response.body
    if body is not None and not isinstance(body, bytes):
        raise TypeError("only an in-memory body can be pre-rendered")
    content = body or b""
    headers = list(response.headers)
    if response.status == 200 and response.header("etag") is not None:
        headers.append(("Accept-Ranges", "bytes"))
    return head(response.status, headers, None if response.status in NO_BODY else len(content)) + content


def last_words(status: int, reason: str) -> bytes:
    """A complete plain-text answer after which the connection closes."""
    body = reason.encode() + b"\n"
    fields = [("Content-Type", "text/plain; charset=utf-8"), ("Connection", "close")]
    if status == 401:
        fields.append(("WWW-Authenticate", "Basic"))
    return head(status, fields, len(body)) + body
