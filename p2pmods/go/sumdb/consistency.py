"""The inclusion and consistency checks, including the step from one signed tree head to a newer one.

`p2pmods/sources/sumdb_client/log.py` explains the invariant that a cache maintains: with S as its newest head, it
stores `chain(x, S)` for S itself, for every older head that a client may have, and for every record x. `Advance`
lists the tiles that a step to a newer head needs. Its `check` takes their bytes, from any source, and returns what
they prove.

Advancing from S to T needs only `chain(S, T)` and `chain(T, T)`. The older heads and the records need nothing more:
their tiles that are full in S never change, and those that are partial in S lie on its right edge, and thus in
`chain(S, T)`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData, SumdbSecurityError
from p2pmods.go.sumdb.tiles import Position, Tile, chain, entry, parent, right_edge, tree_root, width_in
from p2pmods.go.sumdb.tlog import HASH_SIZE, subtree_hash

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.go.sumdb.records import Record
    from p2pmods.go.sumdb.tlog import TreeHead

_SEAL: Final = object()


@dataclass(frozen=True, slots=True)
class ProvenHead:
    """A verified tree head: its right edge hashes to its root, and it contains the previous head, if any.

    `tiles` are the verified tiles of the step, including the right edge. Only `Advance.check` can create one.
    """

    head: TreeHead
    tiles: Mapping[Tile, bytes]
    seal: object

    def __post_init__(self) -> None:
        if self.seal is not _SEAL:
            raise TypeError("a ProvenHead must be created by Advance.check")

    @property
    def edge(self) -> dict[Position, bytes]:
        """The tiles of the right edge, by position."""
        return {tile.position: self.tiles[tile] for tile in right_edge(self.head.size)}


@dataclass(frozen=True, slots=True)
class Advance:
    """The step from the head `old`, or None if there is none yet, to the head `new`, which is at least as large."""

    database: str
    old: TreeHead | None
    new: TreeHead
    tiles: tuple[Tile, ...] = field(init=False)

    def __post_init__(self) -> None:
        old_size = self.old.size if self.old else 0
        if old_size > self.new.size:
            raise ValueError("the new tree head is smaller than the old one")
        wanted = set(right_edge(self.new.size))
        if old_size:
            wanted.update(chain(old_size, self.new.size))
        # Sort from the top level down, so that each full tile follows the parent that verifies it.
        object.__setattr__(self, "tiles", tuple(sorted(wanted, reverse=True)))

    def check(self, contents: Mapping[Tile, bytes]) -> ProvenHead:
        """Verify the content of all `tiles`, and return the verified head.

        Raises MalformedData if they do not hash to the signed root of `new`, which is the fault of the sender rather
        than the database. Raises SumdbSecurityError if they do but `new` does not contain `old`, which means that the
        database has signed two different logs.
        """
        proven = {tile.position: _check_size(tile, contents[tile]) for tile in self.tiles}
        if tree_root(self.new.size, proven) != self.new.tree.root:
            raise MalformedData("tiles", f"hashes do not match the root of the tree of size {self.new.size}")
        for tile in self.tiles:
            if tile.is_full:
                check_full_tile(tile.position, proven[tile.position], proven[parent(tile.position)])
        if self.old is not None:
            check_contains(self.database, self.new, self.old, proven)
        by_tile = {tile: proven[tile.position] for tile in self.tiles}
        return ProvenHead(self.new, MappingProxyType(by_tile), _SEAL)


def check_full_tile(position: Position, hashes: bytes, parent_hashes: bytes) -> None:
    """Raise MalformedData unless the verified parent tile contains the hash of this full tile."""
    if len(hashes) != 256 * HASH_SIZE or subtree_hash(hashes) != entry(parent_hashes, position[1]):
        level, index = position
        raise MalformedData("tile", f"{Tile(level, index, 256).path} does not match its hash in the tree")


def check_contains(database: str, newer: TreeHead, older: TreeHead, tiles: Mapping[Position, bytes]) -> None:
    """Check consistency: raise SumdbSecurityError unless `older` is a prefix of `newer`.

    `tiles` must contain `chain(older.size, newer.size)`, already verified against `newer`.
    """
    root = tree_root(older.size, tiles)
    if root != older.tree.root:
        reason = (
            f"the tree of size {newer.size} does not contain the signed tree of size {older.size}: "
            f"its first {older.size} records hash to {root.hex()}, not {older.tree.root.hex()}"
        )
        raise SumdbSecurityError(database, older.note, newer.note, reason)


def check_record(record: Record, tile: bytes) -> None:
    """Check inclusion: raise MalformedData unless the verified level-0 `tile` contains the record's hash."""
    expected = entry(tile, record.id)
    if len(expected) != HASH_SIZE or record.leaf != expected:
        raise MalformedData("record", f"text does not match record {record.id} of the log")


def is_on_edge(position: Position, size: int) -> bool:
    """Return whether the tile at `position` is partial, and thus on the right edge, in a tree of `size` records."""
    return 0 < width_in(position, size) < 256


def _check_size(tile: Tile, hashes: bytes) -> bytes:
    if len(hashes) != tile.size:
        raise MalformedData("tile", f"{tile.path} has {len(hashes)} bytes instead of {tile.size}")
    return hashes
