"""Answers `@v/list`, `@latest` and version queries such as a branch name.

These responses can change, so the node requests them from the upstream every time, as `go` does, and a tag that was
just pushed shows up at once. Versions that were imported or published here are added, because their origin may no
longer have them. A command that asks for the newest version gets an old answer only if the request has failed, or if
the host has been silent for SILENCE_TIMEOUT, and if the rules in `old_answers.py` allow it.

Offline, the node lists every version that it knows of: those of the last response, and those that it, its optional
sources or its neighbors (the peers that it asks directly) have. A shortened list would make `go get x@latest`
downgrade silently, and an error would stop `go run x@v1.0.0`, which reads the newest version's go.mod to check for
deprecation. If the newest version's zip is missing, it is the request for that file that fails, with an error that
names the newest available version.

Lists and `@latest` include only the versions that may be used (see `Marks.unlisted`) and that are old enough for the
`cooldown` setting. If the rules leave no version, the request is refused, so that `go` shows the reason and does not
try the next proxy. That happens only for a path that has versions, because `go` also requests the lists of paths that
turn out to be packages, and a refusal of those would end its search.
"""

from __future__ import annotations

import math
import os
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.request_context import fail_fast, is_for_guest
from p2pmods.base.concurrency.singleflight import ModuleSingleflight, gather
from p2pmods.base.errors import (
    FailureVerdict,
    InvalidPath,
    InvalidVersion,
    MalformedData,
    NotFound,
    Refused,
    SourceError,
    StoreChanged,
    StoreError,
    Unavailable,
    ZipRefused,
)
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.config.policy.marks import Mark, MarkState
from p2pmods.go.gocmd.upgrades import NO_UPGRADES, Upgrades
from p2pmods.go.gomod.info import info_for_go, parse_info
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.paths import module_path_prefixes
from p2pmods.go.gomod.semver import is_pseudo_version
from p2pmods.go.gomod.version_list import format_list, latest_of_sorted, parse_list, sort_versions
from p2pmods.go.gomod.version_list import latest as latest_of
from p2pmods.go.gomod.version_query import is_list_query, may_move, names_version, resolve_latest, resolve_query
from p2pmods.go.gomod.zipdirectory import read_directory
from p2pmods.proxy.fetch.abandoned_queries import AbandonedQueries
from p2pmods.proxy.fetch.cache_contents import listed_kind
from p2pmods.proxy.fetch.old_answers import (
    AccessLost,
    OldAnswer,
    PastAccess,
    is_unresolved_branch,
    objection_to,
    with_newest_version,
)
from p2pmods.proxy.fetch.query_keys import LATEST, LIST, key_of, query_of, request_name
from p2pmods.proxy.fetch.request import FetchRequest
from p2pmods.proxy.fetch.upstream_history import UpstreamHistory, listed_versions
from p2pmods.proxy.fetch.version_cooldown import AllTooYoung, Cooldown
from p2pmods.proxy.fetch.withdrawals import refused_failure
from p2pmods.proxy.ingest.fetch_result import CachedOnlyMiss, FetchFailed, FetchResult, failure_verdict
from p2pmods.sources.upstream.errors import AccessDenied, InvalidRevision, LeftToGo, Unresponsive
from p2pmods.sources.upstream.net.circuit_breaker import MAX_SILENCE_TIMEOUT, SILENCE_TIMEOUT
from p2pmods.sources.upstream.prefix_search import (
    MAX_DEPTH,
    is_redundant_probe,
    needs_newest,
    seems_to_check_deprecation,
    unless_redundant,
)
from p2pmods.store.datadir import fs
from p2pmods.store.trust.evidence import SourceKind
from p2pmods.store.types import SavedResponse

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.proxy.fetch.fetcher import Fetcher
    from p2pmods.proxy.fetch.recent_failures import RecentFailures
    from p2pmods.proxy.fetch.sources import Sources
    from p2pmods.store.trust.evidence import Source

    UpstreamQuery = Callable[[], Awaitable[tuple[bytes, Source]]]

# The size in bytes of the largest response that is parsed without a thread, which takes tens of milliseconds.
MAX_INLINE_PARSE_SIZE: Final = 4 << 10
# Seconds that an unresponsive upstream gets for each step of a request whose answer does not decide a version.
# Connecting over a satellite link takes three.
UNRESPONSIVE_TIMEOUT: Final = 3.2
MAX_REMEMBERED_LISTS: Final = 4096  # modules


@dataclass(frozen=True, slots=True)
class VersionResponse:
    """The response to a version list or query, and its source.

    If the cooldown hides the module's newest version, `withheld` names it and says until when. If the go.mod of the
    newest version is unavailable, `readable` is the response that ends at the newest version that has one.
    """

    body: bytes
    source: SourceKind
    withheld: str = ""
    readable: bytes | None = None
    old: OldAnswer | None = None  # set if the command may have missed a newer version


@dataclass(frozen=True, slots=True)
class _Known:
    """The versions of one module that are known to exist."""

    versions: Collection[str]
    # The latest of `versions`.
    newest: str | None
    # Those of `versions` of which a file is available: the `listed_kind`, or one that a local build has pinned.
    available: Collection[str]
    # Those of `available` whose `listed_kind` any client can get.
    readable: Collection[str]
    # The versions that may not be used, which all other fields leave out.
    denied: dict[str, Mark]

    def only(self, versions: set[str]) -> _Known:
        """Return this with only `versions`. Blocks if they are many."""
        available = versions.intersection(self.available)
        return _Known(versions, latest_of(versions), available, versions.intersection(self.readable), self.denied)

    def up_to_readable(self) -> list[str]:
        """Return the versions that are not later than the latest readable one. Blocks if they are many."""
        best = latest_of(self.readable)
        return [version for version in self.versions if best is not None and latest_of([version, best]) == best]


class VersionLists:
    """Answers the requests of the module proxy protocol that do not name an exact version."""

    def __init__(
        self,
        sources: Sources,
        fetcher: Fetcher,
        failures: RecentFailures,
        cooldown: Cooldown,
        privacy: Privacy,
    ) -> None:
        self._store = sources.store
        self._upstream = sources.upstream
        self._peers = sources.peers
        self._optional = sources.optional
        self._ingester = sources.ingester
        self._write_behind = sources.write_behind
        self._writes = sources.write_behind.deferred_writes
        self._record_fetch = sources.prover.record_fetch
        self._local_files = sources.local_files
        self._fetcher = fetcher
        self._failures = failures
        self._cooldown = cooldown
        self._privacy = privacy
        self.history = UpstreamHistory(sources, fetcher, privacy)
        # For each module whose versions were last listed without the upstream, the newest of them.
        self._newest_listed: BoundedDict[str, str] = BoundedDict(MAX_REMEMBERED_LISTS)
        self._remote_lists: ModuleSingleflight[list[str]] = ModuleSingleflight(sources.nursery, StoreError)
        self._abandoned = AbandonedQueries(sources.upstream.reachability, privacy, sources.nursery)
        self._singleflight: ModuleSingleflight[VersionResponse | None] = ModuleSingleflight(
            sources.nursery, (FetchFailed, StoreError)
        )

    async def versions(
        self, path: str, *, cached_only: bool = False, upgrades: Upgrades | None = NO_UPGRADES
    ) -> VersionResponse:
        """Answer `@v/list`. An old answer is refused if it could turn the client's `upgrades` into downgrades.

        Raises FetchFailed, and StoreError if the index is unavailable and the upstream has no answer.
        """
        try:
            return await self._list(path, cached_only=cached_only, upgrades=upgrades)
        except FetchFailed as failure:
            is_not_found = failure.verdict is FailureVerdict.NOT_FOUND and not isinstance(failure, AllTooYoung)
            if is_not_found and not cached_only and self._cooldown.covers(path):
                await self._check_parent_cooldown(path, failure)
            raise

    async def current_versions(self, path: str) -> VersionResponse | None:
        """Answer `@v/list` only if the upstream responds promptly. Raises StoreError."""
        with suppress(SourceError, MalformedData, FetchFailed):
            return await self._from_upstream(path, LIST, partial(self._upstream.fetch_list, path), 0.0)
        return None

    async def _list(
        self, path: str, *, cached_only: bool = False, upgrades: Upgrades | None = NO_UPGRADES
    ) -> VersionResponse:
        return await self._get(
            path, LIST, partial(self._upstream.fetch_list, path), upgrades, cached_only=cached_only
        )

    async def _check_parent_cooldown(self, path: str, failure: FetchFailed) -> None:
        """Raise AllTooYoung if `path` seems to be a package in a module that the cooldown hides.

        `go` requests a list for every prefix of an import path in parallel, but shows only the error for the longest.
        """
        for parent in module_path_prefixes(path):
            try:
                await self._list(parent)
            except AllTooYoung as above:
                raise AllTooYoung(failure.name, failure.verdict, failure.tried, above.summary, above.advice) from None
            except FetchFailed:
                continue
            return

    async def query(
        self,
        path: str,
        query: str | None,
        *,
        cached_only: bool = False,
        for_go: bool = False,
        upgrades: Upgrades | None = NO_UPGRADES,
    ) -> VersionResponse:
        """Answer `@v/<query>.info`, or `@latest` if `query` is None. Raises the same errors as `versions`."""
        if query is None:
            request = partial(self._upstream.fetch_latest, path, for_go=for_go)
            return await self._get(path, LATEST, request, upgrades, cached_only=cached_only)
        request = partial(self._upstream.fetch_query, path, query)
        return await self._get(path, key_of(query), request, upgrades, cached_only=cached_only)

    async def is_package(self, path: str, query: str | None, *, cached_only: bool) -> bool:
        """Return whether `path` is a directory in an available module, and so is not a module itself.

        The enclosing modules are checked at the version that `query` names, or at their newest if it is None. This
        matters because `go` requests a module for every prefix of an import path, and any failure other than "not
        found" ends its search. Raises OSError, StoreError and ZipRefused.
        """
        parents = await trio.to_thread.run_sync(lambda: list(module_path_prefixes(path))[-MAX_DEPTH:])
        await self._write_behind.wait_committed(parents)
        for parent in parents:
            cached = await trio.to_thread.run_sync(self._local_files.complete_versions, parent)
            if await self._has_directory(parent, self._choose(parent, query, cached), path, cached_only=True):
                return True
        if cached_only:
            return False
        if not self._privacy.may_tell_peers(path):  # Its prefixes would reveal a part of it.
            parents = [parent for parent in parents if not self._privacy.may_tell_peers(parent)]
        known = await gather({parent: partial(self._find_known_for, parent, query) for parent in parents})
        for parent in parents:  # The innermost comes first, so that the search does not wait for another one's zip.
            if await self._is_in_known_module(parent, known[parent], query, path):
                return True
        return False

    async def find_copy(self, import_path: str, query: str | None, is_local: bool) -> str | None:
        """Return the path of the available module that provides `import_path` at `query`, or None."""
        with suppress(OSError, StoreError, ZipRefused):
            # A teammate that has just gone offline delays a query by seconds.
            for cached_only in (True,) if is_local else (True, False):
                if await self._is_available(import_path, query, cached_only=cached_only):
                    return import_path
                if await self.is_package(import_path, query, cached_only=cached_only):
                    for parent in module_path_prefixes(import_path):
                        if await self._is_available(parent, query, cached_only=cached_only):
                            return parent
        return None

    async def _is_available(self, path: str, query: str | None, *, cached_only: bool) -> bool:
        """Return whether this machine or another has the version of `path` that `query` names, or any version."""
        if self._choose(path, query, (await self._find_known(path, ())).available) is not None:
            return True
        if cached_only:
            return False
        return self._choose(path, query, (await self._find_known_for(path, query)).available) is not None

    async def _find_known_for(self, path: str, query: str | None) -> _Known:
        """Return the known versions, after asking other machines for the one that `query` names, or for all."""
        wanted = None if query is None else self._wanted(path, key_of(query))
        return await self._find_known(path, await self._remote_versions(path, wanted))

    async def _is_in_known_module(self, parent: str, known: _Known, query: str | None, path: str) -> bool:
        """Check the zip of `parent` that `go` downloads in the same search, so the node transfers nothing extra."""
        version = self._choose(parent, query, known.versions) if known.available else None
        is_found = await self._has_directory(parent, version, path, cached_only=False)
        if is_found is None and version is not None and query is None:
            # If `go` does want this version, it should show the error for the zip, which names an available one.
            return await self._newest_complete(parent) is not None
        return bool(is_found)

    async def _has_directory(self, parent: str, version: str | None, path: str, *, cached_only: bool) -> bool | None:
        """Return whether that version of `parent` has a directory for `path`, or None if its zip is unavailable."""
        if version is None:
            return None
        key = FileKey(ModuleVersion(parent, version), FileKind.ZIP)
        if (copy := await trio.to_thread.run_sync(self._store.signed_copy, key)) is not None:
            with suppress(StoreChanged):  # The request of `go` for this zip moves it into the store.
                return await trio.to_thread.run_sync(_has_directory, self._ingester.from_store(copy), path)
        try:
            result = await self._fetcher.get(FetchRequest(key, cached_only=cached_only))
        except FetchFailed:
            return None
        return await trio.to_thread.run_sync(_has_directory, result, path)

    async def explain_missing(self, key: FileKey, failure: FetchFailed) -> FetchFailed:
        """Name the newest available version in `failure`, if the file is of the newest version in an offline list."""
        path, version = key.module.path, key.module.version
        if self._newest_listed.get(path) != version or failure.summary or failure.verdict is FailureVerdict.REFUSED:
            return failure
        with suppress(StoreError):
            if (newest := await self._newest_complete(path)) not in (None, version):
                summary = f"the latest known version, {version}, is not cached (the latest cached is {newest})"
                advice = f"to use the cached version, run `go get {path}@{newest}`"
                failure = FetchFailed(failure.name, failure.verdict, failure.tried, summary, advice)
                self._failures.add(failure)
        return failure

    async def _newest_complete(self, path: str) -> str | None:
        """Return the newest version that may be used and whose zip is available. Raises StoreError."""
        return latest_of(await self._complete_versions(path))

    async def _complete_versions(self, path: str) -> set[str]:
        versions = {
            *await trio.to_thread.run_sync(self._local_files.complete_versions, path),
            *await self._remote_versions(path, kind=FileKind.ZIP),
        }
        known = await self._without_dropped(path, await self._find_known(path, versions))
        return versions.intersection(known.versions)

    async def _get(
        self, path: str, query_key: str, request: UpstreamQuery, upgrades: Upgrades | None, *, cached_only: bool
    ) -> VersionResponse:
        if cached_only:
            return await self._from_cache(path, query_key, [CachedOnlyMiss()], peer_versions=None)
        is_decisive = _decides_version(query_key)
        answer = partial(self._answer, path, query_key, request, is_decisive=is_decisive)
        timeout = SILENCE_TIMEOUT if is_decisive else UNRESPONSIVE_TIMEOUT
        response = await self._singleflight.get(path, (path, query_key, timeout), partial(answer, timeout))
        if response is not None and response.old is not None and is_decisive:
            may_reply = isinstance(response.old.cause, Unresponsive)
            if may_reply and objection_to(response.old, upgrades) is not None:
                response = response if await is_redundant_probe(path) else None
        if response is None:  # Each client gets an attempt of its own, with the time that `go` would give it.
            response = await answer(math.inf)
            assert response is not None
        if (old := response.old) is None:
            return response
        is_excused = isinstance(old.cause, AccessDenied) and await seems_to_check_deprecation()
        if is_excused or not _decides_version(query_key):
            return replace(response, body=response.readable or response.body, old=None)
        if not is_decisive:  # The command's other requests have since shown that it is searching for a module.
            return await self._get(path, query_key, request, upgrades, cached_only=False)
        await self._check_old(old, upgrades)
        return replace(response, old=None) if old.has_no_origin else response

    async def _check_old(self, old: OldAnswer, upgrades: Upgrades | None) -> None:
        """Raise FetchFailed if the client may not have the old answer."""
        objection = objection_to(old, upgrades)
        if objection is None and (without_zip := objection_to(old, upgrades, is_complete=False)) is not None:
            # Finding the zip takes a request to peers, so it is looked for only if it makes a difference.
            objection = None if await self._newest_complete(old.path) == old.version else without_zip
        if isinstance(objection, AccessLost):
            self._failures.add(objection)
        if objection is not None:
            raise objection
        if isinstance(old.cause, Refused):  # The client cannot tell that the refusal may hide newer versions.
            self._failures.count(
                FetchFailed(request_name(old.path, old.query_key), FailureVerdict.REFUSED, [old.cause])
            )

    async def _answer(
        self, path: str, query_key: str, request: UpstreamQuery, timeout: float, *, is_decisive: bool
    ) -> VersionResponse | None:
        """Answer from the upstream, or else from the cache. Return None if only a longer wait can help."""
        cause: SourceError
        try:
            return await self._from_upstream(path, query_key, request, timeout)
        except MalformedData as error:
            cause = Unavailable("upstream", str(error))
        except SourceError as error:
            cause = error.with_traceback(None)
        if isinstance(cause, InvalidRevision) and is_decisive and query_key not in (LIST, LATEST):
            await self.history.forget(path, query_key)
        try:
            response = await self._fall_back(path, query_key, cause, is_decisive=is_decisive)
        except FetchFailed as failure:
            if isinstance(cause, AccessDenied) and is_decisive and not failure.policy:
                await self._check_access(path, query_key, cause)
            if not isinstance(cause, Unresponsive) or timeout == math.inf or await is_redundant_probe(path):
                raise await self._suggest_version(path, query_key, failure) from None
            return None
        if isinstance(cause, Unresponsive) and cause.host and timeout >= SILENCE_TIMEOUT:
            repeat = partial(self._from_upstream, path, query_key, request, MAX_SILENCE_TIMEOUT)
            self._abandoned.finish(path, query_key, cause.host, repeat)
        version = await self._selected_version(path, query_key, response.body)
        if version is None:  # After an empty list, `go` requests `@latest`.
            return response
        if not is_decisive:  # No rule applies, so the other facts are not needed.
            return replace(response, old=OldAnswer(path, query_key, cause, version, version))
        return replace(response, old=await self._describe_old(path, query_key, cause, version))

    async def _suggest_version(self, path: str, query_key: str, failure: FetchFailed) -> FetchFailed:
        if not is_unresolved_branch(query_key, failure) or self._privacy.counts_as_public(path):
            return failure
        available = await trio.to_thread.run_sync(sort_versions, await self._complete_versions(path))
        return with_newest_version(failure, path, available)

    async def _check_access(self, path: str, query_key: str, cause: AccessDenied) -> None:
        """Raise AccessLost if that explains the failure of a request to which there is no old answer."""
        known = await self._without_dropped(path, await self._find_known(path, ()))
        if known.newest is not None:
            objection = objection_to(await self._describe_old(path, query_key, cause, known.newest), NO_UPGRADES)
            if isinstance(objection, AccessLost):
                raise objection

    async def _selected_version(self, path: str, query_key: str, body: bytes) -> str | None:
        """Return the version that `go` takes from a response, or None for an empty list."""
        if query_key != LIST:
            return parse_info(body).version
        if len(body) <= MAX_INLINE_PARSE_SIZE:
            with suppress(MalformedData, FetchFailed):  # The newest version may be retracted.
                return await resolve_latest(path, body, self._read_cached_mod)
        return await trio.to_thread.run_sync(lambda: latest_of(listed_versions(body)))

    async def _read_cached_mod(self, module: ModuleVersion) -> bytes:
        return await self._fetcher.read(module, FileKind.MOD, cached_only=True)

    async def _describe_old(self, path: str, query_key: str, cause: SourceError, version: str) -> OldAnswer:
        """Collect the facts for `objection_to`."""
        cached = (await trio.to_thread.run_sync(self._collect_known, path, None)).available
        highest = (await trio.to_thread.run_sync(sort_versions, [version, *cached]))[-1]
        is_dropped = bool(await self.history.dropped_tags(path, [version]))
        old = OldAnswer(path, query_key, cause, version, highest, is_dropped)
        if not isinstance(cause, (AccessDenied, LeftToGo, NotFound)):
            return old
        module = ModuleVersion(path, version)
        if isinstance(cause, NotFound) and not await self.history.is_published(module, cause.source):
            return old  # Its past access does not matter, and looking that up waits for the disk.
        access = await self.history.past_access(path, cause.source)
        if access is PastAccess.NOTHING and isinstance(cause, AccessDenied):
            return old
        is_published = await self.history.is_published(module, cause.source, access)
        return replace(old, past_access=access, is_published=is_published)

    async def _from_upstream(
        self, path: str, query_key: str, request: UpstreamQuery, timeout: float
    ) -> VersionResponse:
        """Request a list or query and save the response. Raises SourceError, MalformedData and FetchFailed."""
        with fail_fast(timeout):
            body, source = await request()
        checked, newest = await _parse(path, query_key, body)
        self._record_fetch()
        self._newest_listed.pop(path, None)
        allowed = await self._apply_rules(path, query_key, await self._add_imported(path, query_key, checked))
        if allowed is not checked:
            _, newest = await _parse(path, query_key, allowed)
        shown, withheld = await self._apply_cooldown(path, query_key, allowed), ""
        if shown is not allowed:
            highest = newest
            _, newest = await _parse(path, query_key, shown)
            if highest != newest:
                withheld = await self._cooldown.describe(ModuleVersion(path, highest[0]))
        if not source.is_unconfirmed:
            await self.history.save(path, query_key, SavedResponse(checked, source), newest)
        return VersionResponse(shown, source.kind, withheld)

    def _highest_listed(self, path: str) -> list[str]:
        """Return versions that include the highest one that the upstream has ever listed. Blocks."""
        queued = [(key, body) for key in (LIST, LATEST) if (body := self._writes.get((path, key)))]
        unsaved = [version for key, body in queued for version in _canonicalize(path, key, body)[1]]
        return [*unsaved, *filter(None, [self._store.upstream_lists.highest(path)])]

    async def _fall_back(
        self, path: str, query_key: str, cause: SourceError, *, is_decisive: bool
    ) -> VersionResponse:
        """Answer after the upstream has failed, from the versions that this node and its neighbors have cached.

        If there are none, and only this request has failed, use the upstream's last response. Raises FetchFailed.
        """
        tried = [cause]
        is_outage = isinstance(cause, Unavailable)
        try:
            ask_peers = partial(self._remote_versions, path, self._wanted(path, query_key), is_outage=is_outage)
            peer_versions = await unless_redundant(path, ask_peers, list[str])
            return await self._from_cache(
                path, query_key, tried, peer_versions=peer_versions, is_decisive=is_decisive
            )
        except FetchFailed as failure:
            is_isolated = is_outage and not isinstance(cause, Unresponsive) and not self._upstream.state.is_down
            if not is_isolated or (saved := self.history.load(path, query_key)) is None:
                self._failures.add(failure)
                raise
            allowed = await self._apply_rules(path, query_key, await self._add_imported(path, query_key, saved))
            return VersionResponse(await self._apply_cooldown(path, query_key, allowed), SourceKind.STORE)

    async def _add_imported(self, path: str, query_key: str, body: bytes) -> bytes:
        """Return the upstream's response as it would be if the upstream had the imported versions too."""
        if query_key not in (LIST, LATEST) or is_for_guest():
            return body
        try:
            imported = self._store.imported_versions(path, [source.url for source in self._optional])
        except StoreError:  # `_save` reports it.
            return body
        if imported and query_key == LIST:
            return await trio.to_thread.run_sync(_add_tags, body, imported)
        if imported and latest_of([*imported, version := parse_info(body).version]) != version:
            with suppress(MalformedData, FetchFailed):  # The list decides, because a version may be retracted.
                return await self._latest_listed(path)
        return body

    async def _latest_listed(self, path: str) -> bytes:
        """Return the `.info` of the version that `go` would choose from the list. Raises MalformedData if none."""
        newest = await resolve_latest(path, (await self._list(path)).body, self._cooldown.read_mod)
        return await self._fetcher.read(ModuleVersion(path, newest), FileKind.INFO)

    async def _remote_versions(
        self, path: str, query: str | None = None, *, kind: FileKind | None = None, is_outage: bool = True
    ) -> list[str]:
        """Return the versions whose `kind` of file, by default the `listed_kind`, neighbors or optional sources have.

        If `query` is given, versions that it does not name may be missing. Teammates are asked for a private module
        even without an outage, because an origin may answer "not found" when credentials are missing.
        """
        kind = kind or listed_kind(path)

        async def collect() -> list[str]:
            is_last_resort = is_outage or self._upstream.state.is_down
            found = None
            if self._peers is not None:
                found = await self._peers.private_modules.versions(path, kind, query)
            if found is None and self._peers is not None and is_outage:
                found = await self._peers.versions(path, kind, query)
            versions = [*(found or ())]
            for source in self._optional:
                if source.covers(path):
                    versions += await source.versions(path, is_last_resort=is_last_resort)
            return versions

        return await self._remote_lists.get(path, (path, query, kind, is_outage), collect)

    async def _apply_rules(self, path: str, query_key: str, body: bytes) -> bytes:
        """Return the response without the versions that may not be used. Raises FetchFailed if none is left."""
        if not self._store.policy.covers(path):
            return body
        if query_key != LIST:
            denied = self._store.policy.unlisted(path, [parse_info(body).version])
            return await self._resolve_again(path, query_key, denied) if denied else body
        lines = {line.partition(" ")[0]: line for line in body.decode().splitlines()}
        denied = await trio.to_thread.run_sync(self._store.policy.unlisted, path, lines)
        if not denied:
            return body
        visible = await self._cooldown.without(path, list(lines), denied)
        if not visible:
            raise self._all_denied(path, query_key, denied)
        return "".join(f"{lines[version]}\n" for version in visible).encode()

    async def _resolve_again(self, path: str, query_key: str, denied: dict[str, Mark]) -> bytes:
        """Answer a query from the allowed versions, because the upstream chose a `denied` one. Raises FetchFailed."""
        if query_key != LATEST and not is_list_query(query_key):  # A branch or a commit has no alternative.
            raise self._all_denied(path, query_key, denied)
        try:
            listed, read_mod = (await self._list(path)).body, self._cooldown.read_mod
            if query_key == LATEST:
                version = await resolve_latest(path, listed, read_mod)
            else:
                version = await resolve_query(path, listed, read_mod, query_key)
        except (MalformedData, FetchFailed):
            raise self._all_denied(path, query_key, denied) from None
        return await self._fetcher.read(ModuleVersion(path, version), FileKind.INFO)

    def _all_denied(self, path: str, query_key: str, denied: dict[str, Mark]) -> FetchFailed:
        """Return the error for a request to which only the `denied` versions would be an answer."""
        newest = latest_of(denied)
        assert newest is not None
        is_all_denied = query_key == LIST and all(mark.state is MarkState.DENIED for mark in denied.values())
        subject = f"every available version of {path}" if is_all_denied else ""
        return refused_failure(request_name(path, query_key), denied[newest], subject)

    async def _apply_cooldown(self, path: str, query_key: str, body: bytes) -> bytes:
        """Return the response without the versions that the cooldown hides. Raises AllTooYoung if none is left."""
        if query_key not in (LIST, LATEST) or not self._cooldown.covers(path):
            return body
        if query_key == LATEST:
            return await self._latest_old_enough(path, body)
        lines = {line.partition(" ")[0]: line for line in body.decode().splitlines()}
        if not lines:
            await self._check_untagged(path)
            return body
        visible = await self._cooldown.old_enough(path, list(lines))
        if not visible:
            raise await self._all_hidden(path, LIST, latest_of(lines))
        return body if len(visible) == len(lines) else "".join(f"{lines[version]}\n" for version in visible).encode()

    async def _latest_old_enough(self, path: str, body: bytes) -> bytes:
        version = parse_info(body).version
        if not await self._cooldown.is_young(ModuleVersion(path, version)):
            return body
        try:
            return await self._latest_listed(path)
        except MalformedData:  # the list is empty, or has only retracted versions
            raise await self._all_hidden(path, LATEST, version) from None

    async def _check_untagged(self, path: str) -> None:
        """Raise AllTooYoung if the newest commit of a module without tags is too young.

        `go` would request `@latest` next, but it does not show the user why that fails.
        """
        with suppress(SourceError, MalformedData):
            _, (version,) = _canonicalize(path, LATEST, (await self._upstream.fetch_latest(path))[0])
            if await self._cooldown.is_young(ModuleVersion(path, version)):
                raise await self._all_hidden(path, LIST, version)

    async def _all_hidden(self, path: str, query_key: str, newest: str | None) -> AllTooYoung:
        assert newest is not None
        failure = await self._cooldown.refusal(request_name(path, query_key), ModuleVersion(path, newest))
        self._failures.add(failure)
        return failure

    async def _from_cache(
        self,
        path: str,
        query_key: str,
        tried: list[SourceError],
        *,
        peer_versions: list[str] | None,
        is_decisive: bool = False,
    ) -> VersionResponse:
        """Answer from the versions that are cached here and from `peer_versions`, which neighbors can deliver.

        If `peer_versions` is None, the client wants to know only what is cached, so the cooldown does not apply.
        `is_decisive` is the result of `_decides_version`.
        """
        await self._write_behind.wait_committed({path})
        known = await trio.to_thread.run_sync(self._collect_known, path, peer_versions)
        if query_key not in (LIST, LATEST):
            return self._cached_query(path, query_key, known, tried)
        if is_decisive:
            known = await self._without_dropped(path, known)
        if peer_versions is not None:
            newest = known.newest
            known = await self._without_hidden(path, known)
            if newest is not None and not known.versions and self._cooldown.covers(path):
                raise await self._all_hidden(path, query_key, newest)
        if known.denied and not known.versions:
            raise self._all_denied(path, query_key, known.denied)
        if not known.available or known.newest is None:
            raise FetchFailed(request_name(path, query_key), failure_verdict(tried), tried)
        if peer_versions is not None:
            if await is_redundant_probe(path) and await self._newest_complete(path) != known.newest:
                # `go` would wait for the missing zip, although it finds its package in a nested module.
                raise FetchFailed(request_name(path, query_key), failure_verdict(tried), tried)
            self._newest_listed[path] = known.newest
        latest_info = partial(self._latest_info, path, asks_team=peer_versions is not None)
        describe = self._format_list if query_key == LIST else latest_info
        is_unreadable = bool(known.readable) and known.newest not in known.readable
        readable = await describe(await trio.to_thread.run_sync(known.up_to_readable)) if is_unreadable else None
        return VersionResponse(await describe(known.versions), SourceKind.STORE, readable=readable)

    @staticmethod
    async def _format_list(versions: Collection[str]) -> bytes:
        return await trio.to_thread.run_sync(format_list, versions)

    async def _latest_info(self, path: str, versions: Collection[str], *, asks_team: bool) -> bytes:
        """Return the `.info` of the latest of `versions`. `go` requests the real one next if it is not cached."""
        newest = await trio.to_thread.run_sync(latest_of, versions)
        assert newest is not None
        module = ModuleVersion(path, newest)
        team = self._peers.private_modules if self._peers is not None and asks_team else None
        if team is not None and (mesh := team.mesh_for(path)) is not None:
            await team.copy_info(mesh, module)
        with suppress(FetchFailed):
            return await self._fetcher.read(module, FileKind.INFO, cached_only=True)
        return info_for_go(module)

    async def _find_known(self, path: str, remote: Collection[str]) -> _Known:
        """Return the versions that an offline list would have, given those that other machines have."""
        return await self._without_hidden(path, await trio.to_thread.run_sync(self._collect_known, path, remote))

    async def _without_dropped(self, path: str, known: _Known) -> _Known:
        """Leave out the tags that the upstream has dropped from its list."""
        dropped = await self.history.dropped_tags(path, known.versions)
        return await trio.to_thread.run_sync(known.only, set(known.versions) - dropped) if dropped else known

    async def _without_hidden(self, path: str, known: _Known) -> _Known:
        """Leave out the versions that the cooldown hides, and those that a hidden or denied version retracts."""
        if not known.available or not (known.denied or self._cooldown.covers(path)):
            return known
        ordered = await trio.to_thread.run_sync(sort_versions, {*known.versions, *known.denied})
        visible = await self._cooldown.without(path, ordered, known.denied)
        if visible and self._cooldown.covers(path):
            visible = await self._cooldown.old_enough(path, visible)
        return await trio.to_thread.run_sync(known.only, set(visible))

    def _collect_known(self, path: str, remote: Collection[str] | None) -> _Known:
        """Collect the known versions. Blocks for a time that grows with their number.

        `remote` is None for a client that wants only what is cached. Only the newest listed version is then added.
        """
        kinds = self._local_files.listed_kinds(path)
        readable = {*(remote or ()), *(version for version, cached in kinds.items() if listed_kind(path) in cached)}
        available = readable | self._store.kept.versions_by_hash(path, only_requested=True)
        seen = {*available, *kinds, *self._highest_listed(path)}
        if remote is not None and (saved := self.history.load(path, LIST)) is not None:
            seen.update(listed_versions(saved))
        denied = self._store.policy.unlisted(path, seen.union(self._local_files.refused_versions(path)))
        return _Known(seen, None, available, readable, denied).only(seen.difference(denied))

    def _wanted(self, path: str, query_key: str) -> str | None:
        """Return the version that a query last resolved to, or else the query. It is None for the newest version."""
        if query_key in (LIST, LATEST):
            return None
        saved = self.history.load(path, query_key)
        return query_of(query_key) if saved is None else parse_info(saved).version

    def _choose(self, path: str, query: str | None, versions: Collection[str]) -> str | None:
        """Return the one of `versions` that `query` names, or the latest if it is None."""
        wanted = None if query is None else self._wanted(path, key_of(query))
        return latest_of(version for version in versions if wanted is None or names_version(wanted, version))

    def _cached_query(self, path: str, query_key: str, known: _Known, tried: list[SourceError]) -> VersionResponse:
        """Answer a query with the version that it last resolved to or that it names, if that is available."""
        saved = self.history.load(path, query_key)
        query = query_of(query_key)
        version = self._choose(path, query, known.available) if saved is None else parse_info(saved).version
        if version is None:
            raise FetchFailed(request_name(path, query_key), failure_verdict(tried), tried)
        if denied := self._store.policy.unlisted(path, [version]):
            raise self._all_denied(path, query_key, denied)
        if version not in known.available:
            hint = f"{query} last resolved to {version}, which is not cached"
            raise FetchFailed(request_name(path, query_key), _missing_newest_verdict(tried), tried, hint)
        body = info_for_go(ModuleVersion(path, version)) if saved is None else saved
        return VersionResponse(body, SourceKind.STORE)


def _decides_version(query_key: str) -> bool:
    """Return whether an old answer to this request could change which version the calling task's command gets."""
    return needs_newest() if query_key in (LIST, LATEST) else may_move(query_of(query_key))


def _add_tags(body: bytes, versions: list[str]) -> bytes:
    """Return a version list with those of `versions` that are not pseudo-versions. Blocks if the list is long."""
    lines = {version: version for version in versions if not is_pseudo_version(version)}
    lines |= {line.partition(" ")[0]: line for line in body.decode().splitlines()}
    return "".join(f"{lines[version]}\n" for version in sort_versions(lines)).encode()


def _has_directory(result: FetchResult, path: str) -> bool:
    """Return whether the zip has a directory for the import path. Raises OSError, StoreError and ZipRefused."""
    module = result.key.module
    if result.open is None:  # The zip has just arrived and is still in memory.
        body = result.body or b""
        entries = read_directory(result.size, lambda offset, length: body[offset : offset + length]).data
    else:
        descriptor = result.open()
        try:
            entries = read_directory(result.size, partial(fs.pread, descriptor)).data
        finally:
            os.close(descriptor)
    return f"{module}{path.removeprefix(module.path)}/".encode() in entries


def _missing_newest_verdict(tried: list[SourceError]) -> FailureVerdict:
    """Return the verdict for a request whose newest known version cannot be delivered.

    If the upstream answered "not found", so does this node, and `go` keeps the version that it has.
    """
    return (
        FailureVerdict.NOT_FOUND if failure_verdict(tried) is FailureVerdict.NOT_FOUND else FailureVerdict.UNAVAILABLE
    )


async def _parse(path: str, query_key: str, body: bytes) -> tuple[bytes, list[str]]:
    """Call `_canonicalize`, in a thread unless the body is short, because the longest lists take seconds."""
    if len(body) <= MAX_INLINE_PARSE_SIZE:
        return _canonicalize(path, query_key, body)
    return await trio.to_thread.run_sync(_canonicalize, path, query_key, body)


def _canonicalize(path: str, query_key: str, body: bytes) -> tuple[bytes, list[str]]:
    """Return the response in canonical form, and a list with the newest version that it names, if any.

    Raises MalformedData.
    """
    if query_key == LIST:
        listed = parse_list(body, path)
        newest = latest_of_sorted([item.version for item in listed])
        lines = (f"{item.version} {item.time}" if item.time else item.version for item in listed)
        return "".join(f"{line}\n" for line in lines).encode(), [newest] if newest else []
    version = parse_info(body).version
    try:
        ModuleVersion(path, version)
    except (InvalidPath, InvalidVersion) as error:
        raise MalformedData("info", f"not a valid version of {path}: {error}") from error
    return body, [version] if query_key == LATEST else []
