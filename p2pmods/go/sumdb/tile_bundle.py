"""Selects the tiles to send with a record or tree head, so that a peer with a different head can verify it.

`size` is the size of the sender's tree, and `peer_size` that of the peer's, or 0 if it has none. The bundle is only
an optimization: the peer verifies it by its own rules (`consistency.py`), and requests any missing tiles
individually.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.go.sumdb.tiles import Tile, chain, right_edge, width_in

if TYPE_CHECKING:
    from collections.abc import Iterable

MAX_LEVELS: Final = 8  # Tile levels. No tree head can count 256**8 records.


def tiles_for_record(record: int, size: int, peer_size: int, levels: int = MAX_LEVELS) -> tuple[Tile, ...]:
    """Return the tiles that prove `record` (which is below `size`) to the peer, most important first.

    If the peer's tree contains the record, the peer keeps its own head. It gets the lowest `levels` tiles of the
    record's chain at their width in its tree, except those that are narrower at the sender. Otherwise it must advance
    to the sender's tree, and also gets the tiles for that.
    """
    if record < peer_size:
        return _with_same_width(chain(record, min(size, peer_size)), peer_size)[:levels]
    return tuple(dict.fromkeys((*chain(record, size), *tiles_for_head(size, peer_size))))


def tiles_for_head(size: int, peer_size: int) -> tuple[Tile, ...]:
    """Return the tiles for advancing from the peer's tree to the sender's.

    These are `chain(size, size)` and `chain(peer_size, size)`.
    """
    if peer_size >= size:
        return ()
    older = chain(peer_size, size) if peer_size else ()
    return tuple(dict.fromkeys((*right_edge(size), *older)))


def _with_same_width(tiles: Iterable[Tile], peer_size: int) -> tuple[Tile, ...]:
    return tuple(tile for tile in tiles if width_in(tile.position, peer_size) == tile.width)
