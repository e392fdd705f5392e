"""Tests that any node can forward a signed piece list, but only its creator can extend it."""

from __future__ import annotations

import hashlib

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.identity.key import public_bytes
from p2pmods.protocol.transfer.messages import HASHES_PER_MESSAGE, MAX_PIECES, PIECE_SIZE, PieceHashes, ZipName
from p2pmods.protocol.transfer.piece_list import PieceList
from p2pmods.protocol.wire.codec import evolve

CREATOR, OTHER = (Ed25519PrivateKey.from_private_bytes(bytes([n]) * 32) for n in (1, 2))
SIGNER = public_bytes(CREATOR)
GROWING = ZipName("example.org/acme/widget", "v1.0.0", None, b"t" * 16)
WHOLE = ZipName("example.org/acme/widget", "v1.0.0", b"s" * 32, None)


def digest(number: int) -> bytes:
    return hashlib.sha256(b"%d" % number).digest()


def make_list(
    count: int, *, name: ZipName = GROWING, complete: bool = False, key: Ed25519PrivateKey = CREATOR
) -> PieceList:
    pieces = PieceList(name, public_bytes(key))
    for number in range(count):
        pieces.append(digest(number))
    if complete:
        pieces.finish(count * PIECE_SIZE)
    return pieces


def get_part(pieces: PieceList, start: int = 0, key: Ed25519PrivateKey | None = CREATOR) -> PieceHashes:
    part = pieces.part(start, key)
    assert part is not None
    return part


def test_a_list_is_sent_in_parts_and_passed_on() -> None:
    source = make_list(2 * HASHES_PER_MESSAGE + 7)
    first, second = PieceList(GROWING, SIGNER), PieceList(GROWING, SIGNER)
    while (part := source.part(len(first.hashes), CREATOR)) is not None:
        assert first.extend(part)
    source.finish((2 * HASHES_PER_MESSAGE + 7) * PIECE_SIZE - 5)
    assert first.extend(get_part(source, len(first.hashes)))
    assert (first.hashes, first.length) == (source.hashes, source.length)
    while not second.is_complete:
        assert second.extend(get_part(first, len(second.hashes), None))
    assert (second.hashes, second.length) == (source.hashes, source.length)


def test_a_length_that_does_not_match_the_pieces_is_refused() -> None:
    for length in (0, 2 * PIECE_SIZE, 3 * PIECE_SIZE + 1):
        source = make_list(3)
        source.finish(length)
        with pytest.raises(MalformedData):
            PieceList(GROWING, SIGNER).extend(get_part(source))


def test_the_number_of_pieces_is_bounded_by_the_largest_zip() -> None:
    source, pieces = make_list(MAX_PIECES + 1), PieceList(GROWING, SIGNER)
    while len(pieces.hashes) + HASHES_PER_MESSAGE <= MAX_PIECES:
        assert pieces.extend(get_part(source, len(pieces.hashes)))
    with pytest.raises(MalformedData):
        pieces.extend(get_part(source, len(pieces.hashes)))


def test_a_known_part_changes_nothing() -> None:
    pieces, source = PieceList(GROWING, SIGNER), make_list(5)
    early = get_part(make_list(3))
    assert pieces.extend(get_part(source))
    assert pieces.extend(early)
    assert pieces.extend(evolve(early, signature=bytes(64)))  # it adds nothing new
    assert len(pieces.hashes) == 5
    assert pieces.part(5, None) is None


def test_only_its_creator_can_extend_a_list() -> None:
    pieces = PieceList(GROWING, SIGNER)
    assert pieces.extend(get_part(make_list(3)))
    good = get_part(make_list(6), 3)
    for bad in (
        evolve(good, hashes=good.hashes[:-32] + digest(99)),
        evolve(good, hashes=good.hashes[:-32]),
        evolve(good, length=6 * PIECE_SIZE),
        evolve(good, signature=bytes(64)),
    ):
        with pytest.raises(MalformedData):
            pieces.extend(bad)
        assert len(pieces.hashes) == 3
        assert not pieces.is_complete
    assert pieces.extend(good)


def test_a_list_for_another_object_is_refused() -> None:
    for name in (evolve(GROWING, token=b"u" * 16), evolve(GROWING, version="v1.0.1"), WHOLE):
        with pytest.raises(MalformedData):
            PieceList(GROWING, SIGNER).extend(get_part(make_list(3, name=name)))


def test_only_the_fetcher_can_sign_the_list_of_a_download_in_progress() -> None:
    with pytest.raises(MalformedData, match="not signed by the downloading node"):
        PieceList(GROWING, SIGNER).extend(get_part(make_list(3, key=OTHER), key=OTHER))


def test_any_node_can_sign_the_list_of_a_complete_zip() -> None:
    pieces = PieceList(WHOLE)
    assert pieces.extend(get_part(make_list(3, name=WHOLE)))
    other_list = make_list(4, name=WHOLE, key=OTHER, complete=True)
    assert pieces.extend(get_part(other_list, 0, OTHER))
    assert pieces.length == 4 * PIECE_SIZE
    assert PieceList(WHOLE).extend(get_part(pieces, 0, None))  # its latest signature is the other node's


def test_a_contradicting_list_is_noticed() -> None:
    pieces = PieceList(WHOLE)
    assert pieces.extend(get_part(make_list(3, name=WHOLE, complete=True)))
    other = PieceList(WHOLE, public_bytes(OTHER))
    for number in (0, 1, 7):
        other.append(digest(number))
    assert not pieces.extend(get_part(other, 0, OTHER))
    assert not pieces.extend(get_part(make_list(4, name=WHOLE, key=OTHER), 0, OTHER))  # longer than the complete one
    shorter = make_list(3, name=WHOLE, key=OTHER)
    shorter.finish(3 * PIECE_SIZE - 1)
    assert not pieces.extend(get_part(shorter, 0, OTHER))
    assert pieces.length == 3 * PIECE_SIZE


def test_a_malformed_part_is_refused() -> None:
    good = get_part(make_list(3))
    for bad in (evolve(good, start=1), evolve(good, length=5 * PIECE_SIZE), evolve(good, length=0)):
        with pytest.raises(MalformedData):
            PieceList(GROWING, SIGNER).extend(bad)


def test_list_that_ends_on_a_message_boundary_is_signed_again_with_its_length() -> None:
    source, pieces = make_list(HASHES_PER_MESSAGE), PieceList(GROWING, SIGNER)
    assert pieces.extend(get_part(source))
    source.finish(HASHES_PER_MESSAGE * PIECE_SIZE)
    assert pieces.extend(get_part(source, HASHES_PER_MESSAGE))
    assert PieceList(GROWING, SIGNER).extend(get_part(pieces, 0, None))
