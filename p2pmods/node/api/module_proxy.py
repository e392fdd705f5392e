"""Serves the Go module proxy protocol: module files, version lists and version queries."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.backoff import FailureLog
from p2pmods.base.concurrency.request_context import is_for_guest
from p2pmods.base.errors import (
    FailureVerdict,
    HashMismatch,
    Refused,
    StoreChanged,
    StoreError,
    Unavailable,
    ZipRefused,
)
from p2pmods.base.httpd.message import prerender
from p2pmods.go.gomod.info import placeholder_version
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.node.api.module_proxy_responses import (
    Circumstances,
    explain_failure,
    failure_response,
    file_response,
    is_access_error,
    listing_response,
    probe_response,
    refusal_zip,
    unshared_bytes,
)
from p2pmods.node.api.response_cache import CachedResponse, ResponseCache
from p2pmods.node.api.routes import FileRoute, ListRoute, QueryRoute, module_path
from p2pmods.proxy.fetch.cache_contents import final_file_nowait
from p2pmods.proxy.fetch.probe_failure_filter import may_be_probe
from p2pmods.proxy.fetch.query_keys import list_name, query_name
from p2pmods.proxy.fetch.request import FetchRequest
from p2pmods.proxy.ingest.fetch_result import FetchFailed, FetchResult
from p2pmods.sources.upstream.prefix_search import is_redundant_probe
from p2pmods.store.trust.evidence import Pin, SourceKind

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    from p2pmods.base.httpd.message import Response
    from p2pmods.builds.projects.retention.used_files import UsedFiles
    from p2pmods.builds.sessions.outage_count import OutageCount
    from p2pmods.builds.sessions.session import Access, Session
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.node.api.routes import ModuleRoute
    from p2pmods.proxy.alarms.raising import UnprovenDeliveries
    from p2pmods.proxy.fetch.fetcher import Fetcher
    from p2pmods.proxy.fetch.moved_tags import MovedTagCheck
    from p2pmods.proxy.fetch.prefetch import Prefetcher
    from p2pmods.proxy.fetch.prefetch_plan import PrefetchPlan
    from p2pmods.proxy.fetch.recent_failures import RecentFailures
    from p2pmods.proxy.fetch.version_lists import VersionLists, VersionResponse
    from p2pmods.proxy.ingest.write_behind import WriteBehind
    from p2pmods.store.store import Store

    FallsBack = Callable[[], Awaitable[bool]] | None

GO_MOD_TIMEOUT: Final = 1.0  # seconds for which a response waits for a go.mod that was not requested


class ModuleProxyApi:
    """The handler for module proxy requests.

    It gets each file from the `Fetcher`, checks it against the session's go.sum, and records it in the statistics.
    """

    def __init__(
        self,
        store: Store,
        fetcher: Fetcher,
        version_lists: VersionLists,
        unproven_deliveries: UnprovenDeliveries,
        write_behind: WriteBehind,
        failures: RecentFailures,
        prefetcher: Prefetcher,
        *,
        outage_count: OutageCount,
        moved_tags: MovedTagCheck,
        needs_proof: Callable[[FileKey], bool],
        privacy: Privacy,
        used_files: UsedFiles,
    ) -> None:
        self._store = store
        self._fetcher = fetcher
        self._version_lists = version_lists
        self.find_copy = version_lists.find_copy
        self._unproven_deliveries = unproven_deliveries
        self._write_behind = write_behind
        self._failures = failures
        self._prefetcher = prefetcher
        self._outage_count = outage_count
        self._moved_tags = moved_tags
        self._needs_proof = needs_proof
        self._privacy = privacy
        self._used_files = used_files
        self._pin_log = FailureLog("failed to record go.sum pin")
        self._response_cache = ResponseCache(lambda: store.generation)

    def cached_response(
        self, target: str, access: Access, is_public_file: Callable[[FetchResult], bool]
    ) -> bytes | None:
        """Return the cached response for a metadata file, or None if the request has to be handled in full.

        A public-only client gets the file only if `is_public_file` accepts it.
        """
        cached, session = self._response_cache.get(target), access.session
        if cached is None or (access.is_public_only and not is_public_file(cached.result)):
            return None
        if session is not None and not session.accept(cached.result):
            return None
        credited = self._record_use(cached.result, access)
        self._store.traffic.count_served(credited.source, credited.size)
        self._audit(cached.result, access)
        return unshared_bytes(cached.data) if access.is_remote and access.token_name else cached.data

    def is_final(self, route: object) -> bool:
        """Report whether the route names a cached file that needs no verification, and so is the same for all
        clients.
        """
        if not isinstance(route, FileRoute) or final_file_nowait(self._store, route.key) is None:
            return False
        if self._outage_count.needs_session(route.key.module.path):
            return False
        return not self._moved_tags.applies_to(route.key.module)  # That check needs the client's credentials.

    async def respond(
        self,
        route: ModuleRoute,
        access: Access,
        *,
        cached_only: bool,
        client: str,
        target: str,
        import_paths: Collection[str] = (),
        plan: PrefetchPlan | None = None,
        recorded_h1: str | None = None,
        falls_back: FallsBack = None,
    ) -> Response:
        """Respond to a module proxy request. Errors from sources and from the store become error responses.

        `target` is the request path without its token. `import_paths` are the packages on the client's command line,
        if they are known. `plan` replaces the prefetch plan of a client without a session. If `recorded_h1` is given,
        a file with any other hash is refused. `falls_back` reports whether the client is a `go` command that would
        try its next proxy after a 403, and so needs a `refusal_zip`.
        """
        try:
            if not isinstance(route, FileRoute):
                return await self._listing(route, access, cached_only=cached_only)
            get = partial(self._get, route.key, access, plan, recorded_h1, cached_only=cached_only)
            result, pinned = await get()
            await self._add_go_mod(result, access)
            try:
                response = self._file_response(result, target)
            except StoreChanged:  # The file was removed before it could be opened, so this is a cache miss.
                result, pinned = await get()
                response = self._file_response(result, target)
            if not is_for_guest():
                self._record_served(result, access, client, pinned=pinned, cached_only=cached_only)
        except FetchFailed as failure:
            if await self._is_expected(failure, route, access, import_paths, cached_only=cached_only):
                return probe_response(failure)
            response = await self._failed(failure, route, access, falls_back, cached_only=cached_only)
            is_probe = failure.verdict is FailureVerdict.UNAVAILABLE and may_be_probe(failure.name)
            if is_probe and access.session is not None and await self.is_package_path(route):
                access.session.stats.excuse_failure(failure.name)
        except StoreError as error:
            store_failure = FetchFailed(
                target.removeprefix("/"), FailureVerdict.UNAVAILABLE, [Unavailable("cache", str(error))]
            )
            self._failures.count(store_failure)
            return failure_response(store_failure, strict=access.strict)
        return response

    async def _is_expected(
        self, failure: FetchFailed, route: ModuleRoute, access: Access, imports: Collection[str], *, cached_only: bool
    ) -> bool:
        """Return whether the request failed only because `go` has tried the path of a package as a module."""
        is_probe = may_be_probe(failure.name)
        is_denied = is_probe and is_access_error(failure)
        may_be_package = is_denied or (failure.verdict is FailureVerdict.UNAVAILABLE and (access.strict or is_probe))
        asks_peers = is_probe and not (cached_only or access.is_public_only)
        is_package = may_be_package and await self.is_package_path(route, cached_only=not asks_peers)
        self._failures.annotate(failure.name, imports, is_package=is_package and is_probe)
        if failure.verdict is FailureVerdict.NOT_FOUND and imports and failure.name.endswith(".info"):
            return await self.is_package_path(route)  # `go` may have the module in its own cache.
        return is_package and (access.strict or is_denied)

    async def _failed(
        self, failure: FetchFailed, route: ModuleRoute, access: Access, falls_back: FallsBack, *, cached_only: bool
    ) -> Response:
        """Record a failure, and return the response for it."""
        path = module_path(route)
        key = route.key if isinstance(route, FileRoute) else None
        if key is not None and access.session is not None and access.session.client_env is not None:
            access.session.client_env.record_failure(key.url_path)
        is_unidentified = key is not None and access.session is None and not (access.is_remote or cached_only)
        known = Circumstances(
            access,
            is_private=not self._privacy.counts_as_public(path),
            has_outdated_ci_value=not access.is_public_only and self._privacy.shared.has_outdated_ci_value(path),
            may_be_with_teammates=key is not None and is_unidentified and self._fetcher.may_be_with_teammates(key),
        )
        failure, response = explain_failure(failure, known)
        if not cached_only:
            self._failures.count(failure)
        if access.session is not None and access.session.record_failure(failure):
            response = failure_response(failure, strict=access.strict, is_reported=True)
        if is_unidentified and failure.advice:  # After a `|` in GOPROXY, `go` prints only the next proxy's error.
            self._failures.add(failure)
        is_refused_zip = key is not None and key.kind is FileKind.ZIP and failure.mark is not None
        return refusal_zip(failure) if is_refused_zip and falls_back is not None and await falls_back() else response

    async def is_package_path(self, route: ModuleRoute, *, cached_only: bool = True) -> bool:
        """Report whether the path is a directory inside an available module, and so probably not a module itself."""
        query: str | None
        match route:
            case FileRoute(key):
                path, query = key.module.path, key.module.version
            case ListRoute(path):
                query = None
            case QueryRoute(path, query):
                pass
        cached_only = cached_only or await is_redundant_probe(path, only_if_nested=True)
        try:
            return await self._version_lists.is_package(path, query, cached_only=cached_only)
        except (StoreError, ZipRefused, OSError):
            return False

    async def _listing(self, route: ListRoute | QueryRoute, access: Access, *, cached_only: bool) -> Response:
        match route:
            case ListRoute(path):
                listing = await self._list(path, access, cached_only=cached_only)
                self._record_listing(access.session, list_name(path), listing)
                return listing_response(listing, "text/plain; charset=utf-8")
            case QueryRoute(path, query):
                is_go = access.session is not None and access.session.prefix_search is not None
                listing = await self._version_lists.query(
                    path, query, cached_only=cached_only, for_go=is_go, upgrades=access.upgrades
                )
                self._record_listing(access.session, query_name(path, query), replace(listing, withheld=""))
                self._record_placeholder(path, listing.body, access)
                return listing_response(listing, "application/json")

    async def _list(self, path: str, access: Access, *, cached_only: bool) -> VersionResponse:
        plan = None if access.session is None else access.session.prefetch_plan
        if cached_only or plan is None:
            return await self._version_lists.versions(path, cached_only=cached_only, upgrades=access.upgrades)
        return await self._prefetcher.versions(plan, path, access.upgrades)

    async def _get(
        self,
        key: FileKey,
        access: Access,
        plan: PrefetchPlan | None,
        recorded_h1: str | None,
        *,
        cached_only: bool,
    ) -> tuple[FetchResult, bool]:
        """Fetch the file, and report whether the session's go.sum lists its hash.

        Raises FetchFailed, also if go.sum lists a different hash.
        """
        session = access.session
        plan = (plan or self._prefetcher.sessionless_plan()) if session is None else session.prefetch_plan
        if plan is not None and plan.is_started and self._store.low_space_message() is not None:
            plan.stop()  # A prefetched file would be dropped, and then downloaded a second time.
        new_request = partial(FetchRequest, key, is_in_graph=session is not None and session.describes_only_graph)

        async def fetch() -> FetchResult:
            if cached_only or plan is None:
                h1 = session.request_h1(key) if session else None
                return await self._fetcher.get(new_request(cached_only=cached_only, h1=h1))
            request = new_request(h1=plan.request_h1(key), takes_unchecked_zips=plan.takes_unchecked_zips)
            with self._prefetcher.requesting(plan, key):
                result = await self._fetcher.get(request)
            self._prefetcher.record_delivery(plan, result)
            return result

        try:
            if cached_only or access.is_public_only or is_for_guest():
                result = await fetch()
            else:
                pins = None if session is None else session.pins
                has_all_pins = session is not None and session.has_all_pins
                result = await self._moved_tags.get(key, fetch, pins, has_all_pins=has_all_pins)
        except FetchFailed as failure:
            raise (failure if cached_only else await self._version_lists.explain_missing(key, failure)) from None
        if recorded_h1 not in (None, result.h1):
            mismatch = Refused("cache", "the file does not match the checksum database")
            raise FetchFailed(str(key), FailureVerdict.REFUSED, [mismatch])
        if session is None:
            return result, False
        try:
            return result, session.check(result.key, result.h1)
        except HashMismatch as error:
            refusal = Refused("go.sum", str(error))
            raise FetchFailed(str(result.key), FailureVerdict.REFUSED, [refusal], str(error)) from error

    def _record_served(
        self, result: FetchResult, access: Access, client: str, *, pinned: bool, cached_only: bool
    ) -> None:
        session = access.session
        self._failures.record_success(str(result.key))
        if result.is_placeholder:
            self._record_placeholder(result.key.module.path, result.body or b"", access)
        credited = result if cached_only else self._record_use(result, access)
        if session is not None:
            session.stats.record(credited, pinned=pinned)
            if pinned and not result.proven:
                self._pin(result, Pin(session.origin))
        if result.source is SourceKind.UPSTREAM:
            self._privacy.record_download(result.key.module.path)
        if not cached_only and access.downloads_as_public(result.key):
            self._privacy.evidence.record_confirmed([result.key.module.path])
        if not cached_only and access.is_download(result.key) and session is not None:
            session.has_downloaded = True
        has_checksum = result.key.kind is not FileKind.INFO
        if has_checksum and not result.proven and self._may_be_verified(result.key.module.path):
            self._unproven_deliveries.record(result.key, session.origin or client if session else client)
        self._store.traffic.count_served(credited.source, credited.size)
        self._audit(result, access)

    def _record_placeholder(self, path: str, info: bytes, access: Access) -> None:
        """Report the response if it is a placeholder. `go` saves the answer to a query under its version too."""
        version = placeholder_version(info)
        if version is not None and (access.is_container or not access.is_remote):
            key = FileKey(ModuleVersion(path, version), FileKind.INFO)
            client_env = None if access.session is None else access.session.client_env
            self._used_files.on_placeholder.notify(key, None if client_env is None else client_env.environ)

    def _may_be_verified(self, path: str) -> bool:
        """Return false for a team's private module. Any other path may be private only while one command runs."""
        return self._privacy.owner(path) is None or self._privacy.may_ask_sumdb(path)

    def _audit(self, result: FetchResult, access: Access) -> None:
        """Log which token caused a download or received a file that may be private."""
        if access.token_name is None and not access.is_remote:
            return
        key = result.key
        if result.source not in (SourceKind.STORE, SourceKind.MODULE_CACHE):
            self._store.audit.token_used("downloaded", key, access.token_name)
        is_unverified = not result.proven and key.kind is not FileKind.INFO
        if not access.is_public_only and (is_unverified or not self._privacy.counts_as_public(key.module.path)):
            self._store.audit.token_used("served", key, access.token_name)

    async def _add_go_mod(self, result: FetchResult, access: Access) -> None:
        """After downloading an `.info` file, get its go.mod for the team, which `go list -m all` does not request.

        Teammates can copy only the go.mod, and accept the `.info` file only with it. The response waits for a team's
        private module, which the node may not get from a Git host in the background. Version control has just
        produced it anyway.
        """
        is_cached = result.source in (SourceKind.STORE, SourceKind.MODULE_CACHE)
        if result.key.kind is not FileKind.INFO or is_cached or not self._used_files.is_sharing:
            return
        key = FileKey(result.key.module, FileKind.MOD)
        if self._privacy.owner(key.module.path) is None:
            self._prefetcher.fetch_in_background(key)
        elif result.source in (SourceKind.VCS, SourceKind.UPSTREAM):
            with suppress(FetchFailed), trio.move_on_after(GO_MOD_TIMEOUT):
                self._used_files.record_file(access.session, await self._fetcher.get(FetchRequest(key)))

    def _record_use(self, result: FetchResult, access: Access) -> FetchResult:
        """Record that a client uses the file, and return it with the source that the statistics should credit."""
        session = access.session
        if access.is_container or not access.is_remote:
            self._used_files.record_file(session, result)
        if session is not None:
            self._outage_count.record_file(session, result)
        in_advance = session is not None and session.is_in_advance
        origin = self._store.savings.count_use(result.key, result.source, result.size, in_advance=in_advance)
        if origin is None or origin.source is result.source:
            return result
        return replace(result, source=origin.source, provider=origin.provider, delta=origin.delta)

    def _pin(self, result: FetchResult, pin: Pin) -> None:
        """Record the go.sum as evidence for the stored file, provided that it is the file that was served."""
        if result.check is not None and not result.check.is_done.is_set():
            result.check.pin = pin
            return
        if self._write_behind.pin(result, pin):
            return
        try:
            for stored in self._store.indexed_copies(result.key):
                if stored.h1 == result.h1:
                    self._store.add_evidence(stored, pin)
        except StoreError as error:
            self._pin_log.failed(str(error), file=str(result.key))

    def _file_response(self, result: FetchResult, target: str) -> Response:
        response = file_response(result)
        # Do not cache an unverified response: `UnprovenDeliveries` must learn of every client that receives it.
        is_final = result.proven or not (
            self._needs_proof(result.key) or self._moved_tags.applies_to(result.key.module)
        )
        if is_final and result.body is not None and result.cacheable and result.source is SourceKind.STORE:
            self._response_cache.put(target, CachedResponse(prerender(response), result))
        return response

    def _record_listing(self, session: Session | None, name: str, listing: VersionResponse) -> None:
        self._failures.record_success(name)
        if listing.old is not None:
            answer = self._failures.record_old_answer(listing.old)
            if session is not None:
                session.stats.record_old_answer(answer)
                session.stats.record_copy(listing.old.path, is_rescue=True)
        elif listing.source is not SourceKind.STORE:
            self._failures.forget_old_answer(name)
        if session is not None:
            session.stats.record_listing(name, listing.withheld)
