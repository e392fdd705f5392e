"""A partly received zip: pieces in any order, from any peer."""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Protocol

from p2pmods.protocol.transfer.messages import PIECE

if TYPE_CHECKING:
    from collections.abc import Sequence

    from p2pmods.mesh.transfer.streaming_gate import Gate
    from p2pmods.store.files.temp import TempFile


class PieceStorage(Protocol):
    """Stores the bytes; `content` returns all of them. Reading and writing raise StoreError."""

    @property
    def size(self) -> int: ...
    def write(self, data: bytes, /) -> None: ...
    def restart(self) -> None: ...
    def write_at(self, offset: int, data: bytes, /) -> None: ...
    def read(self, offset: int, length: int, /) -> bytes: ...
    def cut(self, size: int, /) -> None: ...
    def open(self) -> int | None: ...
    def content(self) -> TempFile | bytes: ...
    def discard(self) -> None: ...


class PieceBuffer:
    """Also a sink for peers that send the whole zip in order. Pieces are kept by hash, so those received for one list
    also count for another list that has the same piece.

    `gate` decides what peers may get of it; each source has a new one.
    """

    def __init__(self, storage: PieceStorage, gate: Gate) -> None:
        self.storage = storage
        self.gate = gate
        self._hashes: dict[int, bytes] = {}  # of the pieces here
        self._in_order = 0  # bytes that were written in order

    @property
    def size(self) -> int:
        """Bytes received in order."""
        return self._in_order

    @property
    def has_pieces(self) -> bool:
        return bool(self._hashes)

    def write(self, data: bytes, /) -> None:
        self.storage.write(data)
        self._in_order += len(data)

    def restart(self) -> None:
        """Forget everything."""
        self.storage.restart()
        self._hashes.clear()
        self._in_order = 0

    def cut_into_pieces(self) -> None:
        """Turn the bytes received in order into pieces."""
        for piece in range(self._in_order // PIECE):
            self._hashes[piece] = hashlib.sha256(self.storage.read(piece * PIECE, PIECE)).digest()

    def write_piece(self, piece: int, data: bytes, digest: bytes) -> None:
        """Piece number `piece`, whose SHA-256 is `digest`."""
        self._hashes.pop(piece, None)  # while it is being written
        self.storage.write_at(piece * PIECE, data)
        self._hashes[piece] = digest

    def find(self, hashes: Sequence[bytes], start: int, end: int) -> int:
        """Which of the pieces `start` to `end` of a list are here, as a bit set."""
        bits = 0
        for piece in range(start, end):
            if self._hashes.get(piece) == hashes[piece]:
                bits |= 1 << piece
        return bits

    def discard(self) -> None:
        """Delete everything."""
        self.storage.discard()

    def finish(self, length: int) -> None:
        """All pieces are here: cut off what is left of a longer object."""
        self.storage.cut(length)
