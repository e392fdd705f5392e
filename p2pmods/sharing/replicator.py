"""Replication on a seed: copies what other nodes have downloaded, so that it stays available when they leave.

Copies come from peers, never from an upstream, and are verified like any other file from a peer. Only a few module
versions are copied at a time (`max_concurrent_copies`). Copying waits while this node is serving many peers, and
stops while it may not upload, the connection is metered, or the disk or cache is full.
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.concurrency.backoff import Backoff, FailureLog, Retry
from p2pmods.concurrency.deadlines import seconds_until
from p2pmods.concurrency.supervision import error_boundary
from p2pmods.errors import InvalidPath, InvalidVersion, PeerError, SourceError, StoreError, SumdbError, describe_error
from p2pmods.gomod.module import FileKey, FileKind
from p2pmods.ingest.ingester import ingest_peer_metadata, ingest_peer_zip
from p2pmods.ingest.spool import Spool
from p2pmods.mesh.all_meshes import directories
from p2pmods.mesh.directory.keys import parse_directory_name
from p2pmods.mesh.transfer.piece_buffer import PieceBuffer
from p2pmods.protocol.directory.messages import Replicate, ReplicateAck
from p2pmods.protocol.directory.replication_queue import CopyQueue
from p2pmods.protocol.wire.events import FIRST_MESSAGE_CODE

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.gomod.module import ModuleVersion
    from p2pmods.ingest.ingester import Ingester
    from p2pmods.ingest.peer_sumdb import PeerSumdbClient
    from p2pmods.ingest.streaming_gate_lookups import StreamProver
    from p2pmods.maintenance.disk_limit import DiskLimiter
    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.protocol.directory.limits import SeedLimits
    from p2pmods.protocol.directory.messages import Holder
    from p2pmods.protocol.directory.replication_queue import Copy
    from p2pmods.store.datadir.seed_progress import SeedFile
    from p2pmods.store.store import Store
    from p2pmods.sumdb_client.interface import SumdbClient

FOREIGN_NETWORK: Final = FIRST_MESSAGE_CODE  # The error code for a request from outside this network.

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class ReplicatorStatistics:
    """A snapshot of a seed's replication. The field names are JSON keys.

    `copied` counts the zips copied over all runs, and `waiting` the queued module versions. `problem` says why
    nothing is being copied now.
    """

    copied: int
    waiting: int
    problem: str | None


class Replicator:
    """Queues peers' replication requests on a seed, and downloads the files.

    Copies are evicted like any other file when the store is too large. `peer_sumdb` looks up their records while the
    node is in the public swarm, where anyone may request copies.
    """

    def __init__(
        self,
        store: Store,
        ingester: Ingester,
        sumdb: SumdbClient,
        stream_prover: StreamProver,
        file: SeedFile,
        meshes: Callable[[], Sequence[Mesh]],
        *,
        disk_limiter: DiskLimiter,
        peer_sumdb: PeerSumdbClient | None,
        clock: Callable[[], float],
        limits: SeedLimits,
    ) -> None:
        self._store = store
        self._ingester = ingester
        self._sumdb = sumdb
        self._stream_prover = stream_prover
        self._file = file
        self._disk_limiter = disk_limiter
        self._peer_sumdb = peer_sumdb
        self._clock = clock
        self._limits = limits
        self._queue = CopyQueue(limits)
        self._copied = 0
        self._problem: str | None = None
        self._copy_log = FailureLog("failed to copy a module to this seed; will retry")
        self._is_saved = True
        self._save_retry = Retry("save the seed's copy queue", Backoff(self._limits.save_interval))
        self._changed = trio.lowlevel.ParkingLot()
        self._meshes = meshes

    def serve(self, mesh: Mesh) -> None:
        """Accept replication requests from `mesh`."""
        mesh.links.on(Replicate, partial(self._on_replicate, mesh))

    def statistics(self) -> ReplicatorStatistics:
        return ReplicatorStatistics(self._copied, len(self._queue), self._problem)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Restore the saved queue and copy files until canceled."""
        self._copied, waiting = await trio.to_thread.run_sync(self._file.read)
        self._queue.restore(waiting, now=trio.current_time())
        task_status.started()
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._save_periodically)
                for _ in range(self._limits.max_concurrent_copies):
                    nursery.start_soon(self._work)
        finally:
            self._save()

    async def _on_replicate(self, mesh: Mesh, call: PeerRequest) -> None:
        if mesh.policy.is_public and not mesh.local_addresses.is_local_or_internal(call.host):
            await call.refuse(FOREIGN_NETWORK, "this seed copies modules only for its own network")
            return
        now, at, accepted = trio.current_time(), self._clock(), 0
        for name in call.message.files:
            with suppress(InvalidPath, InvalidVersion):  # No such file can exist, so the name counts as accepted.
                if not self._queue.put(parse_directory_name(name), call.peer, now=now, unix_time=at):
                    break
            accepted += 1
        self._on_queue_changed()
        await call.reply(ReplicateAck(accepted))

    def _on_queue_changed(self) -> None:
        """Mark the queue as unsaved and wake the workers."""
        self._is_saved = False
        self._changed.unpark_all()

    async def _work(self) -> None:
        while True:
            copy = self._queue.next(now=trio.current_time())
            if copy is None:
                with trio.move_on_after(seconds_until(self._queue.next_timer())):
                    await self._changed.park()
                continue
            await self._wait_until_allowed()
            is_done = await self._try_copy(copy)
            now = trio.current_time()
            if is_done:
                self._queue.done(copy, now=now)
            else:
                self._queue.failed(copy, now=now, unix_time=self._clock())
            self._on_queue_changed()

    async def _wait_until_allowed(self) -> None:
        """Wait until this node may copy and is not busy with uploads."""
        while (problem := self._suspension_reason()) is not None:
            if problem != self._problem:
                log.warning("seed replication suspended", reason=problem)
            self._problem = problem
            await trio.sleep(self._limits.poll_interval)
        self._problem = None
        with trio.move_on_after(self._limits.max_busy_delay):
            while self._uploads_in_flight() >= self._limits.busy_uploads:  # noqa: ASYNC110 - no event to wait for
                await trio.sleep(self._limits.max_busy_delay / 40)

    def _uploads_in_flight(self) -> int:
        return sum(mesh.sender.statistics().in_flight for mesh in self._meshes())

    def _suspension_reason(self) -> str | None:
        if not (meshes := self._meshes()):
            return "this node is in no swarm"
        policy = meshes[0].policy  # all meshes agree on what is checked here
        if not policy.is_uploading:
            return f"uploads are off ({policy.suspend_reason or 'paused'})"
        if policy.is_metered:  # With `upload_limit`, uploads may be on even so.
            return "the connection is metered"
        if (problem := self._disk_limiter.full_reason()) is not None:
            return problem
        with suppress(OSError):
            disk = shutil.disk_usage(self._file.path.parent)
            if disk.free < min(disk.total // 10, self._limits.min_free_bytes):
                return "the disk is nearly full"
        return None

    async def _try_copy(self, copy: Copy) -> bool:
        """Attempt one copy. Return True if it succeeded or is no longer wanted."""
        with error_boundary("seed replication", module=str(copy.module)):
            try:
                with trio.fail_after(self._limits.copy_timeout):
                    await self._copy(copy)
            except (PeerError, SourceError, SumdbError, StoreError, trio.TooSlowError) as error:
                self._copy_log.failed(describe_error(error), module=str(copy.module))
            else:
                return True
        return False

    async def _copy(self, copy: Copy) -> None:
        """Copy one version from the first swarm that delivers it.

        Raises PeerError, SourceError, SumdbError or StoreError.
        """
        failure = PeerError("", "no peer is online")
        for mesh in directories(self._meshes()):
            try:
                return await self._copy_from(mesh, copy)
            except PeerError as error:
                failure = error
        raise failure

    async def _copy_from(self, mesh: Mesh, copy: Copy) -> None:
        """Copy the files of one version that are still missing."""
        if not mesh.policy.may_look_up(copy.module.path):
            return
        missing = [key for key in copy.file_keys if not self._store.marks(key) and not self._is_cached(mesh, key)]
        if not missing:
            return
        found = await mesh.lookups.locate_all(copy.file_keys)
        holders = {
            key: [holder for holder in candidates if self._is_usable_provider(mesh, holder)]
            for key, candidates in found.items()
        }
        await self._copy_metadata(
            mesh, copy, [holder.node for candidates in holders.values() for holder in candidates]
        )
        for key in missing:
            if key.kind is FileKind.ZIP:
                await self._copy_zip(mesh, key, holders.get(key, []))
                self._copied += 1

    def _is_cached(self, mesh: Mesh, key: FileKey) -> bool:
        return any(map(mesh.policy.may_upload, self._store.indexed_copies(key)))

    def _is_usable_provider(self, mesh: Mesh, holder: Holder) -> bool:
        return holder.node != mesh.node_id and not mesh.bans.is_banned(holder.node)

    async def _copy_metadata(self, mesh: Mesh, copy: Copy, nodes: Sequence[str]) -> None:
        """Copy the `.mod`, the `.info` and the record that verifies all files of the version."""
        mod, info = FileKey(copy.module, FileKind.MOD), FileKey(copy.module, FileKind.INFO)
        if self._is_cached(mesh, mod) and self._sumdb.cached_proof(copy.module) is not None:
            return
        found = await mesh.lookups.first_metadata(
            mod, list(dict.fromkeys(nodes))[: mesh.context.limits.download.max_providers], held_only=True
        )
        if found is None:
            if copy.with_zip:  # Peers that have the zip may lack the `.mod`.
                return
            raise PeerError("", "no peer has its go.mod file")
        if found[1].record is None:
            await self._look_up(copy.module)
        for key in (mod, info):
            if not self._store.indexed_copies(key):
                node, metadata = found
                bans, at = mesh.bans, self._clock()
                await ingest_peer_metadata(self._ingester, self._sumdb, bans, key, node, metadata, at=at)

    async def _look_up(self, module: ModuleVersion) -> None:
        """Look up the record anonymously first, so that the ingester does not query this user's own upstreams."""
        is_public = any(mesh.policy.is_public for mesh in self._meshes())
        if is_public and self._peer_sumdb is not None and self._sumdb.cached_proof(module) is None:
            await self._peer_sumdb.start(module).wait()

    async def _copy_zip(self, mesh: Mesh, key: FileKey, holders: list[Holder]) -> None:
        if (
            problem := self._disk_limiter.full_reason(max((holder.size for holder in holders), default=0))
        ) is not None:
            raise StoreError(problem)
        await self._look_up(key.module)
        with self._stream_prover.gate_for_peers(mesh, key) as gate:
            buffer = PieceBuffer(Spool(self._store.temp), gate)
            try:
                providers = await mesh.receiver.from_holders(key, holders, buffer, None)
                content, at = buffer.storage.content(), self._clock()
                await ingest_peer_zip(
                    self._ingester, mesh.bans, key, content, provider=providers[-1], culprit=providers[0], at=at
                )
            except BaseException:
                buffer.discard()
                raise

    async def _save_periodically(self) -> None:
        while True:
            if self._is_saved:
                await self._changed.park()
            await trio.sleep(self._limits.save_interval)
            if not self._is_saved and self._save_retry.is_due:
                self._is_saved = True
                problem = await trio.to_thread.run_sync(self._write, self._copied, self._queue.entries())
                self._is_saved &= problem is None
                self._save_retry.record(problem)

    def _save(self) -> None:
        if (problem := self._write(self._copied, self._queue.entries())) is not None:
            log.warning("failed to save the seed's copy queue", reason=problem)

    def _write(self, copied: int, entries: list[tuple[FileKey, float]]) -> str | None:
        """Save the queue. Return the error message if that fails."""
        try:
            self._file.write(copied, entries)
        except StoreError as error:
            return str(error)
        return None
