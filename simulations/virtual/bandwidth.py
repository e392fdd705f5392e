"""How fast bytes of zips move: lines that transfers share, and a download from upstream over them."""

from __future__ import annotations

import math
from collections import OrderedDict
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
    _used: OrderedDict[Hashable, float] = field(default_factory=OrderedDict)  # when each last did, the latest last
    _tick: float = -1.0
    _spent: float = 0.0  # bytes in that tick
    _free_at: float = 0.0  # when all pieces that wait have passed

    def share(self, transfer: Hashable, now: float) -> float:
        """The bytes a second that `transfer` gets for the next tick."""
        if self.rate == math.inf:
            return math.inf
        self._used[transfer] = now
        self._used.move_to_end(transfer)
        return self.rate / self.users(now)

    def left(self, transfer: Hashable, now: float) -> float:
        """The bytes that `transfer` may `spend` in this tick: its share, unless those before it have left less."""
        if self._tick != now // TICK:
            self._tick, self._spent = now // TICK, 0.0
        return min(self.share(transfer, now) * TICK, max(self.rate * TICK - self._spent, 0.0))

    def spend(self, size: float) -> None:
        self._spent += size

    def queue(self, transfer: Hashable, size: int, now: float) -> float:
        """When a piece of `size` bytes has passed, after those that came before it."""
        self.share(transfer, now)
        self._free_at = max(self._free_at, now) + size / self.rate
        return self._free_at

    def users(self, now: float) -> int:
        while self._used and next(iter(self._used.values())) <= now - 1.5 * TICK:
            self._used.popitem(last=False)
        return len(self._used)

    def is_used_by(self, transfer: Hashable) -> bool:
        """As of the last `users`."""
        return transfer in self._used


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
