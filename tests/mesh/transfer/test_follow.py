"""Following a peer's piece announcements stops at an invalid one, and a flood of them blocks no other task."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, cast

import pytest
import trio

from p2pmods.base.errors import MalformedData
from p2pmods.mesh.transfer.piece_client import follow
from p2pmods.protocol.transfer.limits import DownloadLimits
from p2pmods.protocol.transfer.messages import Follow, FollowAck, Have, ZipName, pack_announcement

if TYPE_CHECKING:
    from p2pmods.mesh.links.pool import Links

WANTED = Follow(ZipName("example.com/m", "v1.0.0", None, bytes(16)), 0, b"")


class FakeResponse:
    """A response with the head `message` that returns all of `data` in one read. It also stands in for Links."""

    def __init__(self, message: object, data: bytes) -> None:
        self.message = message
        self.data = data
        self.is_discarded = False

    def __aiter__(self) -> FakeResponse:
        return self

    async def __anext__(self) -> bytes:
        await trio.lowlevel.checkpoint()
        data, self.data = self.data, b""
        if not data:
            raise StopAsyncIteration
        return data

    async def discard(self) -> None:
        await trio.lowlevel.checkpoint()
        self.is_discarded = True

    async def request(self, _node: str, _message: object, *, deadline: float) -> Any:
        assert deadline < trio.current_time() + 1_000
        await trio.lowlevel.checkpoint()
        return self


def announcing(count: int, message: object = FollowAck()) -> tuple[FakeResponse, Links]:
    response = FakeResponse(message, count * pack_announcement(Have(b"\x01")))
    return response, cast("Links", response)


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


async def test_malformed_update_ends_following() -> None:
    response, links = announcing(1)

    def reject(_news: object) -> None:
        raise MalformedData("news", "nonsense")

    with pytest.raises(MalformedData):
        await follow(links, "eve", WANTED, reject, DownloadLimits())
    assert response.is_discarded


async def test_wrong_response_type_ends_following() -> None:
    response, links = announcing(1, Have(b""))
    announcements: list[object] = []
    with pytest.raises(MalformedData):
        await follow(links, "eve", WANTED, announcements.append, DownloadLimits())
    assert response.is_discarded
    assert announcements == []


async def test_canceled_follow_discards_the_rest() -> None:
    response, links = announcing(1_000)
    with trio.CancelScope() as scope:
        await follow(links, "eve", WANTED, lambda _news: scope.cancel(), DownloadLimits())
    assert scope.cancelled_caught
    assert response.is_discarded
