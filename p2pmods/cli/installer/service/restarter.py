"""Restart a crashed node at once, and with a growing delay if it keeps crashing.

systemd and launchd start the next process themselves, but neither has a delay that grows and is reset by a stable
run, so their node asks `StartRecord` how long to wait. Everywhere else a `Restarter` process is the node's parent.

That process counts toward the node's idle memory. `__main__.py` therefore enters this module before it imports the
command line, and this module imports nothing else from p2pmods, and not even `pathlib`.
"""

from __future__ import annotations

import os
import select
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from typing import Final

ARGUMENTS: Final = ["service", "run"]  # The record's path and the node's command follow.
# Set for a node whose parent is a restarter. Its value is the descriptor of a listening socket, or empty.
SOCKET_VARIABLE: Final = "_P2PMODS_RESTARTER_SOCKET"
STABLE_UPTIME: Final = 10.0  # Seconds after which a node that crashes is restarted at once, whatever came before.
MAX_IMMEDIATE_RESTARTS: Final = 2  # Crashes in a row that cause no delay.
FIRST_DELAY: Final = 0.5  # Seconds. The delay doubles with each further crash.
MAX_DELAY: Final = 30.0  # seconds
HOLD_TIMEOUT: Final = 20.0  # Seconds for which requests may wait for a restarted node.
POLL_INTERVAL: Final = 0.1  # Seconds between checks for a signal during a delay.
DELAY_MESSAGE: Final = "the node keeps failing, so its next start is in"
_RECORD_SIZE: Final = 64  # Bytes. The record is overwritten in place, which works on a full disk.


class StartRecord:
    """The file in which the service keeps track of its starts. A missing or damaged one counts as a clean stop.

    `pid` is the restarter or, without one, the node. `started` is the Unix time of the node's latest start, which is
    in the future during a delay, and 0 after a clean stop. `crashes` counts the short runs just before that start.
    """

    def __init__(self, path: str) -> None:
        self.path = path
        self.pid = self.started = self.crashes = 0
        with suppress(OSError, ValueError), open(path, "rb", opener=_open) as file:
            self.pid, self.started, self.crashes = (
                min(abs(int(n)), 1 << 40) for n in file.read(_RECORD_SIZE).split()
            )

    def begin(self, now: float) -> float:
        """Record that this process is about to start a node, and return how many seconds it must wait first."""
        is_short_run = -MAX_DELAY <= now - self.started < STABLE_UPTIME
        self.crashes = self.crashes + 1 if is_short_run else 0
        doublings = min(self.crashes - MAX_IMMEDIATE_RESTARTS - 1, 16)
        delay = 0.0 if doublings < 0 else min(FIRST_DELAY * 2.0**doublings, MAX_DELAY)
        self.pid, self.started = os.getpid(), int(now + delay)
        self._save(os.O_CREAT)
        return delay

    def clear(self) -> None:
        """Record a clean stop. A node that has removed its service has also deleted the file, which stays so."""
        self.started = self.crashes = 0
        self._save()

    def _save(self, flags: int = 0) -> None:
        with suppress(OSError), open(_open(self.path, os.O_WRONLY | flags), "wb") as file:
            file.write(f"{self.pid} {self.started} {self.crashes}".ljust(_RECORD_SIZE).encode())


def _open(path: str, flags: int) -> int:
    return os.open(path, flags | getattr(os, "O_NONBLOCK", 0), 0o600)  # A FIFO must not block.


class Restarter:
    """Runs the node's `command` until it exits with status 0. SIGTERM stops the node and then the restarter.

    After a crash, the restarter opens the node's port and hands it to the next node, so that `go` waits for that node
    instead of failing. The port closes if the node cannot start, and stays closed during a delay.
    """

    def __init__(self, record_path: str, command: list[str]) -> None:
        self._record = StartRecord(record_path)
        self._command = command
        self._node: subprocess.Popen[bytes] | None = None
        self._address: list[str] = []  # The host and port that the previous node reported, if it became ready.
        self._is_ending = False

    def run(self) -> int:
        """Return the exit status, which is 0. Return at once if the service already has a restarter."""
        with ExitStack() as stack:
            if not self._lock(stack):
                return 0
            for number in (signal.SIGTERM, signal.SIGINT):
                stack.callback(signal.signal, number, signal.signal(number, self._end))
            self._record.clear()
            while self._wait(self._record.begin(time.time())) and self._run_node() != 0:
                if self._is_uninstalled():
                    break
            self._record.clear()
        return 0

    def _is_uninstalled(self) -> bool:
        """Return whether the program is gone, and the data directory has been deleted with the log in it."""
        files = [self._command[0]] if getattr(sys, "frozen", False) else [self._command[0], __file__]
        with suppress(OSError):
            return os.fstat(2).st_nlink == 0 and not all(map(os.path.exists, files))
        return False

    def _lock(self, stack: ExitStack) -> bool:
        """Return False if another restarter has locked the record. Task Scheduler runs only one by itself."""
        if sys.platform != "win32":
            import fcntl

            try:
                descriptor = _open(self._record.path, os.O_RDWR | os.O_CREAT)
                stack.callback(os.close, descriptor)
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except OSError as error:
                return not isinstance(error, BlockingIOError)
        return True

    def _end(self, *_: object) -> None:
        self._is_ending = True
        if self._node is not None:
            self._node.terminate()

    def _wait(self, delay: float) -> bool:
        """Wait for `delay` seconds, and return whether a node should still be started."""
        deadline = time.monotonic() + delay
        if delay and not self._is_ending:
            log_delay(delay)
        while not self._is_ending and time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL)
        return not self._is_ending

    def _run_node(self) -> int:
        """Run one node, and return its exit status."""
        with ExitStack() as until_ready:
            listener = self._open_port(until_ready)
            try:
                node = self._node = self._start_node(listener)
            except OSError as error:  # An upgrade may be replacing the program.
                _log(f"cannot run {self._command[0]}: {error.strerror}")
                return 1
            if self._is_ending:
                node.terminate()
            if node.stdout is not None:
                if listener is not None:
                    _hold_port(listener, node.stdout.fileno())
                self._address = node.stdout.readline(_RECORD_SIZE).decode("ascii", "replace").split()
        with node:
            status = node.wait()
        if status < 0 and not self._is_ending:
            _kill_group(node.pid)  # The standalone binary runs the node in a child, which may have survived.
            _log(f"the node was killed by signal {-status}")
        return status

    def _open_port(self, stack: ExitStack) -> socket.socket | None:
        """Listen where the previous node did. Without this socket, the next node opens the port itself."""
        address, self._address = self._address, []
        with suppress(OSError, ValueError, OverflowError):
            host, port = address
            family = socket.AF_INET6 if ":" in host else socket.AF_INET
            return stack.enter_context(
                socket.create_server((host, int(port)), family=family, backlog=socket.SOMAXCONN)
            )
        return None

    def _start_node(self, listener: socket.socket | None) -> subprocess.Popen[bytes]:
        """Start a node. Raises OSError.

        On Windows it gets a hidden console. Without any console, every `go` and `git` process that it starts would
        open a window.
        """
        descriptors = [] if listener is None else [listener.fileno()]
        is_posix = os.name != "nt"
        return subprocess.Popen(
            self._command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE if is_posix else None,
            env={**os.environ, SOCKET_VARIABLE: "".join(map(str, descriptors))},
            pass_fds=descriptors,
            start_new_session=is_posix,
            creationflags=getattr(subprocess, "CREATE_NO_WINDOW", 0),
        )


def _hold_port(listener: socket.socket, output: int) -> None:
    """Wait until the node writes to or closes its `output`. If that takes long, turn its clients away meanwhile."""
    listener.setblocking(False)
    select.select([output], [], [], HOLD_TIMEOUT)
    while output not in select.select([output, listener.fileno()], [], [])[0]:
        with suppress(OSError):
            listener.accept()[0].close()


def report_ready(address: str) -> None:
    """In a restarter's node, tell the restarter where to listen after a crash: `HOST PORT`, or nothing."""
    if os.name != "nt":
        with suppress(OSError):  # The restarter may have been killed.
            os.write(1, f"{address}\n".encode())
        os.dup2(2, 1)


def log_delay(delay: float) -> None:
    _log(f"{DELAY_MESSAGE} {delay:g} s")


def _log(text: str) -> None:
    with suppress(OSError):
        print(time.strftime("%Y-%m-%d %H:%M:%S"), text, file=sys.stderr, flush=True)


def _kill_group(pid: int) -> None:
    if sys.platform != "win32":
        with suppress(OSError):
            os.killpg(pid, signal.SIGKILL)
