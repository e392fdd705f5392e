"""The requests that this side of a link makes: their answers, credit and deadlines."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.errors import WireError
from p2pmods.protocol.wire.events import AnswerArrived, BodyEnded, Code, DataArrived, RequestFailed
from p2pmods.protocol.wire.frames import (
    CODE,
    CREDIT,
    LENGTH,
    MAX_SLICE,
    UNKNOWN_LENGTH,
    Frame,
    FrameKind,
    decode_text,
    encode_text,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.protocol.wire.outbox import Outbox


TOTAL: Final = 16 << 20  # bytes


class Budget:
    """Memory for received bodies, over all links of this node. Bytes are taken when they are promised as credit."""

    def __init__(self, total: int = TOTAL) -> None:
        self.total = total
        self.free = total
        self._waiting: dict[object, Callable[[], None]] = {}  # callbacks in order of arrival

    def take(self, wanted: int) -> int:
        """Take at most `wanted` bytes: less as room gets scarce, to leave some for later bodies; 0 if full."""
        share = min(wanted, max(MAX_SLICE, self.free // 16))
        if share > self.free:
            return 0
        self.free -= share
        return share

    def give(self, amount: int) -> None:
        """Give back what was taken, and call those who wait for room."""
        self.free += amount
        while self._waiting and self.free >= MAX_SLICE:
            self._waiting.pop(next(iter(self._waiting)))()

    def wait(self, who: object, callback: Callable[[], None]) -> None:
        """Call `callback` once when there is room, in turn; it must then take some. Each `who` waits only once."""
        self._waiting.setdefault(who, callback)

    def forget(self, who: object) -> None:
        """`who` no longer waits."""
        self._waiting.pop(who, None)


MAX_REQUESTS: Final = 128  # that one side may have under way; more is a violation
MAX_ID: Final = (1 << 32) - 1
FIRST_CREDIT: Final = 64 << 10  # bytes, sent with the request: most bodies need no more
WINDOW: Final = 512 << 10  # bytes, once a body has begun: a round trip of 4 ms at 1 Gbit/s
CLOSING_TIME: Final = 30.0  # seconds for the other side to acknowledge a cancellation


@dataclass(slots=True)
class OutgoingRequest:
    """A request under way. `credit`, `held` and `spent` are taken from the budget."""

    deadline: float
    credit: int  # bytes that the other side may send
    held: int = 0  # bytes received and not consumed
    spent: int = 0  # bytes to give new credit for
    has_body: bool = False
    is_closing: bool = False  # cancelled; the other side's last frame is still to come
    length: int = UNKNOWN_LENGTH
    received: int = 0

    @property
    def taken(self) -> int:
        return self.credit + self.held + self.spent

    @property
    def wants(self) -> int:
        """Bytes that would still be taken from the budget."""
        return min(WINDOW, self.length - self.received + self.held) - self.taken


class OutgoingRequests:
    """`on_output` is called when a frame was queued outside a call of this machine."""

    def __init__(self, outbox: Outbox, budget: Budget, *, first_id: int, on_output: Callable[[], None]) -> None:
        self.live: dict[int, OutgoingRequest] = {}
        self.is_over = False  # no more requests may be made
        self.timer = math.inf  # when to call `expire`
        self._outbox = outbox
        self._budget = budget
        self._next_id = first_id
        self._tails: dict[int, OutgoingRequest] = {}  # complete, but not all consumed
        self._on_output = on_output

    @property
    def is_free(self) -> bool:
        return not self.is_over and len(self.live) < MAX_REQUESTS and self._next_id <= MAX_ID

    # What this side does.

    def request(self, message: bytes, *, deadline: float) -> int:
        """Make a request; returns its id. Raises ValueError for a message that is too long."""
        credit = self._budget.take(FIRST_CREDIT)
        request = self._next_id
        try:
            self._outbox.control(FrameKind.REQUEST, request, CREDIT.pack(credit) + message)
        except ValueError:
            self._budget.give(credit)
            raise
        self._next_id += 2
        self.live[request] = OutgoingRequest(deadline, credit)
        self.timer = min(self.timer, deadline)
        return request

    def cancel(self, request: int, now: float) -> None:
        """Drop the request, and what is held of its body."""
        if (tail := self._tails.pop(request, None)) is not None:
            self._budget.give(tail.held)
        asked = self.live.get(request)
        if asked is not None and not asked.is_closing:
            self._close(request, asked, Code.CANCELLED, now)

    def consumed(self, request: int, amount: int) -> None:
        """`amount` bytes of DataArrived are used up."""
        if (tail := self._tails.get(request)) is not None:
            tail.held -= amount
            if not tail.held:
                del self._tails[request]
            self._budget.give(amount)
            return
        asked = self.live.get(request)
        if asked is None or asked.is_closing:
            return
        asked.held -= amount
        asked.spent += amount
        if asked.spent >= asked.taken // 2 and asked.received + asked.credit < asked.length:
            asked.spent += self._budget.take(max(0, asked.wants))
            self._give_credit(request, asked)

    # What the other side does.

    def receive(self, frame: Frame) -> AnswerArrived | DataArrived | BodyEnded | RequestFailed | None:
        """ANSWER, STREAM, DATA, END and RESET for ids of this side. Raises WireError."""
        asked = self.live.get(frame.id)
        if asked is None:
            raise WireError(f"{frame.kind.name} for request {frame.id}, which is not in progress")
        if frame.kind is FrameKind.DATA:
            return self._data(frame, asked)
        if frame.kind is FrameKind.STREAM:
            return self._stream(frame, asked)
        if frame.kind is FrameKind.RESET:
            self._finish(frame.id, asked, keep=0)
            return None if asked.is_closing else _refusal(frame)
        if asked.has_body is not (frame.kind is FrameKind.END):
            raise WireError(f"unexpected {frame.kind.name} frame")
        if frame.kind is FrameKind.ANSWER:
            self._finish(frame.id, asked, keep=0)
            return None if asked.is_closing else AnswerArrived(frame.id, frame.payload)
        if asked.length not in (asked.received, UNKNOWN_LENGTH):
            raise WireError(f"body has {asked.received} of the declared {asked.length} bytes")
        self._finish(frame.id, asked, keep=asked.held)
        return None if asked.is_closing else BodyEnded(frame.id)

    def _stream(self, frame: Frame, asked: OutgoingRequest) -> AnswerArrived | None:
        if asked.has_body:
            raise WireError("unexpected STREAM frame")
        asked.has_body = True
        (asked.length,) = LENGTH.unpack_from(frame.payload)
        if asked.is_closing:
            return None
        self._grow(frame.id, asked)
        length = None if asked.length == UNKNOWN_LENGTH else asked.length
        return AnswerArrived(frame.id, frame.payload[LENGTH.size :], has_body=True, length=length)

    def _data(self, frame: Frame, asked: OutgoingRequest) -> DataArrived | None:
        size = len(frame.payload)
        if not asked.has_body:
            raise WireError("unexpected DATA frame")
        if size > asked.credit:
            raise WireError(f"{size} bytes of body data exceed the credit of {asked.credit}")
        asked.credit -= size
        asked.received += size
        if asked.received > asked.length:
            raise WireError(f"body is longer than the declared {asked.length} bytes")
        if asked.is_closing:
            return None
        asked.held += size
        return DataArrived(frame.id, frame.payload)

    def gone_away(self, last: int) -> list[RequestFailed]:
        """The other side will answer no request above `last`."""
        self.is_over = True
        lost = [(request, asked) for request, asked in self.live.items() if request > last]
        for request, asked in lost:
            self._finish(request, asked, keep=0)
        return [RequestFailed(request, Code.MOVED, "") for request, asked in lost if not asked.is_closing]

    # Time, and the end.

    def expire(self, now: float) -> list[RequestFailed]:
        """End requests that take too long. Raises WireError when a cancellation is not acknowledged."""
        failed: list[RequestFailed] = []
        for request, asked in list(self.live.items()):
            if asked.deadline > now:
                continue
            if asked.is_closing:
                raise WireError("timed out waiting for a cancellation to be acknowledged")
            failed.append(RequestFailed(request, Code.TOO_SLOW, "timed out"))
            self._close(request, asked, Code.CANCELLED, now)
        failed += self._expire_tails(now)
        self.timer = min((asked.deadline for asked in (*self.live.values(), *self._tails.values())), default=math.inf)
        return failed

    def _expire_tails(self, now: float) -> list[RequestFailed]:
        late = [request for request, tail in self._tails.items() if tail.deadline <= now]
        for request in late:
            self._budget.give(self._tails.pop(request).held)
        return [
            RequestFailed(request, Code.TOO_SLOW, "timed out waiting for the body to be read") for request in late
        ]

    def lose(self, code: Code, reason: str) -> list[RequestFailed]:
        """The link is gone, and with it all requests, and what was not consumed: no deadline is checked any more."""
        self.is_over = True
        self.timer = math.inf
        lost = list(self.live.items())
        for request, asked in lost:
            self._finish(request, asked, keep=0)
        for tail in self._tails.values():
            self._budget.give(tail.held)
        self._tails.clear()
        return [RequestFailed(request, code, reason) for request, asked in lost if not asked.is_closing]

    def _close(self, request: int, asked: OutgoingRequest, code: Code, now: float) -> None:
        self._outbox.control(FrameKind.RESET, request, CODE.pack(code) + encode_text(""))
        self._budget.forget((self, request))
        self._budget.give(asked.taken)
        asked.held = asked.spent = 0
        asked.is_closing = True
        asked.deadline = now + CLOSING_TIME
        self.timer = min(self.timer, asked.deadline)

    def _finish(self, request: int, asked: OutgoingRequest, *, keep: int) -> None:
        del self.live[request]
        self._budget.forget((self, request))
        if asked.is_closing:
            return  # its budget was given back already
        self._budget.give(asked.taken - keep)
        if keep:
            self._tails[request] = asked

    def _grow(self, request: int, asked: OutgoingRequest) -> None:
        """Give credit up to a whole window, as far as the budget has room; if it has none, wait for it."""
        wants = asked.wants
        if wants <= 0:
            return
        asked.spent += self._budget.take(wants)
        if asked.spent:
            self._give_credit(request, asked)
        elif not asked.taken:
            self._budget.wait((self, request), lambda: self._budget_has_room(request, asked))

    def _budget_has_room(self, request: int, asked: OutgoingRequest) -> None:
        self._grow(request, asked)
        self._on_output()

    def _give_credit(self, request: int, asked: OutgoingRequest) -> None:
        self._outbox.control(FrameKind.CREDIT, request, CREDIT.pack(asked.spent))
        asked.credit += asked.spent
        asked.spent = 0


def _refusal(frame: Frame) -> RequestFailed:
    (code,) = CODE.unpack_from(frame.payload)
    if code in (Code.MOVED, Code.LOST):
        code = Code.FAILED  # only this side can know those two
    return RequestFailed(frame.id, code, decode_text(frame.payload[CODE.size :]))
