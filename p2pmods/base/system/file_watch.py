"""Keep a value in step with the files that it comes from, without a background task."""

from __future__ import annotations

import math
import os
import threading
import time
from typing import TYPE_CHECKING, Final, Generic, TypeVar

from p2pmods.base.errors import UserError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

CHECK_INTERVAL: Final = 1.0  # seconds
# A load that used this many seconds of CPU before it failed found a mistake in a large file. Retrying it at every
# check would keep the node busy.
SLOW_LOAD_DURATION: Final = 0.1
SLOW_RETRY_INTERVAL: Final = 600.0  # seconds

T = TypeVar("T")


def change_stamp(file: Path | str) -> tuple[int, ...] | None:
    """Return a value that changes whenever the file does, or None if the file is missing or inaccessible.

    Its last two items are the file's mtime and ctime in nanoseconds. Symbolic links are followed, so it also changes
    when Kubernetes swaps the link behind a mounted Secret.
    """
    try:
        status = os.stat(file)  # noqa: PTH116  # A hot path, and Path.stat is slower.
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


class Reloading(Generic[T]):
    """A value that `load` reads from `files`, and reads again when it is next used after they change. Thread-safe.

    `load` raises UserError or OSError if the files are unusable. `value` then stays as it was, `problem` says why,
    and `on_problem` is told once. The load is retried without waiting for a change, because the cause may pass, as a
    shortage of file descriptors does. The owner decides what applies in the meantime.

    If the first load fails, the value is `fallback`; without one, the constructor raises the error. The files are
    checked at most once per `interval`, which defaults to CHECK_INTERVAL.
    """

    def __init__(
        self,
        files: Sequence[Path],
        load: Callable[[], T],
        *,
        fallback: T | None = None,
        on_problem: Callable[[str], object] = lambda _problem: None,
        interval: float | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._files = files
        self._load = load
        self._on_problem = on_problem
        self._interval = interval
        self._clock = clock
        self._lock = threading.Lock()
        self._stamps = [change_stamp(file) for file in files]  # before the load, so that no change is missed
        self._next_check = -math.inf
        self._retry_at = math.inf
        self.problem: str | None = None
        self.value: T = load() if fallback is None else fallback
        if fallback is not None:
            self._reload()

    def refresh(self, *, force: bool = False) -> bool:
        """Load the value again if that is due, and return whether a load succeeded. Call it before each use.

        With `force`, the files count as changed.
        """
        if (now := self._clock()) < self._next_check and not force:
            return False
        self._next_check = now + (CHECK_INTERVAL if self._interval is None else self._interval)
        with self._lock:
            previous, self._stamps = self._stamps, [change_stamp(file) for file in self._files]
            return (force or previous != self._stamps or now >= self._retry_at) and self._reload()

    def _reload(self) -> bool:
        started = time.thread_time()
        try:
            self.value = self._load()
        except (UserError, OSError) as error:
            cost = time.thread_time() - started
            self._retry_at = self._clock() + (SLOW_RETRY_INTERVAL if cost > SLOW_LOAD_DURATION else 0)
            previous, self.problem = self.problem, str(error)
            if self.problem != previous:
                self._on_problem(self.problem)
            return False
        self.problem, self._retry_at = None, math.inf
        return True
