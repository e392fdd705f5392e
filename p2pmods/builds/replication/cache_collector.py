"""Stores the private files that `go` has fetched from Git, so that they reach teammates and survive a clean.

After a tag has moved, the store already has other content for the version. The new content is then pinned under its
hash, so that each go.sum gets its own.
"""

from __future__ import annotations

import time
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.request_context import FetchPurpose
from p2pmods.base.errors import P2pmodsError, Refused, describe_error
from p2pmods.base.system.files import modified_at, read_regular
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.builds.projects.go_cache.cache_writer import read_chunks
from p2pmods.builds.projects.go_cache.clone_infos import is_branch_tip, read_infos
from p2pmods.go.gomod.info import MAX_INFO, parse_info
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.go.gomod.version_query import may_move
from p2pmods.proxy.fetch.query_keys import key_of
from p2pmods.proxy.fetch.request import FetchRequest
from p2pmods.store.trust.evidence import Source, SourceKind
from p2pmods.store.trust.file_verification import check_info
from p2pmods.store.types import SavedResponse

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from pathlib import Path

    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.builds.projects.retention.inventory import Inventory
    from p2pmods.builds.projects.review.reviewer import PathReviewer
    from p2pmods.builds.replication.cache_needs import CacheNeeds
    from p2pmods.config.privacy.privacy import Privacy, PrivacyDecision
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.protocol.replication.needs import Need
    from p2pmods.proxy.ingest.ingester import Ingester
    from p2pmods.proxy.ingest.spool import Spool
    from p2pmods.store.module_cache import ModuleCache
    from p2pmods.store.store import Store

MAX_SEARCHED: Final = 20_000  # versions that are remembered as searched for in Go's clones

log = structlog.get_logger()


class CacheCollector:
    """Copies files from Go's module caches into the store. `environ` is the node's."""

    def __init__(
        self,
        store: Store,
        inventory: Inventory,
        ingester: Ingester,
        privacy: Privacy,
        review: PathReviewer,
        environ: Mapping[str, str],
        limits: ProjectLimits,
    ) -> None:
        self._store = store
        self._inventory = inventory
        self._ingester = ingester
        self._privacy = privacy
        self._review = review
        self._environ = environ
        self._limits = limits
        # For each version's go.mod, its modification time and that of the zip when the clones were last searched.
        self._searched: BoundedDict[Path, tuple[int, int]] = BoundedDict(MAX_SEARCHED)

    async def collect(self, wanted: CacheNeeds) -> None:
        """Store the wanted files that only Go's cache has, their commit times and branches. Raises StoreError."""
        cache = wanted.cache
        for need in await trio.to_thread.run_sync(self._find_unkept, wanted, abandon_on_cancel=True):
            with self._storing(wanted, need.key) as source:
                await self._keep(cache, need, source)
        saved, unsaved = await trio.to_thread.run_sync(self._find_undated, wanted, abandon_on_cancel=True)
        for key in saved:
            with self._storing(wanted, key) as source:
                await self._ingester.ingest_from_module_cache(key, cache.download / key.url_path, source)
        infos = await read_infos(cache, unsaved, self._environ, self._limits.read_timeout) if unsaved else {}
        for module, data in infos.items():
            key = FileKey(module, FileKind.INFO)
            with self._storing(wanted, key) as source:
                await self._ingester.ingest_metadata(key, data, source)
        for key, branch in _branch_candidates(wanted):
            with self._storing(wanted, key) as source:
                if self._may_keep(wanted, key):
                    await self._keep_branch(cache, key, branch, source)

    async def _keep_branch(self, cache: ModuleCache, key: FileKey, branch: str, source: Source) -> None:
        """Save the `.info` file as the old answer for `@branch`, if `go` has resolved that query to it."""
        body = await trio.to_thread.run_sync(read_regular, cache.download / key.url_path, MAX_INFO)
        check_info(key, body)
        if await is_branch_tip(cache, parse_info(body), branch, self._environ, self._limits.read_timeout):
            save = self._store.upstream_lists.save_response
            await trio.to_thread.run_sync(save, key.module.path, key_of(branch), SavedResponse(body, source))

    def _decision(self, wanted: CacheNeeds, module: ModuleVersion) -> PrivacyDecision:
        return self._privacy.for_project(wanted.versions[module].private, module.path)

    def _may_keep(self, wanted: CacheNeeds, key: FileKey) -> bool:
        return self._decision(wanted, key.module).is_allowed and self._store.refusal(key) is None

    @contextmanager
    def _storing(self, wanted: CacheNeeds, key: FileKey) -> Iterator[Source]:
        request = FetchRequest(key, purpose=FetchPurpose.BACKGROUND, privacy=self._decision(wanted, key.module))
        try:
            with request.applied():
                yield Source(SourceKind.MODULE_CACHE, str(wanted.cache.directory), time.time())
        except (OSError, P2pmodsError) as error:
            log.debug("failed to keep a file from Go's module cache", file=str(key), reason=describe_error(error))

    def _find_unkept(self, wanted: CacheNeeds) -> list[Need]:
        cache = wanted.cache
        needs = {need for version in wanted.versions.values() for need in version.needs}
        unkept = sorted(needs.difference(self._inventory.find(needs)))
        self._review.update(need.path for need in unkept)
        cached = (need for need in unkept if cache.find(need.key) and not cache.contradicts(need.key, need.h1))
        return [need for need in cached if self._may_keep(wanted, need.key)]

    def _find_undated(self, wanted: CacheNeeds) -> tuple[list[FileKey], list[ModuleVersion]]:
        """Return the missing `.info` files that `go` has saved, and the versions to search for in its clones."""
        cache = wanted.cache
        saved, unsaved = [], []
        for module in wanted.versions:
            info = FileKey(module, FileKind.INFO)
            if self._store.has(info) or not self._may_keep(wanted, info):
                continue
            if cache.find(info) is not None:
                saved.append(info)
            elif (mod := cache.find(FileKey(module, FileKind.MOD))) is not None:
                fetched_at = modified_at(mod), modified_at(mod.with_suffix(".zip"))
                if self._searched.get(mod) != fetched_at:
                    self._searched[mod] = fetched_at
                    unsaved.append(module)
        return saved, unsaved

    async def _keep(self, cache: ModuleCache, need: Need, source: Source) -> None:
        key = need.key
        path = cache.download / key.url_path
        if not self._store.has(key):
            with suppress(Refused):  # A manifest may list the content from before the tag was moved.
                await self._ingester.ingest_from_module_cache(key, path, source)
        if not await trio.to_thread.run_sync(self._inventory.find, [need]):
            await self._pin(need, path, source)
        if await trio.to_thread.run_sync(self._store.kept.has_several_contents, key.module):
            info = FileKey(key.module, FileKind.INFO)
            await trio.to_thread.run_sync(self._store.drop_info, info, "its tag has moved")

    async def _pin(self, need: Need, path: Path, source: Source) -> None:
        if self._store.low_space_message() is not None:
            return
        spool = self._ingester.spool()
        try:
            await trio.to_thread.run_sync(_copy, path, spool)
            await self._ingester.ingest_pinned(need.key, spool.content(), source, need.h1)
        except BaseException:
            spool.discard()
            raise


def _branch_candidates(wanted: CacheNeeds) -> Iterator[tuple[FileKey, str]]:
    """Yield the `.info` file of each version that a command may have requested by a branch, with that branch."""
    for target in wanted.targets:
        package, _, query = target.partition("@")
        if query and may_move(query):
            for module, version in wanted.versions.items():
                if version.is_selected and f"{package}/".startswith(f"{module.path}/"):
                    yield FileKey(module, FileKind.INFO), query


def _copy(path: Path, spool: Spool) -> None:
    for chunk in read_chunks(path):
        spool.write(chunk)
