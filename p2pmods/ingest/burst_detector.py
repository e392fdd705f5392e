"""Detection of download bursts, so that background work can yield to a running build."""

from __future__ import annotations

from collections import deque
from typing import Final

MANY: Final = 12  # Number of fetches that make a burst. More than a `go get` of three modules needs.
WITHIN: Final = 5.0  # Seconds within which those fetches must start. Long enough even if each waits for its proof.
QUIET: Final = 2.0  # Seconds without a new fetch that end a burst. `go` may unpack a large zip between two.
LONGEST: Final = 20.0  # Seconds into a burst after which background work resumes anyway.


class BurstDetector:
    """Detects bursts from the start times of fetches.

    A burst begins when BURST_FETCHES fetches start within BURST_WINDOW, and ends after IDLE_TIMEOUT without a new
    one. Every `now` argument is in seconds, on any monotonic clock.
    """

    def __init__(self) -> None:
        self._begun: deque[float] = deque(maxlen=MANY)
        self._since: float | None = None

    def note(self, *, now: float) -> None:
        """Record the start of a fetch from a peer or the upstream."""
        if not self.is_on(now=now):
            self._since = None
        self._begun.append(now)
        if self._since is None and self._is_many():
            self._since = now

    def is_on(self, *, now: float) -> bool:
        """Return whether a burst is in progress."""
        return self._since is not None and now - self._begun[-1] < QUIET

    def wait(self, *, now: float) -> float:
        """Return how many seconds background work should wait before it checks again, or 0.0 if it may run now."""
        if self._since is None or not self.is_on(now=now) or now - self._since >= LONGEST:
            return 0.0
        return QUIET

    def _is_many(self) -> bool:
        return len(self._begun) == MANY and self._begun[-1] - self._begun[0] < WITHIN
