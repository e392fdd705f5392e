"""Serves clients that may have only public modules: anonymous ones, and those whose token has the public scope.

Private patterns cannot define what is public, because the node's upstream or its Git credentials may reach private
modules that no pattern covers. A version is public only if the checksum database has a record of it. So a file is
fetched only after its record, and a version list is reduced to the versions that have one. A module without records
gets the same response as one that does not exist.

| request | response |
| --- | --- |
| A path that matches a private pattern | 403, or 401 without a token, so that `go` tries no other proxy |
| A `.mod` file or zip without a record | the same |
| A list, query or `.info` without a record | 404, because `go` requests these for every prefix of an import path |
| The checksum database or upstream is unavailable | 503 |

Anonymous clients never cause a run of version control. Public tokens cause one only for a version that has a record,
or if the node has no upstream proxy.
"""

from __future__ import annotations

import math
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.request_context import (
    FetchPurpose,
    is_for_guest,
    offline_command,
    working_for,
)
from p2pmods.base.concurrency.singleflight import gather
from p2pmods.base.errors import (
    FailureVerdict,
    InvalidVersion,
    MalformedData,
    NotFound,
    SourceError,
    StoreError,
    SumdbError,
    Unavailable,
)
from p2pmods.base.httpd.message import Response, text
from p2pmods.go.gomod.info import info_for_go, parse_info
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.paths import module_path_prefixes
from p2pmods.go.gomod.version_list import format_list, latest, parse_list, sort_versions
from p2pmods.node.api.authentication import NETRC_HINT, unauthorized
from p2pmods.node.api.module_proxy_responses import NO_STORE, failure_response, listing_response
from p2pmods.node.api.routes import FileRoute, ListRoute, ModuleRoute, QueryRoute, SumdbRoute, module_path
from p2pmods.node.api.sumdb import parse_lookup_name
from p2pmods.proxy.fetch.cache_contents import LocalFiles, listed_kind
from p2pmods.proxy.fetch.prefetch import SESSIONLESS_PLAN_TTL
from p2pmods.proxy.fetch.prefetch_plan import MAX_PLANNED, PrefetchPlan
from p2pmods.proxy.fetch.version_lists import VersionResponse
from p2pmods.proxy.ingest.fetch_result import FetchFailed
from p2pmods.sources.sumdb_client.upstream_source import NoSource
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    from p2pmods.builds.sessions.session import Access
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.node.api.module_proxy import ModuleProxyApi
    from p2pmods.node.api.sumdb import SumdbApi
    from p2pmods.proxy.fetch.recent_failures import RecentFailures
    from p2pmods.proxy.fetch.version_cooldown import Cooldown
    from p2pmods.proxy.fetch.version_lists import VersionLists
    from p2pmods.proxy.ingest.fetch_result import FetchResult
    from p2pmods.proxy.ingest.prover import Prover
    from p2pmods.sources.sumdb_client.interface import Proof, SumdbClient
    from p2pmods.sources.upstream.goproxy_list import Upstream
    from p2pmods.store.store import Store

# How many of a list's newest versions are looked up: normally the first number, and the second if one of those has no
# record. Looking up all would take minutes for some modules, so older versions are listed if a newer one is public.
LIST_LOOKUPS: Final = (4, 16)
_NOT_PUBLIC: Final = "no such public module or version"
_PRIVATE_SCOPE_HINT: Final = (
    "hint: for a private module, ask the server's operator for a token with the private scope"
)


class PublicModulesApi:
    """The handler for all requests of public-only clients."""

    def __init__(
        self,
        module_proxy: ModuleProxyApi,
        sumdb_api: SumdbApi,
        version_lists: VersionLists,
        store: Store,
        sumdb: SumdbClient,
        prover: Prover,
        failures: RecentFailures,
        upstream: Upstream,
        *,
        local_files: LocalFiles,
        cooldown: Cooldown,
        privacy: Privacy,
    ) -> None:
        self._local_files = local_files
        self._cooldown = cooldown
        self._module_proxy = module_proxy
        self._sumdb_api = sumdb_api
        self._version_lists = version_lists
        self._store = store
        self._sumdb = sumdb
        self._prover = prover
        self._failures = failures
        self._upstream = upstream
        self._privacy = privacy
        self._has_no_sumdb = sumdb.statistics().state == "off"
        # Prefetch plans and their expiry, by whether their clients are anonymous and guests. A prefetch has the
        # rights of the request that triggers it, so clients with different rights must not share a plan.
        self._plans: dict[tuple[bool, bool], tuple[PrefetchPlan, float]] = {}

    def is_public_file(self, result: FetchResult) -> bool:
        """Report whether the file is known to be public. Never waits."""
        key = result.key
        if not self._privacy.may_tell_peers(key.module.path):
            return False
        return result.proven or (key.kind is FileKind.INFO and self._sumdb.cached_proof(key.module) is not None)

    async def respond(
        self,
        route: ModuleRoute | SumdbRoute,
        access: Access,
        *,
        cached_only: bool,
        client: str,
        target: str,
        falls_back: Callable[[], Awaitable[bool]] | None = None,
        peer_versions: Collection[str] = (),
    ) -> Response:
        """Respond like `ModuleProxyApi` or `SumdbApi`, but as if no private module existed.

        A guest's list of cached versions also has `peer_versions`.
        """
        if self._has_no_sumdb:
            return _forbidden(access, "no module counts as public, because this server has no checksum database")
        if (path := _named_path(route)) is not None and not self._privacy.may_tell_peers(path):
            return _forbidden(access, "this path matches the server's patterns for private modules")
        try:
            match route:
                case FileRoute(key):
                    return await self._file(key, access, cached_only, client, target, falls_back)
                case SumdbRoute(_, endpoint):
                    if path is not None and not await self._proof(_looked_up(endpoint), cached_only):
                        return _not_found(access)
                    return await self._sumdb_api.respond(route, access, cached_only=cached_only)
                case ListRoute() | QueryRoute(_, None) if cached_only and is_for_guest():
                    return await self._usable_listing(route, access, peer_versions)
                case _:
                    has_proxy = any(step.kind == "url" for step in self._upstream.steps)
                    with working_for(
                        FetchPurpose.UNSOLICITED if access.token_name is None or has_proxy else FetchPurpose.COMMAND
                    ):
                        return await self._versions(route, access, cached_only)
        except (FetchFailed, StoreError) as error:
            return await self._failure(route, access, error, cached_only)

    async def _file(
        self,
        key: FileKey,
        access: Access,
        cached_only: bool,
        client: str,
        target: str,
        falls_back: Callable[[], Awaitable[bool]] | None,
    ) -> Response:
        proof = await self._proof(key.module, cached_only)
        h1 = proof and {FileKind.MOD: proof.mod_h1, FileKind.ZIP: proof.zip_h1}.get(key.kind)
        if proof is None and (key.kind is FileKind.INFO or cached_only):
            return _not_found(access)
        if h1 is None and key.kind is not FileKind.INFO:
            return _forbidden(access, _NOT_PUBLIC)
        is_anonymous = access.token_name is None
        with working_for(FetchPurpose.UNSOLICITED if is_anonymous else FetchPurpose.COMMAND):
            return await self._module_proxy.respond(
                FileRoute(key),
                access,
                cached_only=cached_only,
                client=client,
                target=target,
                plan=self._plan((is_anonymous, is_for_guest())),
                recorded_h1=h1 or None,
                falls_back=falls_back,
            )

    def _plan(self, rights: tuple[bool, bool]) -> PrefetchPlan:
        """Return a plan like `Prefetcher.sessionless_plan`, which also prefetches the records."""
        plan, expiry = self._plans.get(rights, (None, -math.inf))
        if plan is None or trio.current_time() > expiry or len(plan.requested) >= MAX_PLANNED:
            plan = PrefetchPlan(on_fetched=lambda result: self._prover.store_record(result.key))
            plan.expect(())
            plan.head_start_over.set()
        self._plans[rights] = plan, trio.current_time() + SESSIONLESS_PLAN_TTL
        return plan

    async def _proof(self, module: ModuleVersion, cached_only: bool) -> Proof | None:
        """Return the version's record, or None if it has none. Raises FetchFailed if that cannot be determined."""
        if (proof := self._sumdb.cached_proof(module)) is not None:
            return proof
        if cached_only:  # Go's module cache may have the record.
            with offline_command(is_offline=True), suppress(SourceError, SumdbError):
                return await self._sumdb.prove_from(module, NoSource(self._sumdb.name))
            return None
        try:
            return await self._prover.start(module).wait()
        except NotFound:
            return None
        except (SourceError, SumdbError) as error:
            cause = Unavailable(self._sumdb.name, str(error))
            raise FetchFailed(str(module), FailureVerdict.UNAVAILABLE, [cause]) from error

    async def usable_versions(self, path: str, peer_versions: Collection[str] = ()) -> list[str]:
        """Return the cached public versions that have a zip, or else those that have a go.mod. Raises StoreError.

        A guest cannot wait for the upstream to return, so `@latest` must choose a version that it can build.
        `peer_versions` are those whose zips peers have, and count as cached.
        """
        kinds = await trio.to_thread.run_sync(self._local_files.listed_kinds, path)
        kinds |= {version: {FileKind.MOD, FileKind.ZIP} for version in peer_versions}
        cached = sort_versions(version for version in kinds if listed_kind(path) in kinds[version])
        public = [version for version in cached if await self._proof(ModuleVersion(path, version), cached_only=True)]
        without_zip = {version for version in public if FileKind.ZIP not in kinds[version]}
        return await self._cooldown.without(path, public, without_zip) or public

    async def _usable_listing(
        self, route: ListRoute | QueryRoute, access: Access, peer_versions: Collection[str]
    ) -> Response:
        versions = await self.usable_versions(route.path, peer_versions)
        if (newest := latest(versions)) is None:
            return _not_found(access)
        if isinstance(route, ListRoute):
            body, content_type = format_list(versions), "text/plain; charset=utf-8"
        else:
            body, content_type = info_for_go(ModuleVersion(route.path, newest)), "application/json"
        return listing_response(VersionResponse(body, SourceKind.STORE), content_type)

    async def _versions(self, route: ListRoute | QueryRoute, access: Access, cached_only: bool) -> Response:
        """Respond to a list or query. Raises FetchFailed."""
        path = route.path
        try:
            if isinstance(route, ListRoute):
                found, content_type = await self._list(path, cached_only), "text/plain; charset=utf-8"
            else:
                found, content_type = await self._query(path, route.query, cached_only), "application/json"
                if found is None and route.query is None and (listing := await self._list(path, cached_only)):
                    version = latest(item.version for item in parse_list(listing.body, path))
                    found = await self._query(path, version, cached_only)
        except FetchFailed as failure:
            if not failure.summary or failure.verdict is FailureVerdict.UNAVAILABLE or cached_only:
                raise
            # A rule or the cooldown hides versions. That proves that the module exists, so it must be public.
            return failure_response(failure, strict=True) if await self._has_records(path) else _not_found(access)
        return _not_found(access) if found is None else listing_response(found, content_type)

    async def _list(self, path: str, cached_only: bool) -> VersionResponse | None:
        listing = await self._version_lists.versions(path, cached_only=cached_only)
        _refuse_old_answer(path, listing, cached_only)
        if not listing.body:  # The module has no tags.
            return listing if await self._query(path, None, cached_only) else None
        lines = {line.partition(" ")[0]: line for line in listing.body.decode().splitlines()}
        public = await self._public_versions(path, lines, cached_only)
        body = "".join(f"{line}\n" for version, line in lines.items() if version in public).encode()
        return VersionResponse(body, listing.source) if body else None

    async def _query(self, path: str, query: str | None, cached_only: bool) -> VersionResponse | None:
        info = await self._version_lists.query(path, query, cached_only=cached_only, upgrades=None)
        _refuse_old_answer(path, info, cached_only)
        return info if await self._proof(ModuleVersion(path, parse_info(info.body).version), cached_only) else None

    async def _has_records(self, path: str) -> bool:
        """Report whether any version of the module is public, even one that is hidden. Raises FetchFailed."""
        versions = [held.version for held in await trio.to_thread.run_sync(self._store.versions, path)]
        with suppress(SourceError, MalformedData, InvalidVersion):
            listed = await trio.to_thread.run_sync(parse_list, (await self._upstream.fetch_list(path))[0], path)
            versions += [item.version for item in listed]
            if not listed:
                info = parse_info((await self._upstream.fetch_latest(path))[0])
                versions.append(ModuleVersion(path, info.version).version)
        return bool(await self._public_versions(path, set(versions), cached_only=False))

    async def _public_versions(self, path: str, versions: Collection[str], cached_only: bool) -> set[str]:
        """Return those of `versions` that may be listed.

        Raises FetchFailed if the latest one cannot be looked up, because a shorter list would downgrade silently.
        """
        ordered, newest = await trio.to_thread.run_sync(lambda: (sort_versions(versions), latest(versions)))
        failures: dict[str, FetchFailed] = {}

        async def has_record(version: str) -> bool:
            try:
                return await self._proof(ModuleVersion(path, version), cached_only) is not None
            except FetchFailed as failure:
                failures[version] = failure
                return False

        found: dict[str, bool] = {}
        for count in LIST_LOOKUPS:
            wanted = {*ordered[-count:], *filter(None, [newest])} - found.keys()
            found |= await gather({version: partial(has_record, version) for version in wanted})
            if failures or all(found.values()):
                break
        public = [version for version, is_recorded in found.items() if is_recorded]
        if (highest := latest([*public, *failures])) in failures:
            raise failures[highest]
        return {version for version in versions if found.get(version, bool(public))}

    async def _failure(
        self, route: ModuleRoute | SumdbRoute, access: Access, error: FetchFailed | StoreError, cached_only: bool
    ) -> Response:
        """Return the response to a failure. It omits the reason, which may describe a private module."""
        failure = error if isinstance(error, FetchFailed) else None
        if cached_only or (failure is not None and failure.verdict is FailureVerdict.NOT_FOUND):
            return _not_found(access)
        if not isinstance(route, SumdbRoute) and await self.is_public_package(route):
            return _not_found(access)
        if failure is not None:
            self._failures.count(failure)
            # A guest is refused by any upstream that needs this user's credentials.
            if failure.verdict is FailureVerdict.REFUSED and not is_for_guest():
                return text(403, "p2pmods: this server or its upstream refuses the request", [NO_STORE])
        message = "p2pmods: the upstream or the checksum database is temporarily unavailable\nhint: try again later"
        return text(503, message, [NO_STORE])

    async def is_public_package(self, route: ModuleRoute) -> bool:
        """Report whether the path is a directory in a cached public module. A 503 would end `go`'s search for it."""
        if not await self._module_proxy.is_package_path(route):
            return False
        for parent in module_path_prefixes(_named_path(route) or ""):
            if cached := await trio.to_thread.run_sync(self._store.versions, parent):
                return any(self._sumdb.cached_proof(ModuleVersion(parent, held.version)) for held in cached)
        return False


def _refuse_old_answer(path: str, response: VersionResponse, cached_only: bool) -> None:
    """Make a guest's request start again with `cached_only`. Lookups of cached versions could reveal private ones."""
    if is_for_guest() and response.source is SourceKind.STORE and not cached_only:
        raise FetchFailed(path, FailureVerdict.UNAVAILABLE, [Unavailable("upstream", "no current answer")])


def _looked_up(endpoint: str) -> ModuleVersion:
    return parse_lookup_name(endpoint.removeprefix("lookup/"))


def _named_path(route: ModuleRoute | SumdbRoute) -> str | None:
    """Return the module path that the request names, if any."""
    if isinstance(route, SumdbRoute):
        try:
            return _looked_up(route.endpoint).path if route.endpoint.startswith("lookup/") else None
        except NotFound:
            return None
    return module_path(route)


def _hint(access: Access) -> str:
    if access.is_container:
        return "hint: for private modules, set the node's `api_token`, and append /TOKEN to the URL in GOPROXY"
    return NETRC_HINT if access.token_name is None else _PRIVATE_SCOPE_HINT


def _scope(access: Access) -> str:
    client = "anonymous clients get" if access.token_name is None else f"the token {access.token_name} gets"
    return f"{client} only public modules, which the checksum database has recorded"


def _not_found(access: Access) -> Response:
    return text(404, f"p2pmods: not found: {_NOT_PUBLIC}\n{_scope(access)}\n{_hint(access)}", [NO_STORE])


def _forbidden(access: Access, reason: str) -> Response:
    message = f"{reason}\n{_scope(access)}\n{_hint(access)}"
    return unauthorized(message) if access.token_name is None else text(403, f"p2pmods: {message}", [NO_STORE])
