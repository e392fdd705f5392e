"""Downloads files from peers: metadata from the version's home, and zips through a claim at the directory.

A peer's data is stored and served only if it matches a record in the checksum database. The peer sends that record
along, or the node gets it from any source that can reach the database. The one exception is a teammate's file that
matches the hash in the client's go.sum.

`p2pmods.proxy.fetch.attempts.swarm` explains homes, claims, leases and neighbors. A *gate* decides how much of a zip
peers may read before it is verified; see `p2pmods.proxy.ingest.streaming_gate_lookups`.
"""

from __future__ import annotations

import math
import time
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.race import Attempt, race
from p2pmods.base.concurrency.waiting_clients import needed_while
from p2pmods.base.errors import PeerError, SourceError, StoreError, SumdbError, Unavailable
from p2pmods.base.util.token_bucket import TokenBucket
from p2pmods.config.values.machine_labels import short_id
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.all_meshes import directories, teams_first
from p2pmods.mesh.transfer.hash_requests import requests_for
from p2pmods.mesh.transfer.incoming_files import IncomingFile
from p2pmods.mesh.transfer.piece_buffer import PieceBuffer
from p2pmods.protocol.directory.claimant import FetchFrom
from p2pmods.proxy.fetch.cache_contents import listed_kind
from p2pmods.proxy.fetch.peers.by_hash import MAX_WRONG_RESPONSES, receive_by_hash
from p2pmods.proxy.fetch.peers.claimed_versions import select_claimed
from p2pmods.proxy.fetch.peers.unsigned_versions import record_witnesses
from p2pmods.proxy.ingest.ingester import Ingester, ingest_peer_metadata, ingest_peer_zip
from p2pmods.proxy.ingest.spool import MAX_IN_MEMORY, Spool
from p2pmods.proxy.ingest.streaming_gate_lookups import ProviderRecordRequest, StreamProver

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Sequence

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.mesh.directory.zip_claim import ClaimDriver
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.mesh.transfer.relay import RelayJob
    from p2pmods.protocol.directory.claimant import OwnedLease, StreamFromFetcher
    from p2pmods.protocol.directory.messages import ActiveDownload, Provider
    from p2pmods.protocol.transfer.messages import MetadataBody
    from p2pmods.proxy.alarms.raising import Alarms
    from p2pmods.proxy.fetch.limits import SearchLimits
    from p2pmods.proxy.fetch.peers.activity import PeerActivity
    from p2pmods.proxy.fetch.peers.head_start import Contest
    from p2pmods.proxy.ingest.fetch_result import FetchResult
    from p2pmods.proxy.ingest.limits import ProofLimits
    from p2pmods.proxy.ingest.peer_sumdb import PeerSumdbClient
    from p2pmods.proxy.ingest.prover import Prover
    from p2pmods.proxy.ingest.write_behind import WriteBehind
    from p2pmods.proxy.maintenance.disk_limit import DiskLimiter
    from p2pmods.sources.sumdb_client.interface import SumdbClient
    from p2pmods.store.store import Store
    from p2pmods.store.trust.evidence import Source


PEERS: Final = "peers"
MAX_NODES_IN_ERROR: Final = 3  # The maximum number of peers that an error message names.
QUEUE_REPORT_INTERVAL: Final = 1.0  # Seconds between progress reports for downloads that may be queued.
# How many leased zips may wait for the end of a burst. Each keeps up to MAX_IN_MEMORY bytes, or else an open file.
MAX_DEFERRED_IN_MEMORY: Final = 256
MAX_DEFERRED_ON_DISK: Final = 64

log = structlog.get_logger()


class RelayFetcher:
    """Downloads files on behalf of peers that cannot reach the provider themselves.

    Peers choose these files, so `peer_sumdb` looks up their records anonymously.
    """

    def __init__(
        self,
        store: Store,
        peer_sumdb: PeerSumdbClient,
        alarms: Alarms,
        disk_limiter: DiskLimiter,
        write_behind: WriteBehind,
        nursery: Tasks,
        limits: ProofLimits,
    ) -> None:
        self._store = store
        self._ingester = Ingester(store, peer_sumdb, alarms, write_behind)
        self._stream_prover = StreamProver(peer_sumdb, nursery, limits=limits)
        self._disk_limiter = disk_limiter
        self._write_behind = write_behind
        self._rate_limit = TokenBucket(*peer_sumdb.limits.relay_rate_limit)
        self._max_bytes = peer_sumdb.limits.max_relayed_bytes
        self._spools: set[Spool] = set()  # of the zips that are being relayed

    async def download_by_hash(self, mesh: Mesh, key: FileKey, h1: str) -> None:
        """Fetch a file by hash for a teammate. It is evicted before the files that this machine's builds use."""
        if self._store.marks(key):
            return
        if self._disk_limiter.full_reason() is not None or not self._rate_limit.has_token(now=trio.current_time()):
            return
        accept = partial(self._ingest_pinned, key, h1)
        if (found := await receive_by_hash(self._ingester, mesh, key, h1, accept, allow_relay=False)) is not None:
            self._rate_limit.take(now=trio.current_time())
            await record_witnesses(self._store, mesh, key, h1, found.provider)

    async def _ingest_pinned(self, key: FileKey, h1: str, spool: Spool, source: Source) -> FetchResult:
        result = await self._ingester.ingest_pinned(key, spool.content(), source, h1)
        self._store.pinned.mark_expendable(key, h1)
        return result

    async def download(self, mesh: Mesh, key: FileKey, source: Provider | ActiveDownload, job: RelayJob) -> None:
        """Download a zip and stream it to the requesting peer. Raises PeerError, SourceError and StoreError."""
        if self._store.marks(key):  # The zip would be streamed before the store could refuse it.
            raise PeerError(mesh.node_id, "this node does not serve that version")
        if self._disk_limiter.full_reason() is not None or not self._rate_limit.take(now=trio.current_time()):
            raise PeerError(mesh.node_id, "this node has reached its limit for relayed downloads")
        await self._disk_limiter.evict_peer_only()
        is_new = not self._store.indexed_copies(key)
        sink = Spool(self._store.temp)
        with self._limit_bytes(mesh, sink) as check_bytes, self._stream_prover.gate_for_peers(mesh, key) as gate:
            incoming = IncomingFile(sink, gate, lambda _size, _shown, _pause: check_bytes())
            try:
                with mesh.incoming_files.share(key, job.token, incoming):
                    job.started.set()
                    node = await mesh.receiver.download_whole(key, source, incoming)
                    incoming.finish()
                    content, at = sink.content(), time.time()
                    await ingest_peer_zip(self._ingester, mesh.bans, key, content, provider=node, culprit=node, at=at)
                if is_new:
                    self._write_behind.after_commit(key, partial(self._disk_limiter.mark_peer_only, key))
            except BaseException:
                sink.discard()
                raise

    @contextmanager
    def _limit_bytes(self, mesh: Mesh, spool: Spool) -> Iterator[Callable[[], None]]:
        """Yield a function that ends the block with PeerError if all relays together have too many bytes."""

        def check() -> None:
            if sum(other.size for other in self._spools) > self._max_bytes:
                scope.cancel()

        self._spools.add(spool)
        try:
            with trio.CancelScope() as scope:
                yield check
        finally:
            self._spools.remove(spool)
        if scope.cancelled_caught:
            raise PeerError(mesh.node_id, "this node has reached its limit for relayed bytes")


class PeerFetcher:
    """Downloads files and version lists from the peers in the node's swarms.

    `meshes` is a function because a mesh is replaced after an internal error or a change of the node key.
    `wait_resumed` waits for a mesh that is about to return after a sleep.
    """

    def __init__(
        self,
        ingester: Ingester,
        sumdb: SumdbClient,
        prover: Prover,
        stream_prover: StreamProver,
        meshes: Callable[[], Sequence[Mesh]],
        *,
        wait_resumed: Callable[[], Awaitable[None]],
        activity: PeerActivity,
        limits: SearchLimits,
    ) -> None:
        self._limits = limits
        self._meshes = meshes
        self._wait_resumed = wait_resumed
        self.activity = activity
        self._ingester = ingester
        self._sumdb = sumdb
        self._prover = prover
        self._stream_prover = stream_prover
        # The downloads from the upstream that peers may be waiting for, with their leases.
        self._leased: dict[IncomingFile, Sequence[HeldLease]] = {}
        self._deferred_in_memory = trio.CapacityLimiter(MAX_DEFERRED_IN_MEMORY)
        self._deferred_on_disk = trio.CapacityLimiter(MAX_DEFERRED_ON_DISK)
        self._next_queue_report = -math.inf
        self.awaited_downloads = 0  # The number of peers' downloads from the upstream that this node is waiting for.

    def meshes(self) -> list[Mesh]:
        """Return all meshes with the public one last, so that teammates are asked before public peers."""
        return teams_first(self._meshes())

    def directories(self, path: str) -> list[Mesh]:
        """Return the meshes that have peers and whose directory may see this module path, teams first."""
        return directories(self._meshes(), path)

    async def wait_warmed_up(self) -> None:
        """Wait until a node that has just started or woken has had time to discover its peers."""
        await self._wait_resumed()
        for mesh in self._meshes():
            await mesh.zip_claims.wait_warmed_up()

    async def may_ask_by_hash(self, path: str) -> bool:
        """Return whether any swarm has a peer that may see this module path.

        A node that has just started first waits to discover its peers.
        """
        await self.wait_warmed_up()
        return any(_may_ask(mesh, path) for mesh in self.meshes())

    def has_only_public_peers(self, key: FileKey) -> bool:
        """Return whether the node is in no team, but has public peers that may see the module path of `key`."""
        meshes = self.meshes()
        return all(mesh.policy.is_public for mesh in meshes) and any(
            _may_ask(mesh, key.module.path) for mesh in meshes
        )

    def has_private_peers(self, key: FileKey) -> bool:
        """Return whether there is a teammate that may be asked for `key`."""
        return any(not mesh.policy.is_public and _may_ask(mesh, key.module.path) for mesh in self.meshes())

    def explain_miss(self, key: FileKey) -> SourceError:
        """Return the "peers" line of the error for `key`: which peers are online, and which one had the file last."""
        asked = [mesh for mesh in self.meshes() if mesh.policy.may_ask(key.module.path)]
        if not asked:
            reason = "the module is private or possibly private" if self._meshes() else "this node is in no swarm"
            return Unavailable(PEERS, f"skipped because {reason}")
        kind = FileKind.MOD if key.kind is FileKind.INFO else key.kind
        sightings = filter(None, (mesh.lookups.last_seen.last(FileKey(key.module, kind)) for mesh in asked))
        seen = max(sightings, key=lambda sighting: sighting.at, default=None)
        known = sorted({node for mesh in asked for node in mesh.lookups.online})
        names = asked[0].context.names.display_names([*known, *([seen.node] if seen else [])])
        shown = [names.get(node, short_id(node)) for node in known[:MAX_NODES_IN_ERROR]] + [
            f"and {len(known) - MAX_NODES_IN_ERROR} more"
        ] * (len(known) > MAX_NODES_IN_ERROR)
        summary = f"not available from {', '.join(shown)}" if known else "none online"
        if seen is None:
            return Unavailable(PEERS, summary)
        at = time.strftime("%Y-%m-%d %H:%M", time.localtime(seen.at))
        return Unavailable(PEERS, f"{summary} (last seen on {names.get(seen.node, short_id(seen.node))} at {at})")

    async def metadata(self, key: FileKey, contest: Contest, *, has_upstream: bool) -> FetchResult | None:
        """Request an `.info` or `.mod` file from the version's home.

        Only the home in the last swarm is asked, because a home that lacks the file downloads it. In the earlier
        swarms, the node looks for a peer that already has the file.

        That detour pays only if other peers need the file too. So the only node that is downloading asks just for
        cached files, provided that it `has_upstream`. Returns None if the caller should try the upstream.
        """

        def on_response(home: str, is_fetching: bool) -> None:
            contest.timeout = math.inf
            if is_fetching:
                contest.excuse = partial(self.activity.is_responsive, meshes[-1], home)

        held_only = has_upstream and self.activity.is_sole_downloader()
        meshes = [mesh for mesh in self.directories(key.module.path) if not (has_upstream and _costs_data(mesh))]
        for mesh in meshes:
            if mesh is meshes[-1]:
                timeout = self._limits.home_response_timeout
                found = await mesh.lookups.metadata(key, timeout, held_only=held_only, on_response=on_response)
                has_responded = contest.timeout == math.inf
                if found is None and held_only and has_responded and not self.activity.is_sole_downloader():
                    found = await mesh.lookups.metadata(key, timeout, on_response=on_response)  # Others have begun.
            else:
                found = await mesh.lookups.metadata_from_provider(key, self._limits.max_home_timeout)
            if found is None:
                continue
            contest.timeout = math.inf
            if (result := await self._ingest_metadata(mesh, key, *found)) is not None:
                return result
        return None

    async def metadata_from_provider(self, key: FileKey) -> FetchResult | None:
        """Request an `.info` or `.mod` file from a peer that already has it, without causing a download."""
        for mesh in self.directories(key.module.path):
            found = await mesh.lookups.metadata_from_provider(key, self._limits.max_home_timeout)
            if found is not None and (result := await self._ingest_metadata(mesh, key, *found)) is not None:
                return result
        return None

    def ban(self, node: str, reason: str) -> None:
        """Log a peer that sent wrong data, and ban it in every swarm."""
        log.info("rejected a file from a peer", peer=node, reason=reason)
        for mesh in self._meshes():
            mesh.bans.ban(node)

    async def metadata_from_any_peer(self, key: FileKey) -> FetchResult:
        """Request an `.info` or `.mod` file from any peer that has it or can fetch it. Raises SourceError.

        A build does not download `.info` files, so peers may have only the `.mod`. This then caches that instead, and
        the caller can synthesize the `.info`.
        """
        for mesh in self.directories(key.module.path):
            tried: set[str] = set()  # An unusable response does not always cause a ban.
            for _ in range(MAX_WRONG_RESPONSES):
                if (found := await mesh.lookups.metadata_from_anyone(key, tried)) is None:
                    break
                if (result := await self._ingest_metadata(mesh, key, *found)) is not None:
                    return result
                tried.add(found[0])
        if key.kind is FileKind.INFO:
            mod = FileKey(key.module, FileKind.MOD)
            if any([await mesh.lookups.locate(mod) for mesh in self.directories(key.module.path)]):
                await self.metadata_from_any_peer(mod)
        raise Unavailable(PEERS, "no reachable peer has a verified copy")

    async def by_hash(
        self, key: FileKey, h1: str, *, is_offline: bool, is_last_resort: bool = False
    ) -> FetchResult | None:
        """Request the `.mod` file or zip with the go.sum hash `h1` from neighbors in all swarms, or return None.

        With `is_offline`, a teammate's file is accepted without looking up its checksum record. Public peers are
        asked only if a checksum record, which they may supply, has the same hash, because anybody can write a go.sum.
        """
        if any(expected.h1 != h1 for expected in self._prover.cached_hashes(key)):
            return None
        asked: list[Mesh] = []
        # Read the list again each time: if a team is rotating its secret, a new mesh exists by the time the old one
        # fails.
        while (mesh := next((other for other in self.meshes() if other not in asked), None)) is not None:
            asked.append(mesh)
            if not _may_ask(mesh, key.module.path):
                continue
            accept = partial(self._ingest_by_hash, key, h1, is_offline)
            if mesh.policy.is_public:
                if h1 not in [expected.h1 for expected in await self._prover.expected_hashes(key, is_required=True)]:
                    continue
                accept = partial(self._ingest_proven, key)
            found = await receive_by_hash(self._ingester, mesh, key, h1, accept, is_last_resort=is_last_resort)
            if found is not None:
                return found
        return None

    async def _ingest_by_hash(
        self, key: FileKey, h1: str, is_offline: bool, spool: Spool, source: Source
    ) -> FetchResult:
        if not self._prover.cached_hashes(key) and (is_offline or not await self._prover.expected_hashes(key)):
            return await self._ingester.ingest_pinned(key, spool.content(), source, h1)
        return await self._ingest_proven(key, spool, source)

    async def _ingest_proven(self, key: FileKey, spool: Spool, source: Source) -> FetchResult:
        if key.kind is FileKind.ZIP:
            return await self._ingester.ingest_zip(key, spool.content(), source)
        result = await self._ingester.ingest_metadata(key, spool.read(0, spool.size), source)
        spool.discard()
        return result

    async def versions(self, path: str, kind: FileKind, query: str | None) -> list[str]:
        """Return the versions of a module that are in the checksum database and whose `kind` of file peers have.

        See `select_claimed` for `query`.
        """
        await self.wait_warmed_up()
        meshes = self.directories(path)
        claimed = [version for mesh in meshes for version in await mesh.version_lists.ask(path)]
        listed = select_claimed(path, claimed, query, self._limits.max_listed_versions)
        with_spared = [mesh for mesh in meshes if mesh.spared()]  # Such teammates advertise no zips.
        available = set(listed)
        if kind is not listed_kind(path):
            keys = [FileKey(module, kind) for module in listed]
            available = {key.module for mesh in meshes for key in await mesh.lookups.locate_all(keys)}
        proven: dict[ModuleVersion, str] = {}

        async def prove(module: ModuleVersion) -> None:
            with suppress(SourceError, SumdbError, StoreError):
                proof = await self._prover.start(module).wait()
                if proof.zip_h1 is not None and proof.mod_h1 is not None:
                    proven[module] = proof.zip_h1 if kind is FileKind.ZIP else proof.mod_h1

        with trio.move_on_after(self._limits.version_list_timeout):
            async with trio.open_nursery() as nursery:
                for module in listed if with_spared else available:
                    nursery.start_soon(prove, module)
        for mesh in with_spared:
            hashes = {FileKey(module, kind): h1 for module, h1 in proven.items() if module not in available}
            available.update(key.module for key in await mesh.by_hash.locate(requests_for(hashes), mesh.spared()))
        return [module.version for module in proven if module in available]

    async def _ingest_metadata(self, mesh: Mesh, key: FileKey, node: str, body: MetadataBody) -> FetchResult | None:
        try:
            return await ingest_peer_metadata(self._ingester, self._sumdb, mesh, key, node, body, at=time.time())
        except PeerError:
            mesh.lookups.forget_response(key.module)
            return None

    def new_buffer(self, mesh: Mesh, key: FileKey, spool: Spool) -> PieceBuffer:
        """Return a buffer for `receive_zip`. If a source fails, `spool` keeps its pieces for the next attempt."""
        return PieceBuffer(spool, self._stream_prover.new_gate(mesh, key))

    async def receive_zip(
        self,
        mesh: Mesh,
        key: FileKey,
        source: FetchFrom | StreamFromFetcher,
        claim: ClaimDriver,
        buffer: PieceBuffer,
        contest: Contest,
        on_progress: Callable[[], None],
    ) -> FetchResult:
        """Download a zip from peers and verify it. On success, `buffer` is consumed. Raises PeerError."""
        receiving = mesh.receiver
        provider = source.holders[0].node if isinstance(source, FetchFrom) else source.download.fetcher
        record = ProviderRecordRequest(self._sumdb, mesh, key.module, provider)

        def received(count: int) -> None:
            record.on_transfer_started()
            claim.received(count)
            contest.received(count)
            on_progress()

        is_from_fetcher = not isinstance(source, FetchFrom)
        self.awaited_downloads += is_from_fetcher
        if is_from_fetcher:
            contest.excuse = partial(self.activity.is_responsive, mesh, provider)
            contest.is_in_demand = partial(self.activity.has_other_followers, provider)
        try:
            with self._stream_prover.gate_for_peers(mesh, key, record) as buffer.gate:
                if isinstance(source, FetchFrom):
                    mesh.learn_records(source.records)
                    mesh.lookups.last_seen.record(key, source.holders)
                    holders = [holder for holder in source.holders if not mesh.bans.is_banned(holder.node)]
                    # Prefer nearby peers, to save bandwidth between sites.
                    holders.sort(key=lambda holder: not mesh.is_on_local_subnet(holder.node))
                    providers = await receiving.from_holders(key, holders, buffer, received)
                else:
                    mesh.learn_records([source.record] if source.record is not None else [])
                    providers = await receiving.from_fetcher(key, source.download, buffer, received)
                claim.complete()
                await record.wait()
                contest.excuse = lambda: True  # Verification is no faster for a zip from the upstream.
                return await self._ingest_zip(mesh, key, buffer, providers)
        except StoreError as error:
            raise PeerError("", f"cannot store the download: {error}") from error
        finally:
            contest.excuse = None
            self.awaited_downloads -= is_from_fetcher
            record.on_transfer_started()

    async def _ingest_zip(self, mesh: Mesh, key: FileKey, buffer: PieceBuffer, providers: list[str]) -> FetchResult:
        """Verify and store a downloaded zip. Raises PeerError.

        On a mismatch, the first of several providers is banned. If it were the last, a peer could get another one
        banned by sending bad data and then disconnecting.
        """
        content, at = buffer.storage.content(), time.time()
        try:
            return await ingest_peer_zip(
                self._ingester, mesh.bans, key, content, provider=providers[-1], culprit=providers[0], at=at
            )
        except PeerError:
            buffer.restart()
            raise
        except SourceError as error:
            raise PeerError(providers[0], error.reason) from error

    @contextmanager
    def stream_to_peers(
        self, key: FileKey, leases: Sequence[HeldLease], spool: Spool
    ) -> Iterator[IncomingFile | None]:
        """Let peers stream a zip while this node downloads it from the upstream, until the block exits.

        The block must write the zip to the IncomingFile, which passes it on to `spool`. Peers can read as much as its
        gate allows, which is that of the last and least trusted swarm. Yields None if the node has no lease.
        """
        if not leases:
            yield None
            return
        gate = self._stream_prover.gate_for_upstream(leases[-1].mesh, key)
        incoming = IncomingFile(spool, gate, partial(self._report_progress, leases))
        self._leased[incoming] = leases
        report_progress(leases, 0, 0, 0.0)
        try:
            with needed_while(gate.has_waiter), ExitStack() as shared:
                for held in leases:
                    held.claim.release_if_gate_closes(held.lease, gate)
                    shared.enter_context(held.mesh.incoming_files.share(key, held.lease.terms.token, incoming))
                yield incoming
        finally:
            del self._leased[incoming]
            if not gate.is_open or not gate.is_hashed:
                gate.close("the download failed or could not be verified")

    def _report_progress(self, leases: Sequence[HeldLease], size: int, visible_size: int, pause: float) -> None:
        """Report a download's progress, which also counts for the downloads that may be waiting for its connections.

        Peers get no bytes from a node that is busy with deltas, so they would otherwise take over its other leases.
        """
        report_progress(leases, size, visible_size, pause)
        if size and (now := trio.current_time()) >= self._next_queue_report:
            self._next_queue_report = now + QUEUE_REPORT_INTERVAL
            for incoming, its_leases in self._leased.items():
                if its_leases is not leases:  # A download is not queued behind itself.
                    incoming.on_other_progress()

    async def wait_verified(self, result: FetchResult, incoming: IncomingFile) -> bool:
        """Wait until a zip that was downloaded under a lease is verified, and return whether that succeeded.

        Verification is background work, unless a peer requests the zip or too many zips are waiting.
        """
        gate = incoming.gate
        gate.set_computed_hash(result.h1)
        slots = self._deferred_in_memory if result.size <= MAX_IN_MEMORY else self._deferred_on_disk
        if slots.available_tokens:
            async with slots:
                events: list[Attempt[object]] = [Attempt(gate.wait_decided, 0), Attempt(gate.wait_for_waiter)]
                await race(events)
        with trio.move_on_after(self._limits.lease_proof_timeout):
            gate.note_waiter()
            return await gate.wait_decided()
        return False


@dataclass(frozen=True, slots=True)
class HeldLease:
    """A lease that `claim` has obtained in `mesh`."""

    mesh: Mesh
    claim: ClaimDriver
    lease: OwnedLease


def report_progress(leases: Sequence[HeldLease], size: int, visible_size: int, pause: float) -> None:
    """Report the progress of a download under all of its leases. See `ClaimDriver.progress`."""
    for held in leases:
        held.claim.progress(size, visible_size, pause)


def _may_ask(mesh: Mesh, path: str) -> bool:
    return not mesh.lookups.is_alone and mesh.policy.may_ask(path)


def _costs_data(mesh: Mesh) -> bool:
    """Return whether all peers are beyond a metered connection, where asking them costs as much as the metadata."""
    return mesh.policy.network.is_metered and all(map(mesh.teammates.is_over_vpn, mesh.links.linked()))
