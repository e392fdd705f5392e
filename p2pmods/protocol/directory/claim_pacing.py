"""Limits the rate at which a home refers claimants to the few providers of a zip in crowd mode.

If they all arrived at once, most would find the providers busy or fail to connect, and would go to the upstream. The
home therefore tells the excess claimants when to retry.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

from p2pmods.protocol.directory.messages import MAX_LATER

# The claimants referred to each provider, both as a burst and per second. This is a quarter of a provider's
# concurrent uploads.
OF_GIVER: Final = 8
ASKING: Final = 500.0  # retried claims per second for one key: about a sixth of a CPU core
SOONEST: Final = 0.25  # seconds


@dataclass(slots=True)
class Turns:
    """A leaky bucket that paces the claimants of one key."""

    _sent: float = 0.0  # estimated number of claimants that the providers are serving
    _at: float = -math.inf
    _last_turn: float = -math.inf

    def delay(self, givers: int, *, is_draining: bool, now: float) -> int:
        """Return the milliseconds after which a claimant should retry, or 0 if it may proceed now.

        `is_draining` says whether earlier claimants are finishing and freeing capacity. They are not while they wait
        for a fetcher.
        """
        capacity = givers * OF_GIVER
        self._sent, self._at = max(0.0, self._sent - capacity * (now - self._at)) if is_draining else self._sent, now
        if self._sent + 1 <= capacity:
            self._sent += 1
            return 0
        self._last_turn = min(max(self._last_turn + 1 / ASKING, now + SOONEST), now + MAX_LATER / 1000)
        return min(round((self._last_turn - now) * 1000), MAX_LATER)
