"""`python -m simulations.bench.event_loop_pauses FILE up …`: p2pmods, with the longest pause of its event loop
in FILE.

While one task works no other gets a turn, and nobody is answered. The time in which the system had given the
processor to somebody else is left out, where it tells that (Linux).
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


class Pauses(trio.abc.Instrument):
    """Notes the longest step of any task. `waited` gives the seconds that this thread was kept off the processor."""

    def __init__(self, file: Path, waited: Callable[[], float]) -> None:
        self._shared = _shared(file)
        self._waited = waited
        self._began = 0.0

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self._began = time.monotonic() - self._waited()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        took = time.monotonic() - self._waited() - self._began
        if took > _SECONDS.unpack_from(self._shared)[0]:
            _SECONDS.pack_into(self._shared, 0, took)


def longest_pause(file: Path) -> float:
    """In seconds, since this was asked before."""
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
    trio.run = partial(trio.run, instruments=[Pauses(Path(sys.argv.pop(1)), _waiting_time())])  # type: ignore[assignment]
    from p2pmods.__main__ import main

    main()
