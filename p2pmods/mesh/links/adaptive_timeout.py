"""Scales timeouts with the recent latency of peers, as TCP does with the round-trip time.

If every response is late, the network or the machines are overloaded, and abandoning one peer for the next would only
add load. The estimate is a median, so a single late response changes nothing. This module uses no clock and no
socket.
"""

from __future__ import annotations

from collections import deque
from typing import Final

MAX_SAMPLES: Final = 3  # latest responses that count; few, because congestion sets in suddenly
SAMPLE_TTL: Final = 30.0  # seconds for which a response counts
BASE_LATENCY: Final = 0.25  # seconds; the latency that unscaled timeouts are designed for
LATE_RESPONSE_TIMEOUT: Final = 15.0  # seconds past its timeout for which a request stays open to measure its latency
MAX_LATENCY: Final = 2.0  # seconds; caps the estimate, which bounds the delay that slow untrusted peers can cause


class AdaptiveTimeout:
    """Scales request timeouts by the median latency of recent peer responses.

    Only requests that a peer answers from local data are sampled, so the estimate measures the network and the peer's
    load, not its upstream.
    """

    def __init__(self) -> None:
        self._samples: deque[tuple[float, float]] = deque(maxlen=MAX_SAMPLES)  # (arrival time, latency)

    def record_response(self, *, sent_at: float, now: float) -> None:
        self._samples.append((now, now - sent_at))

    def median_latency(self, *, now: float) -> float:
        """Return the median latency in seconds, or 0 if there was no recent response."""
        latencies = sorted([seconds for at, seconds in self._samples if now - at <= SAMPLE_TTL])
        return min(latencies[(len(latencies) - 1) // 2], MAX_LATENCY) if latencies else 0.0

    def factor(self, *, now: float) -> float:
        """Return the factor by which to multiply timeouts. It is at least 1."""
        return max(self.median_latency(now=now) / BASE_LATENCY, 1.0)
