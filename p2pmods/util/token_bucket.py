"""How often something may happen."""

from __future__ import annotations

import math
from typing import Final

from p2pmods.util.bounded_dict import BoundedDict

MAX_PEERS: Final = 512  # with a bucket of their own


class TokenBucket:
    """`rate` times a second, `burst` times at once. `now` is any monotonic clock, in seconds."""

    __slots__ = ("_burst", "_left", "_rate", "_seen")

    def __init__(self, rate: float, burst: float) -> None:
        self._rate = rate
        self._burst = burst
        self._left = burst
        self._seen: float | None = None

    def is_left(self, *, now: float) -> bool:
        """Whether it may happen now."""
        if self._seen is not None:
            self._left = min(self._burst, self._left + max(0.0, now - self._seen) * self._rate)
        self._seen = now
        return self._left >= 1

    def take(self, *, now: float, share: float = 1.0) -> bool:
        """The same, and it happens; or that `share` of it."""
        if not self.is_left(now=now):
            return False
        self._left -= share
        return True

    def next_at(self) -> float:
        """When it may happen next; -math.inf if it could at the last call."""
        if self._seen is None or self._left >= 1:
            return -math.inf
        return self._seen + (1 - self._left) / self._rate


class PeerLimits:
    """How often something may happen for each peer, and for all together, as node ids cost nothing.

    `each` and `together` are the rate and the burst of a TokenBucket.
    """

    def __init__(self, each: tuple[float, float], together: tuple[float, float]) -> None:
        self._limit_of_each = each
        self._all = TokenBucket(*together)
        self._each: BoundedDict[str, TokenBucket] = BoundedDict(MAX_PEERS)

    def is_left(self, peer: str, *, now: float) -> bool:
        """Whether it may happen for `peer` now."""
        return self._of(peer).is_left(now=now) and self._all.is_left(now=now)

    def admits(self, peer: str, *, now: float) -> bool:
        """The same, and it happens. `now` is any monotonic clock, in seconds."""
        return self._of(peer).take(now=now) and self._all.take(now=now)

    def _of(self, peer: str) -> TokenBucket:
        bucket = self._each[peer] = self._each.get(peer) or TokenBucket(*self._limit_of_each)
        return bucket
