"""Rate limits based on token buckets."""

from __future__ import annotations

import math
from typing import Final

from p2pmods.base.util.bounded_dict import BoundedDict

MAX_PEERS: Final = 512  # peers that get their own bucket


class TokenBucket:
    """A rate limit of `rate` events per second, with bursts of up to `burst`.

    `now` is the time in seconds on any monotonic clock.
    """

    __slots__ = ("_burst", "_rate", "_tokens", "_updated_at")

    def __init__(self, rate: float, burst: float) -> None:
        self._rate = rate
        self._burst = burst
        self._tokens = burst
        self._updated_at: float | None = None

    def has_token(self, *, now: float) -> bool:
        """Return whether an event is allowed now, without consuming a token."""
        if self._updated_at is not None:
            self._tokens = min(self._burst, self._tokens + max(0.0, now - self._updated_at) * self._rate)
        self._updated_at = now
        return self._tokens >= 1

    def take(self, *, now: float, cost: float = 1.0) -> bool:
        """Consume `cost` tokens and return True, or return False if no whole token is available."""
        if not self.has_token(now=now):
            return False
        self._tokens -= cost
        return True

    def next_at(self) -> float:
        """Return when the next token is available, or -math.inf if one was available at the last call."""
        if self._updated_at is None or self._tokens >= 1:
            return -math.inf
        return self._updated_at + (1 - self._tokens) / self._rate


class PeerRateLimiter:
    """A rate limit for each peer, plus one for all peers together, because an attacker can create any number of IDs.

    `per_peer` and `total` are each the rate and burst of a TokenBucket.
    """

    def __init__(self, per_peer: tuple[float, float], total: tuple[float, float]) -> None:
        self._per_peer_limit = per_peer
        self._total_bucket = TokenBucket(*total)
        self._peer_buckets: BoundedDict[str, TokenBucket] = BoundedDict(MAX_PEERS)

    def has_token(self, peer: str, *, now: float) -> bool:
        """Return whether an event is allowed for `peer` now, without consuming a token."""
        return self._bucket_for(peer).has_token(now=now) and self._total_bucket.has_token(now=now)

    def allow(self, peer: str, *, now: float) -> bool:
        """Consume a token for `peer` and return whether the event is allowed. `now` is monotonic time in seconds."""
        return self._bucket_for(peer).take(now=now) and self._total_bucket.take(now=now)

    def _bucket_for(self, peer: str) -> TokenBucket:
        bucket = self._peer_buckets[peer] = self._peer_buckets.get(peer) or TokenBucket(*self._per_peer_limit)
        return bucket
