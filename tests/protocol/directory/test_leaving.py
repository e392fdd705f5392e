"""A fetcher that shuts down releases its lease, and the next one takes over at once."""

from __future__ import annotations

import pytest

from p2pmods.protocol.directory.claimant import ClaimState
from simulations.virtual.directory_cluster import VirtualRoom
from simulations.virtual.directory_node import RoomNode


def leave(room: VirtualRoom, name: str) -> None:
    """It releases its leases, and is gone a moment later."""

    def say(node: object, now: float) -> None:
        assert isinstance(node, RoomNode)
        for key, download in node.downloads.items():
            node._pursue(key, download.claimant.leave(), now)

    room.network.touch(name, say)
    room.network.run(0.05)
    room.kill(name)


def fetched_for_a_while(room: VirtualRoom) -> str:
    """Nodes that are no homes claim the zip, and the fetcher leaves just after a renewal."""
    room.upstream_takes = 30
    room.want(name for name in room.up() if name not in room.homes())
    room.network.run_until(lambda: bool(room.fetchers()), within=5)
    room.network.run(2.2)
    (fetcher,) = room.fetchers()
    return fetcher


@pytest.mark.parametrize("seed", range(1, 6))
@pytest.mark.parametrize("nodes", [5, 6, 15])
def test_a_fetcher_that_leaves_is_replaced_at_once(nodes: int, seed: int) -> None:
    room = VirtualRoom(nodes, seed=seed, directors=3)
    leave(room, fetched_for_a_while(room))
    took = room.network.run_until(lambda: len(room.fetchers()) == 1, within=20)
    assert took is not None
    assert took < room.link_breaks_after + 0.5
    room.network.run(60)
    assert {download.claimant.state for download in room.downloads().values()} == {ClaimState.ENDED}
    assert room.copies() == 2


def test_after_a_killed_fetcher_a_single_waiter_fetches_alone() -> None:
    """One complaint proves nothing. So in the test above it was the release that homes acted on."""
    room = VirtualRoom(5, directors=3)
    room.kill(fetched_for_a_while(room))
    room.network.run(5)
    assert room.fetchers() == []
    assert [download.claimant.state for download in room.downloads().values()] == [ClaimState.ALONE]
