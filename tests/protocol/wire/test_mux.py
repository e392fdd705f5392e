"""Tests of a link's guarantees, using two connected multiplexers."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.protocol.wire.events import (
    BodyEnded,
    Broken,
    Code,
    DataArrived,
    Event,
    GoingAway,
    NoticeArrived,
    Opened,
    RequestArrived,
    RequestCanceled,
    RequestFailed,
    ResponseArrived,
)
from p2pmods.protocol.wire.frames import HEADER, MAX_CHUNK
from tests.protocol.wire.pair import Pair


def received_body(events: list[Event], request: int) -> bytes:
    return b"".join(e.data for e in events if isinstance(e, DataArrived) and e.id == request)


def opened() -> Pair:
    pair = Pair()
    pair.flush()
    return pair


def test_both_sides_report_the_others_preface() -> None:
    pair = opened()
    assert pair.at_ann == pair.at_bob == [Opened()]


def test_a_request_is_answered() -> None:
    pair = opened()
    request = pair.ask(b"have you?")
    pair.flush()
    assert pair.at_bob[-1] == RequestArrived(request, b"have you?")
    pair.bob.respond(request, b"yes", now=pair.now)
    pair.flush()
    assert pair.at_ann[-1] == ResponseArrived(request, b"yes")
    assert pair.ann.is_idle
    assert pair.bob.is_idle
    assert pair.reserved() == 0


def test_both_sides_ask_at_once_and_answers_come_in_any_order() -> None:
    pair = opened()
    first, second = pair.ask(b"1"), pair.ask(b"2")
    bob_request = pair.bob.request(b"3", now=pair.now, deadline=200)
    pair.flush()
    pair.bob.respond(second, b"two", now=pair.now)
    pair.bob.respond(first, b"one", now=pair.now)
    pair.ann.respond(bob_request, b"three", now=pair.now)
    pair.flush()
    assert pair.at_ann[-2:] == [ResponseArrived(second, b"two"), ResponseArrived(first, b"one")]
    assert pair.at_bob[-1] == ResponseArrived(bob_request, b"three")


def stream(pair: Pair, body: bytes, *, length: int | None) -> int:
    request = pair.ask()
    pair.flush()
    pair.bob.respond_with_body(request, b"here", length, now=pair.now)
    pair.bob.send(request, body)
    pair.bob.end(request)
    return request


@pytest.mark.parametrize("length", [None, 50_000])
def test_body_arrives_complete_in_chunks(length: int | None) -> None:
    pair = opened()
    body = bytes(range(250)) * 200
    request = stream(pair, body, length=length)
    pair.flush()
    assert ResponseArrived(request, b"here", has_body=True, length=length) in pair.at_ann
    assert received_body(pair.at_ann, request) == body
    assert pair.at_ann[-1] == BodyEnded(request)
    assert max(len(e.data) for e in pair.at_ann if isinstance(e, DataArrived)) <= MAX_CHUNK


def test_an_empty_body_is_a_body() -> None:
    pair = opened()
    request = stream(pair, b"", length=0)
    pair.flush()
    assert pair.at_ann[-2:] == [ResponseArrived(request, b"here", has_body=True, length=0), BodyEnded(request)]
    assert pair.reserved() == 0


def test_a_control_frame_goes_ahead_of_bodies() -> None:
    pair = opened()
    stream(pair, bytes(500_000), length=500_000)
    pair.to_ann(pair.bob.data_to_send(MAX_CHUNK))
    pair.bob.notify(b"urgent")
    pair.to_ann(pair.bob.data_to_send(1))
    assert pair.at_ann[-1] == NoticeArrived(b"urgent")


def test_bodies_are_interleaved_round_robin() -> None:
    pair = opened()
    first, second = pair.ask(), pair.ask()
    pair.flush()
    for request in (first, second):
        pair.bob.respond_with_body(request, b"here", None, now=pair.now)
        pair.bob.send(request, bytes(60_000))
    pair.to_ann(pair.bob.data_to_send(4 * MAX_CHUNK))
    turns = [e.id for e in pair.at_ann if isinstance(e, DataArrived)]
    assert turns[:4] == [first, second, first, second]


def test_data_to_send_exceeds_its_limit_by_less_than_a_frame() -> None:
    pair = opened()
    stream(pair, bytes(500_000), length=500_000)
    assert 20_000 <= len(pair.bob.data_to_send(20_000)) <= 20_000 + MAX_CHUNK + HEADER.size


def test_a_cancellation_frees_the_budget_at_once() -> None:
    pair = opened()
    request = stream(pair, bytes(2_000_000), length=2_000_000)
    pair.flush()
    pair.ann.cancel(request, now=pair.now)
    assert pair.reserved() == 0
    seen = len(pair.at_ann)
    pair.flush()
    assert pair.at_ann[seen:] == []
    assert pair.ann.is_idle
    assert pair.bob.is_idle
    assert not pair.bob._incoming.get_open(request)


def test_responder_is_notified_of_a_cancellation() -> None:
    pair = opened()
    request = pair.ask()
    pair.flush()
    pair.ann.cancel(request, now=pair.now)
    pair.flush()
    assert pair.at_bob[-1] == RequestCanceled(request)
    pair.bob.respond(request, b"too late", now=pair.now)
    assert not pair.bob.has_output


@pytest.mark.parametrize("body", [0, 100_000])
def test_an_answer_that_crosses_a_cancellation_is_dropped(body: int) -> None:
    pair = opened()
    request = stream(pair, bytes(body), length=body)
    crossing = pair.bob.data_to_send(1 << 20)
    pair.ann.cancel(request, now=pair.now)
    pair.to_ann(crossing)
    pair.flush()
    pair.advance(60)
    assert all(isinstance(e, Opened) for e in pair.at_ann)
    assert not any(isinstance(e, RequestFailed) for e in pair.at_bob)
    assert pair.ann.is_idle
    assert pair.bob.is_idle


def test_a_refusal_has_a_code_and_a_reason() -> None:
    pair = opened()
    request = pair.ask()
    pair.flush()
    pair.bob.refuse(request, 70, "not\nhere")
    pair.flush()
    assert pair.at_ann[-1] == RequestFailed(request, 70, "not\\nhere")
    assert pair.reserved() == 0


def test_a_refusal_during_a_body_drops_what_is_queued() -> None:
    pair = opened()
    request = stream_without_end(pair)
    pair.to_ann(pair.bob.data_to_send(MAX_CHUNK))
    pair.bob.refuse(request, Code.FAILED, "disk")
    pair.flush()
    assert pair.at_ann[-1] == RequestFailed(request, Code.FAILED, "disk")
    assert len(received_body(pair.at_ann, request)) <= 2 * MAX_CHUNK
    assert pair.reserved() == 0


def stream_without_end(pair: Pair) -> int:
    request = pair.ask()
    pair.flush()
    pair.bob.respond_with_body(request, b"here", None, now=pair.now)
    pair.bob.send(request, bytes(100_000))
    return request


def test_a_body_of_a_wrong_length_is_not_sent() -> None:
    pair = opened()
    request = pair.ask()
    pair.flush()
    pair.bob.respond_with_body(request, b"here", 10, now=pair.now)
    with pytest.raises(ValueError, match="longer than the declared 10"):
        pair.bob.send(request, bytes(11))
    pair.bob.send(request, bytes(9))
    with pytest.raises(ValueError, match="9 of the declared 10"):
        pair.bob.end(request)


def test_a_notice_arrives_without_an_answer() -> None:
    pair = opened()
    pair.ann.notify(b"by the way")
    pair.flush()
    assert pair.at_bob[-1] == NoticeArrived(b"by the way")
    assert pair.ann.is_idle


def test_at_most_128_requests_are_in_flight() -> None:
    pair = opened()
    requests = [pair.ask() for _ in range(128)]
    assert not pair.ann.can_request
    pair.flush()
    pair.bob.respond(requests[5], b"!", now=pair.now)
    pair.flush()
    assert pair.ann.can_request


def test_go_away_finishes_requests_and_the_rest_can_go_elsewhere() -> None:
    pair = opened()
    early = pair.ask(b"early")
    pair.flush()
    late = pair.ask(b"late")
    pair.bob.go_away("another link")
    pair.to_ann(pair.bob.data_to_send(1000))
    assert pair.at_ann[-2:] == [GoingAway("another link"), RequestFailed(late, Code.MOVED, "")]
    assert not pair.ann.can_request
    pair.bob.respond(early, b"still here", now=pair.now)
    pair.flush()
    assert pair.at_ann[-1] == ResponseArrived(early, b"still here")
    assert pair.ann.is_idle
    assert pair.bob.is_idle
    assert RequestArrived(late, b"late") not in pair.at_bob


def test_requests_in_flight_fail_when_the_link_is_lost() -> None:
    pair = opened()
    request, bob_request = pair.ask(), pair.bob.request(b"?", now=pair.now, deadline=200)
    pair.flush()
    assert pair.ann.lost("reset") == [RequestFailed(request, Code.LOST, "reset"), RequestCanceled(bob_request)]
    assert pair.reserved() == 0
    assert pair.ann.lost("again") == []
    assert pair.ann.receive_data(b"anything", now=pair.now) == []
    assert pair.ann.handle_timer(pair.now + 1000) == []


def test_requests_before_the_preface_can_go_elsewhere() -> None:
    pair = Pair()
    request = pair.ask()
    assert pair.ann.lost("refused") == [RequestFailed(request, Code.MOVED, "refused")]


def test_the_round_trip_is_measured_at_once() -> None:
    pair = opened()
    pair.ann.handle_timer(pair.now)
    ping = pair.ann.data_to_send(1000)
    pair.now += 0.020
    pair.to_bob(ping)
    pair.to_ann(pair.bob.data_to_send(1000))
    assert pair.ann.round_trip == pytest.approx(0.020)


def test_a_link_that_waits_long_for_an_answer_stays_open() -> None:
    pair = opened()
    pair.ask()
    pair.advance(600)
    assert not [event for event in pair.at_ann + pair.at_bob if isinstance(event, Broken)]


def test_an_idle_link_stays_open() -> None:
    pair = opened()
    pair.advance(3600)
    assert pair.at_ann == pair.at_bob == [Opened()]


actions = st.lists(
    st.tuples(st.sampled_from(["ask", "stream", "answer", "refuse", "cancel", "notify"]), st.integers(0, 40_000)),
    max_size=25,
)


@pytest.mark.slow
@given(actions, st.lists(st.integers(1, 3000), min_size=1, max_size=20), st.integers(1, 70_000))
def test_the_events_do_not_depend_on_how_bytes_are_split(
    todo: list[tuple[str, int]], chunk_sizes: list[int], limit: int
) -> None:
    pair = opened()
    pair.ann.handle_timer(pair.now)
    asked: list[int] = []
    for step, (action, number) in enumerate(todo):
        _act(pair, action, number, asked)
        if step % 3 == 2:
            pair.flush()
    pair.flush()
    outgoing = b"".join(iter(lambda: pair.bob.data_to_send(limit), b""))
    assert outgoing == b""
    _replay(todo, chunk_sizes, limit, pair)


def _replay(todo: list[tuple[str, int]], chunk_sizes: list[int], limit: int, first: Pair) -> None:
    """Repeat the same actions with the bytes split into chunks, and compare the events."""
    again = Pair()
    _flush_in_chunks(again, chunk_sizes, limit)
    again.ann.handle_timer(again.now)
    asked: list[int] = []
    for step, (action, number) in enumerate(todo):
        _act(again, action, number, asked)
        if step % 3 == 2:
            _flush_in_chunks(again, chunk_sizes, limit)
    _flush_in_chunks(again, chunk_sizes, limit)
    assert _normalize(again.at_ann) == _normalize(first.at_ann)
    assert _normalize(again.at_bob) == _normalize(first.at_bob)
    assert again.reserved() == first.reserved()


def _act(pair: Pair, action: str, number: int, asked: list[int]) -> None:
    request = asked[number % len(asked)] if asked else 1
    if action == "ask":
        asked.append(pair.ask(b"q" * (number % 500 + 1)))
    elif action == "notify":
        pair.ann.notify(b"n" * (number % 500 + 1))
    elif action == "cancel":
        pair.ann.cancel(request, now=pair.now)
    elif action == "answer":
        pair.bob.respond(request, b"a" * (number % 500 + 1), now=pair.now)
    elif action == "refuse":
        pair.bob.refuse(request, 64, "no")
    elif action == "stream" and pair.bob._incoming.get_open(request):
        pair.bob.respond_with_body(request, b"s", number, now=pair.now)
        pair.bob.send(request, b"b" * number)
        pair.bob.end(request)


def _flush_in_chunks(pair: Pair, chunk_sizes: list[int], limit: int) -> None:
    while pair.ann.has_output or pair.bob.has_output:
        for source, deliver in ((pair.ann, pair.to_bob), (pair.bob, pair.to_ann)):
            _deliver_in_chunks(source.data_to_send(limit), chunk_sizes, deliver)


def _deliver_in_chunks(data: bytes, chunk_sizes: list[int], deliver: object) -> None:
    at = turn = 0
    while at < len(data):
        size = chunk_sizes[turn % len(chunk_sizes)]
        deliver(data[at : at + size])  # type: ignore[operator]
        at += size
        turn += 1


def _normalize(events: list[Event]) -> list[object]:
    """Group the events by request and join each body, since chunking and the order of bodies may differ."""
    ids = sorted({e.id for e in events if hasattr(e, "id")})
    normalized: list[object] = [e for e in events if not hasattr(e, "id")]
    for request in ids:
        normalized += [e for e in events if getattr(e, "id", 0) == request and not isinstance(e, DataArrived)]
        normalized.append(received_body(events, request))
    return normalized


def test_ids_are_odd_for_the_dialer_and_even_for_the_other_side() -> None:
    pair = opened()
    assert [pair.ask() for _ in range(3)] == [1, 3, 5]
    assert [pair.bob.request(b"?", now=0, deadline=1) for _ in range(3)] == [2, 4, 6]


def test_oversized_frame_is_refused_by_the_sender() -> None:
    pair = opened()
    with pytest.raises(ValueError, match="65540"):
        pair.ask(bytes(65_537))
    assert pair.ann.is_idle
    assert pair.reserved() == 0
