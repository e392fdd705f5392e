"""Tests that a fetcher that shuts down releases its lease, so that another node takes over immediately."""

from __future__ import annotations

import pytest

from p2pmods.protocol.directory.claimant import ClaimState
from simulations.virtual.directory_cluster import DirectoryCluster
from simulations.virtual.directory_node import DirectoryNode

pytestmark = pytest.mark.slow


def leave(cluster: DirectoryCluster, name: str) -> None:
    """Shut a node down gracefully: it releases its leases, and is gone a moment later."""

    def release_leases(node: object, now: float) -> None:
        assert isinstance(node, DirectoryNode)
        for key, download in node.downloads.items():
            node._run_claim_actions(key, download.claimant.leave(), now)

    cluster.network.touch(name, release_leases)
    cluster.network.run(0.05)
    cluster.kill(name)


def start_fetch(cluster: DirectoryCluster) -> str:
    """Have all nodes except the homes claim the zip, run until just after a renewal, and return the fetcher."""
    cluster.upstream_duration = 30
    cluster.want(name for name in cluster.up() if name not in cluster.homes())
    cluster.network.run_until(lambda: bool(cluster.fetchers()), within=5)
    cluster.network.run(2.2)
    (fetcher,) = cluster.fetchers()
    return fetcher


@pytest.mark.parametrize("seed", range(1, 6))
@pytest.mark.parametrize("nodes", [5, 6, 15])
def test_a_fetcher_that_leaves_is_replaced_at_once(nodes: int, seed: int) -> None:
    cluster = DirectoryCluster(nodes, seed=seed, directors=3)
    leave(cluster, start_fetch(cluster))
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
    cluster = DirectoryCluster(5, directors=3)
    cluster.kill(start_fetch(cluster))
    cluster.network.run(5)
    assert cluster.fetchers() == []
    assert [download.claimant.state for download in cluster.downloads().values()] == [ClaimState.ALONE]
