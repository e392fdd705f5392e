"""Unit tests of one home, for what the scenario tests miss: races between messages, and memory limits."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import pytest

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.directory.actions import Refuse, Tell
from p2pmods.protocol.directory.bans import SHORT_BAN_DURATION, BanList
from p2pmods.protocol.directory.lease import sign_lease
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.messages import (
    DONE,
    FAILED,
    LEFT,
    STOPPED,
    ActiveDownload,
    AdvertAck,
    FetchYourself,
    Grant,
    Providers,
    Release,
    Renew,
    SignedLease,
    Stop,
    Wait,
)
from p2pmods.protocol.directory.rendezvous import View
from tests.protocol.directory.parts import (
    ANN,
    BOB,
    DAN,
    EVE,
    FAY,
    FIRST,
    KEY,
    SECOND,
    THIRD,
    asks,
    changed,
    holding_for,
    make_claim,
    make_home,
    of_type,
    replies,
)

if TYPE_CHECKING:
    from collections.abc import Iterable
    from typing import Any

    from p2pmods.protocol.directory.home import LeaseHome
    from simulations.virtual.directory_node import ClusterMember


def granted(home: LeaseHome, node: ClusterMember = ANN, *, now: float = 0.0, call: int = 1) -> SignedLease:
    """Have `node` claim the zip, and return the lease that it is granted."""
    answer = replies(home.claim(call, node.id, make_claim(node), now=now))[call]
    assert isinstance(answer, Grant)
    return answer.terms


def renew(terms: SignedLease, node: ClusterMember = ANN, *, received: int = 0, limited: bool = False) -> Renew:
    return Renew(KEY, terms, received, limited, node.record)


def running(home: LeaseHome, node: ClusterMember = ANN, *, now: float = 0.0, received: int = 0) -> SignedLease:
    """Return a lease that was granted to `node` and has been renewed once."""
    terms = granted(home, node, now=now)
    assert home.renew(node.id, renew(terms, node, received=received), now=now) == []
    return terms


def terms_by(home: ClusterMember, node: ClusterMember = ANN) -> SignedLease:
    """Return a lease that `home` signed for `node`."""
    return sign_lease(home.key, KEY, node.id, home.id[:16].encode())


def notices(actions: Iterable[object]) -> dict[str, object]:
    return {action.node: action.message for action in of_type(Tell, actions)}


# Who may get a lease.


def test_a_fetcher_that_renews_at_other_homes_has_not_failed() -> None:
    """More directors have joined, so this one is no longer a home of the key."""
    home = make_home(FAY, [FAY, DAN])
    home.renew(ANN.id, renew(terms_by(DAN)), now=0)
    home._rendezvous.set_view(View(frozenset([FAY.id, FIRST.id, SECOND.id, THIRD.id])))
    home.handle_timer(now=20)
    home._rendezvous.set_view(View(frozenset([FAY.id])))
    assert isinstance(replies(home.claim(2, ANN.id, make_claim(ANN), now=21))[2], Grant)


def test_unbanned_fetcher_may_get_leases_for_other_zips() -> None:
    """A partition ends the leases of all nodes on the other side."""
    home = make_home(FIRST, [FIRST], fetcher_bans=(fetcher_bans := BanList(duration=SHORT_BAN_DURATION)))
    running(home)
    home.handle_timer(now=10)
    fetcher_bans.unban(ANN.id, now=11)
    other = changed(make_claim(ANN), module="example.com/other@v1.0.0")
    assert isinstance(replies(home.claim(2, ANN.id, other, now=11))[2], Grant)
    assert replies(home.claim(3, ANN.id, make_claim(ANN), now=11)) == {3: FetchYourself(0)}


def test_after_an_outage_failed_fetchers_may_fetch_again() -> None:
    home = make_home(FIRST, [FIRST], fetcher_bans=(fetcher_bans := BanList(duration=SHORT_BAN_DURATION)))
    for at, node in ((0, ANN), (20, BOB)):
        running(home, node, now=at)
        home.handle_timer(now=at + 10)
    assert isinstance(replies(home.claim(2, ANN.id, make_claim(ANN), now=31))[2], FetchYourself)
    fetcher_bans.unban_all(now=31)
    home.forget_failures(now=31)
    assert isinstance(replies(home.claim(3, ANN.id, make_claim(ANN), now=31))[3], Grant)


# The life cycle of a lease.


def test_finished_fetcher_becomes_a_provider() -> None:
    home = make_home(FIRST)
    terms = running(home)
    home.release(ANN.id, Release(KEY, terms.token, DONE, holding_for(KEY)), now=1)
    assert replies(home.claim(2, BOB.id, make_claim(BOB), now=1))[2].holders[0].node == ANN.id


def test_release_cannot_advertise_a_different_key() -> None:
    home = make_home(FIRST)
    terms = running(home)
    home.release(ANN.id, Release(KEY, terms.token, DONE, holding_for(bytes(16))), now=1)
    assert not home._providers.table._nodes


def test_fetcher_that_reports_its_own_lease_as_stalled_gets_a_new_one() -> None:
    home = make_home(FIRST, [FIRST])
    old = running(home)
    assert replies(home.claim(2, ANN.id, make_claim(ANN), now=1))[2] == Grant(old)
    new = replies(home.claim(3, ANN.id, make_claim(ANN, stalled=old.token), now=1))[3].terms
    assert new.token != old.token
    assert home.renew(ANN.id, renew(old), now=1.1) == []
    assert replies(home.claim(4, BOB.id, make_claim(BOB), now=1.2))[4].download.token == new.token


def test_only_homes_may_end_a_lease_on_behalf_of_its_fetcher() -> None:
    home = make_home(FIRST, [FIRST, SECOND, THIRD, FAY])
    terms = running(home)
    for_ann = make_claim(ANN, claimant=ANN.id, stalled=terms.token)
    assert replies(home.claim(2, FAY.id, for_ann, now=1)) == {2: Grant(terms)}
    assert home.find_lease(KEY).terms == terms  # type: ignore[union-attr]
    assert replies(home.claim(3, SECOND.id, for_ann, now=1))[3].terms.token != terms.token


def test_repeated_complaint_counts_despite_a_slow_uplink() -> None:
    home = make_home(FIRST, [FIRST], is_uplink_slow=lambda *, now: True)
    terms = advancing(home, now=2)
    assert all(answer.limited for answer in complain(home, terms, now=3).values())
    assert any(isinstance(answer, Grant) for answer in complain(home, terms, now=3.2).values())


def test_fluctuating_byte_count_is_not_progress() -> None:
    home = make_home(FIRST, [FIRST], is_uplink_slow=lambda *, now: True)
    terms = advancing(home, now=2)
    for second in range(3, 11):
        home.renew(ANN.id, renew(terms, received=second % 2 * 9000), now=second)
    assert any(isinstance(answer, Grant) for answer in complain(home, terms, now=10).values())


def test_only_the_fetcher_gets_a_new_lease_by_naming_its_token() -> None:
    home = make_home(FIRST, [FIRST])
    terms = running(home)
    assert isinstance(replies(home.claim(2, BOB.id, make_claim(BOB, stalled=terms.token), now=1))[2], Wait)


# Renewals.


def test_notice_about_an_unknown_lease_leaves_no_state() -> None:
    home = make_home(FIRST)
    terms = terms_by(SECOND)
    for i in range(3):
        key = bytes([i]) * 16
        home.release(ANN.id, Release(key, terms.token, STOPPED, None), now=0)
        home.renew(ANN.id, Renew(key, terms, 5, False, ANN.record), now=0)
    assert len(home._key_states) == 0


def test_a_renewal_with_another_nodes_record_is_refused() -> None:
    home = make_home(FIRST)
    terms = granted(home)
    with pytest.raises(MalformedData):
        home.renew(ANN.id, renew(terms, BOB), now=0)


def test_a_failed_fetcher_that_comes_back_is_stopped() -> None:
    home = make_home(FIRST, [FIRST])
    terms = running(home)
    home.handle_timer(now=10)
    assert notices(home.renew(ANN.id, renew(terms), now=11)) == {ANN.id: Stop(KEY, terms.token, None, None)}


@pytest.mark.parametrize(
    ("ann_bytes", "bob_bytes", "loser"), [(10, 20, ANN), (20, 10, BOB), (10, 10, max(ANN, BOB, key=lambda m: m.id))]
)
def test_of_two_fetchers_the_one_with_fewer_bytes_is_stopped(
    ann_bytes: int, bob_bytes: int, loser: ClusterMember
) -> None:
    home = make_home(FIRST)
    running(home, ANN, received=ann_bytes)
    bob_lease = terms_by(SECOND, BOB)
    stop = notices(home.renew(BOB.id, renew(bob_lease, BOB, received=bob_bytes), now=1))
    winner = BOB if loser is ANN else ANN
    message = stop[loser.id]
    assert isinstance(message, Stop)
    assert message.instead is not None
    assert message.instead.fetcher == winner.id
    assert message.record == winner.record
    assert replies(home.claim(9, EVE.id, make_claim(EVE), now=1))[9].download.fetcher == winner.id


def two_fetchers(*, at: float) -> tuple[LeaseHome, SignedLease, SignedLease]:
    """Return a home with two leases: Ann has more bytes and renewed at 0, and Bob renews his at `at`."""
    home = make_home(FIRST)
    ann_lease, bob_lease = running(home, ANN, received=20), terms_by(SECOND, BOB)
    assert home.renew(BOB.id, renew(bob_lease, BOB, received=10), now=at) == []
    return home, ann_lease, bob_lease


def test_fetcher_is_not_stopped_in_favor_of_one_that_may_be_dead() -> None:
    home, ann_lease, bob_lease = two_fetchers(at=1.5)
    assert replies(home.claim(9, EVE.id, make_claim(EVE), now=1.5))[9].download.token == ann_lease.token
    assert notices(home.renew(ANN.id, renew(ann_lease, received=30), now=2)).keys() == {BOB.id}
    assert home.renew(ANN.id, renew(ann_lease, received=40), now=4) == []
    assert home.renew(BOB.id, renew(bob_lease, BOB, received=10), now=5.5) == []


def test_a_fetcher_that_stops_renewing_leaves_the_lease_to_the_rival() -> None:
    home, _, bob_lease = two_fetchers(at=1.5)
    assert home.renew(BOB.id, renew(bob_lease, BOB, received=15), now=3.5) == []
    assert home.renew(BOB.id, renew(bob_lease, BOB, received=16), now=5.5) == []
    assert replies(home.claim(9, EVE.id, make_claim(EVE), now=3.5))[9].download.token == bob_lease.token


def test_released_rival_lease_is_forgotten() -> None:
    home, ann_lease, bob_lease = two_fetchers(at=1.5)
    home.release(BOB.id, Release(KEY, bob_lease.token, FAILED), now=1.6)
    assert home.renew(ANN.id, renew(ann_lease, received=30), now=2) == []


@pytest.mark.parametrize("ending", ["released", "complained about"])
def test_when_a_lease_ends_the_rival_takes_over(ending: str) -> None:
    home, ann_lease, bob_lease = two_fetchers(at=1.5)
    if ending == "released":
        home.release(ANN.id, Release(KEY, ann_lease.token, LEFT), now=2)
        answers = replies(home.claim(9, EVE.id, make_claim(EVE), now=2))
    else:
        answers = replies(home.claim(9, EVE.id, make_claim(EVE, stalled=ann_lease.token), now=3))
    assert answers[9].download.token == bob_lease.token


def test_only_the_first_home_stops_fetchers() -> None:
    home = make_home(SECOND)
    home.renew(ANN.id, renew(granted(make_home(FIRST))), now=0)
    bob_lease = terms_by(THIRD, BOB)
    assert home.renew(BOB.id, renew(bob_lease, BOB, received=999), now=1) == []
    lease = home.find_lease(KEY)
    assert lease is not None
    assert lease.terms.fetcher == ANN.id


def test_other_homes_track_both_fetchers_until_one_is_stopped() -> None:
    home, ann_lease, bob_lease = make_home(SECOND), terms_by(FIRST), terms_by(SECOND, BOB)
    home.renew(BOB.id, renew(bob_lease, BOB), now=0)
    home.renew(ANN.id, renew(ann_lease), now=0)
    avoiding = make_claim(EVE, avoid=(FIRST.id,), stalled=bob_lease.token, urgent=True)
    assert replies(home.claim(8, EVE.id, avoiding, now=1))[8].download.token == ann_lease.token
    home.release(BOB.id, Release(KEY, bob_lease.token, STOPPED), now=1)
    assert (
        replies(home.claim(9, DAN.id, make_claim(DAN, avoid=(FIRST.id,)), now=1))[9].download.token == ann_lease.token
    )


def test_claimant_is_not_referred_to_a_dead_rival_or_to_itself() -> None:
    home, ann_lease, bob_lease = make_home(SECOND), terms_by(FIRST), terms_by(SECOND, BOB)
    home.renew(ANN.id, renew(ann_lease), now=0)
    home.renew(BOB.id, renew(bob_lease, BOB), now=0)
    own_claim = make_claim(BOB, avoid=(FIRST.id,), stalled=ann_lease.token)
    assert replies(home.claim(7, BOB.id, own_claim, now=1))[7].download.token == ann_lease.token
    home.renew(ANN.id, renew(ann_lease), now=2)
    complaint = make_claim(EVE, avoid=(FIRST.id,), stalled=ann_lease.token)
    assert replies(home.claim(8, EVE.id, complaint, now=2))[8].download.token == bob_lease.token
    assert replies(home.claim(9, EVE.id, complaint, now=4))[9].download.token == ann_lease.token


def test_the_same_fetcher_under_two_tokens_is_one_fetcher() -> None:
    home = make_home(FIRST)
    running(home)
    assert home.renew(ANN.id, renew(terms_by(SECOND)), now=1) == []


# Forwarding.


def test_claim_is_forwarded_to_a_better_home_only_once() -> None:
    home = make_home(SECOND)
    (ask,) = asks(home.claim(1, ANN.id, make_claim(ANN), now=0))
    assert (ask.node, ask.message.claimant) == (FIRST.id, ANN.id)
    answer = Wait(ActiveDownload(BOB.id, bytes(16), 0), False, None)
    assert replies(home.answered(ask.ask_id, answer, now=0)) == {1: answer}
    passed = make_home(THIRD).claim(1, SECOND.id, changed(make_claim(ANN), claimant=ANN.id), now=0)
    assert isinstance(replies(passed)[1], Grant)


@pytest.mark.parametrize("answer", [None, AdvertAck(bytes(8), None)])
def test_home_decides_a_claim_itself_if_forwarding_fails(answer: object) -> None:
    home = make_home(SECOND)
    (ask,) = asks(home.claim(1, ANN.id, make_claim(ANN), now=0))
    assert isinstance(replies(home.answered(ask.ask_id, answer, now=0.5))[1], Grant)
    assert home.answered(ask.ask_id, answer, now=0.6) == []


# Complaints.


def advancing(home: LeaseHome, *, now: float) -> SignedLease:
    """Return the lease of Ann, who has two waiters and has just reported progress."""
    terms = running(home, now=now - 2)
    for call, node in ((2, BOB), (3, EVE)):
        home.claim(call, node.id, make_claim(node), now=now - 2)
    home.renew(ANN.id, renew(terms, received=9000), now=now)
    return terms


def complain(home: LeaseHome, terms: SignedLease, *, now: float) -> dict[int, Any]:
    """Have both waiters complain, and return the responses."""
    actions = []
    for call, node in ((4, BOB), (5, EVE)):
        actions += home.claim(call, node.id, make_claim(node, stalled=terms.token, urgent=True), now=now)
    return replies(actions)


def test_home_with_a_slow_uplink_replaces_a_fetcher_without_progress() -> None:
    home = make_home(FIRST, [FIRST], is_uplink_slow=lambda *, now: True)
    terms = advancing(home, now=2)
    for second in range(3, 10, 2):
        home.renew(ANN.id, renew(terms, received=9000), now=second)
    assert any(isinstance(answer, Grant) for answer in complain(home, terms, now=9).values())


def test_a_second_fetcher_as_slow_as_the_first_is_kept() -> None:
    home = make_home(FIRST, [FIRST])
    answers = complain(home, advancing(home, now=2), now=3)
    granted = [answer.terms for answer in answers.values() if isinstance(answer, Grant)]
    (terms,) = granted
    node, other = (BOB, EVE) if terms.fetcher == BOB.id else (EVE, BOB)
    home.renew(node.id, renew(terms, node, received=1), now=4)
    again = home.claim(6, other.id, make_claim(other, stalled=terms.token, urgent=True), now=5)
    assert replies(again)[6].limited


def test_complaints_are_answered_when_the_lease_ends() -> None:
    home = make_home(FIRST, [FIRST])
    terms = running(home, now=7)
    home.claim(2, BOB.id, make_claim(BOB, stalled=terms.token, urgent=True), now=8)
    actions = home.release(ANN.id, Release(KEY, terms.token, DONE, holding_for(KEY)), now=8.1)
    assert isinstance(replies(actions)[2], Providers)


# Limits and sleep.


def test_with_too_many_keys_claimants_fetch_alone() -> None:
    home = make_home(FIRST, [FIRST], limits=DirectoryLimits(max_leases=3))
    kinds = []
    for n in range(5):
        claim = changed(make_claim(ANN), module=f"a.com/m{n}@v1")
        kinds.append(type(replies(home.claim(n, ANN.id, claim, now=0))[n]))
    assert kinds == [Grant] * 3 + [FetchYourself] * 2
    assert len(home._key_states) == 3
    other_key_lease = sign_lease(FIRST.key, b"z" * 16, ANN.id, bytes(16))
    assert home.renew(ANN.id, Renew(b"z" * 16, other_key_lease, 0, False, ANN.record), now=0) == []
    home.release(ANN.id, Release(b"z" * 16, bytes(16), DONE), now=0)
    assert len(home._key_states) == 3


def test_complaints_beyond_the_limit_are_answered_immediately() -> None:
    home = make_home(FIRST, [FIRST], limits=DirectoryLimits(max_pending_complaints=2))
    terms = running(home, now=7)
    urgent = make_claim(BOB, stalled=terms.token, urgent=True)
    assert home.claim(2, BOB.id, urgent, now=8) == home.claim(3, BOB.id, urgent, now=8) == []
    assert replies(home.claim(4, BOB.id, urgent, now=8))[4].download.token == terms.token


def test_a_finished_key_leaves_no_state() -> None:
    home = make_home(FIRST, [FIRST])
    terms = running(home)
    home.release(ANN.id, Release(KEY, terms.token, DONE), now=1)
    while (at := home.next_timer()) < math.inf:
        home.handle_timer(now=at)
    assert len(home._key_states) == 0


def test_sleep_clears_a_homes_state_and_refuses_waiting_complaints() -> None:
    home = make_home(FIRST, [FIRST])
    terms = running(home)
    home.claim(2, BOB.id, make_claim(BOB, stalled=terms.token, urgent=True), now=1)
    assert [refuse.call_id for refuse in of_type(Refuse, home.wake())] == [2]
    assert len(home._key_states) == 0
    assert home.next_timer() == math.inf


def test_sleep_refuses_forwarded_claims() -> None:
    home = make_home(SECOND)
    home.claim(1, ANN.id, make_claim(ANN), now=0)
    assert [refuse.call_id for refuse in of_type(Refuse, home.wake())] == [1]


# The meaning of a claimant's nodes to avoid.


def test_avoided_home_is_still_listed_as_a_provider_unless_the_claim_is_urgent() -> None:
    home = make_home(SECOND)
    home._providers.table.add(FIRST.id, holding_for(KEY), now=0)
    status_claim = make_claim(ANN, avoid=(FIRST.id,), stalled=bytes(16))
    assert isinstance(replies(home.claim(1, ANN.id, status_claim, now=0))[1], Providers)
    assert isinstance(replies(home.claim(2, ANN.id, changed(status_claim, urgent=True), now=0))[2], Grant)


def test_home_that_is_avoided_as_a_provider_lists_the_other_providers() -> None:
    home = make_home(THIRD, [FIRST, SECOND, THIRD, FAY])
    for provider in (THIRD, BOB):
        home._providers.table.add(provider.id, holding_for(KEY), now=0)
    claim = make_claim(ANN, avoid=(FIRST.id, SECOND.id, THIRD.id), urgent=True)
    assert [holder.node for holder in replies(home.claim(1, ANN.id, claim, now=0))[1].holders] == [BOB.id]


def test_claimant_that_asks_about_the_second_fetcher_is_not_referred_to_the_first() -> None:
    home, second = make_home(THIRD), terms_by(SECOND, BOB)
    home.renew(ANN.id, renew(terms_by(FIRST)), now=0)
    home.renew(BOB.id, renew(second, BOB), now=1)
    status_claim = make_claim(EVE, avoid=(FIRST.id, SECOND.id), stalled=second.token)
    assert replies(home.claim(1, EVE.id, status_claim, now=2))[1].download.fetcher == BOB.id


def test_fetcher_that_just_stepped_down_is_listed_when_it_finishes() -> None:
    home = make_home(FIRST)
    home._providers.table.add(ANN.id, holding_for(bytes(16)), now=0)
    home._providers.table.mark_dead(ANN.id, now=0)
    home.release(ANN.id, Release(KEY, running(home).token, DONE, holding_for(KEY)), now=1)
    assert isinstance(replies(home.claim(2, BOB.id, make_claim(BOB), now=1))[2], Providers)
    assert not home._providers.table.holders(bytes(16), None, now=1)
