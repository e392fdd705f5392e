"""Watches which private files enter and leave Go's module caches.

`go` fetches private modules from Git, and users delete them, without a request to the node. But `cache_filler.py`
must never restore a version that the user has deleted. So the observer lists the private files in each cache, and
records them in the history that `p2pmods.builds.projects.go_cache.cache_history` describes.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.system.files import modified_at
from p2pmods.builds.projects.go_cache.cache_history import CacheHistory
from p2pmods.builds.projects.go_cache.direct_files import GoRoute
from p2pmods.builds.projects.new_worktrees import NewWorktrees
from p2pmods.builds.replication.cache_needs import CacheNeeds, find_cache_needs
from p2pmods.config.values.private_lists import command_lists
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.module import FileKey, FileKind

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from p2pmods.builds.projects.follower import Follower
    from p2pmods.builds.projects.go_cache.cache_history import CacheRecord
    from p2pmods.builds.projects.go_cache.direct_files import GoRoutes
    from p2pmods.builds.projects.go_cache.placeholders import PlaceholderCleaner
    from p2pmods.builds.projects.known.registry import Projects
    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.builds.projects.retention.used_files import UsedFiles
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.go.gocmd.arguments import GoCommand
    from p2pmods.proxy.ingest.fetch_result import FetchResult
    from p2pmods.store.store import Store

MAX_COMMANDS: Final = 100  # that have used Git since the last look
MAX_SERVED: Final = 10_000  # unverified files that were served since the last look


class CacheObserver:
    """Observes the user's `default_cache`, and the caches that projects and tools were built with."""

    def __init__(
        self,
        projects: Projects,
        follower: Follower,
        used_files: UsedFiles,
        store: Store,
        *,
        placeholders: PlaceholderCleaner,
        privacy: Privacy,
        routes: GoRoutes,
        default_cache: Path,
        limits: ProjectLimits,
    ) -> None:
        self._projects = projects
        self._follower = follower
        self._used_files = used_files
        self._store = store
        self._placeholders = placeholders
        self._privacy = privacy
        self._routes = routes
        self._default_cache = default_cache
        self._worktrees = NewWorktrees(projects, limits.directory_timeout)
        self._watched: dict[Path, int] = {}  # the modification time of each directory that has wanted files
        self._unobserved: set[str] = set()  # the projects that may have been built while the node was stopped
        self._commands: deque[GoCommand] = deque(maxlen=MAX_COMMANDS)
        self._served: deque[FileKey] = deque(maxlen=MAX_SERVED)
        projects.on_git_download.append(self._commands.append)
        used_files.on_served.append(self._record_served)

    def _record_served(self, result: FetchResult) -> None:
        if result.h1 and not result.proven:
            self._served.append(result.key)

    def open_history(self) -> CacheHistory:
        """Return the saved history or a new one. Call this when the node starts. Blocks. Raises StoreError."""
        self._unobserved = {project.directory for project in self._projects.all()}
        history = CacheHistory(self._store.data, self._known_files)
        with suppress(OSError):  # The filler tries again, and adds nothing until that has worked.
            history.save()
        return history

    def _known_files(self) -> Iterator[str]:
        """Yield the files that `go` or an earlier release may have put into a cache, except verified ones. Blocks."""
        yield from (str(file.key) for file in self._store.kept.all() if file.h1 and not file.proven)

    async def have_caches_changed(self) -> bool:
        def compare() -> bool:
            return any(modified_at(directory) != at for directory, at in self._watched.items())

        return bool(self._watched) and await trio.to_thread.run_sync(compare, abandon_on_cancel=True)

    async def look(self, history: CacheHistory) -> list[CacheNeeds]:
        """Update the history, and return the needs of the caches that have private patterns. Raises StoreError."""
        commands = list(self._commands)
        self._commands.clear()
        served = set(map(str, self._served))
        self._served.clear()
        return await trio.to_thread.run_sync(self._look, history, commands, served, abandon_on_cancel=True)

    def tree_files(self, caches: Iterable[CacheNeeds]) -> list[Path]:
        """Return the paths that change when a working tree needs other private versions, the likeliest first."""
        listed = [(project, wanted.in_trees[project.directory]) for wanted in caches for project in wanted.projects]
        listed.sort(key=lambda item: (not item[1], -item[0].at))
        paths = []
        for project, _ in listed:
            paths += self._follower.sum_files(project.directory) or [Path(project.directory, "go.sum")]
            if records := self._worktrees.records.get(project.location.repository):
                paths.append(records)
        return list(dict.fromkeys(paths))

    def _look(self, history: CacheHistory, commands: Iterable[GoCommand], served: set[str]) -> list[CacheNeeds]:
        self._watched = {}
        caches = self._read_needs()
        for command in commands:
            self._include_command(caches, command, history)
        with_patterns = [wanted for wanted in caches.values() if any(wanted.patterns)]
        for wanted in with_patterns:
            self._watch(wanted)
            self._update_record(history.record(wanted.cache), wanted, served)
        self._unobserved = set()
        return with_patterns

    def _read_needs(self) -> dict[Path, CacheNeeds]:
        self._follower.check_trees()
        return find_cache_needs(self._projects, self._worktrees, self._routes, self._default_cache)

    def _include_command(self, caches: dict[Path, CacheNeeds], command: GoCommand, history: CacheHistory) -> None:
        """Add the cache and the tools of a command that has used Git, and that may have had no project."""
        route = GoRoute.of(GoSettings(command.environment).downloads(), uses_node=True)
        if not route.cache.directory.is_absolute():
            return
        wanted = caches.setdefault(route.cache.directory, CacheNeeds(route.cache))
        wanted.patterns.add(route.no_proxy)
        wanted.targets.update(command.targets)
        if not route.cache.exists():  # It has been cleaned already.
            history.record(route.cache).files.update(*wanted.in_trees.values())
        if self._used_files.builds_tool(command):
            private = self._privacy.with_order(command_lists(command.settings), command.settings.get("GOPROXY", ""))
            self._privacy.remember(private)
            needs = self._used_files.record_cached_tools(command, route.cache, private)
            wanted.include_files(needs, route.no_proxy, private)

    def _watch(self, wanted: CacheNeeds) -> None:
        cache = wanted.cache
        directories = {cache.directory} if wanted.versions else set()
        for module in wanted.versions:
            key = FileKey(module, FileKind.ZIP)
            directories.add((cache.download / key.url_path).parent)
            if (unpacked := self._store.savings.count_if_unpacked(key)) is not None:
                self._watched[unpacked] = 0  # It was missing. A second look could hide its creation.
        self._watched |= {directory: modified_at(directory) for directory in directories}

    def _update_record(self, record: CacheRecord, wanted: CacheNeeds, served: set[str]) -> None:
        cache = wanted.cache
        found = {key for patterns in wanted.patterns for key in cache.matching(patterns)}
        present = [key for key in found if not self._placeholders.remove(cache, key)]
        if record.sentinel is None:  # A clean would have left no trace.
            for directory, names in wanted.in_trees.items():
                record.files |= names if directory in self._unobserved else names & served
        if record.update(cache, present):
            latest = self._read_needs().get(cache.directory, wanted)  # A go.sum may have changed just before.
            record.files.update(*wanted.in_trees.values(), *latest.in_trees.values())
