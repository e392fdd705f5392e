"""Convert the deadlines of the protocol state machines into times to sleep."""

from __future__ import annotations

import math

import trio


def seconds_until(moment: float) -> float:
    """Seconds from now until `moment`, between 0 and an hour, so that infinity can be slept too."""
    return max(0.0, min(moment - trio.current_time(), 3600.0)) if moment < math.inf else 3600.0
