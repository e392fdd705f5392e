"""Returns freed memory to the operating system."""

from __future__ import annotations

import ctypes
import sys


def release_free_memory() -> None:
    """Make glibc give up the free pages of its heaps, which it otherwise keeps for each thread. Blocks briefly.

    Other C libraries have no such function.
    """
    if sys.platform == "linux" and (trim := getattr(ctypes.CDLL(None), "malloc_trim", None)) is not None:
        trim(ctypes.c_size_t(0))
