"""The laptops' clocks.

Nodes keep their real intervals, such as a minute between checks of the disk. The lab skips the time in which every
process is idle. A wait therefore takes little real time, and gives the nodes the same chances on a busy host.
"""

from __future__ import annotations

import os
import shutil
import signal
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.lab.machines import wait_until
from simulations.lab.year import shifted_time
from simulations.lab.year.shifted_time import AWAKE, DATE, FILE_NAME, FILE_SIZE, SINCE_BOOT

if TYPE_CHECKING:
    from collections.abc import Collection

    from simulations.lab.workstation import Workstation

HOUR: Final = 3600
DAY: Final = 24 * HOUR
_TICK: Final = 5  # Seconds that are skipped at a time.
# A node takes a skip of more than a second for a stall of its own, and does not count it against a silent peer.
SHORT_TICK: Final = 0.75
_IDLE_POLL_INTERVAL: Final = 0.004
_IDLE_TIMEOUT: Final = 300.0


def install_shifted_time(checkout: Path) -> None:
    """Make the processes that run this copy of p2pmods follow `Clocks`."""
    shutil.copy(shifted_time.__file__, checkout / "sitecustomize.py")


class Clocks:
    """Moves the clocks of `laptops`. Time is not skipped while a node or the process `upstream_pid` is working."""

    def __init__(self, laptops: Collection[Workstation], upstream_pid: int) -> None:
        for laptop in laptops:
            (laptop.directory / FILE_NAME).write_bytes(bytes(FILE_SIZE))
        self._offsets = {laptop: shifted_time.map_offsets(str(laptop.directory)) for laptop in laptops}
        self._namespaces = {Path("/run/netns", laptop.host.namespace).stat().st_ino for laptop in laptops}
        self._upstream_pid = upstream_pid
        self._is_on_laptop: dict[str, bool] = {}
        self._working_pid = upstream_pid

    def follow(self, laptop: Workstation) -> None:
        """Keep moving the clock of a laptop whose home directory has been copied."""
        self._offsets[laptop] = shifted_time.map_offsets(str(laptop.directory))

    def shift_date(self, laptop: Workstation, days: int) -> None:
        self._offsets[laptop][DATE] += days * DAY

    def pass_days(self, days: int) -> None:
        """Let the laptops sleep for these days, and skip one more hour, so that their hourly work is due."""
        self._skip(awake=HOUR, asleep=days * DAY)

    def run(self, seconds: int, tick: float = _TICK) -> None:
        """Let the nodes work for this long."""
        for _ in range(round(seconds / tick)):
            self._skip(awake=tick)
        self._wait_nodes_blocked()

    def _skip(self, *, awake: float, asleep: int = 0) -> None:
        self._wait_nodes_blocked()
        for offsets in self._offsets.values():
            offsets[DATE] += awake + asleep
            offsets[SINCE_BOOT] += awake + asleep
            offsets[AWAKE] += awake
        for pid in self._laptop_pids():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGURG)  # Other programs ignore it.

    def _wait_nodes_blocked(self) -> None:
        try:
            wait_until(self._stays_idle, _IDLE_TIMEOUT, 5 * _IDLE_POLL_INTERVAL)
        except BenchFailed as error:
            raise BenchFailed(f"the nodes are never idle: {error}") from error

    def _stays_idle(self) -> bool:
        """Look twice, because the work may move to a process that has been looked at."""
        # On a busy host, one process works for many polls, and looking at all of them would slow it down further.
        if Path(f"/proc/{self._working_pid}").exists() and _is_working(self._working_pid):
            return False
        for _ in range(2):
            time.sleep(_IDLE_POLL_INTERVAL)
            if pid := next(filter(_is_working, [self._upstream_pid, *self._laptop_pids()]), None):
                self._working_pid = pid
                return False
        return True

    def _laptop_pids(self) -> list[int]:
        known, self._is_on_laptop = self._is_on_laptop, {}
        for name in filter(str.isdigit, os.listdir("/proc")):  # noqa: PTH208 - a hot path
            self._is_on_laptop[name] = known[name] if name in known else _namespace(name) in self._namespaces
        return [int(name) for name, is_on_laptop in self._is_on_laptop.items() if is_on_laptop]


def _namespace(pid: str) -> int | None:
    try:
        return Path(f"/proc/{pid}/ns/net").stat().st_ino
    except OSError:
        return None


def _is_working(pid: int) -> bool:
    """Return whether a thread of the process is running, waits for a processor or a disk, or has just ended."""
    try:
        threads = os.listdir(f"/proc/{pid}/task")  # noqa: PTH208 - a hot path
        return any(_thread_state(pid, thread) in b"RD" for thread in threads)
    except OSError:
        return True


def _thread_state(pid: int, thread: str) -> bytes:
    with open(f"/proc/{pid}/task/{thread}/stat", "rb", buffering=0) as stat:  # noqa: PTH123 - a hot path
        return stat.read(100).rpartition(b") ")[2][:1]
