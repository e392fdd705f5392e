"""Timeouts that exclude the time that this node loses to its own scheduling lag.

On a node that is short of CPU or memory, each iteration of the event loop takes a long time, and a reply passes
through many iterations. With ordinary timeouts the node would blame its peers for that, send more requests, and fall
even further behind. Lifeguard (see `protocol/membership/timing.py`) applies the same idea to probes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Self, TypeAlias

import trio

from p2pmods.base.concurrency.supervision import error_boundary

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import TracebackType

    _Timeout: TypeAlias = "trio.CancelScope | lag_tolerant_timer"

# Seconds of one event loop iteration that count toward a timeout; the rest is lag.
LAG_THRESHOLD: Final = 0.01
MAX_EXTENSION_FACTOR: Final = 10  # lag extends a timeout to at most this multiple of its length


class _LagMonitor(trio.abc.Instrument):
    """A trio instrument that extends the active timeouts by the lag of each event loop iteration.

    It is installed only while at least one timeout is active.
    """

    def __init__(self) -> None:
        self.max_deadlines: dict[_Timeout, float] = {}  # the latest allowed deadline of each active timeout
        self._alarm: trio.CancelScope | None = None  # ends the sleep of `_fire_timers`, while that task runs
        self._iteration_start: float | None = trio.current_time()

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        if self._iteration_start is None:
            self._iteration_start = trio.current_time()

    def before_io_wait(self, timeout: float) -> None:
        start, self._iteration_start = self._iteration_start, None
        if start is not None and (lag := trio.current_time() - start - LAG_THRESHOLD) > 0:
            for scope, max_deadline in self.max_deadlines.items():
                scope.deadline = min(scope.deadline + lag, max_deadline)

    def add(self, timeout: _Timeout, seconds: float) -> None:
        if not self.max_deadlines:
            _current_monitor.set(self)
            trio.lowlevel.add_instrument(self)
        self.max_deadlines[timeout] = trio.current_time() + seconds * MAX_EXTENSION_FACTOR
        if isinstance(timeout, lag_tolerant_timer):
            if self._alarm is None:
                self._alarm = trio.CancelScope()
                trio.lowlevel.spawn_system_task(self._fire_timers)
            if timeout.deadline < self._alarm.deadline:
                self._alarm.deadline = timeout.deadline

    def remove(self, timeout: _Timeout) -> None:
        del self.max_deadlines[timeout]
        if not self.max_deadlines:
            _current_monitor.set(None)
            trio.lowlevel.remove_instrument(self)
            if self._alarm is not None:
                self._alarm.cancel()

    async def _fire_timers(self) -> None:
        """Call each timer's function at its deadline, for as long as any timer is waiting."""
        while self._alarm is not None:
            with self._alarm as alarm:
                await trio.sleep_forever()
            timers = [timer for timer in self.max_deadlines if isinstance(timer, lag_tolerant_timer)]
            due = min(alarm.deadline, trio.current_time())  # The lag of this iteration has not been added yet.
            for timer in timers:
                if not timer.has_fired and timer.deadline <= due:
                    timer.has_fired = True
                    with error_boundary("a timer"):
                        timer.call()
            deadlines = [timer.deadline for timer in timers if not timer.has_fired]
            self._alarm = trio.CancelScope(deadline=min(deadlines)) if deadlines else None


_current_monitor = trio.lowlevel.RunVar[_LagMonitor | None]("lag_monitor", default=None)


class lag_tolerant_timeout:  # noqa: N801  # named like `trio.move_on_after`
    """A context manager like `trio.move_on_after` whose deadline is extended by event loop lag.

    Use it for a block that waits for another machine.
    """

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._scope = trio.move_on_after(seconds)
        self._monitor = _current_monitor.get() or _LagMonitor()

    def __enter__(self) -> trio.CancelScope:
        self._monitor.add(self._scope, self._seconds)
        return self._scope.__enter__()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        self._monitor.remove(self._scope)
        return self._scope.__exit__(kind, error, traceback)


class lag_tolerant_timer:  # noqa: N801
    """A context manager that calls `call`, from another task, if its block outlasts a `lag_tolerant_timeout`.

    The block is not canceled. All timers share one task, so one that does not fire costs almost nothing.
    """

    def __init__(self, seconds: float, call: Callable[[], object]) -> None:
        self.deadline = trio.current_time() + seconds
        self.call = call
        self.has_fired = False
        self._seconds = seconds
        self._monitor = _current_monitor.get() or _LagMonitor()

    def __enter__(self) -> Self:
        self._monitor.add(self, self._seconds)
        return self

    def __exit__(self, *_: object) -> None:
        self._monitor.remove(self)
