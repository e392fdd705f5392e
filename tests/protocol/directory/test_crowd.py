"""The directory in a crowd: directors speak for their leaves, and homes have claimants take turns."""

from __future__ import annotations

import math
from random import Random

import pytest

from p2pmods.errors import MalformedData
from p2pmods.protocol.directory.actions import Ask, Refuse
from p2pmods.protocol.directory.adverts import Advertiser
from p2pmods.protocol.directory.claim_pacing import OF_GIVER
from p2pmods.protocol.directory.claimant import GoUpstream
from p2pmods.protocol.directory.lease import RENEWED_EVERY
from p2pmods.protocol.directory.leaves import LeafHoldings
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.messages import (
    IN_A_CROWD,
    LARGE,
    MAX_LATER,
    MAX_LEAVES,
    Advert,
    AdvertFor,
    AdvertThrough,
    Grant,
    HeldBy,
    Holder,
    Later,
    Providers,
    Renew,
    Wait,
)
from p2pmods.protocol.directory.providers import ProviderRecords
from p2pmods.protocol.directory.rendezvous import Rendezvous, View, homes
from p2pmods.protocol.wire.codec import decode, encode
from simulations.virtual.directory_cluster import ABLE, member
from tests.protocol.directory.parts import (
    ANN,
    FIRST,
    KEY,
    RANKED,
    SECOND,
    a_claim,
    changed,
    holding,
    holding_of,
    home_of,
    of,
    replies,
)
from tests.protocol.directory.test_claimant import LIMITS, Ann

DIRECTORS = [member(number).id for number in range(10, 16)]
LEAVES = [member(number) for number in range(100, 200)]
CROWDED = changed(ABLE, flags=ABLE.flags | IN_A_CROWD)


class Node:
    def __init__(self, one, limits):
        self.id, self.view, self.providers = one.id, Rendezvous(), ProviderRecords(Random(1), limits)
        self.advertiser = Advertiser(b"session1", one.record, self.view, limits)
        self.leaves = LeafHoldings(self.advertiser, self.providers.book, Random(1), limits)


class Hall:
    """Six directors, of which `older` ones know only Advert; and leaves."""

    def __init__(self, older=(), **limits):
        self.limits, self.older, self.now, self.sent = DirectoryLimits(**limits), frozenset(older), 0.0, []
        self.nodes = {}
        for number in range(10, 16):
            self.see(self.add(member(number)), None)

    def add(self, one):
        self.nodes[one.id] = Node(one, self.limits)
        return self.nodes[one.id]

    def see(self, node, through):
        node.view.see(View(frozenset(DIRECTORS), self.older, is_crowded=True, through=through))
        node.advertiser.directors_changed()

    def leaf(self, one, *numbers, through=tuple(DIRECTORS[:3])):
        node = self.add(one)
        self.see(node, through)
        for number in numbers:
            node.advertiser.hold(holding(number))
        return node

    def settle(self):
        while (due := min(node.advertiser.next_timer() for node in self.nodes.values())) < math.inf:
            self.now = max(self.now + 0.01, due)
            for node in self.nodes.values():
                for ask in node.advertiser.due(now=self.now):
                    to, advert = self.nodes[ask.node], decode(encode(ask.message))
                    assert type(advert) is Advert or to.id not in self.older
                    self.sent.append((node.id, to.id))
                    take = to.leaves.receive if isinstance(advert, AdvertThrough) else to.providers.intake.receive
                    node.advertiser.answered(ask.ask, take(node.id, advert, now=self.now), now=self.now)

    def named(self, number):
        """Whom all homes of the key name."""
        self.settle()
        key = holding(number).key
        tables = [self.nodes[home].providers.table for home in homes(key, DIRECTORS)]
        [found] = {frozenset(one.node for one in table.holders(key, None, now=self.now)) for table in tables}
        return found


def test_a_leaf_tells_two_directors_and_all_homes_know():
    hall = Hall()
    leo = hall.leaf(LEAVES[0], *range(600))
    assert all(hall.named(number) == {leo.id} for number in range(0, 600, 7))
    assert {to for sender, to in hall.sent if sender == leo.id} == set(DIRECTORS[:2])
    home = hall.nodes[homes(holding(0).key, DIRECTORS)[0]]
    assert home.providers.book.record_of(leo.id) == LEAVES[0].record
    leo.advertiser.withdraw(holding(0).key)
    assert hall.named(0) == set()


def test_another_leaf_is_named_when_one_goes():
    hall = Hall()
    both = {hall.leaf(one, 1).id for one in LEAVES[:2]}
    [first] = hall.named(1)
    for director in DIRECTORS:
        hall.nodes[director].leaves.forget(first, now=hall.now)
    assert hall.named(1) == both - {first}


def test_a_director_names_itself_while_it_holds_it():
    hall = Hall()
    leo, director = hall.leaf(LEAVES[0], 1, through=(DIRECTORS[0],)), hall.nodes[DIRECTORS[0]]
    director.advertiser.hold(holding(1))
    assert hall.named(1) == {director.id}
    director.advertiser.withdraw(holding(1).key)
    assert hall.named(1) == {leo.id}


def test_a_leaf_that_was_forgotten_tells_all_again_over_its_new_link():
    hall = Hall()
    leo = hall.leaf(LEAVES[0], 1, through=(DIRECTORS[0],))
    hall.settle()
    hall.nodes[DIRECTORS[0]].leaves.forget(leo.id, now=hall.now)
    assert hall.named(1) == set()
    leo.advertiser.linked(DIRECTORS[0])
    assert hall.named(1) == {leo.id}


def test_a_leaf_tells_its_new_director_and_a_node_that_becomes_a_leaf_tells_its_first():
    hall = Hall()
    leo = hall.leaf(LEAVES[0], 1, through=None)
    for director in DIRECTORS[:2]:
        hall.see(leo, (director,))
        hall.settle()
        assert len(hall.nodes[director].leaves) == 1


def test_older_homes_are_told_by_the_leaf_itself():
    hall = Hall(older=DIRECTORS[3:5])
    leo = hall.leaf(LEAVES[0], *range(30))
    assert all(hall.named(number) == {leo.id} for number in range(30))


def test_many_leaves_fit_into_adverts():
    hall = Hall()
    assert len(LEAVES) > 2 * MAX_LEAVES
    for number, one in enumerate(LEAVES):
        hall.leaf(one, *range(4 * number, 4 * number + 4), through=(DIRECTORS[0],))
    assert all(hall.named(4 * number) == {one.id} for number, one in enumerate(LEAVES))


def test_a_director_keeps_only_so_much_of_one_leaf_and_of_all():
    hall = Hall(keys_of_leaf=10, keys_of_leaves=25)
    director = hall.nodes[DIRECTORS[0]]
    for number, (one, kept) in enumerate(zip(LEAVES, (10, 20, 25), strict=False)):
        added = tuple(holding(100 * number + more) for more in range(50))
        director.leaves.receive(one.id, AdvertThrough(bytes(8), 0, True, one.record, added, ()), now=0)
        assert len(director.leaves) == kept


def test_a_director_cannot_take_back_what_another_said_of_a_leaf():
    home, held = ProviderRecords(Random(1)), (HeldBy(LEAVES[0].record, (holding_of(KEY),)),)
    for director in (FIRST, SECOND):
        home.intake.receive(director.id, AdvertFor(bytes(8), 0, True, director.record, (), (), held), now=0)
    home.intake.receive(SECOND.id, Advert(bytes(8), 1, False, SECOND.record, (), (KEY,)), now=0)
    assert [one.node for one in home.table.holders(KEY, None, now=0)] == [LEAVES[0].id]


def test_a_leaf_that_has_signed_no_record_is_not_named():
    home, forged = ProviderRecords(Random(1)), LEAVES[0].record[:-1] + b"?"
    advert = AdvertFor(bytes(8), 0, True, FIRST.record, (), (), (HeldBy(forged, (holding_of(KEY),)),))
    with pytest.raises(MalformedData):
        home.intake.receive(FIRST.id, advert, now=0)
    assert not len(home.table)


def answers(home, claimants, now, ability=CROWDED):
    return [replies(home.claim(1, one.id, a_claim(one, ability), now=now))[1] for one in claimants]


def kinds(found):
    return [type(answer) for answer in found]


def test_few_are_sent_to_a_fetcher_and_the_others_come_back_one_after_the_other():
    home = home_of(FIRST)
    found = answers(home, LEAVES, 0)
    assert kinds(found) == [Grant, *[Wait] * OF_GIVER, *[Later] * (len(LEAVES) - 1 - OF_GIVER)]
    delays = [answer.delay for answer in of(Later, found)]
    assert delays == sorted(set(delays))
    assert kinds(answers(home, LEAVES[-1:], 2)) == [Later]  # the first are still with it
    home.renew(LEAVES[0].id, Renew(KEY, found[0].terms, LARGE, False, LEAVES[0].record), now=2)
    assert kinds(answers(home, LEAVES[-1:], 3)) == [Wait]  # pieces are passed on


def test_the_more_have_it_the_more_are_sent():
    home = home_of(FIRST)
    for second, one in enumerate(LEAVES[:3], 1):
        home._providers.table.add(one.id, holding_of(KEY), now=second)
        assert kinds(answers(home, LEAVES[3:], second)).count(Providers) == second * OF_GIVER


def test_nobody_is_put_off_for_long_however_many_ask():
    home = home_of(FIRST)
    assert answers(home, LEAVES * 110, 0)[-1] == Later(MAX_LATER)


def test_who_knows_no_crowd_is_never_put_off():
    assert Later not in kinds(answers(home_of(FIRST), LEAVES, 0, ABLE))


@pytest.mark.parametrize(("director", "decides"), [(SECOND, True), (RANKED[3], False)])
def test_only_a_home_stands_in_for_a_silent_one(director, decides):
    home = home_of(director, RANKED[:4])
    [passed] = home.claim(1, ANN.id, a_claim(ANN, CROWDED), now=0)
    assert bool(of(Refuse, home.answered(passed.ask, None, now=1))) is not decides


@pytest.mark.parametrize(("urgent", "answer"), [(False, Providers), (True, Grant)])
def test_a_home_that_was_slow_to_answer_is_still_named_as_a_provider(urgent, answer):
    home = home_of(SECOND)
    home._providers.table.add(FIRST.id, holding_of(KEY), now=0)
    claim = changed(a_claim(ANN, CROWDED), avoid=(FIRST.id,), urgent=urgent)
    assert type(replies(home.claim(1, ANN.id, claim, now=0))[1]) is answer


def test_who_is_put_off_still_complains_about_its_providers():
    ann = Ann()
    ann.answer(Providers((Holder(LEAVES[0].id, bytes(32), 1, 0),), ()))
    ann.lose()
    for _ in range(3):
        ann.answer(Later(3000))
        ann.wait(3.1)
        assert (ann.asked.message.urgent, LEAVES[0].id in ann.asked.message.avoid) == (True, True)


def test_when_all_three_homes_are_silent_the_fourth_is_asked_before_the_upstream():
    """After a partition it may know sooner that they are gone."""
    ann = Ann(RANKED[:3] + RANKED[4:])
    ann.view.see(View(ann.view.directors, is_crowded=True))
    for _ in range(3):
        ann.silence()
    assert ann.asked.node == RANKED[4].id
    assert of(GoUpstream, ann.silence())


def test_a_claimant_asks_again_at_its_turn_and_then_the_next_home():
    ann = Ann()
    ann.answer(Later(3000))
    assert not of(Ask, ann.wait(2.9))
    for home in (FIRST, SECOND):
        ann.wait(0.2)
        assert ann.asked.node == home.id
        ann.answer(Later(3000))
        ann.wait(2.9)


def test_homes_that_always_say_later_cost_a_claim_its_deadline_and_no_more():
    ann = Ann()
    while not of(GoUpstream, ann.did):
        ann.answer(Later(MAX_LATER))
        ann.wait(ann.claim.next_timer(now=ann.now) - ann.now)
    assert ann.now == pytest.approx(10 + LIMITS.claim)


def test_who_was_put_off_does_not_go_upstream_for_lost_questions():
    ann = Ann()
    ann.view.see(View(ann.view.directors, is_crowded=True))
    ann.answer(Later(250))
    assert not of(GoUpstream, ann.wait(60))


@pytest.mark.parametrize(("is_crowded", "gives_up_after"), [(False, 30), (True, LIMITS.claim)])
def test_busy_providers_send_nobody_of_a_crowd_upstream_before_the_deadline(is_crowded, gives_up_after):
    ann = Ann()
    ann.view.see(View(ann.view.directors, is_crowded=is_crowded))
    while not of(GoUpstream, ann.did):
        ann.answer(Providers((Holder(LEAVES[0].id, bytes(32), 1, 0),), ()))
        ann.wait(0.5)
    assert ann.now - 10 <= gives_up_after + 0.5
    assert (ann.now - 10 >= LIMITS.claim) is is_crowded


@pytest.mark.parametrize(("before", "answer"), [(RANKED[1:], Later), (RANKED[:2], Grant)])
def test_a_new_home_grants_nothing_before_it_can_have_heard_of_providers(before, answer):
    home = home_of(FIRST)
    home.directors_changed(frozenset(one.id for one in before), now=0)
    assert kinds(answers(home, [ANN], 1)) == [answer]
    assert kinds(answers(home, [ANN], 2 * RENEWED_EVERY)) == [Grant]


def test_the_more_wait_for_a_large_zip_the_more_are_sent():
    home = home_of(FIRST)
    grant = answers(home, LEAVES, 0)[0]
    home.renew(LEAVES[0].id, Renew(KEY, grant.terms, LARGE, False, LEAVES[0].record), now=2)
    assert kinds(answers(home, LEAVES[1 + OF_GIVER :], 3)).count(Wait) >= OF_GIVER**2
