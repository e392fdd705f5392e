"""Estimate the bandwidth and the round trip to an upstream host from the requests that the node makes anyway."""

from __future__ import annotations

import math
from typing import Final

# The estimates before anything has been measured. At this rate, the zips that matter on a slow link come by delta,
# and a fast link is spared the many small requests that would gain little.
DEFAULT_RATE: Final = 5e6  # bytes per second
DEFAULT_ROUND_TRIP: Final = 0.05  # seconds
# A sample of the rate ends after this many seconds or bytes.
SAMPLE_DURATION: Final = 0.25
SAMPLE_SIZE: Final = 2 << 20
ROUND_TRIP_GROWTH: Final = 1.25  # the most by which one response raises the estimate


class LinkEstimate:
    """The `rate` of all zip downloads from one host together, in bytes per second, and the `round_trip` in seconds.

    `connections` is the number of zips or ranges that may be downloaded at a time. `now` is from a monotonic clock.
    """

    def __init__(self, connections: int) -> None:
        self.connections = connections
        self._rate: float | None = None
        self._round_trip: float | None = None
        self._counted_until = -math.inf
        self._bytes = 0
        self._seconds = 0.0

    @property
    def rate(self) -> float:
        return DEFAULT_RATE if self._rate is None else self._rate

    @property
    def round_trip(self) -> float:
        return DEFAULT_ROUND_TRIP if self._round_trip is None else self._round_trip

    def record_response(self, seconds: float, *, is_busy: bool) -> None:
        """Record the time to a response head. On a busy link that includes queueing, so it is only an upper bound."""
        limit = (self._round_trip or math.inf) * (1 if is_busy else ROUND_TRIP_GROWTH)
        self._round_trip = min(seconds, limit)

    def record_chunk(self, size: int, *, since: float, now: float) -> None:
        """Record `size` bytes of a zip whose previous chunk arrived at `since`. Overlapping waits count once."""
        self._bytes += size
        self._seconds += now - max(since, self._counted_until)
        self._counted_until = now
        if self._seconds >= SAMPLE_DURATION or (self._bytes >= SAMPLE_SIZE and self._seconds):
            sample = self._bytes / self._seconds
            self._rate = math.sqrt(sample * (self._rate or sample))
            self._bytes, self._seconds = 0, 0.0
