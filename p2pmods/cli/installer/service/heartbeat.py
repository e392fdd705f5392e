"""The node's side of `watchdog.py`: start that process, and show it that the event loop is running."""

from __future__ import annotations

import faulthandler
import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

from p2pmods.base.system.onefile import helper_environment, launcher_pid, p2pmods_arguments
from p2pmods.cli.installer.service import watchdog
from p2pmods.cli.terminal.output import warn

BEAT_INTERVAL: Final = 5.0  # seconds
_PROC: Final = Path("/proc")


class Heartbeat:
    """Inside its `with` block, the node is killed if it stops calling `beat`. Outside it, `beat` does nothing."""

    def __init__(self) -> None:
        self._watchdog: subprocess.Popen[bytes] | None = None
        self._message = watchdog.STARTING

    def __enter__(self) -> Self:
        try:
            self._watchdog = _start_watchdog()
        except OSError as error:
            warn(f"the node will not be restarted if it freezes: cannot start the watchdog: {error}")
        return self

    def __exit__(self, *_: object) -> None:
        self._end_watchdog()

    def set_ready(self) -> None:
        self._message = watchdog.SERVING
        self.beat()

    def beat(self) -> None:
        if self._watchdog is None or self._watchdog.stdin is None:
            return
        try:
            self._watchdog.stdin.write(self._message)
        except OSError:
            warn("the node will not be restarted if it freezes: the watchdog has exited")
            self._end_watchdog()

    def _end_watchdog(self) -> None:
        if self._watchdog is not None:
            with self._watchdog:
                self._watchdog.kill()
            self._watchdog = None


def _start_watchdog() -> subprocess.Popen[bytes]:
    process = subprocess.Popen(
        [sys.executable, *p2pmods_arguments(), *watchdog.ARGUMENTS, str(os.getpid())],
        bufsize=0,
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=sys.stderr,
        env=helper_environment(),
        start_new_session=os.name != "nt",  # A signal that stops the node's process group must not stop it too.
        creationflags=getattr(subprocess, "CREATE_NO_WINDOW", 0),
    )
    if sys.platform != "win32" and process.stdin is not None:
        os.set_blocking(process.stdin.fileno(), False)  # A stopped watchdog must not block the node.
    return process


def has_supervisor() -> bool:
    """Return whether an init process started this node, as in a server's unit or a container."""
    if os.name == "nt":  # Windows has no init process, and Wine aborts in `getppid`.
        return False
    if os.isatty(0):  # The first process of a container may be a shell, whose user can press Ctrl-Z.
        return False
    started_pid = launcher_pid(os.getpid(), _PROC)
    started_by = launcher_pid(os.getppid(), _PROC)
    return started_by == 1 or os.environ.get("SYSTEMD_EXEC_PID") == str(started_pid)


def log_stacks_when_killed() -> None:
    """Make SIGUSR1 log every thread's stack before it ends the process. This works without the interpreter's lock."""
    if sys.platform != "win32" and signal.getsignal(signal.SIGUSR1) is signal.SIG_DFL:
        with suppress(OSError, ValueError, RuntimeError):  # There may be no standard error.
            faulthandler.register(signal.SIGUSR1, chain=True)
