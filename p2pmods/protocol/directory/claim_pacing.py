"""How fast a home sends the claimants of a crowd to the few who give a zip. The others are told when to ask again.

All at once they would find every giver busy, or not get a link to it, and go upstream.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

from p2pmods.protocol.directory.messages import MAX_LATER

OF_GIVER: Final = 8  # claimants at once for each giver, and each second: a quarter of its uploads under way
ASKING: Final = 500.0  # claims a second of those who were put off, for one key: a sixth of a processor
SOONEST: Final = 0.25  # seconds


@dataclass(slots=True)
class Turns:
    """Of one key."""

    _sent: float = 0.0  # claimants that are thought to be with the givers
    _at: float = -math.inf
    _last_turn: float = -math.inf

    def delay(self, givers: int, *, is_draining: bool, now: float) -> int:
        """Milliseconds after which a claimant is to ask again, 0 if it is its turn.

        `is_draining`: those who were sent make room for others, as they do not while they wait for a fetcher.
        """
        room = givers * OF_GIVER
        self._sent, self._at = max(0.0, self._sent - room * (now - self._at)) if is_draining else self._sent, now
        if self._sent + 1 <= room:
            self._sent += 1
            return 0
        self._last_turn = min(max(self._last_turn + 1 / ASKING, now + SOONEST), now + MAX_LATER / 1000)
        return min(round((self._last_turn - now) * 1000), MAX_LATER)
