"""Watches the user's running builds, to learn of their projects and to connect them to the shared build cache.

A build that needs no module never connects to the node, so builds are found in the process table instead. So are
other commands while they get modules from Git. Only a command that uses this node as its proxy adds a project,
because any other may keep its paths from this node's upstream.

While the shared build cache is on, every build is also recorded in the build history, which decides what the node may
sign. That needs more precise times, so the watcher then polls more often.
"""

from __future__ import annotations

import math
import os
import time
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import structlog
import trio

from p2pmods.base.concurrency.supervision import open_tasks, supervised
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import StoreError, UserError, leaf_exceptions
from p2pmods.builds.buildcache.command_history import Period
from p2pmods.builds.buildcache.go_build_query import NoCache, NotShared, compiles, describe_build
from p2pmods.builds.buildcache.service import BuildProcess
from p2pmods.builds.sessions.build_processes import (
    BuildScanner,
    UnwatchedCommands,
    temporary_directory,
    wait_for_exit,
)
from p2pmods.builds.sessions.build_start_detector import (
    OPENED,
    InotifyWatcher,
    NewWorkDirs,
    PollingWatcher,
    open_watcher,
    wait_for_file,
)
from p2pmods.builds.sessions.client_process import is_alive
from p2pmods.builds.sessions.session import TOKEN_PREFIX
from p2pmods.config.values.private_lists import lists_from_go_env
from p2pmods.go.gocmd.arguments import GoCommand
from p2pmods.go.gocmd.download_settings import DownloadSettings
from p2pmods.go.gocmd.settings import GoSettings, env_file

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence

    from p2pmods.base.concurrency.foreground import Foreground
    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.base.reports.sessions import CompiledCounts
    from p2pmods.builds.buildcache.go_build_query import Build
    from p2pmods.builds.buildcache.service import BuildCache
    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.builds.sessions.build_processes import RunningBuild
    from p2pmods.builds.sessions.go_sessions import GoSessions
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.config.settings.self_address import SelfAddresses

_START_DELAY: Final = 0.005  # seconds in which a new `go` command applies `-C`, and one such as `go env` exits

log = structlog.get_logger()


class _Directories(NamedTuple):
    """Where `go` commands show that they are running."""

    temporary: tuple[Path, ...]
    clones: Path

    def add_to(self, watcher: InotifyWatcher | PollingWatcher) -> None:
        for directory in self.temporary:
            watcher.watch(directory)
        watcher.watch_clones(self.clones)


class BuildWatcher:
    """Watches for `go` commands that compile.

    A command uses this node if its GOPROXY lists one of `addresses`. `environ` is the node's own environment. The
    packages that are downloaded for a command are recorded in `go_sessions`. `project_limits` is None unless the
    node keeps projects.
    """

    def __init__(
        self,
        cache: BuildCache,
        go_sessions: GoSessions,
        privacy: Privacy,
        addresses: SelfAddresses,
        environ: Mapping[str, str],
        foreground: Foreground,
        project_limits: ProjectLimits | None,
    ) -> None:
        self._project_limits = project_limits
        self._cache = cache
        self._go_sessions = go_sessions
        self._limits = cache.limits
        self._privacy = privacy
        self._addresses = addresses
        self._environ = environ
        self._last_busy = trio.current_time()
        self._tracked = foreground.builds
        self._clones_used = trio.Event()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Watch for builds until canceled. It does nothing unless projects are kept or packages are shared."""
        async with open_tasks() as tasks:
            tasks.start_soon(supervised, "build cache cleanup", self._cache.clean_up)
            if self._project_limits is not None:
                tasks.start_soon(supervised, "downloads from Git", self._watch_downloads, tasks, self._project_limits)
                tasks.start_soon(supervised, "other builds", self._watch_starts, tasks, self._project_limits)
            task_status.started()
            while True:
                async with open_tasks() as unshared:
                    if self._project_limits is not None and not self._cache.is_on():
                        unshared.start_soon(supervised, "builds", self._watch_projects, tasks, self._project_limits)
                    await wait_for_file(self._cache.switch, self._limits.disabled_poll_interval)
                    unshared.cancel_scope.cancel()
                await self._watch(tasks)
                self._cache.request_cleanup()

    def _default_directories(self) -> _Directories:
        """Return the directories that `go` uses with its saved settings. Blocks."""
        settings = GoSettings(self._environ)
        temporary = temporary_directory({}, {}), temporary_directory(settings.current()[0], self._environ)
        return _Directories(temporary, Path(settings.downloads().module_cache, "cache", "vcs"))

    async def _watch_starts(self, tasks: Tasks, limits: ProjectLimits) -> None:
        """Record the project of each build that has its own temporary directory. It does nothing without inotify."""
        await trio.sleep(limits.build_poll_interval)  # The node's start goes first.
        if (file := env_file(self._environ)) is None:
            return
        commands = UnwatchedCommands((await trio.to_thread.run_sync(self._default_directories)).temporary)
        scanner = BuildScanner(self._environ, limits.directory_timeout)
        with suppress(OSError), closing(InotifyWatcher(file.name)) as watcher:
            while True:
                watcher.watch(file.parent, OPENED)
                opened, _, _ = await watcher.wait(next_tick(limits.build_scan_interval) - trio.current_time())
                if not opened:
                    continue
                await trio.sleep(_START_DELAY)
                if processes := await commands.scan():
                    builds = await trio.to_thread.run_sync(scanner.inspect, processes)
                    for build in filter(self._adds_project, builds):
                        tasks.start_soon(self._go_sessions.record_build, build.command, build.program)

    async def _watch_downloads(self, tasks: Tasks, limits: ProjectLimits) -> None:
        """Record the project of each command that gets modules from Git by itself. Runs until canceled."""
        scanner = BuildScanner(self._environ, limits.directory_timeout, _may_download)
        while True:
            await self._clones_used.wait()
            self._clones_used = trio.Event()
            for download in await trio.to_thread.run_sync(partial(scanner.scan, is_full=False)):
                tasks.start_soon(self._follow_download, download, limits)

    async def _follow_download(self, download: RunningBuild, limits: ProjectLimits) -> None:
        """Record the command's project, and report when its downloads are over."""
        if not self._adds_project(download):
            return
        if download.command.loads_project:
            await self._go_sessions.record_build(download.command, download.program)
        while await trio.to_thread.run_sync(download.is_compiling):
            if await wait_for_exit(download.process, limits.build_poll_interval):
                break
        self._go_sessions.record_download_from_git(download.command)

    async def _watch_projects(self, tasks: Tasks, limits: ProjectLimits) -> None:
        """Record the project of each new build, and track the build without a history. Runs until canceled."""
        scanner = BuildScanner(self._environ, limits.directory_timeout)
        defaults = await trio.to_thread.run_sync(self._default_directories)
        await trio.sleep(limits.build_poll_interval)  # The node's start goes first.
        with closing(open_watcher(limits.build_poll_interval)) as watcher:
            created: list[Path] = []
            while True:
                defaults.add_to(watcher)
                if created or not scanner.is_current():
                    for build in await trio.to_thread.run_sync(_find_builds, scanner, len(created)):
                        watcher.watch(temporary_directory(build.command.settings, build.command.environment))
                        self._start(build, None, tasks)
                timeout = next_tick(limits.build_scan_interval) - trio.current_time()
                created, _, has_used_clones = await watcher.wait(timeout)
                if has_used_clones:
                    self._clones_used.set()

    async def _watch(self, tasks: Tasks) -> None:
        """Start a task for each new build, until the shared build cache is turned off."""
        scanner, was_busy, last_scan = BuildScanner(self._environ), False, time.time_ns()
        created = NewWorkDirs([], last_scan)
        defaults = await trio.to_thread.run_sync(self._default_directories)
        with closing(open_watcher(self._limits.poll_interval)) as watcher:
            while self._cache.is_on():
                defaults.add_to(watcher)
                scan_start = time.time_ns()
                is_quiet = not was_busy and not created.directories and scanner.is_current()
                builds, has_missed = (
                    ([], False) if is_quiet else await trio.to_thread.run_sync(_scan, scanner, created.directories)
                )
                now = time.time_ns()
                is_late = was_busy and now - last_scan > self._limits.max_scan_gap * 1e9
                if has_missed or is_late:
                    start = last_scan if is_late else created.after
                    self._cache.history.add(Period(None, is_ordinary=False, start=start, end=now))
                last_scan = scan_start
                for build, is_ordinary in builds:
                    watcher.watch(temporary_directory(build.command.settings, build.command.environment))
                    start, end = (scan_start, scan_start) if is_ordinary else (build.earliest_start, math.inf)
                    self._start(build, Period(build.cache, is_ordinary, start, end), tasks)
                if trio.current_time() > self._last_busy + self._limits.spot_check_delay:
                    self._last_busy = trio.current_time()
                    tasks.start_soon(_log_failures, self._cache.spot_check)
                was_busy = bool(self._tracked)
                timeout = self._limits.poll_interval if was_busy else self._limits.scan_interval
                created = await watcher.wait(timeout, is_precise=was_busy)
                if created.has_used_clones:
                    self._clones_used.set()

    def _start(self, build: RunningBuild, period: Period | None, tasks: Tasks) -> None:
        """Start the tasks for a new build. `period` is its entry for the history, unless packages are not shared."""
        finished = trio.Event()
        uses_node = build.is_local and self._settings(build).uses_node
        if self._project_limits is not None and build.command.tools:  # Its use of a clone may go unnoticed.
            tasks.start_soon(self._follow_download, build, self._project_limits)
        elif self._project_limits is not None and self._adds_project(build):
            tasks.start_soon(self._go_sessions.record_build, build.command, build.program)
        if period is not None:
            self._cache.history.add(period)
        if period is not None or uses_node:
            self._tracked.add(finished)
            tasks.start_soon(self._track, build, period, finished)
        if period is not None and uses_node:
            tasks.start_soon(_log_failures, self._follow, build, finished)

    def _settings(self, build: RunningBuild) -> DownloadSettings:
        return DownloadSettings.of(build.command.settings, self._addresses.matches)

    def _adds_project(self, build: RunningBuild) -> bool:
        settings = self._settings(build)
        # `p2pmods run` has recorded its project already, and has changed the command's private patterns.
        is_wrapped = any(f"/{TOKEN_PREFIX}" in step.redacted for step in settings.node_entries)
        return build.is_local and settings.uses_node and not is_wrapped

    async def _track(self, build: RunningBuild, period: Period | None, finished: trio.Event) -> None:
        """Extend the build's period, if it has one, while it compiles. Then set `finished`."""
        is_shared, period = period is not None, period or Period(None, is_ordinary=False, start=0, end=0)
        try:
            while self._cache.is_on() == is_shared:
                self._last_busy = trio.current_time()
                if await wait_for_exit(build.process, self._limits.poll_interval):
                    period.end = time.time_ns()
                    break
                checked_at = time.time_ns()
                if not await trio.to_thread.run_sync(build.is_compiling):
                    break
                period.end = max(period.end, checked_at)
        finally:
            period.end = min(period.end, time.time_ns())
            self._tracked.remove(finished)
            finished.set()

    async def download_packages(self, go: Path, directory: Path, environ: Mapping[str, str]) -> CompiledCounts:
        """Download the compiled packages that building and testing the project in `directory` needs.

        The counts are zero if this build cannot use the shared build cache. Raises UserError or StoreError.
        """
        command = await trio.to_thread.run_sync(GoCommand, directory, ["test", "./..."], environ)
        try:
            build = await self._describe(go, command)
        except NotShared as error:
            log.warning("cannot use the shared build cache for this build", reason=str(error))
            return {"taken": 0, "bytes": 0}
        return await self._cache.fetch_for_build(build)

    async def _follow(self, running: RunningBuild, finished: trio.Event) -> None:
        """Let the shared build cache download and offer this build's packages while it runs."""
        build = None
        while build is None:
            try:
                build = await self._describe(running.program, running.command)
            except (NoCache, NotShared):
                raise
            except UserError:  # It may still be downloading its toolchain.
                with trio.move_on_after(self._limits.attestation_timeout):
                    await finished.wait()
                    return
        record_package = partial(self._go_sessions.record_package, running.process, running.command, finished)
        await self._cache.follow(
            build, BuildProcess(running.earliest_start, partial(is_alive, running.process), finished, record_package)
        )

    async def _describe(self, go: Path, command: GoCommand) -> Build:
        # Learn the private patterns before any module path is sent to a teammate.
        if lists := lists_from_go_env(command.settings):
            await trio.to_thread.run_sync(self._privacy.remember, [lists])
        return await describe_build(go, command, self._cache.scratch, self._limits)


def _may_download(command: GoCommand) -> bool:
    return compiles(command) or command.name in ("get", "list") or command.name.startswith(("mod ", "work "))


def _find_builds(scanner: BuildScanner, expected: int) -> list[RunningBuild]:
    """Return the new builds. Examine all processes only if the new ones include fewer than `expected`."""
    builds = scanner.scan(is_full=False)
    return builds + scanner.scan(is_full=True) if len(builds) < expected else builds


def _scan(scanner: BuildScanner, created: Sequence[Path]) -> tuple[list[tuple[RunningBuild, bool]], bool]:
    """Return the new builds, each with the result of `is_ordinary`, and whether a build may have been missed.

    `created` are the new work directories. Usually each belongs to a new process, so that no full scan is needed. If
    a directory still exists after a full scan, its command ran during the whole scan and was examined.
    """
    builds = _find_builds(scanner, len(created))
    has_missed = len(builds) < len(created) and not all(map(os.path.exists, created))
    return [(build, build.is_ordinary()) for build in builds], has_missed


async def _log_failures(work: Callable[..., Awaitable[None]], *arguments: object) -> None:
    try:
        await work(*arguments)
    except* (UserError, StoreError) as errors:
        log.warning("cannot use the shared build cache for this build", reason=str(next(leaf_exceptions(errors))))
