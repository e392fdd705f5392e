"""Keeps each project's needs in step with its working tree, and with the commits that Git has fetched for it.

The files that decide a project's needs are polled, because that works on every system and file system and costs a
few `stat` calls. If a project cannot be read, for example during a merge conflict, its last good needs stay, and its
`problem` says why it does not count as ready.

A small working tree is searched for mentioned owners whenever it is read. The search of a large one stays pending, so
that its new paths are withheld, until its repository is read.
"""

from __future__ import annotations

import hashlib
import math
import os
import threading
import time
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import structlog
import trio

from p2pmods.base.concurrency.supervision import error_boundary, open_tasks
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import UserError
from p2pmods.base.system.file_watch import change_stamp
from p2pmods.base.system.files import modified_at
from p2pmods.base.system.paths import true_path
from p2pmods.builds.projects.git.location import Location, locate, real_path
from p2pmods.builds.projects.git.repository import Repository
from p2pmods.builds.projects.known.privacy_hints import read_hints
from p2pmods.builds.projects.mentions.owners import Mentions
from p2pmods.builds.projects.mentions.tree_search import FOR_POLL, FULL, search_trees, tops_of
from p2pmods.builds.projects.project_read_threads import DirectoryVisitor
from p2pmods.builds.projects.repository_needs import BATCH_SIZE, Checkout, CommitCache, Round
from p2pmods.builds.projects.requirements.required_files import installed_go
from p2pmods.builds.projects.requirements.working_tree import TreeParser, read_working_tree, watched_files
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gocmd.settings import GoSettings

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence

    from p2pmods.base.concurrency.foreground import Foreground
    from p2pmods.builds.projects.known.registry import KnownProject, Projects
    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.builds.projects.repository_needs import CommitNeeds
    from p2pmods.builds.projects.requirements.working_tree import Parsed, WorkingTree
    from p2pmods.go.gocmd.toolchain_selection import LocalGo
    from p2pmods.protocol.replication.needs import Need

NOT_RESPONDING: Final = "its directory is not responding"
MAX_UNHURRIED_TREES: Final = 10  # So few changed trees are read despite a timeout, such as one that was just edited.
_TIME_RESOLUTION: Final = 2 * 10**9  # nanoseconds; the coarsest modification times, those of FAT

log = structlog.get_logger()


@dataclass(slots=True, eq=False)
class _Watch:
    """Some `files` that were read, starting at `read_at` in nanoseconds since the epoch.

    They are read again at the monotonic time `retry_at` even if nothing changes, and also if the clock is set back,
    because it decides which branches are recent.
    """

    files: Sequence[str | Path]
    read_at: int
    retry_at: float = math.inf
    created_at: float = field(default_factory=lambda: time.time())
    stamps: list[tuple[int, ...] | None] | None = None

    def has_changed(self) -> bool:
        """Return whether one of the files may have changed since it was read. This may block indefinitely."""
        stamps = [change_stamp(file) for file in self.files]
        if self.stamps is None:
            self.stamps = stamps
            recent = range(self.read_at - _TIME_RESOLUTION, time.time_ns() + _TIME_RESOLUTION)
            if any(stamp[-1] in recent or stamp[-2] in recent for stamp in stamps if stamp):
                self.retry_at = -math.inf
        return stamps != self.stamps or time.monotonic() >= self.retry_at or time.time() < self.created_at

    def digest(self, modes: Sequence[BuildMode]) -> str:
        """Return the value for `Projects.stamps`, or "" if a file may have changed. This may block indefinitely."""
        if self.has_changed():
            return ""
        state = self.stamps, [(str(mode), mode.toolchain, mode.go) for mode in modes]
        return hashlib.blake2b(repr(state).encode(), digest_size=8).hexdigest()


@dataclass(slots=True)
class _Followed:
    """A project whose working tree has been read. `state` has the settings that were used, and the result.

    `commits` is None while its repositories are due to be read. The caches keep only what `parsed` and `results`
    refer to.
    """

    state: object
    tree: list[_Watch]
    checkout: Checkout | None
    tops: tuple[Path, ...]  # the trees to search
    parsed: list[Parsed]
    results: list[object]
    commits: list[_Watch] | None = None


class _GitTree(NamedTuple):
    """A Git working tree. `watch` notices a change of its `branch` or its `location`."""

    repository: Repository
    location: Location
    branch: str | None
    detached_at: float
    watch: _Watch

    @classmethod
    def read(cls, repository: Repository) -> _GitTree:
        head = repository.git_dir / "HEAD"
        watch = _Watch([head, repository.common_dir / "config", repository.top / "go.mod"], time.time_ns())
        watch.has_changed()  # This takes the first stamps.
        branch = repository.branch()
        detached_at = modified_at(head) / 1e9 if branch == "" else 0.0
        return cls(repository, locate(repository.top), branch, detached_at, watch)


class _Pass:
    """The lookups that the projects share while their working trees are read once. They block."""

    def __init__(self, environ: Mapping[str, str], find_go: Callable[[], LocalGo | str]) -> None:
        self._find_go = cache(find_go)
        self.git_tree = cache(_GitTree.read)
        self.search = cache(partial(search_trees, budget=FOR_POLL))
        self.environ = cache(lambda toolchain: BuildMode(toolchain=toolchain).environ(environ))
        self.default_toolchain = cache(lambda: GoSettings(environ).get("GOTOOLCHAIN"))

    def installed(self) -> LocalGo:
        """Return the node's own `go` command. Raises UserError."""
        if isinstance(found := self._find_go(), str):
            raise UserError(found)
        return found


class Follower:
    """Reads the projects whose files have changed, in the background or on demand. `environ` is the node's."""

    def __init__(self, projects: Projects, environ: Mapping[str, str], limits: ProjectLimits) -> None:
        self.environ = environ
        self._projects = projects
        self._limits = limits
        self._max_poll_duration = 2 * limits.directory_timeout  # That is enough to notice a dead disk.
        self._followed: dict[str, _Followed] = {}
        self._poller = DirectoryVisitor(limits.directory_timeout)
        self._reader = DirectoryVisitor(limits.directory_timeout)
        self._searcher = DirectoryVisitor(limits.directory_timeout)
        self._go_finder = DirectoryVisitor(limits.read_timeout)
        self._parser = TreeParser(self._reader.excused(projects.share))
        self._commit_cache = CommitCache()
        self._polling = threading.Lock()
        self._reading_trees = threading.Lock()
        self._reading_repositories = trio.Lock()

    async def run(self, foreground: Foreground) -> None:
        """Follow the projects until canceled. A slow `git` command does not delay the working trees."""
        await self._projects.wait_loaded()
        # `end_batch` would not do, because an abandoned thread may still be in a batch.
        async with self._batch(self._projects.flush), open_tasks() as tasks:
            while True:
                await trio.sleep_until(next_tick(self._limits.follow_interval))
                await foreground.wait_idle()
                await trio.to_thread.run_sync(self.check_trees)
                await trio.to_thread.run_sync(self._projects.flush)
                if not self._reading_repositories.locked():
                    tasks.start_soon(self._read_repositories, foreground.wait_idle)

    async def check(self) -> None:
        """Read the working trees and the repositories that are new or have changed."""
        async with self._batch(self._projects.end_batch):
            await trio.to_thread.run_sync(self.check_trees)
            await self._read_repositories()

    @asynccontextmanager
    async def _batch(self, save: Callable[[], None]) -> AsyncIterator[None]:
        """Postpone saving the projects, and finally call `save` in a worker, because it waits for the disk."""
        try:
            with self._projects.postponing():
                yield
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(save)

    def sum_files(self, directory: str) -> list[Path]:
        """Return the files that may have the hashes of a project's working tree, as of its last read."""
        followed = self._followed.get(directory)
        files = () if followed is None else followed.tree[0].files
        return [Path(file) for file in files if str(file).endswith(".sum")]

    def check_trees(self, timeout: float | None = None) -> set[str]:
        """Read the working trees that are new or have changed. Thread-safe. Blocks, but not indefinitely.

        With a `timeout`, no read starts after so many seconds, a slow disk is left to a background thread, and a tree
        is skipped if its files are the same as before the node started. Return the directories that were left
        unchecked for lack of time.
        """
        unchecked = {project.directory for project in self._projects.all()}

        def check() -> None:
            with error_boundary("reading the projects"):
                self._check_trees(unchecked, timeout)

        if timeout is None:
            self._check_trees(unchecked, None)
        else:
            thread = threading.Thread(target=check, daemon=True)
            thread.start()
            thread.join(timeout + self._max_poll_duration)
        return unchecked.copy()

    def _check_trees(self, unchecked: set[str], timeout: float | None) -> None:
        """Remove each directory from `unchecked` as soon as its project is up to date."""
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        changed: set[str] = set()
        with self._projects.batch():
            self._projects.locate_exclusions()
            self._projects.restore_modes()
            with _holding(self._polling, None if timeout is None else self._max_poll_duration) as is_held:
                if is_held:
                    changed = self._find_changed(unchecked, trusts_saved=timeout is not None)
            with _holding(self._reading_trees, timeout if changed else 0) as is_held:
                if is_held and changed:
                    self._read_trees(changed, unchecked, deadline if len(changed) > MAX_UNHURRIED_TREES else math.inf)
            for directory in self._poller.stuck() | self._reader.stuck():
                self._projects.update(directory, None, NOT_RESPONDING)
                unchecked.discard(directory)

    def _find_changed(self, unchecked: set[str], *, trusts_saved: bool) -> set[str]:
        """Return the directories whose working trees must be read."""
        changed = set[str]()
        has_changed = cache(_Watch.has_changed)  # The projects in one working tree share some watches.

        def poll(directory: str) -> None:
            project, followed = projects[directory], self._followed.get(directory)
            if followed is None:
                if not (trusts_saved and self._is_as_saved(project)):
                    changed.add(directory)
            elif not self._is_current(project, followed, has_changed):
                changed.add(directory)
            elif any(map(has_changed, followed.commits or ())):
                followed.commits = None
            if directory not in changed:
                unchecked.discard(directory)

        projects = {project.directory: project for project in self._to_follow()}
        for directory in self._followed.copy().keys() - projects.keys():  # resting or removed
            del self._followed[directory]
        stuck = self._reader.stuck()
        self._poller.visit_all([name for name in projects if name not in stuck], poll)
        return changed.copy()

    def _to_follow(self) -> list[KnownProject]:
        """A resting project is read once more if an earlier release's search would withhold paths for good."""
        outdated = [item for item in self._projects.known() if item.committed.is_outdated and item.scripted]
        resting = [item for item in outdated if self._projects.is_resting(item) and not item.missing_since]
        return [*self._projects.all(), *resting]

    def _is_as_saved(self, project: KnownProject) -> bool:
        if project.committed.is_outdated:
            return False
        if project.problem or not (saved := self._projects.stamps.get(project.directory)):
            return False
        return _Watch(watched_files(project.directory, project.modes), time.time_ns()).digest(project.modes) == saved

    def _is_current(self, project: KnownProject, followed: _Followed, has_changed: Callable[[_Watch], bool]) -> bool:
        is_same = followed.state == (self._inputs(project), self._state(project))
        return is_same and not any(map(has_changed, followed.tree))

    def _inputs(self, project: KnownProject) -> object:
        return project.modes, project.settings, self._projects.exclusions

    def _state(self, project: KnownProject) -> object:
        """Return a value that changes if a command or a timeout has changed what is known about the project."""
        is_missing = project.directory in self._projects.missing
        return project.listed, project.build, project.problem, project.location, is_missing

    def _read_trees(self, changed: set[str], unchecked: set[str], deadline: float) -> None:
        projects = {project.directory: project for project in self._to_follow() if project.directory in changed}
        shared = _Pass(self.environ, self._find_go)

        def read(directory: str) -> None:
            if time.monotonic() >= deadline:
                return
            followed = self._followed.get(directory)  # Another thread may have read the tree meanwhile.
            if followed is None or not self._is_current(projects[directory], followed, _Watch.has_changed):
                self._read_tree(projects[directory], shared)
            unchecked.discard(directory)

        self._reader.visit_all(projects, read)

    def _find_go(self) -> LocalGo | str:
        """Return the node's own `go` command, or why it is unknown. Blocks, but not indefinitely."""
        results: list[LocalGo | str] = ["the `go` command is not responding"]

        def find(_name: str) -> None:
            try:
                results.append(installed_go(self.environ))
            except (UserError, OSError) as error:
                results.append(str(error))

        self._go_finder.visit_all(["go"], find)
        return results[-1]

    def _read_tree(self, project: KnownProject, shared: _Pass) -> None:
        directory, inputs, started = project.directory, self._inputs(project), time.time_ns()
        watch = _Watch(watched_files(directory, project.modes), started)
        installed = self._reader.excused(shared.installed)
        tree = read_working_tree(Path(directory), project.modes, self.environ, installed, self._parser)
        stamp = watch.digest(project.modes)
        update = self._reader.excused(self._projects.update)
        checkout, git_trees = None, []
        tops: tuple[Path, ...] = ()
        if tree.exists:
            checkout = _checkout(project, tree, shared)
            location = checkout.location
            git_trees = list(map(shared.git_tree, checkout.modules))
            own = Repository.containing(checkout.root)  # A submodule that it uses is always detached.
            detached_at = 0.0 if own is None else shared.git_tree(own).detached_at
            self._projects.missing.discard(directory)
            self._projects.extend_exclusions(real_path(directory), location)
            hints = read_hints(checkout.root, location)
            tops = tops_of([checkout.root, *tree.modules])
            updated = update(
                directory,
                tree.needs,
                tree.problem,
                location,
                tree.go_lines,
                stamp=stamp,
                detached_at=detached_at,
                hints=hints,
                mentions=shared.search(tops),
            )
            if tree.problem or not hints.is_complete:
                watch.retry_at = min(watch.retry_at, time.monotonic() + self._limits.reread_interval)
        else:
            self._projects.missing.add(directory)
            updated = update(directory, None)
            if not os.path.lexists(directory):  # Thousands of deleted worktrees may be waiting to expire.
                watch = _Watch([directory], started, stamps=[None])
        state = inputs, self._state(updated or project)
        watches = [watch, *(item.watch for item in git_trees)]
        earlier = self._followed.get(directory)
        results = earlier.results if earlier and tree.exists else []
        self._followed[directory] = _Followed(state, watches, checkout, tops, tree.parsed, results)

    async def _read_repositories(self, wait_turn: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint) -> None:
        async with self._reading_repositories:
            followed = self._followed.copy()
            checkouts = {name: item.checkout for name, item in followed.items() if item.checkout is not None}
            due: dict[str, list[tuple[KnownProject, Checkout]]] = {}
            for project in self._to_follow():
                name = project.directory
                if name in checkouts and followed[name].commits is None and project.problem != NOT_RESPONDING:
                    due.setdefault(project.repository, []).append((project, checkouts[name]))
            for projects in due.values():
                reading = Round(self._projects, [*checkouts.values()], self._commit_cache, self.environ, self._limits)
                await self._do_round(reading, projects, followed, wait_turn)

    async def _do_round(
        self,
        reading: Round,
        projects: list[tuple[KnownProject, Checkout]],
        followed: Mapping[str, _Followed],
        wait_turn: Callable[[], Awaitable[None]],
    ) -> None:
        started = time.time_ns()
        watch_of = cache(lambda tree: _Watch(reading.watched.get(tree, ()), started))
        search = cache(partial(search_trees, budget=FULL))
        projects.sort(key=lambda item: item[0].real_path)  # The projects of a batch should share their working tree.
        for start in range(0, len(projects), BATCH_SIZE):
            batch = projects[start : start + BATCH_SIZE]
            needs = await reading.read(batch)
            tops = {directory: followed[directory].tops for directory in needs}
            in_trees = await trio.to_thread.run_sync(self._search_trees, tops, search, abandon_on_cancel=True)
            await trio.to_thread.run_sync(self._record_commits, [item[0] for item in batch], needs, in_trees)
            for project, checkout in batch:
                directory = project.directory
                problems, results = needs[directory].outcome if directory in needs else ([], [])
                searches = [needs[directory].mentions, in_trees[directory]] if directory in in_trees else []
                watches = list(map(watch_of, checkout.modules))
                if problems:
                    log.debug("failed to read a project", directory=directory, reason=str(problems[0]))
                if problems or not all(item.is_complete for item in searches):
                    watches.append(_Watch((), started, time.monotonic() + self._limits.reread_interval))
                is_stuck = directory in needs and directory not in in_trees
                followed[directory].results = results
                followed[directory].commits = None if is_stuck else watches
            await wait_turn()

    def _search_trees(
        self, tops: Mapping[str, tuple[Path, ...]], search: Callable[[tuple[Path, ...]], Mentions]
    ) -> dict[str, Mentions]:
        """Search the working trees of some projects, and leave out the stuck ones. Blocks, but not indefinitely.

        Files are too numerous to be polled. They are searched after the commits have been read, because an earlier
        search would miss a pattern that the user adds just before a fetch, and the keeper would leak its path.
        """
        found: dict[str, Mentions] = {}
        self._searcher.visit_all(tops, lambda directory: found.update({directory: search(tops[directory])}))
        return found.copy()

    def _record_commits(
        self, projects: Sequence[KnownProject], needs: Mapping[str, CommitNeeds], in_trees: Mapping[str, Mentions]
    ) -> None:
        """Record what the commits of the searched projects need, in one step with what is mentioned. Blocks."""

        @cache
        def patterns_for(mentions: Mentions, needed: tuple[Need, ...]) -> frozenset[str]:
            return mentions.patterns_for(need.path for need in needed)

        @cache
        def spelled_for(mentions: Mentions, needed: tuple[Need, ...]) -> frozenset[str]:
            return mentions.spelled_for(need.path for need in needed)

        for project in projects:
            if (in_tree := in_trees.get(project.directory)) is None:
                continue
            found = needs[project.directory]
            mentions = Mentions.union([in_tree, found.mentions])
            lists = project.listed, found.fetched, found.rest
            scripted = found.committed.scripted.union(*(patterns_for(mentions, needed) for needed in lists))
            spelled = found.committed.spelled.union(*(spelled_for(mentions, needed) for needed in lists))
            committed = replace(found.committed, scripted=scripted, spelled=spelled)
            self._projects.update_commits(project.directory, found.fetched, found.rest, committed)
            self._projects.update_search(project.directory, project.listed, in_tree)


@contextmanager
def _holding(lock: threading.Lock, timeout: float | None) -> Iterator[bool]:
    """Hold a lock if it becomes free in time, and yield whether it did."""
    is_held = lock.acquire(timeout=-1 if timeout is None else timeout)
    try:
        yield is_held
    finally:
        if is_held:
            lock.release()


def _checkout(project: KnownProject, tree: WorkingTree, shared: _Pass) -> Checkout:
    real = {path: true_path(path) for path in dict.fromkeys([Path(project.directory), *tree.modules])}
    root = real[Path(project.directory)]
    used = {real[module] for module in tree.modules}
    modules: dict[Repository, list[Path]] = {}
    for path in dict.fromkeys(real.values()):
        if (repository := Repository.containing(path)) is not None:
            inside = modules.setdefault(shared.git_tree(repository).repository, [])
            if path in used:
                inside.append(path)
    trees = list(map(shared.git_tree, modules))
    # A workspace may use a directory that has a go.mod only in other commits.
    location = locate(root, tree.builds).including(*(item.location for item in trees if item.location.repository))
    go, installed = tree.go, shared.installed
    pins = frozenset(mode.pin for mode in project.modes if mode.pin)
    toolchain = project.settings.toolchain
    if pins:  # The script's setting is only right for the working tree.
        plain = [mode for mode in project.modes if not mode.pin]
        toolchain = max(plain, key=lambda mode: mode.at).toolchain if plain else toolchain
    return Checkout(
        root,
        modules,
        project.location if location == project.location else location,  # Two copies would waste memory.
        names={item.repository: item.location.repository for item in trees},
        branches={item.repository: item.branch for item in trees},
        is_vendored=tree.is_vendored,
        environ=shared.environ(toolchain),
        local_go=lambda: go or installed(),
        toolchain_key=(go, toolchain or shared.default_toolchain()),
        pins=tuple(sorted(pins)),
    )
