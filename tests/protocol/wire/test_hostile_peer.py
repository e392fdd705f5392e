"""Tests that a protocol violation closes the link with a reason, and that frames that cross in transit do not."""

from __future__ import annotations

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.protocol.wire.events import (
    Broken,
    Code,
    Event,
    RequestArrived,
    RequestCanceled,
    RequestFailed,
    ResponseArrived,
)
from p2pmods.protocol.wire.frames import CREDIT, LENGTH, MAX_CHUNK, PREFACE, UNKNOWN_LENGTH, FrameKind
from p2pmods.protocol.wire.mux import Mux
from p2pmods.protocol.wire.outgoing import ReceiveBudget
from tests.protocol.wire.pair import ScriptedPeer

NO_CREDIT = CREDIT.pack(0)
CREDIT_1K = CREDIT.pack(1024)


def peer_with_request(*, deadline: float = 1000.0) -> tuple[ScriptedPeer, int]:
    """Return a peer to which the node has sent a request, and the request's ID."""
    peer = ScriptedPeer()
    request = peer.node.request(b"?", now=peer.now, deadline=deadline)
    peer.receive()
    return peer, request


def streaming(length: int = UNKNOWN_LENGTH) -> tuple[ScriptedPeer, int]:
    peer, request = peer_with_request()
    peer.send(FrameKind.STREAM, request, LENGTH.pack(length) + b"here")
    peer.receive()
    return peer, request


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
def test_another_protocol_is_recognized_by_its_first_bytes(data: bytes, reason: str) -> None:
    mux = Mux(is_dialer=False, budget=ReceiveBudget(), now=0)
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
        (FrameKind.DATA, 2, MAX_CHUNK + 1, "expected 1 to 16384"),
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
def test_invalid_frame_is_refused_by_its_header_alone(kind: int, request_id: int, length: int, reason: str) -> None:
    peer = ScriptedPeer()
    head = struct.pack(">II", length << 8 | kind, request_id)
    peer.events += peer.node.receive_data(head, now=peer.now)
    assert reason in peer.close_reason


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
def test_unexpected_frame_ends_the_link(kind: FrameKind, request_id: int, payload: bytes, reason: str) -> None:
    peer = ScriptedPeer()
    peer.send(kind, request_id, payload)
    assert reason in peer.close_reason
    (goaway,) = (frame for frame in peer.receive() if frame.kind is FrameKind.GOAWAY)
    assert reason in goaway.payload.decode()


def test_an_id_is_never_used_again() -> None:
    peer = ScriptedPeer()
    peer.send(FrameKind.REQUEST, 1, NO_CREDIT + b"?")
    peer.node.respond(1, b"!", now=peer.now)
    peer.receive()
    peer.send(FrameKind.REQUEST, 1, NO_CREDIT + b"?")
    assert "ID 1, expected 3" in peer.close_reason


def test_a_second_answer_ends_the_link() -> None:
    peer, request = peer_with_request()
    peer.send(FrameKind.ANSWER, request, b"!")
    peer.send(FrameKind.ANSWER, request, b"!")
    assert "not in progress" in peer.close_reason


@pytest.mark.parametrize(
    ("kind", "payload", "reason"),
    [(FrameKind.DATA, b"x", "unexpected DATA frame"), (FrameKind.END, b"", "unexpected END frame")],
)
def test_a_body_without_a_head_ends_the_link(kind: FrameKind, payload: bytes, reason: str) -> None:
    peer, request = peer_with_request()
    peer.send(kind, request, payload)
    assert peer.close_reason == reason


@pytest.mark.parametrize(
    ("kind", "payload", "reason"),
    [
        (FrameKind.STREAM, LENGTH.pack(5) + b"!", "unexpected STREAM frame"),
        (FrameKind.ANSWER, b"!", "unexpected ANSWER frame"),
    ],
)
def test_a_second_head_ends_the_link(kind: FrameKind, payload: bytes, reason: str) -> None:
    peer, request = streaming()
    peer.send(kind, request, payload)
    assert peer.close_reason == reason


def test_data_beyond_the_credit_ends_the_link() -> None:
    peer, request = streaming()
    for _ in range(512 // 16):
        peer.send(FrameKind.DATA, request, bytes(MAX_CHUNK))
    assert peer.close_reason == ""
    peer.send(FrameKind.DATA, request, b"x")
    assert peer.close_reason == "1 bytes of body data exceed the credit of 0"
    peer.node.consumed(request, 32 * MAX_CHUNK)
    assert peer.budget.free == peer.budget.total


def test_a_body_longer_than_announced_ends_the_link() -> None:
    peer, request = streaming(10)
    peer.send(FrameKind.DATA, request, bytes(11))
    assert peer.close_reason == "body is longer than the declared 10 bytes"


def test_a_body_shorter_than_announced_ends_the_link() -> None:
    peer, request = streaming(10)
    peer.send(FrameKind.DATA, request, bytes(9))
    peer.send(FrameKind.END, request)
    assert peer.close_reason == "body has 9 of the declared 10 bytes"
    assert [e.code for e in peer.events if isinstance(e, RequestFailed)] == [Code.LOST]


@pytest.mark.parametrize("is_streaming", [False, True])
@pytest.mark.parametrize("amount", [0, 16 << 20, (1 << 32) - 1])
def test_credit_is_bounded_and_never_zero(amount: int, is_streaming: bool) -> None:
    peer = ScriptedPeer()
    peer.send(FrameKind.REQUEST, 1, CREDIT_1K + b"?")
    if is_streaming:
        peer.node.respond_with_body(1, b"here", None, now=peer.now)
    peer.send(FrameKind.CREDIT, 1, CREDIT.pack(amount))
    assert peer.close_reason == f"invalid credit increment of {amount} bytes (current credit is 1024)"


def test_credit_that_comes_before_the_body_counts() -> None:
    peer = ScriptedPeer()
    peer.send(FrameKind.REQUEST, 1, NO_CREDIT + b"?")
    peer.send(FrameKind.CREDIT, 1, CREDIT_1K)
    peer.node.respond_with_body(1, b"here", None, now=peer.now)
    peer.node.send(1, bytes(5000))
    assert [len(f.payload) for f in peer.receive() if f.kind is FrameKind.DATA] == [1024]
    peer.send(FrameKind.CREDIT, 1, CREDIT_1K)
    assert [len(f.payload) for f in peer.receive()] == [1024]


def test_more_than_128_requests_at_once_end_the_link() -> None:
    peer = ScriptedPeer()
    for number in range(128):
        peer.send(FrameKind.REQUEST, 2 * number + 1, NO_CREDIT + b"?")
    assert peer.close_reason == ""
    peer.send(FrameKind.REQUEST, 257, NO_CREDIT + b"?")
    assert peer.close_reason == "more than 128 concurrent requests"


def test_unread_responses_count_as_requests_in_flight() -> None:
    peer = ScriptedPeer()
    for number in range(129):
        peer.send(FrameKind.REQUEST, 2 * number + 1, NO_CREDIT + b"?")
        peer.node.refuse(2 * number + 1, Code.UNKNOWN, "")
    assert peer.close_reason == "more than 128 concurrent requests"


def test_cancellations_are_rate_limited() -> None:
    peer = ScriptedPeer()
    for number in range(513):
        peer.send(FrameKind.REQUEST, 2 * number + 1, NO_CREDIT + b"?")
        peer.send(FrameKind.RESET, 2 * number + 1, b"\0\1")
        peer.receive()
    assert peer.close_reason == "too many canceled requests"


def test_occasional_cancellations_are_allowed() -> None:
    peer = ScriptedPeer()
    for number in range(2000):
        peer.now += 1 / 50
        peer.send(FrameKind.REQUEST, 2 * number + 1, NO_CREDIT + b"?")
        peer.send(FrameKind.RESET, 2 * number + 1, b"\0\1")
        peer.receive()
    assert peer.close_reason == ""


def test_a_second_ping_before_the_pong_ends_the_link() -> None:
    peer = ScriptedPeer()
    for token in (b"11111111", b"22222222"):
        peer.send(FrameKind.PING, 0, token)
        assert [f.payload for f in peer.receive() if f.kind is FrameKind.PONG] == [token]
    peer.send(FrameKind.PING, 0, bytes(8))
    peer.send(FrameKind.PING, 0, bytes(8))
    assert peer.close_reason == "PING before the previous PING was answered"


def test_a_request_after_goaway_ends_the_link() -> None:
    peer = ScriptedPeer()
    peer.send(FrameKind.GOAWAY, 0, bytes(4) + b"bye")
    peer.send(FrameKind.REQUEST, 1, NO_CREDIT + b"?")
    assert peer.close_reason == "request after GOAWAY"


def test_a_request_that_crossed_our_goaway_is_ignored() -> None:
    peer = ScriptedPeer()
    peer.node.go_away("bye")
    assert peer.send(FrameKind.REQUEST, 1, NO_CREDIT + b"?") == []
    assert peer.send(FrameKind.RESET, 1, b"\0\1") == []
    assert peer.send(FrameKind.CREDIT, 1, CREDIT_1K) == []


@pytest.mark.parametrize(("kind", "payload"), [(FrameKind.CREDIT, CREDIT_1K), (FrameKind.RESET, b"\0\1")])
def test_frames_that_crossed_our_last_one_are_ignored(kind: FrameKind, payload: bytes) -> None:
    peer = ScriptedPeer()
    peer.send(FrameKind.REQUEST, 1, NO_CREDIT + b"?")
    peer.node.respond(1, b"!", now=peer.now)
    assert peer.send(kind, 1, payload) == []
    assert peer.kinds() == [FrameKind.ANSWER]
    assert peer.send(kind, 1, payload) == []
    assert peer.close_reason == ""


def test_body_that_waits_for_credit_can_be_canceled() -> None:
    peer = ScriptedPeer()
    peer.send(FrameKind.REQUEST, 1, NO_CREDIT + b"?")
    peer.node.respond_with_body(1, b"here", 5, now=peer.now)
    peer.node.send(1, b"12345")
    peer.node.end(1)
    peer.receive()
    assert peer.send(FrameKind.RESET, 1, b"\0\1") == []
    assert peer.kinds() == [FrameKind.RESET]
    assert peer.node.is_idle


def test_data_for_a_canceled_request_is_dropped() -> None:
    peer, request = peer_with_request()
    peer.node.cancel(request, now=peer.now)
    assert peer.send(FrameKind.STREAM, request, LENGTH.pack(UNKNOWN_LENGTH) + b"!") == []
    for _ in range(4):
        assert peer.send(FrameKind.DATA, request, bytes(MAX_CHUNK)) == []
    assert peer.send(FrameKind.DATA, request, b"x") != []
    assert "exceed the credit of 0" in peer.close_reason
    assert peer.budget.free == peer.budget.total


@pytest.mark.parametrize("code", [Code.MOVED, Code.LOST])
def test_local_only_codes_from_a_peer_are_replaced(code: Code) -> None:
    peer, request = peer_with_request()
    (failed,) = peer.send(FrameKind.RESET, request, code.to_bytes(2, "big") + b"again!")
    assert failed == RequestFailed(request, Code.FAILED, "again!")


def test_a_cancellation_must_be_acknowledged() -> None:
    peer, request = peer_with_request()
    peer.node.cancel(request, now=peer.now)
    peer.send(FrameKind.PING, 0, bytes(8))  # the peer is alive, but does not acknowledge
    peer.events += peer.node.handle_timer(peer.now + 29.9)
    assert peer.close_reason == ""
    peer.events += peer.node.handle_timer(peer.now + 30)
    assert peer.close_reason == "timed out waiting for a cancellation to be acknowledged"


def test_unresponsive_peer_is_dropped_ten_seconds_after_a_ping() -> None:
    peer = ScriptedPeer()
    peer.node.handle_timer(peer.now)
    (ping,) = (f for f in peer.receive() if f.kind is FrameKind.PING)
    peer.send(FrameKind.PONG, 0, ping.payload)
    assert peer.node.next_timer() == peer.now + 15
    assert peer.node.handle_timer(peer.now + 14.9) == []
    assert peer.kinds() == []
    peer.node.handle_timer(peer.now + 15)
    assert peer.kinds() == [FrameKind.PING]
    assert peer.node.next_timer() == peer.now + 25
    peer.events += peer.node.handle_timer(peer.now + 24.9)
    assert peer.close_reason == ""
    peer.events += peer.node.handle_timer(peer.now + 25)
    assert peer.close_reason == "timed out: no data for 10 s"


def test_unresponsive_peer_is_dropped_sooner_while_a_request_is_in_flight() -> None:
    peer = ScriptedPeer()
    peer.node.handle_timer(peer.now)
    (ping,) = (f for f in peer.receive() if f.kind is FrameKind.PING)
    peer.send(FrameKind.PONG, 0, ping.payload)
    peer.node.request(b"?", now=peer.now, deadline=1e9)
    peer.receive()
    assert peer.node.next_timer() == peer.now + 2
    assert peer.node.handle_timer(peer.now + 1.9) == []
    assert peer.kinds() == []
    peer.node.handle_timer(peer.now + 2)
    assert peer.kinds() == [FrameKind.PING]
    assert peer.node.next_timer() == peer.now + 7
    peer.events += peer.node.handle_timer(peer.now + 6.9)
    assert peer.close_reason == ""
    peer.events += peer.node.handle_timer(peer.now + 7)
    assert peer.close_reason == "timed out: no data for 5 s"


def test_an_endless_frame_is_buffered_only_up_to_its_bound() -> None:
    peer = ScriptedPeer()
    head = struct.pack(">II", 65_536 << 8 | FrameKind.NOTICE, 0)
    events: list[Event] = peer.node.receive_data(head + bytes(65_535), now=peer.now)
    assert events == []
    (notice,) = peer.node.receive_data(b"\0" + head, now=peer.now)
    assert len(getattr(notice, "message", b"")) == 65_536


@given(st.binary(max_size=300))
def test_arbitrary_bytes_raise_no_exception(data: bytes) -> None:
    peer = ScriptedPeer()
    peer.node.receive_data(data, now=peer.now)
    peer.node.data_to_send(1 << 20)
    peer.node.handle_timer(peer.now + 100)


frames = st.tuples(st.sampled_from(FrameKind), st.integers(0, 6), st.binary(max_size=20))


@pytest.mark.slow
@given(st.lists(frames, max_size=30))
def test_arbitrary_frame_sequences_raise_nothing_and_leak_no_budget(
    sequence: list[tuple[FrameKind, int, bytes]],
) -> None:
    peer = ScriptedPeer()
    for _ in range(3):
        peer.node.request(b"?", now=peer.now, deadline=1000)
    for kind, request, payload in sequence:
        for event in peer.send(kind, request, payload):
            if isinstance(event, RequestArrived):
                peer.node.respond_with_body(event.id, b"here", None, now=peer.now)
                peer.node.send(event.id, bytes(100))
        peer.receive()
    peer.node.lost("the end")
    for request in (2, 4, 6):
        peer.node.cancel(request, now=peer.now)
    assert peer.budget.free == peer.budget.total


def test_broken_is_the_last_event() -> None:
    peer, request = peer_with_request()
    events = peer.node.receive_data(PREFACE, now=peer.now)
    assert [type(e) for e in events] == [RequestFailed, Broken]
    assert peer.send(FrameKind.ANSWER, request, b"!") == []
    assert not any(isinstance(e, ResponseArrived | RequestCanceled) for e in peer.events)
