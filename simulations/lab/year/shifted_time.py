"""Shifts the clocks of a Python process by the offsets in a file in its home directory, which may change at any time.

The lab copies this module beside p2pmods as `sitecustomize.py`, so it imports only the standard library. It leaves
`time.time_ns` alone, because p2pmods compares that only with the times of files, which the kernel sets.
"""

from __future__ import annotations

import mmap
import os
import signal
import time
from typing import Final

FILE_NAME: Final = ".lab-clock"
# The positions of the offsets in the file, which is an array of seconds. Only AWAKE stops while a machine sleeps.
DATE, SINCE_BOOT, AWAKE = range(3)
FILE_SIZE: Final = 3 * 8


def map_offsets(home: str) -> memoryview[float]:
    with open(f"{home}/{FILE_NAME}", "r+b") as file:  # noqa: PTH123 - pathlib would slow down every start
        return memoryview(mmap.mmap(file.fileno(), FILE_SIZE)).cast("d")


def _install() -> None:
    offsets = map_offsets(os.environ["HOME"])
    date, awake, read_clock = time.time, time.monotonic, time.clock_gettime

    def clock_gettime(clock: int, /) -> float:
        return read_clock(clock) + (offsets[SINCE_BOOT] if clock == time.CLOCK_BOOTTIME else 0)

    time.time = lambda: date() + offsets[DATE]
    time.monotonic = time.perf_counter = lambda: awake() + offsets[AWAKE]
    time.clock_gettime = clock_gettime
    signal.signal(signal.SIGURG, lambda *_: None)  # It wakes the event loop, which then sees the new time.


if __name__ == "sitecustomize":
    _install()
