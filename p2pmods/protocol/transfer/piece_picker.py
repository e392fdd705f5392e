"""Chooses which pieces of one zip to request from which neighbor.

The rarest pieces go first, and each request goes to the neighbor with the fewest requests in flight. If a request is
late, a hedged request for the same pieces goes to a second neighbor.

Neighbors are identified by node ID, and report for themselves which pieces they have. The driver verifies each piece
against the piece list before it calls `arrived`.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.transfer.bitfield import first_bits, run_length, some_piece, span
from p2pmods.protocol.transfer.messages import MAX_SPAN

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.protocol.wire.entropy import Entropy

REQUESTS: Final = 3  # in flight to one neighbor
PIECES_UNDER_WAY: Final = 128  # for one zip: 8 MiB
LATE: Final = 2.0  # seconds without a piece after which a request's missing pieces are also requested elsewhere
LATE_AT_THE_END: Final = 0.25  # replaces HEDGE_DELAY once every missing piece has been requested
REST: Final = 0.5  # seconds until a busy neighbor is asked again
_ALIKE: Final = 6  # a piece that this many neighbors have does not count as rare
_SHARES: Final = 4  # requests over which a neighbor's pieces are spread


@dataclass(frozen=True, slots=True)
class PieceRequest:
    """A request to `node` for `count` pieces, starting at `first`."""

    node: str
    first: int
    count: int


@dataclass(slots=True)
class _UnderWay:
    """The progress of a request in flight."""

    request: PieceRequest
    missing: int  # pieces that have not arrived
    last: float  # when it was sent, or last delivered a piece


@dataclass(slots=True)
class _Neighbour:
    """A neighbor's pieces, and the requests in flight to it."""

    has: int = 0
    under_way: list[_UnderWay] = field(default_factory=list)
    rests_until: float = -math.inf
    pieces: int = 0  # number of pieces that it has sent

    @property
    def asked(self) -> int:
        bits = 0
        for pending in self.under_way:
            bits |= pending.missing
        return bits

    def is_late(self, now: float) -> bool:
        return any(now >= pending.last + LATE for pending in self.under_way)


class PieceDownload:
    """Schedules the requests for one zip's pieces.

    `have` is the set of pieces that this node has, and `known` is the length of the piece list so far.
    """

    def __init__(self, entropy: Entropy) -> None:
        self.have = 0
        self.known = 0
        self.is_list_complete = False
        self._entropy = entropy
        self._neighbours: dict[str, _Neighbour] = {}

    @property
    def is_complete(self) -> bool:
        return self.is_list_complete and not self.wanted

    @property
    def wanted(self) -> int:
        """The pieces that are in the list but have not arrived."""
        return first_bits(self.known) & ~self.have

    @property
    def is_idle(self) -> bool:
        """Whether no request is in flight and no neighbor has a wanted piece."""
        wanted = self.wanted
        return not any(pending.under_way or pending.has & wanted for pending in self._neighbours.values())

    def joined(self, node: str) -> None:
        """Add a neighbor. Report its pieces with `has`."""
        self._neighbours.setdefault(node, _Neighbour())

    def left(self, node: str) -> None:
        """Remove a neighbor and its requests."""
        self._neighbours.pop(node, None)

    def has(self, node: str, pieces: int) -> None:
        """Record that `node` has these pieces, in addition to those already known."""
        neighbor = self._neighbours.get(node)
        if neighbor is not None:
            neighbor.has |= pieces

    def arrived(self, node: str, piece: int, *, now: float) -> list[PieceRequest]:
        """Record a verified piece from `node`. Return the requests to other neighbors that are now redundant."""
        self.have |= 1 << piece
        redundant: list[PieceRequest] = []
        for name, neighbor in self._neighbours.items():
            neighbor.pieces += name == node
            for pending in neighbor.under_way:
                if pending.missing >> piece & 1:
                    pending.missing ^= 1 << piece
                    if name == node:
                        pending.last = now
                    elif not pending.missing:
                        redundant.append(pending.request)
        return redundant

    def ended(self, request: PieceRequest) -> None:
        """Record that a request has ended, whether or not it was complete."""
        neighbor = self._neighbours.get(request.node)
        if neighbor is not None:
            neighbor.under_way = [pending for pending in neighbor.under_way if pending.request is not request]

    def busy(self, node: str, *, now: float) -> None:
        """Send no requests to `node` for BUSY_RETRY_DELAY, because it is busy."""
        neighbor = self._neighbours.get(node)
        if neighbor is not None:
            neighbor.rests_until = now + REST

    def next(self, *, now: float) -> list[PieceRequest]:
        """Return the requests to send now, and mark them as in flight."""
        requests: list[PieceRequest] = []
        while (request := self._one_more(now)) is not None:
            requests.append(request)
            missing = span(request.first, request.count) & self.wanted
            self._neighbours[request.node].under_way.append(_UnderWay(request, missing, now))
        return requests

    def next_timer(self, *, now: float) -> float:
        """Return the time at which to call `next` if nothing else happens, or math.inf."""
        if not self.wanted:
            return math.inf
        late = LATE_AT_THE_END if self._is_end() else LATE
        moments = [pending.last + late for neighbor in self._neighbours.values() for pending in neighbor.under_way]
        moments += [neighbor.rests_until for neighbor in self._neighbours.values()]
        return min((moment for moment in moments if moment > now), default=math.inf)

    def givers(self) -> list[str]:
        """Return the current neighbors that have sent pieces, starting with the one that sent the most."""
        senders = [(neighbor.pieces, node) for node, neighbor in self._neighbours.items() if neighbor.pieces]
        return [node for _, node in sorted(senders, reverse=True)]

    def _one_more(self, now: float) -> PieceRequest | None:
        wanted = self.wanted
        in_flight = sum(neighbor.asked.bit_count() for neighbor in self._neighbours.values())
        if not wanted or in_flight >= PIECES_UNDER_WAY:
            return None
        unrequested = self._free()
        late = self._late(wanted, now) if not unrequested or self._any_late(now) else 0
        for node, neighbor in self._by_load(now):
            candidates = neighbor.has & unrequested or neighbor.has & late & ~neighbor.asked
            if candidates:
                return self._choose(node, neighbor, candidates)
        return None

    def _choose(self, node: str, neighbour: _Neighbour, candidates: int) -> PieceRequest:
        first = self._rare(candidates)
        available = max(1, sum(bool(other.has & candidates) for other in self._neighbours.values()))
        share = -(-candidates.bit_count() // (_SHARES * available))
        return PieceRequest(node, first, run_length(candidates, first, max(1, min(MAX_SPAN, share))))

    def _rare(self, candidates: int) -> int:
        """Return a random one of the rarest candidates. Pieces that six or more neighbors have are equally common."""
        more_than = [0] * _ALIKE  # entry i is the set of pieces that more than i neighbors have
        for neighbor in self._neighbours.values():
            for count in range(_ALIKE - 1, 0, -1):
                more_than[count] |= more_than[count - 1] & neighbor.has
            more_than[0] |= neighbor.has
        rare = next((found for common in more_than if (found := candidates & ~common)), candidates)
        return some_piece(rare, self._entropy)

    def _by_load(self, now: float) -> Iterable[tuple[str, _Neighbour]]:
        """Return the available neighbors, ordered by fewest requests in flight and then by most pieces sent."""
        available = [
            (node, neighbor)
            for node, neighbor in self._neighbours.items()
            if len(neighbor.under_way) < REQUESTS and now >= neighbor.rests_until and not neighbor.is_late(now)
        ]
        available.sort(key=lambda item: (len(item[1].under_way), -item[1].pieces))
        return available

    def _any_late(self, now: float) -> bool:
        return any(neighbor.is_late(now) for neighbor in self._neighbours.values())

    def _is_end(self) -> bool:
        """Return whether every missing piece has been requested."""
        return self.is_list_complete and not self._free()

    def _free(self) -> int:
        """Return the wanted pieces that have not been requested yet."""
        unrequested = self.wanted
        for neighbor in self._neighbours.values():
            unrequested &= ~neighbor.asked
        return unrequested

    def _late(self, wanted: int, now: float) -> int:
        """Return the wanted pieces of late requests, except those already requested from two neighbors."""
        delay = LATE_AT_THE_END if self._is_end() else LATE
        late, requested_once, requested_twice = 0, 0, 0
        for neighbor in self._neighbours.values():
            for pending in neighbor.under_way:
                late |= pending.missing if now >= pending.last + delay else 0
                requested_twice |= requested_once & pending.missing
                requested_once |= pending.missing
        return late & wanted & ~requested_twice
