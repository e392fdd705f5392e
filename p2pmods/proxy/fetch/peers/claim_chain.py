"""Claims a zip in each of the node's swarms in turn, so that all of them together download it only once.

A claim in one swarm either finds the zip on a peer or sends the node to the upstream, usually with the lease. A node
that is in another swarm too then claims the zip there instead, and keeps the lease, so that the peers in the earlier
swarm wait for it. Only the claim in the last swarm leads to the upstream. That download is streamed to the peers that
wait under any of the leases.

All nodes claim in the same order (`teams_first`). A node that holds a lease therefore waits only for fetchers in
later swarms, and the waits cannot form a cycle. Swarms without peers are skipped, so a chain usually has one claim.

A zip that comes from the peers of a later swarm is passed on only after it has been verified. Otherwise, a stranger
could get this node banned by its teammates.

A teammate behind a VPN is slower than the upstream, so the chain passes over it at first. If the upstream then fails,
a second round of claims accepts it. The claims also start over if a sleep has cut the node off from its peers.
"""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.race import Attempt, race
from p2pmods.base.concurrency.supervision import error_boundary
from p2pmods.base.errors import P2pmodsError, PeerError, SourceError
from p2pmods.mesh.directory.keys import key_of_file
from p2pmods.mesh.transfer.slow_sources import SlowSources
from p2pmods.protocol.directory.claimant import FetchFrom, GoUpstream, StreamFromFetcher
from p2pmods.protocol.directory.lease import PROGRESS_TTL
from p2pmods.protocol.directory.messages import Holding
from p2pmods.proxy.fetch.peers.client import HeldLease, report_progress
from p2pmods.proxy.ingest.fetch_result import FetchResult
from p2pmods.sources.upstream.errors import PolicyRefusal

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.mesh.directory.zip_claim import ClaimDriver
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.mesh.transfer.incoming_files import IncomingFile
    from p2pmods.mesh.transfer.piece_buffer import PieceBuffer
    from p2pmods.protocol.directory.slow_peer import Progress
    from p2pmods.proxy.fetch.attempts.optional import OptionalAttempts
    from p2pmods.proxy.fetch.attempts.upstream import UpstreamAttempts
    from p2pmods.proxy.fetch.peers.after_sleep import AfterSleep
    from p2pmods.proxy.fetch.peers.client import PeerFetcher
    from p2pmods.proxy.fetch.peers.head_start import Contest
    from p2pmods.proxy.ingest.spool import Spool

    # The zip, and the file through which peers read it if this node downloaded it from the upstream under a lease.
    Obtained = tuple[FetchResult, IncomingFile | None]

_WATCH_DELAY: Final = 0.5  # Seconds. Most claims are over by then, and need no second task.


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimChain:
    """The claims for one zip. `on_peer_source` is called before each download from peers."""

    key: FileKey
    peers: PeerFetcher
    contest: Contest
    nursery: Tasks
    new_spool: Callable[[], Spool]
    optional: OptionalAttempts
    upstream: UpstreamAttempts
    on_peer_source: Callable[[], None]
    after_sleep: AfterSleep
    _passed_over: set[str] = field(default_factory=set)  # teammates behind a VPN that may have the zip

    async def run(self, meshes: Sequence[Mesh]) -> FetchResult | SourceError:
        """Claim the zip in `meshes`, in that order. Return the zip, or else why the upstream has failed."""
        while True:
            attempts: list[Attempt[FetchResult | SourceError | Sequence[Mesh]]] = [
                Attempt(partial(self._run_rounds, meshes), head_start=_WATCH_DELAY),
                Attempt(self.after_sleep.wait_for_swarm),
            ]
            outcome = await race(attempts)
            if isinstance(outcome, (FetchResult, SourceError)):
                return outcome
            meshes = outcome

    async def _run_rounds(self, meshes: Sequence[Mesh]) -> FetchResult | SourceError:
        outcome = await self._run_round(meshes)
        if self._passed_over and isinstance(outcome, SourceError) and not isinstance(outcome, PolicyRefusal):
            teams = [mesh for mesh in meshes if not mesh.policy.is_public]
            return await self._run_round(teams)
        return outcome

    async def _run_round(self, meshes: Sequence[Mesh]) -> FetchResult | SourceError:
        nearby = [mesh for mesh in meshes if not self._is_behind_vpn(mesh)]
        result: FetchResult
        try:
            if nearby:
                result, _ = await self.nursery.start(self._hold_claim, nearby, ())
            else:
                result, _ = await self._download_for_swarm((), ExitStack())
        except SourceError as error:
            return error
        return result

    def _is_behind_vpn(self, mesh: Mesh) -> bool:
        """Return whether the chain passes over every linked teammate, so that a claim would only cost time."""
        linked = mesh.links.linked()
        return bool(linked) and all(self._passes_over(mesh, node) for node in linked)

    def _passes_over(self, mesh: Mesh, node: str) -> bool:
        """Return whether to prefer the upstream to `node`, and remember it for the second round."""
        is_avoided = self.upstream.error is None and mesh.teammates.is_over_vpn(node)
        if is_avoided:
            self._passed_over.add(node)
        return is_avoided

    async def _hold_claim(
        self, meshes: Sequence[Mesh], earlier: Sequence[HeldLease], *, task_status: trio.TaskStatus[Obtained]
    ) -> None:
        """Claim the zip in the first of `meshes` while holding the `earlier` leases, and pass it to `task_status`.

        This runs as a task of its own because a lease outlasts the response to `go`: it is held until the zip is
        advertised.
        """
        mesh, has_failed = meshes[0], self.upstream.error is not None
        async with mesh.zip_claims.claim(self.key.module, upstream_failed=has_failed) as claim:
            with ExitStack() as sharing:
                result, incoming = await self._try_sources(meshes, claim, earlier, sharing)
                task_status.started((result, incoming))
                claim.finished(await self._wait_holding(mesh, result, incoming))

    async def _wait_holding(self, mesh: Mesh, result: FetchResult, incoming: IncomingFile | None) -> Holding | None:
        """Return what the home may advertise, which is nothing unless the zip gets verified."""
        if incoming is None:
            is_verified = result.proven
        else:
            if (check := result.check) is not None:
                await race([Attempt(check.is_done.wait, 0), Attempt(incoming.gate.wait_for_waiter)])
                check.hurry()
                if (checked := await check.wait()) is None:
                    return None
                result = checked
            is_verified = await self.peers.wait_verified(result, incoming)
        if not is_verified:
            return None
        return Holding(key_of_file(mesh.swarm, self.key), bytes.fromhex(result.sha256), result.size)

    async def _try_sources(
        self, meshes: Sequence[Mesh], claim: ClaimDriver, earlier: Sequence[HeldLease], sharing: ExitStack
    ) -> Obtained:
        """Try the sources that `claim` chooses until one delivers the zip. `sharing` keeps it readable."""
        mesh, *rest = meshes
        with ExitStack() as unused:
            buffer = self.peers.new_buffer(mesh, self.key, self.new_spool())
            unused.callback(buffer.discard)
            while True:
                sharing.close()  # Stop sharing the download of the previous source, if that has failed.
                source, result, incoming = await claim.next_source(), None, None
                claim.is_passed_on = False
                with claim.trying(source):
                    if isinstance(source, GoUpstream):
                        later = [*await self._replacement(mesh), *rest]
                        claim.is_passed_on = bool(later)
                        own = [] if source.owned_lease is None else [HeldLease(mesh, claim, source.owned_lease)]
                        if later:
                            result, incoming = await self._pass_on(later, earlier, own)
                        else:
                            result, incoming = await self._download_for_swarm([*earlier, *own], sharing, buffer)
                    else:
                        self.on_peer_source()
                        self.after_sleep.on_peers()
                        with error_boundary("a download from peers", expected=P2pmodsError):
                            result = await self._receive(mesh, source, claim, buffer, earlier)
                        if result is None:
                            raise PeerError("", "failed to process its response")
                        unused.pop_all()  # The buffer has become the result, so it must not be discarded.
                if result is not None:
                    return result, incoming

    async def _replacement(self, mesh: Mesh) -> list[Mesh]:
        """Return the mesh that has taken the place of `mesh`, as after a sleep, if there is one and it has peers."""
        await self.peers.wait_warmed_up()
        for other in self.peers.directories(self.key.module.path):
            if other is not mesh and other.swarm == mesh.swarm:
                await other.lookups.wait_for_adverts(self.key)
                return [other]
        return []

    async def _receive(
        self,
        mesh: Mesh,
        source: FetchFrom | StreamFromFetcher,
        claim: ClaimDriver,
        buffer: PieceBuffer,
        earlier: Sequence[HeldLease],
    ) -> FetchResult:
        """Download the zip from the peers in `source` that the chain does not pass over. Raises PeerError."""

        def on_progress() -> None:
            _keep_peers_waiting(earlier)
            if any(self._passes_over(mesh, node) for node in _senders(source)):  # Only a link reveals a VPN.
                attempt.cancel()

        def keep(progress: Progress) -> bool:
            return slow.keep(_senders(source) if buffer.provider is None else [buffer.provider], progress)

        slow, buffer.provider = SlowSources.of(self.key), None
        while True:
            nearby = {node for node in _senders(source) if not self._passes_over(mesh, node)} - slow.avoided
            if not nearby:
                if isinstance(source, StreamFromFetcher):
                    claim.abandon()  # A complaint would take the lease from a fetcher that does nothing wrong.
                raise PeerError("", "it is available only over a VPN or from a slow peer")
            if isinstance(source, FetchFrom):
                source = replace(source, holders=tuple(item for item in source.holders if item.node in nearby))
            with trio.CancelScope() as attempt, claim.keeping_if(keep):
                return await self.peers.receive_zip(mesh, self.key, source, claim, buffer, self.contest, on_progress)

    async def _pass_on(
        self, meshes: Sequence[Mesh], earlier: Sequence[HeldLease], own: Sequence[HeldLease]
    ) -> Obtained:
        """Claim the zip in the remaining `meshes`. `own` has the lease of the current claim, if it got one."""
        with ExitStack() as waiting:
            for held in own:
                waiting.enter_context(held.mesh.incoming_files.expect(self.key, held.lease.terms.token))
            _keep_peers_waiting(own)
            obtained: Obtained = await self.nursery.start(self._hold_claim, meshes, [*earlier, *own])
            return obtained

    async def _download_for_swarm(
        self, leases: Sequence[HeldLease], sharing: ExitStack, received: PieceBuffer | None = None
    ) -> Obtained:
        """Download the zip for the whole swarm, so that the LAN reads only one copy from an optional source too.

        `received` has what peers have sent of it so far.
        """
        await self.contest.reserve_upstream()
        if (error := self.upstream.error) is not None:
            raise error
        self.after_sleep.on_upstream(has_lease=bool(leases))
        spool = self.new_spool()
        incoming = sharing.enter_context(self.peers.stream_to_peers(self.key, leases, spool))
        from_optional = await self.optional.file(spool, incoming)
        outcome = from_optional or await self.upstream.download(spool, incoming, received=received)
        if isinstance(outcome, SourceError):
            raise outcome  # This ends the leases.
        return outcome, incoming


def _senders(source: FetchFrom | StreamFromFetcher) -> list[str]:
    return [holder.node for holder in source.holders] if isinstance(source, FetchFrom) else [source.download.fetcher]


def _keep_peers_waiting(leases: Sequence[HeldLease]) -> None:
    """Tell the homes that the zip is on its way, although peers cannot read it yet.

    The report expires, so a stalled peer in a later swarm cannot hold up those who never joined that swarm.
    """
    report_progress(leases, 0, 0, PROGRESS_TTL)
