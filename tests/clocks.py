"""Clocks for tests."""

from __future__ import annotations

import time
from dataclasses import dataclass

import trio

BUSY_RATE = 0.05  # Not zero, so that a deadline still ends a task that never waits.


@dataclass
class ManualClock:
    """A stand-in for `time.time` or `time.monotonic`. Tests set `now`, and each call advances it by `step`."""

    now: float = 0.0
    step: float = 0.0

    def __call__(self) -> float:
        self.now += self.step
        return self.now


class IdleClock(trio.abc.Clock, trio.abc.Instrument):
    """Runs at normal speed while the event loop has nothing to do, and nearly stops while it works.

    With a real clock, a timeout of 0.1 s also expires when parsing a response takes that long, or when the process
    gets no CPU time. With this one, it expires only if the test really waits.
    """

    def __init__(self) -> None:
        self._now = self._measured_at = time.perf_counter()
        self._has_worked = False  # whether a task has run since the last check for I/O

    def start_clock(self) -> None:
        trio.lowlevel.add_instrument(self)

    def current_time(self) -> float:
        return self._now + (time.perf_counter() - self._measured_at) * BUSY_RATE

    def jump(self, seconds: float) -> None:
        self._now += seconds

    def deadline_to_sleep_time(self, deadline: float) -> float:
        # Poll before waiting. If I/O is ready already, a pause of the process must not count as a wait for it.
        return 0 if self._has_worked else deadline - self.current_time()

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self._has_worked = True

    def before_io_wait(self, timeout: float) -> None:
        self._has_worked = False
        self._now, self._measured_at = self.current_time(), time.perf_counter()

    def after_io_wait(self, timeout: float) -> None:
        waited = min(time.perf_counter() - self._measured_at, timeout)
        self._now, self._measured_at = self.current_time() + waited * (1 - BUSY_RATE), time.perf_counter()
