"""Puts the private modules of this machine's projects into Go's module cache, if `go` gets them from Git.

`go` never requests such a module from the node, so the node's copy would not help a plain `go build` in an outage.

Go's cache has room for one content of each version, and every project shares it. After a tag has moved, the wrong
content fails builds with a checksum mismatch. So a file is added only with the hash that a project's go.sum has, in
the working tree or the fetched upstream of the current branch, and only if none of those disagree about the version.

`go list -m all` also reads the `.info` file of each selected version, which no hash covers and which `go` never
requests again. A placeholder lacks the commit time, so it is the last resort, for a version that the node has added.

In the other direction, the files that `go` has fetched from Git go into the store as soon as they appear, from where
they reach teammates and survive `go clean -modcache`.
"""

from __future__ import annotations

import time
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import structlog
import trio

from p2pmods.base.concurrency.race import Attempt, race
from p2pmods.base.concurrency.request_context import FetchPurpose
from p2pmods.base.concurrency.supervision import stop_if_cancelled
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import P2pmodsError, StoreError, describe_error
from p2pmods.base.system.files import modified_at, open_for_reading, read_regular
from p2pmods.builds.projects.cache_writer import CacheBeingCleaned, CacheWriter
from p2pmods.builds.projects.follower import NOT_RESPONDING
from p2pmods.builds.projects.module_graph import graph_of
from p2pmods.builds.sessions.client_process import is_cleaning_module_cache
from p2pmods.config.off_record import is_off
from p2pmods.config.policy.marks import VersionRefused
from p2pmods.go.gomod.info import MAX_INFO
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.go.gomod.semver import sort_key
from p2pmods.protocol.replication.needs import Need
from p2pmods.proxy.fetch.request import FetchRequest
from p2pmods.store.files.file_proxy import synthesized_info
from p2pmods.store.module_cache import ModuleCache
from p2pmods.store.trust.evidence import Source, SourceKind

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence
    from pathlib import Path

    from p2pmods.builds.projects.direct_files import GoRoutes
    from p2pmods.builds.projects.follower import Follower
    from p2pmods.builds.projects.inventory import Inventory
    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.builds.projects.registry import KnownProject, Projects
    from p2pmods.builds.replication.copier import Copier
    from p2pmods.builds.replication.gate import CopyGate
    from p2pmods.config.privacy import Privacy, PrivacyDecision
    from p2pmods.go.gocmd.settings import GoSettings
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.go.gomod.patterns import Patterns
    from p2pmods.proxy.ingest.ingester import Ingester
    from p2pmods.store.store import Store

_CHUNK_SIZE: Final = 1 << 20  # bytes

log = structlog.get_logger()


@dataclass(slots=True)
class _Version:
    """The go.sum lines of a version that `project` needs, and whether a module graph may select it."""

    project: KnownProject
    needs: set[Need] = field(default_factory=set)
    is_selected: bool = False


@dataclass(slots=True)
class _Contents:
    """The private `versions` that one cache should have, and all that is `listed` by the projects that use it."""

    versions: dict[ModuleVersion, _Version] = field(default_factory=dict)
    listed: set[Need] = field(default_factory=set)

    def include(self, cache: ModuleCache, project: KnownProject, needs: Sequence[Need], no_proxy: Patterns) -> None:
        """Add the `needs` of one go.sum. Blocks."""
        self.listed.update(needs)
        if project.problem or not no_proxy:  # With a problem, the needs include lines that go.sum no longer has.
            return
        direct = {need: need.key.module for need in needs if need.h1 and no_proxy.matches(need.path)}
        for need, module in direct.items():
            version = self.versions.setdefault(module, _Version(project))
            version.needs.add(need)
            version.is_selected |= need.is_zip
        # The graph also has versions that go.sum omits, because no build reads them.
        for path, module in _highest(graph_of(cache, direct.values())).items():
            if no_proxy.matches(path):
                self.versions.setdefault(module, _Version(project)).is_selected = True

    def disputed(self) -> set[ModuleVersion]:
        """Return the versions of which a file is listed with different hashes."""
        hashes: dict[str, str] = {}
        return {need.key.module for need in self.listed if hashes.setdefault(need.name, need.h1) != need.h1}


class _Gap(NamedTuple):
    """The files of one version that only the node has, with their hashes, and those that only `cache` has.

    `needs_info` means that `go list -m all` would request its `info` file.
    """

    cache: ModuleCache
    info: FileKey
    privacy: PrivacyDecision
    to_add: Mapping[FileKey, str]
    to_keep: Sequence[FileKey]
    needs_info: bool


class CacheFiller:
    """A background task that fills the user's `default_cache`, and the caches that projects were built with."""

    def __init__(
        self,
        projects: Projects,
        follower: Follower,
        inventory: Inventory,
        store: Store,
        *,
        copier: Copier | None,
        gate: CopyGate,
        ingester: Ingester,
        privacy: Privacy,
        routes: GoRoutes,
        go_settings: GoSettings,
        default_cache: Path,
        limits: ProjectLimits,
    ) -> None:
        self._projects = projects
        self._follower = follower
        self._inventory = inventory
        self._store = store
        self._copier = copier
        self._gate = gate
        self._ingester = ingester
        self._privacy = privacy
        self._routes = routes
        self._go_settings = go_settings
        self._default_cache = default_cache
        self._limits = limits
        self._asked_at: dict[FileKey, float] = {}  # when the team was asked for each `.info` that is still missing
        self._watched: dict[Path, int] = {}  # the modification time of each directory that has wanted files
        self._downloaded = trio.Event()
        projects.on_git_download.append(self._on_git_download)

    def _on_git_download(self) -> None:
        self._downloaded.set()

    async def run(self) -> None:
        """Fill the caches whenever something has changed, until canceled."""
        state: object = None
        while True:
            with trio.move_on_at(next_tick(self._limits.poll_interval)):
                await self._downloaded.wait()
            if not self._downloaded.is_set() and not await self._have_caches_changed():
                if state == self._state():
                    continue
                events: list[Attempt[object]] = [Attempt(self._gate.wait_idle, 0), Attempt(self._downloaded.wait)]
                await race(events)
            if self._downloaded.is_set():  # Go's cache may have the only copy, so this does not wait for its turn.
                self._downloaded = trio.Event()
                await trio.to_thread.run_sync(self._follower.check_trees)
            state = self._state()
            try:
                await self._fill()
                if await self._have_caches_changed():  # The new go.mod files may require more versions.
                    await self._fill()
            except (StoreError, CacheBeingCleaned):
                state = None  # The next turn tries again.

    def _state(self) -> object:
        review = time.monotonic() // self._limits.reread_interval
        settings = self._go_settings.current()[0], is_off(self._routes.data)
        return self._projects.version, self._inventory.version, settings, review

    async def _have_caches_changed(self) -> bool:
        def compare() -> bool:
            return any(modified_at(directory) != at for directory, at in self._watched.items())

        return bool(self._watched) and await trio.to_thread.run_sync(compare, abandon_on_cancel=True)

    async def _fill(self) -> None:
        """Add the missing files that the node has. Raises StoreError or CacheBeingCleaned."""
        gaps = await trio.to_thread.run_sync(self._find_gaps, abandon_on_cancel=True)
        await self._copy_infos(gaps)
        if any(gap.to_add for gap in gaps):
            await self._follower.check()  # The user may just have cleaned the cache to get rid of an old hash.
            gaps = await trio.to_thread.run_sync(self._find_gaps, abandon_on_cancel=True)
        for gap in gaps:
            try:
                with FetchRequest(gap.info, purpose=FetchPurpose.BACKGROUND, privacy=gap.privacy).applied():
                    await self._add(gap)
                    await self._keep(gap)
            except CacheBeingCleaned:
                raise
            except (OSError, P2pmodsError) as error:  # `projects` and `check` report the files as missing.
                log.debug(
                    "failed to fill Go's module cache", module=str(gap.info.module), reason=describe_error(error)
                )
                if isinstance(error, FileNotFoundError):  # The cache was deleted meanwhile.
                    self._watched[gap.cache.download] = -1

    async def _copy_infos(self, gaps: Iterable[_Gap]) -> None:
        """Ask the team for the missing `.info` files. Often nobody has one, so it is asked only now and then."""
        now = time.monotonic()
        self._asked_at = {key: at for key, at in self._asked_at.items() if now - at < self._limits.reread_interval}
        due = {gap.info for gap in gaps if gap.needs_info and (gap.to_add or gap.info not in self._asked_at)}
        if due and self._copier is not None and self._gate.problem(for_others=False) is None:
            self._asked_at |= dict.fromkeys(due, now)
            await self._copier.copy_own_infos([key.module for key in due])

    def _find_gaps(self) -> list[_Gap]:
        """Blocks."""
        self._watched = {}
        if is_off(self._routes.data):
            return []
        contents: dict[Path, _Contents] = defaultdict(_Contents)
        for project in self._projects.all():
            if project.directory in self._projects.missing or project.problem == NOT_RESPONDING:
                continue
            routes = [self._routes.of(self._routes.repeated(mode)) for mode in project.modes]
            targets = {(route.cache.directory, route.no_proxy) for route in routes}
            # A mode has only the cache of its last command, which may have been an exception.
            targets |= {(self._default_cache, route.no_proxy) for route in routes}
            for directory, no_proxy in targets:
                for needs in {project.listed, project.committed.incoming}:
                    contents[directory].include(ModuleCache(directory), project, needs, no_proxy)
        gaps: list[_Gap] = []
        for directory, wanted in contents.items():
            if wanted.versions and directory.is_absolute():
                gaps += self._gaps_in(ModuleCache(directory), wanted)
        return gaps

    def _gaps_in(self, cache: ModuleCache, wanted: _Contents) -> Iterator[_Gap]:
        disputed = wanted.disputed()
        for module, version in wanted.versions.items():
            files = {need.key: need for need in sorted(version.needs)}
            info = Need(f"{module}.info")
            directory = (cache.download / info.key.url_path).parent
            self._watched.setdefault(directory, modified_at(directory))
            if (unpacked := self._store.savings.count_if_unpacked(FileKey(module, FileKind.ZIP))) is not None:
                self._watched.setdefault(unpacked, modified_at(unpacked))
            kept = self._inventory.find([info, *version.needs])
            privacy = self._privacy.for_project(version.project.settings.private, module.path)
            to_add = {key: need.h1 for key, need in files.items() if need in kept and not cache.has(key)}
            unkept = [need.key for need in (info, *files.values()) if need not in kept]
            to_keep = [key for key in unkept if privacy.is_allowed and self._is_worth_keeping(cache, key)]
            is_absent = bool(files) and not to_add and not any(map(cache.has, files))
            needs_info = version.is_selected and not is_absent and not cache.has(info.key)
            if not (to_add or to_keep or needs_info) or module in disputed:
                continue
            if not any(self._store.refusal(key) or cache.contradicts(key, need.h1) for key, need in files.items()):
                yield _Gap(cache, info.key, privacy, to_add, to_keep, needs_info)

    def _is_worth_keeping(self, cache: ModuleCache, key: FileKey) -> bool:
        """Return whether `cache` has the file, it is no placeholder, and the store has no other content for it."""
        path = cache.find(key)
        if path is None or self._store.has(key):
            return False
        with suppress(OSError):
            return key.kind is not FileKind.INFO or read_regular(path, MAX_INFO) != synthesized_info(key.module)
        return False

    async def _keep(self, gap: _Gap) -> None:
        source = Source(SourceKind.MODULE_CACHE, str(gap.cache.directory), time.time())
        for key in gap.to_keep:
            await self._ingester.ingest_from_module_cache(key, gap.cache.download / key.url_path, source)

    async def _add(self, gap: _Gap) -> None:
        writer = CacheWriter(gap.cache, is_cleaning_module_cache)
        copies = {key: path for key, h1 in gap.to_add.items() if (path := await self._find_copy(key, h1))}
        if gap.needs_info:
            if (stored := await self._store.get(gap.info)) is not None:
                await trio.to_thread.run_sync(writer.add, gap.info, _read(stored.path), None)
            elif copies:
                await trio.to_thread.run_sync(writer.add, gap.info, [synthesized_info(gap.info.module)], None)
        for key, path in copies.items():
            await trio.to_thread.run_sync(writer.add, key, _read(path), gap.to_add[key])
            if key.kind is FileKind.ZIP:
                await trio.to_thread.run_sync(
                    self._store.savings.expect_unpacking, key, gap.cache.unpacked(key.module)
                )

    async def _find_copy(self, key: FileKey, h1: str) -> Path | None:
        with suppress(VersionRefused):
            file = await self._store.get(key)
            if file is None or file.h1 != h1:
                file = await trio.to_thread.run_sync(self._store.pinned.find, key, h1)
            return None if file is None else file.path
        return None


def _highest(modules: Iterable[ModuleVersion]) -> dict[str, ModuleVersion]:
    return {module.path: module for module in sorted(modules, key=lambda module: sort_key(module.version))}


def _read(path: Path) -> Iterator[bytes]:
    with open_for_reading(path) as file:
        for chunk in iter(partial(file.read, _CHUNK_SIZE), b""):
            stop_if_cancelled()
            yield chunk
