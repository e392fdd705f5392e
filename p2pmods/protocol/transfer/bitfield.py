"""Sets of pieces, represented as integers in which bit i stands for piece i."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.base.errors import MalformedData

if TYPE_CHECKING:
    from collections.abc import Iterator

    from p2pmods.protocol.wire.entropy import Entropy


def first_bits(count: int) -> int:
    """Return the set of the first `count` pieces."""
    return (1 << count) - 1


def span(first: int, count: int) -> int:
    """Return the set of `count` consecutive pieces that starts at `first`."""
    return first_bits(count) << first


def lowest(bits: int) -> int:
    """Return the lowest piece in a non-empty set."""
    return (bits & -bits).bit_length() - 1


def run_length(bits: int, first: int, limit: int) -> int:
    """Return how many consecutive pieces starting at `first` are in the set, up to `limit`."""
    missing = ~(bits >> first) & first_bits(limit)
    return lowest(missing) if missing else limit


def random_piece(bits: int, entropy: Entropy) -> int:
    """Return a random piece from a non-empty set: the first one at or after a random position."""
    start = int(entropy.random() * bits.bit_length())
    return start + lowest(rest) if (rest := bits >> start) else lowest(bits)


def iter_pieces(bits: int) -> Iterator[int]:
    """Yield the pieces in the set, in ascending order."""
    while bits:
        yield (piece := lowest(bits))
        bits ^= 1 << piece


def pack(bits: int, count: int) -> bytes:
    """Encode the first `count` bits of a set. Piece 0 is the lowest bit of the first byte."""
    return (bits & first_bits(count)).to_bytes((count + 7) // 8, "little")


def unpack(data: bytes, limit: int) -> int:
    """Decode a set that `pack` encoded. Raises MalformedData if it contains a piece numbered `limit` or higher."""
    bits = int.from_bytes(data, "little")
    if bits >> limit:
        raise MalformedData("piece set", f"piece index out of range (must be below {limit})")
    return bits
