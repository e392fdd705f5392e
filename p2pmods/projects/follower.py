"""Keeps each project's needs in step with its working tree, and with the commits that Git has fetched for it.

The files that decide a project's needs are polled, because that works on every system and file system and costs a
few `stat` calls. If a project cannot be read, for example during a merge conflict, its last good needs stay.
"""

from __future__ import annotations

import math
import os
import time
from collections import deque
from dataclasses import dataclass, field
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar

import structlog
import trio

from p2pmods.concurrency.supervision import error_boundary
from p2pmods.concurrency.ticks import next_tick
from p2pmods.errors import MalformedData, UserError
from p2pmods.gocmd.project import find_go_files, used_directories
from p2pmods.gomod.h1 import GoSum
from p2pmods.projects.commits import Repository
from p2pmods.projects.registry import Needs
from p2pmods.projects.repository_needs import Checkout, RepositoryNeeds
from p2pmods.projects.required_files import installed_go, required_files
from p2pmods.system.file_watch import change_stamp

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from p2pmods.gocmd.toolchain_selection import LocalGo
    from p2pmods.projects.limits import ProjectLimits
    from p2pmods.projects.registry import KnownProject, Projects

T = TypeVar("T")

_TIME_RESOLUTION: Final = 2 * 10**9  # nanoseconds; the coarsest modification times, those of FAT
_PROJECT_FILES: Final = ("go.mod", "go.sum", "go.work", "vendor/modules.txt")

log = structlog.get_logger()


@dataclass(slots=True)
class _Watch:
    """The `files` that a project's needs were read from, and their `stamps`, or None if they may have changed.

    `toolchain` is the GOTOOLCHAIN that was used, and `withheld` is `Projects.withheld` at the time. The project is
    read again at `retry_at` even if nothing changes.
    """

    toolchain: str
    withheld: frozenset[str]
    files: list[Path] = field(default_factory=list)
    stamps: list[tuple[int, ...] | None] | None = None
    retry_at: float = math.inf


@dataclass(slots=True)
class _Tree:
    """What was found in a project's directory. `modules` has the real paths of its modules, by repository."""

    root: Path
    modules: dict[Repository, list[Path]] = field(default_factory=dict)
    needs: Needs | None = None
    is_vendored: bool = False


class Follower:
    """A background task that reads the projects whose files have changed. `environ` is the node's environment."""

    def __init__(self, projects: Projects, environ: Mapping[str, str], limits: ProjectLimits) -> None:
        self._projects = projects
        self._environ = environ
        self._limits = limits
        self._repositories = RepositoryNeeds(projects, environ, limits)
        self._watches: dict[str, _Watch] = {}
        self._threads = trio.CapacityLimiter(16)
        # The directories that a thread is reading. It may never return if the directory is on a network disk.
        self._busy: set[str] = set()
        projects.is_followed = True

    async def run(self) -> None:
        """Follow the projects until canceled."""
        await trio.to_thread.run_sync(self._projects.all)  # This reads the list, so that later calls do not block.
        while True:
            await trio.sleep_until(next_tick(self._limits.follow_interval))
            await self.check()

    async def check(self) -> None:
        """Read the projects that are new or whose files have changed."""
        projects = self._projects.all()
        if gone := self._watches.keys() - {project.directory for project in projects}:  # expired or removed
            self._watches = {name: watch for name, watch in self._watches.items() if name not in gone}
            self._projects.version += 1
        local_go = cache(partial(installed_go, self._environ))
        for project in await self._find_changed(projects):
            with error_boundary("reading a project"):
                await self._read(project, local_go)

    async def _find_changed(self, projects: list[KnownProject]) -> list[KnownProject]:
        remaining, now = (
            deque(project for project in projects if project.directory not in self._busy),
            trio.current_time(),
        )
        changed: list[KnownProject] = []

        def check_all() -> None:
            while remaining:
                project = remaining.popleft()
                if self._in_directory(project, partial(self._has_changed, project, now)):
                    changed.append(project)

        for _ in range(len(remaining)):
            if remaining:  # If the thread is stuck in one directory, another one takes over the rest.
                await self._in_thread(check_all)
        return list(changed)

    def _has_changed(self, project: KnownProject, now: float) -> bool:
        watch = self._watches.get(project.directory)
        return (
            watch is None
            or watch.toolchain != project.settings.toolchain
            or watch.withheld != self._projects.withheld
            or now >= watch.retry_at
            or watch.stamps != list(map(change_stamp, watch.files))
        )

    async def _read(self, project: KnownProject, local_go: Callable[[], LocalGo]) -> None:
        started, environ = time.time_ns(), dict(self._environ)
        if project.settings.toolchain:
            environ["GOTOOLCHAIN"] = project.settings.toolchain
        watch = self._watches[project.directory] = _Watch(project.settings.toolchain, self._projects.withheld)
        problems: list[UserError] = []
        read_tree = partial(_read_tree, Path(project.directory), environ, local_go, watch, problems)
        tree = await self._in_thread(partial(self._in_directory, project, read_tree))
        if tree is None:
            self._projects.missing.add(project.directory)
        else:
            self._projects.missing.discard(project.directory)
            await trio.to_thread.run_sync(self._projects.update, project.directory, tree.needs)
            checkout = Checkout(tree.root, tree.modules, tree.is_vendored, environ, local_go)
            watch.files += await self._repositories.update(project, checkout, problems)
        if problems:
            log.debug("failed to read a project", directory=project.directory, reason=str(problems[0]))
            watch.retry_at = trio.current_time() + self._limits.reread_interval
        stamp_all = partial(self._in_directory, project, lambda: list(map(change_stamp, watch.files)))
        stamps = None if project.directory in self._busy else await self._in_thread(stamp_all)
        recent = range(started - _TIME_RESOLUTION, time.time_ns() + _TIME_RESOLUTION)
        if not any(stamp[-1] in recent or stamp[-2] in recent for stamp in stamps or () if stamp):
            watch.stamps = stamps  # Otherwise a file may have changed after it was read.

    def _in_directory(self, project: KnownProject, read: Callable[[], T]) -> T:
        self._busy.add(project.directory)
        try:
            return read()
        finally:
            self._busy.discard(project.directory)

    async def _in_thread(self, read: Callable[[], T]) -> T | None:
        with trio.move_on_after(self._limits.read_timeout):
            return await trio.to_thread.run_sync(read, limiter=self._threads, abandon_on_cancel=True)
        return None


def _read_tree(
    directory: Path,
    environ: Mapping[str, str],
    local_go: Callable[[], LocalGo],
    watch: _Watch,
    problems: list[UserError],
) -> _Tree | None:
    """Read a working tree, and add its files to `watch`. Return None if it has no project. May block indefinitely."""
    watch.files += [directory / name for name in _PROJECT_FILES]
    work = directory / "go.work"
    is_workspace = os.path.isfile(work)  # noqa: PTH113  # Path.is_file raises some errors.
    if not is_workspace and not os.path.isfile(directory / "go.mod"):  # noqa: PTH113
        return None
    watch.files += [directory / "go.work.sum"] * is_workspace
    tree = _Tree(Path(os.path.realpath(directory)))
    if (repository := Repository.containing(tree.root)) is not None:
        tree.modules[repository] = []
    try:
        for module in used_directories(work) if is_workspace else [directory]:
            watch.files += [module / "go.mod", module / "go.sum"] * is_workspace
            if (repository := Repository.containing(real := Path(os.path.realpath(module)))) is not None:
                tree.modules.setdefault(repository, []).append(real)
        files = find_go_files(directory, {"GOWORK": str(work) if is_workspace else "off"})
        markers = [marker for repository in tree.modules for marker in repository.rebase_markers()]
        watch.files += markers
        tree.is_vendored = files is not None and files.is_vendored
        if files is not None and not markers:
            project = files.read()
            toolchain = required_files(project, environ, local_go()).toolchain_file
            tree.needs = Needs.of(GoSum({}) if tree.is_vendored else project.sums, project.selected, toolchain)
    except UserError as error:
        problems.append(error)
    except (OSError, ValueError, MalformedData) as error:  # A go.work can name any path.
        problems.append(UserError(f"cannot read {directory}: {error}"))
    return tree
