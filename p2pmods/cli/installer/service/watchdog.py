"""Kill a node whose event loop has stopped, so that its service manager or restarter starts another.

The watchdog is a child of the node, and reads its heartbeats from a pipe (see `heartbeat.py`). It must be a separate
process, because a frozen node may be unable to run any thread. systemd's own watchdog would also kill a node that is
only waiting for the CPU, and fires after a suspend on laptops whose monotonic clock keeps running.

Like the restarter, this process counts toward the node's idle memory, and so imports very little.
"""

from __future__ import annotations

import os
import queue
import signal
import sys
import threading
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.cli.terminal.streams import detach_stdin

if TYPE_CHECKING:
    from collections.abc import Callable

ARGUMENTS: Final = ["service", "watch"]  # The node's process ID follows.
# Both timeouts are seconds on a `StallClock`.
FREEZE_TIMEOUT: Final = 45.0
START_TIMEOUT: Final = 300.0  # for a node that is not ready yet, and may block its event loop for a good reason
CHECK_INTERVAL: Final = 7.5  # Seconds. Heartbeats are more frequent, so a healthy node is never inspected.
STACKS_TIMEOUT: Final = 2.0  # Seconds in which a node can log its stacks before it is killed.
POLL_INTERVAL: Final = 0.05  # seconds
MAX_STEP: Final = 20.0  # Seconds. A longer gap between two readings means that the observer did not run either.
MIN_CLOCK_RATE: Final = 0.1  # Even a process that never gets the CPU runs out of time eventually.
MIN_CPU_SHARE: Final = 0.005  # Where threads cannot be inspected, a process that uses less counts as blocked.
STARTING: Final = b"s"
SERVING: Final = b"r"


class StallClock:
    """Measures how much time the silent process `pid` has had to respond. Read it every few seconds.

    While the process is blocked or stopped, all time counts. While it is working, only its CPU time counts, so an
    overloaded machine does not make it look frozen. A suspend does not count at all.
    """

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._elapsed = 0.0
        self._read_at = time.time()  # Unlike the monotonic clock, this shows a suspend on every system.
        self._cpu_time: float | None = None

    def read(self) -> float:
        now = time.time()
        step = now - self._read_at
        cpu_time, states = inspect_process(self._pid)
        used = 0.0 if self._cpu_time is None else cpu_time - self._cpu_time
        self._read_at = now
        self._cpu_time = cpu_time
        if 0 < step <= MAX_STEP:
            self._elapsed += step * _clock_rate(used / step, states)
        return self._elapsed


def _clock_rate(cpu_share: float, states: set[str]) -> float:
    if states:
        is_swapping = "disk-sleep" in states and cpu_share > 0
        is_working = "running" in states or is_swapping
    else:
        is_working = cpu_share >= MIN_CPU_SHARE
    return min(max(cpu_share, MIN_CLOCK_RATE), 1.0) if is_working else 1.0


def inspect_process(pid: int) -> tuple[float, set[str]]:
    """Return the CPU time of a process and, on Linux, the states of its threads."""
    cpu_time = 0.0
    states: set[str] = set()
    # After an upgrade, the import can fail in many ways, and the standalone binary may even try to exit.
    with suppress(Exception, SystemExit):
        import psutil

        process = psutil.Process(pid)
        times = process.cpu_times()
        cpu_time = times.user + times.system
        for thread in process.threads() if psutil.LINUX else ():
            with suppress(psutil.NoSuchProcess):
                states.add(psutil.Process(thread.id).status())
    return cpu_time, states


def kill_with_stacks(pid: int, is_alive: Callable[[], bool]) -> None:
    """Kill a node. Where there are signals, it first logs the stacks of its threads. Raises OSError."""
    with suppress(ProcessLookupError):
        if sys.platform != "win32" and is_alive():
            group = os.getpgid(pid)  # It includes the standalone binary's launcher, which must exit too.
            os.kill(pid, signal.SIGUSR1)
            with suppress(OSError):
                # A stopped process handles no signal. To kill(2), the groups 0 and 1 mean other processes.
                os.kill(-group if group > 1 else pid, signal.SIGCONT)
            deadline = time.monotonic() + STACKS_TIMEOUT
            while is_alive() and time.monotonic() < deadline:
                time.sleep(POLL_INTERVAL)
        if is_alive():
            os.kill(pid, getattr(signal, "SIGKILL", signal.SIGTERM))


def watch(pid: int) -> None:
    """Watch the node `pid` until it closes this process's standard input, or has been killed."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # systemd sends it to all, but a stopping node can freeze too.
    beats: queue.SimpleQueue[bytes] = queue.SimpleQueue()
    # Windows cannot wait for a pipe with a timeout. This thread ends with the node, so a reused ID is never killed.
    reader = threading.Thread(target=_read_beats, args=(detach_stdin(), beats), daemon=True)
    reader.start()
    beat: bytes | None = STARTING
    while beat:
        beat = _next_beat(beats, StallClock(pid), START_TIMEOUT if beat == STARTING else FREEZE_TIMEOUT)
    if beat is None:
        _log(f"the node (process {pid}) has stopped responding, so the watchdog is killing it")
        kill_with_stacks(pid, reader.is_alive)


def _read_beats(pipe: int, beats: queue.SimpleQueue[bytes]) -> None:
    with suppress(OSError):
        while beat := os.read(pipe, 1):
            beats.put(beat)
    beats.put(b"")


def _next_beat(beats: queue.SimpleQueue[bytes], clock: StallClock, timeout: float) -> bytes | None:
    """Return the next heartbeat, which is empty if the node has exited, or None if the node is frozen."""
    while True:
        with suppress(queue.Empty):
            return beats.get(timeout=CHECK_INTERVAL)
        if clock.read() >= timeout and beats.empty():
            return None


def _log(text: str) -> None:
    """Write to the log, but do not wait long, because a blocked log may be what froze the node."""

    def write() -> None:
        with suppress(OSError):
            os.write(2, f"{time.strftime('%Y-%m-%d %H:%M:%S')} {text}\n".encode())

    writer = threading.Thread(target=write, daemon=True)
    writer.start()
    writer.join(STACKS_TIMEOUT)
