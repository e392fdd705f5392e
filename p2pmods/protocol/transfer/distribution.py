"""How a fetcher spreads the pieces that arrive: it offers each to one follower, and the others get it from there.

A machine without I/O for one object. While the fetcher's uplink is the bottleneck, it is fastest to send no piece
twice. So a piece is dealt to one follower: only that one is told that the fetcher has it. The others are told once a
second follower holds it and the uplink is free. A piece that its follower does not pass on is dealt again.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass, field
from functools import reduce
from operator import or_
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

HAND: Final = 8  # pieces dealt to a follower and not yet sent to it, at most
LATE: Final = 4.0  # seconds without taking one of them, after which they are dealt to others too
BUSY: Final = 1.0  # seconds that a dealt piece waits, from which on the uplink counts as busy
SPREAD: Final = 3.0  # seconds that a follower has to pass a piece on
PASSED_OVER: Final = 12  # pieces that a follower takes before one in its hand, which is then dealt to others, too
_ROUNDS: Final = 2  # pieces sent per follower, in which each that asks has had its turn


@dataclass(slots=True)
class _Dealt:
    at: float
    passed_over: int = 0  # pieces that its follower took instead since


@dataclass(slots=True)
class _Follower:
    has: int = 0  # pieces that it holds
    shown: int = 0  # pieces that were ever dealt to it
    hand: dict[int, _Dealt] = field(default_factory=dict)  # pieces dealt to it and not yet sent
    last: float = -math.inf  # when it last took a piece, or was dealt one into an empty hand
    sent_before: int = 0  # `_sent` at that time
    is_late: bool = False  # the pieces in its hand were dealt to others, too


class PieceDistribution:
    """The distribution of one object, whose piece list grows. Followers are named by node id."""

    def __init__(self) -> None:
        self._followers: dict[str, _Follower] = {}
        self._pool: deque[int] = deque()  # pieces to be dealt
        self._pooled = 0  # the same as a set
        self._spreading: dict[int, float] = {}  # pieces that a follower holds and should pass on, and since when
        self._spread = 0  # pieces that several followers hold, not yet open
        self._open = 0  # pieces that all followers are told of
        self._known = 0  # pieces that are here
        self._sent = 0  # pieces sent to followers
        self._last_sent = -math.inf

    def grew(self, known: int, *, now: float) -> None:
        """The first `known` pieces have arrived here."""
        self._to_be_dealt(range(self._known, known))
        self._known = known
        self.advance(now=now)

    def joined(self, node: str, *, now: float) -> None:
        """`node` follows this object."""
        self._followers.setdefault(node, _Follower())
        self.advance(now=now)

    def left(self, node: str, *, now: float) -> None:
        """`node` is gone. Pieces that no other follower holds are dealt again."""
        follower = self._followers.pop(node, None)
        if follower is None:
            return
        held = reduce(or_, [one.has for one in self._followers.values()], 0)
        lost = [piece for piece in self._spreading if not held >> piece & 1]
        for piece in lost:
            del self._spreading[piece]
        self._to_be_dealt([*lost, *([] if follower.is_late else follower.hand)], first=True)
        self.advance(now=now)

    def holds(self, node: str, pieces: int, *, now: float) -> None:
        """`node` says that it has these pieces, from any source."""
        follower = self._followers.get(node)
        if follower is None or not pieces & ~follower.has:
            return
        follower.has |= pieces
        for piece in [piece for piece in follower.hand if pieces >> piece & 1]:
            del follower.hand[piece]
            self._spreading.setdefault(piece, now)
        self.advance(now=now)

    def sent(self, node: str, piece: int, *, now: float) -> None:
        self._sent += 1
        self._last_sent = now
        follower = self._followers.get(node)
        if follower is not None:
            follower.last, follower.sent_before = now, self._sent
            if follower.is_late:
                follower.is_late = False
                follower.hand = {piece: _Dealt(now)} if piece in follower.hand else {}
            for dealt in follower.hand.values():
                dealt.passed_over += 1
            self.holds(node, 1 << piece, now=now)

    def shown_to(self, node: str) -> int:
        follower = self._followers.get(node)
        return self._open | (follower.shown if follower is not None else 0)

    def next_timer(self) -> float:
        """When to call `advance` if nothing else happens; math.inf for never."""
        moments = [
            max(min(one.last, *[dealt.at for dealt in one.hand.values()]) + LATE, self._last_sent + BUSY)
            for one in self._followers.values()
            if one.hand and not one.is_late
        ]
        if self._spreading:
            moments.append(next(iter(self._spreading.values())) + SPREAD)
        return min(moments, default=math.inf)

    def advance(self, *, now: float) -> None:
        """Deal pieces, and open those that have spread."""
        for follower in self._followers.values():
            if self._became_late(follower, now):
                follower.is_late = True
                self._to_be_dealt(follower.hand, first=True)
            elif not follower.is_late:
                self._take_back(follower, now)
        self._check_spreading(now)
        if self._spread and not self._is_busy(now):
            self._open |= self._spread
            self._spread = 0
        self._deal(now)

    def _became_late(self, follower: _Follower, now: float) -> bool:
        """Whether it takes nothing though it could: all others had their turns, or the uplink is idle."""
        if not follower.hand or follower.is_late or now < follower.last + LATE:
            return False
        gone = self._sent - follower.sent_before
        return gone >= _ROUNDS * len(self._followers) or now >= self._last_sent + BUSY

    def _take_back(self, follower: _Follower, now: float) -> None:
        """Deal pieces again that it leaves in its hand while it takes others, or could: nobody else gets them."""
        is_idle = now >= self._last_sent + BUSY
        left = [
            piece
            for piece, dealt in follower.hand.items()
            if dealt.passed_over >= PASSED_OVER or (is_idle and now >= dealt.at + LATE)
        ]
        for piece in left:
            del follower.hand[piece]
        self._to_be_dealt(left, first=True)

    def _check_spreading(self, now: float) -> None:
        """After SPREAD seconds a piece is to be opened if it was passed on, and dealt again if not."""
        while self._spreading:
            piece, since = next(iter(self._spreading.items()))
            if now < since + SPREAD:
                return
            del self._spreading[piece]
            if self._holders(piece) > 1:
                self._spread |= 1 << piece
            else:
                self._to_be_dealt([piece])

    def _is_busy(self, now: float) -> bool:
        """Whether a dealt piece has waited for the uplink for too long."""
        return any(
            now >= dealt.at + BUSY
            for one in self._followers.values()
            if not one.is_late
            for dealt in one.hand.values()
        )

    def _to_be_dealt(self, pieces: Iterable[int], *, first: bool = False) -> None:
        """Add pieces at the end of the pool, or with `first` at its beginning."""
        fresh = list(pieces)
        if first:
            self._pool.extendleft(reversed(fresh))
        else:
            self._pool.extend(fresh)
        for piece in fresh:
            self._pooled |= 1 << piece

    def _deal(self, now: float) -> None:
        kept: list[int] = []
        due = self._due()
        while self._pooled & due:
            piece = self._pool.popleft()
            self._pooled &= ~(1 << piece)
            if piece in self._spreading:
                continue
            if not due >> piece & 1:
                kept.append(piece)
            elif self._holders(piece) > 1:
                self._spreading[piece] = now
            else:
                self._give(piece, now)
                due = self._due()
        self._to_be_dealt(kept, first=True)

    def _due(self) -> int:
        """Pieces that can be dealt or opened now, so that a long pool is not searched in vain."""
        once, often, everybody, lacked = 0, 0, -1, 0
        punctual, lacked_late = -1, 0  # seen by all followers that are not late; not seen by a late one
        for one in self._followers.values():
            seen = one.has | one.shown
            often |= once & one.has
            once |= one.has
            everybody &= seen
            not_dealt = ~seen if len(one.hand) < HAND else 0
            if one.is_late:
                lacked_late |= not_dealt
            else:
                punctual &= seen
                lacked |= not_dealt
        lacked |= lacked_late & punctual
        return often | everybody | lacked if lacked else 0

    def _give(self, piece: int, now: float) -> None:
        """Deal a due piece to the follower that lacks it and has the fewest in hand, so there is room for it.

        Late followers are dealt nothing. A piece that only they lack is opened.
        """
        followers = [one for one in self._followers.values() if not one.is_late]
        without = [one for one in followers if not (one.has | one.shown) >> piece & 1]
        if not without:
            self._open |= 1 << piece
            return
        follower = min(without, key=lambda one: len(one.hand))
        if not follower.hand:
            follower.last, follower.sent_before = now, self._sent
        follower.shown |= 1 << piece
        follower.hand[piece] = _Dealt(now)

    def _holders(self, piece: int) -> int:
        return sum(one.has >> piece & 1 for one in self._followers.values())
