"""Tests for the release of freed memory."""

from __future__ import annotations

import platform
import subprocess
import sys
from types import SimpleNamespace

import pytest

from p2pmods.base.system import memory

pytestmark = pytest.mark.slow

# Every 16th block stays, so that `free` cannot shrink the heap by itself.
SCRIPT = """
from p2pmods.base.system.memory import release_free_memory
resident = lambda: int(open("/proc/self/statm").read().split()[1])
kept = [bytes([1]) * 20_000 for _ in range(4000)][15::16]
before = resident()
release_free_memory()
print(resident() / before)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc can release free pages on request")
def test_free_pages_between_blocks_in_use_are_released():
    assert float(subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, check=True).stdout) < 0.5


def test_memory_is_released_once_after_each_burst_of_work(monkeypatch):
    clock, released = SimpleNamespace(process_time=None), []
    monkeypatch.setattr(memory, "time", clock)
    monkeypatch.setattr(memory, "release_free_memory", lambda: released.append(clock.process_time()))
    collector = memory.GarbageCollector()
    for used in [0.05, 3.0, 3.01, 3.02, 9.0, 9.01]:
        clock.process_time = lambda used=used: used
        collector.collect_if_due()
    assert released == [3.0, 9.0]


# Each request's cycle is in use during a young collection, which leaves it to a full one.
COLLECTOR_SCRIPT = """
import gc, sys
from p2pmods.base.system.memory import GarbageCollector
gc.disable()
full = []
gc.callbacks.append(lambda phase, info: phase == "stop" and info["generation"] == 2 and full.append(None))
start = sys.getallocatedblocks()
collector = GarbageCollector()
live = [[] for _ in range(int(sys.argv[1]))]
peak = 0
for _ in range(200):
    cycle = [[] for _ in range(1000)]
    cycle.append(cycle)
    gc.collect(1)
    collector.collect_if_due()
    peak = max(peak, sys.getallocatedblocks() - start - len(live))
print(peak, len(full))
"""

HEAPS_SCRIPT = """
import ctypes, threading
from p2pmods.base.system.memory import use_one_heap
use_one_heap()
barrier = threading.Barrier(5)
for _ in range(4):
    threading.Thread(target=lambda: (bytearray(10_000), barrier.wait())).start()
barrier.wait()
ctypes.CDLL(None).malloc_stats()
"""


@pytest.mark.parametrize(("live", "max_garbage", "max_collections"), [(0, 5_000, 100), (200_000, 15_000, 25)])
def test_old_garbage_stays_in_proportion_and_a_large_heap_is_collected_rarely(live, max_garbage, max_collections):
    done = subprocess.run([sys.executable, "-c", COLLECTOR_SCRIPT, str(live)], capture_output=True, check=True)
    garbage, collections = map(int, done.stdout.split())
    assert garbage < max_garbage
    assert collections < max_collections


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has a heap for each thread")
def test_threads_share_one_heap():
    done = subprocess.run([sys.executable, "-c", HEAPS_SCRIPT], capture_output=True, text=True, check=True)
    assert done.stderr.count("Arena ") == 1
