"""Reads the files of a client's project without letting a blocked read delay its requests.

A read can block indefinitely: macOS shows a consent prompt for ~/Documents, and a network disk may be gone. The
thread cannot be interrupted, so each directory gets one thread at a time, and nothing waits for a stuck directory.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, TypeVar
from weakref import WeakValueDictionary

import trio

from p2pmods.concurrency.lag_timeout import lag_tolerant_timeout

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from p2pmods.projects.limits import SessionLimits

T = TypeVar("T")


@dataclass(eq=False)
class _Directory:
    """The state of the reads in one project directory."""

    lock: trio.Lock = field(default_factory=trio.Lock)
    reads_finished: int = 0
    is_stuck: bool = False


class ProjectReader:
    """Reads project files in a separate thread pool, so that blocked reads cannot starve the store."""

    def __init__(self, limits: SessionLimits) -> None:
        self._limits = limits
        self._threads = trio.CapacityLimiter(limits.max_project_threads)
        self._directories: WeakValueDictionary[Path, _Directory] = WeakValueDictionary()

    async def read(self, directory: Path, read: Callable[[], T]) -> T | None:
        """Call `read` in a thread after the earlier reads in `directory`. Return None if one of them is stuck."""
        state = self._directories.setdefault(directory, _Directory())
        if state.is_stuck:
            return None
        async with state.lock:
            try:
                return await trio.to_thread.run_sync(read, limiter=self._threads, abandon_on_cancel=True)
            finally:
                state.reads_finished += 1
                state.is_stuck = False

    async def wait_briefly(self, directory: Path, done: trio.Event) -> None:
        """Wait until `done` is set, or mark `directory` as stuck if no read finishes within
        `project_read_timeout`.
        """
        state = self._directories.setdefault(directory, _Directory())
        while not (done.is_set() or state.is_stuck):
            before = state.reads_finished
            with lag_tolerant_timeout(self._limits.project_read_timeout):
                await done.wait()
            if state.lock.locked() and state.reads_finished == before:
                state.is_stuck = True
