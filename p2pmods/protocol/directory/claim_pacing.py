"""Limits the rate at which a home refers claimants to the few providers of a zip in crowd mode (a large swarm).

If they all arrived at once, most would find the providers busy or fail to connect, and would go to the upstream. The
home therefore tells the excess claimants when to retry. `home.py` explains homes and claims.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

from p2pmods.protocol.directory.messages import MAX_RETRY_AFTER

# The claimants referred to each provider, both as a burst and per second. This is a quarter of a provider's
# concurrent uploads.
CLAIMANTS_PER_PROVIDER: Final = 8
RETRY_RATE: Final = 500.0  # retried claims per second for one key: about a sixth of a CPU core
MIN_RETRY_DELAY: Final = 0.25  # seconds


@dataclass(slots=True)
class ClaimPacer:
    """A leaky bucket that paces the claimants of one key."""

    _referred: float = 0.0  # estimated number of claimants that the providers are serving
    _updated_at: float = -math.inf
    _last_retry_at: float = -math.inf

    def delay(self, providers: int, *, is_draining: bool, now: float) -> int:
        """Return the milliseconds after which a claimant should retry, or 0 if it may proceed now.

        `is_draining` says whether earlier claimants are finishing and freeing capacity. They are not while they wait
        for a fetcher.
        """
        capacity = providers * CLAIMANTS_PER_PROVIDER
        self._referred, self._updated_at = (
            max(0.0, self._referred - capacity * (now - self._updated_at)) if is_draining else self._referred,
            now,
        )
        if self._referred + 1 <= capacity:
            self._referred += 1
            return 0
        self._last_retry_at = min(
            max(self._last_retry_at + 1 / RETRY_RATE, now + MIN_RETRY_DELAY), now + MAX_RETRY_AFTER / 1000
        )
        return min(round((self._last_retry_at - now) * 1000), MAX_RETRY_AFTER)
