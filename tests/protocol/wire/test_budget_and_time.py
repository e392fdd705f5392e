"""Tests of the 16 MiB budget that received bodies share, and of request deadlines."""

from __future__ import annotations

import pytest

from p2pmods.protocol.wire.events import (
    BodyEnded,
    Code,
    DataArrived,
    NoticeArrived,
    RequestCanceled,
    RequestFailed,
    ResponseArrived,
)
from p2pmods.protocol.wire.frames import CREDIT, LENGTH, MAX_CHUNK, UNKNOWN_LENGTH, FrameKind
from p2pmods.protocol.wire.outgoing import DEFAULT_BUDGET, ReceiveBudget
from tests.protocol.wire.pair import Pair, ScriptedPeer


def opened(budget: ReceiveBudget | None = None) -> Pair:
    pair = Pair(budget=budget)
    pair.flush()
    return pair


def body(pair: Pair, size: int, *, length: int | None = None) -> int:
    request = pair.ask()
    pair.flush()
    pair.bob.respond_with_body(request, b"here", length, now=pair.now)
    pair.bob.send(request, bytes(size))
    pair.flush()
    return request


def received(pair: Pair, request: int) -> int:
    return sum(len(e.data) for e in pair.at_ann if isinstance(e, DataArrived) and e.id == request)


def test_a_body_that_is_not_consumed_stops_at_its_window() -> None:
    pair = opened()
    request = body(pair, 4 << 20)
    assert received(pair, request) == pair.reserved() == 512 << 10


def test_consumed_bytes_let_the_body_continue() -> None:
    pair = opened()
    request = body(pair, 2 << 20)
    while received(pair, request) < 2 << 20:
        before = received(pair, request)
        pair.ann.consumed(request, 256 << 10)
        pair.flush()
        assert received(pair, request) > before
    pair.bob.end(request)
    pair.flush()
    assert pair.at_ann[-1] == BodyEnded(request)
    assert pair.reserved() == 512 << 10
    pair.ann.consumed(request, 512 << 10)
    assert pair.reserved() == 0


def test_only_the_announced_length_is_taken_from_the_budget() -> None:
    pair = opened()
    body(pair, 0, length=100_000)
    assert pair.reserved() == 100_000


def test_no_credit_is_given_beyond_the_announced_length() -> None:
    pair = opened()
    request = body(pair, 50_000, length=60_000)
    pair.ann.consumed(request, 50_000)
    assert not pair.ann.has_output


def test_many_bodies_never_hold_more_than_the_budget() -> None:
    pair = opened()
    requests = [body(pair, 1 << 20) for _ in range(100)]
    assert pair.reserved() <= DEFAULT_BUDGET
    assert sum(received(pair, request) for request in requests) <= DEFAULT_BUDGET
    assert min(received(pair, request) for request in requests[:50]) >= MAX_CHUNK


def test_body_waits_while_the_budget_is_exhausted() -> None:
    notified: list[bool] = []
    pair = opened(ReceiveBudget(64 << 10))
    pair.ann._outgoing._on_output = lambda: notified.append(True)
    first = body(pair, 1 << 20)
    while pair.budget.free:
        body(pair, 1 << 20)
    waiting = body(pair, 1 << 20)
    assert received(pair, waiting) == 0
    pair.ann.cancel(first, now=pair.now)
    assert notified
    pair.flush()
    assert received(pair, waiting) >= MAX_CHUNK


def test_canceled_request_stops_waiting_for_the_budget() -> None:
    budget = ReceiveBudget(MAX_CHUNK)
    pair = opened(budget)
    holder, first, second = (body(pair, 1 << 20) for _ in range(3))
    pair.ann.cancel(first, now=pair.now)
    pair.ann.cancel(holder, now=pair.now)
    pair.flush()
    assert received(pair, first) == 0
    assert received(pair, second) == MAX_CHUNK


def test_reservations_shrink_as_the_budget_runs_low() -> None:
    budget = ReceiveBudget(1 << 20)
    shares = list(iter(lambda: budget.reserve(1 << 20), 0))
    assert shares[0] == 64 << 10
    assert shares == sorted(shares, reverse=True)
    assert shares[-1] == MAX_CHUNK
    assert budget.free < MAX_CHUNK


def test_at_its_deadline_a_request_fails_on_both_sides() -> None:
    pair = opened()
    request = pair.ask(deadline=pair.now + 5)
    pair.flush()
    pair.advance(4.9)
    assert not any(isinstance(e, RequestFailed) for e in pair.at_ann)
    pair.advance(0.2)
    assert RequestFailed(request, Code.TOO_SLOW, "timed out") in pair.at_ann
    assert RequestCanceled(request) in pair.at_bob
    assert pair.ann.is_idle


def test_the_deadline_is_for_the_whole_body() -> None:
    pair = opened()
    request = pair.ask(deadline=pair.now + 5)
    pair.flush()
    pair.bob.respond_with_body(request, b"here", None, now=pair.now)
    for _ in range(6):
        pair.bob.send(request, b"x")
        pair.flush()
        pair.advance(1)
    assert RequestFailed(request, Code.TOO_SLOW, "timed out") in pair.at_ann
    assert pair.reserved() == 0


def test_the_deadline_is_also_for_consuming_the_body() -> None:
    pair = opened()
    request = pair.ask(deadline=pair.now + 5)
    pair.flush()
    pair.bob.respond_with_body(request, b"here", 3, now=pair.now)
    pair.bob.send(request, b"abc")
    pair.bob.end(request)
    pair.flush()
    assert pair.reserved() == 3
    pair.advance(5)
    assert pair.at_ann[-1] == RequestFailed(request, Code.TOO_SLOW, "timed out waiting for the body to be read")
    assert pair.reserved() == 0
    pair.ann.consumed(request, 3)
    assert pair.reserved() == 0


def test_unconsumed_body_is_released_when_the_link_ends() -> None:
    pair = opened()
    request = body(pair, 100_000, length=100_000)
    pair.bob.end(request)
    pair.flush()
    pair.ann.lost("reset")
    assert pair.reserved() == 0
    pair.ann.consumed(request, 100_000)
    assert pair.reserved() == 0


def drip(pair: Pair, request: int, seconds: int, size: int) -> None:
    """Receive a body at `size` bytes per second, and consume each chunk immediately."""
    for _ in range(seconds):
        pair.bob.send(request, bytes(size))
        before = received(pair, request)
        pair.flush()
        pair.ann.consumed(request, received(pair, request) - before)
        pair.flush()
        pair.advance(1)


def test_link_does_not_enforce_a_minimum_rate() -> None:
    pair = opened()
    request = body(pair, 0)
    drip(pair, request, 60, 1)
    assert not any(isinstance(e, RequestFailed) for e in pair.at_ann)


def test_a_body_that_waits_for_credit_is_reset_after_a_minute() -> None:
    peer = ScriptedPeer()
    peer.send(FrameKind.REQUEST, 1, CREDIT.pack(10) + b"?")
    peer.node.respond_with_body(1, b"here", None, now=peer.now)
    peer.node.send(1, bytes(100))
    peer.receive()
    assert peer.node.handle_timer(peer.now) == []
    peer.send(FrameKind.CREDIT, 1, CREDIT.pack(10))
    peer.receive()
    assert peer.node.handle_timer(peer.now + 5) == []
    peer.send(FrameKind.PONG, 0, (1).to_bytes(8, "big"))
    assert peer.node.handle_timer(peer.now + 64) == []
    assert peer.node.handle_timer(peer.now + 65) == [RequestCanceled(1)]
    assert FrameKind.RESET in peer.kinds()


def test_send_capacity_tracks_the_queued_body() -> None:
    peer = ScriptedPeer()
    peer.send(FrameKind.REQUEST, 1, CREDIT.pack(0) + b"?")
    peer.node.respond_with_body(1, b"here", None, now=peer.now)
    assert peer.node.send_capacity(1) == 128 << 10
    peer.node.send(1, bytes(100 << 10))
    assert peer.node.send_capacity(1) == 28 << 10
    peer.send(FrameKind.CREDIT, 1, CREDIT.pack(50 << 10))
    peer.receive()
    assert peer.node.send_capacity(1) == 78 << 10


@pytest.mark.parametrize("length", [UNKNOWN_LENGTH, 1 << 20])
def test_stream_frame_triggers_credit_for_a_full_window(length: int) -> None:
    peer = ScriptedPeer()
    request = peer.node.request(b"?", now=peer.now, deadline=1000)
    (request_frame,) = (f for f in peer.receive() if f.kind is FrameKind.REQUEST)
    assert CREDIT.unpack_from(request_frame.payload) == (64 << 10,)
    (head,) = peer.send(FrameKind.STREAM, request, LENGTH.pack(length) + b"here")
    assert head == ResponseArrived(
        request, b"here", has_body=True, length=None if length == UNKNOWN_LENGTH else length
    )
    (more,) = peer.receive()
    assert CREDIT.unpack(more.payload) == (448 << 10,)


def test_body_that_fails_while_waiting_reserves_nothing_later() -> None:
    pair = opened(ReceiveBudget(MAX_CHUNK))
    holder, waiting = body(pair, 1 << 20), body(pair, 1 << 20)
    pair.bob.refuse(waiting, Code.FAILED, "disk")
    pair.flush()
    pair.ann.cancel(holder, now=pair.now)
    assert pair.reserved() == 0


def test_notices_are_dropped_while_the_other_side_does_not_read() -> None:
    pair = opened()
    for _ in range(10):
        pair.ann.notify(bytes(60_000))
    assert 256 << 10 <= len(pair.ann.data_to_send(1 << 30)) < (256 << 10) + 61_000
    pair.ann.notify(b"again")
    pair.flush()
    assert pair.at_bob[-1] == NoticeArrived(b"again")
