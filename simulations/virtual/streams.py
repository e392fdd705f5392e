"""Streaming responses on the virtual network, which either side can end.

A stream is one request, whose response marks the end. The data travels in notices until then.
"""

from __future__ import annotations

import itertools
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from p2pmods.protocol.wire.codec import decode, encode

if TYPE_CHECKING:
    from collections.abc import Callable

    from simulations.virtual.directory_links import DirectoryLinks

# Message prefixes, whose first byte cannot start a msgpack value. Four bytes with the stream's number follow.
OPEN: Final = b"\xc1open"
DATA: Final = b"\xc1data"
QUIT: Final = b"\xc1quit"
_HEADER_SIZE: Final = len(OPEN) + 4
ENDED: Final = 0  # The stream ended normally. Sent in place of a refusal code.
# The link broke or the request timed out.
BROKEN: Final = 1


@dataclass(slots=True, eq=False)
class OutgoingStream:
    """The requester's end of a stream.

    `on_end` is called once, with ENDED, BROKEN or a refusal code. Both callbacks also receive the time.
    """

    peer: str
    number: bytes
    on_data: Callable[[bytes, float], None]
    on_end: Callable[[int, float], None]


@dataclass(slots=True, eq=False)
class IncomingStream:
    """The responder's end of a stream. `on_end` is called once, whichever side ends it."""

    peer: str
    number: bytes
    call: int
    message: Any
    on_end: Callable[[float], None] = lambda _now: None
    is_over: bool = False


class Streams:
    """The streams of one node. `on_request` receives those that other nodes open."""

    def __init__(
        self, links: DirectoryLinks, on_request: Callable[[IncomingStream, float], None], deadline: float
    ) -> None:
        self._links = links
        self._on_request = on_request
        self._deadline = deadline
        self._numbers = itertools.count()
        self._outgoing: dict[bytes, OutgoingStream] = {}
        self._incoming: dict[tuple[str, bytes], IncomingStream] = {}

    def open(
        self,
        peer: str,
        message: object,
        on_data: Callable[[bytes, float], None],
        on_end: Callable[[int, float], None],
    ) -> OutgoingStream:
        number = next(self._numbers).to_bytes(4)
        outgoing = self._outgoing[number] = OutgoingStream(peer, number, on_data, on_end)

        def answered(data: bytes | None, now: float) -> None:
            self._ended(outgoing, data[0] if data else BROKEN, now)

        self._links.request(peer, OPEN + number + encode(message), answered, self._deadline)
        return outgoing

    def quit(self, outgoing: OutgoingStream, now: float) -> None:
        if outgoing.number in self._outgoing:
            self._links.notice(outgoing.peer, QUIT + outgoing.number)
            self._ended(outgoing, ENDED, now)

    def send(self, stream: IncomingStream, data: bytes) -> None:
        self._links.notice(stream.peer, DATA + stream.number + data)

    def end(self, stream: IncomingStream, code: int, now: float) -> None:
        if not stream.is_over:
            stream.is_over = True
            del self._incoming[stream.peer, stream.number]
            self._links.reply_bytes(stream.call, bytes([code]))
            stream.on_end(now)

    def handle_request(self, peer: str, data: bytes, call: int, now: float) -> bool:
        """Handle a request if it opens a stream, and return whether it does."""
        if is_stream := data.startswith(OPEN):
            stream = IncomingStream(peer, data[len(OPEN) : _HEADER_SIZE], call, decode(data[_HEADER_SIZE:]))
            self._incoming[peer, stream.number] = stream
            self._on_request(stream, now)
        return is_stream

    def handle_notice(self, peer: str, data: bytes, now: float) -> bool:
        """Handle a notice if it belongs to a stream, and return whether it does."""
        kind, number = data[: len(DATA)], data[len(DATA) : _HEADER_SIZE]
        if kind == DATA and number in self._outgoing:
            self._outgoing[number].on_data(data[_HEADER_SIZE:], now)
        elif kind == QUIT and (peer, number) in self._incoming:
            self.end(self._incoming[peer, number], ENDED, now)
        return kind in (DATA, QUIT)

    def unlinked(self, peer: str, now: float) -> None:
        for outgoing in [candidate for candidate in self._outgoing.values() if candidate.peer == peer]:
            self._ended(outgoing, BROKEN, now)
        for stream in [candidate for candidate in self._incoming.values() if candidate.peer == peer]:
            self.end(stream, BROKEN, now)

    def _ended(self, outgoing: OutgoingStream, code: int, now: float) -> None:
        if self._outgoing.pop(outgoing.number, None) is not None:
            outgoing.on_end(code, now)
