"""Chooses which pieces of one zip to request from which neighbor (a peer that this node follows for that zip).

The rarest pieces go first, and each request goes to the neighbor with the fewest requests in flight. If a request is
late, a hedged request for the same pieces goes to a second neighbor.

Neighbors are identified by node ID, and report for themselves which pieces they have. The driver verifies each piece
against the piece list before it calls `arrived`.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.transfer.bitfield import first_bits, lowest, random_piece, run_length, span
from p2pmods.protocol.transfer.messages import BATCH_SIZE, MAX_PIECES_PER_REQUEST

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.protocol.wire.entropy import Entropy

MAX_REQUESTS_PER_NEIGHBOR: Final = 3  # in flight to one neighbor
MAX_PIECES_IN_FLIGHT: Final = 128  # for one zip: 8 MiB
# Seconds without a piece after which a request's missing pieces are also requested elsewhere.
HEDGE_DELAY: Final = 2.0
ENDGAME_HEDGE_DELAY: Final = 0.25  # replaces HEDGE_DELAY once every missing piece has been requested
BUSY_RETRY_DELAY: Final = 0.5  # seconds until a busy neighbor is asked again
_COMMON_THRESHOLD: Final = 6  # a piece that this many neighbors have does not count as rare
_SHARES: Final = 4  # requests over which a neighbor's pieces are spread


@dataclass(frozen=True, slots=True)
class PieceRequest:
    """A request to `node` for `count` pieces, starting at `first`."""

    node: str
    first: int
    count: int


@dataclass(slots=True)
class _InFlight:
    """The progress of a request in flight."""

    request: PieceRequest
    missing: int  # pieces that have not arrived
    active_at: float  # when it was sent, or last delivered a piece


@dataclass(slots=True)
class _Neighbor:
    """A neighbor's pieces, and the requests in flight to it."""

    has: int = 0
    in_flight: list[_InFlight] = field(default_factory=list)
    busy_until: float = -math.inf
    pieces: int = 0  # number of pieces that it has sent

    @property
    def requested(self) -> int:
        bits = 0
        for pending in self.in_flight:
            bits |= pending.missing
        return bits

    def is_late(self, now: float) -> bool:
        return any(now >= pending.active_at + HEDGE_DELAY for pending in self.in_flight)


class PiecePicker:
    """Schedules the requests for one zip's pieces.

    `have` is the set of pieces that this node has, and `known` is the length of the piece list so far.
    """

    def __init__(self, entropy: Entropy) -> None:
        self.have = 0
        self.known = 0
        self.is_list_complete = False
        self._entropy = entropy
        self._neighbors: dict[str, _Neighbor] = {}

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
        return not any(pending.in_flight or pending.has & wanted for pending in self._neighbors.values())

    def joined(self, node: str) -> None:
        """Add a neighbor. Report its pieces with `has`."""
        self._neighbors.setdefault(node, _Neighbor())

    def left(self, node: str) -> None:
        """Remove a neighbor and its requests."""
        self._neighbors.pop(node, None)

    def has(self, node: str, pieces: int) -> None:
        """Record that `node` has these pieces, in addition to those already known."""
        neighbor = self._neighbors.get(node)
        if neighbor is not None:
            neighbor.has |= pieces

    def arrived(self, node: str, piece: int, *, now: float) -> list[PieceRequest]:
        """Record a verified piece from `node`. Return the requests to other neighbors that are now redundant."""
        self.have |= 1 << piece
        redundant: list[PieceRequest] = []
        for name, neighbor in self._neighbors.items():
            neighbor.pieces += name == node
            for pending in neighbor.in_flight:
                if pending.missing >> piece & 1:
                    pending.missing ^= 1 << piece
                    if name == node:
                        pending.active_at = now
                    elif not pending.missing:
                        redundant.append(pending.request)
        return redundant

    def ended(self, request: PieceRequest) -> None:
        """Record that a request has ended, whether or not it was complete."""
        neighbor = self._neighbors.get(request.node)
        if neighbor is not None:
            neighbor.in_flight = [pending for pending in neighbor.in_flight if pending.request is not request]

    def busy(self, node: str, *, now: float) -> None:
        """Send no requests to `node` for BUSY_RETRY_DELAY, because it is busy."""
        neighbor = self._neighbors.get(node)
        if neighbor is not None:
            neighbor.busy_until = now + BUSY_RETRY_DELAY

    def next(self, *, now: float) -> list[PieceRequest]:
        """Return the requests to send now, and mark them as in flight."""
        requests: list[PieceRequest] = []
        while (request := self._next_request(now)) is not None:
            requests.append(request)
            missing = span(request.first, request.count) & self.wanted
            self._neighbors[request.node].in_flight.append(_InFlight(request, missing, now))
        return requests

    def next_timer(self, *, now: float) -> float:
        """Return the time at which to call `next` if nothing else happens, or math.inf."""
        if not self.wanted:
            return math.inf
        delay = ENDGAME_HEDGE_DELAY if self._is_endgame() else HEDGE_DELAY
        moments = [
            pending.active_at + delay for neighbor in self._neighbors.values() for pending in neighbor.in_flight
        ]
        moments += [neighbor.busy_until for neighbor in self._neighbors.values()]
        return min((moment for moment in moments if moment > now), default=math.inf)

    def providers(self) -> list[str]:
        """Return the current neighbors that have sent pieces, starting with the one that sent the most."""
        senders = [(neighbor.pieces, node) for node, neighbor in self._neighbors.items() if neighbor.pieces]
        return [node for _, node in sorted(senders, reverse=True)]

    def _next_request(self, now: float) -> PieceRequest | None:
        wanted = self.wanted
        in_flight = sum(neighbor.requested.bit_count() for neighbor in self._neighbors.values())
        if not wanted or in_flight >= MAX_PIECES_IN_FLIGHT:
            return None
        unrequested = self._unrequested()
        late = self._late(wanted, now) if not unrequested or self._any_late(now) else 0
        for node, neighbor in self._by_load(now):
            candidates = neighbor.has & unrequested or neighbor.has & late & ~neighbor.requested
            if candidates:
                return self._choose(node, neighbor, candidates)
        return None

    def _choose(self, node: str, neighbor: _Neighbor, candidates: int) -> PieceRequest:
        first = self._rarest(candidates)
        if not self.is_list_complete:
            batch = candidates & span(first - first % BATCH_SIZE, BATCH_SIZE)
            return PieceRequest(node, lowest(batch), run_length(batch, lowest(batch), BATCH_SIZE))
        # The other neighbors either have these pieces too, or are about to request them from the same node.
        share = -(-candidates.bit_count() // (_SHARES * len(self._neighbors)))
        return PieceRequest(node, first, run_length(candidates, first, max(1, min(MAX_PIECES_PER_REQUEST, share))))

    def _rarest(self, candidates: int) -> int:
        """Return a random one of the rarest candidates. Pieces that six or more neighbors have are equally common."""
        more_than = [0] * _COMMON_THRESHOLD  # entry i is the set of pieces that more than i neighbors have
        for neighbor in self._neighbors.values():
            for count in range(_COMMON_THRESHOLD - 1, 0, -1):
                more_than[count] |= more_than[count - 1] & neighbor.has
            more_than[0] |= neighbor.has
        rare = next((found for common in more_than if (found := candidates & ~common)), candidates)
        return random_piece(rare, self._entropy)

    def _by_load(self, now: float) -> Iterable[tuple[str, _Neighbor]]:
        """Return the available neighbors, ordered by fewest requests in flight and then by most pieces sent."""
        available = [
            (node, neighbor)
            for node, neighbor in self._neighbors.items()
            if len(neighbor.in_flight) < MAX_REQUESTS_PER_NEIGHBOR
            and now >= neighbor.busy_until
            and not neighbor.is_late(now)
        ]
        available.sort(key=lambda item: (len(item[1].in_flight), -item[1].pieces))
        return available

    def _any_late(self, now: float) -> bool:
        return any(neighbor.is_late(now) for neighbor in self._neighbors.values())

    def _is_endgame(self) -> bool:
        """Return whether every missing piece has been requested."""
        return self.is_list_complete and not self._unrequested()

    def _unrequested(self) -> int:
        """Return the wanted pieces that have not been requested yet."""
        unrequested = self.wanted
        for neighbor in self._neighbors.values():
            unrequested &= ~neighbor.requested
        return unrequested

    def _late(self, wanted: int, now: float) -> int:
        """Return the wanted pieces of late requests, except those already requested from two neighbors."""
        delay = ENDGAME_HEDGE_DELAY if self._is_endgame() else HEDGE_DELAY
        late, requested_once, requested_twice = 0, 0, 0
        for neighbor in self._neighbors.values():
            for pending in neighbor.in_flight:
                late |= pending.missing if now >= pending.active_at + delay else 0
                requested_twice |= requested_once & pending.missing
                requested_once |= pending.missing
        return late & wanted & ~requested_twice
