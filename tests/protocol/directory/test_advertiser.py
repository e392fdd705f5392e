"""Tests that homes learn which files a provider has, even when messages are lost."""

from __future__ import annotations

from itertools import pairwise
from random import Random
from typing import TYPE_CHECKING

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.directory.advertiser import Advertiser
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.messages import MAX_DELTAS, Advert
from p2pmods.protocol.directory.providers import ProviderRecords
from p2pmods.protocol.directory.rendezvous import Rendezvous, View
from tests.protocol.directory.parts import ANN, BOB, MEMBERS, holding

if TYPE_CHECKING:
    from p2pmods.protocol.directory.actions import Ask

HOMES = [node.id for node in MEMBERS[:5]]
KEYS = [holding(number).key for number in range(2000)]


class AdvertNetwork:
    """One provider, Ann, and the homes that she advertises to. Time advances in steps."""

    def __init__(self, directors: list[str], limits: DirectoryLimits | None = None) -> None:
        limits = limits or DirectoryLimits()
        self.view = Rendezvous(directors)
        self.ann = Advertiser(b"session1", ANN.record, self.view, limits)
        self.homes = {home: ProviderRecords(Random(1), limits) for home in HOMES}
        self.now = 0.0
        self.sent: list[Ask] = []

    def step(self, seconds: float = 0.2, *, lose: str = "") -> None:
        """Send the adverts that are due. `lose` may be "request" or "response", to drop the requests or responses."""
        self.now += seconds
        for ask in self.ann.due(now=self.now):
            self.sent.append(ask)
            answer = None
            if lose != "request":
                answer = self.homes[ask.node].receiver.receive(ANN.id, ask.message, now=self.now)
            if answer is None or lose == "response":
                self.ann.unanswered(ask.ask_id, now=self.now)
            else:
                self.ann.answered(ask.ask_id, answer, now=self.now)

    def run_until_idle(self) -> None:
        for _ in range(400):
            if self.ann.next_timer() == float("inf"):
                return
            self.step(max(self.ann.next_timer() - self.now, 0.01))
        raise AssertionError("the advertiser never became idle")

    def keys_at(self, home: str, count: int = len(KEYS)) -> set[bytes]:
        """Return those of the first `count` keys for which the home knows a provider."""
        table = self.homes[home].table
        return {key for key in KEYS[:count] if table.holders(key, 1, now=self.now)}

    def keys_for(self, home: str, held: list[int]) -> set[bytes]:
        return {holding(n).key for n in held if home in self.view.homes(holding(n).key)}


def test_each_home_learns_only_its_own_keys() -> None:
    network = AdvertNetwork(HOMES)
    for number in range(50):
        network.ann.advertise(holding(number))
    network.run_until_idle()
    for home in HOMES:
        assert network.keys_at(home) == network.keys_for(home, list(range(50)))


def test_unadvertised_key_is_removed_from_all_homes() -> None:
    network = AdvertNetwork(HOMES)
    network.ann.advertise(holding(1))
    network.run_until_idle()
    network.ann.unadvertise(holding(1).key)
    network.ann.unadvertise(holding(2).key)
    network.run_until_idle()
    assert all(network.keys_at(home) == set() for home in HOMES)


def test_unchanged_file_is_advertised_only_once() -> None:
    network = AdvertNetwork(HOMES)
    network.ann.advertise(holding(1))
    network.run_until_idle()
    network.sent.clear()
    network.ann.advertise(holding(1))
    network.run_until_idle()
    assert network.sent == []


def test_lost_advert_is_retransmitted() -> None:
    network = AdvertNetwork(HOMES[:1])
    network.ann.advertise(holding(1))
    network.step(lose="request")
    assert network.keys_at(HOMES[0]) == set()
    network.run_until_idle()
    assert network.keys_at(HOMES[0]) == {holding(1).key}


def test_lost_ack_does_not_restart_the_log() -> None:
    network = AdvertNetwork(HOMES[:1])
    network.ann.advertise(holding(1))
    network.run_until_idle()
    network.ann.advertise(holding(2))
    network.step(1, lose="response")
    network.ann.advertise(holding(3))
    network.run_until_idle()
    assert network.keys_at(HOMES[0]) == {holding(n).key for n in (1, 2, 3)}
    assert [ask.message.starts_log for ask in network.sent] == [True, False, False, False]


def test_home_that_lost_its_state_gets_the_full_list() -> None:
    network = AdvertNetwork(HOMES[:1])
    for number in range(5):
        network.ann.advertise(holding(number))
    network.run_until_idle()
    network.homes[HOMES[0]].clear()
    network.ann.advertise(holding(5))
    network.ann.unadvertise(holding(0).key)
    network.run_until_idle()
    assert network.keys_at(HOMES[0]) == {holding(n).key for n in range(1, 6)}


def test_new_session_replaces_the_entries_of_the_old_one() -> None:
    network = AdvertNetwork(HOMES[:1])
    network.ann.advertise(holding(1))
    network.run_until_idle()
    network.ann = Advertiser(b"session2", ANN.record, network.view, limits=DirectoryLimits())
    network.ann.advertise(holding(2))
    network.run_until_idle()
    assert network.keys_at(HOMES[0]) == {holding(2).key}


def test_director_change_readvertises_only_keys_whose_homes_changed() -> None:
    network = AdvertNetwork(HOMES[:4])
    held = list(range(200))
    for number in held:
        network.ann.advertise(holding(number))
    network.run_until_idle()
    before = {n: network.view.homes(holding(n).key) for n in held}
    network.sent.clear()
    network.view.set_view(View(frozenset(HOMES)))
    network.ann.directors_changed()
    network.run_until_idle()
    changed = {holding(n).key for n in held if network.view.homes(holding(n).key) != before[n]}
    added = {entry.key for ask in network.sent for entry in ask.message.added}
    removed = {key for ask in network.sent for key in ask.message.removed}
    assert added == removed == changed
    assert 0 < len(changed) < len(held)
    for home in HOMES:
        assert network.keys_at(home) == network.keys_for(home, held)


def test_a_former_director_gets_no_adverts() -> None:
    network = AdvertNetwork(HOMES[:1])
    network.ann.advertise(holding(1))
    network.view.set_view(View(frozenset([])))
    network.ann.directors_changed()
    network.run_until_idle()
    assert network.sent == []


def test_long_list_is_sent_in_rate_limited_batches() -> None:
    network = AdvertNetwork(HOMES[:1])
    for number in range(3 * MAX_DELTAS + 1):
        network.ann.advertise(holding(number))
    for _ in range(10):
        network.step(0.01)
    assert len(network.sent) == 1  # the next follows after 0.1 s
    network.run_until_idle()
    assert [len(ask.message.added) for ask in network.sent] == [MAX_DELTAS] * 3 + [1]


def test_provider_respects_the_key_limit_of_a_home() -> None:
    network = AdvertNetwork(HOMES[:1], DirectoryLimits(max_keys_per_peer=5))
    for number in range(9):
        network.ann.advertise(holding(number))
    network.run_until_idle()
    assert sum(len(ask.message.added) for ask in network.sent) == 5
    network.ann.unadvertise(holding(0).key)
    network.ann.unadvertise(holding(8).key)
    network.ann.advertise(holding(9))
    network.run_until_idle()
    assert network.keys_at(HOMES[0]) == {holding(number).key for number in (1, 2, 3, 4, 9)}
    network.homes[HOMES[0]].clear()
    network.ann.unadvertise(holding(9).key)
    network.run_until_idle()
    assert network.keys_at(HOMES[0]) == {holding(number).key for number in (1, 2, 3, 4, 5)}


def test_the_rate_limit_is_shared_by_all_homes() -> None:
    network = AdvertNetwork([node.id for node in MEMBERS])
    for number in range(200):
        network.ann.advertise(holding(number))
    network.homes = {node.id: ProviderRecords(Random(1), limits=DirectoryLimits()) for node in MEMBERS}
    network.step(0.0)
    assert len(network.sent) <= 8
    network.sent.clear()
    for number in range(200):
        network.ann.unadvertise(holding(number).key)
        network.ann.advertise(holding(number + 200))
    for _ in range(20):
        network.step(0.05)
    assert len(network.sent) <= 8 + 20


def test_retries_to_an_unresponsive_home_back_off() -> None:
    network = AdvertNetwork(HOMES[:1])
    network.ann.advertise(holding(1))
    times = []
    for _ in range(12):
        network.now = max(network.ann.next_timer(), network.now)
        times.append(network.now)
        for ask in network.ann.due(now=network.now):
            network.ann.unanswered(ask.ask_id, now=network.now)
    gaps = [b - a for a, b in pairwise(times)]
    assert gaps[:4] == [1, 2, 4, 8]
    assert gaps[-1] == 60


def advert(sequence: int, number: int, *, session: bytes = b"session1", starts_log: bool = False) -> Advert:
    return Advert(session, sequence, starts_log, ANN.record, (holding(number),), ())


def test_sequence_gap_makes_the_home_ask_for_a_new_log() -> None:
    receiver = ProviderRecords(Random(1), limits=DirectoryLimits()).receiver
    assert receiver.receive(ANN.id, advert(0, 0), now=0).next_sequence is None
    assert receiver.receive(ANN.id, advert(7, 0, starts_log=True), now=0).next_sequence == 8
    assert receiver.receive(ANN.id, advert(8, 1), now=0).next_sequence == 9
    assert receiver.receive(ANN.id, advert(10, 2), now=0).next_sequence is None
    assert receiver.receive(ANN.id, advert(9, 2), now=0).next_sequence is None  # it was asked to start a new log
    assert receiver.receive(ANN.id, advert(0, 2, session=b"session2"), now=0).next_sequence is None


def test_a_repeated_advert_is_applied_once() -> None:
    records = ProviderRecords(Random(1), limits=DirectoryLimits())
    records.receiver.receive(ANN.id, advert(0, 0, starts_log=True), now=0)
    for _ in range(2):
        assert records.receiver.receive(ANN.id, advert(1, 1), now=5).next_sequence == 2
    assert records.table.holders(holding(1).key, 1, now=9)[0].age == 4


def test_an_advert_with_another_nodes_record_is_refused() -> None:
    records = ProviderRecords(Random(1), limits=DirectoryLimits())
    with pytest.raises(MalformedData):
        records.receiver.receive(BOB.id, advert(0, 0, starts_log=True), now=0)
    assert not records.table._nodes


def test_least_recently_active_provider_is_evicted_at_the_log_limit() -> None:
    records = ProviderRecords(Random(1), DirectoryLimits(max_nodes=2))
    for node in MEMBERS[:3]:
        records.receiver.receive(node.id, Advert(bytes(8), 0, True, node.record, (holding(1),), ()), now=0)
    assert {h.node for h in records.table.holders(holding(1).key, 9, now=0)} == {node.id for node in MEMBERS[1:3]}


@pytest.mark.slow
@settings(deadline=None)
@given(
    st.lists(
        st.tuples(
            st.sampled_from(["hold", "unadvertise", "views", "lose request", "lose response", "forget", "step"]),
            st.integers(0, 7),
        ),
        max_size=40,
    )
)
def test_homes_converge_on_the_advertised_files(history: list[tuple[str, int]]) -> None:
    network, held = AdvertNetwork(HOMES[:3]), set[int]()
    for action, number in history:
        if action == "hold":
            network.ann.advertise(holding(number))
            held.add(number)
        elif action == "unadvertise":
            network.ann.unadvertise(holding(number).key)
            held.discard(number)
        elif action == "views":
            network.view.set_view(View(frozenset(HOMES[: number % 5 + 1])))
            network.ann.directors_changed()
        elif action == "forget":
            network.homes[HOMES[number % 5]].clear()
        else:
            network.step(0.2, lose=action.removeprefix("lose "))
    for number in range(8, 60):  # a new advert makes a home that lost its log notice that
        network.ann.advertise(holding(number))
    network.run_until_idle()
    for home in network.view.directors:
        assert network.keys_at(home, 60) == network.keys_for(home, [*held, *range(8, 60)])


def test_callback_reports_a_home_that_responds_again() -> None:
    network = AdvertNetwork(HOMES[:1])
    recovered: list[str] = []
    network.ann.on_home_recovered = recovered.append
    network.ann.advertise(holding(1))
    network.run_until_idle()
    assert recovered == []
    network.ann.advertise(holding(2))
    network.step(lose="request")
    network.run_until_idle()
    assert recovered == HOMES[:1]
    network.ann.advertise(holding(3))
    network.run_until_idle()
    assert recovered == HOMES[:1]


def test_director_change_is_processed_in_batches():
    network = AdvertNetwork(HOMES[:4])
    for number in range(2000):
        network.ann.advertise(holding(number))
    network.run_until_idle()
    network.view.set_view(View(frozenset(HOMES)))
    network.ann.directors_changed()
    for ask in network.ann.due(now=network.now):
        network.ann.unanswered(ask.ask_id, now=network.now)
    assert network.ann.next_timer() <= network.now  # more work is due immediately
    network.run_until_idle()
    assert network.keys_at(HOMES[4]) == network.keys_for(HOMES[4], list(range(2000)))


def test_home_that_left_and_returned_gets_everything_again():
    network = AdvertNetwork(HOMES)
    network.ann.advertise(holding(1))
    network.run_until_idle()
    for directors in (HOMES[1:], HOMES):
        network.view.set_view(View(frozenset(directors)))
        network.ann.directors_changed()
    network.homes[HOMES[0]] = ProviderRecords(Random(1), limits=DirectoryLimits())
    network.run_until_idle()
    assert network.keys_at(HOMES[0]) == network.keys_for(HOMES[0], [1])
