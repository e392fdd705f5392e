"""Many nodes want the same zip: which of them fetches it, and how often the upstream sends it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

import pytest

from p2pmods.protocol.directory.claimant import ClaimState
from p2pmods.protocol.directory.messages import MAX_DELAY
from p2pmods.protocol.directory.slow_peer import PatienceLimits
from simulations.virtual.conditions import Conditions
from simulations.virtual.directory_cluster import MODULE, UNABLE, VirtualRoom
from simulations.virtual.directory_node import Lie

if TYPE_CHECKING:
    from random import Random

OTHER = "example.com/other@v1.0.0"


@dataclass(frozen=True, slots=True)
class Late(Conditions):
    """One message in twenty is delayed by up to 2 s, and with it those that follow on its link."""

    def link_delay(self, rng: Random) -> float | None:
        return rng.uniform(0.1, 2.0) if rng.random() < 0.05 else rng.uniform(0.0002, 0.002)


def burst(room: VirtualRoom, module: str = MODULE) -> None:
    room.want(room.up(), module)


def lies(room: VirtualRoom, who: tuple[str, ...], lie: Lie) -> None:
    for member in room.members:
        if member.id in who:
            member.lie = lie


def states(room: VirtualRoom) -> set[ClaimState]:
    return {download.claimant.state for download in room.downloads().values()}


# Nobody fails.


@pytest.mark.parametrize("nodes", [2, 3, 8, 40])
def test_of_simultaneous_claimants_one_fetches(nodes: int) -> None:
    room = VirtualRoom(nodes)
    burst(room)
    took = room.run_until_all_have_it()
    assert room.copies() == 1
    assert took is not None
    assert took < room.upstream_takes + 0.5


def test_leaves_are_served_like_directors() -> None:
    room = VirtualRoom(20, directors=4)
    room.want(room.up()[4:])
    assert room.run_until_all_have_it() is not None
    assert room.copies() == 1


def test_a_later_claimant_downloads_from_those_who_have_it() -> None:
    room = VirtualRoom(8)
    room.want([0])
    room.run_until_all_have_it()
    room.network.run(1)
    room.want(range(1, 8))
    took = room.run_until_all_have_it()
    assert took is not None
    assert took < 1
    assert room.copies() == 1


def test_a_single_node_waits_for_nobody() -> None:
    room = VirtualRoom(1)
    burst(room)
    assert room.run_until_all_have_it() == pytest.approx(room.upstream_takes)


def test_a_change_of_homes_forgets_neither_holders_nor_fetchers() -> None:
    room = VirtualRoom(12, directors=3)
    room.upstream_takes = 30
    room.want([5])
    room.want([6], OTHER)
    room.network.run(1)
    room.directors = frozenset(member.id for member in room.members[:12])
    room.tell_all()
    room.network.run(3)
    room.want(range(7, 12))
    room.want(range(7, 12), OTHER)
    assert room.run_until_all_have_it() is not None
    assert room.copies() == 2


@pytest.mark.parametrize("seed", range(10))
def test_late_messages_cause_no_second_copy(seed: int) -> None:
    room = VirtualRoom(20, seed=seed, conditions=Late())
    burst(room)
    assert room.run_until_all_have_it() is not None
    assert room.copies() == 1


@pytest.mark.parametrize("after", [0.05, 0.1, 0.2, 0.3, 0.5])
@pytest.mark.parametrize("nodes", [3, 5, 8])
def test_a_fetcher_that_dies_while_homes_are_asked_is_replaced(nodes: int, after: float) -> None:
    room = VirtualRoom(nodes, conditions=Conditions(least_delay=0.15, most_delay=0.2))
    room.link_breaks_after = 0.05
    room.upstream_takes = 60
    room.want([0])
    room.network.run(1.5)
    fetchers = room.fetchers()
    lies(room, tuple(fetchers), Lie.SENDS_NOTHING)
    room.want(range(1, nodes))
    asking = [room[number] for number in range(1, nodes)]
    assert room.network.run_until(lambda: any(node.is_asking_again for node in asking), within=10) is not None
    room.network.run(after)
    room.kill(fetchers[0])
    assert room.network.run_until(lambda: bool(room.fetchers()), within=2.5) is not None
    assert room.copies() == 2


def test_nodes_that_avoid_different_homes_agree_on_one_fetcher() -> None:
    room = VirtualRoom(12)
    for number, home in enumerate([*room.homes(), *room.homes()]):
        room[number].strikes.strike(home, now=0)
    burst(room)
    assert room.run_until_all_have_it() is not None
    assert room.sent() == 1  # two were granted a lease, and one was stopped before its first byte


def test_claims_of_nodes_that_do_not_know_the_best_home_are_passed_on() -> None:
    room = VirtualRoom(12)
    best = room.homes()[0]
    for name in set(room.up()).difference(room.homes()):
        room.views[name] = room.directors - {best}
    room.tell_all()
    burst(room)
    assert room.run_until_all_have_it() is not None
    assert room.copies() == 1


# Fetchers fail.


def test_a_killed_fetcher_is_replaced_within_seconds() -> None:
    room = VirtualRoom(12)
    burst(room)
    room.network.run(2)
    (fetcher,) = room.fetchers()
    room.kill(fetcher)
    room.network.run(4)
    assert len(room.fetchers()) == 1
    assert room.run_until_all_have_it() is not None
    assert room.copies() == 2


def test_a_fetcher_that_loses_power_is_missed_after_three_seconds() -> None:
    room = VirtualRoom(12)
    room.link_breaks_after = 1000
    burst(room)
    room.network.run(2)
    room.kill(room.fetchers()[0])
    assert room.network.run_until(lambda: bool(room.fetchers()), within=5) is not None
    took = room.run_until_all_have_it()
    assert took is not None
    assert took < room.upstream_takes + 1
    assert room.copies() == 2


def test_a_stalled_fetcher_is_replaced_and_loses_its_lease() -> None:
    room = VirtualRoom(12)
    burst(room)
    room.network.run(2)
    (fetcher,) = room.fetchers()
    room.network.stall(fetcher, 20)
    assert room.network.run_until(lambda: len(room.fetchers()) == 2, within=6) is not None
    room.network.run(20)
    assert room.copies() == 2
    assert states(room) == {ClaimState.ENDED}


def test_a_fetcher_that_renews_and_sends_nothing_is_replaced_by_one() -> None:
    room = VirtualRoom(12)
    room.upstream_takes = 40
    burst(room)
    room.network.run_until(lambda: bool(room.fetchers()), within=1)
    (first,) = room.fetchers()
    lies(room, (first,), Lie.SENDS_NOTHING)
    room.network.run(12)
    assert len([name for name in room.fetchers() if name != first]) == 1
    room.network.run(40)
    assert room.copies() == 2
    assert states(room) == {ClaimState.ENDED}


def test_after_two_failed_fetchers_all_go_alone_at_different_times() -> None:
    room = VirtualRoom(13)
    room.upstream_takes = 30
    room.want([name for name in room.up() if name not in room.homes()])  # the best home sees both failures
    for _ in range(2):
        room.network.run_until(lambda: bool(room.fetchers()), within=10)
        room.network.run(2.5)
        room.kill(room.fetchers()[0])
    room.network.run(12)
    assert room.fetchers() == []
    began = sorted(download.fetch.since for download in room.downloads().values() if download.fetch)
    assert len(began) == 8
    assert 0.3 < began[-1] - began[0] < MAX_DELAY / 1000 + 1


def test_a_killed_fetcher_that_returns_is_served_like_any_node() -> None:
    room = VirtualRoom(6)
    burst(room)
    room.network.run(1)
    (fetcher,) = room.fetchers()
    room.kill(fetcher)
    room.network.run(1)
    room.network.restart(fetcher)
    room.want([fetcher])
    assert room.run_until_all_have_it() is not None
    assert room.copies() == 2


# A fetcher gives nothing before it has all: its mirror wants a password, or is inside the network.


def behind_a_password(nodes: int, *, takes: float) -> VirtualRoom:
    room = VirtualRoom(nodes)
    room.only_whole, room.upstream_takes = True, takes
    burst(room)
    return room


@pytest.mark.parametrize("takes", [20, 280])
@pytest.mark.parametrize("nodes", [2, 8])
def test_who_waits_for_a_whole_zip_fetches_no_second_copy(nodes: int, takes: float) -> None:
    room = behind_a_password(nodes, takes=takes)
    took = room.run_until_all_have_it(within=400)
    assert took is not None
    assert took < takes + 1
    assert room.copies() == 1


@pytest.mark.parametrize("loses_power", [True, False])
def test_a_fetcher_of_a_whole_zip_that_dies_is_replaced_by_one(*, loses_power: bool) -> None:
    room = behind_a_password(8, takes=60)
    room.network.run(30)
    room.link_breaks_after = 1000 if loses_power else 0.3
    room.kill(room.fetchers()[0])
    assert room.network.run_until(lambda: bool(room.fetchers()), within=10) is not None
    assert room.run_until_all_have_it(within=70) is not None
    assert room.copies() == 2


def test_a_fetcher_whose_progress_ends_is_replaced_by_one() -> None:
    room = behind_a_password(8, takes=60)
    room.network.run(30)
    (first,) = room.fetchers()
    room.member(first).download.rate = 0
    assert room.network.run_until(lambda: len(room.fetchers()) == 2, within=25) is not None
    room.network.run(70)
    assert room.copies() == 2


@pytest.mark.parametrize("nodes", [2, 8])
def test_a_fetcher_that_claims_progress_for_ever_holds_nobody_for_ever(nodes: int) -> None:
    room = behind_a_password(nodes, takes=10)
    room.network.run_until(lambda: bool(room.fetchers()), within=1)
    (liar,) = room.fetchers()
    lies(room, (liar,), Lie.PROMISES)
    room.member(liar).download.rate = 0
    honest = [download for name, download in room.downloads().items() if name != liar]
    room.network.run(PatienceLimits().believed + 30)
    assert all(download.got == room.size for download in honest)
    assert sum(download.copies for download in honest) == 1


# Homes fail or lie.


def test_an_undetected_death_of_a_home_costs_a_second() -> None:
    room = VirtualRoom(12)
    room.kill(room.homes()[0])
    burst(room)
    took = room.run_until_all_have_it()
    assert took is not None
    assert took < room.upstream_takes + 1.5
    assert room.copies() == 1


def test_a_lease_outlives_the_home_that_granted_it() -> None:
    room = VirtualRoom(12)
    home = room.homes()[0]
    room.want([name for name in room.up() if name != home][:6])
    room.network.run(1)
    room.kill(home)
    room.want([name for name in room.up() if name not in room.downloads()])
    assert room.run_until_all_have_it() is not None
    assert room.copies() == 1


@pytest.mark.parametrize("lie", [Lie.ALWAYS_WAIT, Lie.DEAF])
def test_a_lying_home_costs_seconds_once(lie: Lie) -> None:
    room = VirtualRoom(12)
    liar = room.homes()[0]
    lies(room, (liar,), lie)
    honest = [name for name in room.up() if name != liar]
    room.want(honest)
    took = room.run_until_all_have_it()
    assert took is not None
    assert took < room.upstream_takes + 5
    assert room.copies() <= 2
    again = next(m for m in (f"a.com/m{n}@v1.0.0" for n in range(1000)) if room.homes(m)[0] == liar)
    room.want(honest, again)
    took = room.run_until_all_have_it(again)
    assert took is not None
    assert took < room.upstream_takes + 1


def test_two_lying_homes_cost_seconds_and_no_build() -> None:
    room = VirtualRoom(12)
    lies(room, room.homes()[:2], Lie.ALWAYS_WAIT)
    room.want([name for name in room.up() if name not in room.homes()])
    took = room.run_until_all_have_it()
    assert took is not None
    assert took < room.upstream_takes + 12


def test_when_all_homes_lie_every_node_fetches_alone() -> None:
    room = VirtualRoom(8)
    lies(room, tuple(room.up()), Lie.ALWAYS_WAIT)
    burst(room)
    assert room.run_until_all_have_it(within=60) is not None


# Partitions.


def test_each_side_of_a_partition_has_one_lease_until_it_heals() -> None:
    room = VirtualRoom(12)
    room.upstream_takes = 40
    names = room.up()
    one, other = set(names[:6]), set(names[6:])
    room.partition(one, other)
    room.network.run(4)
    burst(room)
    room.network.run(8)
    assert sorted(len(side & set(room.fetchers())) for side in (one, other)) == [1, 1]
    room.heal()
    room.network.run(8)
    assert len(room.fetchers()) == 1
    assert room.run_until_all_have_it(within=120) is not None
    assert room.copies() == 2


# Starting, not being able, sleeping.


def test_nodes_that_start_together_agree_on_one_fetcher() -> None:
    room = VirtualRoom(16)
    room.cold = True
    room.views = {member.id: frozenset([member.id]) for member in room.members}
    for number, member in enumerate(room.members):
        room.network.crash(member.id)
        room.network.at(0.02 * number, lambda name=member.id: start(room, name))  # type: ignore[misc]
    room.network.run(0.5)
    assert room.run_until_all_have_it() is not None
    assert room.copies() == 1


def start(room: VirtualRoom, name: str) -> None:
    """It starts without knowing any node, claims the zip at once, and finds the others within half a second."""
    room.network.restart(name)
    room.want([name])
    for step in range(1, 6):
        room.network.at(room.network.now + 0.1 * step, lambda step=step: meet(room, name, step))  # type: ignore[misc]


def meet(room: VirtualRoom, name: str, step: int) -> None:
    known = frozenset(room.up()[: step * 4]) | {name}
    room.network.touch(name, lambda _, now: room[name].see(known, now=now))


def test_an_incapable_node_fetches_only_for_itself() -> None:
    room = VirtualRoom(5)
    for member in room.members:
        member.ability = UNABLE
    burst(room)
    assert room.run_until_all_have_it() is not None
    assert room.copies() == 5
    assert room.fetchers() == []


def test_an_incapable_node_waits_for_a_capable_one() -> None:
    room = VirtualRoom(5)
    for member in room.members[1:]:
        member.ability = UNABLE
    room.want([0])
    room.network.run(1)
    room.want(range(1, 5))
    assert room.run_until_all_have_it() is not None
    assert room.copies() == 1


def test_a_home_that_slept_grants_no_second_lease_after_a_renewal() -> None:
    room = VirtualRoom(8)
    room.upstream_takes = 60
    home = room.homes()[0]
    others = [name for name in room.up() if name != home]
    room.want(others[:3])
    room.network.run(1)
    room.network.sleep(home, 600)
    room.network.run(603)
    room.want(others[3:], OTHER)
    assert room.copies() <= 3


def test_a_fetcher_that_slept_has_lost_its_lease() -> None:
    room = VirtualRoom(8)
    room.upstream_takes = 30
    burst(room)
    room.network.run(2)
    (fetcher,) = room.fetchers()
    room.network.sleep(fetcher, 12)
    room.network.run(13)
    assert fetcher not in room.fetchers()
    assert len(room.fetchers()) == 1
    assert room.run_until_all_have_it(within=120) is not None


@pytest.mark.parametrize("jump", [-3600.0, 3600.0])
def test_a_clock_that_jumps_ends_no_build(jump: float) -> None:
    room = VirtualRoom(8)
    burst(room)
    room.network.run(1)
    for number in (0, 3):
        room.network.jump_clock(room.members[number].id, jump)
    assert room.run_until_all_have_it(within=4000) is not None


def test_the_same_seed_gives_the_same_history() -> None:
    def digest() -> str:
        room = VirtualRoom(6, seed=9, conditions=Late())
        burst(room)
        room.network.run(10)
        return room.network.trace.digest()

    assert digest() == digest()
