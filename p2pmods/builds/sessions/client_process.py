"""Identifies the `go` process at the other end of a loopback connection, and inspects it.

Only processes that belong to the node's user and see the same file system are considered, which excludes containers
and sandboxes. For any other, `GoProcesses.explain` finds the obstacle. Everything here blocks, so call it in a
worker thread.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from enum import Enum
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar

import psutil

from p2pmods.base.httpd.socket_table import SocketAddress, client_socket
from p2pmods.base.system.inspection import Inspection
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.go.gocmd.arguments import GO_PROGRAM_NAME, GoCommand

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from p2pmods.base.httpd.socket_table import SocketEndpoints

EDITORS: Final = ("gopls",)  # programs that run `go` commands continually
# Programs that make the connections of containers in a virtual machine.
_FORWARDERS: Final = ("com.docker.", "vpnkit", "OrbStack", "limactl", "gvproxy", "qemu-")
_MAX_SCANS: Final = 5  # of the process table, for one question

T = TypeVar("T")


class Obstacle(Enum):
    """Why the node cannot inspect a `go` command. The value completes "because it …"."""

    GROUP = "ran with another primary group than the node, as after `newgrp` or `sg`"
    HIDDEN = "is hidden from the node by the operating system"
    NAME = "is not named `go`"
    SANDBOX = "ran in a container or sandbox"
    USER = "ran as another user"


class GoProcesses:
    """Finds the `go` process that owns a client socket. Not thread-safe."""

    def __init__(self) -> None:
        # Maps each socket to the process in which it was last seen. With hundreds of concurrent commands, this avoids
        # searching all of them for every connection.
        self._socket_owners: BoundedDict[object, int] = BoundedDict(10_000)

    def find(self, endpoints: SocketEndpoints, known_pids: Sequence[int]) -> psutil.Process | None:
        """Return the `go` process that is the connection's client, if any. `known_pids` are searched first."""
        with Inspection():
            return self._find(endpoints, known_pids)
        return None

    def _find(self, endpoints: SocketEndpoints, known_pids: Sequence[int]) -> psutil.Process | None:
        if not known_pids:  # The commands that had the remembered sockets have exited.
            self._socket_owners.clear()
        user, inode = client_socket(endpoints)
        if user is not None and user != os.geteuid():
            return None
        process = self._owner(endpoints, inode, chain(known_pids, _go_pids()))
        with Inspection():
            # Until a child of `go` has started its program, such as Git, it has its parent's name and sockets.
            if process is not None and process.pid not in known_pids and is_named_go(parent := process.ppid()):
                self._socket_owners.clear()
                process = self._owner(endpoints, inode, [parent]) or process
        if process is not None and is_named_go(process.pid) and is_same_user_and_namespace(process):
            return process
        return None

    def explain(self, endpoints: SocketEndpoints) -> tuple[Obstacle | None, psutil.Process | None]:
        """Return why `find` rejects a client that is written in Go, and its process if that can be found.

        The obstacle is None if the client has exited.
        """
        with Inspection():
            return self._explain(endpoints)
        return Obstacle.HIDDEN, None

    def _explain(self, endpoints: SocketEndpoints) -> tuple[Obstacle | None, psutil.Process | None]:
        user, inode = client_socket(endpoints)
        if not _is_connected(endpoints):
            return None, None
        if user is not None and user != os.geteuid():
            return Obstacle.USER, None
        process = self._owner(endpoints, inode, _go_pids())
        # A search of all processes would fail too.
        if process is None and inode and any(map(_has_other_group, _go_pids())):
            return Obstacle.GROUP, None
        process = process or self._owner(endpoints, inode, reversed(psutil.pids()))
        if process is not None:
            obstacle = _obstacle_of(process)
            return obstacle, None if obstacle in (None, Obstacle.USER) else process
        if user is None and any(map(_has_other_user, _go_pids())):
            return Obstacle.USER, None
        return Obstacle.HIDDEN if _is_connected(endpoints) else None, None

    def _owner(self, endpoints: SocketEndpoints, inode: int | None, pids: Iterable[int]) -> psutil.Process | None:
        """Return the process among `pids` that has the client's socket."""
        wanted = (endpoints.client, endpoints.server) if inode is None else inode
        for pid in chain([self._socket_owners[wanted]] if wanted in self._socket_owners else [], pids):
            with Inspection():
                sockets = dict.fromkeys(_connections(pid) if inode is None else _socket_inodes(pid), pid)
                self._socket_owners.update(sockets)
                if wanted in sockets:
                    return psutil.Process(pid)
        return None


def _is_connected(endpoints: SocketEndpoints) -> bool:
    """Report whether the client may still have its socket. Where the system does not say, the node's end does."""
    if (inode := client_socket(endpoints)[1]) is not None:
        return inode != 0
    with Inspection():
        return (endpoints.server, endpoints.client) in _connections(os.getpid(), psutil.CONN_ESTABLISHED)
    return True


def _obstacle_of(process: psutil.Process) -> Obstacle | None:
    """Return why the node cannot inspect the process that has a client's socket, or None if it has exited."""
    if _has_other_user(process.pid):
        return Obstacle.USER
    with Inspection():
        if not is_same_user_and_namespace(process) or process_name(process.pid).startswith(_FORWARDERS):
            return Obstacle.SANDBOX
        return Obstacle.HIDDEN if is_named_go(process.pid) else Obstacle.NAME
    return Obstacle.HIDDEN if is_alive(process) else None


def _has_other_user(pid: int) -> bool:
    with Inspection():
        return psutil.Process(pid).username() != psutil.Process().username()
    return False


def is_waiting(process: psutil.Process, endpoints: SocketEndpoints) -> bool:
    """Report whether a client may still be running and connected."""
    with Inspection():
        return is_alive(process) and _is_connected(endpoints)
    return True


def _has_other_group(pid: int) -> bool:
    """Report whether the process is this user's, but has a primary group that keeps the node from reading it."""
    with Inspection():
        process = psutil.Process(pid)
        return process.uids().real == os.geteuid() and process.gids().real != os.getegid()
    return False


def go_executable(process: psutil.Process) -> Path | None:
    """Return the path of the process's executable, or None if it has exited or is no longer `go`."""
    with Inspection():
        # Use a new Process object: psutil caches the executable, and `go` may have switched toolchains.
        program = Path(psutil.Process(process.pid).exe())
        return program if GO_PROGRAM_NAME.fullmatch(program.name) and is_alive(process) else None
    return None


def read_go_command(process: psutil.Process, fallback_environ: Mapping[str, str]) -> GoCommand | None:
    """Return the process's directory, arguments and environment, or None if it has exited.

    `fallback_environ` is used if the operating system hides the environment, as macOS may.
    """
    environment = read_environment(process) or fallback_environ
    with Inspection():
        # `go` applies `-C` before anything else, so the working directory already reflects it.
        directory, arguments = process.cwd(), process.cmdline()
        if directory and is_alive(process):
            return GoCommand(Path(directory), arguments[1:], environment)
    return None


def is_cleaning_module_cache() -> bool:
    """Return whether a `go clean` may be running, which may have `-modcache` in its arguments or GOFLAGS. Blocks."""
    found, is_complete = search_processes(_is_go_clean)
    return bool(found) or not is_complete


def search_processes(examine: Callable[[int], T]) -> tuple[T | None, bool]:
    """Return the first true result of `examine` for a process ID, and whether the last scan went without failure.

    It scans again for the processes that have started meanwhile, and for those that it has failed to examine.
    """
    examined: set[int] = set()
    for _ in range(_MAX_SCANS):
        with Inspection() as scan:
            new = sorted(set(psutil.pids()) - examined)
            if not new:
                break
            for pid in new:
                with Inspection() as inspection:
                    if found := examine(pid):
                        return found, True
                if not inspection.has_failed:
                    examined.add(pid)
    return None, not scan.has_failed


def _is_go_clean(pid: int) -> bool:
    if not is_named_go(pid):
        return False
    arguments = psutil.Process(pid).cmdline()[1:]
    if arguments and arguments[0].lstrip("-").startswith("C"):
        arguments = arguments[1 if "=" in arguments[0] else 2 :]
    return arguments[:1] == ["clean"]


def parent_editor(process: psutil.Process) -> str | None:
    """Return the name of the parent process if it is one of EDITORS."""
    with Inspection():
        if (name := process_name(process.ppid()).removesuffix(".exe")) in EDITORS:
            return name
    return None


def is_alive(process: psutil.Process) -> bool:
    """Report whether the process may still be running. A reused process ID counts as exited."""
    with Inspection() as inspection:
        # Windows has no zombies, and `status` is slow there because it takes a snapshot of all processes.
        return process.is_running() and (psutil.WINDOWS or process.status() != psutil.STATUS_ZOMBIE)
    with Inspection():
        return inspection.has_failed and psutil.pid_exists(process.pid)
    return True


def find_process_using_token(token: str) -> psutil.Process | None:
    """Return a process whose GOPROXY contains `token`, ignoring the telemetry child that `go` leaves behind."""

    def examine(pid: int) -> psutil.Process | None:
        process = psutil.Process(pid)
        environment = read_environment(process) if is_same_user_and_namespace(process) else {}
        uses_token = token in environment.get("GOPROXY", "") and environment.get("GO_TELEMETRY_CHILD") != "1"
        return process if uses_token else None

    return search_processes(examine)[0]


def read_environment(process: psutil.Process) -> dict[str, str]:
    """Return the process's environment, which is empty if it has exited or may not be read."""
    with Inspection():
        return process.environ()
    return {}


def is_same_user_and_namespace(process: psutil.Process) -> bool:
    """Report whether the process has the node's user, root directory, user namespace and network namespace."""
    if sys.platform == "win32":
        return process.username() == psutil.Process().username()
    is_same_view = all(os.path.samestat(own, _stat(process.pid, entry)) for entry, own in _own_view())
    return is_same_view and set(process.uids()) == {os.geteuid()}


def _own_view() -> Iterator[tuple[str, os.stat_result]]:
    for entry in ("root", "ns/user", "ns/net"):
        with suppress(FileNotFoundError):
            yield entry, _stat("self", entry)


def _stat(pid: int | str, entry: str) -> os.stat_result:
    return os.stat(f"/proc/{pid}/{entry}")  # noqa: PTH116  # This runs for every connection, and a Path is slower.


def _go_pids() -> Iterator[int]:
    """Yield the IDs of `go` processes, highest first, which usually means newest first."""
    for pid in reversed(psutil.pids()):
        is_go = False
        with Inspection():
            is_go = is_named_go(pid)
        if is_go:
            yield pid


def is_named_go(pid: int) -> bool:
    return GO_PROGRAM_NAME.fullmatch(process_name(pid)) is not None


def process_name(pid: int) -> str:
    if sys.platform != "linux":
        return psutil.Process(pid).name()
    # Avoid pathlib's overhead, because this runs for every process on the machine.
    with open(f"/proc/{pid}/comm", "rb", buffering=0) as file:  # noqa: PTH123
        return os.fsdecode(file.read(64)).removesuffix("\n")


def _socket_inodes(pid: int) -> Iterator[object]:
    # Avoid pathlib's overhead, because this runs for every `go` command when a new one connects.
    for descriptor in os.listdir(f"/proc/{pid}/fd"):  # noqa: PTH208
        with suppress(FileNotFoundError):
            if (link := os.readlink(f"/proc/{pid}/fd/{descriptor}")).startswith("socket:["):  # noqa: PTH115
                yield int(link[8:-1])


def _connections(pid: int, status: str | None = None) -> Iterator[object]:
    for connection in psutil.Process(pid).net_connections("tcp"):
        if status not in (None, connection.status):
            continue
        if connection.raddr:
            yield SocketAddress.parse(*connection.laddr), SocketAddress.parse(*connection.raddr)
