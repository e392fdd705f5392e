"""Detection of download bursts, so that background work can yield to a running build."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

BURST_FETCHES: Final = 12  # Number of fetches that make a burst. More than a `go get` of three modules needs.
# Seconds within which those fetches must start. Long enough even if each waits for its proof.
BURST_WINDOW: Final = 5.0
IDLE_TIMEOUT: Final = 2.0  # Seconds without a new fetch that end a burst.
COMMAND_IDLE_TIMEOUT: Final = 6.0  # The same while a command is running. `go` is silent while it unpacks large zips.
MAX_BACKGROUND_DELAY: Final = 20.0  # Seconds into a burst after which background work resumes anyway.


class BurstDetector:
    """Detects bursts from the start times of fetches.

    A burst begins when BURST_FETCHES fetches start within BURST_WINDOW, and ends after IDLE_TIMEOUT without a new
    one. Every `now` argument is in seconds, on any monotonic clock. `has_command` returns whether a command that has
    sent requests is known to be running.
    """

    def __init__(self, has_command: Callable[[], bool] = lambda: False) -> None:
        self._has_command = has_command
        self._fetch_times: deque[float] = deque(maxlen=BURST_FETCHES)
        self._burst_start: float | None = None

    def record_fetch(self, *, now: float) -> None:
        """Record the start of a fetch from a peer or the upstream."""
        if not self.is_active(now=now):
            self._burst_start = None
        self._fetch_times.append(now)
        if self._burst_start is None and self._has_reached_threshold():
            self._burst_start = now

    def is_active(self, *, now: float) -> bool:
        """Return whether a burst is in progress."""
        if self._burst_start is None:
            return False
        silence = now - self._fetch_times[-1]
        return silence < IDLE_TIMEOUT or (silence < COMMAND_IDLE_TIMEOUT and self._has_command())

    def background_delay(self, *, now: float) -> float:
        """Return how many seconds background work should wait before it checks again, or 0.0 if it may run now."""
        if self._burst_start is None or now - self._burst_start >= MAX_BACKGROUND_DELAY:
            return 0.0
        return IDLE_TIMEOUT if self.is_active(now=now) else 0.0

    def _has_reached_threshold(self) -> bool:
        return len(self._fetch_times) == BURST_FETCHES and self._fetch_times[-1] - self._fetch_times[0] < BURST_WINDOW
