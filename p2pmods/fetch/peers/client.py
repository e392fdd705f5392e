"""Downloads files from peers: metadata from the version's home, and zips through a claim at the directory.

A peer's data is stored and served only if it matches a record in the checksum database. The peer sends that record
along, or the node gets it from any source that can reach the database. The one exception is a teammate's file that
matches the hash in the client's go.sum.
"""

from __future__ import annotations

import time
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.concurrency.supervision import border
from p2pmods.concurrency.waiters import is_awaited
from p2pmods.config.machine_names import short_id
from p2pmods.errors import (
    InvalidPath,
    InvalidVersion,
    P2pmodsError,
    PeerError,
    SourceError,
    StoreError,
    SumdbError,
    Unavailable,
)
from p2pmods.fetch.peers.by_hash import blame, receive_by_hash
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.ingest.ingester import Intake, take_peer_small, take_peer_zip
from p2pmods.ingest.spool import IN_MEMORY, Spool
from p2pmods.ingest.stream_prover import GateProofs, GiversRecord
from p2pmods.mesh.directory.keys import key_of_file
from p2pmods.mesh.transfer.incoming_files import IncomingFile
from p2pmods.mesh.transfer.piece_buffer import PieceBuffer
from p2pmods.protocol.directory.claimant import FetchFrom
from p2pmods.protocol.directory.messages import Holding
from p2pmods.util.token_bucket import TokenBucket

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Sequence

    from p2pmods.alarms.raising import Alarms
    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.fetch.limits import SearchLimits
    from p2pmods.ingest.limits import ProofLimits
    from p2pmods.ingest.outcome import Served
    from p2pmods.ingest.peer_prover import ChecksumsForPeers
    from p2pmods.ingest.prover import Proofs
    from p2pmods.ingest.write_behind import WriteBehind
    from p2pmods.maintenance.disk_limit import DiskLimiter
    from p2pmods.mesh.directory.zip_claim import ClaimDriver
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.mesh.transfer.relay import RelayJob
    from p2pmods.protocol.directory.claimant import HeldLease, Relay
    from p2pmods.protocol.directory.messages import BeingFetched, Holder
    from p2pmods.protocol.transfer.messages import SmallFilesBody
    from p2pmods.store.store import Store
    from p2pmods.sumdb_client.interface import Checksums
    from p2pmods.trust.evidence import Source


PEERS: Final = "peers"
NAMED: Final = 3  # The maximum number of peers that an error message names.

log = structlog.get_logger()


class RelayFetching:
    """Downloads files on behalf of peers that cannot reach the provider themselves.

    Peers choose these files, so `peer_sumdb` looks up their records anonymously.
    """

    def __init__(
        self,
        store: Store,
        checksums: ChecksumsForPeers,
        alarms: Alarms,
        disk_limiter: DiskLimiter,
        write_behind: WriteBehind,
        nursery: Tasks,
        limits: ProofLimits,
    ) -> None:
        self._store = store
        self._intake = Intake(store, checksums, alarms, write_behind)
        self._gate_proofs = GateProofs(checksums, nursery, limits=limits)
        self._disk_limiter = disk_limiter
        self._write_behind = write_behind
        self._allowance = TokenBucket(*checksums.limits.relayed)

    def serve(self, mesh: Mesh) -> None:
        """Offer relaying to the peers in `mesh`."""
        mesh.relay.bring = partial(self._bring, mesh)
        mesh.relay.find = partial(self._find, mesh)

    async def _find(self, mesh: Mesh, key: FileKey, h1: str) -> None:
        """Fetch a file by hash for a teammate. It is evicted before the files that this machine's builds use."""
        if self._disk_limiter.why_full() is not None or not self._allowance.is_left(now=trio.current_time()):
            return
        accept = partial(self._take_pinned, key, h1)
        if await receive_by_hash(self._intake, mesh, key, h1, accept, through_others=False) is not None:
            self._allowance.take(now=trio.current_time())

    async def _take_pinned(self, key: FileKey, h1: str, spool: Spool, source: Source) -> Served:
        result = await self._intake.take_pinned(key, spool.content(), source, h1)
        self._store.pinned.give_way(key, h1)
        return result

    async def _bring(self, mesh: Mesh, key: FileKey, source: Holder | BeingFetched, job: RelayJob) -> None:
        """Download a zip and stream it to the requesting peer. Raises PeerError, SourceError and StoreError."""
        if self._disk_limiter.why_full() is not None or not self._allowance.take(now=trio.current_time()):
            raise PeerError(mesh.node_id, "this node has reached its limit for relayed downloads")
        await self._disk_limiter.make_room_for_peers()
        is_new = not self._store.held(key)
        sink = Spool(self._store.temp)
        with self._gate_proofs.from_peers(mesh, key) as gate:
            incoming = IncomingFile(sink, gate)
            try:
                with mesh.incoming_files.share(key, job.token, incoming):
                    job.begun.set()
                    node = await mesh.receiving.whole(key, source, incoming)
                    incoming.finish()
                    content, at = sink.content(), time.time()
                    await take_peer_zip(self._intake, mesh.blame, key, content, giver=node, culprit=node, at=at)
                if is_new:
                    self._write_behind.after_commit(key, partial(self._disk_limiter.note_for_peers, key))
            except BaseException:
                sink.discard()
                raise


class PeerFetching:
    """Downloads files and version lists from the peers in the node's swarms.

    `meshes` is a function because a mesh is replaced after an internal error or a change of the node key.
    """

    def __init__(
        self,
        intake: Intake,
        checksums: Checksums,
        proofs: Proofs,
        gate_proofs: GateProofs,
        meshes: Callable[[], Sequence[Mesh]],
        *,
        clock: Callable[[], float],
        limits: SearchLimits,
    ) -> None:
        self._limits = limits
        self._meshes = meshes
        self._intake = intake
        self._checksums = checksums
        self._proofs = proofs
        self._clock = clock
        self._gate_proofs = gate_proofs

    @property
    def mesh(self) -> Mesh:
        """The mesh of the first swarm, which has the directory."""
        return self._meshes()[0]

    def may_ask(self, key: FileKey) -> bool:
        """Return whether there are peers, and the module path may be sent to the directory.

        A private path never may, even if the mesh's own members share it.
        """
        return not self.mesh.peers.is_alone and self.mesh.policy.may_look_up(key.module.path)

    def meshes(self) -> list[Mesh]:
        """Return all meshes with the public one last, so that teammates are asked before public peers."""
        return sorted(self._meshes(), key=lambda mesh: mesh.policy.is_public)

    async def may_ask_by_hash(self, path: str) -> bool:
        """Return whether any swarm has a peer that may see this module path.

        A node that has just started first waits to discover its peers.
        """
        for mesh in self.meshes():
            await mesh.zip_claims.settled()
        return any(_may_ask(mesh, path) for mesh in self.meshes())

    def lacks_colleagues(self, key: FileKey) -> bool:
        """Return whether the node is in no team, but has public peers that could be asked for `key` in one."""
        meshes = self.meshes()
        return all(mesh.policy.is_public for mesh in meshes) and any(
            _may_ask(mesh, key.module.path) for mesh in meshes
        )

    def has_colleagues(self, key: FileKey) -> bool:
        """Return whether there is a teammate that may be asked for `key`."""
        return any(not mesh.policy.is_public and _may_ask(mesh, key.module.path) for mesh in self.meshes())

    def explain_miss(self, key: FileKey) -> SourceError:
        """Return the "peers" line of the error for `key`: which peers are online, and which one had the file last."""
        asked = [mesh for mesh in self.meshes() if mesh.policy.may_ask(key.module.path)]
        if not asked:
            return Unavailable(PEERS, "skipped because the module is private")
        kind = FileKind.MOD if key.kind is FileKind.INFO else key.kind
        seen = self.mesh.peers.last_seen.last(FileKey(key.module, kind))
        linked = (mesh.peers.known if mesh is self.mesh else mesh.links.linked() for mesh in asked)
        known = sorted(frozenset[str]().union(*linked))
        names = self.mesh.context.names.shown([*known, *([seen.node] if seen else [])])
        shown = [names.get(node, short_id(node)) for node in known[:NAMED]] + [f"and {len(known) - NAMED} more"] * (
            len(known) > NAMED
        )
        summary = f"not available from {', '.join(shown)}" if known else "none online"
        if seen is None:
            return Unavailable(PEERS, summary)
        at = time.strftime("%Y-%m-%d %H:%M", time.localtime(seen.at))
        return Unavailable(PEERS, f"{summary} (last seen on {names.get(seen.node, short_id(seen.node))} at {at})")

    async def small(self, key: FileKey, elsewhere: float) -> Served | None:
        """Request an `.info` or `.mod` file from the version's home.

        Returns None if the caller should try the upstream. `upstream_latency` is the number of seconds that this
        node's upstream usually takes for such a file.
        """
        timeout = (
            min(max(self._limits.home, elsewhere), self._limits.home_at_most)
            if is_awaited()
            else self._limits.home_unhurried
        )
        found = await self.mesh.peers.small(key, timeout)
        return None if found is None else await self._take_small(key, *found)

    def blame(self, node: str, reason: str) -> None:
        """Log and ban a peer in the first swarm that sent wrong data."""
        blame(self.mesh, node, reason)

    async def small_from_anyone(self, key: FileKey) -> Served:
        """Request an `.info` or `.mod` file from any peer that has it or can fetch it. Raises SourceError."""
        found = await self.mesh.peers.small_from_anyone(key)
        result = None if found is None else await self._take_small(key, *found)
        if result is None:
            raise Unavailable(PEERS, "no reachable peer has a verified copy")
        return result

    async def by_hash(self, key: FileKey, h1: str, *, is_offline: bool) -> Served | None:
        """Request the `.mod` file or zip with the go.sum hash `h1` from neighbors in all swarms, or return None.

        With `is_offline`, a teammate's file is accepted without looking up its checksum record. Public peers are
        asked only if a checksum record, which they may supply, has the same hash, because anybody can write a go.sum.
        """
        if any(expected.h1 != h1 for expected in self._proofs.known(key)):
            return None
        asked: list[Mesh] = []
        # Read the list again each time: if a team is rotating its secret, a new mesh exists by the time the old one
        # fails.
        while (mesh := next((other for other in self.meshes() if other not in asked), None)) is not None:
            asked.append(mesh)
            if not _may_ask(mesh, key.module.path):
                continue
            accept = partial(self._take_by_hash, key, h1, is_offline)
            if mesh.policy.is_public:
                if h1 not in [expected.h1 for expected in await self._proofs.statements(key, is_needed=True)]:
                    continue
                accept = partial(self._take_proven, key)
            found = await receive_by_hash(self._intake, mesh, key, h1, accept)
            if found is not None:
                return found
        return None

    async def _take_by_hash(self, key: FileKey, h1: str, is_offline: bool, spool: Spool, source: Source) -> Served:
        if not self._proofs.known(key) and (is_offline or not await self._proofs.statements(key)):
            return await self._intake.take_pinned(key, spool.content(), source, h1)
        return await self._take_proven(key, spool, source)

    async def _take_proven(self, key: FileKey, spool: Spool, source: Source) -> Served:
        if key.kind is FileKind.ZIP:
            return await self._intake.take_zip(key, spool.content(), source)
        result = await self._intake.take_small(key, spool.read(0, spool.size), source)
        spool.discard()
        return result

    async def versions(self, path: str) -> list[str]:
        """Return the versions of a module that neighbors can deliver and that are in the checksum database."""
        if self.mesh.peers.is_alone or not self.mesh.policy.may_look_up(path):
            return []
        listed = []
        for version in await self.mesh.version_lists.ask(path):
            with suppress(InvalidPath, InvalidVersion):
                listed.append(ModuleVersion(path, version))
        proven: list[str] = []

        async def prove(module: ModuleVersion) -> None:
            with suppress(SourceError, SumdbError, StoreError):
                proof = await self._proofs.start(module).wait()
                if proof.zip_h1 is not None and proof.mod_h1 is not None:
                    proven.append(module.version)

        with trio.move_on_after(self._limits.listing):
            async with trio.open_nursery() as nursery:
                for module in listed[: self._limits.listed]:
                    nursery.start_soon(prove, module)
        return proven

    async def _take_small(self, key: FileKey, node: str, small: SmallFilesBody) -> Served | None:
        try:
            return await take_peer_small(
                self._intake, self._checksums, self.mesh.blame, key, node, small, at=self._clock()
            )
        except PeerError:
            self.mesh.peers.forget_brought(key.module)
            return None

    def new_buffer(self, key: FileKey, spool: Spool) -> PieceBuffer:
        """Return a buffer for `receive_zip`. If a source fails, `spool` keeps its pieces for the next attempt."""
        return PieceBuffer(spool, self._gate_proofs.shut(self.mesh, key))

    async def receive_zip(
        self, key: FileKey, source: FetchFrom | Relay, claim: ClaimDriver, buffer: PieceBuffer
    ) -> Served:
        """Download a zip from peers and verify it. On success, `buffer` is consumed. Raises PeerError."""
        receiving = self.mesh.receiving
        provider = source.holders[0].node if isinstance(source, FetchFrom) else source.growing.fetcher
        record = GiversRecord(self._checksums, self.mesh, key.module, provider)

        def received(count: int) -> None:
            record.given()
            claim.received(count)

        try:
            with self._gate_proofs.from_peers(self.mesh, key, record) as buffer.gate:
                if isinstance(source, FetchFrom):
                    self.mesh.know(source.records)
                    self.mesh.peers.last_seen.note(key, source.holders)
                    holders = [holder for holder in source.holders if not self.mesh.blame.is_struck(holder.node)]
                    # Prefer nearby peers, to save bandwidth between sites.
                    holders.sort(key=lambda holder: not self.mesh.is_near(holder.node))
                    providers = await receiving.from_holders(key, holders, buffer, received)
                else:
                    self.mesh.know([source.record] if source.record is not None else [])
                    providers = await receiving.from_fetcher(key, source.growing, buffer, received)
                claim.complete()
                await record.wait()
                return await self._take_zip(key, buffer, providers)
        except StoreError as error:
            raise PeerError("", f"cannot store the download: {error}") from error
        finally:
            record.given()

    async def _take_zip(self, key: FileKey, buffer: PieceBuffer, givers: list[str]) -> Served:
        """Verify and store a downloaded zip.

        On a mismatch, the first of several providers is banned. Otherwise a peer could get another one banned by
        sending bad data and then disconnecting.
        """
        content, at = buffer.storage.content(), self._clock()
        try:
            return await take_peer_zip(
                self._intake, self.mesh.blame, key, content, giver=givers[-1], culprit=givers[0], at=at
            )
        except PeerError:
            buffer.restart()
            raise
        except SourceError as error:
            raise PeerError(givers[0], error.reason) from error

    @contextmanager
    def sharing(
        self, key: FileKey, held_lease: HeldLease | None, claim: ClaimDriver, spool: Spool
    ) -> Iterator[IncomingFile | None]:
        """Let peers stream a zip while this node downloads it from the upstream, until the block exits.

        The block must write the zip to the IncomingFile, which passes it on to `spool`. Peers can read as much as its
        gate allows. Yields None if the node has no lease.
        """
        if held_lease is None:
            yield None
            return
        gate = self._gate_proofs.begin(self.mesh, key)
        incoming = IncomingFile(spool, gate, claim.progress)
        claim.release_if_shut(held_lease, gate)
        try:
            with self.mesh.incoming_files.share(key, held_lease.terms.token, incoming):
                yield incoming
        finally:
            if not gate.is_open or not gate.is_verified:
                gate.close("the download failed or could not be verified")

    async def advertise(self, served: Served, incoming: IncomingFile, claim: ClaimDriver) -> None:
        """Advertise a zip that was downloaded under a lease, once it is verified. The lease is held until then.

        Verification of a small zip waits for the current burst of downloads to end. That of a large zip does not,
        because until it is verified, peers can get it only under the lease.
        """
        gate, holding = incoming.gate, None
        gate.verified(served.h1)
        if served.size <= IN_MEMORY:
            await self._proofs.wait_calm()
        with trio.move_on_after(self._limits.lease_proof):
            gate.want()
            if await gate.wait_decided():
                key = key_of_file(self.mesh.swarm, served.key)
                holding = Holding(key, bytes.fromhex(served.sha256), served.size)
        claim.finished(holding)


def _may_ask(mesh: Mesh, path: str) -> bool:
    return not mesh.peers.is_alone and mesh.policy.may_ask(path)


async def unharmed(call: Awaitable[Served | None]) -> Served | None:
    """Await a fetch from peers; log an unexpected exception and return None.

    A peer's input may trigger a bug here, and that must not fail the build: the caller tries the next source.
    P2pmodsError propagates.
    """
    with border("a download from peers", expected=P2pmodsError):
        return await call
    return None
