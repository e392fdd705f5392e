"""How fast bytes of zips move: lines that transfers share, and a download from upstream over them."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Hashable

TICK: Final = 0.25  # seconds for which a transfer keeps its share of a line
KBIT: Final = 125  # bytes a second
MBIT: Final = 125_000


@dataclass(slots=True)
class Line:
    """`rate` bytes a second, in equal shares for the transfers that use it."""

    rate: float = math.inf
    _used: dict[Hashable, float] = field(default_factory=dict)  # when each transfer last did

    def share(self, transfer: Hashable, now: float) -> float:
        """The bytes a second that `transfer` gets for the next tick."""
        if self.rate == math.inf:
            return math.inf
        self._used = {one: at for one, at in self._used.items() if at > now - 1.5 * TICK} | {transfer: now}
        return self.rate / len(self._used)


@dataclass(slots=True)
class UpstreamFetch:
    """One download from upstream: it had `had` bytes at `ticked`, and has grown by `rate` a second since."""

    size: int
    since: float
    ticked: float
    had: float = 0.0
    rate: float = 0.0
    reported: int = 0  # bytes that the claim knows of

    def has(self, now: float) -> int:
        return min(round(self.had + self.rate * max(0.0, now - self.ticked)), self.size)

    def tick(self, rate: float, now: float) -> None:
        self.had, self.ticked, self.rate = self.has(now), now, rate

    @property
    def next_tick(self) -> float:
        return min(
            next_tick(self.ticked), self.ticked + (self.size - self.had) / self.rate if self.rate else math.inf
        )


def next_tick(now: float) -> float:
    """All transfers of a node have their ticks at the same moments, which saves events."""
    return (now // TICK + 1) * TICK
