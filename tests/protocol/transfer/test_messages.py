"""Tests of decoding announcements from chunks of any size, and of the bounds of the piece messages."""

from __future__ import annotations

import pytest

from p2pmods.base.errors import MalformedData, P2pmodsError
from p2pmods.protocol.transfer.messages import (
    HASHES_PER_MESSAGE,
    MAX_PIECES,
    MAX_PIECES_PER_REQUEST,
    AnnouncementReader,
    Follow,
    GetPieces,
    GetVersions,
    Have,
    OtherFollowers,
    PieceHashes,
    Pieces,
    ZipName,
    pack_announcement,
)
from p2pmods.protocol.wire.codec import MAX_MESSAGE, decode, encode

NAME = ZipName("example.org/acme/widget", "v1.0.0", None, bytes(16))
ANNOUNCEMENTS = [
    PieceHashes(0, bytes(64), None, bytes(32), bytes(64)),
    Have(b"\3"),
    OtherFollowers((b"record",)),
    Have(b""),
]


@pytest.mark.parametrize("chunk_size", [1, 2, 3, 50, 10_000])
def test_announcements_are_decoded_from_chunks_of_any_size(chunk_size: int) -> None:
    data = b"".join(map(pack_announcement, ANNOUNCEMENTS))
    reader = AnnouncementReader()
    decoded = [
        announcement
        for at in range(0, len(data), chunk_size)
        for announcement in reader.feed(data[at : at + chunk_size])
    ]
    assert decoded == ANNOUNCEMENTS


@pytest.mark.parametrize(
    "data",
    [
        b"\0\0",
        b"\0\1\xc1",
        pack_announcement(Pieces()),
        pack_announcement(GetVersions("a.example/b")),
        pack_announcement(ANNOUNCEMENTS[1])[:2] + b"\x92\x50\xc0",
    ],
)
def test_malformed_announcement_is_refused(data: bytes) -> None:
    with pytest.raises(MalformedData):
        list(AnnouncementReader().feed(data + bytes(10)))


def test_the_longest_messages_fit() -> None:
    encode(PieceHashes(MAX_PIECES, bytes(HASHES_PER_MESSAGE * 32), 1, bytes(32), bytes(64)))
    encode(Have(bytes(MAX_PIECES // 8)))
    assert len(encode(OtherFollowers(tuple([bytes(640)] * 16)))) < MAX_MESSAGE
    encode(Follow(ZipName("a" * 1024, "v" * 256, bytes(32), None), MAX_PIECES, bytes(640)))


def raw(*fields: object) -> bytes:
    import msgpack

    packed = msgpack.packb(list(fields))
    assert isinstance(packed, bytes)
    return packed


PLAIN = ["example.org/m", "v1.0.0", None, bytes(16)]


@pytest.mark.parametrize(
    "data",
    [
        raw(82, PLAIN, 0, MAX_PIECES_PER_REQUEST + 1),
        raw(82, PLAIN, 0, 0),
        raw(82, PLAIN, MAX_PIECES, 1),
        raw(82, PLAIN, -1, 1),
        raw(82, ["example.org/m", "v1.0.0", None, None], 0, 1),
        raw(82, ["example.org/m", "v1.0.0", bytes(32), bytes(16)], 0, 1),
        raw(82, ["example.org/m", "v1.0.0", bytes(31), None], 0, 1),
        raw(77, PLAIN, MAX_PIECES + 1, b""),
        raw(77, PLAIN, 0, bytes(641)),
        raw(79, 0, bytes(33), None, bytes(32), bytes(64)),
        raw(79, 0, bytes((HASHES_PER_MESSAGE + 1) * 32), None, bytes(32), bytes(64)),
        raw(79, 0, b"", None, bytes(31), bytes(64)),
        raw(80, bytes(MAX_PIECES // 8 + 1)),
        raw(81, [b"x"] * 17),
        raw(81, [bytes(641)]),
    ],
)
def test_out_of_bounds_field_is_refused(data: bytes) -> None:
    with pytest.raises(MalformedData):
        decode(data)


def test_the_name_of_an_object_is_a_file_key() -> None:
    assert decode(encode(GetPieces(NAME, 0, 1))) == GetPieces(NAME, 0, 1)
    assert len({NAME, decode(encode(GetPieces(NAME, 0, 1))).name}) == 1
    assert str(NAME.key) == "example.org/acme/widget@v1.0.0.zip"
    with pytest.raises(P2pmodsError):
        _ = ZipName("../x", "v1.0.0", None, bytes(16)).key
