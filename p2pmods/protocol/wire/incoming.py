"""The requests that the other side of a link makes: their answers, and the credit and cancellations that it sends."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from p2pmods.errors import WireError
from p2pmods.protocol.wire.events import Code, RequestArrived, RequestCancelled
from p2pmods.protocol.wire.frames import CODE, CREDIT, LENGTH, UNKNOWN_LENGTH, Frame, FrameKind, encode_text
from p2pmods.protocol.wire.outbox import ROOM, Outbox
from p2pmods.protocol.wire.outgoing import MAX_REQUESTS
from p2pmods.util.token_bucket import TokenBucket

MAX_CREDIT: Final = 16 << 20  # bytes outstanding for one request
STALL_TIME: Final = 60.0  # seconds that a body may wait for credit
CANCELS_BURST: Final = 512  # cancellations before the answer, each of which starts work here in vain
CANCELS_PER_SECOND: Final = 64.0  # the same over a longer time


@dataclass(slots=True)
class IncomingRequest:
    """A request that is being answered, until its last frame has been handed out."""

    credit: int  # until the body begins; from then on the outbox counts it
    length: int | None = None
    sent: int = 0  # bytes of body handed over
    is_ended: bool = False  # nothing more to add; frames may still wait to be sent


class IncomingRequests:
    """Methods for answering do nothing for a request that is over, as the other side may end it at any time."""

    def __init__(self, outbox: Outbox, *, first_id: int) -> None:
        self.live: dict[int, IncomingRequest] = {}
        self.last_id = first_id - 2  # the highest that arrived
        self.is_barred = False  # the other side sent GOAWAY, and may make no more requests
        self._is_closed = False  # new requests are ignored
        self._outbox = outbox
        self._cancels = TokenBucket(CANCELS_PER_SECOND, CANCELS_BURST)

    # What the other side does.

    def receive(self, frame: Frame, now: float) -> RequestArrived | RequestCancelled | None:
        """REQUEST, CREDIT and RESET for ids of the other side. Raises WireError."""
        if frame.kind is FrameKind.REQUEST:
            return self._request(frame)
        if frame.id > self.last_id:
            raise WireError(f"{frame.kind.name} for unknown request {frame.id}")
        answering = self.live.get(frame.id)
        if frame.kind is FrameKind.CREDIT:
            if answering is not None:
                self._credit(frame, answering)
            return None
        if answering is None or self._is_decided(frame.id, answering):
            return None  # our last frame for it will be sent anyway
        if not self._cancels.take(now=now):
            raise WireError("too many canceled requests")
        was_ended = answering.is_ended
        self._reset(frame.id, answering, Code.CANCELLED, "")
        return None if was_ended else RequestCancelled(frame.id)

    def _is_decided(self, request: int, answering: IncomingRequest) -> bool:
        """Whether its last frame is queued and needs no credit."""
        return answering.is_ended and self._outbox.body(request) is None

    def _request(self, frame: Frame) -> RequestArrived | None:
        if frame.id != self.last_id + 2:
            raise WireError(f"unexpected request ID {frame.id}, expected {self.last_id + 2}")
        if self.is_barred:
            raise WireError("request after GOAWAY")
        self.last_id = frame.id
        if self._is_closed:
            return None  # our GOAWAY tells it to ask elsewhere
        if len(self.live) >= MAX_REQUESTS:
            raise WireError(f"more than {MAX_REQUESTS} concurrent requests")
        (credit,) = CREDIT.unpack_from(frame.payload)
        if credit > MAX_CREDIT:
            raise WireError(f"credit of {credit} bytes, more than {MAX_CREDIT}")
        self.live[frame.id] = IncomingRequest(credit)
        return RequestArrived(frame.id, frame.payload[CREDIT.size :])

    def _credit(self, frame: Frame, answering: IncomingRequest) -> None:
        (amount,) = CREDIT.unpack(frame.payload)
        body = self._outbox.body(frame.id)
        before = answering.credit if body is None else body.credit
        if amount == 0 or before + amount > MAX_CREDIT:
            raise WireError(f"invalid credit increment of {amount} bytes (current credit is {before})")
        if body is None:
            answering.credit += amount
        else:
            self._outbox.credit(frame.id, amount)

    # What this side does.

    def wants(self, request: int) -> IncomingRequest | None:
        """The request, while an answer is still wanted from this side."""
        answering = self.live.get(request)
        return None if answering is None or answering.is_ended else answering

    def answer(self, request: int, message: bytes) -> None:
        """Send the whole answer."""
        if (answering := self.wants(request)) is not None:
            self._outbox.control(FrameKind.ANSWER, request, message, is_last=True)
            answering.is_ended = True

    def stream(self, request: int, message: bytes, length: int | None) -> None:
        """Send the head of an answer; a body follows, of `length` bytes if that is known."""
        if (answering := self.wants(request)) is not None:
            head = LENGTH.pack(UNKNOWN_LENGTH if length is None else length)
            self._outbox.control(FrameKind.STREAM, request, head + message)
            answering.length = length
            self._outbox.open(request, answering.credit)

    def send(self, request: int, data: bytes | memoryview) -> None:
        """Send more of the body; see `room`. Raises ValueError when it is more than was announced."""
        answering = self.wants(request)
        if answering is None or not data:
            return
        if answering.length is not None and answering.sent + len(data) > answering.length:
            raise ValueError(f"body is longer than the declared {answering.length} bytes")
        answering.sent += len(data)
        self._outbox.append(request, data)

    def end(self, request: int) -> None:
        """The body is complete. Raises ValueError when it is less than was announced."""
        answering = self.wants(request)
        if answering is None:
            return
        if answering.length not in (None, answering.sent):
            raise ValueError(f"body has {answering.sent} of the declared {answering.length} bytes")
        answering.is_ended = True
        self._outbox.end(request)

    def refuse(self, request: int, code: int, text: str) -> None:
        """Send no (more) answer. What is queued of a body is dropped."""
        if (answering := self.wants(request)) is not None:
            self._reset(request, answering, code, text)

    def room(self, request: int) -> int:
        """Bytes of body that `send` may add now; for a request that is over, the maximum."""
        body = self._outbox.body(request)
        return ROOM if body is None else max(0, ROOM - body.queued)

    def forget(self, requests: list[int]) -> None:
        """Their last frames have been handed out."""
        for request in requests:
            self.live.pop(request, None)

    # Time, and the end.

    def expire(self, now: float) -> list[RequestCancelled]:
        """Reset requests whose body waited too long for credit."""
        stuck: list[RequestCancelled] = []
        for request, answering in self.live.items():
            body = self._outbox.body(request)
            if body is None or not body.is_stuck:
                continue
            if body.stuck_since is None:
                body.stuck_since = now
            elif now - body.stuck_since >= STALL_TIME:
                if not answering.is_ended:
                    stuck.append(RequestCancelled(request))
                self._reset(request, answering, Code.TOO_SLOW, "timed out waiting for the body to be read")
        return stuck

    def close(self) -> None:
        """Ignore new requests."""
        self._is_closed = True

    def lose(self) -> list[RequestCancelled]:
        """The link is gone, and with it all requests."""
        self._is_closed = True
        lost = [RequestCancelled(request) for request in self.live if self.wants(request)]
        for request in self.live:
            self._outbox.drop(request)
        self.live.clear()
        return lost

    def _reset(self, request: int, answering: IncomingRequest, code: int, text: str) -> None:
        self._outbox.drop(request)
        self._outbox.control(FrameKind.RESET, request, CODE.pack(code) + encode_text(text), is_last=True)
        answering.is_ended = True
