"""Responses to peers' checksum database requests, built only from verified data that is already cached."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.go.sumdb.tile_bundle import tiles_for_head, tiles_for_record
from p2pmods.go.sumdb.tiles import width_in
from p2pmods.protocol.wire.codec import MAX_MESSAGE
from p2pmods.protocol.wire.sumdb_messages import (
    MAX_NOTE,
    MAX_TEXT,
    AskHead,
    AskRecord,
    AskTile,
    HeadBundle,
    NotHeld,
    RecordBundle,
    SumdbReply,
    SumdbRequest,
    TileBytes,
    TileHashes,
)

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.go.sumdb.tiles import Tile
    from p2pmods.go.sumdb.tlog import TreeHead
    from p2pmods.sources.sumdb_client.log import VerifiedLog
    from p2pmods.sources.sumdb_client.records import RecordCache

_BUNDLE_OVERHEAD: Final = 64  # Bytes in a bundle besides its text, note and tiles.
_TILE_OVERHEAD: Final = 16  # Bytes in an encoded tile besides its hashes.


class PeerReplies:
    """Answers peers' requests for records, tiles and tree heads.

    A private module path gets the same reply as a record that is not cached.
    """

    def __init__(self, log: VerifiedLog, records: RecordCache, privacy: Privacy | None) -> None:
        self._log = log
        self._records = records
        self._privacy = privacy

    def reply(self, request: SumdbRequest) -> SumdbReply:
        """Return the reply to `request`. Never fetches or waits, and reads at most a few tiles from disk."""
        head = self._log.head
        if request.database != self._log.name or head is None or len(head.note) > MAX_NOTE:
            return NotHeld()
        if isinstance(request, AskRecord):
            return self._record(request.module, head, request.size, request.levels)
        if isinstance(request, AskTile):
            return self._tile(request.tile, head)
        return self._head(request, head)

    def _record(self, module: ModuleVersion, head: TreeHead, peer_tree_size: int, levels: int) -> SumdbReply:
        is_shareable = self._privacy is not None and self._privacy.may_tell_peers(module.path)
        proven = self._records.cached(module) if is_shareable else None
        if proven is None or len(proven.record.text) > MAX_TEXT:
            return NotHeld()
        record = proven.record
        wanted = tiles_for_record(record.id, head.size, peer_tree_size, levels)
        tiles = self._cached_tiles(wanted, MAX_MESSAGE - _BUNDLE_OVERHEAD - len(record.text) - len(head.note))
        return RecordBundle(record.id, record.text, head.note, tiles)

    def _tile(self, tile: Tile, head: TreeHead) -> SumdbReply:
        if width_in(tile.position, head.size) < tile.width:
            return NotHeld()
        cached = self._log.cached_tile(tile.position)
        return NotHeld() if cached is None else TileBytes(cached[: tile.size])

    def _head(self, request: AskHead, head: TreeHead) -> SumdbReply:
        wanted = () if request.size is None else tiles_for_head(head.size, request.size)
        return HeadBundle(head.note, self._cached_tiles(wanted, MAX_MESSAGE - _BUNDLE_OVERHEAD - len(head.note)))

    def _cached_tiles(self, tiles: Iterable[Tile], free_bytes: int) -> tuple[TileHashes, ...]:
        """Return the cached tiles among `tiles` that fit into `free_bytes` of a message."""
        found: list[TileHashes] = []
        for tile in tiles:
            cached = self._log.cached_tile(tile.position)
            if cached is None or tile.size + _TILE_OVERHEAD > free_bytes:
                continue
            free_bytes -= tile.size + _TILE_OVERHEAD
            found.append(TileHashes(tile.level, tile.index, cached[: tile.size]))
        return tuple(found)
