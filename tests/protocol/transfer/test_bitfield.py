"""Tests that piece bitfields behave like sets."""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.transfer.bitfield import (
    first_bits,
    iter_pieces,
    lowest,
    pack,
    random_piece,
    run_length,
    span,
    unpack,
)

SETS = st.sets(st.integers(0, 300), min_size=1)


def as_bits(pieces: set[int]) -> int:
    return sum(1 << piece for piece in pieces)


@given(SETS, st.integers(0, 1000))
def test_an_integer_behaves_like_a_set(pieces: set[int], seed: int) -> None:
    bits = as_bits(pieces)
    assert list(iter_pieces(bits)) == sorted(pieces)
    assert lowest(bits) == min(pieces)
    assert random_piece(bits, Random(seed)) in pieces
    assert unpack(pack(bits, 301), 301) == bits
    first = min(pieces)
    run = run_length(bits, first, 16)
    assert all(first + i in pieces for i in range(run))
    assert run == 16 or first + run not in pieces


def test_every_piece_may_be_chosen() -> None:
    assert {random_piece(0b1011, Random(seed)) for seed in range(50)} == {0, 1, 3}


def test_spans() -> None:
    assert span(2, 3) == 0b11100
    assert first_bits(0) == 0
    assert pack(0b1_0000_0001, 9) == b"\x01\x01"
    assert pack(0b11, 1) == b"\x01"


def test_pieces_beyond_the_object_are_refused() -> None:
    with pytest.raises(MalformedData, match="must be below 8"):
        unpack(b"\0\1", 8)
