"""Counts the responses of one listener by status and by duration, for the metrics."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from p2pmods.base.httpd.message import HttpExchange

# Upper bounds in seconds, from a cache hit to a large zip from a slow upstream.
DURATION_BOUNDS: Final = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, float("inf"))


class ResponseCounts:
    """The totals since the node started. Responses from the fast path are not included; the server counts those."""

    def __init__(self) -> None:
        self.statuses: Counter[int] = Counter()
        self.durations = [0] * len(DURATION_BOUNDS)  # the number of responses in each bucket
        self.total_duration = 0.0

    def record(self, exchange: HttpExchange) -> None:
        self.statuses[exchange.status] += 1
        if not exchange.request.path.startswith("/-/"):  # Probes and commands would hide the latency of builds.
            self.durations[bisect_left(DURATION_BOUNDS, exchange.duration)] += 1
            self.total_duration += exchange.duration
