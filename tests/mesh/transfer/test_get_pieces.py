"""A request for pieces returns exactly those pieces, or raises an error that names the provider."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from p2pmods.base.errors import PeerError
from p2pmods.mesh.transfer.piece_client import get_pieces
from p2pmods.protocol.identity.key import node_id
from p2pmods.protocol.transfer.limits import DownloadLimits
from p2pmods.protocol.transfer.messages import PIECE_SIZE, FollowAck, GetPieces, Pieces, ZipName
from p2pmods.protocol.transfer.piece_picker import PieceRequest
from tests.mesh.fakes import FakeLinks, FakeResponse
from tests.mesh.link_pools import KEYS

PROVIDER = node_id(KEYS[1])
NAME = ZipName("example.org/acme/widget", "v1.0.0", bytes(32), None)
ONE, TWO, THREE = (bytes([number]) * PIECE_SIZE for number in (1, 2, 3))


def sending(chunks: list[bytes], message: object = Pieces()) -> FakeLinks:
    """Return links that answer one request with a body made of `chunks`."""
    return FakeLinks(response=FakeResponse(PROVIDER, message, chunks))


async def get(links: FakeLinks, first: int = 4, count: int = 2, length: int | None = None) -> dict[int, bytes]:
    pieces: dict[int, bytes] = {}
    untyped_links: Any = links
    await get_pieces(
        untyped_links,
        NAME,
        PieceRequest(PROVIDER, first, count),
        length,
        pieces.__setitem__,
        DownloadLimits(request_timeout=7),
    )
    return pieces


async def test_body_is_split_at_piece_boundaries() -> None:
    body = ONE + TWO
    for size in (PIECE_SIZE - 1, PIECE_SIZE, PIECE_SIZE + 1, 2 * PIECE_SIZE):
        links = sending([body[at : at + size] for at in range(0, len(body), size)])
        assert await get(links) == {4: ONE, 5: TWO}
        assert links.response.discards == 1


async def test_request_has_a_deadline() -> None:
    links = sending([ONE, TWO])
    before = trio.current_time()
    await get(links)
    assert links.requests == [(PROVIDER, GetPieces(NAME, 4, 2))]
    assert before + 7 <= links.deadlines[0] <= trio.current_time() + 7


async def test_last_piece_may_be_shorter() -> None:
    assert await get(sending([ONE, b"end"]), length=5 * PIECE_SIZE + 3) == {4: ONE, 5: b"end"}


@pytest.mark.parametrize(
    ("slices", "length"),
    [
        ([ONE, TWO, b"x"], None),
        ([ONE, TWO + THREE], None),
        ([ONE, b"endx"], 5 * PIECE_SIZE + 3),
        ([ONE, TWO[:-1]], None),
        ([ONE], None),
        ([], None),
        ([ONE, b"en"], 5 * PIECE_SIZE + 3),
    ],
)
async def test_wrong_body_length_is_an_error(slices: list[bytes], length: int | None) -> None:
    links = sending(list(slices))
    with pytest.raises(PeerError, match="data than requested"):
        await get(links, length=length)
    assert links.response.discards == 1


async def test_wrong_response_type_is_an_error() -> None:
    links = sending([ONE, TWO], message=FollowAck())
    with pytest.raises(PeerError):
        await get(links)
    assert links.response.discards == 1
