"""Takes back the private files that p2pmods has added to Go's module cache, once no go.sum lists them.

`go` trusts its cache, so after a tag has moved, it would silently build the content that a branch once listed.
Without p2pmods, it would have downloaded the new content. The first matching row decides about an added file:

| The file                                                 | Verdict                           |
| has been deleted or replaced                             | forget it                         |
| belongs to a version that `go` or `p2pmods get` has used | forget it, so that it stays       |
| is listed with its hash, or may be                       | keep it                           |
| has no copy in the data directory                        | keep it                           |
| may be read by a running `go` command                    | wait, also for Git or `rm -r`     |
| is anything else                                         | delete it                         |

An `.info` file describes one content, so it goes with its version's other files. The history then forgets that the
cache has had them, so that `cache_filler.py` adds them again when they are needed.
"""

from __future__ import annotations

from contextlib import suppress
from functools import cache as memoized
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.base.errors import describe_error
from p2pmods.builds.projects.go_cache.added_files import added_paths, delete_addition, is_claimed
from p2pmods.builds.projects.go_cache.addition_notes import import_notes
from p2pmods.builds.projects.go_cache.cache_writer import CacheBeingCleaned, CacheWriter
from p2pmods.builds.projects.requirements.module_graph import graph_of
from p2pmods.builds.replication.cache_listings import ListingFinder, Listings
from p2pmods.builds.sessions.cache_users import CacheUsers
from p2pmods.go.gomod.module import FileKind
from p2pmods.protocol.replication.needs import Need

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence
    from pathlib import Path

    from p2pmods.builds.projects.follower import Follower
    from p2pmods.builds.projects.go_cache.cache_history import CacheHistory, CacheRecord
    from p2pmods.builds.projects.known.registry import KnownProject, Projects
    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.builds.replication.cache_needs import CacheNeeds
    from p2pmods.go.gomod.module import FileKey, ModuleVersion
    from p2pmods.store.module_cache import ModuleCache
    from p2pmods.store.store import Store

# Seconds between looks at a command that holds up a removal. The interval grows with the time that it has done so.
MIN_RETRY_INTERVAL: Final = 0.2
MAX_RETRY_INTERVAL: Final = 5.0

log = structlog.get_logger()


class CacheRemover:
    """A step in each round of the filler. After `remove`, a change of a `watched` file should cause a round."""

    def __init__(self, projects: Projects, follower: Follower, store: Store, limits: ProjectLimits) -> None:
        self.watched: list[Path] = []
        self._projects = projects
        self._follower = follower
        self._store = store
        self._finder = ListingFinder(projects, limits.directory_timeout)
        self._users = CacheUsers()
        self._obstacles: list[Callable[[], bool]] = []  # each returns whether it still holds up a removal
        self._has_obstacles = trio.Event()
        self._has_stale_upstreams = trio.Event()

    async def run(self, start_round: Callable[[], None]) -> None:
        """Call `start_round` as soon as a removal may have become possible, until canceled."""
        async with open_tasks() as tasks:
            tasks.start_soon(self._await_obstacles, start_round)
            tasks.start_soon(self._read_upstreams, start_round)

    async def _await_obstacles(self, start_round: Callable[[], None]) -> None:
        def have_all_remained(obstacles: Sequence[Callable[[], bool]]) -> bool:
            return all(remains() for remains in obstacles)

        while True:
            await self._has_obstacles.wait()
            self._has_obstacles = trio.Event()
            started = trio.current_time()
            while obstacles := self._obstacles:
                interval = max((trio.current_time() - started) / 30, MIN_RETRY_INTERVAL)
                with trio.move_on_after(min(interval, MAX_RETRY_INTERVAL)):
                    await self._has_obstacles.wait()
                    break  # A round has found new ones.
                if not await trio.to_thread.run_sync(have_all_remained, obstacles, abandon_on_cancel=True):
                    start_round()
                    break

    async def _read_upstreams(self, start_round: Callable[[], None]) -> None:
        """The follower would take many seconds to notice that a working tree has left a branch and its upstream."""
        while True:
            await self._has_stale_upstreams.wait()
            self._has_stale_upstreams = trio.Event()
            await self._follower.check()
            start_round()

    async def remove(self, history: CacheHistory, caches: Sequence[CacheNeeds], *, has_tree_changed: bool) -> None:
        """Remove what may be removed now. Raises OSError if the history cannot be saved, or StoreError."""
        obstacles: list[Callable[[], bool]] = []
        listings = await trio.to_thread.run_sync(self._remove, history, caches, obstacles, abandon_on_cancel=True)
        await trio.to_thread.run_sync(history.save)
        self.watched = listings.watched
        self._obstacles = obstacles
        if obstacles:
            self._has_obstacles.set()
        if has_tree_changed and listings.relies_on_upstream:
            self._has_stale_upstreams.set()

    def _remove(
        self, history: CacheHistory, caches: Sequence[CacheNeeds], obstacles: list[Callable[[], bool]]
    ) -> Listings:
        import_notes(self._store.data, history)
        records = [(cache, record) for cache, record in history.with_additions() if cache.exists()]
        added: set[Need] = set()
        needed = {module for wanted in caches for module in wanted.versions}
        for cache, record in records:
            _forget_lost(cache, record)
            for key, addition in record.added.items():
                if addition.h1 or key.module not in needed:
                    added.add(Need(str(key), addition.h1))
        if not added or self._projects.file.is_held:  # Without the list of projects, any file may be listed.
            return Listings()
        using_git = [project for wanted in caches for project in wanted.projects]
        listings = self._finder.find(added, using_git)
        for cache, record in records:
            unused = self._find_unused(cache, record, listings.listed, needed)
            if unused and (obstacle := self._delete(history, cache, unused, using_git)):
                obstacles.append(obstacle)
        return listings

    def _find_unused(
        self, cache: ModuleCache, record: CacheRecord, listed: set[Need], needed: Collection[ModuleVersion]
    ) -> list[FileKey]:
        """Return the files to delete, and forget those that were never written and are no longer needed."""

        @memoized
        def required() -> set[ModuleVersion]:
            paths = {Need(name).path for name in record.files}
            return set(graph_of(cache, (need.key.module for need in listed if need.path in paths)))

        def is_listed(key: FileKey) -> bool:
            if key.kind is FileKind.INFO:
                return key.module in needed or key.module in required()
            return Need(str(key), record.added[key].h1) in listed

        unused = []
        for key, addition in list(record.added.items()):
            if is_listed(key):
                continue
            if not added_paths(cache, key, addition):
                del record.added[key]
            elif self._has_copy(key, addition.h1):
                unused.append(key)
        contents = [key for key in unused if key.kind is not FileKind.INFO]
        leaving = {key.module for key in contents}
        staying = {key.module for key in record.added if key.kind is FileKind.ZIP and key not in contents}
        infos = [key for key in record.added if key.kind is FileKind.INFO and key.module not in staying]
        return [key for key in infos if key.module in leaving or key in unused] + contents

    def _has_copy(self, key: FileKey, h1: str) -> bool:
        """A hard link is a copy, because it outlives Go's name for the file."""
        if key.kind is FileKind.INFO:
            return self._store.has(key)
        return self._store.kept.sizes([(key, h1)]).get((key, h1)) is not None

    def _delete(
        self, history: CacheHistory, cache: ModuleCache, unused: Sequence[FileKey], projects: Sequence[KnownProject]
    ) -> Callable[[], bool] | None:
        """Delete the `unused` files, or return the obstacle."""

        def is_in_use() -> bool:
            return self._users.is_in_use(cache.directory)

        def is_checking_out() -> bool:
            return self._finder.is_checking_out(projects)

        for obstacle in (is_in_use, is_checking_out, partial(_is_being_deleted, cache)):
            if obstacle():
                return obstacle
        record = history.record(cache)
        present = [key for key in unused if record.added[key].is_at(cache.download / key.url_path)]
        record.prepare_removal(cache, present)
        history.save()  # After a crash, the files must not look as if the user had deleted them.
        for module in {key.module for key in unused}:
            if is_in_use():
                return is_in_use
            _delete_version(cache, record, [key for key in unused if key.module == module])
        return None


def _is_being_deleted(cache: ModuleCache) -> bool:
    """Some programs fail if a file vanishes while they delete its directory. `CacheUsers` finds `go clean`."""
    try:
        with suppress(OSError):
            CacheWriter(cache, lambda: False, may_create=False).prepare_change(cache.download)
    except CacheBeingCleaned:
        return True
    return False


def _delete_version(cache: ModuleCache, record: CacheRecord, keys: Sequence[FileKey]) -> None:
    if any(is_claimed(cache, key, record.added) for key in keys):
        return
    for key in keys:
        try:
            delete_addition(cache, key, record.added[key])
            del record.added[key]
        except OSError as error:  # The next round tries again.
            log.debug("failed to remove from Go's module cache", file=str(key), reason=describe_error(error))


def _forget_lost(cache: ModuleCache, record: CacheRecord) -> None:
    """Forget the additions that are no longer the node's. One that the cache has never had may yet be written."""
    lost = []
    for key, addition in record.added.items():
        is_gone = str(key) in record.files and not added_paths(cache, key, addition)
        if is_gone or is_claimed(cache, key, record.added):
            lost.append(key)
    for key in lost:
        del record.added[key]
