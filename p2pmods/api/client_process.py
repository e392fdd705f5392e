"""Which go command is at the other end of a connection. All of this blocks: call it in a worker thread.

Only processes of the node's own user count that see the same files, so none in a container or a sandbox.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Final

import psutil

from p2pmods.concurrency.subprocesses import EXITING_PROCESS_ERRORS
from p2pmods.gocmd.arguments import GO, GoCommand
from p2pmods.httpd.socket_table import End, client_socket
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from p2pmods.httpd.socket_table import Ends

EDITORS: Final = ("gopls",)  # programs that start go commands all the time
PROCESS_ERRORS: Final = (psutil.Error, *EXITING_PROCESS_ERRORS)  # it has ended, or is not ours to look at


class GoProcesses:
    """For one thread at a time."""

    def __init__(self) -> None:
        # Where sockets were seen, so that hundreds of commands at once are not all searched for each of them.
        self._seen: BoundedDict[object, int] = BoundedDict(10_000)

    def find(self, ends: Ends, known: Iterable[int]) -> psutil.Process | None:
        """The go command that is the client of this connection. Processes that are `known` are looked at first."""
        user, inode = client_socket(ends)
        if user is not None and user != os.geteuid():
            return None
        wanted = (ends.client, ends.server) if inode is None else inode
        for pid in chain([self._seen[wanted]] if wanted in self._seen else [], known, _named_go()):
            with suppress(*PROCESS_ERRORS):
                sockets = dict.fromkeys(_connections(pid) if inode is None else _inodes(pid), pid)
                self._seen.update(sockets)
                if wanted in sockets:
                    process = psutil.Process(pid)
                    return process if GO.fullmatch(name_of(pid)) and is_ours(process) else None
        return None


def program_of(process: psutil.Process) -> Path | None:
    """None when it has ended, or is no go any more."""
    with suppress(*PROCESS_ERRORS):
        program = Path(psutil.Process(process.pid).exe())  # a Process keeps the first, and go may switch toolchains
        return program if GO.fullmatch(program.name) and is_alive(process) else None
    return None


def command_of(process: psutil.Process, otherwise: Mapping[str, str]) -> GoCommand | None:
    """None when it has ended. `otherwise` is for an environment that the system does not show, as macOS may not."""
    environment = _environment(process) or otherwise
    with suppress(*PROCESS_ERRORS):
        directory, arguments = process.cwd(), process.cmdline()  # after `-C`, which is the first that go heeds
        if directory and is_alive(process):
            return GoCommand(Path(directory), arguments[1:], environment)
    return None


def editor_of(process: psutil.Process) -> str | None:
    """Which of EDITORS started it."""
    with suppress(*PROCESS_ERRORS):
        if (name := name_of(process.ppid()).removesuffix(".exe")) in EDITORS:
            return name
    return None


def is_alive(process: psutil.Process) -> bool:
    """False too when its id is another one's by now."""
    with suppress(*PROCESS_ERRORS):
        # Windows has no zombies, and there `status` takes a snapshot of all processes.
        return process.is_running() and (psutil.WINDOWS or process.status() != psutil.STATUS_ZOMBIE)
    return False


def find_heir(token: str) -> psutil.Process | None:
    """A process that has this token in its GOPROXY. The one that go leaves behind for its telemetry is none."""
    for pid in psutil.pids():
        with suppress(*PROCESS_ERRORS):
            process = psutil.Process(pid)
            environment = _environment(process) if is_ours(process) else {}
            if token in environment.get("GOPROXY", "") and environment.get("GO_TELEMETRY_CHILD") != "1":
                return process
    return None


def _environment(process: psutil.Process) -> dict[str, str]:
    with suppress(*PROCESS_ERRORS):
        return process.environ()
    return {}


def is_ours(process: psutil.Process) -> bool:
    if sys.platform == "win32":
        return process.username() == psutil.Process().username()
    places = [place for place in ("root", "ns/user", "ns/net") if Path("/proc/self", place).exists()]
    is_here = all(Path(f"/proc/{process.pid}", place).samefile(f"/proc/self/{place}") for place in places)
    return is_here and set(process.uids()) == {os.geteuid()}


def _named_go() -> Iterator[int]:
    """The newest first, where ids count up."""
    for pid in reversed(psutil.pids()):
        with suppress(*PROCESS_ERRORS):
            if GO.fullmatch(name_of(pid)):
                yield pid


def name_of(pid: int) -> str:
    if sys.platform != "linux":
        return psutil.Process(pid).name()
    with open(f"/proc/{pid}/comm", "rb", buffering=0) as file:  # noqa: PTH123 - for each process of the machine
        return os.fsdecode(file.read(64)).removesuffix("\n")


def _inodes(pid: int) -> Iterator[object]:
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            if (link := str(descriptor.readlink())).startswith("socket:["):
                yield int(link[8:-1])


def _connections(pid: int) -> Iterator[object]:
    for one in psutil.Process(pid).net_connections("tcp"):
        if one.raddr:
            yield End.of(*one.laddr), End.of(*one.raddr)
