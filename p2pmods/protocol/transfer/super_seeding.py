"""How a fetcher distributes the pieces of a zip as they arrive, like super-seeding in BitTorrent.

The fetcher is the node that downloads the zip from the upstream, and its followers are the nodes that subscribe to
its announcements (see `download.py`).

While the fetcher's uplink is the bottleneck, it is fastest to upload no piece twice. So the fetcher *assigns* each
new piece to one follower, and announces it only to that one. The other followers get the piece from there.

The fetcher *opens* a piece, by announcing it to all followers, once a second follower has it and the uplink is free.
A piece that its follower does not download or pass on is assigned again.

Once the whole zip has arrived, a follower that has downloaded its share is told about every piece. The uplink has no
new piece to carry by then, and no follower has to wait for a timeout because another one is slow or gone.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass, field
from functools import reduce
from operator import or_
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.transfer.bitfield import first_bits
from p2pmods.protocol.transfer.messages import BATCH_SIZE

if TYPE_CHECKING:
    from collections.abc import Iterable

MAX_ASSIGNED: Final = 8  # pieces that are assigned to one follower but not yet sent to it
LATE_TIMEOUT: Final = 4.0  # seconds without a download after which a follower's pieces are reassigned
BUSY_DELAY: Final = 1.0  # the uplink counts as busy once an assigned piece has waited this many seconds
SPREAD_TIMEOUT: Final = 3.0  # seconds that a follower has to pass a piece on
MAX_SKIPS: Final = 12  # an assigned piece is reassigned once its follower has downloaded this many others
_ROUNDS: Final = 2  # pieces sent per follower after which every follower that asks has had a turn


@dataclass(slots=True)
class _Assignment:
    """The assignment of one piece to a follower."""

    at: float
    skips: int = 0  # other pieces that the follower has downloaded since


@dataclass(slots=True)
class _Follower:
    """The fetcher's state for one follower. The sets of pieces are bitfields."""

    has: int = 0  # pieces that it has
    shown: int = 0  # pieces that were ever assigned to it, or all of them at the end
    assigned: dict[int, _Assignment] = field(default_factory=dict)  # assigned but not yet sent
    active_at: float = -math.inf  # when it last downloaded a piece, or was assigned one while it had none
    sent_before: int = 0  # the value of `_sent` at `active_at`
    is_late: bool = False  # its assigned pieces have also been assigned to others


class PieceDistribution:
    """Decides which pieces of one growing zip each follower is told about. Followers are identified by node ID."""

    def __init__(self) -> None:
        self._followers: dict[str, _Follower] = {}
        self._pool: deque[int] = deque()  # pieces that are waiting to be assigned
        self._pooled = 0  # `_pool` as a bitfield
        self._spreading: dict[int, float] = {}  # pieces that a follower has and should pass on, and since when
        self._spread = 0  # pieces that several followers have, but that are not open yet
        self._open = 0  # pieces that are announced to all followers
        self._known = 0  # number of pieces that have arrived
        self._is_complete = False  # whether those are all of the zip's pieces
        self._sent = 0  # number of pieces sent to followers
        self._last_sent = -math.inf

    def grew(self, known: int, *, is_complete: bool = False, now: float) -> None:
        """Record that the first `known` pieces have arrived from the upstream."""
        self._add_to_pool(range(self._known, known))
        self._known = known
        self._is_complete = is_complete
        self.advance(now=now)

    def joined(self, node: str, *, now: float) -> None:
        """Add a follower."""
        self._followers.setdefault(node, _Follower())
        self.advance(now=now)

    def left(self, node: str, *, now: float) -> None:
        """Remove a follower, and reassign the pieces that no other follower has."""
        follower = self._followers.pop(node, None)
        if follower is None:
            return
        available = reduce(or_, [peer.has for peer in self._followers.values()], 0)
        lost = [piece for piece in self._spreading if not available >> piece & 1]
        for piece in lost:
            del self._spreading[piece]
        self._add_to_pool([*lost, *([] if follower.is_late else follower.assigned)], first=True)
        self.advance(now=now)

    def has(self, node: str, pieces: int, *, now: float) -> None:
        """Record that `node` has these pieces, from whatever source."""
        follower = self._followers.get(node)
        if follower is None or not pieces & ~follower.has:
            return
        follower.has |= pieces
        for piece in [piece for piece in follower.assigned if pieces >> piece & 1]:
            del follower.assigned[piece]
            self._spreading.setdefault(piece, now)
        self.advance(now=now)

    def sent(self, node: str, piece: int, *, now: float) -> None:
        """Record that `piece` was uploaded to `node`."""
        self._sent += 1
        self._last_sent = now
        follower = self._followers.get(node)
        if follower is not None:
            follower.active_at, follower.sent_before = now, self._sent
            if follower.is_late:
                follower.is_late = False
                follower.assigned = {piece: _Assignment(now)} if piece in follower.assigned else {}
            for assignment in follower.assigned.values():
                assignment.skips += 1
            self.has(node, 1 << piece, now=now)

    def shown_to(self, node: str) -> int:
        """Return the set of pieces that may be announced to `node`."""
        follower = self._followers.get(node)
        return self._open | (follower.shown if follower is not None else 0)

    def next_timer(self) -> float:
        """Return the time at which to call `advance` if nothing else happens, or math.inf."""
        moments = [
            max(
                min(peer.active_at, *[assignment.at for assignment in peer.assigned.values()]) + LATE_TIMEOUT,
                self._last_sent + BUSY_DELAY,
            )
            for peer in self._followers.values()
            if peer.assigned and not peer.is_late
        ]
        if self._spreading:
            moments.append(next(iter(self._spreading.values())) + SPREAD_TIMEOUT)
        return min(moments, default=math.inf)

    def advance(self, *, now: float) -> None:
        """Assign the waiting pieces, and open those that have spread."""
        for follower in self._followers.values():
            if self._became_late(follower, now):
                follower.is_late = True
                self._add_to_pool(follower.assigned, first=True)
            elif not follower.is_late:
                self._reassign_skipped(follower, now)
        self._check_spreading(now)
        if self._spread and not self._is_busy(now):
            self._open |= self._spread
            self._spread = 0
        self._assign_pooled(now)
        if self._is_complete:
            self._release_followers()

    def _release_followers(self) -> None:
        """Show every piece to the followers for which nothing is left to assign."""
        for follower in self._followers.values():
            if follower.is_late or not follower.assigned:
                follower.shown = first_bits(self._known)

    def _became_late(self, follower: _Follower, now: float) -> bool:
        """Return whether a follower has stopped downloading although others have had a turn or the uplink is idle."""
        if not follower.assigned or follower.is_late or now < follower.active_at + LATE_TIMEOUT:
            return False
        sent_since = self._sent - follower.sent_before
        return sent_since >= _ROUNDS * len(self._followers) or now >= self._last_sent + BUSY_DELAY

    def _reassign_skipped(self, follower: _Follower, now: float) -> None:
        """Reassign the pieces that a follower skips although it could download them, since nobody else gets them."""
        is_idle = now >= self._last_sent + BUSY_DELAY
        skipped = [
            piece
            for piece, assignment in follower.assigned.items()
            if assignment.skips >= MAX_SKIPS or (is_idle and now >= assignment.at + LATE_TIMEOUT)
        ]
        for piece in skipped:
            del follower.assigned[piece]
        self._add_to_pool(skipped, first=True)

    def _check_spreading(self, now: float) -> None:
        """After SPREAD_TIMEOUT, mark a piece for opening if it was passed on, and reassign it if not."""
        while self._spreading:
            piece, since = next(iter(self._spreading.items()))
            if now < since + SPREAD_TIMEOUT:
                return
            del self._spreading[piece]
            if self._holders(piece) > 1:
                self._spread |= 1 << piece
            else:
                self._add_to_pool([piece])

    def _is_busy(self, now: float) -> bool:
        """Return whether an assigned piece has waited too long for the uplink."""
        return any(
            now >= assignment.at + BUSY_DELAY
            for peer in self._followers.values()
            if not peer.is_late
            for assignment in peer.assigned.values()
        )

    def _add_to_pool(self, pieces: Iterable[int], *, first: bool = False) -> None:
        """Add pieces to the end of the pool, or to its front if `first` is set."""
        fresh = list(pieces)
        if first:
            self._pool.extendleft(reversed(fresh))
        else:
            self._pool.extend(fresh)
        for piece in fresh:
            self._pooled |= 1 << piece

    def _assign_pooled(self, now: float) -> None:
        deferred: list[int] = []
        assignable = self._assignable()
        while self._pooled & assignable:
            piece = self._pool.popleft()
            self._pooled &= ~(1 << piece)
            if piece in self._spreading:
                continue
            if not assignable >> piece & 1:
                deferred.append(piece)
            elif self._holders(piece) > 1:
                self._spreading[piece] = now
            else:
                self._assign(piece, now)
                assignable = self._assignable()
        self._add_to_pool(deferred, first=True)

    def _assignable(self) -> int:
        """Return the pieces that can be assigned or opened now, so that a long pool is not scanned needlessly."""
        held_by_any, held_by_many, seen_by_all, lacked = 0, 0, -1, 0
        # `seen_by_punctual` is the pieces that every follower that is not late has or was assigned. `lacked_late` is
        # those that some late follower lacks.
        seen_by_punctual, lacked_late = -1, 0
        for peer in self._followers.values():
            seen = peer.has | peer.shown
            held_by_many |= held_by_any & peer.has
            held_by_any |= peer.has
            seen_by_all &= seen
            unassigned = ~seen if len(peer.assigned) < MAX_ASSIGNED else 0
            if peer.is_late:
                lacked_late |= unassigned
            else:
                seen_by_punctual &= seen
                lacked |= unassigned
        lacked |= lacked_late & seen_by_punctual
        return held_by_many | seen_by_all | lacked if lacked else 0

    def _assign(self, piece: int, now: float) -> None:
        """Assign a piece to the follower with the fewest assigned pieces among those that lack it.

        A follower that is assigned the previous piece of the same batch goes first, except at the start of the zip,
        which may be too small to give each follower a batch to pass on. Idle followers take turns, because each one
        must then upload its batch to the others.

        The piece must be in `_assignable`, which ensures that this follower has capacity. Late followers are assigned
        nothing, so a piece that only they lack is opened.
        """
        followers = [peer for peer in self._followers.values() if not peer.is_late]
        lacking = [peer for peer in followers if not (peer.has | peer.shown) >> piece & 1]
        if not lacking:
            self._open |= 1 << piece
            return
        previous = piece - 1 if piece % BATCH_SIZE and piece >= BATCH_SIZE * len(followers) else None
        available = [peer for peer in lacking if len(peer.assigned) < MAX_ASSIGNED]
        follower = min(
            available, key=lambda peer: (previous not in peer.assigned, len(peer.assigned), peer.active_at)
        )
        if not follower.assigned:
            follower.active_at, follower.sent_before = now, self._sent
        follower.shown |= 1 << piece
        follower.assigned[piece] = _Assignment(now)

    def _holders(self, piece: int) -> int:
        return sum(peer.has >> piece & 1 for peer in self._followers.values())
