"""Lets peers read a zip while it still arrives, once the checksum database's record of it is proven."""

from __future__ import annotations

from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final, Protocol

import structlog
import trio

from p2pmods.concurrency.lag_timeout import waiting
from p2pmods.errors import PeerError, SourceError, SumdbError
from p2pmods.ingest.limits import ProofLimits
from p2pmods.ingest.prover import statement_for
from p2pmods.mesh.transfer import streaming_gate as gates
from p2pmods.mesh.transfer.streaming_gate import Gate

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

    from p2pmods.concurrency.singleflight import SharedWork
    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.gomod.module import FileKey, ModuleVersion
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.sumdb_client.interface import Checksums, Proof

GIVERS_TIME: Final = 2.0  # seconds for the record from the peer that gives the zip

log = structlog.get_logger()


class GiversRecord:
    """The record of a zip, from the peer that gives it: it has one. So the upstream is not asked by every machine."""

    def __init__(self, checksums: Checksums, mesh: Mesh, module: ModuleVersion, giver: str) -> None:
        self._checksums = checksums
        self._mesh = mesh
        self._module = module
        self._giver = giver
        self._is_given = trio.Event()
        self._is_done = trio.Event()

    def given(self) -> None:
        """The peer has begun to give the zip, or failed."""
        self._is_given.set()

    async def get(self) -> None:
        """Ask for the record once the zip is given; without success somebody else is to be asked."""
        await self._is_given.wait()
        try:
            if self._checksums.held_proof(self._module) is None and self._giver in self._mesh.links.linked():
                with suppress(SourceError, SumdbError, PeerError), waiting(GIVERS_TIME):
                    await self._checksums.receive(self._module, None, self._giver)
        finally:
            self._is_done.set()

    async def wait(self) -> None:
        """Wait until `get` is done."""
        self.given()
        await self._is_done.wait()


class RecordFinder(Protocol):
    """Looks up the records of module versions."""

    def start(self, module: ModuleVersion, /) -> SharedWork[Proof]: ...


class GateProofs:
    """Makes a Gate for each zip, and opens it when the record is found. `wait_calm` returns when a burst is over."""

    def __init__(
        self,
        records: RecordFinder,
        nursery: Tasks,
        *,
        wait_calm: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint,
        limits: ProofLimits | None = None,
    ) -> None:
        self._limits = limits or ProofLimits()
        self._records = records
        self._nursery = nursery
        self._wait_calm = wait_calm
        self._turns = trio.CapacityLimiter(self._limits.under_way)

    def shut(self, mesh: Mesh, key: FileKey) -> Gate:
        """A gate that nothing opens, for a zip that has no source yet."""
        return Gate(key.module.path, mesh.policy, lambda server: gates.is_for_all(server, mesh.presence, mesh.policy))

    def begin(self, mesh: Mesh, key: FileKey) -> Gate:
        """A gate for a zip from upstream. Its record is looked up now; in a burst only when a peer waits for it."""
        gate = self.shut(mesh, key)
        self._nursery.start_soon(self._prove_in_turn, gate, key)
        return gate

    @contextmanager
    def from_peers(self, mesh: Mesh, key: FileKey, record: GiversRecord | None = None) -> Iterator[Gate]:
        """A gate for a zip from peers, which is useless without its record. It closes when the block, which receives
        and verifies the zip, fails. `record` may bring the record, so that the upstream need not be asked."""
        gate = self.shut(mesh, key)
        gate.comes_from_peer()
        self._nursery.start_soon(self._prove, gate, key, record)
        try:
            yield gate
        except BaseException:
            gate.close("the download was incomplete or invalid")
            raise

    async def _prove_in_turn(self, gate: Gate, key: FileKey) -> None:
        is_done = False

        async def wait_turn(scope: trio.CancelScope) -> None:
            nonlocal is_done
            await self._wait_calm()
            async with self._turns:
                await self._prove(gate, key)
            is_done = True
            scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait_turn, nursery.cancel_scope)
            await gate.wait_wanted()
            nursery.cancel_scope.cancel()
        if not is_done:
            await self._prove(gate, key)

    async def _prove(self, gate: Gate, key: FileKey, record: GiversRecord | None = None) -> None:
        if record is not None:
            await record.get()
        try:
            proof = await self._records.start(key.module).wait()
        except Exception as error:  # even a bug, which was logged, means that there is no proof
            log.debug("cannot verify the download; not streaming it to peers", file=str(key), reason=str(error))
            gate.close("the checksum database is unreachable or has no record of it")
        else:
            gate.state(statement_for(key, proof))
