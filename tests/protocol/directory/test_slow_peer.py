"""Tests of what slow uplinks and slow peers cost, in upstream downloads and in time until all nodes finish."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest

from p2pmods.protocol.directory.slow_peer import SlowPeerLimits
from simulations.slow_peers import SCENARIOS, SMALL, SlowPeerScenario, downloads_at, module_name, play
from simulations.virtual.bandwidth import KBIT
from simulations.virtual.directory_cluster import DirectoryCluster
from simulations.virtual.directory_node import Misbehavior

pytestmark = pytest.mark.slow

# The maximum upstream copies and seconds for each scenario. `python -m simulations.slow_peers` runs more scenarios,
# with more seeds.
MAX_COSTS = {
    "256 kbit/s, a small zip": (1, 16),
    "256 kbit/s, a big zip": (2, 132),
    "256 kbit/s, 12 tiny zips": (2, 76),
    "1 Mbit/s, a big zip": (1, 18),
    "5 Mbit/s, 10 big zips": (1, 35),
    "fetcher capped at 1 Mbit/s": (1, 19),
    "provider capped at 1 Mbit/s": (1, 18),
    "mirror with a password, 256 kbit/s": (1, 66),
    "429 for 40 s": (1, 43),
    "upstream silent for 6 s": (1, 9),
    "fetcher's uplink has 256 kbit/s": (1.5, 26),
    "fetcher's uplink has 8 kbit/s": (1.1, 23),
    "fetcher's uplink is dead": (1, 11),
    "fetcher loses power": (1.6, 8),
    "fetcher uploads nothing": (2, 29),
    "fetcher trickles": (2, 40),
    "fetcher trickles pieces": (2, 28),
    "fetcher trickles, 10 zips at 5 Mbit/s": (1.01, 66),
    "provider uploads nothing": (2, 9),
    "provider trickles": (2, 8),
    "provider trickles pieces": (2, 9),
}


@pytest.mark.parametrize("name", MAX_COSTS)
@pytest.mark.long
def test_cost_of_a_slow_uplink_or_peer_is_bounded(name: str) -> None:
    copies, seconds = play(SCENARIOS[name], seed=0)
    assert copies <= MAX_COSTS[name][0] + 1e-6
    assert seconds <= MAX_COSTS[name][1]


def test_home_on_a_slow_uplink_keeps_its_own_lease() -> None:
    assert min(play(SCENARIOS["256 kbit/s, a big zip, two nodes"], seed)[0] for seed in range(2)) == 1


def test_a_fetcher_that_stalls_among_busy_ones_costs_seventeen_seconds() -> None:
    cluster = make_cluster(4, duration=60, size=40 << 20)
    cluster.member(cluster.up()[0]).download.rate = 0
    cluster.want([0], module_name(0))
    cluster.want([1], module_name(1))
    cluster.network.run(0.1)
    for number in range(2):
        cluster.want([2, 3], module_name(number))
    elapsed = cluster.network.run_until(lambda: cluster.copies() > 2, within=60)
    assert elapsed == pytest.approx(17, abs=1)


def test_node_that_saturates_its_own_connection_tolerates_a_slow_fetcher() -> None:
    cluster = make_cluster(2, duration=40, size=4 << 20)
    cluster.member(cluster.up()[0]).upload.rate = 256 * KBIT
    cluster.want([0], module_name(0))
    cluster.want([1], module_name(1))
    cluster.network.run(0.1)
    cluster.want([1], module_name(0))
    cluster.network.run(39)
    assert cluster.copies() == 2


def test_own_downloads_do_not_mask_a_stalled_fetcher() -> None:
    cluster = make_cluster(2, duration=40, size=4 << 20)
    cluster.member(cluster.up()[0]).download.rate = 0
    cluster.want([0], module_name(0))
    cluster.want([1], module_name(1))
    cluster.network.run(0.1)
    cluster.want([1], module_name(0))
    cluster.network.run(10)
    assert cluster.copies() == 3


def test_node_with_a_slow_upstream_tolerates_a_slow_provider() -> None:
    cluster = make_cluster(2, duration=1, size=SMALL)
    cluster.member(cluster.up()[0]).upload.rate = cluster.member(cluster.up()[1]).download.rate = 128 * KBIT
    for number in range(2):
        cluster.want([number], module_name(number))
    cluster.network.run(10)
    cluster.want([1], module_name(0))
    assert cluster.run_until_all_have_it(module_name(0)) is not None
    assert cluster.copies() == 2


def test_node_with_a_slow_upstream_waits_for_infrequent_pieces() -> None:
    cluster = DirectoryCluster(5, directors=3)
    for number in (3, 4):
        cluster.want([number], module_name(number))
    cluster.network.run(2)
    cluster.want([4], module_name(3))
    cluster.uplink.rate = 32 * KBIT
    cluster.network.run(200)
    assert cluster.copies() == 2


def test_short_stalls_of_the_upstream_do_not_add_up() -> None:
    cluster = make_cluster(3, duration=60, size=40 << 20)
    cluster.want(range(3))
    for _ in range(3):
        cluster.network.run(20)
        cluster.silent_until = cluster.network.now + 7
    assert cluster.run_until_all_have_it() is not None
    assert cluster.copies() == 1


def test_fetcher_that_withholds_reported_bytes_is_not_treated_as_limited() -> None:
    cluster = make_cluster(4, duration=60)
    malicious = cluster.member(cluster.up()[0])
    malicious.misbehavior, malicious.upload.rate = Misbehavior.FAKES_PROGRESS, 0
    cluster.want([0])
    cluster.network.run(3)
    cluster.want([1, 2, 3])
    assert cluster.network.run_until(lambda: cluster.copies() > 1, within=10) is not None


def test_limited_teammate_is_waited_for_while_it_makes_progress() -> None:
    cluster = make_cluster(3, duration=400, limits=SlowPeerLimits(limited_timeout=math.inf))
    cluster.only_whole = True
    cluster.want(range(3))
    assert cluster.run_until_all_have_it(within=401) is not None
    assert cluster.copies() == 1


def test_a_transfer_that_is_fast_enough_outlasts_the_deadline_of_its_claim() -> None:
    cluster = make_cluster(2, duration=60, size=60 << 17, limits=SlowPeerLimits(claim_budget=10))
    cluster.want(range(2))
    assert cluster.run_until_all_have_it(within=61) is not None
    assert cluster.copies() == 1


def test_other_transfers_mask_a_trickling_peer_only_until_the_claim_deadline() -> None:
    cluster = make_cluster(3, duration=200, size=100 << 20, limits=SlowPeerLimits(claim_budget=30))
    cluster.member(cluster.up()[0]).upload.rate = 64 * KBIT  # half the minimum rate of a claim
    cluster.want([0], module_name(0))
    cluster.want([1], module_name(1))
    cluster.network.run(0.1)
    for number in range(2):
        cluster.want([2], module_name(number))
    assert cluster.network.run_until(lambda: cluster.copies() > 2, within=61) is not None


def test_fast_start_earns_a_trickling_peer_at_most_one_full_budget() -> None:
    cluster = make_cluster(3, duration=200, size=100 << 20, limits=SlowPeerLimits(claim_budget=30))
    cluster.want([0], module_name(0))
    cluster.want([1], module_name(1))
    cluster.network.run(0.1)
    for number in range(2):
        cluster.want([2], module_name(number))
    cluster.network.run(20)
    cluster.member(cluster.up()[0]).upload.rate = 64 * KBIT
    assert cluster.network.run_until(lambda: cluster.copies() > 2, within=61) is not None


def test_limited_fetcher_that_trickles_cannot_exceed_the_maximum_extension() -> None:
    scenario = SlowPeerScenario(nodes=2, size=SMALL, impair_first=downloads_at(100, Misbehavior.FAKES_PROGRESS))
    _, seconds = play(
        replace(scenario, slow_peer_limits=SlowPeerLimits(claim_budget=20, max_claim_extension=60)), seed=0
    )
    assert seconds == pytest.approx(20 + 60 + scenario.upstream_duration, abs=1)


def make_cluster(
    nodes: int, *, duration: float, size: int = 4 << 20, limits: SlowPeerLimits | None = None
) -> DirectoryCluster:
    cluster = DirectoryCluster(nodes, slow_peer_limits=limits)
    cluster.upstream_duration, cluster.size = duration, size
    return cluster
