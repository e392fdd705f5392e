"""Use the node that runs on the data directory, or start one for the duration of this command.

A started node is a child process whose standard input is a pipe from this process, so it notices when this process
ends, however that happens. It keeps running while other commands use it: each holds a lease, a locked file of its own
in DATA/leases.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from dataclasses import replace
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final

import p2pmods
from p2pmods.cli.client.context import data_directory_of_flags
from p2pmods.cli.client.control_api import RunningNode, find_node, read_node_file
from p2pmods.cli.client.limits import LIMITS, CommandLimits
from p2pmods.cli.terminal.output import warn
from p2pmods.cli.terminal.progress import waiting
from p2pmods.config.settings import BY_KEY
from p2pmods.config.sources import holds_secret
from p2pmods.errors import UsageError, UserError, printable
from p2pmods.hints import hint
from p2pmods.store.datadir.node_leases import NodeLease, is_leased
from p2pmods.system.onefile import one_file, own_arguments

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

BUSY: Final = 75  # exit status of a node whose data directory is in use: EX_TEMPFAIL of sysexits.h
READY: Final = b"ready "


@contextlib.contextmanager
def leased_node(flags: Mapping[str, object]) -> Iterator[RunningNode]:
    """A node for the duration of the block. `flags` are the settings given to this command."""
    data = data_directory_of_flags(flags)
    lease = NodeLease(data)
    process: subprocess.Popen[bytes] | None = None
    try:
        node = find_node(data)
        if node is not None:
            _mention_ignored(flags)
        else:
            with waiting("starting the node"):
                node, process = _start_or_find(data, flags)
        yield replace(node, is_lasting=process is None)
    finally:
        lease.release()
        if process is not None:
            with waiting("stopping the node"):
                _stop(data, process)


def _mention_ignored(flags: Mapping[str, object]) -> None:
    applied = ("data", "private", "offline")  # the session tells the node of the last two
    given = [
        BY_KEY[key].flag.replace("--", "--no-" if value is False else "--")
        for key, value in flags.items()
        if key not in applied and value not in (None, [])
    ]
    if given:
        advice = f"to change the node's settings, run `{hint('stop')}` first"
        warn(f"ignoring {', '.join(given)} because the node is already running\nhint: {advice}")


def _start_or_find(data: Path, flags: Mapping[str, object]) -> tuple[RunningNode, subprocess.Popen[bytes] | None]:
    """A new node and its process; or the node that another command started at the same moment, and None."""
    deadline = time.monotonic() + LIMITS.busy
    while True:
        with tempfile.TemporaryFile() as complaints:
            process = _start(data, flags, complaints)
            node = _wait_ready(data, process)
            if node is not None:
                return node, process
            process.communicate()  # closes the pipes
            status = process.returncode
            if status != BUSY or time.monotonic() > deadline:
                kind = UsageError if status == UsageError.exit_code else UserError  # keep the exit status
                raise kind(f"failed to start the node: {_last_line(complaints)}")
        node = _wait_for_another(data)
        if node is not None:
            return node, None


def _start(data: Path, flags: Mapping[str, object], complaints: IO[bytes]) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        node_command(data, flags),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=complaints,
        env=_environment(flags),
        start_new_session=os.name != "nt",  # so that the terminal's Ctrl-C does not reach the node
        creationflags=getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0),
    )


def node_command(data: Path, flags: Mapping[str, object]) -> list[str]:
    """`p2pmods up` with the same settings, on a free port.

    Secrets are left out: see `_environment`.
    """
    command = [sys.executable, *own_arguments(), "up", "--with-parent", "--data", str(data)]
    given = {"listen": "127.0.0.1:0", **{key: value for key, value in flags.items() if value is not None}}
    for key, value in given.items():
        name = key.replace("_", "-")
        if isinstance(value, bool):
            command.append(f"--{name}" if value else f"--no-{name}")
        elif isinstance(value, list):
            command += [part for item in value for part in (BY_KEY[key].flag, str(item))]
        elif key != "data" and not holds_secret(key, value):
            command += [f"--{name}", str(value)]
    return command


def _environment(flags: Mapping[str, object]) -> dict[str, str]:
    """This process's environment, with this package's directory first in PYTHONPATH, and with the flags that are
    secret, as the list of processes shows arguments to everybody."""
    secret = {BY_KEY[key].variable: str(value) for key, value in flags.items() if value and holds_secret(key, value)}
    if one_file() is not None:
        return {**os.environ, **secret}
    root = str(Path(p2pmods.__file__).parents[1])
    inherited = os.environ.get("PYTHONPATH")
    return {**os.environ, **secret, "PYTHONPATH": f"{root}{os.pathsep}{inherited}" if inherited else root}


def _wait_ready(data: Path, process: subprocess.Popen[bytes], limits: CommandLimits = LIMITS) -> RunningNode | None:
    """Read the node's stdout up to the `ready` line, for at most `limits.start`; None if it ended before that."""
    timer = threading.Timer(limits.start, _kill, [process])
    try:
        timer.start()
        assert process.stdout is not None
        for line in process.stdout:
            node = read_node_file(data) if line.startswith(READY) else None
            if node is not None:
                return node
    finally:
        timer.cancel()
    return None


def _wait_for_another(data: Path) -> RunningNode | None:
    """The node of another command on the same data; None if it is not ready soon, as it may be ending."""
    deadline = time.monotonic() + LIMITS.between_starts
    while time.monotonic() < deadline:
        node = find_node(data)
        if node is not None:
            return node
        time.sleep(0.05)
    return None


def _last_line(complaints: IO[bytes]) -> str:
    complaints.seek(0)
    lines = complaints.read(64 << 10).decode("utf-8", "replace").strip().splitlines()
    advice = f"\n{printable(lines.pop(), 500)}" if len(lines) > 1 and lines[-1].startswith("hint: ") else ""
    return (
        printable(lines[-1].removeprefix("p2pmods: "), 500) + advice
        if lines
        else "it exited without an error message"
    )


def _stop(data: Path, process: subprocess.Popen[bytes], limits: CommandLimits = LIMITS) -> None:
    """Close the pipe, and wait for the node to end, unless other commands still use it."""
    assert process.stdin is not None
    assert process.stdout is not None
    with contextlib.suppress(OSError):
        process.stdin.close()
    process.stdout.close()
    if process.poll() is None and is_leased(data):
        return
    try:
        process.wait(limits.stop)
    except subprocess.TimeoutExpired:
        _kill(process)
        process.wait()


def _kill(process: subprocess.Popen[bytes]) -> None:
    """Kill the node. The one file runs it in a child of `process`, which leads a session of its own."""
    if sys.platform == "win32":
        process.kill()
    else:
        with contextlib.suppress(ProcessLookupError, PermissionError):  # it has ended; the latter on macOS
            os.killpg(process.pid, signal.SIGKILL)
