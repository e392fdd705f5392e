"""Tests that only swarm members can read and write encrypted datagrams."""

from __future__ import annotations

import pytest
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.wire.datagram_encryption import MAGIC, MAX_DATAGRAM, MAX_PLAIN, seal, unseal

KEY = bytes(range(32))
NONCE = bytes(12)


def test_a_member_reads_what_another_sealed() -> None:
    assert unseal(KEY, seal(KEY, b"ping", NONCE)) == b"ping"
    assert unseal(KEY, seal(KEY, bytes(MAX_PLAIN), NONCE)) == bytes(MAX_PLAIN)


def test_a_sealed_datagram_fits_every_path() -> None:
    assert len(seal(KEY, bytes(MAX_PLAIN), NONCE)) == MAX_DATAGRAM
    with pytest.raises(ValueError, match="more than"):
        seal(KEY, bytes(MAX_PLAIN + 1), NONCE)


@given(st.integers(0, 8 * len(seal(KEY, b"ping", NONCE)) - 1))
def test_a_flipped_bit_is_detected(bit: int) -> None:
    sealed = bytearray(seal(KEY, b"ping", NONCE))
    sealed[bit // 8] ^= 1 << (bit % 8)
    with pytest.raises(MalformedData):
        unseal(KEY, bytes(sealed))


def test_a_datagram_that_is_too_long_is_refused() -> None:
    sealed = ChaCha20Poly1305(KEY).encrypt(NONCE, bytes(MAX_PLAIN + 1), MAGIC)
    with pytest.raises(MalformedData, match="1201 bytes"):
        unseal(KEY, MAGIC + NONCE + sealed)


@pytest.mark.parametrize("data", [b"", b"p2p\x01", bytes(32), bytes(MAX_DATAGRAM + 1), b"p2p\x02" + bytes(60)])
def test_a_datagram_that_no_member_sealed_is_refused(data: bytes) -> None:
    with pytest.raises(MalformedData):
        unseal(KEY, data)


def test_another_swarm_cannot_unseal() -> None:
    with pytest.raises(MalformedData, match="not encrypted with this swarm's key"):
        unseal(bytes(32), seal(KEY, b"ping", NONCE))
