"""Following a peer's piece announcements stops at an invalid one, and a flood of them blocks no other task."""

from __future__ import annotations

import pytest
import trio

from p2pmods.base.errors import MalformedData
from p2pmods.mesh.transfer.piece_client import follow
from p2pmods.protocol.transfer.limits import DownloadLimits
from p2pmods.protocol.transfer.messages import Follow, FollowAck, Have, ZipName, pack_announcement
from tests.mesh.fakes import FakeLinks, FakeResponse

WANTED = Follow(ZipName("example.com/m", "v1.0.0", None, bytes(16)), 0, b"")


def announcing(count: int, message: object = FollowAck()) -> tuple[FakeResponse, FakeLinks]:
    response = FakeResponse("eve", message, [count * pack_announcement(Have(b"\x01"))])
    return response, FakeLinks(response=response)


async def test_flood_of_updates_does_not_block_other_tasks() -> None:
    _, links = announcing(1_000)
    announcements: list[object] = []
    longest_run = 0

    async def do_something_else() -> None:
        nonlocal longest_run
        while len(announcements) < 1_000:
            before = len(announcements)
            await trio.lowlevel.checkpoint()
            longest_run = max(longest_run, len(announcements) - before)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(do_something_else)
        await follow(links, "eve", WANTED, announcements.append, DownloadLimits())
    assert len(announcements) == 1_000
    assert longest_run < 10
    assert links.deadlines[0] < trio.current_time() + 1_000


async def test_malformed_update_ends_following() -> None:
    response, links = announcing(1)

    def reject(_news: object) -> None:
        raise MalformedData("news", "nonsense")

    with pytest.raises(MalformedData):
        await follow(links, "eve", WANTED, reject, DownloadLimits())
    assert response.discards


async def test_wrong_response_type_ends_following() -> None:
    response, links = announcing(1, Have(b""))
    announcements: list[object] = []
    with pytest.raises(MalformedData):
        await follow(links, "eve", WANTED, announcements.append, DownloadLimits())
    assert response.discards
    assert announcements == []


async def test_canceled_follow_discards_the_rest() -> None:
    response, links = announcing(1_000)
    with trio.CancelScope() as scope:
        await follow(links, "eve", WANTED, lambda _news: scope.cancel(), DownloadLimits())
    assert scope.cancelled_caught
    assert response.discards
