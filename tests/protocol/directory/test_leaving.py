"""Tests that a fetcher that shuts down releases its lease, so that another node takes over immediately."""

from __future__ import annotations

import pytest

from p2pmods.protocol.directory.claimant import ClaimState
from simulations.virtual.directory_cluster import VirtualRoom
from simulations.virtual.directory_node import RoomNode


def leave(room: VirtualRoom, name: str) -> None:
    """Shut a node down gracefully: it releases its leases, and is gone a moment later."""

    def release_leases(node: object, now: float) -> None:
        assert isinstance(node, RoomNode)
        for key, download in node.downloads.items():
            node._pursue(key, download.claimant.leave(), now)

    room.network.touch(name, release_leases)
    room.network.run(0.05)
    room.kill(name)


def fetched_for_a_while(room: VirtualRoom) -> str:
    """Have all nodes except the homes claim the zip, run until just after a renewal, and return the fetcher."""
    room.upstream_takes = 30
    room.want(name for name in room.up() if name not in room.homes())
    room.network.run_until(lambda: bool(room.fetchers()), within=5)
    room.network.run(2.2)
    (fetcher,) = room.fetchers()
    return fetcher


@pytest.mark.parametrize("seed", range(1, 6))
@pytest.mark.parametrize("nodes", [5, 6, 15])
def test_a_fetcher_that_leaves_is_replaced_at_once(nodes: int, seed: int) -> None:
    cluster = VirtualRoom(nodes, seed=seed, directors=3)
    leave(cluster, fetched_for_a_while(cluster))
    elapsed = cluster.network.run_until(lambda: len(cluster.fetchers()) == 1, within=20)
    assert elapsed is not None
    assert elapsed < cluster.link_breaks_after + 0.5
    cluster.network.run(60)
    assert {download.claimant.state for download in cluster.downloads().values()} == {ClaimState.ENDED}
    assert cluster.copies() == 2


def test_after_a_killed_fetcher_a_single_waiter_fetches_alone() -> None:
    """A single complaint does not end a lease. This shows that the homes in the previous test acted on the
    release.
    """
    cluster = VirtualRoom(5, directors=3)
    cluster.kill(fetched_for_a_while(cluster))
    cluster.network.run(5)
    assert cluster.fetchers() == []
    assert [download.claimant.state for download in cluster.downloads().values()] == [ClaimState.ALONE]
