"""Finds running `go` commands that compile, and detects when they finish. Most functions here block."""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

import psutil
import trio

from p2pmods.builds.buildcache.eligibility import find_tools, is_stock_toolchain, untrusted_reason
from p2pmods.builds.buildcache.go_build_query import RECOMPILE_MARKER, compiles
from p2pmods.builds.projects.project_read_threads import DirectoryVisitor
from p2pmods.builds.sessions.client_process import (
    PROCESS_ERRORS,
    go_executable,
    is_alive,
    is_same_user_and_namespace,
    process_name,
    read_environment,
    read_go_command,
)
from p2pmods.go.gocmd.arguments import GO_PROGRAM_NAME

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

    from p2pmods.builds.buildcache.gocache import GoCache
    from p2pmods.go.gocmd.arguments import GoCommand

_TOOL: Final = re.compile(r"(compile|asm|cgo|link|vet|git)(\.exe)?")
_BUILT_PROGRAM: Final = re.compile(r"go-build\d+[/\\]b\d+[/\\]exe[/\\]|[0-9a-f]{64}-d[/\\]")
# Margin in seconds. A process's creation time is derived from the boot time, which is rounded to seconds, as are some
# file times.
_CLOCK_ERROR: Final = 2.0
_MAX_RECENT: Final = 8  # processes that are examined repeatedly, because a shell may become `go` by exec


@dataclass(frozen=True, slots=True)
class RunningBuild:
    """A `go` command that compiles and belongs to the node's user.

    `cache` is the real path of its GOCACHE, or None if that is unknown. `is_local` is False in a container or
    sandbox. The command started after `earliest_start`, in nanoseconds since the epoch.
    """

    process: psutil.Process
    program: Path
    command: GoCommand
    cache: str | None
    is_local: bool
    earliest_start: int

    def is_ordinary(self) -> bool:
        """Report whether the packages that it compiles can be trusted.

        That requires an unmodified toolchain, no flag or setting that `untrusted_reason` objects to, and an
        environment and files that the node can see.
        """
        tools = find_tools(self.program, self.command.settings)
        return (
            self.cache is not None and untrusted_reason(self.command) is None and any(map(is_stock_toolchain, tools))
        )

    def is_compiling(self) -> bool:
        """Report whether it still needs its cache. `go run` and `go tool` do not once their program has started."""
        if go_executable(self.process) != self.program:  # It has exited, or switched to another toolchain.
            return False
        return self.command.name not in ("run", "tool") or not self._has_started_program(self.process)

    def _has_started_program(self, parent: psutil.Process) -> bool:
        tool = self.command.targets[:1] if self.command.name == "tool" else []
        with suppress(*PROCESS_ERRORS):
            for child in parent.children():
                arguments, program = child.cmdline(), Path(child.exe())
                is_built = any(map(_BUILT_PROGRAM.search, [str(program), *arguments]))
                # The linker's arguments contain that path too.
                if (is_built and "-importcfg" not in arguments) or [program.stem] == tool:
                    return True
                # Windows has no exec, so another toolchain runs as a child of the original `go`.
                if GO_PROGRAM_NAME.fullmatch(program.name) and self._has_started_program(child):
                    return True
        return False


class BuildScanner:
    """Scans the process table and reports each build once. Not thread-safe.

    `environ` is used for processes whose environment the operating system hides. With a `timeout`, a command whose
    directory does not respond within that many seconds is left for a later scan. `counts` selects the commands
    that are reported as builds.
    """

    def __init__(
        self, environ: Mapping[str, str], timeout: float | None = None, counts: Callable[[GoCommand], bool] = compiles
    ) -> None:
        self._counts = counts
        self._visitor = None if timeout is None else DirectoryVisitor(timeout)
        self._environ = environ
        self._pids: set[int] = set()
        self._reported: set[tuple[psutil.Process, Path]] = set()

    def is_current(self) -> bool:
        """Return whether no process has started or exited since the last scan. This is quick enough for any task."""
        return set(psutil.pids()) == self._pids

    def scan(self, *, is_full: bool) -> list[RunningBuild]:
        """Return the builds that have not been reported yet.

        A full scan reads the name of every process. Otherwise only new processes are examined, and the ancestors of
        new compilers and Git processes, since an old process can become `go` by exec.
        """
        pids = set(psutil.pids())
        candidates, self._pids = pids if is_full else pids - self._pids, pids
        processes = _go_processes(sorted(candidates, reverse=True), include_tool_parents=not is_full)
        return self.inspect(processes)

    def inspect(self, processes: Iterable[psutil.Process]) -> list[RunningBuild]:
        """Return the builds among some `go` processes that have not been reported yet."""
        self._reported = {(process, program) for process, program in self._reported if process.pid in self._pids}
        by_pid = {str(process.pid): process for process in processes}
        found: list[RunningBuild] = []

        def inspect(pid: str) -> None:
            with suppress(*PROCESS_ERRORS):
                process = by_pid[pid]
                program = go_executable(process)
                if program is not None and (process, program) not in self._reported and not _is_fork(process):
                    found.extend(filter(None, [_inspect(process, program, self._environ, self._counts)]))

        if self._visitor is None:
            for pid in by_pid:
                inspect(pid)
        else:
            self._visitor.visit_all(by_pid, inspect)
        builds = found.copy()  # A stuck thread may still add to it.
        self._reported.update((build.process, build.program) for build in builds)
        return builds


class UnwatchedCommands:
    """Finds the new `go` commands whose temporary directory is not `watched`. It reads only the process table."""

    def __init__(self, watched: Collection[Path]) -> None:
        self._watched = watched
        self._pids: set[int] = set()
        self._recent: list[int] = []

    async def scan(self) -> list[psutil.Process]:
        """Most calls find no new `go` process, and then need no thread."""
        pids = set(psutil.pids())
        self._recent = [*(pid for pid in self._recent[-_MAX_RECENT:] if pid in pids), *sorted(pids - self._pids)]
        self._pids = pids
        processes = list(_go_processes(self._recent, include_tool_parents=False))
        return await trio.to_thread.run_sync(self._select, processes) if processes else []

    def _select(self, processes: list[psutil.Process]) -> list[psutil.Process]:
        found = []
        for process in processes:
            environ = read_environment(process)
            if temporary_directory(environ, environ) not in self._watched:
                if go_executable(process) is None:  # A launcher with that name is examined again after its exec.
                    continue
                found.append(process)
            self._recent.remove(process.pid)
        return found


def caches_in_use(caches: set[GoCache]) -> set[GoCache]:
    """Return those of `caches` that a running `go` command, of any user, may be reading."""
    busy: set[str | None] = set()
    for process in _go_processes(psutil.pids(), include_tool_parents=False):
        program = go_executable(process)
        if program is None or not _is_same_user(process):
            if is_alive(process):  # Its environment cannot be read, so it may be using any cache.
                return caches
            continue
        with suppress(*PROCESS_ERRORS):
            if (build := _inspect(process, program, {}, compiles)) is not None and build.is_compiling():
                busy.add(build.cache)
    return {cache for cache in caches if busy & {None, os.path.realpath(cache.directory)}}


async def wait_for_exit(process: psutil.Process, timeout: float) -> bool:
    """Wait up to `timeout` seconds, and return True at the moment that the process exits.

    Only Linux reports that moment. Other systems always wait for the timeout and return False.
    """
    with trio.move_on_after(timeout):
        if sys.platform == "linux":
            with suppress(OSError, AttributeError):  # The kernel or Python is too old.
                with suppress(ProcessLookupError), os.fdopen(os.pidfd_open(process.pid), "rb", 0) as pidfd:
                    await trio.lowlevel.wait_readable(pidfd)
                return True
        await trio.sleep_forever()
    return False


def temporary_directory(settings: Mapping[str, str], environ: Mapping[str, str]) -> Path:
    """Return where `go` creates its work directories: GOTMPDIR, or else the result of os.TempDir."""
    names = ("TMP", "TEMP", "USERPROFILE") if sys.platform == "win32" else ("TMPDIR",)
    return Path(settings.get("GOTMPDIR") or next(filter(None, map(environ.get, names)), "/tmp"))  # noqa: S108


def _go_processes(pids: list[int], *, include_tool_parents: bool) -> Iterator[psutil.Process]:
    for pid in pids:
        with suppress(*PROCESS_ERRORS):
            if GO_PROGRAM_NAME.fullmatch(name := process_name(pid)):
                yield psutil.Process(pid)
            elif include_tool_parents and _TOOL.fullmatch(name):
                yield from (
                    parent
                    for parent in psutil.Process(pid).parents()
                    if GO_PROGRAM_NAME.fullmatch(process_name(parent.pid))
                )


def _inspect(
    process: psutil.Process, program: Path, environ: Mapping[str, str], counts: Callable[[GoCommand], bool]
) -> RunningBuild | None:
    """Describe a `go` process as a build.

    Return None if it does not count, has exited, only launches the real `go`, or belongs to another user or to the
    node itself.
    """
    if not _is_same_user(process):
        return None
    is_local, earliest_start = is_same_user_and_namespace(process), int((process.create_time() - _CLOCK_ERROR) * 1e9)
    has_same_files = sys.platform != "linux" or Path(f"/proc/{process.pid}/root").samefile("/")
    command = read_go_command(process, environ)
    if command is None or not counts(command) or command.flags.get("f") == RECOMPILE_MARKER:
        return None
    if has_same_files and not find_tools(program, command.settings):  # A launcher; the real `go` is its child.
        return None
    cache = _gocache_path(command) if has_same_files and command.environment is not environ else None
    return RunningBuild(process, program, command, cache, is_local, earliest_start)


def _gocache_path(command: GoCommand) -> str:
    """Return the real path of the command's GOCACHE, whose default follows os.UserCacheDir."""
    environ, system = command.environment, str(sys.platform)
    if system == "win32":
        base = Path(environ.get("LOCALAPPDATA", ""))
    elif system == "darwin":
        base = Path(environ.get("HOME", ""), "Library", "Caches")
    else:
        base = Path(environ.get("XDG_CACHE_HOME") or Path(environ.get("HOME", ""), ".cache"))
    return os.path.realpath(command.settings.get("GOCACHE") or base / "go-build")


def _is_same_user(process: psutil.Process) -> bool:
    with suppress(*PROCESS_ERRORS):
        return (
            is_same_user_and_namespace(process)
            if sys.platform == "win32"
            else process.uids().effective == os.geteuid()
        )
    return False


def _is_fork(process: psutil.Process) -> bool:
    """Report whether the process was forked by `go` and has not yet executed the compiler or another program."""
    with suppress(*PROCESS_ERRORS):
        return psutil.Process(process.ppid()).cmdline() == process.cmdline()
    return False
