"""Puts the private modules of this machine's projects into Go's module cache, if `go` gets them from Git.

`go` never requests such a module from the node, so the node's copy would not help a plain `go build` in an outage.

Go's cache has room for one content of each version, and every project shares it. After a tag has moved, the wrong
content fails builds with a checksum mismatch. So a file is added only with the hash that a project's go.sum has, in
the working tree or the fetched upstream of the current branch, and only if none of those disagree about the version.

In the other direction, the files that `go` has fetched from Git go into the store as soon as they appear, from where
they reach teammates and survive `go clean -modcache`.
"""

from __future__ import annotations

import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import structlog
import trio

from p2pmods.base.concurrency.request_context import FetchPurpose
from p2pmods.base.concurrency.supervision import stop_if_cancelled
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import P2pmodsError, StoreError, describe_error
from p2pmods.base.system.files import modified_at, open_for_reading, read_regular
from p2pmods.builds.projects.cache_writer import CacheBeingCleaned, CacheWriter, is_discarded
from p2pmods.builds.sessions.client_process import is_cleaning_module_cache
from p2pmods.config.off_record import is_off
from p2pmods.config.policy.marks import VersionRefused
from p2pmods.go.gomod.info import MAX_INFO
from p2pmods.go.gomod.module import FileKey, FileKind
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
    from p2pmods.config.privacy import Privacy, PrivacyDecision
    from p2pmods.go.gocmd.settings import GoSettings
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.proxy.ingest.ingester import Ingester
    from p2pmods.store.store import Store

_CHUNK_SIZE: Final = 1 << 20  # bytes

log = structlog.get_logger()


class _Gap(NamedTuple):
    """The files of one version that only the node has, with their hashes, and those that only `cache` has."""

    cache: ModuleCache
    info: FileKey
    privacy: PrivacyDecision
    to_add: Mapping[FileKey, str]
    to_keep: Sequence[FileKey]


class CacheFiller:
    """A background task that fills the user's `default_cache`, and the caches that projects were built with."""

    def __init__(
        self,
        projects: Projects,
        follower: Follower,
        inventory: Inventory,
        store: Store,
        *,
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
        self._ingester = ingester
        self._privacy = privacy
        self._routes = routes
        self._go_settings = go_settings
        self._default_cache = default_cache
        self._limits = limits
        self._watched: dict[Path, int] = {}  # the modification time of each directory that has wanted files

    async def run(self) -> None:
        """Fill the caches whenever something has changed, until canceled."""
        state: object = None
        while True:
            await trio.sleep_until(next_tick(self._limits.poll_interval))
            current = self._state()
            if current != state or await self._have_caches_changed():
                state = None
                with suppress(StoreError, CacheBeingCleaned):  # The next turn tries again.
                    await self.fill()
                    state = current

    def _state(self) -> object:
        review = time.monotonic() // self._limits.reread_interval
        settings = self._go_settings.current()[0], is_off(self._routes.data)
        return self._projects.version, self._inventory.version, settings, review

    async def _have_caches_changed(self) -> bool:
        def compare() -> bool:
            return any(modified_at(directory) != at for directory, at in self._watched.items())

        return bool(self._watched) and await trio.to_thread.run_sync(compare, abandon_on_cancel=True)

    async def fill(self) -> None:
        """Add the missing files that the node has. Raises StoreError or CacheBeingCleaned."""
        if not await trio.to_thread.run_sync(self._find_gaps, abandon_on_cancel=True):
            return
        await self._follower.check()  # The user may just have cleaned the cache to get rid of an old hash.
        for gap in await trio.to_thread.run_sync(self._find_gaps, abandon_on_cancel=True):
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

    def _find_gaps(self) -> list[_Gap]:
        """Blocks."""
        self._watched = {}
        if is_off(self._routes.data):
            return []
        pinned: dict[Path, set[Need]] = {}
        wanted: dict[Path, dict[Need, KnownProject]] = {}
        for project in self._projects.all():
            if project.directory in self._projects.missing:
                continue
            needs = [need for need in (*project.listed, *project.committed.incoming) if need.h1]
            for route in map(self._routes.of, project.modes):
                # The needs of a project that has a problem include lines that go.sum no longer has.
                candidates = needs if route.no_proxy and not project.problem else []
                direct = [need for need in candidates if route.no_proxy.matches(need.path)]
                # A mode has only the cache of its last command, which may have been an exception.
                for directory in {route.cache.directory, self._default_cache}:
                    pinned.setdefault(directory, set()).update(needs)
                    wanted.setdefault(directory, {}).update(dict.fromkeys(direct, project))
        gaps: list[_Gap] = []
        for directory, files in wanted.items():
            if not files or not directory.is_absolute():
                continue
            if directory == self._default_cache or not is_discarded(directory):
                gaps += self._gaps_in(ModuleCache(directory), files, _disputed(pinned[directory]))
        return gaps

    def _gaps_in(
        self, cache: ModuleCache, needs: Mapping[Need, KnownProject], disputed: set[ModuleVersion]
    ) -> Iterator[_Gap]:
        versions: dict[ModuleVersion, dict[FileKey, Need]] = {}
        for need in sorted(needs):
            versions.setdefault(need.key.module, {})[need.key] = need
        infos = {module: Need(f"{module}.info") for module in versions}
        kept = self._inventory.find([*needs, *infos.values()])
        for module, files in versions.items():
            info = infos[module].key
            directory = (cache.download / info.url_path).parent
            self._watched.setdefault(directory, modified_at(directory))
            project = needs[next(iter(files.values()))]
            privacy = self._privacy.for_project(project.settings.private, module.path)
            to_add = {key: need.h1 for key, need in files.items() if need in kept and not cache.has(key)}
            is_usable = bool(to_add) or any(map(cache.has, files))
            if not cache.has(info) and is_usable:
                to_add = {info: "", **to_add}
            unkept = [need.key for need in (infos[module], *files.values()) if need not in kept]
            to_keep = [key for key in unkept if privacy.is_allowed and self._is_worth_keeping(cache, key)]
            if not (to_add or to_keep) or module in disputed or any(map(self._store.refusal, files)):
                continue
            if not any(cache.contradicts(key, need.h1) for key, need in files.items()):
                yield _Gap(cache, info, privacy, to_add, to_keep)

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
        for key, h1 in gap.to_add.items():
            if key.kind is FileKind.INFO:
                await trio.to_thread.run_sync(writer.add, key, await self._info(key), None)
            elif (path := await self._find_copy(key, h1)) is not None:
                await trio.to_thread.run_sync(writer.add, key, _read(path), h1)

    async def _info(self, key: FileKey) -> Iterable[bytes]:
        stored = await self._store.get(key)
        return [synthesized_info(key.module)] if stored is None else _read(stored.path)

    async def _find_copy(self, key: FileKey, h1: str) -> Path | None:
        with suppress(VersionRefused):
            file = await self._store.get(key)
            if file is None or file.h1 != h1:
                file = await trio.to_thread.run_sync(self._store.pinned.find, key, h1)
            return None if file is None else file.path
        return None


def _disputed(needs: Iterable[Need]) -> set[ModuleVersion]:
    """Return the versions of which a file is listed with different hashes."""
    hashes: dict[str, str] = {}
    return {need.key.module for need in needs if hashes.setdefault(need.name, need.h1) != need.h1}


def _read(path: Path) -> Iterator[bytes]:
    with open_for_reading(path) as file:
        for chunk in iter(partial(file.read, _CHUNK_SIZE), b""):
            stop_if_cancelled()
            yield chunk
