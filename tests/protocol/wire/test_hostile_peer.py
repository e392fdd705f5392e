"""A peer that violates the protocol loses its link, with the reason; frames that crossed ours are no violation."""

from __future__ import annotations

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.protocol.wire.events import (
    AnswerArrived,
    Broken,
    Code,
    Event,
    RequestArrived,
    RequestCancelled,
    RequestFailed,
)
from p2pmods.protocol.wire.frames import CREDIT, LENGTH, MAX_SLICE, PREFACE, UNKNOWN_LENGTH, FrameKind
from p2pmods.protocol.wire.mux import Mux
from p2pmods.protocol.wire.outgoing import Budget
from tests.protocol.wire.pair import Stranger

NO_CREDIT = CREDIT.pack(0)
CREDIT_1K = CREDIT.pack(1024)


def asked(*, deadline: float = 1000.0) -> tuple[Stranger, int]:
    """A peer that the node has sent a request."""
    stranger = Stranger()
    request = stranger.node.request(b"?", now=stranger.now, deadline=deadline)
    stranger.hears()
    return stranger, request


def streaming(length: int = UNKNOWN_LENGTH) -> tuple[Stranger, int]:
    stranger, request = asked()
    stranger.says(FrameKind.STREAM, request, LENGTH.pack(length) + b"here")
    stranger.hears()
    return stranger, request


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"GET / HTTP/1.1\r\n", "not the p2pmods protocol"),
        (b"\x16\x03\x01", "not the p2pmods protocol"),
        (b"p2pmods\x02", "version 2 (this node uses 1)"),
        (b"p2pmodz\x01", "not the p2pmods protocol"),
        (b"\0", "not the p2pmods protocol"),
    ],
)
def test_another_protocol_is_recognised_by_its_first_bytes(data: bytes, reason: str) -> None:
    mux = Mux(is_dialler=False, budget=Budget(), now=0)
    (event,) = mux.receive_data(data, now=0)
    assert isinstance(event, Broken)
    assert reason in event.reason


@pytest.mark.parametrize(
    ("kind", "request_id", "length", "reason"),
    [
        (0, 1, 0, "kind 0"),
        (12, 1, 10, "kind 12"),
        (255, 1, 10, "kind 255"),
        (FrameKind.REQUEST, 1, 4, "expected 5 to"),
        (FrameKind.REQUEST, 1, 65_541, "expected 5 to 65540"),
        (FrameKind.ANSWER, 2, 0, "expected 1 to"),
        (FrameKind.STREAM, 2, 8, "expected 9 to"),
        (FrameKind.DATA, 2, 0, "expected 1 to"),
        (FrameKind.DATA, 2, MAX_SLICE + 1, "expected 1 to 16384"),
        (FrameKind.END, 2, 1, "expected 0 to 0"),
        (FrameKind.RESET, 1, 1, "expected 2 to"),
        (FrameKind.RESET, 1, 203, "expected 2 to 202"),
        (FrameKind.CREDIT, 1, 3, "expected 4 to 4"),
        (FrameKind.NOTICE, 0, 0, "expected 1 to"),
        (FrameKind.NOTICE, 0, (1 << 24) - 1, "expected 1 to 65536"),
        (FrameKind.PING, 0, 7, "expected 8 to 8"),
        (FrameKind.GOAWAY, 0, 3, "expected 4 to"),
        (FrameKind.REQUEST, 0, 5, "REQUEST frame has invalid request ID 0"),
        (FrameKind.PING, 1, 8, "PING frame has invalid request ID 1"),
    ],
)
def test_a_frame_is_refused_by_its_head_alone(kind: int, request_id: int, length: int, reason: str) -> None:
    stranger = Stranger()
    head = struct.pack(">II", length << 8 | kind, request_id)
    stranger.events += stranger.node.receive_data(head, now=stranger.now)
    assert reason in stranger.verdict


@pytest.mark.parametrize(
    ("kind", "request_id", "payload", "reason"),
    [
        (FrameKind.REQUEST, 3, NO_CREDIT + b"?", "ID 3, expected 1"),
        (FrameKind.REQUEST, 2, NO_CREDIT + b"?", "from the wrong side"),
        (FrameKind.REQUEST, 1, CREDIT.pack((16 << 20) + 1) + b"?", "credit of 16777217 bytes"),
        (FrameKind.CREDIT, 1, CREDIT_1K, "unknown request"),
        (FrameKind.CREDIT, 2, CREDIT_1K, "from the wrong side"),
        (FrameKind.RESET, 1, b"\0\1", "unknown request"),
        (FrameKind.RESET, 2, b"\0\1", "not in progress"),
        (FrameKind.ANSWER, 2, b"!", "not in progress"),
        (FrameKind.ANSWER, 1, b"!", "from the wrong side"),
        (FrameKind.STREAM, 4, LENGTH.pack(1) + b"!", "not in progress"),
        (FrameKind.DATA, 2, b"!", "not in progress"),
        (FrameKind.END, 2, b"", "not in progress"),
        (FrameKind.PONG, 0, bytes(8), "PONG without PING"),
    ],
)
def test_a_frame_out_of_place_ends_the_link(kind: FrameKind, request_id: int, payload: bytes, reason: str) -> None:
    stranger = Stranger()
    stranger.says(kind, request_id, payload)
    assert reason in stranger.verdict
    (goodbye,) = (frame for frame in stranger.hears() if frame.kind is FrameKind.GOAWAY)
    assert reason in goodbye.payload.decode()


def test_an_id_is_never_used_again() -> None:
    stranger = Stranger()
    stranger.says(FrameKind.REQUEST, 1, NO_CREDIT + b"?")
    stranger.node.answer(1, b"!", now=stranger.now)
    stranger.hears()
    stranger.says(FrameKind.REQUEST, 1, NO_CREDIT + b"?")
    assert "ID 1, expected 3" in stranger.verdict


def test_a_second_answer_ends_the_link() -> None:
    stranger, request = asked()
    stranger.says(FrameKind.ANSWER, request, b"!")
    stranger.says(FrameKind.ANSWER, request, b"!")
    assert "not in progress" in stranger.verdict


@pytest.mark.parametrize(
    ("kind", "payload", "reason"),
    [(FrameKind.DATA, b"x", "unexpected DATA frame"), (FrameKind.END, b"", "unexpected END frame")],
)
def test_a_body_without_a_head_ends_the_link(kind: FrameKind, payload: bytes, reason: str) -> None:
    stranger, request = asked()
    stranger.says(kind, request, payload)
    assert stranger.verdict == reason


@pytest.mark.parametrize(
    ("kind", "payload", "reason"),
    [
        (FrameKind.STREAM, LENGTH.pack(5) + b"!", "unexpected STREAM frame"),
        (FrameKind.ANSWER, b"!", "unexpected ANSWER frame"),
    ],
)
def test_a_second_head_ends_the_link(kind: FrameKind, payload: bytes, reason: str) -> None:
    stranger, request = streaming()
    stranger.says(kind, request, payload)
    assert stranger.verdict == reason


def test_data_beyond_the_credit_ends_the_link() -> None:
    stranger, request = streaming()
    for _ in range(512 // 16):
        stranger.says(FrameKind.DATA, request, bytes(MAX_SLICE))
    assert stranger.verdict == ""
    stranger.says(FrameKind.DATA, request, b"x")
    assert stranger.verdict == "1 bytes of body data exceed the credit of 0"
    stranger.node.consumed(request, 32 * MAX_SLICE)
    assert stranger.budget.free == stranger.budget.total


def test_a_body_longer_than_announced_ends_the_link() -> None:
    stranger, request = streaming(10)
    stranger.says(FrameKind.DATA, request, bytes(11))
    assert stranger.verdict == "body is longer than the declared 10 bytes"


def test_a_body_shorter_than_announced_ends_the_link() -> None:
    stranger, request = streaming(10)
    stranger.says(FrameKind.DATA, request, bytes(9))
    stranger.says(FrameKind.END, request)
    assert stranger.verdict == "body has 9 of the declared 10 bytes"
    assert [e.code for e in stranger.events if isinstance(e, RequestFailed)] == [Code.LOST]


@pytest.mark.parametrize("is_streaming", [False, True])
@pytest.mark.parametrize("amount", [0, 16 << 20, (1 << 32) - 1])
def test_credit_is_bounded_and_never_zero(amount: int, is_streaming: bool) -> None:
    stranger = Stranger()
    stranger.says(FrameKind.REQUEST, 1, CREDIT_1K + b"?")
    if is_streaming:
        stranger.node.answer_stream(1, b"here", None, now=stranger.now)
    stranger.says(FrameKind.CREDIT, 1, CREDIT.pack(amount))
    assert stranger.verdict == f"invalid credit increment of {amount} bytes (current credit is 1024)"


def test_credit_that_comes_before_the_body_counts() -> None:
    stranger = Stranger()
    stranger.says(FrameKind.REQUEST, 1, NO_CREDIT + b"?")
    stranger.says(FrameKind.CREDIT, 1, CREDIT_1K)
    stranger.node.answer_stream(1, b"here", None, now=stranger.now)
    stranger.node.send(1, bytes(5000))
    assert [len(f.payload) for f in stranger.hears() if f.kind is FrameKind.DATA] == [1024]
    stranger.says(FrameKind.CREDIT, 1, CREDIT_1K)
    assert [len(f.payload) for f in stranger.hears()] == [1024]


def test_more_than_128_requests_at_once_end_the_link() -> None:
    stranger = Stranger()
    for number in range(128):
        stranger.says(FrameKind.REQUEST, 2 * number + 1, NO_CREDIT + b"?")
    assert stranger.verdict == ""
    stranger.says(FrameKind.REQUEST, 257, NO_CREDIT + b"?")
    assert stranger.verdict == "more than 128 concurrent requests"


def test_answers_that_are_not_read_count_as_requests_under_way() -> None:
    stranger = Stranger()
    for number in range(129):
        stranger.says(FrameKind.REQUEST, 2 * number + 1, NO_CREDIT + b"?")
        stranger.node.refuse(2 * number + 1, Code.UNKNOWN, "")
    assert stranger.verdict == "more than 128 concurrent requests"


def test_requests_made_only_to_be_cancelled_are_bounded() -> None:
    stranger = Stranger()
    for number in range(513):
        stranger.says(FrameKind.REQUEST, 2 * number + 1, NO_CREDIT + b"?")
        stranger.says(FrameKind.RESET, 2 * number + 1, b"\0\1")
        stranger.hears()
    assert stranger.verdict == "too many canceled requests"


def test_occasional_cancellations_are_allowed() -> None:
    stranger = Stranger()
    for number in range(2000):
        stranger.now += 1 / 50
        stranger.says(FrameKind.REQUEST, 2 * number + 1, NO_CREDIT + b"?")
        stranger.says(FrameKind.RESET, 2 * number + 1, b"\0\1")
        stranger.hears()
    assert stranger.verdict == ""


def test_a_second_ping_before_the_pong_ends_the_link() -> None:
    stranger = Stranger()
    for token in (b"11111111", b"22222222"):
        stranger.says(FrameKind.PING, 0, token)
        assert [f.payload for f in stranger.hears() if f.kind is FrameKind.PONG] == [token]
    stranger.says(FrameKind.PING, 0, bytes(8))
    stranger.says(FrameKind.PING, 0, bytes(8))
    assert stranger.verdict == "PING before the previous PING was answered"


def test_a_request_after_goaway_ends_the_link() -> None:
    stranger = Stranger()
    stranger.says(FrameKind.GOAWAY, 0, bytes(4) + b"bye")
    stranger.says(FrameKind.REQUEST, 1, NO_CREDIT + b"?")
    assert stranger.verdict == "request after GOAWAY"


def test_a_request_that_crossed_our_goaway_is_ignored() -> None:
    stranger = Stranger()
    stranger.node.go_away("bye")
    assert stranger.says(FrameKind.REQUEST, 1, NO_CREDIT + b"?") == []
    assert stranger.says(FrameKind.RESET, 1, b"\0\1") == []
    assert stranger.says(FrameKind.CREDIT, 1, CREDIT_1K) == []


@pytest.mark.parametrize(("kind", "payload"), [(FrameKind.CREDIT, CREDIT_1K), (FrameKind.RESET, b"\0\1")])
def test_frames_that_crossed_our_last_one_are_ignored(kind: FrameKind, payload: bytes) -> None:
    stranger = Stranger()
    stranger.says(FrameKind.REQUEST, 1, NO_CREDIT + b"?")
    stranger.node.answer(1, b"!", now=stranger.now)
    assert stranger.says(kind, 1, payload) == []
    assert stranger.kinds() == [FrameKind.ANSWER]
    assert stranger.says(kind, 1, payload) == []
    assert stranger.verdict == ""


def test_a_body_that_waits_for_credit_can_be_cancelled() -> None:
    stranger = Stranger()
    stranger.says(FrameKind.REQUEST, 1, NO_CREDIT + b"?")
    stranger.node.answer_stream(1, b"here", 5, now=stranger.now)
    stranger.node.send(1, b"12345")
    stranger.node.end(1)
    stranger.hears()
    assert stranger.says(FrameKind.RESET, 1, b"\0\1") == []
    assert stranger.kinds() == [FrameKind.RESET]
    assert stranger.node.is_quiet


def test_data_for_a_cancelled_request_is_dropped() -> None:
    stranger, request = asked()
    stranger.node.cancel(request, now=stranger.now)
    assert stranger.says(FrameKind.STREAM, request, LENGTH.pack(UNKNOWN_LENGTH) + b"!") == []
    for _ in range(4):
        assert stranger.says(FrameKind.DATA, request, bytes(MAX_SLICE)) == []
    assert stranger.says(FrameKind.DATA, request, b"x") != []
    assert "exceed the credit of 0" in stranger.verdict
    assert stranger.budget.free == stranger.budget.total


@pytest.mark.parametrize("code", [Code.MOVED, Code.LOST])
def test_codes_that_only_this_side_can_know_are_replaced(code: Code) -> None:
    stranger, request = asked()
    (failed,) = stranger.says(FrameKind.RESET, request, code.to_bytes(2, "big") + b"again!")
    assert failed == RequestFailed(request, Code.FAILED, "again!")


def test_a_cancellation_must_be_acknowledged() -> None:
    stranger, request = asked()
    stranger.node.cancel(request, now=stranger.now)
    stranger.says(FrameKind.PING, 0, bytes(8))  # it is there, and answers nothing
    stranger.events += stranger.node.handle_timer(stranger.now + 29.9)
    assert stranger.verdict == ""
    stranger.events += stranger.node.handle_timer(stranger.now + 30)
    assert stranger.verdict == "timed out waiting for a cancellation to be acknowledged"


def test_a_silent_peer_is_dropped_after_a_ping_and_ten_seconds() -> None:
    stranger = Stranger()
    stranger.node.handle_timer(stranger.now)
    (ping,) = (f for f in stranger.hears() if f.kind is FrameKind.PING)
    stranger.says(FrameKind.PONG, 0, ping.payload)
    assert stranger.node.next_timer() == stranger.now + 15
    assert stranger.node.handle_timer(stranger.now + 14.9) == []
    assert stranger.kinds() == []
    stranger.node.handle_timer(stranger.now + 15)
    assert stranger.kinds() == [FrameKind.PING]
    assert stranger.node.next_timer() == stranger.now + 25
    stranger.events += stranger.node.handle_timer(stranger.now + 24.9)
    assert stranger.verdict == ""
    stranger.events += stranger.node.handle_timer(stranger.now + 25)
    assert stranger.verdict == "timed out: no data for 10 s"


def test_a_silent_peer_that_owes_an_answer_is_dropped_sooner() -> None:
    stranger = Stranger()
    stranger.node.handle_timer(stranger.now)
    (ping,) = (f for f in stranger.hears() if f.kind is FrameKind.PING)
    stranger.says(FrameKind.PONG, 0, ping.payload)
    stranger.node.request(b"?", now=stranger.now, deadline=1e9)
    stranger.hears()
    assert stranger.node.next_timer() == stranger.now + 2
    assert stranger.node.handle_timer(stranger.now + 1.9) == []
    assert stranger.kinds() == []
    stranger.node.handle_timer(stranger.now + 2)
    assert stranger.kinds() == [FrameKind.PING]
    assert stranger.node.next_timer() == stranger.now + 7
    stranger.events += stranger.node.handle_timer(stranger.now + 6.9)
    assert stranger.verdict == ""
    stranger.events += stranger.node.handle_timer(stranger.now + 7)
    assert stranger.verdict == "timed out: no data for 5 s"


def test_an_endless_frame_is_buffered_only_up_to_its_bound() -> None:
    stranger = Stranger()
    head = struct.pack(">II", 65_536 << 8 | FrameKind.NOTICE, 0)
    events: list[Event] = stranger.node.receive_data(head + bytes(65_535), now=stranger.now)
    assert events == []
    (notice,) = stranger.node.receive_data(b"\0" + head, now=stranger.now)
    assert len(getattr(notice, "message", b"")) == 65_536


@given(st.binary(max_size=300))
def test_no_bytes_from_a_peer_raise(data: bytes) -> None:
    stranger = Stranger()
    stranger.node.receive_data(data, now=stranger.now)
    stranger.node.data_to_send(1 << 20)
    stranger.node.handle_timer(stranger.now + 100)


frames = st.tuples(st.sampled_from(FrameKind), st.integers(0, 6), st.binary(max_size=20))


@given(st.lists(frames, max_size=30))
def test_no_order_of_frames_raises_or_keeps_room(said: list[tuple[FrameKind, int, bytes]]) -> None:
    stranger = Stranger()
    for _ in range(3):
        stranger.node.request(b"?", now=stranger.now, deadline=1000)
    for kind, request, payload in said:
        for event in stranger.says(kind, request, payload):
            if isinstance(event, RequestArrived):
                stranger.node.answer_stream(event.id, b"here", None, now=stranger.now)
                stranger.node.send(event.id, bytes(100))
        stranger.hears()
    stranger.node.lost("the end")
    for request in (2, 4, 6):
        stranger.node.cancel(request, now=stranger.now)
    assert stranger.budget.free == stranger.budget.total


def test_broken_is_the_last_event() -> None:
    stranger, request = asked()
    events = stranger.node.receive_data(PREFACE, now=stranger.now)
    assert [type(e) for e in events] == [RequestFailed, Broken]
    assert stranger.says(FrameKind.ANSWER, request, b"!") == []
    assert not any(isinstance(e, AnswerArrived | RequestCancelled) for e in stranger.events)
