"""The attempts to get a public module's file from peers.

These terms come from `p2pmods.protocol.directory`, the swarm's distributed index of who has which file:

- A version's *home* is one of the three nodes that index that version.
- A *claim* is this node's request to a home for a zip, and the attempts that follow until the zip has arrived.
- A *lease* is the right, granted by a home, to download a zip from the upstream on behalf of the whole swarm.
- A *provider* is a peer that has the file.
- *Neighbors* are the few peers that this node asks directly, without the index.
"""

from __future__ import annotations

import math
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

import structlog
import trio

from p2pmods.base.concurrency.supervision import error_boundary, open_tasks
from p2pmods.base.concurrency.waiting_clients import has_waiting_client
from p2pmods.base.errors import P2pmodsError, SourceError, Unavailable
from p2pmods.go.gomod.module import FileKind
from p2pmods.proxy.fetch.peers.after_sleep import AfterSleep
from p2pmods.proxy.fetch.peers.claim_chain import ClaimChain
from p2pmods.proxy.fetch.peers.head_start import Contest
from p2pmods.proxy.ingest.fetch_result import FetchResult, synthesized_info
from p2pmods.proxy.ingest.spool import Spool
from p2pmods.sources.upstream.errors import Postponed
from p2pmods.sources.upstream.goproxy_list import UpstreamState
from p2pmods.sources.upstream.prefix_search import is_redundant_probe

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from p2pmods.go.gomod.module import FileKey
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.proxy.fetch.attempts.optional import OptionalAttempts
    from p2pmods.proxy.fetch.attempts.upstream import UpstreamAttempts
    from p2pmods.proxy.fetch.peers.client import PeerFetcher
    from p2pmods.proxy.fetch.sources import SourceOutcome, Sources

log = structlog.get_logger()


@dataclass(slots=True)
class SwarmAttempts:
    """Asks peers for the file `key`, whose hash in the client's go.sum is `h1`."""

    sources: Sources
    key: FileKey
    h1: str | None
    optional: OptionalAttempts
    upstream: UpstreamAttempts
    _has_asked_neighbors: bool = False
    _was_suspected: bool = False  # whether a suspicion has kept the public swarm out of an earlier attempt

    # Requests through the directory

    async def home(self) -> SourceOutcome:
        """Ask the version's home in each swarm, teams first.

        For metadata, the home sends the file. For a zip, it names peers that have it, or grants this node the lease
        to download it from an optional source or else the upstream. If peers use up their head start, those two are
        tried beside them.

        During an outage, an `.info` file is left to `providers`, because a prefix probe must not wait until the home
        has noticed the outage too.
        """
        sources = self.sources
        is_info_in_outage = self.key.kind is FileKind.INFO and sources.upstream.state is UpstreamState.UNREACHABLE
        if is_info_in_outage or sources.peers is None:
            return None
        await sources.peers.fetcher.wait_warmed_up()
        self._note_suspicion()
        if (peers := self._directory_peers()) is None:
            return None
        contest = self._new_contest(peers)
        through_home = partial(self._claim if self._is_zip else self._metadata_from_home, peers, contest)

        async def hedge() -> SourceOutcome:
            outcome = await self.hedge(contest, self.upstream.file)
            if self._is_zip and isinstance(outcome, FetchResult):
                for mesh in peers.directories(self.key.module.path)[:1]:
                    mesh.zip_claims.count_winning_hedge()
            return outcome

        return await sources.peers.delay_account.run(contest, through_home, hedge)

    async def hedge(
        self, contest: Contest, download: Callable[[Spool | None], Awaitable[SourceOutcome]]
    ) -> SourceOutcome:
        """Get the file from an optional source or else with `download`, while peers are still trying."""
        log.debug("peers have used up their head start", file=str(self.key))
        contest.hedge_sink = spool = Spool(self.sources.store.temp) if self._is_zip else None
        return await self.optional.file(spool) or await download(spool)

    async def early_providers(self) -> SourceOutcome:
        """Request metadata from a peer that has it, before an optional source that is likely to have it too.

        The home is not asked yet, because it would download a missing file from the upstream.
        """
        peers = self.sources.peers
        if self._is_zip or peers is None:
            return None
        if not self.optional.is_promising:
            return None
        await peers.fetcher.wait_warmed_up()
        contest = Contest(link=self.sources.upstream.link(self.key.module.path))
        from_peers = partial(peers.fetcher.metadata_from_provider, self.key)
        return await _from_peers(peers.delay_account.run(contest, from_peers, self.optional.file))

    async def wait_for_peers(self) -> None:
        """Let a node that has slept during the search find its peers again, before the attempts that need them."""
        if self.sources.peers is not None and not self.upstream.is_not_found:
            await self.sources.peers.fetcher.wait_warmed_up()

    async def providers(self) -> FetchResult | None:
        """Request metadata from any peer that has it.

        This is skipped if the upstream answered "not found". A redundant prefix probe gets little time, because some
        peers may be unreachable too.
        """
        is_needed = not self._is_zip and not self.upstream.is_not_found
        if not is_needed or (peers := self._directory_peers()) is None:
            return None
        found = None

        async def stop_if_redundant() -> None:
            await trio.sleep(self.sources.limits.redundant_probe_timeout)
            if await is_redundant_probe(self.key.module.path):
                tasks.cancel_scope.cancel()

        async with open_tasks() as tasks:
            if self.key.kind is FileKind.INFO and isinstance(self.upstream.error, Unavailable):
                tasks.start_soon(stop_if_redundant)
            with suppress(SourceError):
                found = await peers.metadata_from_any_peer(self.key)
            tasks.cancel_scope.cancel()
        return found

    async def offered_zip(self) -> SourceOutcome:
        """Claim a zip only if a peer has it, because a lease would repeat a download that may still be running."""
        if not self._is_zip or (peers := self._directory_peers()) is None:
            return None
        for mesh in peers.directories(self.key.module.path):
            if await mesh.lookups.locate(self.key):
                return await self._claim(peers, self._new_contest(peers))
        return None

    async def peer_download(self) -> SourceOutcome:
        """Wait briefly for a peer to start downloading a zip that this node's upstream failed to deliver.

        After one such wait has timed out, later searches skip it for a while, because one missing zip already fails
        the build.
        """
        peers, limits, started = self._directory_peers(), self.sources.limits, trio.current_time()
        if peers is None or not self._is_zip:
            return None
        error = self.upstream.error
        # After a postponed download, a command that joins this search would wait for nothing.
        if not isinstance(error, Unavailable) or isinstance(error, Postponed):
            return None
        if started >= self.sources.last_wait_timeout + limits.outage_duration:
            while trio.current_time() < started + limits.peer_download_wait:
                await trio.sleep(limits.peer_download_wait / 10)
                outcome = await self._claim(peers, self._new_contest(peers))
                if not isinstance(outcome, Unavailable):
                    return outcome
            self.sources.last_wait_timeout = trio.current_time()
        return None

    @property
    def _is_zip(self) -> bool:
        return self.key.kind is FileKind.ZIP

    def _directory_peers(self) -> PeerFetcher | None:
        """Return the peer fetcher, or None if there are no peers or the directory must not see this path."""
        peers = self.sources.peers
        return peers.fetcher if peers is not None and peers.fetcher.directories(self.key.module.path) else None

    def _new_contest(self, peers: PeerFetcher) -> Contest:
        return Contest(
            link=self.sources.upstream.link(self.key.module.path),
            is_in_demand=peers.activity.has_many_downloaders,
            is_silent=partial(self._is_team_silent, peers),
            timeout=math.inf if self._is_zip else self.sources.limits.max_home_timeout,
        )

    def _is_team_silent(self, peers: PeerFetcher) -> bool:
        if peers.activity.has_many_downloaders():  # They would flood each other with probes.
            return False
        module = self.key.module
        teams = [mesh for mesh in peers.directories(module.path) if not mesh.policy.is_public]
        return bool(teams) and peers.activity.is_team_silent(teams[0], module)

    async def _metadata_from_home(self, peers: PeerFetcher, contest: Contest) -> SourceOutcome:
        has_upstream = self.sources.upstream.state in (UpstreamState.UP, UpstreamState.UNKNOWN)
        outcome = await _from_peers(peers.metadata(self.key, contest, has_upstream=has_upstream))
        is_placeholder = isinstance(outcome, FetchResult) and outcome.is_placeholder
        return None if is_placeholder and has_upstream else outcome

    async def _claim(self, peers: PeerFetcher, contest: Contest) -> SourceOutcome:
        """Claim the zip in every swarm that has peers."""
        meshes = peers.directories(self.key.module.path)
        if not meshes:
            return None
        chain = ClaimChain(
            key=self.key,
            peers=peers,
            contest=contest,
            nursery=self.sources.nursery,
            new_spool=partial(Spool, self.sources.store.temp),
            optional=self.optional,
            upstream=self.upstream,
            on_peer_source=partial(self.sources.block_check.start, self.key),
            after_sleep=AfterSleep(self.key, partial(peers.directories, self.key.module.path)),
        )
        return await _from_peers(chain.run(meshes))

    # Requests that name no module

    def is_suspected(self) -> bool:
        """Return whether only a suspicion keeps the path from the public swarm, or has done so in this search."""
        return self._note_suspicion() is not None or self._was_suspected

    async def ends_suspicion(self) -> bool:
        """Return whether a path that this search has kept from the public swarm turns out to be public."""
        peers, mesh = self.sources.peers, self._note_suspicion()
        assert peers is not None
        # Without a mesh, another search has ended the suspicion meanwhile.
        if mesh is not None and not await peers.blind_lookups.is_public(mesh, self.key.module.path):
            return False
        self._was_suspected = self._has_asked_neighbors = False
        return True

    async def ends_suspicion_soon(self) -> bool:
        """Repeat `ends_suspicion` within the limits of `peer_download`, because a peer may still be downloading."""
        limits, started = self.sources.limits, trio.current_time()
        error = self.upstream.error
        is_outage = isinstance(error, Unavailable) and not isinstance(error, Postponed)
        is_needed = has_waiting_client() and self.h1 is not None and self.key.kind is not FileKind.INFO
        has_just_waited = started < self.sources.last_wait_timeout + limits.outage_duration
        if not (is_outage and is_needed) or has_just_waited:
            return False
        while trio.current_time() < started + limits.peer_download_wait:
            await trio.sleep(limits.peer_download_wait / 4)
            if await self.ends_suspicion():
                return True
        self.sources.last_wait_timeout = trio.current_time()
        return False

    def _note_suspicion(self) -> Mesh | None:
        """Return the public swarm's mesh if it has peers, and only a suspicion keeps the path from them."""
        if (peers := self.sources.peers) is None:
            return None
        mesh = next((mesh for mesh in peers.fetcher.meshes() if mesh.policy.is_public), None)
        if mesh is None or mesh.lookups.is_alone or not peers.blind_lookups.is_only_suspected(self.key.module.path):
            return None
        self._was_suspected = True
        return mesh

    # Requests by hash

    async def neighbors_during_outage(self) -> SourceOutcome:
        """Try `neighbors` first if the upstream is unreachable, or if a neighbor has just had to stand in for it."""
        state = self.sources.upstream.state
        return await self.neighbors() if state.is_down or state is UpstreamState.DEGRADED else None

    async def neighbors(self) -> SourceOutcome:
        """Request the file from neighbors by its go.sum hash. They are asked at most once per search.

        An `.info` file has no hash, so it is synthesized from the version.
        """
        sources, key = self.sources, self.key
        if self.h1 is None or sources.peers is None:
            return None
        if self._has_asked_neighbors:
            return None
        self._has_asked_neighbors = True
        self._note_suspicion()
        if not await sources.peers.fetcher.may_ask_by_hash(key.module.path):
            return None
        if key.kind is FileKind.INFO:
            return synthesized_info(key)
        is_offline = sources.upstream.state.is_down
        if not is_offline:
            sources.prover.on_fetch_started(key)
        sources.block_check.start(key)
        found = await _from_peers(sources.peers.fetcher.by_hash(key, self.h1, is_offline=is_offline))
        should_upstream_have_it = not is_offline and not self.upstream.is_not_found
        if isinstance(found, FetchResult) and should_upstream_have_it:
            sources.upstream.record_stand_in()
        return found

    async def seeds(self) -> SourceOutcome:
        """Request a zip by hash for a client without a go.sum. Seeds do not advertise the zips in their archives."""
        is_unlisted_zip = self._is_zip and self.h1 is None
        if not is_unlisted_zip or not self.is_client_stranded:
            return None
        peers = self._directory_peers()
        if peers is None or not any(mesh.holders.seeds() for mesh in peers.meshes()):
            return None
        return await self.by_known_hash(peers)

    @property
    def is_client_stranded(self) -> bool:
        """Whether a client is waiting for the file, and the upstream has failed."""
        return self.upstream.error is not None and has_waiting_client()

    async def by_known_hash(self, peers: PeerFetcher) -> SourceOutcome:
        """Request a public file as a last resort, by its hash in go.sum or else in the checksum database."""
        sources, key = self.sources, self.key
        records = [] if self.h1 else await sources.prover.expected_hashes(key, is_required=True)
        if (h1 := records[0].h1 if records else self.h1) is None:
            return None
        sources.block_check.start(key)
        is_down = sources.upstream.state.is_down
        return await _from_peers(peers.by_hash(key, h1, is_offline=is_down, is_last_resort=True))


async def _from_peers(call: Awaitable[SourceOutcome]) -> SourceOutcome:
    """Return the outcome of a fetch from peers. A bug that a peer's input triggers is logged, and counts as None."""
    try:
        with error_boundary("a download from peers", expected=P2pmodsError):
            return await call
    except SourceError as error:
        return error
    return None
