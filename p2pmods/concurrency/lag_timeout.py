"""Time-outs that do not count the time in which this node itself was held up.

A node that is short of processor or memory takes long for each round of its tasks, and an answer passes through many
rounds. If it blamed the others for that, it would ask more of them, and be held up still more. Lifeguard (see
`protocol/membership/timing.py`) does the same for probes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

if TYPE_CHECKING:
    from types import TracebackType

ROUND: Final = 0.01  # seconds that count of one round of all tasks: long work is cut into parts of this size
MOST: Final = 10  # times its own length that a time-out lasts at most


class _Stalls(trio.abc.Instrument):
    """Puts `waits` off by what each round takes too long. Trio calls it only while there are any."""

    def __init__(self) -> None:
        self.waits: dict[trio.CancelScope, float] = {}  # with their latest deadlines
        self._began: float | None = trio.current_time()

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        if self._began is None:
            self._began = trio.current_time()

    def before_io_wait(self, timeout: float) -> None:
        began, self._began = self._began, None
        if began is not None and (stall := trio.current_time() - began - ROUND) > 0:
            for scope, latest in self.waits.items():
                scope.deadline = min(scope.deadline + stall, latest)


_of_this_run = trio.lowlevel.RunVar[_Stalls | None]("stalls", default=None)


class waiting:  # noqa: N801 - it reads as a statement, like `trio.move_on_after`
    """As that, for a block that waits for another machine."""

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
