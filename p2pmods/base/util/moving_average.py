"""Estimate how long an operation usually takes."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_WEIGHT: Final = 0.2  # weight of the newest sample


class MovingAverage:
    """An exponentially weighted moving average of durations. `seconds` is 0 before the first sample."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self.seconds = 0.0
        self._monotonic = monotonic

    @contextmanager
    def measure(self) -> Iterator[None]:
        """Time the block. Only a success is sampled, because an immediate failure would look fast."""
        started = self._monotonic()
        yield
        self.seconds += _WEIGHT * (self._monotonic() - started - self.seconds)
