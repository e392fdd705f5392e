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

from p2pmods.bounded_dict import BoundedDict
from p2pmods.httpd.socket_table import End, client_socket
from p2pmods.project.command import GO, GoCommand

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from p2pmods.httpd.socket_table import Ends

EDITORS: Final = ("gopls",)  # programs that start go commands all the time
_UNSEEN: Final = (psutil.Error, OSError)  # it has ended, or is not ours to look at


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
            with suppress(*_UNSEEN):
                sockets = dict.fromkeys(_connections(pid) if inode is None else _inodes(pid), pid)
                self._seen.update(sockets)
                if wanted in sockets:
                    process = psutil.Process(pid)
                    return process if GO.fullmatch(_name(pid)) and _is_ours(process) else None
        return None


class NewGoProcesses:
    """Tells each go command of this user once. For one thread at a time."""

    def __init__(self) -> None:
        self._young: set[int] = set()  # seen once under another name: a shell may not have become go yet
        self._done: set[int] = set()

    def look(self) -> list[psutil.Process]:
        pids, found = set(psutil.pids()), []
        self._done &= pids
        new = pids - self._done
        self._done |= new & self._young
        self._young = new
        for pid in new:
            with suppress(*_UNSEEN):
                if GO.fullmatch(_name(pid)):
                    self._done.add(pid)
                    process = psutil.Process(pid)
                    found += [process] if _is_ours(process) and not _is_fork(process) else []
        return found


def program_of(process: psutil.Process) -> Path | None:
    """None when it has ended, or is no go any more."""
    with suppress(*_UNSEEN):
        program = Path(psutil.Process(process.pid).exe())  # a Process keeps the first, and go may switch toolchains
        return program if GO.fullmatch(program.name) and is_alive(process) else None
    return None


def command_of(process: psutil.Process, otherwise: Mapping[str, str]) -> GoCommand | None:
    """None when it has ended. `otherwise` is for an environment that the system does not show, as macOS may not."""
    environment = _environment(process) or otherwise
    with suppress(*_UNSEEN):
        directory, arguments = process.cwd(), process.cmdline()  # after `-C`, which is the first that go heeds
        if directory and is_alive(process):
            return GoCommand(Path(directory), arguments[1:], environment)
    return None


def editor_of(process: psutil.Process) -> str | None:
    """Which of EDITORS started it."""
    with suppress(*_UNSEEN):
        if (name := _name(process.ppid()).removesuffix(".exe")) in EDITORS:
            return name
    return None


def is_alive(process: psutil.Process) -> bool:
    """False too when its id is another one's by now."""
    with suppress(*_UNSEEN):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False


def find_heir(token: str) -> psutil.Process | None:
    """A process that has this token in its GOPROXY. The one that go leaves behind for its telemetry is none."""
    for process in psutil.process_iter():
        with suppress(*_UNSEEN):
            environment = _environment(process) if _is_ours(process) else {}
            if token in environment.get("GOPROXY", "") and environment.get("GO_TELEMETRY_CHILD") != "1":
                return process
    return None


def _environment(process: psutil.Process) -> dict[str, str]:
    with suppress(*_UNSEEN):
        return process.environ()
    return {}


def _is_ours(process: psutil.Process) -> bool:
    if sys.platform == "win32":
        return process.username() == psutil.Process().username()
    places = [place for place in ("root", "ns/user", "ns/net") if Path("/proc/self", place).exists()]
    is_here = all(Path(f"/proc/{process.pid}", place).samefile(f"/proc/self/{place}") for place in places)
    return is_here and set(process.uids()) == {os.geteuid()}


def _is_fork(process: psutil.Process) -> bool:
    """Whether it is about to become the compiler, or another program that go starts."""
    with suppress(*_UNSEEN):
        return psutil.Process(process.ppid()).cmdline() == process.cmdline()
    return False


def _named_go() -> Iterator[int]:
    """The newest first, where ids count up."""
    for pid in reversed(psutil.pids()):
        with suppress(*_UNSEEN):
            if GO.fullmatch(_name(pid)):
                yield pid


def _name(pid: int) -> str:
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
