"""Tests of the directory in crowd mode, where directors advertise for their leaves and homes pace claimants."""

from __future__ import annotations

import math
from random import Random

import pytest

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.directory.actions import Ask, Refuse
from p2pmods.protocol.directory.advertiser import Advertiser
from p2pmods.protocol.directory.claim_pacing import CLAIMANTS_PER_PROVIDER
from p2pmods.protocol.directory.claimant import GoUpstream
from p2pmods.protocol.directory.leaf_index import LeafIndex
from p2pmods.protocol.directory.lease import RENEW_INTERVAL
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.messages import (
    CROWD_MODE,
    MAX_LEAVES,
    MAX_RETRY_AFTER,
    PIECE_THRESHOLD,
    Advert,
    DirectorAdvert,
    Grant,
    LeafAdvert,
    LeafFiles,
    Provider,
    Providers,
    Renew,
    RetryAfter,
    Wait,
)
from p2pmods.protocol.directory.providers import ProviderRecords
from p2pmods.protocol.directory.rendezvous import Rendezvous, View, homes
from p2pmods.protocol.wire.codec import decode, encode
from simulations.virtual.directory_cluster import CAN_VERIFY, member
from tests.protocol.directory.claim_driver import LIMITS, ClaimDriver
from tests.protocol.directory.parts import (
    ANN,
    FIRST,
    KEY,
    RANKED,
    SECOND,
    changed,
    holding,
    holding_for,
    make_claim,
    make_home,
    of_type,
    replies,
)

DIRECTORS = [member(number).id for number in range(10, 16)]
LEAVES = [member(number) for number in range(100, 200)]
CROWDED = changed(CAN_VERIFY, flags=CAN_VERIFY.flags | CROWD_MODE)


class Node:
    def __init__(self, node, limits):
        self.id, self.view, self.providers = node.id, Rendezvous(), ProviderRecords(Random(1), limits)
        self.advertiser = Advertiser(b"session1", node.record, self.view, limits)
        self.leaves = LeafIndex(self.advertiser, self.providers.book, Random(1), limits)


class CrowdNetwork:
    """Six directors and any number of leaves. The `legacy` directors understand only plain Advert messages."""

    def __init__(self, legacy=(), **limits):
        self.limits, self.legacy, self.now, self.sent = DirectoryLimits(**limits), frozenset(legacy), 0.0, []
        self.nodes = {}
        for number in range(10, 16):
            self.set_view(self.add(member(number)), None)

    def add(self, node):
        self.nodes[node.id] = Node(node, self.limits)
        return self.nodes[node.id]

    def set_view(self, node, via_directors):
        node.view.set_view(View(frozenset(DIRECTORS), self.legacy, is_crowded=True, via_directors=via_directors))
        node.advertiser.directors_changed()

    def leaf(self, peer, *numbers, via_directors=tuple(DIRECTORS[:3])):
        node = self.add(peer)
        self.set_view(node, via_directors)
        for number in numbers:
            node.advertiser.advertise(holding(number))
        return node

    def run_until_idle(self):
        while (due := min(node.advertiser.next_timer() for node in self.nodes.values())) < math.inf:
            self.now = max(self.now + 0.01, due)
            for node in self.nodes.values():
                for ask in node.advertiser.due(now=self.now):
                    to, advert = self.nodes[ask.node], decode(encode(ask.message))
                    assert type(advert) is Advert or to.id not in self.legacy
                    self.sent.append((node.id, to.id))
                    receive = to.leaves.receive if isinstance(advert, LeafAdvert) else to.providers.receiver.receive
                    node.advertiser.answered(ask.ask_id, receive(node.id, advert, now=self.now), now=self.now)

    def providers(self, number):
        """Return the providers of a file, on which all of its homes must agree."""
        self.run_until_idle()
        key = holding(number).key
        tables = [self.nodes[home].providers.table for home in homes(key, DIRECTORS)]
        [found] = {frozenset(holder.node for holder in table.holders(key, None, now=self.now)) for table in tables}
        return found


def test_leaf_advertises_to_two_directors_and_all_homes_learn_of_it():
    network = CrowdNetwork()
    leo = network.leaf(LEAVES[0], *range(600))
    assert all(network.providers(number) == {leo.id} for number in range(0, 600, 7))
    assert {to for sender, to in network.sent if sender == leo.id} == set(DIRECTORS[:2])
    home = network.nodes[homes(holding(0).key, DIRECTORS)[0]]
    assert home.providers.book.get(leo.id) == LEAVES[0].record
    leo.advertiser.unadvertise(holding(0).key)
    assert network.providers(0) == set()


def test_another_leaf_is_advertised_when_one_leaves():
    network = CrowdNetwork()
    both = {network.leaf(node, 1).id for node in LEAVES[:2]}
    [first] = network.providers(1)
    for director in DIRECTORS:
        network.nodes[director].leaves.forget(first, now=network.now)
    assert network.providers(1) == both - {first}


def test_director_advertises_itself_while_it_has_the_file():
    network = CrowdNetwork()
    leo, director = network.leaf(LEAVES[0], 1, via_directors=(DIRECTORS[0],)), network.nodes[DIRECTORS[0]]
    director.advertiser.advertise(holding(1))
    assert network.providers(1) == {director.id}
    director.advertiser.unadvertise(holding(1).key)
    assert network.providers(1) == {leo.id}


def test_forgotten_leaf_readvertises_over_a_new_link():
    network = CrowdNetwork()
    leo = network.leaf(LEAVES[0], 1, via_directors=(DIRECTORS[0],))
    network.run_until_idle()
    network.nodes[DIRECTORS[0]].leaves.forget(leo.id, now=network.now)
    assert network.providers(1) == set()
    leo.advertiser.on_connected(DIRECTORS[0])
    assert network.providers(1) == {leo.id}


def test_leaf_advertises_to_its_first_director_and_to_each_new_one():
    network = CrowdNetwork()
    leo = network.leaf(LEAVES[0], 1, via_directors=None)
    for director in DIRECTORS[:2]:
        network.set_view(leo, (director,))
        network.run_until_idle()
        assert len(network.nodes[director].leaves) == 1


def test_leaf_advertises_directly_to_legacy_homes():
    network = CrowdNetwork(legacy=DIRECTORS[3:5])
    leo = network.leaf(LEAVES[0], *range(30))
    assert all(network.providers(number) == {leo.id} for number in range(30))


def test_many_leaves_fit_into_adverts():
    network = CrowdNetwork()
    assert len(LEAVES) > 2 * MAX_LEAVES
    for number, node in enumerate(LEAVES):
        network.leaf(node, *range(4 * number, 4 * number + 4), via_directors=(DIRECTORS[0],))
    assert all(network.providers(4 * number) == {node.id} for number, node in enumerate(LEAVES))


def test_director_limits_keys_per_leaf_and_in_total():
    network = CrowdNetwork(max_keys_per_leaf=10, max_leaf_keys=25)
    director = network.nodes[DIRECTORS[0]]
    for number, (node, kept) in enumerate(zip(LEAVES, (10, 20, 25), strict=False)):
        added = tuple(holding(100 * number + more) for more in range(50))
        director.leaves.receive(node.id, LeafAdvert(bytes(8), 0, True, node.record, added, ()), now=0)
        assert len(director.leaves) == kept


def test_director_cannot_unadvertise_another_directors_entry_for_a_leaf():
    home, held = (
        ProviderRecords(Random(1), limits=DirectoryLimits()),
        (LeafFiles(LEAVES[0].record, (holding_for(KEY),)),),
    )
    for director in (FIRST, SECOND):
        home.receiver.receive(director.id, DirectorAdvert(bytes(8), 0, True, director.record, (), (), held), now=0)
    home.receiver.receive(SECOND.id, Advert(bytes(8), 1, False, SECOND.record, (), (KEY,)), now=0)
    assert [holder.node for holder in home.table.holders(KEY, None, now=0)] == [LEAVES[0].id]


def test_leaf_with_an_invalid_record_is_not_listed():
    home, forged = ProviderRecords(Random(1), limits=DirectoryLimits()), LEAVES[0].record[:-1] + b"?"
    advert = DirectorAdvert(bytes(8), 0, True, FIRST.record, (), (), (LeafFiles(forged, (holding_for(KEY),)),))
    with pytest.raises(MalformedData):
        home.receiver.receive(FIRST.id, advert, now=0)
    assert not len(home.table)


def answers(home, claimants, now, capabilities=CROWDED):
    return [replies(home.claim(1, node.id, make_claim(node, capabilities), now=now))[1] for node in claimants]


def kinds(found):
    return [type(answer) for answer in found]


def test_few_claimants_are_referred_to_a_fetcher_and_the_rest_retry_in_turn():
    home = make_home(FIRST)
    found = answers(home, LEAVES, 0)
    assert kinds(found) == [
        Grant,
        *[Wait] * CLAIMANTS_PER_PROVIDER,
        *[RetryAfter] * (len(LEAVES) - 1 - CLAIMANTS_PER_PROVIDER),
    ]
    delays = [answer.delay for answer in of_type(RetryAfter, found)]
    assert delays == sorted(set(delays))
    # The first claimants are still streaming from the fetcher.
    assert kinds(answers(home, LEAVES[-1:], 2)) == [RetryAfter]
    home.renew(LEAVES[0].id, Renew(KEY, found[0].terms, PIECE_THRESHOLD, False, LEAVES[0].record), now=2)
    assert kinds(answers(home, LEAVES[-1:], 3)) == [Wait]  # the waiters now exchange pieces


def test_referral_rate_grows_with_the_number_of_providers():
    home = make_home(FIRST)
    for second, node in enumerate(LEAVES[:3], 1):
        home._providers.table.add(node.id, holding_for(KEY), now=second)
        assert kinds(answers(home, LEAVES[3:], second)).count(Providers) == second * CLAIMANTS_PER_PROVIDER


@pytest.mark.slow
def test_retry_delay_is_capped_however_many_claim():
    home = make_home(FIRST)
    assert answers(home, LEAVES * 110, 0)[-1] == RetryAfter(MAX_RETRY_AFTER)


def test_claimant_without_the_crowd_flag_never_gets_retry_after():
    assert RetryAfter not in kinds(answers(make_home(FIRST), LEAVES, 0, CAN_VERIFY))


@pytest.mark.parametrize(("director", "decides"), [(SECOND, True), (RANKED[3], False)])
def test_only_a_home_decides_a_claim_when_the_first_home_times_out(director, decides):
    home = make_home(director, RANKED[:4])
    [passed] = home.claim(1, ANN.id, make_claim(ANN, CROWDED), now=0)
    assert bool(of_type(Refuse, home.answered(passed.ask_id, None, now=1))) is not decides


@pytest.mark.parametrize(("urgent", "answer"), [(False, Providers), (True, Grant)])
def test_home_that_timed_out_is_still_listed_as_a_provider(urgent, answer):
    home = make_home(SECOND)
    home._providers.table.add(FIRST.id, holding_for(KEY), now=0)
    claim = changed(make_claim(ANN, CROWDED), avoid=(FIRST.id,), urgent=urgent)
    assert type(replies(home.claim(1, ANN.id, claim, now=0))[1]) is answer


def test_deferred_claimant_keeps_complaining_about_its_providers():
    ann = ClaimDriver()
    ann.answer(Providers((Provider(LEAVES[0].id, bytes(32), 1, 0),), ()))
    ann.lose()
    for _ in range(3):
        ann.answer(RetryAfter(3000))
        ann.wait(3.1)
        assert (ann.last_ask.message.urgent, LEAVES[0].id in ann.last_ask.message.avoid) == (True, True)


def test_fourth_director_is_asked_before_the_upstream_when_all_homes_time_out():
    """After a partition, it may be the first to know that the homes are gone."""
    ann = ClaimDriver(RANKED[:3] + RANKED[4:])
    ann.view.set_view(View(ann.view.directors, is_crowded=True))
    for _ in range(3):
        ann.time_out()
    assert ann.last_ask.node == RANKED[4].id
    assert of_type(GoUpstream, ann.time_out())


def test_deferred_claimant_retries_the_same_home_and_then_the_next():
    ann = ClaimDriver()
    ann.answer(RetryAfter(3000))
    assert not of_type(Ask, ann.wait(2.9))
    for home in (FIRST, SECOND):
        ann.wait(0.2)
        assert ann.last_ask.node == home.id
        ann.answer(RetryAfter(3000))
        ann.wait(2.9)


def test_endless_retry_after_ends_at_the_claim_deadline():
    ann = ClaimDriver()
    while not of_type(GoUpstream, ann.actions):
        ann.answer(RetryAfter(MAX_RETRY_AFTER))
        ann.wait(ann.claim.next_timer(now=ann.now) - ann.now)
    assert ann.now == pytest.approx(10 + LIMITS.claim_budget)


def test_deferred_claimant_does_not_go_upstream_over_unanswered_requests():
    ann = ClaimDriver()
    ann.view.set_view(View(ann.view.directors, is_crowded=True))
    ann.answer(RetryAfter(250))
    assert not of_type(GoUpstream, ann.wait(60))


@pytest.mark.parametrize(("is_crowded", "gives_up_after"), [(False, 30), (True, LIMITS.claim_budget)])
def test_busy_providers_do_not_send_a_crowd_upstream_before_the_deadline(is_crowded, gives_up_after):
    ann = ClaimDriver()
    ann.view.set_view(View(ann.view.directors, is_crowded=is_crowded))
    while not of_type(GoUpstream, ann.actions):
        ann.answer(Providers((Provider(LEAVES[0].id, bytes(32), 1, 0),), ()))
        ann.wait(0.5)
    assert ann.now - 10 <= gives_up_after + 0.5
    assert (ann.now - 10 >= LIMITS.claim_budget) is is_crowded


@pytest.mark.parametrize(("before", "answer"), [(RANKED[1:], RetryAfter), (RANKED[:2], Grant)])
def test_new_home_grants_no_lease_until_adverts_can_have_arrived(before, answer):
    home = make_home(FIRST)
    home.directors_changed(frozenset(node.id for node in before), now=0)
    assert kinds(answers(home, [ANN], 1)) == [answer]
    assert kinds(answers(home, [ANN], 2 * RENEW_INTERVAL)) == [Grant]


def test_referral_rate_for_a_large_zip_grows_with_the_number_of_waiters():
    home = make_home(FIRST)
    grant = answers(home, LEAVES, 0)[0]
    home.renew(LEAVES[0].id, Renew(KEY, grant.terms, PIECE_THRESHOLD, False, LEAVES[0].record), now=2)
    assert kinds(answers(home, LEAVES[1 + CLAIMANTS_PER_PROVIDER :], 3)).count(Wait) >= CLAIMANTS_PER_PROVIDER**2
