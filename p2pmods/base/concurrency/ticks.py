"""Aligns periodic work, so that an idle node wakes once for all of it. Waking costs more than most of that work."""

from __future__ import annotations

import trio


def next_tick(interval: float) -> float:
    """Return the next multiple of `interval` on trio's clock, whose origin differs from node to node."""
    return ((trio.current_time() + interval / 1000) // interval + 1) * interval
