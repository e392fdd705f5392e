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

    from simulations.virtual.directory_links import RoomLinks

# Like PULL, these cannot start a msgpack value. Four bytes with the stream's number follow.
OPEN: Final = b"\xc1open"
DATA: Final = b"\xc1data"
QUIT: Final = b"\xc1quit"
_HEAD: Final = len(OPEN) + 4
ENDED: Final = 0  # Used in place of a refusal code.
BROKEN: Final = 1


@dataclass(slots=True, eq=False)
class Asked:
    """The requester's end of a stream.

    `on_end` is called once, with ENDED, BROKEN or a refusal code. Both callbacks also receive the time.
    """

    peer: str
    number: bytes
    on_data: Callable[[bytes, float], None]
    on_end: Callable[[int, float], None]


@dataclass(slots=True, eq=False)
class Answering:
    """The responder's end of a stream. `on_end` is called once, whichever side ends it."""

    peer: str
    number: bytes
    call: int
    message: Any
    on_end: Callable[[float], None] = lambda _now: None
    is_over: bool = False


class Streams:
    """The streams of one node. `on_request` receives those that other nodes open."""

    def __init__(self, links: RoomLinks, on_request: Callable[[Answering, float], None], deadline: float) -> None:
        self._links = links
        self._on_request = on_request
        self._deadline = deadline
        self._numbers = itertools.count()
        self._asked: dict[bytes, Asked] = {}
        self._answering: dict[tuple[str, bytes], Answering] = {}

    def open(
        self,
        peer: str,
        message: object,
        on_data: Callable[[bytes, float], None],
        on_end: Callable[[int, float], None],
    ) -> Asked:
        number = next(self._numbers).to_bytes(4)
        outgoing = self._asked[number] = Asked(peer, number, on_data, on_end)

        def answered(data: bytes | None, now: float) -> None:
            self._ended(outgoing, data[0] if data else BROKEN, now)

        self._links.request(peer, OPEN + number + encode(message), answered, self._deadline)
        return outgoing

    def quit(self, asked: Asked, now: float) -> None:
        if asked.number in self._asked:
            self._links.notice(asked.peer, QUIT + asked.number)
            self._ended(asked, ENDED, now)

    def send(self, stream: Answering, data: bytes) -> None:
        self._links.notice(stream.peer, DATA + stream.number + data)

    def end(self, stream: Answering, code: int, now: float) -> None:
        if not stream.is_over:
            stream.is_over = True
            del self._answering[stream.peer, stream.number]
            self._links.give(stream.call, bytes([code]))
            stream.on_end(now)

    def take_request(self, peer: str, data: bytes, call: int, now: float) -> bool:
        """Handle a request if it opens a stream, and return whether it does."""
        if is_stream := data.startswith(OPEN):
            stream = Answering(peer, data[len(OPEN) : _HEAD], call, decode(data[_HEAD:]))
            self._answering[peer, stream.number] = stream
            self._on_request(stream, now)
        return is_stream

    def take_notice(self, peer: str, data: bytes, now: float) -> bool:
        """Handle a notice if it belongs to a stream, and return whether it does."""
        kind, number = data[: len(DATA)], data[len(DATA) : _HEAD]
        if kind == DATA and number in self._asked:
            self._asked[number].on_data(data[_HEAD:], now)
        elif kind == QUIT and (peer, number) in self._answering:
            self.end(self._answering[peer, number], ENDED, now)
        return kind in (DATA, QUIT)

    def unlinked(self, peer: str, now: float) -> None:
        for outgoing in [candidate for candidate in self._asked.values() if candidate.peer == peer]:
            self._ended(outgoing, BROKEN, now)
        for stream in [candidate for candidate in self._answering.values() if candidate.peer == peer]:
            self.end(stream, BROKEN, now)

    def _ended(self, asked: Asked, code: int, now: float) -> None:
        if self._asked.pop(asked.number, None) is not None:
            asked.on_end(code, now)
