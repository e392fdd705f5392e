"""The responder's half of a link: tracks the peer's requests, their credit and cancellation, and sends responses."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from p2pmods.base.errors import WireError
from p2pmods.base.util.token_bucket import TokenBucket
from p2pmods.protocol.wire.events import Code, RequestArrived, RequestCanceled
from p2pmods.protocol.wire.frames import CODE, CREDIT, LENGTH, UNKNOWN_LENGTH, Frame, FrameKind, encode_text
from p2pmods.protocol.wire.outbox import MAX_QUEUED_BODY, Outbox
from p2pmods.protocol.wire.outgoing import MAX_REQUESTS

MAX_CREDIT: Final = 16 << 20  # bytes of outstanding credit for one request
STALL_TIMEOUT: Final = 60.0  # seconds that a body may wait for credit
# Requests that the peer may cancel in a burst before their responses are complete. Each one wastes work.
CANCELS_BURST: Final = 512
CANCELS_PER_SECOND: Final = 64.0  # the sustained rate of such cancellations


@dataclass(slots=True)
class IncomingRequest:
    """A request from the peer. It exists until its final frame has been taken from the outbox."""

    credit: int  # valid until the body begins; after that, the outbox tracks the credit
    length: int | None = None
    sent: int = 0  # body bytes passed to the outbox
    is_ended: bool = False  # the response is complete, though its frames may still be queued


class IncomingRequests:
    """The peer's requests on one link.

    The methods for responding do nothing if the request has ended, because the peer may cancel it at any time.
    """

    def __init__(self, outbox: Outbox, *, first_id: int) -> None:
        self.live: dict[int, IncomingRequest] = {}
        self.last_id = first_id - 2  # the highest request ID received
        self.has_peer_gone_away = False  # the peer has sent GOAWAY, and may not send more requests
        self._is_closed = False  # new requests are ignored
        self._outbox = outbox
        self._cancels = TokenBucket(CANCELS_PER_SECOND, CANCELS_BURST)

    # Frames from the peer.

    def receive(self, frame: Frame, now: float) -> RequestArrived | RequestCanceled | None:
        """Process a REQUEST, CREDIT or RESET for one of the peer's request IDs. Raises WireError."""
        if frame.kind is FrameKind.REQUEST:
            return self._request(frame)
        if frame.id > self.last_id:
            raise WireError(f"{frame.kind.name} for unknown request {frame.id}")
        incoming = self.live.get(frame.id)
        if frame.kind is FrameKind.CREDIT:
            if incoming is not None:
                self._credit(frame, incoming)
            return None
        if incoming is None or self._is_final_frame_queued(frame.id, incoming):
            return None  # its final frame will be sent anyway
        if not self._cancels.take(now=now):
            raise WireError("too many canceled requests")
        was_ended = incoming.is_ended
        self._reset(frame.id, incoming, Code.CANCELLED, "")
        return None if was_ended else RequestCanceled(frame.id)

    def _is_final_frame_queued(self, request: int, incoming: IncomingRequest) -> bool:
        """Return whether the request's final frame is queued and needs no credit."""
        return incoming.is_ended and self._outbox.body(request) is None

    def _request(self, frame: Frame) -> RequestArrived | None:
        if frame.id != self.last_id + 2:
            raise WireError(f"unexpected request ID {frame.id}, expected {self.last_id + 2}")
        if self.has_peer_gone_away:
            raise WireError("request after GOAWAY")
        self.last_id = frame.id
        if self._is_closed:
            return None  # this side's GOAWAY tells the peer to retry elsewhere
        if len(self.live) >= MAX_REQUESTS:
            raise WireError(f"more than {MAX_REQUESTS} concurrent requests")
        (credit,) = CREDIT.unpack_from(frame.payload)
        if credit > MAX_CREDIT:
            raise WireError(f"credit of {credit} bytes, more than {MAX_CREDIT}")
        self.live[frame.id] = IncomingRequest(credit)
        return RequestArrived(frame.id, frame.payload[CREDIT.size :])

    def _credit(self, frame: Frame, incoming: IncomingRequest) -> None:
        (amount,) = CREDIT.unpack(frame.payload)
        body = self._outbox.body(frame.id)
        before = incoming.credit if body is None else body.credit
        if amount == 0 or before + amount > MAX_CREDIT:
            raise WireError(f"invalid credit increment of {amount} bytes (current credit is {before})")
        if body is None:
            incoming.credit += amount
        else:
            self._outbox.credit(frame.id, amount)

    # Responses from this side.

    def get_open(self, request: int) -> IncomingRequest | None:
        """Return the request if it still needs a response, and None otherwise."""
        incoming = self.live.get(request)
        return None if incoming is None or incoming.is_ended else incoming

    def respond(self, request: int, message: bytes) -> None:
        """Send a complete response without a body."""
        if (incoming := self.get_open(request)) is not None:
            self._outbox.control(FrameKind.ANSWER, request, message, is_last=True)
            incoming.is_ended = True

    def respond_with_body(self, request: int, message: bytes, length: int | None) -> None:
        """Start a response with a body. `length` is the size of the body in bytes, if it is known."""
        if (incoming := self.get_open(request)) is not None:
            head = LENGTH.pack(UNKNOWN_LENGTH if length is None else length)
            self._outbox.control(FrameKind.STREAM, request, head + message)
            incoming.length = length
            self._outbox.open(request, incoming.credit)

    def send(self, request: int, data: bytes | memoryview) -> None:
        """Send more of the body; see `send_capacity`. Raises ValueError if it exceeds the announced length."""
        incoming = self.get_open(request)
        if incoming is None or not data:
            return
        if incoming.length is not None and incoming.sent + len(data) > incoming.length:
            raise ValueError(f"body is longer than the declared {incoming.length} bytes")
        incoming.sent += len(data)
        self._outbox.append(request, data)

    def end(self, request: int) -> None:
        """End the body. Raises ValueError if it is shorter than the announced length."""
        incoming = self.get_open(request)
        if incoming is None:
            return
        if incoming.length not in (None, incoming.sent):
            raise ValueError(f"body has {incoming.sent} of the declared {incoming.length} bytes")
        incoming.is_ended = True
        self._outbox.end(request)

    def refuse(self, request: int, code: int, text: str) -> None:
        """Fail the request, and discard any part of its body that is still queued."""
        if (incoming := self.get_open(request)) is not None:
            self._reset(request, incoming, code, text)

    def send_capacity(self, request: int) -> int:
        """Return how many body bytes `send` may add now. For a request that has ended, this is the maximum."""
        body = self._outbox.body(request)
        return MAX_QUEUED_BODY if body is None else max(0, MAX_QUEUED_BODY - body.queued)

    def forget(self, requests: list[int]) -> None:
        """Remove requests whose final frames have been taken from the outbox."""
        for request in requests:
            self.live.pop(request, None)

    # Timeouts and shutdown.

    def expire(self, now: float) -> list[RequestCanceled]:
        """Reset the requests whose bodies have waited too long for credit."""
        stuck: list[RequestCanceled] = []
        for request, incoming in self.live.items():
            body = self._outbox.body(request)
            if body is None or not body.is_stuck:
                continue
            if body.stuck_since is None:
                body.stuck_since = now
            elif now - body.stuck_since >= STALL_TIMEOUT:
                if not incoming.is_ended:
                    stuck.append(RequestCanceled(request))
                self._reset(request, incoming, Code.TOO_SLOW, "timed out waiting for the body to be read")
        return stuck

    def close(self) -> None:
        """Ignore new requests."""
        self._is_closed = True

    def fail_all(self) -> list[RequestCanceled]:
        """Drop all requests because the link is gone."""
        self._is_closed = True
        lost = [RequestCanceled(request) for request in self.live if self.get_open(request)]
        for request in self.live:
            self._outbox.drop(request)
        self.live.clear()
        return lost

    def _reset(self, request: int, incoming: IncomingRequest, code: int, text: str) -> None:
        self._outbox.drop(request)
        self._outbox.control(FrameKind.RESET, request, CODE.pack(code) + encode_text(text), is_last=True)
        incoming.is_ended = True
