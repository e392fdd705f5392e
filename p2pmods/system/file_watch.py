"""Notice that a file has changed, without reading it and without a background task."""

from __future__ import annotations

import math
import os
import time
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

CHECK_INTERVAL: Final = 1.0  # seconds


def change_stamp(file: Path) -> tuple[int, ...] | None:
    """Return a value that changes whenever the file does, or None if the file is missing or inaccessible.

    Its last two items are the file's mtime and ctime in nanoseconds. Symbolic links are followed, so it also changes
    when Kubernetes swaps the link behind a mounted Secret.
    """
    try:
        status = os.stat(file)  # noqa: PTH116  # A hot path, and Path.stat is slower.
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


class FileWatch:
    """Tells its owner when to reload some files.

    Create it before you first read the files, so that no change is missed, and call `has_changed` before each use of
    their contents.
    """

    def __init__(self, *files: Path, clock: Callable[[], float] = time.monotonic) -> None:
        self._files = files
        self._clock = clock
        self._stamps = [change_stamp(file) for file in files]
        self._next_check = -math.inf

    def has_changed(self) -> bool:
        """Return True once after each change. The files are checked at most once per CHECK_INTERVAL."""
        if (now := self._clock()) < self._next_check:
            return False
        self._next_check = now + CHECK_INTERVAL
        previous, self._stamps = self._stamps, [change_stamp(file) for file in self._files]
        return previous != self._stamps
