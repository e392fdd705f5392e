"""The send queue of a link. Control frames go first, and then bodies in round-robin order, one chunk at a time."""

from __future__ import annotations

from collections import OrderedDict, deque
from dataclasses import dataclass, field
from typing import Final

from p2pmods.protocol.wire.frames import HEADER, MAX_CHUNK, PREFACE, FrameKind, encode_frame, encode_header

MAX_QUEUED_BODY: Final = 128 << 10  # bytes of one body that may be queued before backpressure applies


@dataclass(slots=True)
class Body:
    """A response body that is being sent. `credit` is the number of further bytes that the peer will accept."""

    credit: int
    queue: deque[memoryview] = field(default_factory=deque)
    queued: int = 0
    ended: bool = False
    stuck_since: float | None = None  # when it was first seen waiting for credit, since the last credit arrived

    @property
    def is_stuck(self) -> bool:
        return self.queued > 0 and self.credit == 0

    @property
    def can_send(self) -> bool:
        return self.credit > 0 if self.queued else self.ended


class Outbox:
    """The frames that are waiting to be sent. Control frames keep their order, as do the frames of each body."""

    def __init__(self) -> None:
        self._control: deque[tuple[bytes, int | None]] = deque([(PREFACE, None)])
        self.control_size = len(PREFACE)  # bytes of queued control frames
        self._bodies: dict[int, Body] = {}
        self._ready: OrderedDict[int, Body] = OrderedDict()  # the bodies that can send, in round-robin order
        # Requests whose final frame has been taken; 0 stands for a PONG. The caller empties this list.
        self.finished: list[int] = []

    @property
    def has_output(self) -> bool:
        return bool(self._control or self._ready)

    def control(self, kind: FrameKind, request: int, payload: bytes = b"", *, is_last: bool = False) -> None:
        """Queue a control frame, which is any frame but DATA and END. Raises ValueError if it is too large.

        If `is_last` is set, `request` is added to `finished` once the frame has been taken.
        """
        frame = encode_frame(kind, request, payload)
        self.control_size += len(frame)
        self._control.append((frame, request if is_last else None))

    def open(self, request: int, credit: int) -> None:
        """Begin the response body for `request`."""
        self._bodies[request] = Body(credit)

    def body(self, request: int) -> Body | None:
        return self._bodies.get(request)

    def append(self, request: int, data: bytes | memoryview) -> None:
        """Append data to an open body."""
        body = self._bodies[request]
        body.queue.append(memoryview(data))
        body.queued += len(data)
        self._refresh(request, body)

    def end(self, request: int) -> None:
        """Mark a body as complete."""
        body = self._bodies[request]
        body.ended = True
        self._refresh(request, body)

    def credit(self, request: int, amount: int) -> None:
        """Allow an open body to send `amount` more bytes."""
        body = self._bodies[request]
        body.credit += amount
        body.stuck_since = None
        self._refresh(request, body)

    def drop(self, request: int) -> None:
        """Discard the body of `request`, if it has one."""
        self._bodies.pop(request, None)
        self._ready.pop(request, None)

    def take(self, limit: int) -> bytes:
        """Return the next bytes to send, or b"" if there are none. They exceed `limit` by less than one frame."""
        out: list[bytes | memoryview] = []
        size = 0
        while self._control and size < limit:
            frame, finished_request = self._control.popleft()
            out.append(frame)
            size += len(frame)
            self.control_size -= len(frame)
            if finished_request is not None:
                self.finished.append(finished_request)
        while self._ready and size < limit:
            request, body = self._ready.popitem(last=False)
            size += self._take_chunk(request, body, out)
            self._refresh(request, body)
        return b"".join(out)

    def _take_chunk(self, request: int, body: Body, out: list[bytes | memoryview]) -> int:
        if not body.queued:
            del self._bodies[request]
            self.finished.append(request)
            out.append(encode_header(FrameKind.END, request, 0))
            return HEADER.size
        head = body.queue[0]
        length = min(len(head), body.credit, MAX_CHUNK)
        out += (encode_header(FrameKind.DATA, request, length), head[:length])
        body.credit -= length
        body.queued -= length
        if length == len(head):
            body.queue.popleft()
        else:
            body.queue[0] = head[length:]
        return HEADER.size + length

    def _refresh(self, request: int, body: Body) -> None:
        if body.can_send and request in self._bodies:
            self._ready.setdefault(request, body)
