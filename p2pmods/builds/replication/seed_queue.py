"""The queue of a seed, which copies what other nodes download even if no project needs it.

Peers request these copies with `Replicate`, also in the public swarm, where no projects are announced. They are
evicted like any other file that no project needs.
"""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.deadlines import seconds_until
from p2pmods.base.errors import InvalidPath, InvalidVersion
from p2pmods.mesh.directory.keys import parse_directory_name
from p2pmods.protocol.directory.messages import Replicate, ReplicateAck
from p2pmods.protocol.directory.replication_queue import CopyQueue
from p2pmods.protocol.wire.events import FIRST_MESSAGE_CODE

if TYPE_CHECKING:
    from p2pmods.builds.replication.copier import Copier
    from p2pmods.builds.replication.gate import CopyGate
    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.protocol.directory.limits import SeedLimits
    from p2pmods.store.datadir.seed_progress import SeedFile

FOREIGN_NETWORK: Final = FIRST_MESSAGE_CODE  # The error code for a request from outside this network.

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class SeedStatistics:
    """A snapshot of a seed's replication. The field names are JSON keys.

    `copied` counts the zips copied over all runs, and `waiting` the queued module versions. `problem` says why
    nothing is being copied now.
    """

    copied: int
    waiting: int
    problem: str | None


class SeedQueue:
    """Queues peers' replication requests on a seed, and passes them to `copier`, a few at a time."""

    def __init__(self, copier: Copier, gate: CopyGate, file: SeedFile, limits: SeedLimits) -> None:
        self._copier = copier
        self._gate = gate
        self._progress = file
        self.file = file.state
        self._limits = limits
        self._queue = CopyQueue(limits)
        self._copied_before = 0  # in earlier runs
        self._problem: str | None = None
        self._is_saved = True
        self._changed = trio.lowlevel.ParkingLot()

    @property
    def _copied(self) -> int:
        return self._copied_before + self._copier.zips_copied

    def serve(self, mesh: Mesh) -> None:
        """Accept replication requests from `mesh`."""
        mesh.links.on(Replicate, partial(self._on_replicate, mesh))

    def statistics(self) -> SeedStatistics:
        return SeedStatistics(self._copied, len(self._queue), self._problem)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Restore the saved queue and copy files until canceled."""
        self._copied_before, waiting = await trio.to_thread.run_sync(self._progress.read)
        self._queue.restore(waiting, now=trio.current_time())
        task_status.started()
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._save_periodically)
                for _ in range(self._limits.max_concurrent_copies):
                    nursery.start_soon(self._work)
        finally:
            with trio.CancelScope(shield=True):
                await self._save()

    async def _on_replicate(self, mesh: Mesh, call: PeerRequest) -> None:
        if mesh.policy.is_public and not mesh.local_addresses.is_local_or_internal(call.host):
            await call.refuse(FOREIGN_NETWORK, "this seed copies modules only for its own network")
            return
        now, at, accepted = trio.current_time(), time.time(), 0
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
            is_done = await self._copier.copy_requested(copy)
            now = trio.current_time()
            if is_done:
                self._queue.done(copy, now=now)
            else:
                self._queue.failed(copy, now=now, unix_time=time.time())
            self._on_queue_changed()

    async def _wait_until_allowed(self) -> None:
        """Wait until this node may copy and is not busy."""
        while (problem := await self._gate.wait_turn(for_others=True)) is not None:
            if problem.text != self._problem:
                log.warning("seed replication suspended", reason=problem.text)
            self._problem = problem.text
            await trio.sleep(self._limits.poll_interval)
        self._problem = None

    async def _save_periodically(self) -> None:
        while True:
            if self._is_saved:
                await self._changed.park()
            await trio.sleep(self._limits.save_interval)
            await self._save()

    async def _save(self) -> None:
        self._is_saved = True
        await trio.to_thread.run_sync(self._progress.write, self._copied, self._queue.entries())
