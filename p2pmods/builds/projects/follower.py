"""Keeps each project's needs in step with its working tree, and with the commits that Git has fetched for it.

The files that decide a project's needs are polled, because that works on every system and file system and costs a
few `stat` calls. If a project cannot be read, for example during a merge conflict, its last good needs stay, and its
`problem` says why it does not count as ready.
"""

from __future__ import annotations

import math
import os
import threading
import time
from dataclasses import dataclass, field
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.supervision import error_boundary, open_tasks
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.system.file_watch import change_stamp
from p2pmods.builds.projects.location import locate
from p2pmods.builds.projects.project_read_threads import DirectoryVisitor
from p2pmods.builds.projects.repository import Repository
from p2pmods.builds.projects.repository_needs import Checkout, RepositoryNeeds
from p2pmods.builds.projects.required_files import installed_go
from p2pmods.builds.projects.working_tree import read_working_tree
from p2pmods.go.gocmd.build_mode import BuildMode

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from p2pmods.base.concurrency.foreground import Foreground
    from p2pmods.base.errors import UserError
    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.builds.projects.registry import KnownProject, Projects
    from p2pmods.builds.projects.working_tree import WorkingTree
    from p2pmods.go.gocmd.toolchain_selection import LocalGo

NOT_RESPONDING: Final = "its directory is not responding"
_TIME_RESOLUTION: Final = 2 * 10**9  # nanoseconds; the coarsest modification times, those of FAT

log = structlog.get_logger()


@dataclass(slots=True)
class _Watch:
    """The `files` that a project was read from, starting at `read_at` in nanoseconds since the epoch.

    `state` has the settings that were used, and the result. `checkout` is set until its repositories have been read
    too. The project is read again at the monotonic time `retry_at` even if nothing changes, and also if the clock
    is set back, because it decides which branches are recent.
    """

    files: list[Path]
    read_at: int
    state: object
    checkout: Checkout | None
    created_at: float
    retry_at: float = math.inf
    stamps: dict[Path, tuple[int, ...] | None] = field(default_factory=dict)

    def has_changed(self) -> bool:
        """Return whether one of the files may have changed since it was read. This may block indefinitely."""
        recent = range(self.read_at - _TIME_RESOLUTION, time.time_ns() + _TIME_RESOLUTION)
        for file in self.files:
            stamp = change_stamp(file)
            if file not in self.stamps and stamp and (stamp[-1] in recent or stamp[-2] in recent):
                self.retry_at = -math.inf
            if self.stamps.setdefault(file, stamp) != stamp:
                return True
        return time.monotonic() >= self.retry_at or time.time() < self.created_at


class Follower:
    """Reads the projects whose files have changed, in the background or on demand. `environ` is the node's."""

    def __init__(self, projects: Projects, environ: Mapping[str, str], limits: ProjectLimits) -> None:
        self.environ = environ
        self._projects = projects
        self._limits = limits
        self._repositories = RepositoryNeeds(projects, environ, limits)
        self._watches: dict[str, _Watch] = {}
        self._visitor = DirectoryVisitor(limits.directory_timeout)
        self._lock = threading.Lock()
        self._reading_repositories = trio.Lock()

    async def run(self, foreground: Foreground) -> None:
        """Follow the projects until canceled. A slow `git` command does not delay the working trees."""
        await trio.to_thread.run_sync(self._projects.all)  # This reads the list, so that later calls do not block.
        async with open_tasks() as tasks:
            while True:
                await trio.sleep_until(next_tick(self._limits.follow_interval))
                await foreground.wait_idle()
                await trio.to_thread.run_sync(self.check_trees)
                if not self._reading_repositories.locked():
                    tasks.start_soon(self._read_repositories, foreground.wait_idle)

    async def check(self) -> None:
        """Read the working trees and the repositories that are new or have changed."""
        await trio.to_thread.run_sync(self.check_trees)
        await self._read_repositories()

    def check_trees(self) -> None:
        """Read the working trees that are new or have changed. Thread-safe. Blocks, but not indefinitely."""
        with self._lock:
            self._projects.locate_exclusions()
            self._projects.restore_modes()
            projects = {project.directory: project for project in self._projects.all()}
            for directory in self._watches.copy().keys() - projects.keys():  # resting or removed
                del self._watches[directory]
            installed = cache(partial(installed_go, self.environ))
            for directory in self._visitor.visit_all(projects, lambda name: self._check(projects[name], installed)):
                self._projects.update(directory, None, NOT_RESPONDING)

    def _state(self, project: KnownProject) -> object:
        """Return a value that changes if a command or a timeout has changed what is known about the project."""
        is_missing = project.directory in self._projects.missing
        return project.build, project.problem, project.location, is_missing

    def _check(self, project: KnownProject, installed: Callable[[], LocalGo]) -> None:
        directory = project.directory
        inputs = project.modes, project.settings.toolchain, self._projects.exclusions
        watch = self._watches.get(directory)
        if watch is not None and watch.state == (inputs, self._state(project)) and not watch.has_changed():
            return
        started = time.time_ns()
        tree = read_working_tree(Path(directory), project.modes, self.environ, installed)
        checkout = self._checkout(project, tree, installed) if tree.exists else None
        if tree.exists:
            self._projects.missing.discard(directory)
        else:
            self._projects.missing.add(directory)
        location = None if checkout is None else checkout.location
        needs = tree.needs if tree.exists else None
        updated = self._projects.update(directory, needs, tree.problem, location, tree.go_lines)
        watch = _Watch(tree.watched, started, (inputs, self._state(updated or project)), checkout, time.time())
        if tree.problem or (location is not None and not location.is_known):
            watch.retry_at = time.monotonic() + self._limits.reread_interval
        watch.has_changed()  # This takes the first stamps.
        self._watches[directory] = watch

    def _checkout(self, project: KnownProject, tree: WorkingTree, installed: Callable[[], LocalGo]) -> Checkout:
        root = Path(os.path.realpath(project.directory))
        modules: dict[Repository, list[Path]] = {}
        if (repository := Repository.containing(root)) is not None:
            modules[repository] = []
        for module in dict.fromkeys(Path(os.path.realpath(module)) for module in tree.modules):
            if (repository := Repository.containing(module)) is not None:
                modules.setdefault(repository, []).append(module)
        environ = BuildMode(toolchain=project.settings.toolchain).environ(self.environ)
        trees = {repository: locate(repository.top) for repository in modules}
        names = {repository: location.repository for repository, location in trees.items()}
        # A workspace may use a directory that has a go.mod only in other commits.
        location = locate(root, tree.builds).including(*(item for item in trees.values() if item.repository))
        return Checkout(root, modules, location, names, tree.is_vendored, environ, lambda: tree.go or installed())

    async def _read_repositories(self, wait_turn: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint) -> None:
        async with self._reading_repositories:
            for project in self._projects.all():
                watch = self._watches.get(project.directory)
                if watch is not None and watch.checkout is not None and project.problem != NOT_RESPONDING:
                    problems: list[UserError] = []
                    checkout = watch.checkout
                    watch.checkout = None
                    with error_boundary("reading a project"):
                        watch.files = watch.files + await self._repositories.update(project, checkout, problems)
                    if problems:
                        log.debug("failed to read a project", directory=project.directory, reason=str(problems[0]))
                        watch.retry_at = min(watch.retry_at, time.monotonic() + self._limits.reread_interval)
                    await wait_turn()
