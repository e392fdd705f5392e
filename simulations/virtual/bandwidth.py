"""The bandwidth model: channels that transfers share, and a download from the upstream over them."""

from __future__ import annotations

import math
from collections import OrderedDict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Hashable

TICK: Final = 0.25  # Seconds for which a transfer keeps its share of a channel.
KBIT: Final = 125  # One kbit/s, in bytes per second.
MBIT: Final = 125_000


@dataclass(slots=True)
class Channel:
    """A channel of `rate` bytes per second, shared equally among the transfers that use it."""

    rate: float = math.inf
    # When each transfer last used it, most recent last.
    _used: OrderedDict[Hashable, float] = field(default_factory=OrderedDict)
    _tick: float = -1.0
    _spent: float = 0.0  # Bytes sent in the current tick.
    _free_at: float = 0.0  # When all queued pieces will have been sent.

    def share(self, transfer: Hashable, now: float) -> float:
        """Return the rate in bytes per second that `transfer` gets for the next tick."""
        if self.rate == math.inf:
            return math.inf
        self._used[transfer] = now
        self._used.move_to_end(transfer)
        return self.rate / self.users(now)

    def available(self, transfer: Hashable, now: float) -> float:
        """Return the bytes that `transfer` may `spend` in this tick: its share, or less if the channel is nearly
        full.
        """
        if self._tick != now // TICK:
            self._tick, self._spent = now // TICK, 0.0
        return min(self.share(transfer, now) * TICK, max(self.rate * TICK - self._spent, 0.0))

    def spend(self, size: float) -> None:
        self._spent += size

    def queue(self, transfer: Hashable, size: int, now: float) -> float:
        """Queue a piece of `size` bytes, and return the time at which it will have been sent."""
        self.share(transfer, now)
        self._free_at = max(self._free_at, now) + size / self.rate
        return self._free_at

    def users(self, now: float) -> int:
        """Return the number of transfers that have used the channel recently."""
        while self._used and next(iter(self._used.values())) <= now - 1.5 * TICK:
            self._used.popitem(last=False)
        return len(self._used)

    def is_used_by(self, transfer: Hashable) -> bool:
        """Return whether `transfer` was using the channel as of the last call to `users`."""
        return transfer in self._used


@dataclass(slots=True)
class UpstreamFetch:
    """One download from the upstream.

    It had `bytes_at_tick` bytes at the time `ticked_at`, and has grown by `rate` bytes per second since.
    """

    size: int
    started_at: float
    ticked_at: float
    bytes_at_tick: float = 0.0
    rate: float = 0.0
    reported: int = 0  # Bytes that have been reported to the claimant.

    def received(self, now: float) -> int:
        return min(round(self.bytes_at_tick + self.rate * max(0.0, now - self.ticked_at)), self.size)

    def tick(self, rate: float, now: float) -> None:
        self.bytes_at_tick, self.ticked_at, self.rate = self.received(now), now, rate

    @property
    def next_tick(self) -> float:
        return min(
            next_tick(self.ticked_at),
            self.ticked_at + (self.size - self.bytes_at_tick) / self.rate if self.rate else math.inf,
        )


def next_tick(now: float) -> float:
    """Return the start of the next tick. All of a node's transfers tick together, which saves events."""
    return (now // TICK + 1) * TICK
