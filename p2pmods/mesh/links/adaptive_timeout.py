"""How long other nodes take to answer just now. Time-outs grow with it, as TCP's do with the round trip.

Where all answers are late, the air or the machines are busy. To give one node up for the next would make both
busier. One late answer changes nothing: the median counts. Has no clock and no socket.
"""

from __future__ import annotations

from collections import deque
from typing import Final

SAMPLES: Final = 3  # the latest answers, few as a jam comes at once, …
RECENT: Final = 30.0  # … of so many seconds
PROMPT: Final = 0.25  # seconds: time-outs are made for answers that take no longer
LATE: Final = 15.0  # seconds beyond its time-out for which an answer is still timed, and at most waited for
SLOWEST: Final = 2.0  # seconds that count at most, which bounds what slow strangers can cost


class Pace:
    """Of the questions that a node answers from what it holds."""

    def __init__(self) -> None:
        self._answers: deque[tuple[float, float]] = deque(maxlen=SAMPLES)  # when each came, and what it took

    def answered(self, *, asked: float, now: float) -> None:
        self._answers.append((now, now - asked))

    def usual(self, *, now: float) -> float:
        """Seconds for an answer; 0 when none came lately."""
        took = sorted([seconds for at, seconds in self._answers if now - at <= RECENT])
        return min(took[(len(took) - 1) // 2], SLOWEST) if took else 0.0

    def stretch(self, *, now: float) -> float:
        """The factor for time-outs, at least 1."""
        return max(self.usual(now=now) / PROMPT, 1.0)
