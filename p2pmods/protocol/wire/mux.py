"""The multiplexer of a link, without I/O: many requests in both directions over one stream of bytes.

It gets the bytes that arrive, and the time, and returns events; `data_to_send` gives what to send. The side that
dialled makes requests with odd ids, the other with even ones. The side that answers sends exactly one last frame for
each request, ANSWER, END or RESET, even after a cancellation: so both sides always know which ids are under way, and
any other id is a violation. A violation ends the link with a reason, and raises no exception here.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Final

from p2pmods.errors import WireError
from p2pmods.protocol.wire.events import Broken, Code, Event, GoingAway, NoticeArrived, Opened
from p2pmods.protocol.wire.frames import LAST, Frame, FrameDecoder, FrameKind, decode_text, encode_text
from p2pmods.protocol.wire.incoming import IncomingRequests
from p2pmods.protocol.wire.outbox import Outbox
from p2pmods.protocol.wire.outgoing import Budget, OutgoingRequests

if TYPE_CHECKING:
    from collections.abc import Callable


IDLE: Final = 15.0  # seconds without a byte, after which a ping is sent
PATIENCE: Final = 10.0  # seconds for the answer
EAGER_IDLE: Final = 2.0  # the same two while this side waits for answers, which it could ask another node for
EAGER_PATIENCE: Final = 5.0

_TOKEN: Final = struct.Struct(">Q")


class KeepAlive:
    """Pings detect a peer that stopped answering. The first is due at once: it measures the round trip."""

    def __init__(self, now: float) -> None:
        self.round_trip: float | None = None  # seconds, of the last ping
        self.idle = IDLE
        self.stretch = 1.0  # of its patience
        self._received_at = now
        self._asked: float | None = None  # when the ping under way was sent
        self._count = 0
        self._owes_pong = False

    def timer(self, *, is_eager: bool) -> float:
        """When to call `due`."""
        if self._asked is not None:
            return max(self._asked, self._received_at) + (EAGER_PATIENCE if is_eager else PATIENCE) * self.stretch
        idle = EAGER_IDLE if is_eager else self.idle
        return self._received_at + (idle if self._count else 0.0)

    def received(self, now: float) -> None:
        """Any bytes arrived."""
        self._received_at = max(now, self._received_at)

    def due(self, now: float, *, is_eager: bool) -> bytes | None:
        """The token of a ping to send now, if any. Raises WireError when the other side stopped answering."""
        if now < self.timer(is_eager=is_eager):
            return None
        if self._asked is not None:
            raise WireError(f"timed out: no data for {now - max(self._asked, self._received_at):.0f} s")
        self._asked = now
        self._count += 1
        return _TOKEN.pack(self._count)

    def answered(self, token: bytes, now: float) -> None:
        """A PONG arrived. Raises WireError when it answers no ping of ours."""
        if self._asked is None or token != _TOKEN.pack(self._count):
            raise WireError("PONG without PING")
        self.round_trip = now - self._asked
        self._asked = None

    def asked(self) -> None:
        """A PING arrived. Raises WireError when the last one is not answered yet."""
        if self._owes_pong:
            raise WireError("PING before the previous PING was answered")
        self._owes_pong = True

    def answering(self) -> None:
        """Our PONG has been handed out."""
        self._owes_pong = False


MAX_WAITING: Final = 256 << 10  # bytes of queued control frames, beyond which notices are dropped

_OF_ASKER: Final = frozenset({FrameKind.REQUEST, FrameKind.CREDIT})


class Mux:
    """One side of a link. Times are monotonic seconds.

    `on_output` is called when output appears outside a call of this machine, because the budget has room again.
    """

    def __init__(
        self, *, is_dialler: bool, budget: Budget, now: float, on_output: Callable[[], None] = lambda: None
    ) -> None:
        self.is_going = False  # one side has sent GOAWAY
        self.last_used = now  # when a request was last made or answered
        self._parity = 1 if is_dialler else 0
        self._decoder = FrameDecoder()
        self._outbox = Outbox()
        self._asking = OutgoingRequests(self._outbox, budget, first_id=1 if is_dialler else 2, on_output=on_output)
        self._answers = IncomingRequests(self._outbox, first_id=2 if is_dialler else 1)
        self._keep_alive = KeepAlive(now)
        self._is_over = False

    @property
    def is_open(self) -> bool:
        """The other side's preface has arrived."""
        return self._decoder.is_open

    @property
    def is_free(self) -> bool:
        """Whether `request` may be called."""
        return self._asking.is_free

    @property
    def is_quiet(self) -> bool:
        """Whether no request is under way in either direction."""
        return not self._asking.live and not self._answers.live

    @property
    def has_output(self) -> bool:
        return self._outbox.has_output

    @property
    def round_trip(self) -> float | None:
        """The last measured round trip in seconds."""
        return self._keep_alive.round_trip

    # Requests of this side.

    def request(self, message: bytes, *, now: float, deadline: float) -> int:
        """Make a request, only while `is_free`; returns its id. AnswerArrived or RequestFailed follows.

        It fails when the answer with its whole body is not there by `deadline`.
        """
        self.last_used = now
        return self._asking.request(message, deadline=deadline)

    def cancel(self, request: int, *, now: float) -> None:
        """Drop the request and what is held of its body; no event follows. Does nothing if it is over."""
        self._asking.cancel(request, now)

    def consumed(self, request: int, amount: int) -> None:
        """`amount` bytes of its DataArrived are used up: the other side may send as many more."""
        self._asking.consumed(request, amount)

    def notify(self, message: bytes) -> None:
        """Send a message without an answer. Dropped while the other side does not read what was sent before."""
        if self._outbox.control_size < MAX_WAITING:
            self._outbox.control(FrameKind.NOTICE, 0, message)

    # Requests of the other side. These methods do nothing for a request that is over.

    def answer(self, request: int, message: bytes, *, now: float) -> None:
        """Send the whole answer."""
        self.last_used = now
        self._answers.answer(request, message)

    def answer_stream(self, request: int, message: bytes, length: int | None, *, now: float) -> None:
        """Send the head of an answer; `send` and `end` add its body of `length` bytes."""
        self.last_used = now
        self._answers.stream(request, message, length)

    def send(self, request: int, data: bytes | memoryview) -> None:
        """Send more of a body; `data` must not change later. Raises ValueError when it is more than was announced."""
        self._answers.send(request, data)

    def end(self, request: int) -> None:
        """The body is complete. Raises ValueError when it is less than was announced."""
        self._answers.end(request)

    def refuse(self, request: int, code: int, text: str) -> None:
        """Send no (more) answer; `text`, at most 200 bytes of it, says why."""
        self._answers.refuse(request, code, text)

    def room(self, request: int) -> int:
        """Bytes of body that `send` may add now."""
        return self._answers.room(request)

    # The link.

    def go_away(self, reason: str) -> None:
        """Close the link gracefully: no new requests. Once those under way are finished, it `is_quiet`."""
        if not self.is_going:
            self.is_going = True
            self._say_go_away(reason)
            self._asking.is_over = True
            self._answers.close()

    def lost(self, reason: str) -> list[Event]:
        """The stream of bytes has ended: returns the last events, for the requests under way."""
        if self._is_over:
            return []
        self._is_over = True
        code = Code.LOST if self.is_open else Code.MOVED  # before the preface the other side processed nothing
        return [*self._asking.lose(code, reason), *self._answers.lose()]

    def receive_data(self, data: bytes, *, now: float) -> list[Event]:
        """The events that follow from the bytes; none after Broken."""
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
        """The next bytes to send, control frames first: up to `limit`, or less than a frame more; empty for none.

        Control frames cannot overtake what was handed out, so a smaller limit sends them sooner.
        """
        data = self._outbox.take(limit)
        if finished := self._outbox.finished:
            self._outbox.finished = []
            self._answers.forget(finished)
            if 0 in finished:
                self._keep_alive.answering()
        return data

    def be_patient(self, stretch: float) -> None:
        """Wait so many times as long as usual for the answer to a ping."""
        self._keep_alive.stretch = stretch

    def ping_after(self, seconds: float) -> None:
        """In place of IDLE."""
        self._keep_alive.idle = seconds

    def next_timer(self) -> float:
        """When to call `handle_timer` at the latest."""
        return min(self._keep_alive.timer(is_eager=bool(self._asking.live)), self._asking.timer)

    def handle_timer(self, now: float) -> list[Event]:
        """Send pings, and end what has taken too long."""
        events: list[Event] = []
        if self._is_over:
            return events
        try:
            if self._asking.timer <= now:
                events += self._asking.expire(now)
            events += self._answers.expire(now)
            if (token := self._keep_alive.due(now, is_eager=bool(self._asking.live))) is not None:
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
            event = self._of_the_link(frame, now)
        elif kind in _OF_ASKER or (kind is FrameKind.RESET and frame.id & 1 != self._parity):
            self._check_side(frame, is_ours=False)
            event = self._answers.receive(frame, now)
            self.last_used = now
        else:
            self._check_side(frame, is_ours=True)
            event = self._asking.receive(frame)
            self.last_used = now
        if event is not None:
            events.append(event)
            if isinstance(event, GoingAway):
                (last,) = LAST.unpack_from(frame.payload)
                events += self._asking.gone_away(last)

    def _check_side(self, frame: Frame, *, is_ours: bool) -> None:
        if (frame.id & 1 == self._parity) is not is_ours:
            raise WireError(f"{frame.kind.name} for request {frame.id}, from the wrong side")

    def _of_the_link(self, frame: Frame, now: float) -> Event | None:
        if frame.kind is FrameKind.NOTICE:
            return NoticeArrived(frame.payload)
        if frame.kind is FrameKind.PING:
            self._keep_alive.asked()
            self._outbox.control(FrameKind.PONG, 0, frame.payload, is_last=True)
            return None
        if frame.kind is FrameKind.PONG:
            self._keep_alive.answered(frame.payload, now)
            return None
        self.is_going = self._answers.is_barred = True
        return GoingAway(decode_text(frame.payload[LAST.size :]))

    def _say_go_away(self, reason: str) -> None:
        self._outbox.control(FrameKind.GOAWAY, 0, LAST.pack(max(0, self._answers.last_id)) + encode_text(reason))

    def _break(self, reason: str) -> list[Event]:
        if not self.is_going:
            self._say_go_away(reason)
        return [*self.lost(reason), Broken(reason)]
