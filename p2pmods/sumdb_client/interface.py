"""The interface of a checksum database to the rest of the node, and `NoChecksums` for GOSUMDB=off.

The other files call the newest tree head that is held S, and all held heads H; see `log`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal, Protocol

import trio

from p2pmods.errors import Unavailable
from p2pmods.protocol.wire.sumdb_messages import NotHeld
from p2pmods.store.files.sumdb import DatabaseAlarm
from p2pmods.sumdb.growth import LogGrowth
from p2pmods.sumdb.records import Proof
from p2pmods.sumdb_client.peer_heads import PeerHead

if TYPE_CHECKING:
    from p2pmods.gomod.module import ModuleVersion
    from p2pmods.protocol.wire.sumdb_messages import Question, RecordBundle, Reply
    from p2pmods.sumdb_client.upstream_source import LogSource

__all__ = ["ChecksumStatistics", "Checksums", "DatabaseAlarm", "NoChecksums", "PeerHead", "Proof"]


@dataclass(frozen=True, slots=True)
class ChecksumStatistics:
    """`state`: ok (a verified head is held), unreached (none yet), frozen (`alarm` says why, see DATA/evidence), off.

    `tree_size` and `heads` are those of S and H, `records` the lookup answers on disk, `problem` what went wrong
    last with the disk or the local clients' heads, or how many heads of others wait to be compared with S.
    """

    name: str
    state: Literal["ok", "unreached", "frozen", "off"]
    tree_size: int | None = None
    records: int = 0
    heads: int = 0
    alarm: DatabaseAlarm | None = None
    problem: str | None = None


class Checksums(Protocol):
    """One checksum database. Errors: NotFound (it has no such thing), Unavailable (cannot answer now), SumdbError
    (an answer that proves nothing), SumdbSecurityError (the database contradicts itself; it is frozen).
    """

    @property
    def name(self) -> str: ...
    @property
    def growth(self) -> LogGrowth:
        """How many records there were on which day, as far as this node saw it."""

    async def supported(self) -> None:
        """Return if go may be told to use this node for lookups: a verified tree head is held, or fetched now."""

    async def lookup(self, module: ModuleVersion) -> bytes:
        """The lookup answer: the record, and S as a signed note."""

    async def tile(self, path: str) -> bytes:
        """The tile at `8/<level>/<index>[.p/<width>]`, with exactly that width, or the data tile at `8/data/…`."""

    async def latest(self) -> bytes:
        """S as a signed note."""

    async def prove(self, module: ModuleVersion) -> Proof:
        """The proven record of `module`; fetched when it is not held."""

    def held_proof(self, module: ModuleVersion) -> Proof | None:
        """The same if it is held, without waiting."""

    async def prove_from(self, module: ModuleVersion, source: LogSource) -> Proof:
        """As `prove`, but the record and its tiles come from `source`."""

    async def receive(self, module: ModuleVersion, bundle: RecordBundle | None, node_id: str) -> Proof:
        """As `prove`, from a peer's `bundle`; what is missing in it, or all, is requested from the same peer.

        PeerError when it proves nothing; Unavailable when the peer's tree cannot be connected with S.
        The record is stored, so lookups by the local go succeed from then on.
        """

    def reply(self, question: Question) -> Reply:
        """The answer to a peer, from what is held and proven, without waiting."""

    def oldest_head(self, record: int) -> bytes:
        """The oldest held tree head that has `record`, as a signed note; empty when there is none."""

    def tree_state(self) -> tuple[int, int]:
        """For this node's AskRecord messages: the size of S, and how many levels of tiles may be missing here."""

    async def note_peer_head(self, note: bytes, node_id: str) -> PeerHead:
        """Compare a peer's tree head with S and, while there is an upstream, fetch the tiles that connect the two.

        PeerError when the database did not sign it. Call this when a head is first seen.
        """

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Watch the heads that local clients hold, until cancelled."""

    def statistics(self) -> ChecksumStatistics: ...


class NoChecksums:
    """GOSUMDB=off: every request fails and says so."""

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

    def held_proof(self, module: ModuleVersion) -> Proof | None:
        return None

    async def prove_from(self, module: ModuleVersion, source: LogSource) -> Proof:
        return await self.prove(module)

    async def receive(self, module: ModuleVersion, bundle: RecordBundle | None, node_id: str) -> Proof:
        raise Unavailable("checksum database", f"cannot verify {module}: disabled by GOSUMDB=off")

    def reply(self, question: Question) -> Reply:
        return NotHeld()

    def oldest_head(self, record: int) -> bytes:
        return b""

    async def note_peer_head(self, note: bytes, node_id: str) -> PeerHead:
        return PeerHead.LATER

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        task_status.started()

    def tree_state(self) -> tuple[int, int]:
        return 0, 0

    def statistics(self) -> ChecksumStatistics:
        return ChecksumStatistics(self.name, "off")
