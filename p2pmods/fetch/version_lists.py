"""Answers `@v/list`, `@latest` and version queries such as a branch name.

These responses can change, so the node requests them from the upstream every time, as `go` does, and a tag that was
just pushed shows up at once. If the request fails while the upstream still counts as online, the node uses the last
response. Versions that were imported or published here are added, because their origin may no longer have them.

Offline, the node builds a list from the versions that it, its bucket or its neighbors (the peers that it asks
directly) can deliver. If the highest version that it has ever seen is not among them, the request fails with an error
that names both that version and the newest available one. With a shortened list, `go get x@latest` would silently
downgrade.

Lists and `@latest` include only the versions that may be used (see `Marks.unlisted`) and that are old enough for the
`cooldown` setting. If the rules leave no version, the request is refused, so that `go` shows the reason and does not
try the next proxy. That happens only for a path that has versions, because `go` also requests the lists of paths that
turn out to be packages, and a refusal of those would end its search.
"""

from __future__ import annotations

import math
import os
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.concurrency.request_context import fail_fast
from p2pmods.concurrency.singleflight import ModuleSingleflight
from p2pmods.errors import InvalidPath, InvalidVersion, MalformedData, Refused, SourceError, StoreError, Unavailable
from p2pmods.fetch.cache_contents import complete_versions
from p2pmods.fetch.version_cooldown import AllTooYoung, Cooldown
from p2pmods.fetch.withdrawals import refused_failure
from p2pmods.gomod.info import parse_info
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.gomod.paths import module_path_prefixes
from p2pmods.gomod.semver import is_pseudo_version
from p2pmods.gomod.version_list import format_list, parse_list, sort_versions
from p2pmods.gomod.version_list import latest as latest_of
from p2pmods.gomod.version_query import is_list_query, resolve_latest, resolve_query
from p2pmods.gomod.zipdirectory import read_directory
from p2pmods.ingest.fetch_result import CachedOnlyMiss, FailureVerdict, FetchFailed, FetchResult, failure_verdict
from p2pmods.policy.marks import Mark, MarkState
from p2pmods.store.datadir import fs
from p2pmods.store.types import SavedResponse
from p2pmods.trust.evidence import SourceKind
from p2pmods.upstream.errors import Unresponsive

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    from p2pmods.fetch.cache_contents import LocalFiles
    from p2pmods.fetch.fetcher import Fetcher
    from p2pmods.fetch.recent_failures import RecentFailures
    from p2pmods.fetch.sources import Sources
    from p2pmods.trust.evidence import Source

# The size in bytes of the largest response that is parsed without a thread, which takes tens of milliseconds.
MAX_INLINE_PARSE_SIZE: Final = 4 << 10
# Seconds that an unresponsive upstream gets for each step of a request before the node lists cached versions instead.
# Connecting over a satellite link takes three.
UNRESPONSIVE_TIMEOUT: Final = 4.0
_LIST: Final = "list"
_LATEST: Final = "@latest"

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class VersionResponse:
    """The response to a version list or query, and its source.

    If the cooldown hides the module's newest version, `withheld` names it and says until when.
    """

    body: bytes
    source: SourceKind
    withheld: str = ""


@dataclass(frozen=True, slots=True)
class _Deliverable:
    """The versions of one module that this node or its neighbors can deliver."""

    # All versions that are known to exist, whether or not they can be delivered.
    known: Collection[str]
    versions: Collection[str]
    # The latest of `versions`.
    newest: str | None
    # The latest of `known`.
    highest: str | None
    is_newest_cached: bool
    # The `@v/list` response for `versions`.
    list: bytes
    # The versions that may not be used, which all other fields leave out.
    denied: dict[str, Mark]


class VersionLists:
    """Answers the requests of the module proxy protocol that do not name an exact version."""

    def __init__(
        self,
        sources: Sources,
        local_files: LocalFiles,
        fetcher: Fetcher,
        failures: RecentFailures,
        cooldown: Cooldown,
    ) -> None:
        self._store = sources.store
        self._upstream = sources.upstream
        self._peers = sources.peers
        self._buckets = [bucket for bucket in (sources.bucket, sources.private_bucket) if bucket is not None]
        self._bucket_url = "" if sources.bucket is None else sources.bucket.url
        self._write_behind = sources.write_behind
        self._local_files = local_files
        self._fetcher = fetcher
        self._failures = failures
        self._cooldown = cooldown
        self._singleflight: ModuleSingleflight[VersionResponse] = ModuleSingleflight(
            sources.nursery, (FetchFailed, StoreError)
        )

    async def versions(self, path: str, *, cached_only: bool = False) -> VersionResponse:
        """Answer `@v/list`.

        Raises FetchFailed, and StoreError if the index is unavailable and the upstream has no answer.
        """
        try:
            return await self._list(path, cached_only=cached_only)
        except FetchFailed as failure:
            is_not_found = failure.verdict is FailureVerdict.NOT_FOUND and not isinstance(failure, AllTooYoung)
            if is_not_found and not cached_only and self._cooldown.covers(path):
                await self._check_parent_cooldown(path, failure)
            raise

    async def _list(self, path: str, *, cached_only: bool = False) -> VersionResponse:
        return await self._get(path, _LIST, partial(self._upstream.fetch_list, path), cached_only=cached_only)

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

    async def query(self, path: str, query: str | None, *, cached_only: bool = False) -> VersionResponse:
        """Answer `@v/<query>.info`, or `@latest` if `query` is None. Raises the same errors as `versions`."""
        if query is None:
            return await self._get(path, _LATEST, partial(self._upstream.fetch_latest, path), cached_only=cached_only)
        request = partial(self._upstream.fetch_query, path, query)
        return await self._get(path, _query_key(query), request, cached_only=cached_only)

    async def is_in_cached_module(self, path: str, version: str | None) -> bool:
        """Return whether `path` is a directory in a cached module, and so is not a module itself.

        The enclosing module is checked at `version`, or at its newest cached version if that is None. This matters
        because `go` requests a module for every prefix of an import path, and any failure other than "not found" ends
        its search.
        """
        above = await trio.to_thread.run_sync(self._enclosing_module, path, version)
        if above is None:
            return False
        result = await self._fetcher.get(FileKey(above, FileKind.ZIP), cached_only=True)
        return await trio.to_thread.run_sync(_has_directory, result, path)

    def _enclosing_module(self, path: str, version: str | None) -> ModuleVersion | None:
        """Return the innermost cached module above `path`. Blocks for a time that grows with the path's length."""
        for parent in module_path_prefixes(path):
            held = self._local_files.complete_versions(parent)
            newest = version if version in held else None if version else latest_of(held)
            if newest is not None:
                return ModuleVersion(parent, newest)
        return None

    async def _get(
        self, path: str, query_key: str, request: Callable[[], Awaitable[tuple[bytes, Source]]], *, cached_only: bool
    ) -> VersionResponse:
        if cached_only:
            return await self._from_cache(path, query_key, [CachedOnlyMiss()], peer_versions=None)
        return await self._singleflight.get(
            path, (path, query_key), partial(self._request_upstream, path, query_key, request)
        )

    async def _request_upstream(
        self,
        path: str,
        query_key: str,
        request: Callable[[], Awaitable[tuple[bytes, Source]]],
        timeout: float = UNRESPONSIVE_TIMEOUT,
    ) -> VersionResponse:
        """Request a list or query from the upstream and save the response, or fall back to cached data."""
        try:
            with fail_fast(timeout):
                body, source = await request()
            checked, newest = await _parse(path, query_key, body)
            response = SavedResponse(checked, source)
        except MalformedData as error:
            return await self._fall_back(path, query_key, [Unavailable("upstream", str(error))])
        except SourceError as error:
            try:
                return await self._fall_back(path, query_key, [error])
            except FetchFailed:
                if not isinstance(error, Unresponsive) or timeout == math.inf:
                    raise
            # There is no cached answer, and the connection may be even slower, so retry without a timeout.
            return await self._request_upstream(path, query_key, request, math.inf)
        allowed = await self._apply_rules(path, query_key, await self._add_imported(path, query_key, checked))
        if allowed is not checked:
            _, newest = await _parse(path, query_key, allowed)
        shown, withheld = await self._apply_cooldown(path, query_key, allowed), ""
        if shown is not allowed:
            highest = newest
            _, newest = await _parse(path, query_key, shown)
            if highest != newest:
                withheld = await self._cooldown.describe(ModuleVersion(path, highest[0]))
        try:
            await trio.to_thread.run_sync(self._save, path, query_key, response, newest)
        except StoreError as error:
            log.warning(
                "served a version query but failed to cache the response", of=_name(path, query_key), error=str(error)
            )
        return VersionResponse(shown, source.kind, withheld)

    def _save(self, path: str, query_key: str, response: SavedResponse, newest: list[str]) -> None:
        """Save a response. Blocks, for a long time if the module has many versions and its list file is rewritten."""
        self._store.upstream_lists.save_response(path, query_key, response)
        self._store.record_versions(path, newest)

    def _load(self, path: str, query_key: str) -> SavedResponse | None:
        try:
            return self._store.upstream_lists.load_response(path, query_key)
        except StoreError as error:
            log.warning("failed to read a cached version query", of=_name(path, query_key), error=str(error))
            return None

    async def _fall_back(self, path: str, query_key: str, tried: list[SourceError]) -> VersionResponse:
        """Answer after the upstream has failed. Raises FetchFailed.

        Uses the upstream's last response if the failure is temporary and the upstream still counts as online.
        Otherwise uses the versions that this node and its neighbors have cached.
        """
        saved = self._load(path, query_key)
        is_transient = isinstance(tried[-1], Unavailable) and self._upstream.statistics().state == "online"
        if saved is not None and is_transient:
            allowed = await self._apply_rules(path, query_key, await self._add_imported(path, query_key, saved.body))
            return VersionResponse(await self._apply_cooldown(path, query_key, allowed), SourceKind.STORE)
        try:
            peer_versions = await self._peer_versions(path, tried[-1]) + await self._bucket_versions(path, tried[-1])
            response = await self._from_cache(path, query_key, tried, peer_versions=peer_versions)
        except FetchFailed as failure:
            self._failures.add(failure)
            raise
        if isinstance(tried[-1], Refused):  # The client cannot tell that an expired token hides newer versions.
            self._failures.count(FetchFailed(_name(path, query_key), FailureVerdict.REFUSED, tried))
        return response

    async def _add_imported(self, path: str, query_key: str, body: bytes) -> bytes:
        """Return the upstream's response as it would be if the upstream had the imported versions too."""
        if query_key not in (_LIST, _LATEST):
            return body
        try:
            imported = await trio.to_thread.run_sync(self._store.imported_versions, path, self._bucket_url)
        except StoreError:  # `_save` reports it.
            return body
        if imported and query_key == _LIST:
            return await trio.to_thread.run_sync(_add_tags, body, imported)
        if imported and latest_of([*imported, version := parse_info(body).version]) != version:
            with suppress(MalformedData, FetchFailed):  # The list decides, because a version may be retracted.
                return await self._latest_listed(path)
        return body

    async def _latest_listed(self, path: str) -> bytes:
        """Return the `.info` of the version that `go` would choose from the list. Raises MalformedData if none."""
        newest = await resolve_latest(path, (await self._list(path)).body, self._cooldown.read_mod)
        result = await self._fetcher.get(FileKey(ModuleVersion(path, newest), FileKind.INFO))
        assert result.body is not None
        return result.body

    async def _peer_versions(self, path: str, failure: SourceError) -> list[str]:
        """Return the versions that neighbors can deliver.

        Teammates are asked even after a "not found", because an origin may answer that for a private module when
        credentials are missing.
        """
        if self._peers is None:
            return []
        if (shared := await self._peers.private_modules.versions(path)) is not None:
            return shared
        return await self._peers.fetcher.versions(path) if isinstance(failure, Unavailable) else []

    async def _bucket_versions(self, path: str, failure: SourceError) -> list[str]:
        """Return the versions that the bucket can deliver. They count as cached, because the disk is only a cache."""
        bucket = next((bucket for bucket in self._buckets if bucket.covers(path)), None)
        if bucket is None:
            return []
        is_outage = isinstance(failure, Unavailable) or self._upstream.is_offline
        return await bucket.versions(path, is_last_resort=is_outage)

    async def _apply_rules(self, path: str, query_key: str, body: bytes) -> bytes:
        """Return the response without the versions that may not be used. Raises FetchFailed if none is left."""
        if not self._store.policy.covers(path):
            return body
        if query_key != _LIST:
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
        if query_key != _LATEST and not is_list_query(query_key):  # A branch or a commit has no alternative.
            raise self._all_denied(path, query_key, denied)
        try:
            listed, read_mod = (await self._list(path)).body, self._cooldown.read_mod
            if query_key == _LATEST:
                version = await resolve_latest(path, listed, read_mod)
            else:
                version = await resolve_query(path, listed, read_mod, query_key)
        except (MalformedData, FetchFailed):
            raise self._all_denied(path, query_key, denied) from None
        result = await self._fetcher.get(FileKey(ModuleVersion(path, version), FileKind.INFO))
        assert result.body is not None
        return result.body

    def _all_denied(self, path: str, query_key: str, denied: dict[str, Mark]) -> FetchFailed:
        """Return the error for a request to which only the `denied` versions would be an answer."""
        newest = latest_of(denied)
        assert newest is not None
        is_all_denied = query_key == _LIST and all(mark.state is MarkState.DENIED for mark in denied.values())
        subject = f"every available version of {path}" if is_all_denied else ""
        return refused_failure(_name(path, query_key), denied[newest], subject)

    async def _apply_cooldown(self, path: str, query_key: str, body: bytes) -> bytes:
        """Return the response without the versions that the cooldown hides. Raises AllTooYoung if none is left."""
        if query_key not in (_LIST, _LATEST) or not self._cooldown.covers(path):
            return body
        if query_key == _LATEST:
            return await self._latest_old_enough(path, body)
        lines = {line.partition(" ")[0]: line for line in body.decode().splitlines()}
        if not lines:
            await self._check_untagged(path)
            return body
        visible = await self._cooldown.old_enough(path, list(lines))
        if not visible:
            raise await self._all_hidden(path, _LIST, latest_of(lines))
        return body if len(visible) == len(lines) else "".join(f"{lines[version]}\n" for version in visible).encode()

    async def _latest_old_enough(self, path: str, body: bytes) -> bytes:
        version = parse_info(body).version
        if not await self._cooldown.is_young(ModuleVersion(path, version)):
            return body
        try:
            return await self._latest_listed(path)
        except MalformedData:  # the list is empty, or has only retracted versions
            raise await self._all_hidden(path, _LATEST, version) from None

    async def _check_untagged(self, path: str) -> None:
        """Raise AllTooYoung if the newest commit of a module without tags is too young.

        `go` would request `@latest` next, but it does not show the user why that fails.
        """
        with suppress(SourceError, MalformedData):
            _, (version,) = _canonicalize(path, _LATEST, (await self._upstream.fetch_latest(path))[0])
            if await self._cooldown.is_young(ModuleVersion(path, version)):
                raise await self._all_hidden(path, _LIST, version)

    async def _all_hidden(self, path: str, query_key: str, newest: str | None) -> AllTooYoung:
        assert newest is not None
        failure = await self._cooldown.refusal(_name(path, query_key), ModuleVersion(path, newest))
        self._failures.add(failure)
        return failure

    async def _from_cache(
        self, path: str, query_key: str, tried: list[SourceError], *, peer_versions: list[str] | None
    ) -> VersionResponse:
        """Answer from the versions that are cached here and from `peer_versions`, which neighbors can deliver.

        If `peer_versions` is None, the client wants to know only what is cached, so the cooldown does not apply.
        """
        await self._write_behind.wait_empty()
        found = await trio.to_thread.run_sync(self._find_deliverable, path, peer_versions or [])
        if query_key not in (_LIST, _LATEST):
            return self._cached_query(path, query_key, found.versions, tried)
        if peer_versions is not None and found.newest is not None and self._cooldown.covers(path):
            known = await trio.to_thread.run_sync(sort_versions, found.known)
            visible = await self._cooldown.old_enough(path, known)
            if not visible:
                raise await self._all_hidden(path, query_key, found.newest)
            hidden = set(known).difference(visible)
            found = await trio.to_thread.run_sync(self._find_deliverable, path, peer_versions, hidden)
        if found.denied and not found.known:
            raise self._all_denied(path, query_key, found.denied)
        if found.newest is None:
            raise FetchFailed(_name(path, query_key), failure_verdict(tried), tried)
        if found.highest is not None and latest_of([found.newest, found.highest]) != found.newest:
            hint = f"the latest known version, {found.highest}, is not cached (the latest cached is {found.newest})"
            advice = f"to use the cached version, run `go get {path}@{found.newest}`"
            raise FetchFailed(_name(path, query_key), _missing_newest_verdict(tried), tried, hint, advice)
        if query_key == _LIST:
            return VersionResponse(found.list, SourceKind.STORE)
        info = FileKey(ModuleVersion(path, found.newest), FileKind.INFO)
        result = await self._fetcher.get(info, cached_only=found.is_newest_cached)
        assert result.body is not None
        return VersionResponse(result.body, SourceKind.STORE)

    def _find_deliverable(self, path: str, peer_versions: list[str], hidden: Collection[str] = ()) -> _Deliverable:
        """Collect the versions that can be delivered. Blocks for a time that grows with the number of versions."""
        kinds = self._local_files.kinds_by_version(path)
        cached = complete_versions(path, kinds)
        # A version counts as known even if only its go.mod is cached, because a build may already require it.
        highest_seen = self._store.upstream_lists.highest(path)
        seen = {*kinds, *peer_versions, *([highest_seen] if highest_seen else [])}
        denied = self._store.policy.unlisted(path, seen.union(self._local_files.refused_versions(path)))
        versions = {*cached, *peer_versions}.difference(hidden, denied)
        newest, known = latest_of(versions), seen.difference(hidden, denied)
        listed = format_list(versions)
        return _Deliverable(known, versions, newest, latest_of(known), newest in cached, listed, denied)

    def _cached_query(
        self, path: str, query_key: str, held: Collection[str], tried: list[SourceError]
    ) -> VersionResponse:
        """Answer a query with the version that it last resolved to, if that version can be delivered."""
        saved = self._store.upstream_lists.load_response(path, query_key)
        if saved is None:
            raise FetchFailed(_name(path, query_key), failure_verdict(tried), tried)
        version = parse_info(saved.body).version
        if denied := self._store.policy.unlisted(path, [version]):
            raise self._all_denied(path, query_key, denied)
        if version not in held:
            hint = f"{_strip_prefix(query_key)} last resolved to {version}, which is not cached"
            raise FetchFailed(_name(path, query_key), _missing_newest_verdict(tried), tried, hint)
        return VersionResponse(saved.body, SourceKind.STORE)


def _add_tags(body: bytes, versions: list[str]) -> bytes:
    """Return a version list with those of `versions` that are not pseudo-versions. Blocks if the list is long."""
    lines = {version: version for version in versions if not is_pseudo_version(version)}
    lines |= {line.partition(" ")[0]: line for line in body.decode().splitlines()}
    return "".join(f"{lines[version]}\n" for version in sort_versions(lines)).encode()


def _has_directory(result: FetchResult, path: str) -> bool:
    """Return whether the zip has a directory for the import path. Raises OSError, StoreError and ZipRefused."""
    module = result.key.module
    if result.open is None:
        return False  # the zip has just arrived and is still in memory
    descriptor = result.open()
    try:
        entries = read_directory(result.size, lambda offset, length: fs.pread(descriptor, offset, length)).data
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


def _query_key(query: str) -> str:
    """Return the key under which a query's response is stored. A branch named `list` gets a prefix."""
    return f"?{query}" if query in (_LIST, _LATEST) else query


def list_name(path: str) -> str:
    """Return the name of a module's version list in failures and reports."""
    return f"{path}/@v/list"


def query_name(path: str, query: str | None) -> str:
    """Return the name of a query in failures and reports. None stands for `@latest`."""
    return f"{path}@{query or 'latest'}"


def _name(path: str, query_key: str) -> str:
    return list_name(path) if query_key == _LIST else query_name(path, _strip_prefix(query_key))


def _strip_prefix(query_key: str) -> str:
    return query_key.lstrip("@?")


async def _parse(path: str, query_key: str, body: bytes) -> tuple[bytes, list[str]]:
    """Call `_canonicalize`, in a thread unless the body is short, because the longest lists take seconds."""
    if len(body) <= MAX_INLINE_PARSE_SIZE:
        return _canonicalize(path, query_key, body)
    return await trio.to_thread.run_sync(_canonicalize, path, query_key, body)


def _canonicalize(path: str, query_key: str, body: bytes) -> tuple[bytes, list[str]]:
    """Return the response in canonical form, and a list with the newest version that it names, if any.

    Raises MalformedData.
    """
    if query_key == _LIST:
        listed = parse_list(body, path)
        newest = latest_of(item.version for item in listed)
        lines = (f"{item.version} {item.time}" if item.time else item.version for item in listed)
        return "".join(f"{line}\n" for line in lines).encode(), [newest] if newest else []
    version = parse_info(body).version
    try:
        ModuleVersion(path, version)
    except (InvalidPath, InvalidVersion) as error:
        raise MalformedData("info", f"not a valid version of {path}: {error}") from error
    return body, [version] if query_key == _LATEST else []
