"""Messages 90 to 96 and 99, with which peers share checksum database records, tiles and tree heads.

All of this data is untrusted until the receiver has verified it against a signed tree head.
`docs/internals/protocol/proofs.md` is the specification.
"""

from __future__ import annotations

import hashlib
from typing import Final

from p2pmods.base.errors import P2pmodsError
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.sumdb.tile_bundle import MAX_LEVELS
from p2pmods.go.sumdb.tiles import FULL, Tile
from p2pmods.go.sumdb.tlog import HASH_SIZE
from p2pmods.protocol.wire.codec import at_most, between, checked, message, part

MAX_NAME: Final = 256  # characters in a database's name
MAX_PATH: Final = 1024  # characters
MAX_VERSION: Final = 256  # characters
MAX_TEXT: Final = 8 << 10  # bytes in a record, which is two go.sum lines
MAX_NOTE: Final = 16 << 10  # bytes in a signed tree head: 200 with the database's signature, 3,500 with others
# Tiles in one response: a chain each for the record, the requester's tree head and the responder's. See
# `p2pmods/go/sumdb/tile_bundle.py`.
MAX_TILES: Final = 3 * MAX_LEVELS
MAX_TREE_SIZE: Final = (1 << 63) - 1  # records in a tree
PREFIX_BITS: Final = 12  # of a path's hash; hundreds of public paths share each value
MAX_PATHS_PER_PREFIX: Final = 16  # that one peer is asked for

_number = between(0, MAX_TREE_SIZE)


def _check_hashes(name: str, value: bytes) -> None:
    if not value or len(value) % HASH_SIZE or len(value) > FULL * HASH_SIZE:
        raise ValueError(f"{name} has {len(value)} bytes, expected 1 to {FULL} hashes")


@part
class TileHashes:
    """A tile and its contents. Its width is the number of 32-byte hashes."""

    level: int = checked(between(0, MAX_LEVELS - 1))
    index: int = checked(_number)
    hashes: bytes = checked(_check_hashes)

    @property
    def tile(self) -> Tile:
        return Tile(self.level, self.index, len(self.hashes) // HASH_SIZE)


@message(90)
class AskRecord:
    """Request for the RecordBundle of one module version.

    `size` is the size of the requester's tree, or 0 if it has none. `levels` is how many of the record's lowest tiles
    the requester may lack; it has all the tiles above those.
    """

    database: str = checked(at_most(MAX_NAME))
    path: str = checked(at_most(MAX_PATH))
    version: str = checked(at_most(MAX_VERSION))
    size: int = checked(_number)
    levels: int = checked(between(0, MAX_LEVELS))

    def __post_init__(self) -> None:
        try:
            ModuleVersion(self.path, self.version)
        except P2pmodsError as error:
            raise ValueError(str(error)) from error

    @property
    def module(self) -> ModuleVersion:
        return ModuleVersion(self.path, self.version)


@message(91)
class RecordBundle:
    """Response: record number `id` with its go.sum lines, the sender's signed tree head, and as many tiles as fit."""

    id: int = checked(_number)
    text: bytes = checked(at_most(MAX_TEXT))
    note: bytes = checked(at_most(MAX_NOTE))
    tiles: tuple[TileHashes, ...] = checked(at_most(MAX_TILES))


@message(92)
class AskTile:
    """Request for the TileBytes of one tile, of exactly this width."""

    database: str = checked(at_most(MAX_NAME))
    level: int = checked(between(0, MAX_LEVELS - 1))
    index: int = checked(_number)
    width: int = checked(between(1, FULL))

    @property
    def tile(self) -> Tile:
        return Tile(self.level, self.index, self.width)


@message(93)
class TileBytes:
    """Response: the hashes of the requested tile."""

    hashes: bytes = checked(_check_hashes)


@message(94)
class AskHead:
    """Request for a HeadBundle.

    `size` is the size of the requester's tree (0 if it has none), and asks for the tiles that prove the two trees
    consistent. If it is None, only the signed note is requested.
    """

    database: str = checked(at_most(MAX_NAME))
    size: int | None = checked(_number)


@message(95)
class HeadBundle:
    """Response: the sender's signed tree head, and as many of the requested tiles as fit."""

    note: bytes = checked(at_most(MAX_NOTE))
    tiles: tuple[TileHashes, ...] = checked(at_most(MAX_TILES))


@message(96)
class NotHeld:
    """Response to any of these requests: the peer has nothing to send, though the database may have the data."""


@message(99)
class AskRecordByPrefix:
    """Request for a RecordBundle that names no module. `size` and `levels` are as in AskRecord.

    Among the responder's paths whose `path_prefix` is `prefix`, it asks for any version of the one at `position`.
    """

    database: str = checked(at_most(MAX_NAME))
    prefix: int = checked(between(0, (1 << PREFIX_BITS) - 1))
    position: int = checked(between(0, MAX_PATHS_PER_PREFIX - 1))
    size: int = checked(_number)
    levels: int = checked(between(0, MAX_LEVELS))


def path_prefix(path: str) -> int:
    """Return the first PREFIX_BITS bits of the SHA-256 of a module path."""
    return int.from_bytes(hashlib.sha256(path.encode()).digest()[:2]) >> (16 - PREFIX_BITS)


SumdbRequest = AskRecord | AskTile | AskHead
SumdbReply = RecordBundle | TileBytes | HeadBundle | NotHeld
