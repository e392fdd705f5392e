"""Frees the memory that a long-running process no longer uses, and returns it to the operating system."""

from __future__ import annotations

import ctypes
import gc
import sys
import time
from typing import Final

MIN_GROWTH: Final = 2500  # blocks of Python's allocator, which are about 250 KB
GROWTH_FRACTION: Final = 0.05  # This is small because Python rarely returns the pages that garbage has filled.
RELEASE_INTERVAL: Final = 0.1  # seconds of CPU time, for which an idle node needs more than a minute
_M_ARENA_MAX: Final = -8  # from malloc.h


class GarbageCollector:
    """Runs a full collection whenever the objects created since this one have grown by GROWTH_FRACTION.

    Python's own collector counts allocations, and a node's thresholds leave about 400,000 between full collections,
    which can take weeks. Until then, a reference cycle stays if it was in use during two younger collections.
    A collection pauses the process in proportion to the live objects, so a large node collects less often.

    It also releases the memory that work has freed, so that a node does not stay as large as its last build.
    """

    def __init__(self) -> None:
        self._initial = sys.getallocatedblocks()
        self._live = self._initial
        self._released_at = 0.0

    def collect_if_due(self) -> None:
        if self._has_grown():
            gc.collect(1)  # Most garbage is young, and this is much quicker.
        if self._has_grown():
            gc.collect()
            self._live = sys.getallocatedblocks()
        self._live = min(self._live, sys.getallocatedblocks())
        if (used := time.process_time()) > self._released_at + RELEASE_INTERVAL:
            self._released_at = used
            release_free_memory()

    def _has_grown(self) -> bool:
        return sys.getallocatedblocks() - self._live > max(MIN_GROWTH, (self._live - self._initial) * GROWTH_FRACTION)


def use_one_heap() -> None:
    """Make glibc serve all threads from one heap. Call this before any thread starts.

    By default it creates up to eight heaps per core, each of which keeps some free memory for good. They let threads
    allocate in parallel, which Python's threads rarely do.
    """
    _call_glibc("mallopt", _M_ARENA_MAX, 1)


def release_free_memory() -> None:
    """Make glibc give up the free pages of its heaps. Blocks briefly."""
    _call_glibc("malloc_trim", ctypes.c_size_t(0))


def _call_glibc(name: str, *arguments: object) -> None:
    """Call a function of the C library, unless that is another one, which lacks the function."""
    if sys.platform == "linux" and (function := getattr(ctypes.CDLL(None), name, None)) is not None:
        function(*arguments)
