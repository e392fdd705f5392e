"""Rate limits based on token buckets."""

from __future__ import annotations

import math
from typing import Final

from p2pmods.util.bounded_dict import BoundedDict

MAX_PEERS: Final = 512  # peers that get their own bucket


class TokenBucket:
    """A rate limit of `rate` events per second, with bursts of up to `burst`.

    `now` is the time in seconds on any monotonic clock.
    """

    __slots__ = ("_burst", "_left", "_rate", "_seen")

    def __init__(self, rate: float, burst: float) -> None:
        self._rate = rate
        self._burst = burst
        self._left = burst
        self._seen: float | None = None

    def is_left(self, *, now: float) -> bool:
        """Return whether an event is allowed now, without consuming a token."""
        if self._seen is not None:
            self._left = min(self._burst, self._left + max(0.0, now - self._seen) * self._rate)
        self._seen = now
        return self._left >= 1

    def take(self, *, now: float, share: float = 1.0) -> bool:
        """Consume `share` of a token and return True, or return False if no whole token is available."""
        if not self.is_left(now=now):
            return False
        self._left -= share
        return True

    def next_at(self) -> float:
        """Return when the next token is available, or -math.inf if one was available at the last call."""
        if self._seen is None or self._left >= 1:
            return -math.inf
        return self._seen + (1 - self._left) / self._rate


class PeerLimits:
    """A rate limit for each peer, plus one for all peers together, because an attacker can create any number of IDs.

    `per_peer` and `total` are each the rate and burst of a TokenBucket.
    """

    def __init__(self, each: tuple[float, float], together: tuple[float, float]) -> None:
        self._limit_of_each = each
        self._all = TokenBucket(*together)
        self._each: BoundedDict[str, TokenBucket] = BoundedDict(MAX_PEERS)

    def is_left(self, peer: str, *, now: float) -> bool:
        """Return whether an event is allowed for `peer` now, without consuming a token."""
        return self._of(peer).is_left(now=now) and self._all.is_left(now=now)

    def admits(self, peer: str, *, now: float) -> bool:
        """Consume a token for `peer` and return whether the event is allowed. `now` is monotonic time in seconds."""
        return self._of(peer).take(now=now) and self._all.take(now=now)

    def _of(self, peer: str) -> TokenBucket:
        bucket = self._each[peer] = self._each.get(peer) or TokenBucket(*self._limit_of_each)
        return bucket
