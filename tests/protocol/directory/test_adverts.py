"""Adverts: homes learn what a provider holds, whatever messages get lost."""

from __future__ import annotations

from itertools import pairwise
from random import Random
from typing import TYPE_CHECKING

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from p2pmods.errors import MalformedData
from p2pmods.protocol.directory.adverts import Advertiser
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.messages import MAX_DELTAS, Advert
from p2pmods.protocol.directory.providers import ProviderRecords
from p2pmods.protocol.directory.rendezvous import Rendezvous, View
from tests.protocol.directory.parts import ANN, BOB, MEMBERS, holding

if TYPE_CHECKING:
    from p2pmods.protocol.directory.actions import Ask

HOMES = [one.id for one in MEMBERS[:5]]


class Town:
    """One provider, ann, and the homes that she advertises to; time passes in steps."""

    def __init__(self, directors: list[str], limits: DirectoryLimits | None = None) -> None:
        self.view = Rendezvous(directors)
        self.ann = Advertiser(b"session1", ANN.record, self.view, limits)
        self.homes = {home: ProviderRecords(Random(1), limits) for home in HOMES}
        self.now = 0.0
        self.sent: list[Ask] = []

    def step(self, seconds: float = 0.2, *, lose: str = "") -> None:
        """Send what is due, and lose the "question" or the "answer" if `lose` says so."""
        self.now += seconds
        for ask in self.ann.due(now=self.now):
            self.sent.append(ask)
            answer = None
            if lose != "question":
                answer = self.homes[ask.node].intake.receive(ANN.id, ask.message, now=self.now)
            if answer is None or lose == "answer":
                self.ann.unanswered(ask.ask, now=self.now)
            else:
                self.ann.answered(ask.ask, answer, now=self.now)

    def settle(self) -> None:
        for _ in range(400):
            if self.ann.next_timer() == float("inf"):
                return
            self.step(max(self.ann.next_timer() - self.now, 0.01))
        raise AssertionError("never told")

    def keys_at(self, home: str) -> set[bytes]:
        return {
            n for n in (holding(i).key for i in range(2000)) if self.homes[home].table.holders(n, 1, now=self.now)
        }

    def keys_for(self, home: str, held: list[int]) -> set[bytes]:
        return {holding(n).key for n in held if home in self.view.homes(holding(n).key)}


def test_every_home_learns_its_keys_and_no_others() -> None:
    town = Town(HOMES)
    for number in range(50):
        town.ann.hold(holding(number))
    town.settle()
    for home in HOMES:
        assert town.keys_at(home) == town.keys_for(home, list(range(50)))


def test_a_withdrawn_key_is_withdrawn_at_all_homes() -> None:
    town = Town(HOMES)
    town.ann.hold(holding(1))
    town.settle()
    town.ann.withdraw(holding(1).key)
    town.ann.withdraw(holding(2).key)
    town.settle()
    assert all(town.keys_at(home) == set() for home in HOMES)


def test_a_holding_is_advertised_only_once() -> None:
    town = Town(HOMES)
    town.ann.hold(holding(1))
    town.settle()
    town.sent.clear()
    town.ann.hold(holding(1))
    town.settle()
    assert town.sent == []


def test_a_lost_advert_is_sent_again() -> None:
    town = Town(HOMES[:1])
    town.ann.hold(holding(1))
    town.step(lose="question")
    assert town.keys_at(HOMES[0]) == set()
    town.settle()
    assert town.keys_at(HOMES[0]) == {holding(1).key}


def test_a_lost_answer_does_no_harm() -> None:
    town = Town(HOMES[:1])
    town.ann.hold(holding(1))
    town.settle()
    town.ann.hold(holding(2))
    town.step(1, lose="answer")
    town.ann.hold(holding(3))
    town.settle()
    assert town.keys_at(HOMES[0]) == {holding(n).key for n in (1, 2, 3)}
    assert [ask.message.begins for ask in town.sent] == [True, False, False, False]


def test_a_home_that_forgot_gets_the_whole_list() -> None:
    town = Town(HOMES[:1])
    for number in range(5):
        town.ann.hold(holding(number))
    town.settle()
    town.homes[HOMES[0]].clear()
    town.ann.hold(holding(5))
    town.ann.withdraw(holding(0).key)
    town.settle()
    assert town.keys_at(HOMES[0]) == {holding(n).key for n in range(1, 6)}


def test_a_new_session_replaces_what_the_old_one_held() -> None:
    town = Town(HOMES[:1])
    town.ann.hold(holding(1))
    town.settle()
    town.ann = Advertiser(b"session2", ANN.record, town.view)
    town.ann.hold(holding(2))
    town.settle()
    assert town.keys_at(HOMES[0]) == {holding(2).key}


def test_a_change_of_directors_sends_only_keys_whose_homes_changed() -> None:
    town = Town(HOMES[:4])
    held = list(range(200))
    for number in held:
        town.ann.hold(holding(number))
    town.settle()
    before = {n: town.view.homes(holding(n).key) for n in held}
    town.sent.clear()
    town.view.see(View(frozenset(HOMES)))
    town.ann.directors_changed()
    town.settle()
    changed = {holding(n).key for n in held if town.view.homes(holding(n).key) != before[n]}
    told = {one.key for ask in town.sent for one in ask.message.added}
    untold = {key for ask in town.sent for key in ask.message.removed}
    assert told == untold == changed
    assert 0 < len(changed) < len(held)
    for home in HOMES:
        assert town.keys_at(home) == town.keys_for(home, held)


def test_a_former_director_gets_no_adverts() -> None:
    town = Town(HOMES[:1])
    town.ann.hold(holding(1))
    town.view.see(View(frozenset([])))
    town.ann.directors_changed()
    town.settle()
    assert town.sent == []


def test_a_long_list_goes_in_batches_at_a_limited_rate() -> None:
    town = Town(HOMES[:1])
    for number in range(3 * MAX_DELTAS + 1):
        town.ann.hold(holding(number))
    for _ in range(10):
        town.step(0.01)
    assert len(town.sent) == 1  # the next one after a tenth of a second
    town.settle()
    assert [len(ask.message.added) for ask in town.sent] == [MAX_DELTAS] * 3 + [1]


def test_a_home_gets_no_more_keys_than_it_keeps_per_node() -> None:
    town = Town(HOMES[:1], DirectoryLimits(keys_of_peer=5))
    for number in range(9):
        town.ann.hold(holding(number))
    town.settle()
    assert sum(len(ask.message.added) for ask in town.sent) == 5
    town.ann.withdraw(holding(0).key)
    town.ann.withdraw(holding(8).key)
    town.ann.hold(holding(9))
    town.settle()
    assert town.keys_at(HOMES[0]) == {holding(number).key for number in (1, 2, 3, 4, 9)}
    town.homes[HOMES[0]].clear()
    town.ann.withdraw(holding(9).key)
    town.settle()
    assert town.keys_at(HOMES[0]) == {holding(number).key for number in (1, 2, 3, 4, 5)}


def test_the_rate_limit_is_shared_by_all_homes() -> None:
    town = Town([one.id for one in MEMBERS])
    for number in range(200):
        town.ann.hold(holding(number))
    town.homes = {one.id: ProviderRecords(Random(1)) for one in MEMBERS}
    town.step(0.0)
    assert len(town.sent) <= 8
    town.sent.clear()
    for number in range(200):
        town.ann.withdraw(holding(number).key)
        town.ann.hold(holding(number + 200))
    for _ in range(20):
        town.step(0.05)
    assert len(town.sent) <= 8 + 20


def test_retries_to_a_silent_home_back_off() -> None:
    town = Town(HOMES[:1])
    town.ann.hold(holding(1))
    times = []
    for _ in range(12):
        town.now = max(town.ann.next_timer(), town.now)
        times.append(town.now)
        for ask in town.ann.due(now=town.now):
            town.ann.unanswered(ask.ask, now=town.now)
    gaps = [b - a for a, b in pairwise(times)]
    assert gaps[:4] == [1, 2, 4, 8]
    assert gaps[-1] == 60


def advert(sequence: int, number: int, *, session: bytes = b"session1", begins: bool = False) -> Advert:
    return Advert(session, sequence, begins, ANN.record, (holding(number),), ())


def test_a_gap_makes_the_home_ask_for_a_new_log() -> None:
    intake = ProviderRecords(Random(1)).intake
    assert intake.receive(ANN.id, advert(0, 0), now=0).wanted is None
    assert intake.receive(ANN.id, advert(7, 0, begins=True), now=0).wanted == 8
    assert intake.receive(ANN.id, advert(8, 1), now=0).wanted == 9
    assert intake.receive(ANN.id, advert(10, 2), now=0).wanted is None
    assert intake.receive(ANN.id, advert(9, 2), now=0).wanted is None  # it was told to begin again
    assert intake.receive(ANN.id, advert(0, 2, session=b"session2"), now=0).wanted is None


def test_a_repeated_advert_is_applied_once() -> None:
    held = ProviderRecords(Random(1))
    held.intake.receive(ANN.id, advert(0, 0, begins=True), now=0)
    for _ in range(2):
        assert held.intake.receive(ANN.id, advert(1, 1), now=5).wanted == 2
    assert held.table.holders(holding(1).key, 1, now=9)[0].age == 4


def test_an_advert_with_another_nodes_record_is_refused() -> None:
    held = ProviderRecords(Random(1))
    with pytest.raises(MalformedData):
        held.intake.receive(BOB.id, advert(0, 0, begins=True), now=0)
    assert not held.table._nodes


def test_the_logs_are_bounded_and_the_silent_provider_is_forgotten() -> None:
    held = ProviderRecords(Random(1), DirectoryLimits(nodes=2))
    for one in MEMBERS[:3]:
        held.intake.receive(one.id, Advert(bytes(8), 0, True, one.record, (holding(1),), ()), now=0)
    assert {h.node for h in held.table.holders(holding(1).key, 9, now=0)} == {one.id for one in MEMBERS[1:3]}


@settings(deadline=None)
@given(
    st.lists(
        st.tuples(
            st.sampled_from(["hold", "withdraw", "views", "lose question", "lose answer", "forget", "step"]),
            st.integers(0, 7),
        ),
        max_size=40,
    )
)
def test_homes_converge_on_what_is_held(history: list[tuple[str, int]]) -> None:
    town, held = Town(HOMES[:3]), set[int]()
    for what, number in history:
        if what == "hold":
            town.ann.hold(holding(number))
            held.add(number)
        elif what == "withdraw":
            town.ann.withdraw(holding(number).key)
            held.discard(number)
        elif what == "views":
            town.view.see(View(frozenset(HOMES[: number % 5 + 1])))
            town.ann.directors_changed()
        elif what == "forget":
            town.homes[HOMES[number % 5]].clear()
        else:
            town.step(0.2, lose=what.removeprefix("lose "))
    for number in range(8, 60):  # so that a home that forgot hears of it
        town.ann.hold(holding(number))
    town.settle()
    for home in town.view.directors:
        assert town.keys_at(home) == town.keys_for(home, [*held, *range(8, 60)])


def test_on_back_is_called_for_a_home_that_answers_again() -> None:
    town = Town(HOMES[:1])
    back: list[str] = []
    town.ann.on_back = back.append
    town.ann.hold(holding(1))
    town.settle()
    assert back == []
    town.ann.hold(holding(2))
    town.step(lose="question")
    town.settle()
    assert back == HOMES[:1]
    town.ann.hold(holding(3))
    town.settle()
    assert back == HOMES[:1]


def test_a_change_of_directors_is_handled_in_parts():
    town = Town(HOMES[:4])
    for number in range(2000):
        town.ann.hold(holding(number))
    town.settle()
    town.view.see(View(frozenset(HOMES)))
    town.ann.directors_changed()
    for ask in town.ann.due(now=town.now):
        town.ann.unanswered(ask.ask, now=town.now)
    assert town.ann.next_timer() <= town.now  # there is more to do, at once
    town.settle()
    assert town.keys_at(HOMES[4]) == town.keys_for(HOMES[4], list(range(2000)))


def test_a_home_that_left_and_came_back_gets_everything_again():
    town = Town(HOMES)
    town.ann.hold(holding(1))
    town.settle()
    for directors in (HOMES[1:], HOMES):
        town.view.see(View(frozenset(directors)))
        town.ann.directors_changed()
    town.homes[HOMES[0]] = ProviderRecords(Random(1))
    town.settle()
    assert town.keys_at(HOMES[0]) == town.keys_for(HOMES[0], [1])
