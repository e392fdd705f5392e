"""Runs p2pmods and records the longest stall of its event loop in FILE.

Usage: `python -m simulations.bench.event_loop_pauses FILE up …`

While one task runs, no other can, and no client gets a response. Time during which the system had descheduled the
thread is excluded where the system reports it (Linux).
"""

from __future__ import annotations

import mmap
import os
import struct
import sys
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

if TYPE_CHECKING:
    from collections.abc import Callable

_SECONDS: Final = struct.Struct("d")


class PauseRecorder(trio.abc.Instrument):
    """Records the longest step of any task. `waited` returns the seconds that this thread has been descheduled."""

    def __init__(self, file: Path, waited: Callable[[], float]) -> None:
        self._shared = _shared(file)
        self._waited = waited
        self._started_at = 0.0

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self._started_at = time.monotonic() - self._waited()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        duration = time.monotonic() - self._waited() - self._started_at
        if duration > _SECONDS.unpack_from(self._shared)[0]:
            _SECONDS.pack_into(self._shared, 0, duration)


def longest_pause(file: Path) -> float:
    """Return the longest stall in seconds since the previous call."""
    shared = _shared(file)
    longest: float = _SECONDS.unpack_from(shared)[0]
    _SECONDS.pack_into(shared, 0, 0.0)
    return longest


def _shared(file: Path) -> mmap.mmap:
    with file.open("a+b") as opened:
        opened.truncate(_SECONDS.size)
        return mmap.mmap(opened.fileno(), _SECONDS.size)


def _waiting_time() -> Callable[[], float]:
    try:
        descriptor = os.open("/proc/thread-self/schedstat", os.O_RDONLY)
    except OSError:
        return lambda: 0.0
    return lambda: int(os.pread(descriptor, 100, 0).split()[1]) / 1e9


if __name__ == "__main__":
    trio.run = partial(trio.run, instruments=[PauseRecorder(Path(sys.argv.pop(1)), _waiting_time())])  # type: ignore[assignment]
    from p2pmods.__main__ import main

    main()
