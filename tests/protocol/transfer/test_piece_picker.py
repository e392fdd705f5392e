"""Tests that each piece is requested once, rarest first, and that late requests are hedged."""

from __future__ import annotations

import math
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from p2pmods.protocol.transfer.bitfield import first_bits, span
from p2pmods.protocol.transfer.messages import BATCH_SIZE, MAX_PIECES_PER_REQUEST
from p2pmods.protocol.transfer.piece_picker import (
    BUSY_RETRY_DELAY,
    ENDGAME_HEDGE_DELAY,
    HEDGE_DELAY,
    MAX_PIECES_IN_FLIGHT,
    MAX_REQUESTS_PER_NEIGHBOR,
    PiecePicker,
    PieceRequest,
)


def make_picker(known: int, *, complete: bool = True, **neighbors: int) -> PiecePicker:
    """Return a picker whose `neighbors` have the given pieces."""
    picker = PiecePicker(Random(1))
    picker.known, picker.is_list_complete = known, complete
    for node, pieces in neighbors.items():
        picker.joined(node)
        picker.has(node, pieces)
    return picker


def covered(requests: list[PieceRequest]) -> int:
    return sum(span(request.first, request.count) for request in requests)


def deliver(picker: PiecePicker, request: PieceRequest, now: float) -> list[PieceRequest]:
    redundant = []
    for piece in range(request.first, request.first + request.count):
        redundant += picker.arrived(request.node, piece, now=now)
    picker.ended(request)
    return redundant


@pytest.mark.slow
@given(st.integers(1, 400), st.integers(1, 6), st.randoms(use_true_random=False))
@settings(max_examples=60)
def test_every_piece_is_downloaded_once_if_all_neighbors_deliver(known: int, nodes: int, rng: Random) -> None:
    picker = PiecePicker(rng)
    picker.known, picker.is_list_complete = known, True
    for number in range(nodes):
        picker.joined(str(number))
        picker.has(str(number), rng.getrandbits(known) if number else first_bits(known))
    in_flight: list[PieceRequest] = []
    received = 0
    while not picker.is_complete:
        in_flight += picker.next(now=0)
        assert in_flight
        assert sum(request.count for request in in_flight) <= MAX_PIECES_IN_FLIGHT + MAX_PIECES_PER_REQUEST
        request = in_flight.pop(rng.randrange(len(in_flight)))
        assert not received & span(request.first, request.count)
        received |= span(request.first, request.count)
        assert deliver(picker, request, 0) == []
    assert received == first_bits(known)
    assert picker.is_idle


def test_the_number_of_requested_pieces_is_bounded() -> None:
    everything = first_bits(4000)
    picker = make_picker(4000)
    for number in range(60):
        picker.joined(str(number))
        picker.has(str(number), everything)
    requests = picker.next(now=0)
    assert (
        MAX_PIECES_IN_FLIGHT
        <= sum(request.count for request in requests)
        < MAX_PIECES_IN_FLIGHT + MAX_PIECES_PER_REQUEST
    )
    deliver(picker, requests[0], 1)
    assert sum(request.count for request in picker.next(now=1)) <= requests[0].count + MAX_PIECES_PER_REQUEST


def test_a_complete_download_has_no_timer() -> None:
    picker = make_picker(1, ann=1)
    for request in picker.next(now=0):
        deliver(picker, request, 0)
    assert picker.next_timer(now=0) == math.inf


def test_only_listed_pieces_that_a_neighbor_has_are_requested() -> None:
    picker = make_picker(4, ann=0b110010)
    assert covered(picker.next(now=0)) == 0b10
    assert picker.next(now=0) == []


def test_rare_pieces_come_first() -> None:
    everything = first_bits(64)
    picker = make_picker(64, ann=everything, bob=everything, eve=everything | 1)
    for other in ("ann", "bob"):
        picker.left(other)
        picker.joined(other)
        picker.has(other, everything & ~span(20, 4))
    first = picker.next(now=0)[0]
    assert first.node == "eve"
    assert 20 <= first.first < 24


def test_requests_are_spread_over_the_neighbors() -> None:
    everything = first_bits(64)
    requests = make_picker(64, ann=everything, bob=everything, eve=everything).next(now=0)
    counts = {
        node: sum(request.count for request in requests if request.node == node) for node in ("ann", "bob", "eve")
    }
    assert all(count >= 8 for count in counts.values())
    assert all(sum(request.node == node for request in requests) <= MAX_REQUESTS_PER_NEIGHBOR for node in counts)


def test_neighbor_that_sent_the_most_is_asked_first() -> None:
    picker = make_picker(8, ann=0b11, bob=0)
    for request in picker.next(now=0):
        deliver(picker, request, 0)
    picker.has("ann", 0b100)
    picker.has("bob", 0b100)
    assert [request.node for request in picker.next(now=0)] == ["ann"]


def test_late_piece_is_requested_from_a_second_neighbor() -> None:
    picker = make_picker(100, complete=False, ann=0b1)
    (late,) = picker.next(now=0)
    picker.has("ann", 0b110)
    picker.joined("bob")
    picker.has("bob", 0b1)
    assert picker.next_timer(now=0) == HEDGE_DELAY
    assert all(request.node != "bob" for request in picker.next(now=HEDGE_DELAY - 0.1))
    again = [request for request in picker.next(now=HEDGE_DELAY + 0.1) if request.node == "bob"]
    assert [(request.first, request.count) for request in again] == [(0, 1)]
    assert picker.arrived("bob", 0, now=HEDGE_DELAY + 0.2) == [late]


def test_late_neighbor_gets_no_more_requests() -> None:
    picker = make_picker(100, complete=False, ann=0b1)
    assert len(picker.next(now=0)) == 1
    picker.has("ann", 0b100)
    assert picker.next(now=HEDGE_DELAY + 0.1) == []


def test_requests_are_hedged_sooner_in_the_endgame() -> None:
    picker = make_picker(1, ann=1, bob=1)
    assert len(picker.next(now=0)) == 1
    assert picker.next(now=ENDGAME_HEDGE_DELAY - 0.01) == []
    assert len(picker.next(now=ENDGAME_HEDGE_DELAY + 0.01)) == 1
    assert picker.next(now=ENDGAME_HEDGE_DELAY * 5) == []  # two requests are enough


def test_requests_to_a_neighbor_that_left_are_dropped() -> None:
    picker = make_picker(2, ann=0b11, bob=0b11)
    first = picker.next(now=0)
    for request in first:
        picker.ended(request)
    assert covered(picker.next(now=0)) == 0b11
    picker.left("ann")
    picker.left("ann")
    assert {request.node for request in picker.next(now=0)} <= {"bob"}
    picker.has("ann", 1)
    assert picker.arrived("ann", 0, now=0) is not None
    assert picker.have == 1


def test_busy_neighbor_is_not_asked_for_a_while() -> None:
    picker = make_picker(2, ann=0b11)
    picker.busy("ann", now=0)
    assert picker.next(now=BUSY_RETRY_DELAY / 2) == []
    assert picker.next_timer(now=BUSY_RETRY_DELAY / 2) == BUSY_RETRY_DELAY
    assert picker.next(now=BUSY_RETRY_DELAY) != []


def test_a_growing_zip_takes_one_request_per_batch() -> None:
    pieces = first_bits(2 * BATCH_SIZE + 3)
    requests = make_picker(pieces.bit_length(), complete=False, ann=pieces, bob=pieces).next(now=0)
    assert covered(requests) == pieces
    assert len(requests) == 3


def test_a_growing_list_is_never_complete() -> None:
    picker = make_picker(1, complete=False, ann=1)
    deliver(picker, picker.next(now=0)[0], 0)
    assert not picker.is_complete
    assert picker.providers() == ["ann"]


@pytest.mark.parametrize("count", [0, 1])
def test_an_empty_object_is_complete_at_once(count: int) -> None:
    assert make_picker(count, complete=True).is_complete is (count == 0)
