"""Responses to peers' checksum database requests, built only from verified data that is already cached."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.protocol.wire.codec import MAX_MESSAGE
from p2pmods.protocol.wire.sumdb_messages import (
    MAX_NOTE,
    MAX_TEXT,
    AskHead,
    AskRecord,
    AskTile,
    HeadBundle,
    NotHeld,
    Question,
    RecordBundle,
    Reply,
    TileBytes,
    TileHashes,
)
from p2pmods.sumdb.bundle import tiles_for_head, tiles_for_record
from p2pmods.sumdb.tiles import width_in

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.gomod.module import ModuleVersion
    from p2pmods.sumdb.tiles import Tile
    from p2pmods.sumdb.tlog import TreeHead
    from p2pmods.sumdb_client.log import CheckedLog
    from p2pmods.sumdb_client.records import ChecksumRecords

_FRAME: Final = 64  # Bytes in a bundle besides its text, note and tiles.
_TILE_FRAME: Final = 16  # Bytes in an encoded tile besides its hashes.


class PeerReplies:
    """Answers peers' requests for records, tiles and tree heads.

    A module path that `may_share_path` rejects is private, and gets the same reply as a record that is not cached.
    """

    def __init__(self, log: CheckedLog, records: ChecksumRecords, may_name: Callable[[str], bool]) -> None:
        self._log = log
        self._records = records
        self._may_name = may_name

    def reply(self, question: Question) -> Reply:
        """Return the reply to `request`. Never fetches or waits, and reads at most a few tiles from disk."""
        head = self._log.head
        if question.database != self._log.name or head is None or len(head.note) > MAX_NOTE:
            return NotHeld()
        if isinstance(question, AskRecord):
            return self._record(question.module, head, question.size, question.levels)
        if isinstance(question, AskTile):
            return self._tile(question.tile, head)
        return self._head(question, head)

    def _record(self, module: ModuleVersion, head: TreeHead, asker: int, levels: int) -> Reply:
        proven = self._records.held(module) if self._may_name(module.path) else None
        if proven is None or len(proven.record.text) > MAX_TEXT:
            return NotHeld()
        record = proven.record
        wanted = tiles_for_record(record.id, head.size, asker, levels)
        tiles = self._held(wanted, MAX_MESSAGE - _FRAME - len(record.text) - len(head.note))
        return RecordBundle(record.id, record.text, head.note, tiles)

    def _tile(self, tile: Tile, head: TreeHead) -> Reply:
        if width_in(tile.position, head.size) < tile.width:
            return NotHeld()
        cached = self._log.held_tile(tile.position)
        return NotHeld() if cached is None else TileBytes(cached[: tile.size])

    def _head(self, question: AskHead, head: TreeHead) -> Reply:
        wanted = () if question.size is None else tiles_for_head(head.size, question.size)
        return HeadBundle(head.note, self._held(wanted, MAX_MESSAGE - _FRAME - len(head.note)))

    def _held(self, wanted: Iterable[Tile], room: int) -> tuple[TileHashes, ...]:
        """Return the cached tiles among `tiles` that fit into `free_bytes` of a message."""
        found: list[TileHashes] = []
        for tile in wanted:
            cached = self._log.held_tile(tile.position)
            if cached is None or tile.size + _TILE_FRAME > room:
                continue
            room -= tile.size + _TILE_FRAME
            found.append(TileHashes(tile.level, tile.index, cached[: tile.size]))
        return tuple(found)
