"""A peer as a source of the checksum database's log. Like the upstream's, its answers are used only once proven."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol, TypeVar

from p2pmods.errors import PeerError, Unavailable
from p2pmods.protocol.wire.sumdb_messages import (
    AskHead,
    AskRecord,
    AskTile,
    HeadBundle,
    NotHeld,
    Question,
    RecordBundle,
    TileBytes,
)
from p2pmods.sumdb.bundle import MAX_LEVELS
from p2pmods.sumdb.records import Record, format_lookup

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.gomod.module import ModuleVersion
    from p2pmods.sumdb.tiles import Position, Tile
    from p2pmods.sumdb_client.log import CheckedLog

_FEW: Final = 8  # tiles of one level that are looked up one by one; a level with more counts as incomplete

T = TypeVar("T")


class PeerChecksumSource(Protocol):
    """The mesh, as far as the checksum database needs it."""

    async def candidates(self, module: ModuleVersion | None) -> Sequence[str]:
        """Ids of the nodes to ask, the best first: for the record of `module`, or (None) for heads and tiles."""

    async def ask(self, node_id: str, question: Question) -> object:
        """The peer's decoded answer. PeerSilent when there is none in time."""

    def blame(self, error: PeerError) -> None:
        """Give the peer in `error` a strike: its answer was wrong or late."""


class NoPeers:
    """For a node without a mesh."""

    async def candidates(self, module: ModuleVersion | None) -> Sequence[str]:
        return ()

    async def ask(self, node_id: str, question: Question) -> object:
        raise PeerError(node_id, "unreachable because this node is not in a swarm")

    def blame(self, error: PeerError) -> None:
        return


class PeerLog:
    """A LogSource for one lookup. It remembers the tiles that came with the peer's answers."""

    def __init__(
        self,
        log: CheckedLog,
        peers: Callable[[], PeerChecksumSource],
        node_id: str,
        bundle: RecordBundle | None = None,
    ) -> None:
        self.node_id = node_id
        self._log = log
        self._peers = peers
        self._bundle = bundle
        self._note: bytes | None = None
        self._brought: dict[Position, bytes] = {}

    async def latest(self) -> bytes:
        if self._note is None:
            question = AskHead(self._log.name, _size(self._log))
            return self._take(await self._ask(question, HeadBundle, "a tree head"))
        return self._note

    async def lookup(self, module: ModuleVersion) -> bytes:
        if self._bundle is None:
            self._bundle = await self._ask(self._question(module), RecordBundle, f"the record of {module}")
        bundle = self._bundle
        return format_lookup(Record(bundle.id, bundle.text), self._take(bundle))

    async def tile(self, tile: Tile) -> bytes:
        brought = self._brought.get(tile.position, b"")
        if len(brought) >= tile.size:
            return brought[: tile.size]
        question = AskTile(self._log.name, tile.level, tile.index, tile.width)
        answer = await self._ask(question, TileBytes, f"tile/{tile.path}")
        if len(answer.hashes) != tile.size:
            raise PeerError(self.node_id, f"sent {len(answer.hashes)} bytes for tile/{tile.path}")
        return answer.hashes

    def _question(self, module: ModuleVersion) -> AskRecord:
        try:
            return AskRecord(self._log.name, module.path, module.version, _size(self._log), levels_wanted(self._log))
        except ValueError as error:
            raise Unavailable(self.node_id, f"cannot request {module}: {error}") from error

    def _take(self, bundle: RecordBundle | HeadBundle) -> bytes:
        """Remember the tiles and the note in `bundle`, and return the note."""
        self._note = bundle.note
        self._brought |= {(tile.level, tile.index): tile.hashes for tile in bundle.tiles}
        return self._note

    async def _ask(self, question: Question, wanted: type[T], what: str) -> T:
        answer = await self._peers().ask(self.node_id, question)
        if isinstance(answer, NotHeld):
            raise Unavailable(self.node_id, f"does not have {what}")
        if not isinstance(answer, wanted):
            raise PeerError(
                self.node_id, f"sent an unexpected {type(answer).__name__} in response to a request for {what}"
            )
        return answer


def levels_wanted(log: CheckedLog) -> int:
    """How many of the lowest levels of tiles may be incomplete here; the levels above are held completely."""
    size = _size(log)
    if not size:
        return MAX_LEVELS
    for level in reversed(range((size.bit_length() + 7) // 8)):
        count = -(-(size >> 8 * level) // 256)
        if count > _FEW or any(log.held_tile((level, index)) is None for index in range(count)):
            return level + 1
    return 0


def _size(log: CheckedLog) -> int:
    return log.head.size if log.head else 0
