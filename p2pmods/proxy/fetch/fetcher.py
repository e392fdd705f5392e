"""Finds a module file for a request: in the store, or else by a search of its sources (`search.py`).

Invariants:

- Nothing is stored or served unless it has passed the checks in `p2pmods.store.trust`. Only a `go` command that
  checks a zip itself may get it earlier; `_may_have_unchecked` decides that.
- Identical requests share one fetch (singleflight), which continues if a client disconnects. If its download has
  stalled too, the search ends, so that a retry does not wait for the remaining sources.
- If the request has a GOPROXY list of its own, the entries before the upstream come before any other machine. Only
  their answer shows whether the path may be sent to anyone else.
"""

from __future__ import annotations

from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.request_context import fail_fast
from p2pmods.base.concurrency.singleflight import ModuleSingleflight
from p2pmods.base.concurrency.supervision import error_boundary
from p2pmods.base.concurrency.waiting_clients import Waiters, current_waiters, has_waiting_client
from p2pmods.base.errors import (
    FailureVerdict,
    NotFound,
    P2pmodsError,
    Refused,
    SourceError,
    StoreChanged,
    StoreError,
    Unavailable,
)
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.config.policy.marks import UPSTREAM_STATES, VersionRefused
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.proxy.fetch.attempts.early_lookup import discard
from p2pmods.proxy.fetch.peers.by_hash import download_by_hash
from p2pmods.proxy.fetch.request import FetchRequest
from p2pmods.proxy.fetch.search import Search, local_sources
from p2pmods.proxy.fetch.withdrawals import refused_failure
from p2pmods.proxy.ingest.fetch_result import (
    CachedOnlyMiss,
    FetchFailed,
    FetchResult,
    failure_verdict,
    synthesized_info,
)
from p2pmods.proxy.ingest.private_module_verifier import USE_GO_SUM
from p2pmods.sources.upstream.errors import Unreachable
from p2pmods.sources.upstream.goproxy_list import fails_go_too
from p2pmods.sources.upstream.sink import BytesSink
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Iterator

    from p2pmods.proxy.fetch.recent_failures import RecentFailures
    from p2pmods.proxy.fetch.sources import SourceOutcome, Sources

# The maximum number of prefetched files whose source is remembered until a client requests them.
MAX_PREFETCH_SOURCES: Final = 10_000

Outcome = FetchResult | FetchFailed


class Fetcher:
    """Gets the immutable files (`.info`, `.mod` and zip) of module versions from the store or from `sources`."""

    def __init__(self, sources: Sources, failures: RecentFailures) -> None:
        self.local_by_hash = sources.local_by_hash
        self.get_uncommitted = sources.in_memory.checked
        self.wait_checked = sources.in_memory.unchecked_zips.flush
        self.wait_committed = sources.write_behind.wait_committed
        self.attach_proof = sources.prover.attach_proof  # for a proof that was fetched on behalf of a peer
        self._sources = sources
        self._store = sources.store
        self._upstream = sources.upstream
        self._peers = sources.peers
        self._ingester = sources.ingester
        self._block_check = sources.block_check
        self.local_files = sources.local_files
        self._failures = failures
        # The fetches in flight that began without a waiting client.
        self._prefetching: dict[FileKey, tuple[trio.CancelScope, Waiters]] = {}
        # The source and provider of each prefetched file that no client has requested yet.
        self._prefetch_sources: BoundedDict[FileKey, FetchResult] = BoundedDict(MAX_PREFETCH_SOURCES)
        self._singleflight = ModuleSingleflight[Outcome](sources.nursery, (FetchFailed, StoreError))
        self._by_hash = ModuleSingleflight[FetchResult](sources.nursery, (FetchFailed, StoreError))

    async def get(self, request: FetchRequest) -> FetchResult:
        """Return the file from the first source that has it.

        Raises FetchFailed, and StoreError if the index is unavailable.
        """
        key = request.key
        try:
            with request.applied():
                if not request.cached_only and (fresh := await self._bypass_withdrawal(key)) is not None:
                    return fresh
                return await self._deliver(request, await self._find_checked(request))
        except VersionRefused as error:
            raise refused_failure(str(key), error.mark) from error

    async def _find_checked(self, request: FetchRequest) -> Outcome:
        """Like `_find`, but wait for the check of a zip that the requester may not have unchecked."""
        while True:
            outcome = await self._find(request)
            if isinstance(outcome, FetchFailed) or outcome.check is None or _may_have_unchecked(request, outcome):
                return outcome
            outcome.check.hurry()
            if (checked := await outcome.check.wait()) is not None:
                return replace(checked, source=outcome.source)
            self._prefetch_sources.pop(request.key, None)  # It was rejected. The next download is checked at once.

    async def _find(self, request: FetchRequest) -> Outcome:
        """Return the stored file, or else the outcome of a search that identical requests share."""
        key = request.key
        path = key.module.path
        flight = key, request.h1, request.cached_only  # `ModuleSingleflight` also separates the purposes.
        fetch = partial(self._fetch, request)
        joins_prefetch = key in self._prefetching
        joins_search = self._singleflight.is_running(path, flight)
        outcome = await self._stored(request) or await self._singleflight.get(path, flight, fetch)
        if _deserves_own_attempt(outcome, joined_prefetch=joins_prefetch, joined_search=joins_search):
            outcome = await self._stored(request) or await self._singleflight.get(path, flight, fetch)
        return outcome

    async def _stored(self, request: FetchRequest) -> FetchResult | None:
        """Return the file if it needs no search. Raises VersionRefused."""
        key, h1 = request.key, request.h1
        try:
            self._store.check_allowed(key)
            pending = self._sources.in_memory.pending(key)
            if pending is not None:  # if its prefetch is just finishing, join it to learn the file's source
                return None if key in self._prefetching else pending
            # An internal error counts as a cache miss.
            with error_boundary("a cache read", expected=P2pmodsError, file=str(key)):
                stored = await self._store.get(key)
                if stored is not None and self._store.is_still_trusted(stored):
                    if stored.source.kind is SourceKind.PEER and not request.cached_only:
                        self._sources.prover.store_record(key)
                    return self._ingester.from_store(stored)
                if stored is not None and h1 is not None and stored.h1 == h1:  # It needs no signer for this client.
                    return replace(self._ingester.from_store(stored), cacheable=False)
            # `go` asks for two files at a time, so a search that only finds a prefetched file would slow it down.
            if h1 is not None and key not in self._prefetching:
                return self._sources.in_memory.deferred_proofs.get(key, h1)
        except (StoreChanged, StoreError):
            pass  # the file changed or the disk failed since the lookup: treat it as a miss
        return None

    async def _fetch(self, request: FetchRequest) -> Outcome:
        """Try all sources of a file that is not in the store."""
        key = request.key
        if (pending := self._sources.in_memory.pending(key)) is not None:
            return pending  # it arrived during this request's store lookup
        tried: list[SourceError] = []
        search = Search(self._sources, request)
        for attempt in local_sources(search):  # They never run in parallel, so this needs no race.
            outcome = await attempt.call()
            if isinstance(outcome, FetchResult):
                return outcome
            if outcome is not None:
                tried = [outcome.with_traceback(None)]  # A cycle through this frame would keep a result's file open.
        if request.cached_only:
            tried.append(CachedOnlyMiss())
        elif request.privacy.proxies and (found := await self._try_earlier_entries(request)) is not None:
            return found
        elif isinstance(remote := await self._search_remote(search), FetchResult):
            return remote
        else:
            from_peers = None if self._peers is None else self._peers.fetcher.explain_miss(key)
            earlier = [error for error in search.errors if error is not remote]
            tried += filter(None, [from_peers, *earlier, remote])  # The last one decides.
        if key.kind is FileKind.INFO and await search.can_synthesize(failure_verdict(tried)):
            return synthesized_info(key)
        advice = self._team_advice(request) or self._go_sum_advice(request, tried[-1])
        failure = FetchFailed(str(key), failure_verdict(tried), tried, advice=advice)
        if has_waiting_client():  # a failed prefetch is not worth reporting
            self._failures.add(failure)
        return failure

    async def _search_remote(self, search: Search) -> FetchResult | SourceError:
        """Search the sources on other machines, and return the file or the last error."""
        outcome = await search.run() if has_waiting_client() else await self._prefetch(search)
        return outcome or Unavailable("search", "no source could be tried")

    async def _prefetch(self, search: Search) -> SourceOutcome:
        """Search for a file that no client has requested yet, and remember its source for the first one that does."""
        key = search.request.key
        with self._as_prefetch(key) as scope:
            outcome = await search.run()
        if scope.cancelled_caught:
            return Unavailable("prefetch", "canceled, because its command has ended")
        is_reported = has_waiting_client() or search.shared.is_from_other_search
        if isinstance(outcome, FetchResult) and not is_reported:
            # Do not keep the file open.
            self._prefetch_sources[key] = replace(outcome, body=None, open=None, check=None)
        return outcome

    @contextmanager
    def _as_prefetch(self, key: FileKey) -> Iterator[trio.CancelScope]:
        """Let `cancel_prefetch` end the block."""
        with trio.CancelScope() as scope:
            self._prefetching.setdefault(key, (scope, current_waiters() or Waiters()))
            try:
                yield scope
            finally:
                self._prefetching.pop(key, None)

    async def _deliver(self, request: FetchRequest, outcome: Outcome) -> FetchResult:
        """Adapt an outcome that several requests may share to one of them. Raises FetchFailed and VersionRefused."""
        key, h1 = request.key, request.h1
        if isinstance(outcome, FetchFailed):
            self._store.check_allowed(key)  # if the search led to a withdrawal, that is the better error
            raise outcome.with_traceback(None)
        if (mark := self._store.refusal(key)) is not None and mark.state not in UPSTREAM_STATES:
            raise VersionRefused(mark)  # It was refused during the download. The block check handles the other marks.
        result = outcome
        # The first client to request a prefetched file sees the source that it came from, not the store.
        if has_waiting_client() and (prefetched := self._prefetch_sources.pop(key, None)) is not None:
            result = replace(result, source=prefetched.source, provider=prefetched.provider, delta=prefetched.delta)
        is_in_doubt = result.h1 not in (None, h1) and not result.proven
        if h1 is not None and is_in_doubt:
            fetch = partial(self._fetch_by_hash, result, h1, request.cached_only)
            result = await self._by_hash.get(key.module.path, (key, h1, request.cached_only), fetch)
        elif h1 is None and not request.cached_only and self._is_ambiguous(result):
            result = await self._by_hash.get(key.module.path, key, partial(self._fetch_current, key))
        if not request.cached_only:
            await self._block_check.enforce(result)
        return result

    async def read(self, module: ModuleVersion, kind: FileKind, *, cached_only: bool = False) -> bytes:
        """Like `get`, but return the content of an `.info` or `.mod` file."""
        result = await self.get(FetchRequest(FileKey(module, kind), cached_only=cached_only))
        return result.body or b""

    def cancel_prefetch(self, key: FileKey) -> None:
        """End the download of `key` unless a command needs it."""
        if key in self._prefetching:
            scope, waiters = self._prefetching[key]
            if not waiters.is_needed():
                scope.cancel()

    async def _bypass_withdrawal(self, key: FileKey) -> FetchResult | None:
        """Handle a client's request for a withdrawn version as `go` alone would, by asking the upstream again.

        Returns an `.info` or `.mod` file if the upstream still serves it, and None in every other case. For a zip,
        this may reinstate the version, so that the normal search finds it.
        """
        if not any(mark.state in UPSTREAM_STATES for mark in self._store.marks(key)) or not has_waiting_client():
            return None
        if key.kind is FileKind.ZIP:
            await self._block_check.retry_refused(key.module)
            return None
        with fail_fast():
            outcome = await Search(self._sources, FetchRequest(key)).upstream.file()
        return replace(outcome, cacheable=False) if isinstance(outcome, FetchResult) else None

    def _is_ambiguous(self, result: FetchResult) -> bool:
        """Return whether `go` has fetched this file by itself, and the node also has other content for it."""
        if result.proven or result.h1 is None or not has_waiting_client():
            return False
        with suppress(StoreError):
            row = self._store.file_rows.get(result.key)
            if row is not None and row.source.kind is SourceKind.MODULE_CACHE:
                return len(self._store.kept.hashes(row.key)) > 1 and self._store.signed_h1(row.key) is None
        return False

    async def _fetch_current(self, key: FileKey) -> FetchResult:
        """Return the content that the origin has now, because nothing else can decide. Raises FetchFailed."""
        if (found := await download_by_hash(self._ingester, self._upstream, key, None)) is not None:
            return found
        reason = f"the copies of {key.module} differ, and its origin did not deliver it"
        raise FetchFailed(str(key), FailureVerdict.REFUSED, [Refused("cache", reason, advice=USE_GO_SUM)])

    async def _fetch_by_hash(self, local: FetchResult, h1: str, cached_only: bool) -> FetchResult:
        """Return the file with the hash `h1` from any source, or else `local`, the local file with a different hash.

        A file that is found by hash is only for commands whose go.sum has that hash, so it is not cacheable.
        """
        key = local.key
        found: SourceOutcome = None
        if not any(proof.h1 != h1 for proof in self._sources.prover.cached_hashes(key)):
            found = await self.local_by_hash.find(key, h1)
            if found is None and not cached_only:
                search = Search(self._sources, FetchRequest(key, h1))
                found = await search.swarm.neighbors() or await search.optional.file()
                found = found or await download_by_hash(self._ingester, self._upstream, key, h1)
        return replace(found, cacheable=False) if isinstance(found, FetchResult) else local

    async def get_for_peer(self, key: FileKey) -> FetchResult:
        """Return an `.info` or `.mod` file that a peer requests from this node as its home. Raises FetchFailed.

        A cached file is not fetched again, even if it is still unverified. See PeerMetadataCache.
        """
        assert self._peers is not None
        if (mark := self._store.refusal(key)) is not None:
            raise refused_failure(str(key), mark)
        if (download := self._sources.downloads.get(key)) is not None:  # this node is downloading it for a client
            await download.wait()
        pending = self._sources.in_memory.pending(key)
        if pending is not None:
            return pending
        cached = None
        with suppress(StoreError, VersionRefused):
            stored = await self._store.get(key)
            body = None if stored is None else self._ingester.from_store(stored).body
            if stored is not None and body is not None:
                cached = (body, stored.source)
        return await self._peers.metadata_cache.fetch(key, cached)

    async def _try_earlier_entries(self, request: FetchRequest) -> FetchResult | None:
        """Try the entries before the upstream, and then continue as for a request from `go`. Raises FetchFailed.

        Returns None if `go` may not get past them. The search then follows the whole list, and keeps the path hidden.
        """
        earlier = self._upstream.earlier_entries(request.key.module.path)
        if not earlier:
            return None
        first = replace(request, privacy=request.privacy._replace(proxies=earlier))
        with first.applied(), fail_fast():
            outcome = await Search(self._sources, first).upstream.file()
            if not isinstance(outcome, SourceError):
                return outcome
            has_only_pipes = all(step.fall_through_any for step in earlier)
            if not (isinstance(outcome, NotFound) or (has_only_pipes and fails_go_too(outcome))):
                return None
        return await self.get(self._skipping(len(earlier), request))

    async def past_earlier_entries(self, request: FetchRequest) -> FetchRequest:
        """Return the applied `request` without the entries before the upstream, if they all lack its module.

        A file in Go's module cache may have come from one of them, so it would otherwise never be verified or shared.
        """
        module = request.key.module
        if earlier := self._upstream.earlier_entries(module.path):
            first = replace(request, privacy=request.privacy._replace(proxies=earlier))
            with first.applied(), fail_fast(), suppress(SourceError):
                try:
                    await self._upstream.fetch_file(FileKey(module, FileKind.MOD), BytesSink(), discard)
                except NotFound:
                    return self._skipping(len(earlier), request)
        return request

    def _skipping(self, count: int, request: FetchRequest) -> FetchRequest:
        later = request.privacy.proxies[count:]
        return replace(request, privacy=request.privacy.following(later, self._upstream.steps))

    def _team_advice(self, request: FetchRequest) -> str:
        """Return the advice to create a team if only a peer's cache could still have the file, or else ""."""
        if request.h1 is None or self._peers is None:
            return ""
        if not self._upstream.state.is_down or not self._peers.fetcher.has_only_public_peers(request.key):
            return ""
        return f"to get it from a peer's cache, run `{suggest('team create NAME')}` and have the peer join the team"

    def _go_sum_advice(self, request: FetchRequest, error: SourceError) -> str:
        """Return the advice for a shared private file that teammates may still have under its hash, or else ""."""
        lacks_advice = isinstance(error, Unavailable) and not error.advice
        if request.h1 is not None or not lacks_advice:
            return ""
        if self._sources.team_for(request.key.module.path) is None:
            return ""
        return "try again when its host responds, or copy its lines from the go.sum of an online teammate who has it"

    def may_be_with_teammates(self, key: FileKey) -> bool:
        """Return whether only teammates could supply the file now, if the node knew its hash."""
        return self._peers is not None and self._upstream.state.is_down and self._peers.fetcher.has_private_peers(key)


def _may_have_unchecked(request: FetchRequest, result: FetchResult) -> bool:
    """Return whether the requester will itself compare the unchecked zip `result` with the hash that it should have.

    A second request may be the retry of a command that has rejected the zip, so it waits for the check.
    """
    is_first_request = result.check is not None and result.check.is_untouched
    return is_first_request and request.takes_unchecked_zips and request.h1 == result.h1


def _deserves_own_attempt(outcome: Outcome, *, joined_prefetch: bool, joined_search: bool) -> bool:
    """Return whether a client should repeat a search that it has only joined.

    A prefetch ran at low priority among many others, so its failure says little. An earlier client's search may have
    met an outage that has ended since.
    """
    if isinstance(outcome, FetchResult) or outcome.verdict is not FailureVerdict.UNAVAILABLE:
        return False
    met_outage = any(isinstance(error, Unreachable) for error in outcome.tried)
    return has_waiting_client() and (joined_prefetch or (joined_search and met_outage))
