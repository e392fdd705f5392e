"""Tests for the release of freed memory."""

from __future__ import annotations

import platform
import subprocess
import sys

import pytest

# Every 16th block stays, so that `free` cannot shrink the heap by itself.
SCRIPT = """
from p2pmods.system.memory import release_free_memory
resident = lambda: int(open("/proc/self/statm").read().split()[1])
kept = [bytes([1]) * 20_000 for _ in range(4000)][15::16]
before = resident()
release_free_memory()
print(resident() / before)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc can release free pages on request")
def test_free_pages_between_blocks_in_use_are_released():
    assert float(subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, check=True).stdout) < 0.5
