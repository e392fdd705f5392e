"""Scales timeouts with the recent latency of peers, as TCP does with the round-trip time.

If every response is late, the network or the machines are overloaded, and abandoning one peer for the next would only
add load. The estimate is a median, so a single late response changes nothing. This module uses no clock and no
socket.
"""

from __future__ import annotations

from collections import deque
from typing import Final

SAMPLES: Final = 3  # latest responses that count; few, because congestion sets in suddenly
RECENT: Final = 30.0  # seconds for which a response counts
PROMPT: Final = 0.25  # seconds; the latency that unscaled timeouts are designed for
LATE: Final = 15.0  # seconds past its timeout for which a request stays open to measure its latency
SLOWEST: Final = 2.0  # seconds; caps the estimate, which bounds the delay that slow untrusted peers can cause


class Pace:
    """Scales request timeouts by the median latency of recent peer responses.

    Only requests that a peer answers from local data are sampled, so the estimate measures the network and the peer's
    load, not its upstream.
    """

    def __init__(self) -> None:
        self._answers: deque[tuple[float, float]] = deque(maxlen=SAMPLES)  # (arrival time, latency)

    def answered(self, *, asked: float, now: float) -> None:
        self._answers.append((now, now - asked))

    def usual(self, *, now: float) -> float:
        """Return the median latency in seconds, or 0 if there was no recent response."""
        latencies = sorted([seconds for at, seconds in self._answers if now - at <= RECENT])
        return min(latencies[(len(latencies) - 1) // 2], SLOWEST) if latencies else 0.0

    def stretch(self, *, now: float) -> float:
        """Return the factor by which to multiply timeouts. It is at least 1."""
        return max(self.usual(now=now) / PROMPT, 1.0)
