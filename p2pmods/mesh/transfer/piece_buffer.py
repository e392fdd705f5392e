"""A buffer for a partly downloaded zip, whose pieces can arrive in any order and from any peer."""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Protocol

from p2pmods.protocol.transfer.messages import PIECE_SIZE

if TYPE_CHECKING:
    from collections.abc import Sequence

    from p2pmods.mesh.transfer.streaming_gate import StreamingGate
    from p2pmods.store.files.temp import TempFile


class PieceStorage(Protocol):
    """Random-access storage for the bytes. `content` returns all of them. Reads and writes raise StoreError."""

    @property
    def size(self) -> int: ...
    def write(self, data: bytes, /) -> None: ...
    def restart(self) -> None: ...
    def write_at(self, offset: int, data: bytes, /) -> None: ...
    def read(self, offset: int, length: int, /) -> bytes: ...
    def truncate(self, size: int, /) -> None: ...
    def open(self) -> int | None: ...
    def content(self) -> TempFile | bytes: ...
    def discard(self) -> None: ...


class PieceBuffer:
    """The pieces of a zip that have arrived so far. It is also a sink for a peer that sends the whole zip in order.

    Pieces are tracked by hash, so a piece received for one piece list also counts for another list with the same
    piece. `gate` decides what peers may read from the buffer, and is replaced for each source.
    """

    def __init__(self, storage: PieceStorage, gate: StreamingGate) -> None:
        self.storage = storage
        self.gate = gate
        self.provider: str | None = None  # the one that is sending, if several are tried in turn
        self._hashes: dict[int, bytes] = {}  # the SHA-256 of each piece that has arrived
        self._in_order = 0  # the number of bytes written in order

    @property
    def size(self) -> int:
        """The number of bytes received in order."""
        return self._in_order

    @property
    def has_pieces(self) -> bool:
        return bool(self._hashes)

    def ranges(self) -> list[range]:
        """Return the parts of `storage` that have arrived, in order and with adjacent ones joined."""
        parts = [range(self._in_order)] if self._in_order else []
        for piece in sorted(self._hashes):
            start, stop = piece * PIECE_SIZE, min((piece + 1) * PIECE_SIZE, self.storage.size)
            if parts and start <= parts[-1].stop:
                parts[-1] = range(parts[-1].start, max(parts[-1].stop, stop))
            elif start < stop:
                parts.append(range(start, stop))
        return parts

    def write(self, data: bytes, /) -> None:
        self.storage.write(data)
        self._in_order += len(data)

    def restart(self) -> None:
        """Discard everything that has arrived."""
        self.storage.restart()
        self._hashes.clear()
        self._in_order = 0

    def split_into_pieces(self) -> None:
        """Record the bytes received in order as pieces. An incomplete last piece is ignored."""
        for piece in range(self._in_order // PIECE_SIZE):
            self._hashes[piece] = hashlib.sha256(self.storage.read(piece * PIECE_SIZE, PIECE_SIZE)).digest()

    def write_piece(self, piece: int, data: bytes, digest: bytes) -> None:
        """Write piece number `piece`, whose SHA-256 is `digest`."""
        self._hashes.pop(piece, None)  # The old content is invalid even if the write fails.
        self.storage.write_at(piece * PIECE_SIZE, data)
        self._hashes[piece] = digest

    def find(self, hashes: Sequence[bytes], start: int, end: int) -> int:
        """Return a bit set of the pieces from `start` to `end` that are present with the given hashes."""
        bits = 0
        for piece in range(start, end):
            if self._hashes.get(piece) == hashes[piece]:
                bits |= 1 << piece
        return bits

    def discard(self) -> None:
        """Delete the storage."""
        self.storage.discard()

    def finish(self, length: int) -> None:
        """Truncate the complete zip to `length`, which removes any bytes left by an earlier, longer download."""
        self.storage.truncate(length)
