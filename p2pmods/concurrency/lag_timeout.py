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

# Seconds of one event loop iteration that count toward a timeout; the rest is lag. Long-running work is split into
# slices of this length.
ROUND: Final = 0.01
MOST: Final = 10  # lag extends a timeout to at most this multiple of its length


class _Stalls(trio.abc.Instrument):
    """A trio instrument that extends the active timeouts by the lag of each event loop iteration.

    It is installed only while at least one timeout is active.
    """

    def __init__(self) -> None:
        self.waits: dict[trio.CancelScope, float] = {}  # the latest allowed deadline of each active timeout
        self._began: float | None = trio.current_time()

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        if self._began is None:
            self._began = trio.current_time()

    def before_io_wait(self, timeout: float) -> None:
        start, self._began = self._began, None
        if start is not None and (lag := trio.current_time() - start - ROUND) > 0:
            for scope, max_deadline in self.waits.items():
                scope.deadline = min(scope.deadline + lag, max_deadline)


_of_this_run = trio.lowlevel.RunVar[_Stalls | None]("stalls", default=None)


class waiting:  # noqa: N801  # named like `trio.move_on_after`
    """A context manager like `trio.move_on_after` whose deadline is extended by event loop lag.

    Use it for a block that waits for another machine.
    """

    def __init__(self, seconds: float) -> None:
        self._scope = trio.move_on_after(seconds)
        self._latest = trio.current_time() + seconds * MOST
        self._stalls = _of_this_run.get() or _Stalls()

    def __enter__(self) -> trio.CancelScope:
        if not self._stalls.waits:
            _of_this_run.set(self._stalls)
            trio.lowlevel.add_instrument(self._stalls)
        self._stalls.waits[self._scope] = self._latest
        return self._scope.__enter__()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        del self._stalls.waits[self._scope]
        if not self._stalls.waits:
            _of_this_run.set(None)
            trio.lowlevel.remove_instrument(self._stalls)
        return self._scope.__exit__(kind, error, traceback)
