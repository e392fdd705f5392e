"""The link multiplexer, which carries concurrent requests in both directions over one byte stream.

`Mux` takes the received bytes and the time, and returns events. `data_to_send` returns the bytes to write.

The side that dialed uses odd request IDs, and the other side even ones. The responder sends exactly one final frame
(ANSWER, END or RESET) for every request, even a canceled one. Both sides therefore always know which IDs are in
flight, and a frame with any other ID is a protocol violation. A violation does not raise an exception: it ends the
link with a Broken event that gives the reason.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import WireError
from p2pmods.protocol.wire.events import Broken, Code, Event, GoingAway, NoticeArrived, Opened
from p2pmods.protocol.wire.frames import LAST_ID, Frame, FrameDecoder, FrameKind, decode_text, encode_text
from p2pmods.protocol.wire.incoming import IncomingRequests
from p2pmods.protocol.wire.outbox import Outbox
from p2pmods.protocol.wire.outgoing import OutgoingRequests, ReceiveBudget

if TYPE_CHECKING:
    from collections.abc import Callable


IDLE_PING_INTERVAL: Final = 15.0  # seconds without a received byte after which a ping is sent
PONG_TIMEOUT: Final = 10.0  # seconds to wait for a pong
# These replace the two values above while this side is waiting for responses, which it could request from another
# peer instead.
ACTIVE_PING_INTERVAL: Final = 2.0
ACTIVE_PONG_TIMEOUT: Final = 5.0

_TOKEN: Final = struct.Struct(">Q")


class KeepAlive:
    """Uses pings to detect a peer that has stopped responding.

    The first ping is due immediately, to measure the round-trip time.
    """

    def __init__(self, now: float) -> None:
        self.round_trip: float | None = None  # seconds that the last ping took
        self.idle_interval = IDLE_PING_INTERVAL
        self.timeout_scale = 1.0  # multiplies the pong timeout
        self._received_at = now
        self._ping_sent_at: float | None = None  # when the ping in flight was sent
        self._count = 0
        self._owes_pong = False

    def timer(self, *, is_active: bool) -> float:
        """Return the time at which to call `due`."""
        if self._ping_sent_at is not None:
            return (
                max(self._ping_sent_at, self._received_at)
                + (ACTIVE_PONG_TIMEOUT if is_active else PONG_TIMEOUT) * self.timeout_scale
            )
        idle = ACTIVE_PING_INTERVAL if is_active else self.idle_interval
        return self._received_at + (idle if self._count else 0.0)

    def received(self, now: float) -> None:
        """Record that bytes have arrived."""
        self._received_at = max(now, self._received_at)

    def due(self, now: float, *, is_active: bool) -> bytes | None:
        """Return the token of a ping that is due, or None. Raises WireError if the peer has stopped responding."""
        if now < self.timer(is_active=is_active):
            return None
        if self._ping_sent_at is not None:
            raise WireError(f"timed out: no data for {now - max(self._ping_sent_at, self._received_at):.0f} s")
        self._ping_sent_at = now
        self._count += 1
        return _TOKEN.pack(self._count)

    def pong_received(self, token: bytes, now: float) -> None:
        """Process a PONG. Raises WireError if it does not match the ping in flight."""
        if self._ping_sent_at is None or token != _TOKEN.pack(self._count):
            raise WireError("PONG without PING")
        self.round_trip = now - self._ping_sent_at
        self._ping_sent_at = None

    def ping_received(self) -> None:
        """Process a PING. Raises WireError if the previous one has not been answered yet."""
        if self._owes_pong:
            raise WireError("PING before the previous PING was answered")
        self._owes_pong = True

    def pong_sent(self) -> None:
        """Record that this side's PONG has been taken from the outbox."""
        self._owes_pong = False


MAX_QUEUED_CONTROL: Final = 256 << 10  # bytes of queued control frames, beyond which notices are dropped

_REQUESTER_FRAMES: Final = frozenset({FrameKind.REQUEST, FrameKind.CREDIT})


class Mux:
    """One side of a link. Times are in monotonic seconds.

    `on_output` is called if output becomes ready outside a call to this object, which happens when another link frees
    part of the shared `budget`.
    """

    def __init__(
        self, *, is_dialer: bool, budget: ReceiveBudget, now: float, on_output: Callable[[], None] = lambda: None
    ) -> None:
        self.is_going_away = False  # either side has sent GOAWAY
        self.last_used = now  # when a request or a response last began, or a frame for one arrived
        self._parity = 1 if is_dialer else 0
        self._decoder = FrameDecoder()
        self._outbox = Outbox()
        self._outgoing = OutgoingRequests(self._outbox, budget, first_id=1 if is_dialer else 2, on_output=on_output)
        self._incoming = IncomingRequests(self._outbox, first_id=2 if is_dialer else 1)
        self._keep_alive = KeepAlive(now)
        self._is_over = False

    @property
    def is_open(self) -> bool:
        """Whether the peer's preface has arrived."""
        return self._decoder.is_open

    @property
    def can_request(self) -> bool:
        """Whether `request` may be called."""
        return self._outgoing.can_request

    @property
    def is_idle(self) -> bool:
        """Whether no request is in flight in either direction."""
        return not self._outgoing.live and not self._incoming.live

    @property
    def has_output(self) -> bool:
        return self._outbox.has_output

    @property
    def round_trip(self) -> float | None:
        """The last measured round-trip time, in seconds."""
        return self._keep_alive.round_trip

    # This side's requests.

    def request(self, message: bytes, *, now: float, deadline: float) -> int:
        """Send a request, and return its ID. Call this only while `can_request`.

        A ResponseArrived or RequestFailed event follows. The request fails unless the response and its whole body
        have arrived by `deadline`. Raises ValueError if the message is too large.
        """
        self.last_used = now
        return self._outgoing.request(message, deadline=deadline)

    def cancel(self, request: int, *, now: float) -> None:
        """Cancel a request, and release its buffered body. No event follows. Does nothing if it has ended."""
        self._outgoing.cancel(request, now)

    def consumed(self, request: int, amount: int) -> None:
        """Report that `amount` bytes of the body have been consumed, so that the peer may send as many more."""
        self._outgoing.consumed(request, amount)

    def notify(self, message: bytes) -> None:
        """Send a notice. It is dropped if the peer is not reading the frames that were sent before."""
        if self._outbox.control_size < MAX_QUEUED_CONTROL:
            self._outbox.control(FrameKind.NOTICE, 0, message)

    # The peer's requests. These methods do nothing if the request has ended.

    def respond(self, request: int, message: bytes, *, now: float) -> None:
        """Send a complete response without a body."""
        self.last_used = now
        self._incoming.respond(request, message)

    def respond_with_body(self, request: int, message: bytes, length: int | None, *, now: float) -> None:
        """Start a response with a body of `length` bytes (None if unknown). Continue with `send` and `end`."""
        self.last_used = now
        self._incoming.respond_with_body(request, message, length)

    def send(self, request: int, data: bytes | memoryview) -> None:
        """Send more of a body. `data` must not be modified afterward.

        Raises ValueError if the body exceeds the announced length.
        """
        self._incoming.send(request, data)

    def end(self, request: int) -> None:
        """End a body. Raises ValueError if it is shorter than the announced length."""
        self._incoming.end(request)

    def refuse(self, request: int, code: int, text: str) -> None:
        """Fail a request, even in mid-body. `text` gives the reason, and is truncated to 200 bytes."""
        self._incoming.refuse(request, code, text)

    def send_capacity(self, request: int) -> int:
        """Return how many body bytes `send` may add now."""
        return self._incoming.send_capacity(request)

    # The link as a whole.

    def go_away(self, reason: str) -> None:
        """Start a graceful shutdown: no new requests are allowed. `is_idle` becomes true once the others finish."""
        if not self.is_going_away:
            self.is_going_away = True
            self._send_go_away(reason)
            self._outgoing.is_over = True
            self._incoming.close()

    def lost(self, reason: str) -> list[Event]:
        """Handle the end of the byte stream, and return the final events for the requests in flight."""
        if self._is_over:
            return []
        self._is_over = True
        code = Code.LOST if self.is_open else Code.MOVED  # before its preface, the peer processed nothing
        return [*self._outgoing.fail_all(code, reason), *self._incoming.fail_all()]

    def receive_data(self, data: bytes, *, now: float) -> list[Event]:
        """Process received bytes, and return the resulting events. No events follow Broken."""
        events: list[Event] = []
        if self._is_over:
            return events
        was_open = self.is_open
        self._keep_alive.received(now)
        try:
            for frame in self._decoder.receive(data):
                self._receive(frame, now, events)
        except WireError as error:
            self._opened(events, was_open=was_open)
            return events + self._break(error.reason)
        self._opened(events, was_open=was_open)
        return events

    def data_to_send(self, limit: int) -> bytes:
        """Return the next bytes to send, control frames first, or b"" if there are none.

        The result exceeds `limit` by less than one frame. Control frames cannot overtake bytes that were already
        returned, so a smaller limit reduces their latency.
        """
        data = self._outbox.take(limit)
        if finished := self._outbox.finished:
            self._outbox.finished = []
            self._incoming.forget(finished)
            # A PONG has request ID 0, and is the only such frame that is reported as finished.
            if 0 in finished:
                self._keep_alive.pong_sent()
        return data

    def set_timeout_scale(self, scale: float) -> None:
        """Multiply the time to wait for a pong by `scale`."""
        self._keep_alive.timeout_scale = scale

    def set_ping_interval(self, seconds: float) -> None:
        """Set the idle time after which a ping is sent, in place of IDLE_PING_INTERVAL."""
        self._keep_alive.idle_interval = seconds

    def next_timer(self) -> float:
        """Return the latest time at which to call `handle_timer`."""
        return min(self._keep_alive.timer(is_active=bool(self._outgoing.live)), self._outgoing.timer)

    def handle_timer(self, now: float) -> list[Event]:
        """Send any ping that is due, and fail whatever has timed out."""
        events: list[Event] = []
        if self._is_over:
            return events
        try:
            if self._outgoing.timer <= now:
                events += self._outgoing.expire(now)
            events += self._incoming.expire(now)
            if (token := self._keep_alive.due(now, is_active=bool(self._outgoing.live))) is not None:
                self._outbox.control(FrameKind.PING, 0, token)
        except WireError as error:
            return events + self._break(error.reason)
        return events

    def _opened(self, events: list[Event], *, was_open: bool) -> None:
        if self.is_open and not was_open:
            events.insert(0, Opened())

    def _receive(self, frame: Frame, now: float, events: list[Event]) -> None:
        kind = frame.kind
        event: Event | None
        if frame.id == 0:
            event = self._receive_link_frame(frame, now)
        elif kind in _REQUESTER_FRAMES or (kind is FrameKind.RESET and frame.id & 1 != self._parity):
            self._check_side(frame, is_outgoing=False)
            event = self._incoming.receive(frame, now)
            self.last_used = now
        else:
            self._check_side(frame, is_outgoing=True)
            event = self._outgoing.receive(frame)
            self.last_used = now
        if event is not None:
            events.append(event)
            if isinstance(event, GoingAway):
                (last,) = LAST_ID.unpack_from(frame.payload)
                events += self._outgoing.gone_away(last)

    def _check_side(self, frame: Frame, *, is_outgoing: bool) -> None:
        if (frame.id & 1 == self._parity) is not is_outgoing:
            raise WireError(f"{frame.kind.name} for request {frame.id}, from the wrong side")

    def _receive_link_frame(self, frame: Frame, now: float) -> Event | None:
        if frame.kind is FrameKind.NOTICE:
            return NoticeArrived(frame.payload)
        if frame.kind is FrameKind.PING:
            self._keep_alive.ping_received()
            self._outbox.control(FrameKind.PONG, 0, frame.payload, is_last=True)
            return None
        if frame.kind is FrameKind.PONG:
            self._keep_alive.pong_received(frame.payload, now)
            return None
        self.is_going_away = self._incoming.has_peer_gone_away = True
        return GoingAway(decode_text(frame.payload[LAST_ID.size :]))

    def _send_go_away(self, reason: str) -> None:
        self._outbox.control(FrameKind.GOAWAY, 0, LAST_ID.pack(max(0, self._incoming.last_id)) + encode_text(reason))

    def _break(self, reason: str) -> list[Event]:
        if not self.is_going_away:
            self._send_go_away(reason)
        return [*self.lost(reason), Broken(reason)]
