"""Timeouts that exclude the time that this node loses to its own scheduling lag.

On a node that is short of CPU or memory, each iteration of the event loop takes a long time, and a reply passes
through many iterations. With ordinary timeouts the node would blame its peers for that, send more requests, and fall
even further behind. Lifeguard (see `protocol/membership/timing.py`) applies the same idea to probes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

if TYPE_CHECKING:
    from types import TracebackType

# Seconds of one event loop iteration that count toward a timeout; the rest is lag.
LAG_THRESHOLD: Final = 0.01
MAX_EXTENSION_FACTOR: Final = 10  # lag extends a timeout to at most this multiple of its length


class _LagMonitor(trio.abc.Instrument):
    """A trio instrument that extends the active timeouts by the lag of each event loop iteration.

    It is installed only while at least one timeout is active.
    """

    def __init__(self) -> None:
        self.max_deadlines: dict[trio.CancelScope, float] = {}  # the latest allowed deadline of each active timeout
        self._iteration_start: float | None = trio.current_time()

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        if self._iteration_start is None:
            self._iteration_start = trio.current_time()

    def before_io_wait(self, timeout: float) -> None:
        start, self._iteration_start = self._iteration_start, None
        if start is not None and (lag := trio.current_time() - start - LAG_THRESHOLD) > 0:
            for scope, max_deadline in self.max_deadlines.items():
                scope.deadline = min(scope.deadline + lag, max_deadline)


_current_monitor = trio.lowlevel.RunVar[_LagMonitor | None]("lag_monitor", default=None)


class lag_tolerant_timeout:  # noqa: N801  # named like `trio.move_on_after`
    """A context manager like `trio.move_on_after` whose deadline is extended by event loop lag.

    Use it for a block that waits for another machine.
    """

    def __init__(self, seconds: float) -> None:
        self._scope = trio.move_on_after(seconds)
        self._max_deadline = trio.current_time() + seconds * MAX_EXTENSION_FACTOR
        self._monitor = _current_monitor.get() or _LagMonitor()

    def __enter__(self) -> trio.CancelScope:
        if not self._monitor.max_deadlines:
            _current_monitor.set(self._monitor)
            trio.lowlevel.add_instrument(self._monitor)
        self._monitor.max_deadlines[self._scope] = self._max_deadline
        return self._scope.__enter__()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        del self._monitor.max_deadlines[self._scope]
        if not self._monitor.max_deadlines:
            _current_monitor.set(None)
            trio.lowlevel.remove_instrument(self._monitor)
        return self._scope.__exit__(kind, error, traceback)
