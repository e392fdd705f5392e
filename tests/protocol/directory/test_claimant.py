"""Unit tests of one claim, for what the scenario tests miss: races, sleep, network changes and termination."""

from __future__ import annotations

import math
from random import Random
from typing import TYPE_CHECKING, Any

import pytest

from p2pmods.protocol.directory.actions import Ask, Tell
from p2pmods.protocol.directory.claimant import (
    MAX_COMPLAINT_REPEATS,
    MAX_SOURCES,
    CancelTransfers,
    ClaimState,
    FetchFrom,
    GoUpstream,
    StreamFromFetcher,
)
from p2pmods.protocol.directory.lease import sign_lease
from p2pmods.protocol.directory.messages import (
    DONE,
    FAILED,
    LEFT,
    MAX_ZIP_SIZE,
    PIECE_THRESHOLD,
    STOPPED,
    ActiveDownload,
    FetchYourself,
    Grant,
    LookupReply,
    Provider,
    Providers,
    Release,
    Renew,
    Stop,
    Wait,
)
from p2pmods.protocol.directory.rendezvous import View
from tests.protocol.directory.claim_driver import LIMITS, ClaimDriver
from tests.protocol.directory.parts import ANN, BOB, EVE, FIRST, KEY, SECOND, THIRD, changed, holding_for, of_type

if TYPE_CHECKING:
    from p2pmods.protocol.directory.messages import SignedLease
    from simulations.virtual.directory_node import ClusterMember

pytestmark = pytest.mark.slow


def waiting_for(node: ClusterMember, token: bytes = bytes(16), *, limited: bool = False, has: int = 0) -> Wait:
    return Wait(ActiveDownload(node.id, token, has), limited, node.record)


def answer_limited(ann: ClaimDriver, node: ClusterMember, seconds: float, **known: Any) -> list[Any]:
    """Answer each of Ann's claims with a limited Wait for `node`. Return her first other actions, if any."""
    end, actions = ann.now + seconds, []
    while ann.now < end and not actions:
        actions = [action for action in ann.wait(0.5) if not isinstance(action, Ask) or action.message.urgent]
        if ann.claim.is_asking and not actions:
            actions = ann.answer(waiting_for(node, limited=True, **known))
    return actions


def terms(home: ClusterMember = FIRST, node: ClusterMember = ANN) -> SignedLease:
    return sign_lease(home.key, KEY, node.id, b"t" * 16)


def provided_by(*nodes: ClusterMember) -> Providers:
    return Providers(tuple(Provider(node.id, bytes(32), 9, 0) for node in nodes), ())


def upstream(actions: list[Any]) -> list[bool]:
    """Return, for each GoUpstream action, whether it is under a lease."""
    return [action.owned_lease is not None for action in of_type(GoUpstream, actions)]


def test_a_granted_lease_is_renewed_at_all_homes_every_two_seconds() -> None:
    ann = ClaimDriver()
    actions = ann.answer(Grant(terms()))
    assert upstream(actions) == [True]
    assert {tell.node for tell in of_type(Tell, actions)} == {FIRST.id, SECOND.id, THIRD.id}
    ann.claim.progress(80, 77, 5.0, now=ann.now)
    tells = of_type(Tell, ann.wait(2))
    assert [tell.message for tell in tells] == [Renew(KEY, terms(), 77, True, ANN.record)] * 3
    assert len(of_type(Tell, ann.wait(20))) == 30
    ann.claim.progress(2 * MAX_ZIP_SIZE, 2 * MAX_ZIP_SIZE, now=ann.now)
    assert of_type(Tell, ann.wait(2))[0].message.received == MAX_ZIP_SIZE


def test_homes_learn_at_once_that_the_zip_is_large() -> None:
    ann = ClaimDriver()
    ann.answer(Grant(terms()))
    renewals = []
    for size in (PIECE_THRESHOLD - 1, PIECE_THRESHOLD, 2 * PIECE_THRESHOLD):
        ann.claim.progress(size, size, now=ann.now)
        renewals += [tell.message.received for tell in of_type(Tell, ann.wait(0.1))]
    assert renewals == [PIECE_THRESHOLD] * 3


# Homes that do not help.


def test_timeout_for_a_distant_home_is_four_round_trips() -> None:
    ann = ClaimDriver()
    ann.round_trip = 0.7
    ann.time_out()
    assert ann.last_ask.timeout == pytest.approx(2.8)


def test_a_driver_that_reports_nothing_does_not_block_the_claim() -> None:
    ann = ClaimDriver()
    assert ann.wait(LIMITS.claim_budget) == [GoUpstream(None)]


def test_late_or_duplicate_response_is_ignored() -> None:
    ann = ClaimDriver()
    first = ann.last_ask
    ann.time_out()
    assert ann.claim.answered(first.ask_id, Grant(terms()), now=ann.now) == []
    assert ann.claim.unanswered(first.ask_id, now=ann.now) == []
    ann.answer(waiting_for(BOB))
    assert ann.answer(waiting_for(EVE)) == []


def test_unreachable_home_is_skipped_without_a_ban() -> None:
    ann = ClaimDriver()
    ann.relay_only = frozenset([FIRST.id])  # the node discovers this when it asks that home
    (last_ask,) = of_type(Ask, ann.time_out())
    assert (last_ask.node, last_ask.message.avoid) == (SECOND.id, ())
    ann.relay_only = frozenset()
    assert not ann.home_bans.avoided(now=ann.now)


def test_with_all_homes_unreachable_the_claimant_fetches_alone() -> None:
    ann = ClaimDriver()
    ann.relay_only = frozenset([FIRST.id, SECOND.id, THIRD.id])
    assert upstream(ann.time_out()) == [False]


# Waiting for a fetcher.


def test_home_is_not_banned_if_the_fetcher_it_named_sent_data() -> None:
    ann = ClaimDriver()
    ann.answer(waiting_for(BOB))
    ann.receive(1000)
    ann.wait(3)
    assert ann.answer(Grant(terms(SECOND)))
    assert not ann.home_bans.avoided(now=ann.now)


def test_banned_home_may_still_be_the_fetcher() -> None:
    ann = ClaimDriver()
    ann.time_out()
    assert of_type(StreamFromFetcher, ann.answer(waiting_for(FIRST)))


def test_a_limited_fetcher_that_resends_known_bytes_is_waited_for() -> None:
    """The replacement fetcher has started from the first byte."""
    ann = ClaimDriver()
    ann.answer(waiting_for(BOB))
    ann.receive(500_000)
    ann.lose()
    ann.answer(waiting_for(EVE, b"e" * 16, has=1))
    ann.wait(3)
    ann.answer(waiting_for(EVE, b"e" * 16, has=100_000, limited=True))
    assert answer_limited(ann, EVE, 50, token=b"e" * 16, has=100_000) == []


def trickle(ann: ClaimDriver, seconds: int) -> list[Any]:
    """Deliver bytes too slowly, and return the resulting actions."""
    actions = []
    for _ in range(seconds):
        ann.receive(1000)
        actions += ann.wait(1)
    return actions


def test_waiter_keeps_asking_even_if_every_home_is_banned() -> None:
    ann = ClaimDriver()
    ann.answer(waiting_for(BOB, limited=True))
    for home in (FIRST, SECOND, THIRD):
        ann.home_bans.ban(home.id, now=ann.now)
    (last_ask,) = ann.wait(5.5)
    assert isinstance(last_ask, Ask)


def test_homes_that_reported_progress_are_not_banned_when_the_fetcher_finishes() -> None:
    ann = ClaimDriver()
    ann.answer(waiting_for(BOB))
    answer_limited(ann, BOB, 20)
    while not ann.claim.is_asking:
        ann.wait(0.5)
    ann.answer(provided_by(BOB))
    assert not ann.home_bans.avoided(now=ann.now)


def test_a_lost_limited_fetcher_is_tried_once_more() -> None:
    ann = ClaimDriver()
    ann.answer(waiting_for(BOB, limited=True))
    assert of_type(Ask, ann.lose())
    assert of_type(StreamFromFetcher, ann.answer(waiting_for(BOB, limited=True)))
    assert of_type(Ask, ann.lose())
    for _ in range(MAX_COMPLAINT_REPEATS):
        assert of_type(Ask, ann.answer(waiting_for(BOB, limited=True)))
    assert ann.answer(waiting_for(BOB, limited=True)) == [GoUpstream(None)]


def test_fetcher_lost_during_a_request_is_reported_immediately() -> None:
    ann = ClaimDriver()
    ann.answer(waiting_for(BOB))
    (last_ask,) = ann.wait(3)
    assert (last_ask.node, last_ask.message.urgent) == (SECOND.id, False)
    (tells,) = ann.lose()
    assert (tells.node, tells.message.stalled, tells.message.urgent) == (FIRST.id, bytes(16), True)
    # a stale response from before the complaint
    assert ann.claim.answered(last_ask.ask_id, waiting_for(BOB), now=ann.now) == []
    assert of_type(StreamFromFetcher, ann.answer(waiting_for(EVE, b"e" * 16)))


def test_lost_fetcher_that_the_home_confirms_is_retried_once() -> None:
    ann = ClaimDriver()
    ann.answer(waiting_for(BOB))
    ann.lose()
    assert of_type(StreamFromFetcher, ann.answer(waiting_for(BOB)))
    ann.lose()
    assert upstream(ann.answer(waiting_for(BOB))) == [False]


def test_lost_does_nothing_without_a_source() -> None:
    ann = ClaimDriver()
    assert ann.lose() == []


# Acting as the fetcher.


def test_the_end_of_a_lease_is_reported_to_the_homes() -> None:
    for reason, end in ((DONE, "finished"), (FAILED, "failed"), (LEFT, "leave")):
        ann = ClaimDriver()
        ann.answer(Grant(terms()))
        actions = ann.claim.finished(holding_for(KEY)) if reason == DONE else getattr(ann.claim, end)()
        holding = holding_for(KEY) if reason == DONE else None
        assert [tell.message for tell in of_type(Tell, actions)] == [Release(KEY, terms().token, reason, holding)] * 3
        assert ann.claim.state is ClaimState.ENDED
        assert ann.wait(50) == []


def test_an_unreachable_upstream_does_not_count_as_a_failure() -> None:
    ann = ClaimDriver()
    ann.answer(Grant(terms()))
    assert {tell.message.reason for tell in of_type(Tell, ann.claim.failed(unreachable=True))} == {STOPPED}


def test_without_a_lease_there_is_nothing_to_release() -> None:
    ann = ClaimDriver()
    ann.answer(waiting_for(BOB))
    assert ann.claim.finished(holding_for(KEY)) == []
    assert ann.claim.next_timer(now=ann.now) == math.inf


def test_granting_home_keeps_getting_renewals_after_the_homes_change() -> None:
    ann = ClaimDriver()
    ann.answer(Grant(terms()))
    ann.view.set_view(View(frozenset([SECOND.id, THIRD.id])))
    assert {tell.node for tell in of_type(Tell, ann.wait(2))} == {FIRST.id, SECOND.id, THIRD.id}


def test_stopped_fetcher_switches_to_the_other_fetcher() -> None:
    ann = ClaimDriver()
    ann.answer(Grant(terms()))
    other = ActiveDownload(BOB.id, b"b" * 16, 5)
    actions = ann.claim.stopped(FIRST.id, Stop(KEY, terms().token, other, BOB.record), now=ann.now)
    assert [tell.message.reason for tell in of_type(Tell, actions)] == [STOPPED] * 3
    assert of_type(StreamFromFetcher, actions) == [StreamFromFetcher(other, BOB.record)]
    assert of_type(Ask, ann.wait(3))[0].node == FIRST.id  # when no data arrives, it asks the homes as usual


def test_a_fetcher_without_waiters_continues_for_itself() -> None:
    ann = ClaimDriver()
    ann.answer(Grant(terms()))
    assert ann.claim.stopped(FIRST.id, Stop(KEY, terms().token, None, None), now=ann.now) == []
    assert ann.claim.state is ClaimState.ALONE
    assert ann.wait(10) == []
    assert ann.claim.finished(holding_for(KEY)) == []


def test_fetcher_does_not_switch_to_a_banned_fetcher() -> None:
    ann = ClaimDriver()
    ann.provider_bans.ban(BOB.id, now=ann.now)
    ann.answer(Grant(terms()))
    stop = Stop(KEY, terms().token, ActiveDownload(BOB.id, b"b" * 16, 5), None)
    assert ann.claim.stopped(FIRST.id, stop, now=ann.now) == []


def test_fetcher_does_not_switch_to_a_fetcher_that_it_lost() -> None:
    """The home does not know yet that the previous fetcher is gone."""
    ann = ClaimDriver()
    gone = ActiveDownload(BOB.id, b"b" * 16, 5)
    ann.answer(Wait(gone, False, BOB.record))
    ann.lose()
    ann.answer(Grant(terms()))
    assert ann.claim.stopped(SECOND.id, Stop(KEY, terms().token, gone, BOB.record), now=ann.now) == []
    assert ann.claim.state is ClaimState.FETCHING
    assert {tell.node for tell in of_type(Tell, ann.wait(2))} >= {FIRST.id, SECOND.id}


def test_fetcher_does_not_switch_to_a_fetcher_that_was_too_slow() -> None:
    ann = ClaimDriver()
    slow = ActiveDownload(BOB.id, b"b" * 16, 5)
    ann.answer(Wait(slow, False, BOB.record))
    for seconds in (4, 3):
        trickle(ann, seconds)
        ann.answer(waiting_for(BOB, b"b" * 16))
    ann.answer(Grant(terms()))
    assert ann.claim.stopped(SECOND.id, Stop(KEY, terms().token, slow, BOB.record), now=ann.now) == []
    assert ann.claim.state is ClaimState.FETCHING


# Startup, sleep, network changes and the deadline.


def test_node_without_peers_goes_upstream_after_half_a_second() -> None:
    ann = ClaimDriver(directors=(), at=0.1)
    assert upstream(ann.wait(0.4)) == [False]


def test_sleep_ends_a_lease_and_makes_a_waiter_claim_again() -> None:
    fetcher, waiter = ClaimDriver(), ClaimDriver()
    fetcher.answer(Grant(terms()))
    assert fetcher.claim.wake(now=fetcher.now) == []
    assert fetcher.wait(50) == []
    waiter.answer(waiting_for(BOB))
    (ask,) = of_type(Ask, waiter.claim.wake(now=waiter.now))
    assert ask.node == FIRST.id


def change_network(ann: ClaimDriver) -> list[Any]:
    """Change Ann's network, so that she has to rediscover her peers."""
    ann.cold.network_changed(now=ann.now, was_alone=True)
    return ann._do(ann.claim.network_changed(now=ann.now))


def test_network_change_restarts_a_claim() -> None:
    asking, waiting, delayed = ClaimDriver(), ClaimDriver(), ClaimDriver()
    waiting.answer(waiting_for(BOB))
    delayed.answer(FetchYourself(1000))
    for ann in (asking, waiting, delayed):
        before = ann.last_ask
        assert change_network(ann) == [CancelTransfers()]
        assert ann.claim.unanswered(before.ask_id, now=ann.now) == []
        assert ann.lose() == []
        assert ann.wait(0.4) == []
        ann.cold.member_found(now=ann.now)
        assert ann.wait(0.45) == []
        (ask,) = of_type(Ask, ann.wait(0.1))
        assert ask.node == FIRST.id
        assert ask.message.avoid == ()
        assert upstream(ann.wait(0.5)) == []


def test_network_change_cancels_a_new_upstream_download_only_once() -> None:
    ann = ClaimDriver(directors=())
    assert upstream(ann.actions) == [False]
    ann.now += 3
    ann.view.set_view(View(frozenset([FIRST.id])))
    assert change_network(ann) == [CancelTransfers()]
    ann.wait(1)
    ann.answer(FetchYourself(0))
    assert change_network(ann) == []


def test_established_upstream_download_survives_a_network_change() -> None:
    fetcher, alone = ClaimDriver(), ClaimDriver(directors=())
    fetcher.answer(Grant(terms()))
    for ann in (fetcher, alone):
        ann.now += 3.1
        assert change_network(ann) == []
    assert of_type(Tell, fetcher.wait(2))


def test_download_canceled_by_a_network_change_releases_its_lease() -> None:
    ann = ClaimDriver()
    ann.answer(Grant(terms()))
    done = change_network(ann)
    assert {(tell.node, tell.message.reason) for tell in of_type(Tell, done)} == {
        (home.id, STOPPED) for home in (FIRST, SECOND, THIRD)
    }
    assert of_type(CancelTransfers, done)


def test_claimant_rejects_a_lease_that_it_already_released() -> None:
    ann = ClaimDriver()
    ann.answer(Grant(terms()))
    change_network(ann)
    ann.wait(1)
    (ask,) = ann.answer(Grant(terms()))
    assert (ask.node, ask.message.stalled) == (FIRST.id, terms().token)
    other = sign_lease(FIRST.key, KEY, ANN.id, b"o" * 16)
    assert upstream(ann.answer(Grant(other))) == [True]
    assert ann.claim.owned_lease is not None
    assert ann.claim.owned_lease.terms == other


def test_home_that_keeps_granting_a_released_lease_is_skipped() -> None:
    ann = ClaimDriver()
    ann.answer(Grant(terms()))
    change_network(ann)
    ann.wait(1)
    ann.answer(Grant(terms()))
    (ask,) = ann.answer(Grant(terms()))
    assert ask.node == SECOND.id


def test_an_ended_claim_stays_ended_in_a_new_network() -> None:
    ann = ClaimDriver(directors=())
    ann.claim.finished()
    assert change_network(ann) == []


def test_a_new_network_resets_the_number_of_sources() -> None:
    ann = ClaimDriver()
    for _ in range(MAX_SOURCES):
        ann.answer(provided_by(BOB))
        ann.lose()
    change_network(ann)
    ann.wait(1)
    assert of_type(FetchFrom, ann.answer(provided_by(BOB)))


def test_after_sleep_without_directors_a_waiter_fetches_alone() -> None:
    ann = ClaimDriver()
    ann.answer(waiting_for(BOB))
    ann.view.set_view(View(frozenset([])))
    assert upstream(ann.claim.wake(now=ann.now)) == [False]


def test_unanswered_request_escalates_to_a_complaint_at_the_first_home() -> None:
    ann = ClaimDriver()
    ann.answer(waiting_for(BOB))
    trickle(ann, 4)
    ann.time_out()  # the second home
    (ask,) = of_type(Ask, ann.time_out())  # the third home
    assert (ask.node, ask.message.urgent) == (FIRST.id, True)


@pytest.mark.parametrize("seed", range(300))
def test_every_claim_is_decided_by_its_deadline(seed: int) -> None:
    rng = Random(seed)
    ann = ClaimDriver()
    messages = [
        waiting_for(BOB), waiting_for(EVE, b"e" * 16), waiting_for(BOB, limited=True), provided_by(BOB),
        FetchYourself(700), LookupReply((), ()), Grant(changed(terms(), signature=bytes(64))),
    ]  # fmt: skip
    deadline = ann.now + LIMITS.claim_budget
    while ann.now < deadline:
        match rng.randrange(6):
            case 0 | 1:
                ann.answer(rng.choice(messages))
            case 2:
                ann.time_out()
            case 3:
                ann.lose()
            case 4:
                ann.receive(count := rng.choice([1, 100_000]))
                deadline = max(deadline, min(deadline + count / LIMITS.min_claim_rate, ann.now + LIMITS.claim_budget))
            case 5:
                ann.wait(rng.uniform(0.01, 6))
    ann.wait(0)
    assert ann.claim.state is ClaimState.ALONE
    assert upstream(ann.actions) == [False]
    assert ann.claim.next_timer(now=ann.now) == math.inf


# A busy cluster must not cause a second upstream download.


def providers(*members: ClusterMember, size: int = 1000) -> Providers:
    return Providers(tuple(Provider(node.id, bytes(32), size, 0) for node in members), ())


@pytest.mark.parametrize(("provider", "banned"), [(BOB, set()), (EVE, {FIRST.id})])
def test_home_is_not_banned_if_its_fetcher_has_become_the_provider(provider: ClusterMember, banned: set[str]) -> None:
    ann = ClaimDriver()
    ann.answer(waiting_for(BOB))
    ann.wait(LIMITS.budget)
    assert of_type(FetchFrom, ann.answer(providers(provider)))
    assert ann.home_bans.banned(now=ann.now) == banned


def test_only_the_provider_that_sent_bad_data_is_avoided() -> None:
    ann = ClaimDriver()
    ann.answer(providers(EVE, BOB))
    ann.provider_bans.ban(EVE.id, now=ann.now, sent_bad_data=True)
    ann.lose()
    assert ann.last_ask.message.avoid == (EVE.id,)


def test_fourth_ranked_director_is_not_asked_about_a_fetcher() -> None:
    ann = ClaimDriver((FIRST, SECOND, THIRD, EVE))
    for home in (SECOND, THIRD):
        ann.home_bans.ban(home.id, now=ann.now)
    ann.answer(waiting_for(BOB))
    ann.wait(LIMITS.budget)
    assert (ann.last_ask.node, ann.last_ask.message.stalled) == (FIRST.id, bytes(16))


def test_piece_download_continues_after_the_fetcher_finishes_while_data_arrives() -> None:
    ann = ClaimDriver()
    ann.answer(waiting_for(BOB))
    ann.receive()
    ann.wait(LIMITS.budget)
    assert ann.answer(providers(BOB, size=PIECE_THRESHOLD)) == []
    ann.wait(LIMITS.extension)
    assert of_type(FetchFrom, ann.answer(providers(BOB, size=PIECE_THRESHOLD)))
