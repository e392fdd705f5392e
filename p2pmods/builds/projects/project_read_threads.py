"""Reads the files of a client's project without letting a blocked read delay its requests.

A read can block indefinitely: macOS shows a consent prompt for ~/Documents, and a network disk may be gone. The
thread cannot be interrupted, so each directory gets one thread at a time, and nothing waits for a stuck directory.
"""

from __future__ import annotations

import sys
import threading
import time
from collections import deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, ParamSpec, TypeVar
from weakref import WeakValueDictionary

import trio

from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout
from p2pmods.base.concurrency.supervision import error_boundary

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from pathlib import Path

    from p2pmods.builds.projects.limits import SessionLimits

P = ParamSpec("P")
T = TypeVar("T")

_SAMPLE_INTERVAL: Final = 0.1  # seconds between checks of whether the visiting threads make progress
_MAX_IDLE_CPU_TIME: Final = 0.005  # seconds in one interval, if the process only waits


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


@dataclass(slots=True)
class _Visit:
    """A visit in progress. Its `thread` was last seen at `position`, and has been `blocked` for so many seconds."""

    thread: int
    position: object = None
    blocked: float = 0.0
    is_excused: bool = False

    def sample(self) -> None:
        frame = sys._current_frames().get(self.thread)  # It is documented, despite its name.
        position = frame and (frame, frame.f_lasti)
        if position == self.position and not self.is_excused:
            self.blocked += _SAMPLE_INTERVAL
        else:  # A disk that answers only now and then must still use up the timeout.
            self.blocked = max(self.blocked - _SAMPLE_INTERVAL, 0)
        self.position = position


class DirectoryVisitor:
    """Visits many directories, of which any number may block. One thread does that while none of them blocks.

    A directory counts as stuck when its visit has been blocked for `timeout` seconds. It is skipped until that visit
    ends. A clock cannot tell a dead disk from a busy machine, so a visit counts as blocked only if its thread stays
    at one instruction while the waiting thread gets its turns.
    """

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._turn = threading.Lock()  # A second caller would skip the directories that the first is visiting.
        self._changed = threading.Condition()
        self._visits: dict[str, _Visit] = {}

    def visit_all(self, directories: Iterable[str], visit: Callable[[str], None]) -> set[str]:
        """Call `visit` for each directory, and return those that are stuck. Blocks, but not indefinitely."""
        with self._turn, self._changed:
            waiting = deque(directory for directory in directories if directory not in self._visits)
            threads = 1
            needs_threads = True
            while waiting or len(self.stuck()) < len(self._visits):
                if waiting and needs_threads:
                    for _ in range(min(threads, len(waiting))):
                        threading.Thread(target=self._work, args=(waiting, visit), daemon=True).start()
                    threads *= 2
                needs_threads = self._wait_for_sample()
            return self.stuck()

    def _wait_for_sample(self) -> bool:
        """Wait for one interval. Return whether a dead or a slow disk has held up all visits meanwhile."""
        before, cpu_time = set(self._visits), time.process_time()
        if self._changed.wait(_SAMPLE_INTERVAL):
            return False
        for directory in self._visits.keys() - self.stuck():
            self._visits[directory].sample()
        visits = self._visits.values()
        if not visits or self._visits.keys() != before or any(item.is_excused for item in visits):
            return False
        return time.process_time() - cpu_time < _MAX_IDLE_CPU_TIME or all(item.blocked for item in visits)

    def stuck(self) -> set[str]:
        with self._changed:
            return {directory for directory, item in self._visits.items() if item.blocked >= self._timeout}

    def excused(self, work: Callable[P, T]) -> Callable[P, T]:
        """Wrap a function in which a visit may wait for something other than a directory, such as a lock."""

        def call(*arguments: P.args, **options: P.kwargs) -> T:
            with self._changed:
                (visit,) = (item for item in self._visits.values() if item.thread == threading.get_ident())
            visit.is_excused = True
            try:
                return work(*arguments, **options)
            finally:
                visit.is_excused = False

        return call

    def _work(self, waiting: deque[str], visit: Callable[[str], None]) -> None:
        directory = ""
        while True:
            with self._changed:
                self._visits.pop(directory, None)
                if not waiting:
                    self._changed.notify_all()
                    return
                directory = waiting.popleft()
                self._visits[directory] = _Visit(threading.get_ident())
            with error_boundary("reading a project"):
                visit(directory)


def read_all(directories: Iterable[str], read: Callable[[str], T], timeout: float) -> dict[str, T]:
    """Return the result of `read` for each directory that responds within `timeout` seconds. Blocks."""
    results: dict[str, T] = {}
    DirectoryVisitor(timeout).visit_all(directories, lambda name: results.update({name: read(name)}))
    return results.copy()
