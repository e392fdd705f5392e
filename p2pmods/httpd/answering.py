"""Send a handler's response as the request demands: HEAD, Range, keep-alive, chunked.

Range, If-Range and If-None-Match are decided from headers alone (RFC 9110 sections 13 and 14). Files are sent with
sendfile where the system has it.
"""

from __future__ import annotations

import errno
import os
import re
import socket
import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING

import trio

from p2pmods.httpd.message import NO_BODY, FileBody, Headers, Request, Response, head
from p2pmods.system.files import pread

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    Progress = Callable[[], None]


_RANGE = re.compile(r"bytes=[ \t]*(\d{0,18})-(\d{0,18})[ \t]*\Z", re.ASCII | re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Part:
    """The part of a body to send: `length` bytes from `offset`, with `status`."""

    status: int
    offset: int
    length: int
    headers: tuple[tuple[str, str], ...] = ()


def choose_part(headers: Headers, etag: str, size: int) -> Part:
    """The part of a body of `size` bytes for a GET or HEAD with these headers."""
    if is_unmodified(headers.get("if-none-match"), etag):
        return Part(304, 0, 0)
    whole = Part(200, 0, size, (("Accept-Ranges", "bytes"),))
    asked = headers.get("range")
    if asked is None or not _may_range(headers.get("if-range"), etag):
        return whole
    match = _RANGE.match(asked)
    if match is None or match[1] == match[2] == "":
        return whole  # another unit, several ranges or a malformed field, which a server may ignore
    span = _span(match[1], match[2], size)
    if span is None:
        return (
            whole if _is_backwards(match[1], match[2]) else Part(416, 0, 0, (("Content-Range", f"bytes */{size}"),))
        )
    first, last = span
    fields = (("Accept-Ranges", "bytes"), ("Content-Range", f"bytes {first}-{last}/{size}"))
    return Part(206, first, last - first + 1, fields)


def is_unmodified(if_none_match: str | None, etag: str) -> bool:
    """Whether the client already has the content of `etag` (weak comparison)."""
    if if_none_match is None:
        return False
    ours = etag.removeprefix("W/")
    return any(tag.strip() == "*" or tag.strip().removeprefix("W/") == ours for tag in if_none_match.split(","))


def _may_range(if_range: str | None, etag: str) -> bool:
    # Strong comparison; a date never matches, because answers carry no Last-Modified.
    return if_range is None or (if_range.strip() == etag and not etag.startswith("W/"))


def _is_backwards(first: str, last: str) -> bool:
    return bool(first) and bool(last) and int(last) < int(first)


def _span(first: str, last: str, size: int) -> tuple[int, int] | None:
    """The first and last byte, or None when the range is outside the body."""
    if not first:
        wanted = min(int(last), size)
        return (size - wanted, size - 1) if wanted else None
    start, end = int(first), min(int(last), size - 1) if last else size - 1
    return (start, end) if start <= end else None


CAN_SENDFILE = hasattr(os, "sendfile")
# Files up to this size are read and sent together with the head, which saves a system call over sendfile.
SMALL_FILE = 32 << 10
# Bytes per sendfile call, about a millisecond, before other tasks run. Without a limit a fast reader would get the
# whole file in one call. A sixteenth of it lowers the throughput by a tenth; four times as much does not raise it.
_TURN = 4 << 20
_PIECE = 256 << 10  # bytes read into memory at once where sendfile does not work
# Bytes per send. Windows takes whatever it is given while its buffer has any room, and copies it: a client that does
# not read would seem to be served.
AT_A_TIME = 64 << 10 if sys.platform == "win32" else _TURN
_MORE = getattr(socket, "MSG_MORE", 0)
# Errors that mean that sendfile does not support this kind of file or socket.
_NO_SENDFILE = frozenset(
    {errno.EINVAL, errno.ENOSYS, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTSOCK, errno.EOVERFLOW}
)


class FileTooShort(Exception):
    """The file is shorter than the Content-Length already sent, so the connection must be closed."""


async def send_all(sock: socket.socket, data: bytes, progress: Progress, flags: int = 0) -> None:
    """Send `data`. Calls `progress` before waiting, and whenever the client has accepted some bytes.

    Raises OSError, trio.ClosedResourceError.
    """
    try:
        sent = sock.send(data if len(data) <= AT_A_TIME else memoryview(data)[:AT_A_TIME], flags)
    except BlockingIOError:
        sent = 0
    if sent == len(data):
        return
    progress()  # the stall timeout begins now
    rest = memoryview(data)[sent:]
    while rest:
        await trio.lowlevel.wait_writable(sock)
        try:
            rest = rest[sock.send(rest[:AT_A_TIME], flags) :]
        except BlockingIOError:
            continue
        progress()


async def send_file(sock: socket.socket, head: bytes, fd: int, offset: int, length: int, progress: Progress) -> None:
    """Send `head` and then `length` bytes of `fd` from `offset`.

    Raises FileTooShort, OSError, trio.ClosedResourceError.
    """
    if length <= SMALL_FILE:
        await send_all(sock, head + _read(fd, offset, length), progress)
        return
    progress()
    await send_all(sock, head, progress, _MORE)
    sent = await _sendfile(sock, fd, offset, length, progress) if CAN_SENDFILE else 0
    while sent < length:
        piece = _read(fd, offset + sent, min(_PIECE, length - sent))
        await send_all(sock, piece, progress)
        sent += len(piece)
        await trio.lowlevel.checkpoint()


async def _sendfile(sock: socket.socket, fd: int, offset: int, length: int, progress: Progress) -> int:
    """The number of bytes sent: `length`, or 0 if sendfile does not support this file."""
    sent = 0
    while sent < length:
        try:
            count = os.sendfile(sock.fileno(), fd, offset + sent, min(_TURN, length - sent))
        except BlockingIOError:
            await trio.lowlevel.wait_writable(sock)
            continue
        except OSError as error:
            if sent == 0 and error.errno in _NO_SENDFILE:
                return 0
            raise
        if count == 0:
            raise FileTooShort
        sent += count
        progress()
        await trio.lowlevel.checkpoint()
    return sent


def _read(fd: int, offset: int, length: int) -> bytes:
    """Exactly `length` bytes."""
    data = pread(fd, offset, length)
    if len(data) < length:
        raise FileTooShort
    return data


async def send_response(
    sock: socket.socket, request: Request, response: Response, *, keep: bool, progress: Progress
) -> None:
    """Send the response, and always close its file. `keep`: the connection stays open afterwards.

    Raises OSError, trio.ClosedResourceError, FileTooShort, and whatever a body iterator raises.
    """
    try:
        body = response.body
        if body is None or isinstance(body, bytes):
            part = _part(request, response, len(body or b""))
            content = (body or b"")[part.offset : part.offset + part.length]
            start = _head(request, response, part, keep=keep)
            await send_all(sock, start if request.method == "HEAD" else start + content, progress)
        elif isinstance(body, FileBody):
            part = _part(request, response, body.size)
            start = _head(request, response, part, keep=keep)
            if request.method == "HEAD" or not part.length:
                await send_all(sock, start, progress)
            else:
                await send_file(sock, start, body.fd, part.offset, part.length, progress)
        else:
            await _send_stream(sock, request, response, body, keep, progress)
    finally:
        response.close()


def _part(request: Request, response: Response, size: int) -> Part:
    etag = response.header("etag")
    if response.status == 200 and etag is not None and request.method in ("GET", "HEAD"):
        return choose_part(request.headers, etag, size)
    return Part(response.status, 0, size)


def _head(request: Request, response: Response, part: Part, *, keep: bool) -> bytes:
    length = None if part.status in NO_BODY else part.length
    return head(part.status, [*response.headers, *part.headers, *_connection(request, keep=keep)], length)


def _connection(request: Request, *, keep: bool) -> list[tuple[str, str]]:
    if not keep:
        return [("Connection", "close")]
    return [] if request.http11 else [("Connection", "keep-alive")]


async def _send_stream(
    sock: socket.socket,
    request: Request,
    response: Response,
    body: AsyncIterator[bytes],
    keep: bool,
    progress: Progress,
) -> None:
    """Send chunks to an HTTP/1.1 client; for HTTP/1.0 the end of the connection ends the body."""
    try:
        coding = [("Transfer-Encoding", "chunked")] if request.http11 else []
        fields = [*response.headers, *coding, *_connection(request, keep=keep)]
        await send_all(sock, head(response.status, fields, None), progress)
        if request.method == "HEAD":
            return
        async for piece in body:
            if piece:
                framed = b"%x\r\n%b\r\n" % (len(piece), piece) if request.http11 else piece
                await send_all(sock, framed, progress)
        if request.http11:
            await send_all(sock, b"0\r\n\r\n", progress)
    finally:
        close = getattr(body, "aclose", None)
        if close is not None:
            await close()
