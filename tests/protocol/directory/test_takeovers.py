"""Tests that a fetcher that disappears midway costs only one more download, however it fails and on any network."""

from __future__ import annotations

from random import Random

import pytest

from simulations.virtual.conditions import Conditions
from simulations.virtual.directory_cluster import DirectoryCluster
from simulations.virtual.directory_node import Misbehavior
from tests.seeds import seeds

pytestmark = pytest.mark.slow

NETWORKS = {
    "reliable": Conditions(),
    "tasks in any order": Conditions(jumble=0.02),
    "slow": Conditions(max_delay=0.03, jumble=0.01),
    "very slow": Conditions(max_delay=0.1, jumble=0.1),
    "lossy": Conditions(loss=0.02, jumble=0.01),
}


class TakeOver:
    """A scenario in which several nodes claim a zip and its fetcher then fails. `failures` is 1 if it did."""

    def __init__(self, seed: int, conditions: Conditions) -> None:
        self.rng = rng = Random(seed)
        self.cluster = cluster = DirectoryCluster(rng.choice([4, 5, 8, 12]), seed=seed, conditions=conditions)
        cluster.upstream_duration = rng.choice([4.0, 8.0, 20.0])
        cluster.link_breaks_after = rng.choice([0.0, 0.01, 0.3, 1.0])
        cluster.detection_delay = rng.choice([0.0, 0.3, 3.0])
        cluster.detection_jitter = rng.choice([0.0, 0.1, 0.4])
        self.failures = 0
        self.banned_home = cluster.homes()[0] if rng.random() < 0.5 else ""
        self.ban_first_home()
        within = rng.choice([0.0, 0.5, 3.0])
        for name in cluster.up():
            cluster.network.at(rng.uniform(0, within), lambda name=name: self.want(name))  # type: ignore[misc]

    def run(self) -> None:
        cluster, rng = self.cluster, self.rng
        cluster.network.run(rng.uniform(0, 3))
        fetchers = cluster.fetchers()
        if fetchers and fetchers[0] != self.banned_home:
            self.fail_fetcher(fetchers[0])
        assert cluster.run_until_all_have_it(within=60) is not None
        # If two homes grant a lease at the same time, they resolve that within a second.
        assert cluster.sent() <= (2.3 if self.failures else 1.02)

    def want(self, name: str) -> None:
        if self.cluster.is_up(name):
            self.cluster.want([name])

    def ban_first_home(self) -> None:
        """In some histories, make some nodes ban the first home. No home is killed in those histories."""
        for name in self.cluster.up():
            if self.banned_home and self.rng.random() < 0.4:
                self.cluster[name].bans.ban(self.banned_home, now=0)

    def fail_fetcher(self, fetcher: str) -> None:
        cluster, rng = self.cluster, self.rng
        failure = rng.choice(["is killed", "stops", "stalls and is killed", "stalls and stops", "dies with a home"])
        if failure.startswith("stalls"):
            next(node for node in cluster.members if node.id == fetcher).misbehavior = Misbehavior.SENDS_NOTHING
            cluster.network.run(rng.uniform(0, 5.5))
        self.failures = 1
        (cluster.stop if failure.endswith("stops") else cluster.kill)(fetcher)
        if failure == "dies with a home" and not self.banned_home:
            cluster.network.run(rng.uniform(0, 0.5))
            cluster.kill(
                rng.choice(
                    [node for node in cluster.homes() if cluster.is_up(node) and node not in cluster.fetchers()]
                )
            )


@pytest.mark.first_variant
@pytest.mark.parametrize("network", NETWORKS)
def test_losing_the_fetcher_costs_one_more_download(network: str) -> None:
    # The seed selects the cluster and the failure, so each network starts at another one.
    for seed in seeds(16, first=8 * list(NETWORKS).index(network)):
        TakeOver(seed, NETWORKS[network]).run()
