"""Tests that a fetcher uploads no piece twice while followers pass them on, and withholds none for long."""

from __future__ import annotations

import math
import sys
from random import Random
from typing import TYPE_CHECKING

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from p2pmods.protocol.directory.slow_peer import SlowPeerLimits
from p2pmods.protocol.transfer.bitfield import first_bits, iter_pieces
from p2pmods.protocol.transfer.messages import BATCH_SIZE, MAX_PIECES
from p2pmods.protocol.transfer.super_seeding import (
    BUSY_DELAY,
    LATE_TIMEOUT,
    MAX_ASSIGNED,
    SPREAD_TIMEOUT,
    PieceDistribution,
)

if TYPE_CHECKING:
    from collections.abc import Callable


def make_distribution(known: int, *followers: str) -> PieceDistribution:
    distribution = PieceDistribution()
    for node in followers:
        distribution.joined(node, now=0)
    distribution.grew(known, now=0)
    return distribution


def shown(distribution: PieceDistribution, node: str) -> set[int]:
    return set(iter_pieces(distribution.shown_to(node)))


def assignee_first(distribution: PieceDistribution, *followers: str) -> list[str]:
    """Return the follower that was assigned the only piece, followed by the others."""
    (first,) = [node for node in followers if shown(distribution, node)]
    return [first, *(node for node in followers if node != first)]


def download(distribution: PieceDistribution, node: str, *pieces: int, now: float = 0) -> None:
    for piece in pieces:
        distribution.sent(node, piece, now=now)


def test_each_piece_is_shown_to_one_follower() -> None:
    distribution = make_distribution(6, "ann", "bob", "eve")
    assigned = [shown(distribution, node) for node in ("ann", "bob", "eve")]
    assert sorted(piece for pieces in assigned for piece in pieces) == list(range(6))
    assert [len(pieces) for pieces in assigned] == [2, 2, 2]


def test_a_follower_that_keeps_up_is_assigned_whole_batches() -> None:
    distribution = make_distribution(2 * BATCH_SIZE, "ann", "bob")
    for node in ("ann", "bob"):
        download(distribution, node, *shown(distribution, node))
    distribution.grew(4 * BATCH_SIZE, now=0)
    assert shown(distribution, "ann") >= set(range(2 * BATCH_SIZE, 3 * BATCH_SIZE))
    assert shown(distribution, "bob") >= set(range(3 * BATCH_SIZE, 4 * BATCH_SIZE))


def test_idle_followers_take_turns() -> None:
    followers = ("ann", "bob", "eve")
    distribution = make_distribution(0, *followers)
    for batch in range(1, 10):
        distribution.grew(batch * BATCH_SIZE, now=batch / 10)
        for node in followers:
            fresh = [piece for piece in shown(distribution, node) if piece >= (batch - 1) * BATCH_SIZE]
            download(distribution, node, *fresh, now=batch / 10)
    counts = [len(shown(distribution, node)) for node in followers]
    assert max(counts) - min(counts) < BATCH_SIZE


def test_non_follower_is_shown_no_assigned_piece() -> None:
    assert shown(make_distribution(6, "ann"), "mallory") == set()


def test_assigned_pieces_per_follower_are_limited() -> None:
    distribution = make_distribution(100, "ann", "bob")
    assert len(shown(distribution, "ann")) == MAX_ASSIGNED
    download(distribution, "ann", *shown(distribution, "ann"))
    assert len(shown(distribution, "ann")) == 2 * MAX_ASSIGNED
    assert len(shown(distribution, "bob")) == MAX_ASSIGNED


def test_faster_follower_is_assigned_more() -> None:
    distribution = make_distribution(20 * MAX_ASSIGNED, "ann", "bob")
    for now in range(10):
        download(distribution, "ann", *shown(distribution, "ann"), now=now / 10)
    assert len(shown(distribution, "ann")) > 5 * len(shown(distribution, "bob"))


def test_piece_is_not_assigned_to_a_follower_that_has_it() -> None:
    distribution = PieceDistribution()
    distribution.joined("ann", now=0)
    distribution.joined("bob", now=0)
    distribution.has("ann", first_bits(4), now=0)
    distribution.grew(4, now=0)
    assert shown(distribution, "ann") == set()
    assert shown(distribution, "bob") == {0, 1, 2, 3}


def test_piece_that_several_followers_have_is_not_assigned() -> None:
    distribution = PieceDistribution()
    for node in ("ann", "bob", "eve"):
        distribution.joined(node, now=0)
    for node in ("ann", "bob"):
        distribution.has(node, first_bits(4), now=0)
    distribution.grew(4, now=0)
    assert shown(distribution, "eve") == set()


def test_piece_obtained_elsewhere_frees_its_assignment() -> None:
    distribution = make_distribution(100, "ann")
    distribution.has("ann", distribution.shown_to("ann"), now=0)
    assert len(shown(distribution, "ann")) == 2 * MAX_ASSIGNED


def test_piece_that_is_not_passed_on_is_reassigned() -> None:
    distribution = make_distribution(1, "ann", "bob")
    first, other = assignee_first(distribution, "ann", "bob")
    download(distribution, first, 0)
    assert distribution.next_timer() == SPREAD_TIMEOUT
    distribution.advance(now=SPREAD_TIMEOUT - 0.1)
    assert shown(distribution, other) == set()
    distribution.advance(now=SPREAD_TIMEOUT)
    assert shown(distribution, other) == {0}


def test_a_piece_that_was_passed_on_is_shown_to_all_in_the_end() -> None:
    distribution = make_distribution(1, "ann", "bob", "eve")
    first, second, third = assignee_first(distribution, "ann", "bob", "eve")
    download(distribution, first, 0)
    distribution.has(second, 1, now=0.1)
    distribution.advance(now=SPREAD_TIMEOUT)
    assert shown(distribution, third) == {0}


def test_no_piece_is_opened_while_another_waits_to_be_sent() -> None:
    distribution = make_distribution(2, "ann", "bob")
    (piece,) = shown(distribution, "ann")
    download(distribution, "ann", piece, now=0)
    distribution.has("bob", 1 << piece, now=0)
    distribution.joined("eve", now=0)
    assert SPREAD_TIMEOUT > BUSY_DELAY
    distribution.advance(now=SPREAD_TIMEOUT)
    assert shown(distribution, "eve") == set()
    (waiting,) = shown(distribution, "bob") - {piece}
    download(distribution, "bob", waiting, now=SPREAD_TIMEOUT)
    assert shown(distribution, "eve") == {piece}


def test_pieces_of_an_idle_follower_are_reassigned() -> None:
    distribution = make_distribution(2 * MAX_ASSIGNED, "ann", "bob")
    assigned = shown(distribution, "ann")
    download(distribution, "bob", *shown(distribution, "bob"), now=0.1)
    distribution.advance(now=LATE_TIMEOUT - 0.1)
    assert not assigned & shown(distribution, "bob")
    assert distribution.next_timer() <= LATE_TIMEOUT
    distribution.advance(now=LATE_TIMEOUT)
    assert assigned <= shown(distribution, "bob")
    distribution.grew(3 * MAX_ASSIGNED, now=LATE_TIMEOUT)
    assert shown(distribution, "ann") == assigned


def test_lost_pieces_are_not_assigned_to_an_idle_follower() -> None:
    distribution = make_distribution(1, "ann", "bob")
    idle, other = ("ann", "bob") if shown(distribution, "ann") else ("bob", "ann")
    distribution.advance(now=LATE_TIMEOUT)
    distribution.joined("eve", now=LATE_TIMEOUT)
    distribution.grew(2, now=LATE_TIMEOUT)
    assert shown(distribution, "eve") == {1}
    download(distribution, "eve", 1, now=LATE_TIMEOUT)
    distribution.left("eve", now=LATE_TIMEOUT)
    assert 1 in shown(distribution, other)
    assert 1 not in shown(distribution, idle)


def test_a_piece_that_only_an_idle_follower_lacks_is_open_to_it() -> None:
    distribution = make_distribution(1, "ann")
    distribution.advance(now=LATE_TIMEOUT)
    distribution.grew(2, now=LATE_TIMEOUT)
    assert shown(distribution, "ann") == {0, 1}


@pytest.mark.parametrize(
    "interval", [0.1, 0.5 * BUSY_DELAY, 0.95 * BUSY_DELAY, 1.1 * BUSY_DELAY, 0.95 * LATE_TIMEOUT]
)
def test_a_follower_cannot_keep_one_piece_from_the_others(interval: float) -> None:
    distribution = make_distribution(2 * MAX_ASSIGNED, "mallory", "bob")
    kept, *taken = shown(distribution, "mallory")
    download(distribution, "bob", *shown(distribution, "bob"))
    now = 0.0
    while not shown(distribution, "bob") >= {kept} and now < 60:
        now += interval
        distribution.advance(now=now)
        download(distribution, "mallory", taken[0], now=now)
    assert now < 0.9 * SlowPeerLimits().max_stall


def test_two_followers_cannot_hide_pieces_for_long() -> None:
    distribution = PieceDistribution()
    for node in ("mallory", "eve", "bob"):
        distribution.joined(node, now=0)
    for node in ("mallory", "eve"):
        distribution.has(node, first_bits(100) & ~first_bits(MAX_ASSIGNED), now=0)
    distribution.grew(100, now=0)
    now = 0.0
    while not shown(distribution, "bob") >= set(range(MAX_ASSIGNED, 100)) and now < 60:
        now += 0.5 * BUSY_DELAY
        distribution.advance(now=now)
        download(distribution, "mallory", min(shown(distribution, "mallory")), now=now)
    assert now < 0.9 * SlowPeerLimits().max_stall


def test_late_follower_is_assigned_pieces_again_after_a_download() -> None:
    distribution = make_distribution(MAX_ASSIGNED, "ann")
    distribution.advance(now=LATE_TIMEOUT)
    distribution.grew(2 * MAX_ASSIGNED, now=LATE_TIMEOUT)
    assert len(shown(distribution, "ann")) == MAX_ASSIGNED
    download(distribution, "ann", 0, now=LATE_TIMEOUT)
    assert len(shown(distribution, "ann")) == 2 * MAX_ASSIGNED


def test_a_slow_uplink_makes_no_follower_late() -> None:
    """Every follower waits a long time for its turn, but gets one."""
    nodes = [str(number) for number in range(7)]
    distribution = make_distribution(7 * MAX_ASSIGNED, *nodes)
    assigned = {node: list(iter_pieces(distribution.shown_to(node))) for node in nodes}
    now, sent = 0.0, []
    for turn in range(MAX_ASSIGNED):
        for node in nodes:
            now += 0.9 * BUSY_DELAY
            download(distribution, node, assigned[node][turn], now=now)
            sent.append(assigned[node][turn])
            distribution.advance(now=now)
        others = {
            piece for node in nodes for piece in shown(distribution, node) - set(assigned[node]) if piece not in sent
        }
        assert others == set()


@pytest.mark.parametrize("has_downloaded", [True, False])
def test_pieces_of_a_follower_that_left_are_reassigned(has_downloaded: bool) -> None:
    distribution = make_distribution(4, "ann")
    if has_downloaded:
        download(distribution, "ann", 0, 1, 2, 3)
    distribution.left("ann", now=0)
    distribution.joined("bob", now=0)
    assert shown(distribution, "bob") == {0, 1, 2, 3}


def test_pieces_that_another_follower_has_are_not_reassigned() -> None:
    distribution = make_distribution(1, "ann", "bob", "eve")
    first, second, third = assignee_first(distribution, "ann", "bob", "eve")
    download(distribution, first, 0)
    distribution.has(second, 1, now=0)
    distribution.left(first, now=0)
    assert shown(distribution, third) == set()


def test_pieces_whose_holders_all_left_are_reassigned() -> None:
    distribution = make_distribution(2, "ann", "bob")
    (piece,) = shown(distribution, "ann")
    download(distribution, "ann", piece)
    distribution.has("bob", 1 << piece, now=0)
    distribution.advance(now=SPREAD_TIMEOUT)
    distribution.left("ann", now=SPREAD_TIMEOUT)
    distribution.joined("eve", now=SPREAD_TIMEOUT)
    assert shown(distribution, "eve") == set()
    distribution.left("bob", now=SPREAD_TIMEOUT)
    assert shown(distribution, "eve") == {0, 1}


def test_pieces_of_a_late_follower_are_not_assigned_a_third_time() -> None:
    distribution = make_distribution(1, "ann", "bob")
    first, _ = assignee_first(distribution, "ann", "bob")
    distribution.advance(now=LATE_TIMEOUT)
    distribution.joined("eve", now=LATE_TIMEOUT)
    distribution.left(first, now=LATE_TIMEOUT)
    assert shown(distribution, "eve") == set()


def test_piece_that_a_late_follower_downloads_is_not_reassigned() -> None:
    distribution = make_distribution(2 * MAX_ASSIGNED, "ann", "bob")
    ann_pieces, others = shown(distribution, "ann"), shown(distribution, "bob")
    distribution.grew(3 * MAX_ASSIGNED, now=1)
    download(distribution, "bob", *others, now=1)
    distribution.advance(now=LATE_TIMEOUT)
    taken = min(ann_pieces)
    download(distribution, "ann", taken, now=LATE_TIMEOUT)
    download(distribution, "bob", *shown(distribution, "bob"), now=LATE_TIMEOUT)
    assert ann_pieces - {taken} <= shown(distribution, "bob")
    assert taken not in shown(distribution, "bob")


def test_a_new_follower_is_shown_what_all_others_were_shown() -> None:
    distribution = make_distribution(3 * MAX_ASSIGNED, "ann")
    for _ in range(3):
        download(distribution, "ann", *shown(distribution, "ann"))
    distribution.advance(now=SPREAD_TIMEOUT)
    distribution.joined("bob", now=SPREAD_TIMEOUT)
    assert shown(distribution, "bob") == set(range(3 * MAX_ASSIGNED))


def test_an_idle_follower_does_not_keep_pieces_from_being_opened() -> None:
    distribution = make_distribution(MAX_ASSIGNED + 1, "ann", "bob")
    idle = "ann" if 0 in shown(distribution, "bob") else "bob"
    other = "bob" if idle == "ann" else "ann"
    download(distribution, other, 0)
    distribution.has(idle, 1, now=0)
    distribution.advance(now=LATE_TIMEOUT)
    download(distribution, other, *shown(distribution, other) - {0}, now=LATE_TIMEOUT)
    distribution.joined("eve", now=LATE_TIMEOUT)
    assert 0 in shown(distribution, "eve")


def test_two_followers_that_claim_every_piece_cause_only_a_short_delay() -> None:
    distribution = PieceDistribution()
    for node in ("mallory", "oscar", "ann"):
        distribution.joined(node, now=0)
    for node in ("mallory", "oscar"):
        distribution.has(node, first_bits(100), now=0)
    distribution.grew(100, now=0)
    distribution.advance(now=SPREAD_TIMEOUT)
    assert shown(distribution, "ann") == set(range(100))


def test_follower_is_shown_everything_once_the_zip_is_complete_and_it_has_its_share() -> None:
    distribution = make_distribution(6, "ann", "slow", "gone")
    download(distribution, "ann", *shown(distribution, "ann"))
    assert len(shown(distribution, "ann")) == 2
    distribution.grew(6, is_complete=True, now=0)
    assert shown(distribution, "ann") == set(range(6))
    assert len(shown(distribution, "slow")) == 2
    download(distribution, "slow", *shown(distribution, "slow"))
    assert shown(distribution, "slow") == set(range(6))


def test_follower_is_not_shown_everything_while_pieces_wait_for_their_first_upload() -> None:
    distribution = make_distribution(0, "ann", "bob")
    distribution.grew(10 * MAX_ASSIGNED, is_complete=True, now=0)
    download(distribution, "ann", *shown(distribution, "ann"))
    assert len(shown(distribution, "ann")) == 2 * MAX_ASSIGNED


def test_unknown_followers_change_nothing() -> None:
    distribution = make_distribution(2, "ann")
    distribution.has("mallory", first_bits(2), now=0)
    distribution.sent("mallory", 0, now=0)
    distribution.left("mallory", now=0)
    assert shown(distribution, "ann") == {0, 1}


def test_no_timer_is_set_without_assigned_pieces() -> None:
    assert make_distribution(4).next_timer() == math.inf


class Followers:
    """Simulated followers: some pass pieces on, some do not, some download nothing, and occasionally one leaves."""

    def __init__(self, distribution: PieceDistribution, count: int, selfish_fraction: float, rng: Random) -> None:
        self.distribution, self.rng = distribution, rng
        self.have = {str(number): 0 for number in range(count)}
        others = list(self.have)[1:]
        self.selfish = {node for node in others if rng.random() < selfish_fraction}
        self.idle = {node for node in others if rng.random() < selfish_fraction / 2}
        for node in self.have:
            distribution.joined(node, now=0)

    def downloaders(self) -> list[str]:
        return [node for node in self.have if node not in self.idle]

    def step(self, now: float) -> None:
        for node in self.downloaders():
            self.download(node, now)
        others = list(self.have)[1:]
        if others and self.rng.random() < 0.01:
            leaver = self.rng.choice(others)
            self.distribution.left(leaver, now=now)
            del self.have[leaver]

    def download(self, node: str, now: float) -> None:
        if from_here := self.distribution.shown_to(node) & ~self.have[node]:
            piece = self.rng.choice(list(iter_pieces(from_here)))
            self.have[node] |= 1 << piece
            self.distribution.sent(node, piece, now=now)
        for other in sorted(self.have.keys() - self.selfish):
            lacks = self.have[other] & ~self.have[node]
            if lacks and self.rng.random() < 0.5:
                self.have[node] |= 1 << self.rng.choice(list(iter_pieces(lacks)))
        if node not in self.selfish:
            self.distribution.has(node, self.have[node], now=now)


@pytest.mark.slow
@given(st.integers(1, 60), st.integers(1, 6), st.floats(0, 1), st.integers(0, 1 << 30), st.booleans())
@settings(max_examples=100, deadline=None)
def test_every_follower_gets_every_piece(
    known: int, count: int, selfish_fraction: float, seed: int, is_whole: bool
) -> None:
    """The timer must also always lie in the future."""
    rng = Random(seed)
    distribution = PieceDistribution()
    followers = Followers(distribution, count, selfish_fraction, rng)
    grown = 0
    for step in range(4000):
        now = step / 20
        grown = min(known, grown + rng.randrange(3))
        distribution.grew(grown, is_complete=is_whole and grown == known, now=now)
        followers.step(now)
        distribution.advance(now=now)
        assert distribution.next_timer() > now
        if grown == known and all(followers.have[node] == first_bits(known) for node in followers.downloaders()):
            return
    raise AssertionError("a follower never received all pieces")


def count_calls(work: Callable[[], object]) -> int:
    """Return the number of function calls that `work` makes, a measure of cost that is the same on every machine."""
    count = 0

    def on_call(*_: object) -> None:
        nonlocal count
        count += 1

    sys.setprofile(on_call)
    try:
        work()
    finally:
        sys.setprofile(None)
    return count


def test_a_long_pool_is_not_searched_for_every_message() -> None:
    distribution = make_distribution(0, *map(str, range(20)), "mallory")
    distribution.has("mallory", first_bits(MAX_PIECES), now=0)
    distribution.grew(MAX_PIECES, now=0)
    assert count_calls(lambda: distribution.advance(now=0)) < 1_000


def test_announcement_of_known_pieces_is_cheap() -> None:
    distribution = make_distribution(0, *map(str, range(20)), "mallory")
    distribution.has("mallory", first_bits(MAX_PIECES), now=0)
    distribution.grew(MAX_PIECES, now=0)
    assert count_calls(lambda: distribution.has("mallory", 1, now=0)) < 10
