"""The interface of a checksum database client, and its stand-in for GOSUMDB=off.

The *current head* is the newest signed tree head that the client has verified. The *stored heads* are the current
head and the older ones that it keeps. `log.py` explains why it keeps them.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal, Protocol

import trio

from p2pmods.base.errors import Unavailable
from p2pmods.go.sumdb.record_dating import LogGrowth
from p2pmods.go.sumdb.records import Proof
from p2pmods.protocol.wire.sumdb_messages import NotHeld
from p2pmods.sources.sumdb_client.fork_detection import PeerHeadResult
from p2pmods.store.files.sumdb import DatabaseAlarm

if TYPE_CHECKING:
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.protocol.wire.sumdb_messages import RecordBundle, SumdbReply, SumdbRequest
    from p2pmods.sources.sumdb_client.upstream_source import LogSource

__all__ = ["DatabaseAlarm", "NoSumdb", "PeerHeadResult", "Proof", "SumdbClient", "SumdbStatistics"]


@dataclass(frozen=True, slots=True)
class SumdbStatistics:
    """A snapshot of a checksum database client, for status reports.

    `state` is one of:

    - "ok": the client has a verified tree head.
    - "unreached": it has none yet.
    - "frozen": the database contradicted itself. `alarm` says how, and DATA/evidence has the proof.
    - "off": GOSUMDB=off.
    """

    name: str
    state: Literal["ok", "unreached", "frozen", "off"]
    # Size of the current head.
    tree_size: int | None = None
    # Number of lookup responses on disk.
    records: int = 0
    # Number of stored heads.
    heads: int = 0
    alarm: DatabaseAlarm | None = None
    # The last error with the disk or with the `go` command's head, or how many heads are still unchecked.
    problem: str | None = None
    # Why the client is still "unreached", or None if no request has failed.
    failure: str | None = None


class SumdbClient(Protocol):
    """A client of one checksum database.

    Its methods raise:

    - NotFound if the database has no such record or tile.
    - Unavailable if it cannot answer now.
    - SumdbError if a response fails verification.
    - SumdbSecurityError if the database has contradicted itself. The client is then frozen.
    """

    @property
    def name(self) -> str: ...
    @property
    def growth(self) -> LogGrowth:
        """The size of the log on each day on which this node saw it."""

    async def supported(self) -> None:
        """Return normally if the `go` command may use this node for lookups. Fetches a tree head if there is none."""

    async def lookup(self, module: ModuleVersion) -> bytes:
        """Return the lookup response for `module`: its record, followed by the current head's signed note."""

    async def tile(self, path: str) -> bytes:
        """Return the tile `8/<level>/<index>[.p/<width>]` at exactly that width, or the data tile `8/data/…`."""

    async def latest(self) -> bytes:
        """Return the current head as a signed note."""

    async def prove(self, module: ModuleVersion) -> Proof:
        """Return the verified record of `module`, fetching it if it is not cached."""

    def cached_proof(self, module: ModuleVersion) -> Proof | None:
        """Return the verified record of `module` if it is cached. Never waits."""

    async def prove_from(self, module: ModuleVersion, source: LogSource) -> Proof:
        """Return the verified record like `prove`, but fetch the record and its tiles from `source`."""

    async def receive(self, module: ModuleVersion, bundle: RecordBundle | None, node_id: str) -> Proof:
        """Verify and store the record in a peer's `bundle`, so that local lookups succeed from now on.

        Anything that the bundle lacks, or everything if it is None, is requested from the same peer. Raises PeerError
        if the data fails verification, and Unavailable if the peer's tree cannot be proven consistent with the
        current head or is signed only by other keys.
        """

    def reply(self, request: SumdbRequest) -> SumdbReply:
        """Answer a peer's request from verified, cached data. Never waits."""

    def oldest_head(self, record: int) -> bytes:
        """Return the signed note of the oldest stored head that contains `record` and has all signatures.

        Falls back to the current head, and returns b"" if there is no head at all.
        """

    async def sync_with_go(self) -> None:
        """Merge the local `go` command's tree head into the log. On failure, `statistics().problem` says why."""

    async def add_head(self, note: bytes) -> None:
        """Store a signed tree head, with the tiles that connect it to the current one. Does nothing if that fails."""

    def tree_state(self) -> tuple[int, int]:
        """Return the current head's size and how many tile levels may be incomplete, for an AskRecord message."""

    async def check_peer_head(self, note: bytes, node_id: str) -> PeerHeadResult:
        """Check a peer's tree head for consistency with the current head. Call this when a head is first seen.

        Fetches the tiles that connect the two if the upstream is reachable. Raises PeerError if the note is
        malformed or has an invalid signature by the database's key.
        """

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Follow the local `go` command's tree head and retry unchecked heads, until canceled."""

    def statistics(self) -> SumdbStatistics: ...


class NoSumdb:
    """The SumdbClient for GOSUMDB=off. It has nothing cached, and every lookup fails with an error that says why."""

    name = "off"
    growth = LogGrowth()

    async def supported(self) -> None:
        raise Unavailable("checksum database", "disabled by GOSUMDB=off")

    async def lookup(self, module: ModuleVersion) -> bytes:
        raise Unavailable("checksum database", f"cannot look up {module}: disabled by GOSUMDB=off")

    async def tile(self, path: str) -> bytes:
        raise Unavailable("checksum database", f"cannot fetch tile/{path}: disabled by GOSUMDB=off")

    async def latest(self) -> bytes:
        raise Unavailable("checksum database", "disabled by GOSUMDB=off")

    async def prove(self, module: ModuleVersion) -> Proof:
        raise Unavailable("checksum database", f"cannot verify {module}: disabled by GOSUMDB=off")

    def cached_proof(self, module: ModuleVersion) -> Proof | None:
        return None

    async def prove_from(self, module: ModuleVersion, source: LogSource) -> Proof:
        return await self.prove(module)

    async def receive(self, module: ModuleVersion, bundle: RecordBundle | None, node_id: str) -> Proof:
        raise Unavailable("checksum database", f"cannot verify {module}: disabled by GOSUMDB=off")

    def reply(self, request: SumdbRequest) -> SumdbReply:
        return NotHeld()

    def oldest_head(self, record: int) -> bytes:
        return b""

    async def sync_with_go(self) -> None:
        pass

    async def add_head(self, note: bytes) -> None:
        pass

    async def check_peer_head(self, note: bytes, node_id: str) -> PeerHeadResult:
        return PeerHeadResult.LATER

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        task_status.started()

    def tree_state(self) -> tuple[int, int]:
        return 0, 0

    def statistics(self) -> SumdbStatistics:
        return SumdbStatistics(self.name, "off")
