"""Convert the deadlines of the protocol state machines into sleep durations."""

from __future__ import annotations

import math

import trio


def seconds_until(deadline: float) -> float:
    """Return the seconds until `deadline`, clamped to between zero and one hour so that infinity is allowed too."""
    return max(0.0, min(deadline - trio.current_time(), 3600.0)) if deadline < math.inf else 3600.0
