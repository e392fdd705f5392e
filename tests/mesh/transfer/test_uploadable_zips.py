"""Objects that are shared in pieces, and their followers."""

from __future__ import annotations

import pytest

from p2pmods.mesh.transfer.uploadable_zips import PieceSource, PieceSourceStopped
from p2pmods.protocol.identity.key import public_bytes
from p2pmods.protocol.transfer.messages import (
    PIECE_SIZE,
    Follow,
    GetPieces,
    Have,
    OtherFollowers,
    PieceHashes,
    ZipName,
)
from p2pmods.protocol.transfer.piece_announcements import PieceOffer
from p2pmods.protocol.transfer.piece_list import PieceList
from tests.mesh.fakes import open_gate
from tests.mesh.link_pools import KEYS
from tests.mesh.samples import ANN, BOB


async def test_closed_gate_hides_pieces_and_hashes() -> None:
    name = ZipName("example.org/acme/widget", "v1.0.0", bytes(32), None)
    gate = open_gate()
    pieces = PieceList(name, public_bytes(KEYS[0]))
    source = PieceSource(PieceOffer(pieces, KEYS[0]), lambda _offset, length: bytes(length), gate)
    for node in (ANN, BOB):
        source.offer.follow(node, Follow(name, 0, b"record"), 2, now=0)
    pieces.append(bytes(32))
    pieces.finish(PIECE_SIZE)
    source.grew()
    assert list(map(type, source.announcements(ANN))) == [PieceHashes, Have, OtherFollowers]
    assert source.has_announced(ANN, GetPieces(name, 0, 1))
    assert source.read(0) == bytes(PIECE_SIZE)
    gate.begin()  # Restart from a source that is still unknown.
    assert list(map(type, source.announcements(BOB))) == [OtherFollowers]
    assert not source.has_announced(ANN, GetPieces(name, 0, 1))
    with pytest.raises(PieceSourceStopped):
        source.read(0)
    assert not source.is_stopped
    gate.close("the fetch failed")
    assert source.is_stopped
