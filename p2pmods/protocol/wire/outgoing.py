"""The requester's half of a link: tracks this side's requests, their responses, flow control and deadlines."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import WireError
from p2pmods.protocol.wire.events import BodyEnded, Code, DataArrived, RequestFailed, ResponseArrived
from p2pmods.protocol.wire.frames import (
    CODE,
    CREDIT,
    LENGTH,
    MAX_CHUNK,
    UNKNOWN_LENGTH,
    Frame,
    FrameKind,
    decode_text,
    encode_text,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.protocol.wire.outbox import Outbox


DEFAULT_BUDGET: Final = 16 << 20  # bytes


class ReceiveBudget:
    """The memory for received bodies, shared by all of a node's links.

    Bytes are reserved when they are granted to a peer as credit, not when they arrive.
    """

    def __init__(self, total: int = DEFAULT_BUDGET) -> None:
        self.total = total
        self.free = total
        self._waiting: dict[object, Callable[[], None]] = {}  # callbacks, in order of arrival

    def reserve(self, wanted: int) -> int:
        """Reserve up to `wanted` bytes, and return how many, or 0 if the budget is exhausted.

        Reservations shrink as memory gets scarce, so that some is left for later bodies.
        """
        share = min(wanted, max(MAX_CHUNK, self.free // 16))
        if share > self.free:
            return 0
        self.free -= share
        return share

    def release(self, amount: int) -> None:
        """Release reserved bytes, and call the waiters that can now proceed."""
        self.free += amount
        while self._waiting and self.free >= MAX_CHUNK:
            self._waiting.pop(next(iter(self._waiting)))()

    def wait(self, waiter: object, callback: Callable[[], None]) -> None:
        """Call `callback` once, in turn, when memory is available. It must then reserve some.

        Each `waiter` is queued at most once.
        """
        self._waiting.setdefault(waiter, callback)

    def forget(self, waiter: object) -> None:
        """Remove `waiter` from the queue."""
        self._waiting.pop(waiter, None)


MAX_REQUESTS: Final = 128  # in flight from one side; more is a protocol violation
MAX_ID: Final = (1 << 32) - 1
FIRST_CREDIT: Final = 64 << 10  # bytes granted with the request; most bodies need no more
WINDOW: Final = 512 << 10  # bytes, once a body has begun: enough for a 4 ms round trip at 1 Gbit/s
CANCEL_TIMEOUT: Final = 30.0  # seconds for the peer to acknowledge a cancellation


@dataclass(slots=True)
class OutgoingRequest:
    """A request in flight. `credit`, `buffered` and `ungranted` are all reserved from the budget."""

    deadline: float
    credit: int  # bytes that the peer may send
    buffered: int = 0  # bytes received but not yet consumed
    ungranted: int = 0  # bytes that are reserved but have yet to be granted as new credit
    has_body: bool = False
    is_closing: bool = False  # canceled, and waiting for the peer's final frame
    length: int = UNKNOWN_LENGTH
    received: int = 0

    @property
    def reserved(self) -> int:
        return self.credit + self.buffered + self.ungranted

    @property
    def shortfall(self) -> int:
        """The further bytes that this request would reserve if it could."""
        return min(WINDOW, self.length - self.received + self.buffered) - self.reserved


class OutgoingRequests:
    """This side's requests on one link. `on_output` is called if a frame is queued outside a call to this object."""

    def __init__(
        self, outbox: Outbox, budget: ReceiveBudget, *, first_id: int, on_output: Callable[[], None]
    ) -> None:
        self.live: dict[int, OutgoingRequest] = {}
        self.is_over = False  # no more requests may be sent
        self.timer = math.inf  # when to call `expire`
        self._outbox = outbox
        self._budget = budget
        self._next_id = first_id
        self._unconsumed: dict[int, OutgoingRequest] = {}  # finished requests with bodies not yet fully consumed
        self._on_output = on_output

    @property
    def can_request(self) -> bool:
        return not self.is_over and len(self.live) < MAX_REQUESTS and self._next_id <= MAX_ID

    # Calls from this side.

    def request(self, message: bytes, *, deadline: float) -> int:
        """Send a request, and return its ID. Raises ValueError if the message is too large."""
        credit = self._budget.reserve(FIRST_CREDIT)
        request = self._next_id
        try:
            self._outbox.control(FrameKind.REQUEST, request, CREDIT.pack(credit) + message)
        except ValueError:
            self._budget.release(credit)
            raise
        self._next_id += 2
        self.live[request] = OutgoingRequest(deadline, credit)
        self.timer = min(self.timer, deadline)
        return request

    def cancel(self, request: int, now: float) -> None:
        """Cancel a request, and release its buffered body."""
        if (tail := self._unconsumed.pop(request, None)) is not None:
            self._budget.release(tail.buffered)
        outgoing = self.live.get(request)
        if outgoing is not None and not outgoing.is_closing:
            self._close(request, outgoing, Code.CANCELLED, now)

    def consumed(self, request: int, amount: int) -> None:
        """Record that `amount` body bytes have been consumed, and grant more credit if it is time."""
        if (tail := self._unconsumed.get(request)) is not None:
            tail.buffered -= amount
            if not tail.buffered:
                del self._unconsumed[request]
            self._budget.release(amount)
            return
        outgoing = self.live.get(request)
        if outgoing is None or outgoing.is_closing:
            return
        outgoing.buffered -= amount
        outgoing.ungranted += amount
        if outgoing.ungranted >= outgoing.reserved // 2 and outgoing.received + outgoing.credit < outgoing.length:
            outgoing.ungranted += self._budget.reserve(max(0, outgoing.shortfall))
            self._grant_credit(request, outgoing)

    # Frames from the peer.

    def receive(self, frame: Frame) -> ResponseArrived | DataArrived | BodyEnded | RequestFailed | None:
        """Process an ANSWER, STREAM, DATA, END or RESET for one of this side's request IDs. Raises WireError."""
        outgoing = self.live.get(frame.id)
        if outgoing is None:
            raise WireError(f"{frame.kind.name} for request {frame.id}, which is not in progress")
        if frame.kind is FrameKind.DATA:
            return self._data(frame, outgoing)
        if frame.kind is FrameKind.STREAM:
            return self._stream(frame, outgoing)
        if frame.kind is FrameKind.RESET:
            self._finish(frame.id, outgoing, keep=0)
            return None if outgoing.is_closing else _refusal(frame)
        if outgoing.has_body is not (frame.kind is FrameKind.END):
            raise WireError(f"unexpected {frame.kind.name} frame")
        if frame.kind is FrameKind.ANSWER:
            self._finish(frame.id, outgoing, keep=0)
            return None if outgoing.is_closing else ResponseArrived(frame.id, frame.payload)
        if outgoing.length not in (outgoing.received, UNKNOWN_LENGTH):
            raise WireError(f"body has {outgoing.received} of the declared {outgoing.length} bytes")
        self._finish(frame.id, outgoing, keep=outgoing.buffered)
        return None if outgoing.is_closing else BodyEnded(frame.id)

    def _stream(self, frame: Frame, outgoing: OutgoingRequest) -> ResponseArrived | None:
        if outgoing.has_body:
            raise WireError("unexpected STREAM frame")
        outgoing.has_body = True
        (outgoing.length,) = LENGTH.unpack_from(frame.payload)
        if outgoing.is_closing:
            return None
        self._grow(frame.id, outgoing)
        length = None if outgoing.length == UNKNOWN_LENGTH else outgoing.length
        return ResponseArrived(frame.id, frame.payload[LENGTH.size :], has_body=True, length=length)

    def _data(self, frame: Frame, outgoing: OutgoingRequest) -> DataArrived | None:
        size = len(frame.payload)
        if not outgoing.has_body:
            raise WireError("unexpected DATA frame")
        if size > outgoing.credit:
            raise WireError(f"{size} bytes of body data exceed the credit of {outgoing.credit}")
        outgoing.credit -= size
        outgoing.received += size
        if outgoing.received > outgoing.length:
            raise WireError(f"body is longer than the declared {outgoing.length} bytes")
        if outgoing.is_closing:
            return None
        outgoing.buffered += size
        return DataArrived(frame.id, frame.payload)

    def gone_away(self, last: int) -> list[RequestFailed]:
        """Handle a GOAWAY: fail the requests with IDs above `last`, which the peer will not answer."""
        self.is_over = True
        lost = [(request, outgoing) for request, outgoing in self.live.items() if request > last]
        for request, outgoing in lost:
            self._finish(request, outgoing, keep=0)
        return [RequestFailed(request, Code.MOVED, "") for request, outgoing in lost if not outgoing.is_closing]

    # Timeouts and shutdown.

    def expire(self, now: float) -> list[RequestFailed]:
        """Fail the requests that have timed out. Raises WireError if a cancellation was not acknowledged in time."""
        failed: list[RequestFailed] = []
        for request, outgoing in list(self.live.items()):
            if outgoing.deadline > now:
                continue
            if outgoing.is_closing:
                raise WireError("timed out waiting for a cancellation to be acknowledged")
            failed.append(RequestFailed(request, Code.TOO_SLOW, "timed out"))
            self._close(request, outgoing, Code.CANCELLED, now)
        failed += self._expire_unconsumed(now)
        self.timer = min(
            (outgoing.deadline for outgoing in (*self.live.values(), *self._unconsumed.values())), default=math.inf
        )
        return failed

    def _expire_unconsumed(self, now: float) -> list[RequestFailed]:
        late = [request for request, tail in self._unconsumed.items() if tail.deadline <= now]
        for request in late:
            self._budget.release(self._unconsumed.pop(request).buffered)
        return [
            RequestFailed(request, Code.TOO_SLOW, "timed out waiting for the body to be read") for request in late
        ]

    def fail_all(self, code: Code, reason: str) -> list[RequestFailed]:
        """Fail all requests because the link is gone.

        Unconsumed bodies are released too, since their deadlines will no longer be checked.
        """
        self.is_over = True
        self.timer = math.inf
        lost = list(self.live.items())
        for request, outgoing in lost:
            self._finish(request, outgoing, keep=0)
        for tail in self._unconsumed.values():
            self._budget.release(tail.buffered)
        self._unconsumed.clear()
        return [RequestFailed(request, code, reason) for request, outgoing in lost if not outgoing.is_closing]

    def _close(self, request: int, outgoing: OutgoingRequest, code: Code, now: float) -> None:
        self._outbox.control(FrameKind.RESET, request, CODE.pack(code) + encode_text(""))
        self._budget.forget((self, request))
        self._budget.release(outgoing.reserved)
        outgoing.buffered = outgoing.ungranted = 0
        outgoing.is_closing = True
        outgoing.deadline = now + CANCEL_TIMEOUT
        self.timer = min(self.timer, outgoing.deadline)

    def _finish(self, request: int, outgoing: OutgoingRequest, *, keep: int) -> None:
        del self.live[request]
        self._budget.forget((self, request))
        if outgoing.is_closing:
            return  # its reservation has already been released
        self._budget.release(outgoing.reserved - keep)
        if keep:
            self._unconsumed[request] = outgoing

    def _grow(self, request: int, outgoing: OutgoingRequest) -> None:
        """Grant credit up to a full window, as far as the budget allows. If it is exhausted, wait for it."""
        shortfall = outgoing.shortfall
        if shortfall <= 0:
            return
        outgoing.ungranted += self._budget.reserve(shortfall)
        if outgoing.ungranted:
            self._grant_credit(request, outgoing)
        elif not outgoing.reserved:
            self._budget.wait((self, request), lambda: self._on_budget_available(request, outgoing))

    def _on_budget_available(self, request: int, outgoing: OutgoingRequest) -> None:
        self._grow(request, outgoing)
        self._on_output()

    def _grant_credit(self, request: int, outgoing: OutgoingRequest) -> None:
        self._outbox.control(FrameKind.CREDIT, request, CREDIT.pack(outgoing.ungranted))
        outgoing.credit += outgoing.ungranted
        outgoing.ungranted = 0


def _refusal(frame: Frame) -> RequestFailed:
    (code,) = CODE.unpack_from(frame.payload)
    if code in (Code.MOVED, Code.LOST):
        code = Code.FAILED  # these two codes are only ever generated locally
    return RequestFailed(frame.id, code, decode_text(frame.payload[CODE.size :]))
