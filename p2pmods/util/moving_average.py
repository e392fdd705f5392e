"""How long something usually takes."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_WEIGHT: Final = 0.2  # of the newest sample


class MovingAverage:
    """`seconds`: an exponentially weighted mean duration; 0 before the first sample."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self.seconds = 0.0
        self._monotonic = monotonic

    @contextmanager
    def measured(self) -> Iterator[None]:
        """Time the block. Only a success counts: an immediate failure would look fast."""
        began = self._monotonic()
        yield
        self.seconds += _WEIGHT * (self._monotonic() - began - self.seconds)
