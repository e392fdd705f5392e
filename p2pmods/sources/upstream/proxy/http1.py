"""An HTTP/1.1 client connection, which sends one request at a time and streams the response body.

httptools does the parsing, configured to be as lenient as net/http with servers that break the rules. This module
adds size limits, and support for bodies that end when the connection closes.
"""

from __future__ import annotations

import math
import re
from typing import TYPE_CHECKING, Any, Final

import httptools

from p2pmods.sources.upstream.net.streams import ConnectionLost
from p2pmods.sources.upstream.proxy.response_classification import THROTTLING_STATUSES, ResponseHead

if TYPE_CHECKING:
    from p2pmods.sources.upstream.net.streams import Stream

# The maximum bytes of the status line and headers, including interim (1xx) responses. It also limits trailers.
MAX_HEAD_SIZE: Final = 1 << 20

_END_OF_HEAD: Final = re.compile(rb"\r?\n\r?\n")
_SPACE_BEFORE_COLON: Final = re.compile(rb"^([^\s:]+)[ \t]+:", re.MULTILINE)


class _Parser:
    """Parses one response. `feed` raises ConnectionLost if the bytes are not valid HTTP."""

    def __init__(self, *, is_head: bool) -> None:
        self._is_head = is_head  # the response to a HEAD request has no body, whatever its headers say
        self.head: ResponseHead | None = None
        self.is_complete = False
        self.has_extra_bytes = False  # whether bytes arrived after the end of the response
        self.keeps_alive = False
        self.pieces: list[bytes] = []
        self.remaining = 0  # bytes of the body that are still to come; not positive if that is unknown
        self._headers: list[tuple[bytes, bytes]] = []
        self._framing_bytes = 0  # bytes since the last piece of the body: headers, trailers and chunk extensions
        self._header_bytes = 0
        self._parser: Any = None
        self._begin()

    def _begin(self) -> None:
        self._parser = httptools.HttpResponseParser(self)
        self._parser.set_dangerous_leniencies(
            lenient_headers=True,  # headers folded over several lines
            lenient_chunked_length=True,  # Content-Length together with Transfer-Encoding; the length is ignored
            lenient_optional_cr_before_lf=True,
            lenient_spaces_after_chunk_size=True,
        )

    def feed(self, data: memoryview) -> None:
        is_first = not self._framing_bytes
        self._framing_bytes += len(data)
        try:
            try:
                self._parser.feed_data(data)
            except httptools.HttpParserError:
                if not is_first or self.head is not None or (repaired := repair_head(bytes(data))) == data:
                    raise
                self._headers.clear()
                self._header_bytes = 0
                self._begin()
                self._parser.feed_data(repaired)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            if not self.is_complete:
                raise ConnectionLost(f"invalid HTTP response: {error}") from error
            self.has_extra_bytes = True
        if self._header_bytes > MAX_HEAD_SIZE or (not self.is_complete and self._framing_bytes > MAX_HEAD_SIZE):
            raise ConnectionLost(f"response headers exceed {MAX_HEAD_SIZE} bytes")

    def feed_eof(self) -> None:
        """Handle the end of the connection. Raises ConnectionLost if the response is incomplete."""
        framed = self.head is None or not {"content-length", "transfer-encoding"}.isdisjoint(self.head.headers)
        if not self.is_complete and framed:
            raise ConnectionLost("unexpected EOF")
        self.is_complete = True
        self.keeps_alive = False

    def close(self) -> None:
        """Break the reference cycle with httptools' parser."""
        self._parser = None

    # httptools callbacks

    def on_message_begin(self) -> None:
        self.has_extra_bytes = self.is_complete

    def on_header(self, name: bytes, value: bytes) -> None:
        if self.head is None:
            self._headers.append((name, value))
            self._header_bytes += len(name) + len(value)

    def on_headers_complete(self) -> None:
        status = self._parser.get_status_code()
        if self.is_complete or status < 200:
            self._headers.clear()  # an interim response; the final one follows
            return
        self._framing_bytes = 0
        self.head = ResponseHead.parse(status, self._headers)
        self.remaining = self.head.length or 0
        # With both headers it is unclear where the response ends, so do not reuse the connection.
        is_unambiguous = not {"content-length", "transfer-encoding"} <= self.head.headers.keys()
        # A server that throttled this connection may go on rejecting every request on it.
        self.keeps_alive = is_unambiguous and status not in THROTTLING_STATUSES and self._parser.should_keep_alive()
        self.is_complete = self._is_head

    def on_body(self, piece: bytes) -> None:
        self._framing_bytes = 0
        if self.is_complete:
            self.has_extra_bytes = True
        else:
            self.pieces.append(piece)
            self.remaining -= len(piece)

    def on_message_complete(self) -> None:
        self.is_complete = self.head is not None


def repair_head(data: bytes) -> bytes:
    """Remove spaces before header colons, and duplicate header lines such as a repeated Content-Length.

    Returns `data` unchanged if it does not contain a complete head.
    """
    match = _END_OF_HEAD.search(data)
    if match is None:
        return data
    lines = _SPACE_BEFORE_COLON.sub(rb"\1:", data[: match.start()]).split(b"\n")
    unique = dict.fromkeys(line.removesuffix(b"\r") for line in lines)
    return b"\r\n".join(unique) + b"\r\n\r\n" + data[match.end() :]


class UpstreamConnection:
    """A connection to an upstream. Call `send_request`, then `read` until it returns b"", and repeat if needed.

    Both methods raise ConnectionLost. After that error, or after a cancellation, `is_reusable` is False.
    """

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._parser: _Parser | None = None
        self.idle_since = -math.inf

    @property
    def server(self) -> str:
        """The IP address of the other end, or an empty string if the system no longer knows it."""
        return self._stream.server

    @property
    def is_reusable(self) -> bool:
        """Whether the last response was read completely and another request may follow."""
        parser = self._parser
        return parser is None or (parser.is_complete and parser.keeps_alive and not parser.has_extra_bytes)

    @property
    def is_new(self) -> bool:
        """Whether the connection has never been idle in the pool."""
        return self.idle_since == -math.inf

    @property
    def is_unused(self) -> bool:
        """Whether the connection has never carried a request."""
        return self._parser is None

    @property
    def can_read_now(self) -> bool:
        """Whether `read` would return without waiting."""
        return self._parser is not None and bool(self._parser.pieces or self._parser.is_complete)

    def is_quiet(self) -> bool:
        """Return whether an idle connection is still open and has received nothing."""
        return self._stream.is_quiet()

    async def send_request(self, request: bytes) -> ResponseHead:
        """Send a complete request that has no body, and return the response head. A failure closes the connection."""
        self.close_parser()
        parser = self._parser = _Parser(is_head=request.startswith(b"HEAD "))
        try:
            await self._stream.send(request)
            while parser.head is None:
                await self._feed(parser)
        except BaseException as error:
            self.close()
            if isinstance(error, OSError):  # includes ssl.SSLError
                raise ConnectionLost from error
            raise
        return parser.head

    async def read(self) -> bytes:
        """Wait for more of the body, and return all that has arrived since the last call. Return b"" at the end."""
        parser = self._parser
        assert parser is not None
        while not parser.pieces and not parser.is_complete:
            await self._feed(parser)
        pieces, parser.pieces = parser.pieces, []
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    async def read_body_prefix(self, max_bytes: int) -> bytes:
        """Return up to the first `max_bytes` bytes of the body. If it is longer, the connection cannot be reused."""
        start = bytearray()
        while len(start) < max_bytes and (piece := await self.read()):
            start += piece
        return bytes(start[:max_bytes])

    async def _feed(self, parser: _Parser) -> None:
        try:
            data = await self._stream.receive(parser.remaining)
        except OSError as error:
            raise ConnectionLost from error
        if data:
            parser.feed(data)
        else:
            parser.feed_eof()

    def close_parser(self) -> None:
        if self._parser is not None:
            self._parser.close()

    def close(self) -> None:
        """Close the connection immediately. Safe to call more than once."""
        self.close_parser()
        self._stream.close()
