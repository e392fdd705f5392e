"""Simulations in which many nodes want the same zip. They check who fetches it, and how often it is downloaded."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

import pytest

from p2pmods.protocol.directory.claimant import ClaimState
from p2pmods.protocol.directory.messages import MAX_FETCH_DELAY
from p2pmods.protocol.directory.slow_peer import SlowPeerLimits
from simulations.virtual.conditions import Conditions
from simulations.virtual.directory_cluster import CANNOT_VERIFY, MODULE, DirectoryCluster
from simulations.virtual.directory_node import Misbehavior

if TYPE_CHECKING:
    from random import Random

OTHER = "example.com/other@v1.0.0"


@dataclass(frozen=True, slots=True)
class DelayedLinks(Conditions):
    """A network that delays one message in twenty by up to 2 s, along with those behind it on the same link."""

    def link_delay(self, rng: Random) -> float | None:
        return rng.uniform(0.1, 2.0) if rng.random() < 0.05 else rng.uniform(0.0002, 0.002)


def burst(cluster: DirectoryCluster, module: str = MODULE) -> None:
    cluster.want(cluster.up(), module)


def make_malicious(cluster: DirectoryCluster, nodes: tuple[str, ...], behavior: Misbehavior) -> None:
    for member in cluster.members:
        if member.id in nodes:
            member.misbehavior = behavior


def states(cluster: DirectoryCluster) -> set[ClaimState]:
    return {download.claimant.state for download in cluster.downloads().values()}


# No failures.


@pytest.mark.parametrize("nodes", [2, 3, 8, 40])
def test_of_simultaneous_claimants_one_fetches(nodes: int) -> None:
    cluster = DirectoryCluster(nodes)
    burst(cluster)
    elapsed = cluster.run_until_all_have_it()
    assert cluster.copies() == 1
    assert elapsed is not None
    assert elapsed < cluster.upstream_duration + 0.5


def test_leaves_are_served_like_directors() -> None:
    cluster = DirectoryCluster(20, directors=4)
    cluster.want(cluster.up()[4:])
    assert cluster.run_until_all_have_it() is not None
    assert cluster.copies() == 1


def test_later_claimant_downloads_from_providers() -> None:
    cluster = DirectoryCluster(8)
    cluster.want([0])
    cluster.run_until_all_have_it()
    cluster.network.run(1)
    cluster.want(range(1, 8))
    elapsed = cluster.run_until_all_have_it()
    assert elapsed is not None
    assert elapsed < 1
    assert cluster.copies() == 1


def test_a_single_node_waits_for_nobody() -> None:
    cluster = DirectoryCluster(1)
    burst(cluster)
    assert cluster.run_until_all_have_it() == pytest.approx(cluster.upstream_duration)


def test_a_change_of_homes_forgets_neither_holders_nor_fetchers() -> None:
    cluster = DirectoryCluster(12, directors=3)
    cluster.upstream_duration = 30
    cluster.want([5])
    cluster.want([6], OTHER)
    cluster.network.run(1)
    cluster.directors = frozenset(member.id for member in cluster.members[:12])
    cluster.publish_views()
    cluster.network.run(3)
    cluster.want(range(7, 12))
    cluster.want(range(7, 12), OTHER)
    assert cluster.run_until_all_have_it() is not None
    assert cluster.copies() == 2


@pytest.mark.parametrize("seed", range(10))
def test_late_messages_cause_no_second_copy(seed: int) -> None:
    cluster = DirectoryCluster(20, seed=seed, conditions=DelayedLinks())
    burst(cluster)
    assert cluster.run_until_all_have_it() is not None
    assert cluster.copies() == 1


@pytest.mark.parametrize("after", [0.05, 0.1, 0.2, 0.3, 0.5])
@pytest.mark.parametrize("nodes", [3, 5, 8])
def test_fetcher_that_dies_while_waiters_query_the_homes_is_replaced(nodes: int, after: float) -> None:
    cluster = DirectoryCluster(nodes, conditions=Conditions(min_delay=0.15, max_delay=0.2))
    cluster.link_breaks_after = 0.05
    cluster.upstream_duration = 60
    cluster.want([0])
    cluster.network.run(1.5)
    fetchers = cluster.fetchers()
    make_malicious(cluster, tuple(fetchers), Misbehavior.SENDS_NOTHING)
    cluster.want(range(1, nodes))
    asking = [cluster[number] for number in range(1, nodes)]
    assert cluster.network.run_until(lambda: any(node.is_asking_again for node in asking), within=10) is not None
    cluster.network.run(after)
    cluster.kill(fetchers[0])
    assert cluster.network.run_until(lambda: bool(cluster.fetchers()), within=2.5) is not None
    assert cluster.copies() == 2


def test_nodes_that_avoid_different_homes_agree_on_one_fetcher() -> None:
    cluster = DirectoryCluster(12)
    for number, home in enumerate([*cluster.homes(), *cluster.homes()]):
        cluster[number].bans.ban(home, now=0)
    burst(cluster)
    assert cluster.run_until_all_have_it() is not None
    assert cluster.sent() == 1  # two leases were granted, but one fetcher was stopped before its first byte


def test_claims_are_forwarded_if_claimants_do_not_know_the_first_home() -> None:
    cluster = DirectoryCluster(12)
    best = cluster.homes()[0]
    for name in set(cluster.up()).difference(cluster.homes()):
        cluster.views[name] = cluster.directors - {best}
    cluster.publish_views()
    burst(cluster)
    assert cluster.run_until_all_have_it() is not None
    assert cluster.copies() == 1


# Fetchers that fail.


def test_a_killed_fetcher_is_replaced_within_seconds() -> None:
    cluster = DirectoryCluster(12)
    burst(cluster)
    cluster.network.run(2)
    (fetcher,) = cluster.fetchers()
    cluster.kill(fetcher)
    cluster.network.run(4)
    assert len(cluster.fetchers()) == 1
    assert cluster.run_until_all_have_it() is not None
    assert cluster.copies() == 2


def test_fetcher_that_loses_power_is_detected_after_three_seconds() -> None:
    cluster = DirectoryCluster(12)
    cluster.link_breaks_after = 1000
    burst(cluster)
    cluster.network.run(2)
    cluster.kill(cluster.fetchers()[0])
    assert cluster.network.run_until(lambda: bool(cluster.fetchers()), within=5) is not None
    elapsed = cluster.run_until_all_have_it()
    assert elapsed is not None
    assert elapsed < cluster.upstream_duration + 1
    assert cluster.copies() == 2


def test_a_stalled_fetcher_is_replaced_and_loses_its_lease() -> None:
    cluster = DirectoryCluster(12)
    burst(cluster)
    cluster.network.run(2)
    (fetcher,) = cluster.fetchers()
    cluster.network.stall(fetcher, 20)
    assert cluster.network.run_until(lambda: len(cluster.fetchers()) == 2, within=6) is not None
    cluster.network.run(20)
    assert cluster.copies() == 2
    assert states(cluster) == {ClaimState.ENDED}


@pytest.mark.slow
def test_fetcher_that_renews_but_sends_nothing_gets_one_replacement() -> None:
    cluster = DirectoryCluster(12)
    cluster.upstream_duration = 40
    burst(cluster)
    cluster.network.run_until(lambda: bool(cluster.fetchers()), within=1)
    (first,) = cluster.fetchers()
    make_malicious(cluster, (first,), Misbehavior.SENDS_NOTHING)
    cluster.network.run(12)
    assert len([name for name in cluster.fetchers() if name != first]) == 1
    cluster.network.run(40)
    assert cluster.copies() == 2
    assert states(cluster) == {ClaimState.ENDED}


def test_after_two_failed_fetchers_nodes_go_upstream_at_staggered_times() -> None:
    cluster = DirectoryCluster(13)
    cluster.upstream_duration = 30
    cluster.want([name for name in cluster.up() if name not in cluster.homes()])  # the first home sees both failures
    for _ in range(2):
        cluster.network.run_until(lambda: bool(cluster.fetchers()), within=10)
        cluster.network.run(2.5)
        cluster.kill(cluster.fetchers()[0])
    cluster.network.run(12)
    assert cluster.fetchers() == []
    started = sorted(download.fetch.started_at for download in cluster.downloads().values() if download.fetch)
    assert len(started) == 8
    assert 0.3 < started[-1] - started[0] < MAX_FETCH_DELAY / 1000 + 1


def test_a_killed_fetcher_that_returns_is_served_like_any_node() -> None:
    cluster = DirectoryCluster(6)
    burst(cluster)
    cluster.network.run(1)
    (fetcher,) = cluster.fetchers()
    cluster.kill(fetcher)
    cluster.network.run(1)
    cluster.network.restart(fetcher)
    cluster.want([fetcher])
    assert cluster.run_until_all_have_it() is not None
    assert cluster.copies() == 2


# Fetchers that cannot share a zip until it is complete, because their upstream needs a password or is internal.


def cluster_with_password(nodes: int, *, duration: float) -> DirectoryCluster:
    cluster = DirectoryCluster(nodes)
    cluster.only_whole, cluster.upstream_duration = True, duration
    burst(cluster)
    return cluster


@pytest.mark.slow
@pytest.mark.parametrize("duration", [20, 280])
@pytest.mark.parametrize("nodes", [2, 8])
def test_waiting_for_a_zip_that_cannot_be_streamed_causes_no_second_download(nodes: int, duration: float) -> None:
    cluster = cluster_with_password(nodes, duration=duration)
    elapsed = cluster.run_until_all_have_it(within=400)
    assert elapsed is not None
    assert elapsed < duration + 1
    assert cluster.copies() == 1


@pytest.mark.slow
@pytest.mark.parametrize("loses_power", [True, False])
def test_non_streaming_fetcher_that_dies_gets_one_replacement(*, loses_power: bool) -> None:
    cluster = cluster_with_password(8, duration=60)
    cluster.network.run(30)
    cluster.link_breaks_after = 1000 if loses_power else 0.3
    cluster.kill(cluster.fetchers()[0])
    assert cluster.network.run_until(lambda: bool(cluster.fetchers()), within=10) is not None
    assert cluster.run_until_all_have_it(within=70) is not None
    assert cluster.copies() == 2


@pytest.mark.slow
def test_non_streaming_fetcher_that_stalls_gets_one_replacement() -> None:
    cluster = cluster_with_password(8, duration=60)
    cluster.network.run(30)
    (first,) = cluster.fetchers()
    cluster.member(first).download.rate = 0
    assert cluster.network.run_until(lambda: len(cluster.fetchers()) == 2, within=25) is not None
    cluster.network.run(70)
    assert cluster.copies() == 2


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [2, 8])
def test_fetcher_that_falsely_reports_progress_cannot_block_waiters_forever(nodes: int) -> None:
    cluster = cluster_with_password(nodes, duration=10)
    cluster.network.run_until(lambda: bool(cluster.fetchers()), within=1)
    (malicious,) = cluster.fetchers()
    make_malicious(cluster, (malicious,), Misbehavior.FAKES_PROGRESS)
    cluster.member(malicious).download.rate = 0
    honest = [download for name, download in cluster.downloads().items() if name != malicious]
    cluster.network.run(SlowPeerLimits().limited_timeout + 30)
    assert all(download.got == cluster.size for download in honest)
    assert sum(download.copies for download in honest) == 1


# Homes that fail or are malicious.


def test_an_undetected_death_of_a_home_costs_a_second() -> None:
    cluster = DirectoryCluster(12)
    cluster.kill(cluster.homes()[0])
    burst(cluster)
    elapsed = cluster.run_until_all_have_it()
    assert elapsed is not None
    assert elapsed < cluster.upstream_duration + 1.5
    assert cluster.copies() == 1


def test_a_lease_outlives_the_home_that_granted_it() -> None:
    cluster = DirectoryCluster(12)
    home = cluster.homes()[0]
    cluster.want([name for name in cluster.up() if name != home][:6])
    cluster.network.run(1)
    cluster.kill(home)
    cluster.want([name for name in cluster.up() if name not in cluster.downloads()])
    assert cluster.run_until_all_have_it() is not None
    assert cluster.copies() == 1


@pytest.mark.parametrize("behavior", [Misbehavior.ALWAYS_WAIT, Misbehavior.DEAF])
def test_malicious_home_costs_a_few_seconds_only_once(behavior: Misbehavior) -> None:
    cluster = DirectoryCluster(12)
    malicious = cluster.homes()[0]
    make_malicious(cluster, (malicious,), behavior)
    honest = [name for name in cluster.up() if name != malicious]
    cluster.want(honest)
    elapsed = cluster.run_until_all_have_it()
    assert elapsed is not None
    assert elapsed < cluster.upstream_duration + 5
    assert cluster.copies() <= 2
    again = next(m for m in (f"a.com/m{n}@v1.0.0" for n in range(1000)) if cluster.homes(m)[0] == malicious)
    cluster.want(honest, again)
    elapsed = cluster.run_until_all_have_it(again)
    assert elapsed is not None
    assert elapsed < cluster.upstream_duration + 1


def test_two_malicious_homes_delay_the_download_but_do_not_prevent_it() -> None:
    cluster = DirectoryCluster(12)
    make_malicious(cluster, cluster.homes()[:2], Misbehavior.ALWAYS_WAIT)
    cluster.want([name for name in cluster.up() if name not in cluster.homes()])
    elapsed = cluster.run_until_all_have_it()
    assert elapsed is not None
    assert elapsed < cluster.upstream_duration + 12


def test_nodes_still_get_the_zip_if_all_homes_are_malicious() -> None:
    cluster = DirectoryCluster(8)
    make_malicious(cluster, tuple(cluster.up()), Misbehavior.ALWAYS_WAIT)
    burst(cluster)
    assert cluster.run_until_all_have_it(within=60) is not None


# Partitions.


@pytest.mark.slow
def test_each_side_of_a_partition_has_one_lease_until_it_heals() -> None:
    cluster = DirectoryCluster(12)
    cluster.upstream_duration = 40
    names = cluster.up()
    node, other = set(names[:6]), set(names[6:])
    cluster.partition(node, other)
    cluster.network.run(4)
    burst(cluster)
    cluster.network.run(8)
    assert sorted(len(side & set(cluster.fetchers())) for side in (node, other)) == [1, 1]
    cluster.heal()
    cluster.network.run(8)
    assert len(cluster.fetchers()) == 1
    assert cluster.run_until_all_have_it(within=120) is not None
    assert cluster.copies() == 2


# Startup, incapable nodes and sleep.


def test_nodes_that_start_together_agree_on_one_fetcher() -> None:
    cluster = DirectoryCluster(16)
    cluster.cold = True
    cluster.views = {member.id: frozenset([member.id]) for member in cluster.members}
    for number, member in enumerate(cluster.members):
        cluster.network.crash(member.id)
        cluster.network.at(0.02 * number, lambda name=member.id: start(cluster, name))  # type: ignore[misc]
    cluster.network.run(0.5)
    assert cluster.run_until_all_have_it() is not None
    assert cluster.copies() == 1


def start(cluster: DirectoryCluster, name: str) -> None:
    """Start a node that knows no peers. It claims the zip immediately, and discovers the others within 0.5 s."""
    cluster.network.restart(name)
    cluster.want([name])
    for step in range(1, 6):
        cluster.network.at(cluster.network.now + 0.1 * step, lambda step=step: meet(cluster, name, step))  # type: ignore[misc]


def meet(cluster: DirectoryCluster, name: str, step: int) -> None:
    known = frozenset(cluster.up()[: step * 4]) | {name}
    cluster.network.touch(name, lambda _, now: cluster[name].see(known, now=now))


def test_an_incapable_node_fetches_only_for_itself() -> None:
    cluster = DirectoryCluster(5)
    for member in cluster.members:
        member.ability = CANNOT_VERIFY
    burst(cluster)
    assert cluster.run_until_all_have_it() is not None
    assert cluster.copies() == 5
    assert cluster.fetchers() == []


def test_an_incapable_node_waits_for_a_capable_one() -> None:
    cluster = DirectoryCluster(5)
    for member in cluster.members[1:]:
        member.ability = CANNOT_VERIFY
    cluster.want([0])
    cluster.network.run(1)
    cluster.want(range(1, 5))
    assert cluster.run_until_all_have_it() is not None
    assert cluster.copies() == 1


def test_a_home_that_slept_grants_no_second_lease_after_a_renewal() -> None:
    cluster = DirectoryCluster(8)
    cluster.upstream_duration = 60
    home = cluster.homes()[0]
    others = [name for name in cluster.up() if name != home]
    cluster.want(others[:3])
    cluster.network.run(1)
    cluster.network.sleep(home, 600)
    cluster.network.run(603)
    cluster.want(others[3:], OTHER)
    assert cluster.copies() <= 3


def test_a_fetcher_that_slept_has_lost_its_lease() -> None:
    cluster = DirectoryCluster(8)
    cluster.upstream_duration = 30
    burst(cluster)
    cluster.network.run(2)
    (fetcher,) = cluster.fetchers()
    cluster.network.sleep(fetcher, 12)
    cluster.network.run(13)
    assert fetcher not in cluster.fetchers()
    assert len(cluster.fetchers()) == 1
    assert cluster.run_until_all_have_it(within=120) is not None


@pytest.mark.parametrize("jump", [-3600.0, 3600.0])
def test_clock_jump_does_not_prevent_the_download(jump: float) -> None:
    cluster = DirectoryCluster(8)
    burst(cluster)
    cluster.network.run(1)
    for number in (0, 3):
        cluster.network.jump_clock(cluster.members[number].id, jump)
    assert cluster.run_until_all_have_it(within=4000) is not None


def test_the_same_seed_gives_the_same_history() -> None:
    def digest() -> str:
        cluster = DirectoryCluster(6, seed=9, conditions=DelayedLinks())
        burst(cluster)
        cluster.network.run(10)
        return cluster.network.trace.digest()

    assert digest() == digest()
