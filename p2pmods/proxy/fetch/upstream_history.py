"""What the upstream has told this node before: its last responses, the tags that it dropped, and who had access.

These are the facts that the rules in `old_answers.py` need. They are worked out from the index and Go's module cache
only after a request has failed, so they survive a restart and cost a successful request almost nothing.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.request_context import FetchPurpose, is_for_guest, working_for
from p2pmods.base.errors import MalformedData, StoreError
from p2pmods.go.gomod.info import parse_info, synthesize_info
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.semver import is_pseudo_version
from p2pmods.go.gomod.version_list import format_list
from p2pmods.proxy.fetch.old_answers import PastAccess
from p2pmods.proxy.fetch.query_keys import LATEST, LIST, request_name
from p2pmods.proxy.ingest.fetch_result import FetchFailed
from p2pmods.sources.upstream.vcs.errors import SOURCE as VCS
from p2pmods.store.trust.evidence import SourceKind
from p2pmods.store.types import SavedResponse

if TYPE_CHECKING:
    from collections.abc import Collection

    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.proxy.fetch.fetcher import Fetcher
    from p2pmods.proxy.fetch.sources import Sources

_DROPPED: Final = "?dropped"  # the key of the tags that have vanished from a list; no query has a question mark

log = structlog.get_logger()


def listed_versions(body: bytes) -> set[str]:
    """Return the versions in a list that is in canonical form."""
    return {line.partition(" ")[0] for line in body.decode().splitlines()}


class UpstreamHistory:
    """Saves the upstream's responses to version lists and queries, and answers questions about the past."""

    def __init__(self, sources: Sources, fetcher: Fetcher, privacy: Privacy) -> None:
        self._store = sources.store
        self._responses = sources.store.upstream_lists
        self._writes = sources.write_behind.deferred_writes
        self._module_cache = sources.local_files.module_cache
        self._local_files = sources.local_files
        self._fetcher = fetcher
        self._privacy = privacy

    async def save(self, path: str, query_key: str, response: SavedResponse, newest: list[str]) -> None:
        """Save a response, now or later. `newest` has the newest version that it names, if any."""
        if is_for_guest():
            return
        try:
            await self._writes.write(
                (path, query_key), response.body, partial(self._write, path, query_key, response, newest)
            )
        except StoreError as error:
            name = request_name(path, query_key)
            log.warning("served a version query but failed to cache the response", of=name, error=str(error))

    def _write(self, path: str, query_key: str, response: SavedResponse, newest: list[str]) -> None:
        """Blocks, for a long time if the module has many versions and its list file is rewritten."""
        if query_key == LIST and (vanished := self._saved_versions(path, LIST) - listed_versions(response.body)):
            dropped = format_list(vanished | self._saved_versions(path, _DROPPED))
            self._responses.save_response(path, _DROPPED, SavedResponse(dropped, response.source))
        self._responses.save_response(path, query_key, response)
        self._store.record_versions(path, newest)

    def _saved_versions(self, path: str, query_key: str) -> set[str]:
        saved = self._responses.load_response(path, query_key)
        return set() if saved is None else listed_versions(saved.body)

    def load(self, path: str, query_key: str) -> bytes | None:
        """Return the upstream's last response to a list or query."""
        if (queued := self._writes.get((path, query_key))) is not None:
            return queued
        try:
            saved = self._responses.load_response(path, query_key)
        except StoreError as error:
            log.warning("failed to read a cached version query", of=request_name(path, query_key), error=str(error))
            return None
        return None if saved is None else saved.body

    async def forget(self, path: str, query_key: str) -> None:
        """Delete the last response for a branch that is gone, so that no outage brings the branch back."""
        if self.load(path, query_key) is not None and not is_for_guest():
            await self._writes.wait_empty()
            with suppress(StoreError):
                await trio.to_thread.run_sync(self._responses.delete_response, path, query_key)

    async def dropped_tags(self, path: str, versions: Collection[str]) -> set[str]:
        """Return those of `versions` that the last list lacks, although they were known before it.

        A tag that has turned up since, here or on a teammate, may be a new one. Raises StoreError.
        """
        unlisted = await trio.to_thread.run_sync(self._unlisted_tags, path, versions)
        if not unlisted:
            return set()
        await self._writes.wait_empty()
        last = self._responses.load_response(path, LIST)
        if last is None:
            return set()
        dropped = set()
        for version in await trio.to_thread.run_sync(self._known_before, path, last, unlisted):
            module = ModuleVersion(path, version)
            if not await self.is_published(module, last.source.id, PastAccess.MODULE, cached_only=True):
                dropped.add(version)
        return dropped

    def _unlisted_tags(self, path: str, versions: Collection[str]) -> list[str]:
        """Return the tags among `versions` that the last list lacks, if there is such a list. Blocks."""
        body = self.load(path, LIST)
        unlisted = set() if body is None else set(versions) - listed_versions(body)
        return [version for version in unlisted if not is_pseudo_version(version)]

    def _known_before(self, path: str, last: SavedResponse, tags: list[str]) -> list[str]:
        """Return those of `tags` that were listed or cached before the `last` list. Blocks."""
        listed_earlier = {*self._saved_versions(path, _DROPPED), self._responses.highest(path)}
        latest = self._responses.load_response(path, LATEST)
        if latest is not None and latest.source.at > last.source.at:
            listed_earlier.discard(parse_info(latest.body).version)
        return [
            tag for tag in tags if tag in listed_earlier or self._had_copy(ModuleVersion(path, tag), last.source.at)
        ]

    def _had_copy(self, module: ModuleVersion, at: float) -> bool:
        """Return whether this machine had a file of the version at the Unix time `at`. Blocks."""
        for kind in FileKind:
            key = FileKey(module, kind)
            if any(file.source.at < at for file in self._local_files.recorded(key)):
                return True
            file = None if self._module_cache is None else self._module_cache.find(key)
            with suppress(OSError):
                if file is not None and file.stat().st_mtime < at:
                    return True
        return False

    async def past_access(self, path: str, source: str) -> PastAccess:
        """Return what `source`, a proxy or version control, has served to this user. Raises StoreError."""
        if is_for_guest():
            return PastAccess.NOTHING
        if source == VCS and self._privacy.counts_as_public(path):
            return PastAccess.NOTHING  # It needed no login. Hosts ask for one once such a repository is gone.
        await self._writes.wait_empty()
        served = await trio.to_thread.run_sync(self._served_paths, path, source)
        if any(f"{path}/".startswith(f"{other}/") for other in served):
            return PastAccess.MODULE
        has_sibling = any(self._takes_same_login(path, other) for other in served)
        return PastAccess.SIBLING if has_sibling else PastAccess.NOTHING

    def _served_paths(self, path: str, source: str) -> list[str]:
        """Return the paths that a proxy has served, or else those that the Git host of `path` has. Blocks."""
        if source != VCS:
            return self._responses.served_paths(source, "")
        host = f"{path.partition('/')[0]}/"
        cloned = [] if self._module_cache is None else self._module_cache.cloned_repositories()
        return [*self._responses.served_paths(source, host), *(other for other in cloned if other.startswith(host))]

    def _takes_same_login(self, path: str, other: str) -> bool:
        """A host also serves public modules, and those of other organizations, to users who have no access here."""
        privacy = self._privacy
        if privacy.owner(path) != privacy.owner(other):
            return False
        return privacy.counts_as_public(path) == privacy.counts_as_public(other)

    async def is_published(
        self,
        module: ModuleVersion,
        source: str,
        access: PastAccess = PastAccess.NOTHING,
        *,
        cached_only: bool = False,
    ) -> bool:
        """Return whether the version was published or imported instead of coming from `source`. Raises StoreError.

        A teammate does not say so, but the `.info` file of a published version names no repository. Some proxies name
        none either, so that is no sign for a module that a proxy has served.
        """
        zips = self._store.rows_for(FileKey(module, FileKind.ZIP))
        is_from_bucket = any(file.source.shown_kind is SourceKind.BUCKET for file in zips)
        if not is_from_bucket and module.version in self._store.imported_versions(module.path, ""):
            return True
        if self._privacy.owner(module.path) is None or (source != VCS and access is PastAccess.MODULE):
            return False
        with suppress(FetchFailed, MalformedData), working_for(FetchPurpose.UNSOLICITED):
            info = parse_info(await self._fetcher.read(module, FileKind.INFO, cached_only=cached_only))
            return info.origin is None and info.known_time != synthesize_info(module).time
        return False
