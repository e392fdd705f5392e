"""One search for a file that is not in the store, and the order in which its sources are tried.

The file may be in Go's module cache, on a peer or at the upstream. The cheapest source should win, but any of them
may be slow or gone, and a stalled build is worse than a duplicate download.

The order is therefore written as the tables below, each a generator of attempts for a race. An attempt starts
when the previous one has failed, has nothing to offer or has used up its head start. The first valid file wins.

1. `local_sources` come first, because they need no network.
2. A private module that a team shares then uses `team_sources`: teammates, the optional sources, the module's origin,
   and then the copies that teammates keep for each other.
3. Any other module uses `default_sources`: the version's home, so that the LAN downloads each file only once, then
   the optional sources, then the upstream, then any peer that has the file. (A home is a node that indexes the
   version.) A home that lacks a metadata file downloads it, so for those the optional sources come before the home.
   A possibly private path skips the public swarm, until the upstream fails and `blind_lookup` shows it to be public.

Peers get a head start, not a monopoly: if they keep clients waiting, `teammates` and `home` run the two sources
that follow them in parallel (see `peers/head_start.py`). If those fail, a slow peer goes on sending, and a rival
search tries all other sources (see `mesh/transfer/slow_sources.py`).

The first pass through either table is fail-fast: it gives up on an unresponsive upstream early, so that peers
can help during an outage. If no peer has the file, the connection may only be slow, so the `slow_` tables then wait
for the upstream.

A policy refusal from the upstream ends the search, so a peer's copy cannot bypass it. The attempts themselves are in
`attempts/`, and `interfaces.py` says how to add a source. `Fetcher` calls a few of them outside a search.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import nullcontext
from functools import partial
from typing import TYPE_CHECKING, Final

from p2pmods.base.concurrency.race import Attempt, race_outcomes
from p2pmods.base.concurrency.request_context import current_context, fail_fast
from p2pmods.base.concurrency.waiting_clients import has_waiting_client
from p2pmods.base.errors import FailureVerdict, SourceError
from p2pmods.go.gomod.module import FileKind
from p2pmods.mesh.transfer.slow_sources import SlowSources
from p2pmods.proxy.fetch.attempts.early_lookup import EarlyLookup
from p2pmods.proxy.fetch.attempts.local import LocalAttempts
from p2pmods.proxy.fetch.attempts.optional import OptionalAttempts
from p2pmods.proxy.fetch.attempts.shared import SharedSearch
from p2pmods.proxy.fetch.attempts.swarm import SwarmAttempts
from p2pmods.proxy.fetch.attempts.team import TeamAttempts
from p2pmods.proxy.fetch.attempts.upstream import UpstreamAttempts
from p2pmods.proxy.fetch.sources import SourceOutcome, Sources
from p2pmods.proxy.ingest.fetch_result import FetchResult
from p2pmods.sources.upstream.errors import Abandoned, PolicyRefusal, Unresponsive
from p2pmods.sources.upstream.goproxy_list import UpstreamState
from p2pmods.sources.upstream.prefix_search import is_redundant_probe

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from p2pmods.proxy.fetch.request import FetchRequest

_FINAL_ERRORS: Final = (PolicyRefusal, Abandoned)
# A head start in seconds for an attempt with its own deadline. An infinite one would also wait for earlier attempts.
_UNTIL_IT_ENDS: Final = 60.0

SourceTable = Iterator[Attempt[SourceOutcome]]


def local_sources(search: Search) -> SourceTable:
    """Yield the sources on this machine, which are tried after a miss in the store."""
    yield _source(search.local.awaiting_proof)
    yield _source(search.local.pinned)
    yield _source(search.local.module_cache)


def team_sources(search: Search) -> SourceTable:
    """Yield the sources of a private module that a team shares."""
    if not search.is_rival:
        yield _source(search.shared.running_search)
    yield _source(search.team.teammates, is_fail_fast=True)
    yield _source(search.optional.file)
    yield _source(search.team.origin, is_fail_fast=True)
    yield _source(search.team.copies)
    yield _source(search.team.spared_teammates, is_fail_fast=True)
    yield _source(search.optional.last_resort)


def slow_team_sources(search: Search) -> SourceTable:
    yield _source(search.team.origin)
    yield _source(search.team.teammates_again, is_fail_fast=True)


def default_sources(search: Search) -> SourceTable:
    """Yield the sources of a module that no team shares.

    A node with peers usually gets a zip from `home`, which also downloads it from an optional source or the upstream
    if the home grants the lease. Before it come three sources of metadata, and a lookup that only some zips need.
    """
    head_start = search.sources.limits.upstream_head_start
    home_head_start = math.inf if search.request.key.kind is FileKind.ZIP else head_start  # A claim has a deadline.
    yield _source(search.swarm.neighbors_during_outage)
    if search.sources.upstream.state is UpstreamState.DEGRADED:  # Each file would wait out the upstream's head start.
        yield _source(search.blind_lookup, is_fail_fast=True)
    if not search.is_rival:
        yield _source(search.shared.running_search)
    yield _source(search.local.metadata_cache, is_fail_fast=True, head_start=head_start)
    yield _source(search.swarm.early_providers)
    yield _source(search.optional.metadata)
    yield _source(search.early_lookup.verify_path, is_fail_fast=True)
    yield _source(search.swarm.home, is_fail_fast=True, head_start=home_head_start)
    yield _source(search.optional.file, head_start=home_head_start)
    yield _source(search.upstream.file, is_fail_fast=True, head_start=head_start)
    yield _source(search.swarm.wait_for_peers, head_start=_UNTIL_IT_ENDS)
    yield _source(search.blind_lookup, is_fail_fast=True, head_start=head_start)
    yield _source(search.swarm.providers, is_fail_fast=True)
    yield _source(search.swarm.neighbors)
    yield _source(search.swarm.seeds, is_fail_fast=True)
    yield _source(search.team.spared_teammates, is_fail_fast=True)
    yield _source(search.optional.last_resort)


def slow_default_sources(search: Search) -> SourceTable:
    yield _source(search.swarm.home)
    yield _source(search.upstream.file, head_start=search.sources.limits.upstream_head_start)
    yield _source(search.blind_lookup, head_start=search.sources.limits.upstream_head_start)
    yield _source(search.swarm.providers)


def last_sources(search: Search) -> SourceTable:
    if not search.is_rival:  # It is repeated anyway.
        yield _source(partial(search.blind_lookup, is_last_chance=True), is_fail_fast=True)
        yield _source(search.swarm.peer_download)


def revealed_sources(search: Search) -> SourceTable:
    """Yield the sources that the search has skipped, because it did not know that the path is public."""
    yield _source(search.swarm.offered_zip)
    yield _source(search.swarm.providers)
    yield _source(search.swarm.neighbors)


def _source(
    fetch: Callable[[], Awaitable[SourceOutcome]], *, is_fail_fast: bool = False, head_start: float = math.inf
) -> Attempt[SourceOutcome]:
    """Turn a method into an attempt for `race_outcomes`.

    With `is_fail_fast`, an unresponsive upstream counts as failed. The next source starts in parallel after
    `head_start` seconds. One of _FINAL_ERRORS ends the race.
    """
    return Attempt(fetch, head_start, final_errors=_FINAL_ERRORS, context=fail_fast if is_fail_fast else nullcontext)


class Search:
    """One search for one file: the attempts at each kind of source, and the passes through the tables."""

    def __init__(self, sources: Sources, request: FetchRequest) -> None:
        key, h1 = request.key, request.h1
        self.sources = sources
        self.request = request
        self.local = LocalAttempts(sources, key, h1)
        self.early_lookup = EarlyLookup(sources, key)
        self.shared = SharedSearch(sources, request)
        self.upstream = UpstreamAttempts(sources, request, self.shared)
        self.optional = OptionalAttempts(sources, key, h1, self.upstream)
        self.swarm = SwarmAttempts(sources, key, h1, self.optional, self.upstream)
        self.team = TeamAttempts(sources, request, self.upstream, self.swarm)

    @property
    def errors(self) -> list[SourceError]:
        """The errors that a failed search reports besides its last one."""
        errors = [*self.optional.errors.values()]
        if self.team.refusal is not None:
            errors += filter(None, [self.upstream.error, self.team.refusal])
        return errors

    @property
    def is_rival(self) -> bool:
        """Whether this search is to overtake a slow one, and so must not wait for it."""
        return SlowSources.of(self.request.key).is_rival

    async def run(self) -> SourceOutcome:
        """Try the sources on other machines, and pass the outcome to the searches that wait for this one."""
        outcome = None
        try:
            outcome = await self._run_with_rivals()
        finally:
            self.shared.finish(outcome)
        return outcome

    async def _run_with_rivals(self, rival_of: SlowSources | None = None) -> SourceOutcome:
        key = self.request.key
        is_shared = self.sources.team_for(key.module.path) is not None
        tables = self._run_team_tables if is_shared else self._run_default_tables
        if self.sources.peers is None or key.kind is not FileKind.ZIP:
            return await tables()

        async def rival() -> SourceOutcome:
            return await Search(self.sources, self.request)._run_with_rivals(slow)

        slow = SlowSources(key, self._is_upstream_failing, rival_of)
        return await slow.run(tables, rival)

    async def _run_team_tables(self) -> SourceOutcome:
        return await self._run_passes(team_sources(self), slow_team_sources(self))

    async def _run_default_tables(self) -> SourceOutcome:
        outcome = await self._run_passes(default_sources(self), slow_default_sources(self))
        if not _is_final(outcome):
            outcome = await race_outcomes(last_sources(self), SourceError) or outcome
        return outcome

    async def _run_passes(self, fast: SourceTable, slow: SourceTable) -> SourceOutcome:
        outcome = await race_outcomes(fast, SourceError)
        if not _is_final(outcome) and await self._must_wait_for_upstream():
            self.upstream.allow_again()
            outcome = await race_outcomes(slow, SourceError) or outcome
        return outcome

    async def blind_lookup(self, *, is_last_chance: bool = False) -> SourceOutcome:
        """Get a possibly private module from the public swarm, if a peer proves that it is public."""
        if not (self.swarm.is_suspected() and await self._needs_other_source()):
            return None
        is_public = await (self.swarm.ends_suspicion_soon() if is_last_chance else self.swarm.ends_suspicion())
        outcome = await race_outcomes(revealed_sources(self), SourceError) if is_public else None
        is_upstream_silent = self.upstream.error is None
        if isinstance(outcome, FetchResult) and is_upstream_silent:
            self.sources.upstream.record_stand_in()
        return outcome

    async def _needs_other_source(self) -> bool:
        """Return whether a command needs a file that the upstream has failed to deliver, or is slow with."""
        kind = self.request.key.kind
        may_not_exist = self.upstream.is_not_found and self.request.h1 is None
        # A command joins the prefetch of a file in its go.sum, and would then wait for the upstream with it.
        is_listed_prefetch = self.request.h1 is not None and current_context().purpose.may_prompt
        if not (has_waiting_client() or is_listed_prefetch) or may_not_exist:
            return False
        return not (kind is FileKind.INFO and await self.can_synthesize(FailureVerdict.UNAVAILABLE))

    def _is_upstream_failing(self) -> bool:
        upstream = self.sources.upstream
        has_failed = self.upstream.error is not None or upstream.may_be_failing(self.request.key.module.path)
        is_unhealthy = upstream.state.is_down or upstream.state is UpstreamState.DEGRADED
        return has_failed or is_unhealthy

    async def _must_wait_for_upstream(self) -> bool:
        """Return whether the upstream was only unresponsive, and a client cannot do without the file.

        A client that has joined a background search tries again in a search of its own, which may use its
        credentials and version control.
        """
        key, upstream, context = self.request.key, self.sources.upstream, current_context()
        if not isinstance(self.upstream.error, Unresponsive):
            return False
        is_info = key.kind is FileKind.INFO
        if is_info and await self.can_synthesize(FailureVerdict.UNAVAILABLE):
            return False
        if is_info and await is_redundant_probe(key.module.path):
            return False
        is_unlisted_mod = key.kind is FileKind.MOD and self.request.h1 is None
        # `p2pmods get`, which uses the reserve, also requests files that no build reads.
        is_dispensable = context.uses_reserve and (is_info or is_unlisted_mod)
        is_in_outage = upstream.state.is_down and upstream.reachability.has_outage
        if is_dispensable and is_in_outage:
            return False
        return has_waiting_client() and context.purpose.may_prompt

    async def can_synthesize(self, verdict: FailureVerdict) -> bool:
        """Return whether a placeholder may stand in for the real `.info` file.

        `go list -m all` requests one for hundreds of versions that go.sum omits. None has to be downloaded for an
        outage, because the command needs nothing from it but the version.
        """
        module = self.request.key.module
        if self.request.is_in_graph and verdict is FailureVerdict.UNAVAILABLE:
            return True
        await self.sources.write_behind.wait_committed({module.path})
        return self.sources.local_files.has_mod_or_zip(module, self.request.h1)


def _is_final(outcome: SourceOutcome) -> bool:
    return isinstance(outcome, (FetchResult, *_FINAL_ERRORS))
