"""Serves the Go module proxy protocol: module files, version lists and version queries."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.api.response_cache import Ready, ResponseCache
from p2pmods.api.responses import failure_answer, file_answer, listing_answer
from p2pmods.api.routes import FileRoute, ListRoute, QueryRoute
from p2pmods.concurrency.backoff import FailureLog
from p2pmods.errors import HashMismatch, Refused, StoreChanged, StoreError, Unavailable, ZipRefused
from p2pmods.fetch.local_files import settled_file
from p2pmods.fetch.prefix_probes import may_be_probe
from p2pmods.fetch.version_lists import list_name, query_name
from p2pmods.httpd.message import ready_made
from p2pmods.ingest.outcome import FailureVerdict, FetchFailed, Served
from p2pmods.trust.evidence import Pin, SourceKind

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from p2pmods.alarms.raising import Receivers
    from p2pmods.api.sessions import Access, Session
    from p2pmods.fetch.fetcher import Fetcher
    from p2pmods.fetch.prefetch import LookAhead
    from p2pmods.fetch.recent_failures import Failures
    from p2pmods.fetch.version_lists import Listings
    from p2pmods.gomod.module import FileKey
    from p2pmods.httpd.message import Response
    from p2pmods.ingest.write_behind import WriteBehind
    from p2pmods.store.store import Store


class DownloadApi:
    """The handler for module proxy requests.

    It gets each file from the `Fetcher`, checks it against the session's go.sum, and records it in the statistics.
    """

    def __init__(
        self,
        store: Store,
        fetcher: Fetcher,
        listings: Listings,
        receivers: Receivers,
        write_behind: WriteBehind,
        failures: Failures,
        look_ahead: LookAhead,
        *,
        is_proof_wanted: Callable[[FileKey], bool],
    ) -> None:
        self._store = store
        self._fetcher = fetcher
        self._listings = listings
        self._receivers = receivers
        self._write_behind = write_behind
        self._failures = failures
        self._look_ahead = look_ahead
        self._is_proof_wanted = is_proof_wanted
        self._pin_log = FailureLog("failed to record go.sum pin")
        self._small = ResponseCache(lambda: store.generation)

    def ready(self, target: str, session: Session | None) -> bytes | None:
        """Return the cached response for a metadata file, or None if `respond` has to handle the request."""
        ready = self._small.get(target)
        if ready is None:
            return None
        if session is not None and not session.take(ready.served):
            return None
        self._store.count(SourceKind.STORE, ready.served.size)
        return ready.answer

    def is_settled(self, route: object) -> bool:
        """Report whether the route names a cached file that is final: no client's go.sum could select another."""
        return isinstance(route, FileRoute) and settled_file(self._store, route.key) is not None

    async def answer(
        self,
        route: FileRoute | ListRoute | QueryRoute,
        access: Access,
        *,
        only_held: bool,
        client: str,
        target: str,
        import_paths: Collection[str] = (),
    ) -> Response:
        """Respond to a module proxy request. Errors from sources and from the store become error responses.

        `target` is the request path without its token. `import_paths` are the packages on the client's command line,
        if they are known.
        """
        try:
            return await self._answer(route, access, only_held, client, target)
        except FetchFailed as failure:
            may_be_package = failure.verdict is FailureVerdict.UNAVAILABLE and (
                access.strict or may_be_probe(failure.name)
            )
            is_package = may_be_package and await self.is_no_module(route)
            self._failures.annotate(failure.name, import_paths, is_package=is_package and may_be_probe(failure.name))
            if access.strict and is_package:
                return failure_answer(failure, alone=False)
            is_probe = bool(import_paths) and failure.name.endswith(".info")
            if is_probe and failure.verdict is FailureVerdict.NOT_FOUND and await self.is_no_module(route):
                return failure_answer(failure, alone=access.strict)  # `go` may have the module in its own cache.
            if not only_held:
                self._failures.count(failure)
            is_reported = False
            if access.session is not None:
                is_reported = access.session.record_failure(failure)
            elif isinstance(route, FileRoute) and not only_held:
                failure = self._fetcher.with_run_advice(route.key, failure)
                # After a `|` in GOPROXY, `go` prints only the next proxy's error. Record this one for `status`.
                if failure.advice:
                    self._failures.add(failure)
            return failure_answer(failure, alone=access.strict, is_told=is_reported)
        except StoreError as error:
            store_failure = FetchFailed(
                target.removeprefix("/"), FailureVerdict.UNAVAILABLE, [Unavailable("cache", str(error))]
            )
            self._failures.count(store_failure)
            return failure_answer(store_failure, alone=access.strict)

    async def is_no_module(self, route: FileRoute | ListRoute | QueryRoute) -> bool:
        """Report whether the path is a directory inside a cached module, and so probably not a module itself."""
        try:
            if isinstance(route, FileRoute):
                return await self._listings.lies_in_held_module(route.key.module.path, route.key.module.version)
            return await self._listings.lies_in_held_module(route.path, None)
        except (FetchFailed, StoreError, ZipRefused, OSError):
            return False

    async def _answer(
        self, route: FileRoute | ListRoute | QueryRoute, access: Access, only_held: bool, client: str, target: str
    ) -> Response:
        match route:
            case FileRoute(key):
                result, pinned = await self._get(key, access.session, only_held=only_held)
                try:
                    response = self._file_answer(result, target)
                except StoreChanged:  # The file was removed before it could be opened, so this is a cache miss.
                    result, pinned = await self._get(key, access.session, only_held=only_held)
                    response = self._file_answer(result, target)
                self._failures.note_success(str(key))
                self._account(result, access.session, client, pinned=pinned)
                return response
            case ListRoute(path):
                listing = await self._listings.versions(path, only_held=only_held)
                self._record_listing(access.session, list_name(path), listing.held_back)
                return listing_answer(listing, "text/plain; charset=utf-8")
            case QueryRoute(path, query):
                listing = await self._listings.query(path, query, only_held=only_held)
                self._record_listing(access.session, query_name(path, query))
                return listing_answer(listing, "application/json")

    async def _get(self, key: FileKey, session: Session | None, *, only_held: bool) -> tuple[Served, bool]:
        """Fetch the file, and report whether the session's go.sum lists its hash.

        Raises FetchFailed, also if go.sum lists a different hash.
        """
        plan = self._look_ahead.plan_of_unknown() if session is None else session.ahead
        if plan is not None and plan.is_begun and self._store.shortage() is not None:
            plan.stop()  # A prefetched file would be dropped, and then downloaded a second time.
        if only_held or plan is None:
            result = await self._fetcher.get(
                key, only_held=only_held, h1=session.h1_to_ask_by(key) if session else None
            )
        else:
            result = await self._look_ahead.get(plan, key)
        if session is None:
            return result, False
        try:
            return result, session.check(result.key, result.h1)
        except HashMismatch as error:
            refusal = Refused("go.sum", str(error))
            raise FetchFailed(str(result.key), FailureVerdict.REFUSED, [refusal], str(error)) from error

    def _account(self, served: Served, session: Session | None, client: str, *, pinned: bool) -> None:
        if session is not None:
            session.tally.record(served, pinned=pinned)
            if pinned and not served.proven:
                self._pin(served, Pin(session.origin))
        if not served.proven:
            self._receivers.note(served.key, session.origin or client if session else client)
        self._store.count(served.source, served.size)

    def _pin(self, served: Served, pin: Pin) -> None:
        """Record the go.sum as evidence for the stored file, provided that it is the file that was served."""
        if self._write_behind.pin(served, pin):
            return
        try:
            for stored in self._store.held(served.key):
                if stored.h1 == served.h1:
                    self._store.add_evidence(stored, pin)
        except StoreError as error:
            self._pin_log.failed(str(error), file=str(served.key))

    def _file_answer(self, served: Served, target: str) -> Response:
        response = file_answer(served)
        # Do not cache an unverified response: `UnprovenDeliveries` must learn of every client that receives it.
        is_final = served.proven or not self._is_proof_wanted(served.key)
        if is_final and served.body is not None and served.lasting and served.source is SourceKind.STORE:
            self._small.put(target, Ready(ready_made(response), served))
        return response

    def _record_listing(self, session: Session | None, name: str, held_back: str | None = None) -> None:
        self._failures.note_success(name)
        if session is not None:
            session.tally.record_listing(name, held_back)
