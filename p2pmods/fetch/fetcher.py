"""Finds a file for a request: in the store, the module cache, at peers, or upstream. The order is decided here only.

Identical requests share one fetch, which goes on when a client hangs up. Nothing is stored or served that did not
pass the checks of `trust`.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from p2pmods.concurrency.race import Attempt, NoOffer, race
from p2pmods.concurrency.request_context import in_haste
from p2pmods.concurrency.singleflight import Singleflight
from p2pmods.concurrency.supervision import border
from p2pmods.concurrency.waiters import is_awaited
from p2pmods.errors import (
    P2pmodsError,
    Poisoned,
    Refused,
    SourceError,
    StoreChanged,
    StoreError,
    Tombstoned,
    Unavailable,
    Withdrawn,
)
from p2pmods.fetch.peers.by_hash import named_from_upstream
from p2pmods.fetch.sources import Search, Sources, synthesised
from p2pmods.gomod.module import FileKey, FileKind
from p2pmods.hints import hint
from p2pmods.ingest.outcome import CACHED_ONLY_MISS, FailureVerdict, FetchFailed, Served, verdict_of
from p2pmods.store.index.side_tables import UPSTREAM_STATES
from p2pmods.trust.evidence import SourceKind
from p2pmods.upstream.errors import PolicyRefusal
from p2pmods.upstream.proxy.client_env import shell_for
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from p2pmods.fetch.local_files import HeldVersions
    from p2pmods.fetch.recent_failures import Failures

UNSERVED: Final = 10_000  # files whose source is remembered until a client gets them

Table = Iterator[Attempt[Served]]

# The sources of a file that the store lacks. docs/internals/architecture.md says when each has something to offer.


def on_this_machine(search: Search) -> Table:
    yield _source(search.pinned)
    yield _source(search.module_cache)


def shared_in_a_swarm(search: Search) -> Table:
    yield _source(search.running_search)
    yield _source(search.colleagues)
    yield _source(search.origin)


def any_other(search: Search) -> Table:
    yield _source(search.neighbours_in_an_outage)
    yield _source(search.running_search)
    yield _source(search.kept_for_peers, is_hasty=True, head_start=search.limits.upstream)
    yield _source(search.home, is_hasty=True)
    yield _source(search.upstream, is_hasty=True, head_start=search.limits.upstream)
    yield _source(search.providers, is_hasty=True)
    yield _source(search.neighbours)
    if search.forget_silence():  # nobody has it, and the line may only be slow
        yield _source(search.home)
        yield _source(search.upstream, head_start=search.limits.upstream)
        yield _source(search.providers)
    yield _source(search.fetch_of_another)


def _source(
    ask: Callable[[], Awaitable[Served | None]], *, is_hasty: bool = False, head_start: float = math.inf
) -> Attempt[Served]:
    """`is_hasty`: an upstream that is silent has failed. A policy refusal ends the search."""

    async def call() -> Served:
        with in_haste() if is_hasty else nullcontext():
            if (found := await ask()) is None:
                raise NoOffer
            return found

    return Attempt(call, head_start, final=PolicyRefusal)


def _not_allowed(key: FileKey, error: Poisoned | Tombstoned) -> FetchFailed:
    """The failure for a file that the store has marked."""
    if not isinstance(error, Withdrawn):
        advice = error.advice if isinstance(error, Tombstoned) else f"run `{hint('alarms')}` for details"
        return FetchFailed(str(key), FailureVerdict.REFUSED, [Refused("cache", str(error))], str(error), advice)
    advice = f"use another version, and run `{hint('alarms')}` to list the affected projects"
    return FetchFailed(str(key), FailureVerdict.REFUSED, [Refused("upstream", error.reason)], error.summary, advice)


class Fetcher:
    """Gets one immutable file (`.info`, `.mod` or zip) of one module version."""

    def __init__(self, sources: Sources, holdings: HeldVersions, failures: Failures) -> None:
        self.held = sources.held
        self.get_uncommitted = sources.get_uncommitted
        self.attach_proof = sources.proofs.attach_proof  # a proof that was fetched for others
        self._sources = sources
        self._store = sources.store
        self._upstream = sources.upstream
        self._peers = sources.peers
        self._proofs = sources.proofs
        self._intake = sources.intake
        self._write_behind = sources.write_behind
        self._policy_check = sources.policy_check
        self._holdings = holdings
        self._failures = failures
        self._unasked: set[FileKey] = set()  # under way though no client has asked for them
        # What came before a client asked: from where, and from which peer.
        self._unserved: BoundedDict[FileKey, tuple[SourceKind, str]] = BoundedDict(UNSERVED)
        self._singleflight: Singleflight[Served] = Singleflight(sources.nursery, (FetchFailed, StoreError))

    async def get(self, key: FileKey, *, only_held: bool = False, h1: str | None = None) -> Served:
        """The file, from the first source that has it. Raises FetchFailed, and StoreError when the index is gone.

        `only_held`: look only into the store and the module cache. `h1` is the hash that the asker's go.sum names: a
        file that nothing else vouches for is good enough if it has that, and one with another hash is the answer only
        if it is proven or nobody has the right one. The first client to get a file that came unasked is told from
        where.
        """
        try:
            if not only_held and (fresh := await self._bypass_withdrawal(key)) is not None:
                return fresh
            served = await self._find(key, only_held=only_held, h1=h1)
            if not only_held:
                await self._policy_check.enforce(served)
        except (Poisoned, Tombstoned) as error:
            raise _not_allowed(key, error) from error
        return served

    async def _bypass_withdrawal(self, key: FileKey) -> Served | None:
        """Treat a client's request for a withdrawn version as `go` alone would: ask the upstream again.

        Returns an `.info` or `.mod` if the upstream still serves it. For a zip, this may reinstate the version.
        """
        if not any(mark.state in UPSTREAM_STATES for mark in self._store.marks(key)) or not is_awaited():
            return None
        if key.kind is FileKind.ZIP:
            await self._policy_check.reconsider(key.module)
            return None
        with suppress(SourceError), in_haste():
            if (served := await Search(self._sources, key, None).upstream()) is not None:
                return replace(served, lasting=False)
        return None

    async def _find(self, key: FileKey, *, only_held: bool, h1: str | None) -> Served:
        was_unasked = is_awaited() and key in self._unasked
        try:
            served = await self._get(key, only_held=only_held, h1=h1)
        except FetchFailed as failure:
            self._store.check_allowed(key)  # the search may have led to a withdrawal, which explains it best
            if not was_unasked or failure.verdict is not FailureVerdict.UNAVAILABLE:
                raise
            served = await self._get(key, only_held=only_held, h1=h1)  # it failed among many that nobody waited for
        if is_awaited() and (came := self._unserved.pop(key, None)) is not None:
            served = replace(served, source=came[0], giver=came[1])
        if h1 is None or served.h1 in (None, h1) or served.proven:
            return served
        shared = "named", key, only_held, h1, shell_for(key.module.path)
        return await self._singleflight.get(shared, partial(self._named, served, h1, only_held))

    async def _get(self, key: FileKey, *, only_held: bool, h1: str | None) -> Served:
        try:
            self._store.check_allowed(key)
            pending = self._pending(key)
            if pending is not None:  # if it has only just come, its fetch still has to tell from where
                return await self._join_fetch(key, only_held, h1) if key in self._unasked else pending
            with border("a cache read", expected=P2pmodsError, file=str(key)):  # a fault is a miss too
                stored = await self._store.get(key)
                if stored is not None and self._store.still_counts(stored):
                    if stored.source.kind is SourceKind.PEER and not only_held:
                        self._proofs.keep_record(key)
                    return self._intake.from_store(stored)
        except (StoreChanged, StoreError):
            pass  # the file changed or the disk failed since the lookup: treat it as a miss
        return await self._join_fetch(key, only_held, h1)

    async def _join_fetch(self, key: FileKey, only_held: bool, h1: str | None) -> Served:
        shared = key, only_held, h1, shell_for(key.module.path)  # no command gets another one's "access denied"
        return await self._singleflight.get(shared, partial(self._fetch, key, only_held, h1))

    async def _named(self, other: Served, h1: str, only_held: bool) -> Served:
        """What a go.sum names, for its commands alone, from anybody who has it; else `other`, which is here."""
        key, found = other.key, None
        if not any(proof.h1 != h1 for proof in self._proofs.known(key)):
            found = await self.held.find(key, h1)
            if found is None and not only_held:
                found = await Search(self._sources, key, h1).neighbours()
                found = found or await named_from_upstream(self._intake, self._upstream, key, h1)
        return other if found is None else replace(found, lasting=False)

    async def get_for_peer(self, key: FileKey) -> Served:
        """An `.info` or `.mod` that another node asks this home for, see SmallFilesForPeers. Raises FetchFailed.

        A file that is already held is not fetched again, even if its proof is still missing.
        """
        assert self._peers is not None
        if (download := self._sources.downloads.get(key)) is not None:  # for a client of this node
            await download.wait()
        pending = self._pending(key)
        if pending is not None:
            return pending
        held = None
        with suppress(StoreError, Poisoned, Tombstoned):
            stored = await self._store.get(key)
            body = None if stored is None else self._intake.from_store(stored).body
            if stored is not None and body is not None:
                held = (body, stored.source)
        return await self._peers.metadata_cache.fetch(key, held)

    def _pending(self, key: FileKey) -> Served | None:
        pending = self._write_behind.get(key)
        return None if pending is None else replace(pending, source=SourceKind.STORE)

    async def _fetch(self, key: FileKey, only_held: bool, h1: str | None) -> Served:
        pending = self._pending(key)
        if pending is not None:
            return pending  # it arrived during this request's store lookup
        tried: list[SourceError] = []
        try:
            with suppress(NoOffer):
                return await race(on_this_machine(Search(self._sources, key, h1)), losing=SourceError)
        except SourceError as error:
            tried.append(error)
        if only_held:
            tried.append(Unavailable("cache", CACHED_ONLY_MISS))
        else:
            try:
                return await self._from_outside(key, h1)
            except SourceError as error:
                if self._peers is not None:
                    tried.append(self._peers.fetcher.explain_miss(key))
                tried.append(error)  # last, as `verdict_of` goes by the last error
        if key.kind is FileKind.INFO:
            await self._write_behind.wait_empty()
            if self._holdings.has_any(key.module):
                return synthesised(key)
        raise self._failed(key, tried, self._advice(key, h1))

    async def _from_outside(self, key: FileKey, h1: str | None) -> Served:
        """From peers or upstream; in an outage from any neighbour that has what go.sum names. Raises SourceError."""
        if is_awaited():
            return await self._search_outside(key, h1)
        self._unasked.add(key)
        try:
            served = await self._search_outside(key, h1)
        finally:
            self._unasked.discard(key)
        if not is_awaited():
            self._unserved[key] = served.source, served.giver
        return served

    async def _search_outside(self, key: FileKey, h1: str | None) -> Served:
        is_shared = self._peers is not None and self._peers.private_modules.mesh_for(key.module.path) is not None
        table = shared_in_a_swarm if is_shared else any_other
        search, served = Search(self._sources, key, h1), None
        try:
            served = await race(table(search), losing=SourceError)
        finally:
            search.finish(served)
        return served

    def _advice(self, key: FileKey, h1: str | None) -> str:
        """What opens colleagues' caches, where only they could still have the file that a go.sum names."""
        peers = self._peers
        if h1 is None or peers is None or not self._upstream.is_offline or not peers.fetcher.lacks_colleagues(key):
            return ""
        return f"to get it from a peer's cache, run `{hint('swarm create NAME')}` and have the peer join the team"

    def with_run_advice(self, key: FileKey, failure: FetchFailed) -> FetchFailed:
        """`failure` for a client without a go.sum; where colleagues could help, with the command that brings it."""
        peers, is_unavailable = self._peers, failure.verdict is FailureVerdict.UNAVAILABLE
        if peers is None or not (is_unavailable and self._upstream.is_offline and peers.fetcher.has_colleagues(key)):
            return failure
        advice = f"build with `{hint('run -- go build ./...')}` to request it from teammates by its go.sum hash"
        return FetchFailed(failure.name, failure.verdict, failure.tried, failure.hint, advice)

    def _failed(self, key: FileKey, tried: list[SourceError], advice: str) -> FetchFailed:
        failure = FetchFailed(str(key), verdict_of(tried), tried, advice=advice)
        if is_awaited():  # nobody misses what was fetched ahead
            self._failures.add(failure)
        return failure
