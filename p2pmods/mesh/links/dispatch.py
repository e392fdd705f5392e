"""Routes the events of one link: responses to the requests waiting for them, and the peer's requests to handlers."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import structlog

from p2pmods.concurrency.supervision import border, log_fault
from p2pmods.errors import MalformedData, P2pmodsError
from p2pmods.mesh.links.request import Handler, PeerRequest, RequestLink
from p2pmods.mesh.links.response import PeerResponse
from p2pmods.protocol.wire.codec import decode
from p2pmods.protocol.wire.events import (
    AnswerArrived,
    BodyEnded,
    Code,
    DataArrived,
    Event,
    NoticeArrived,
    RequestArrived,
    RequestCancelled,
    RequestFailed,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    import trio


log = structlog.get_logger()


async def handle(call: PeerRequest, handler: Handler) -> None:
    """Run `handler`, and refuse the request if the handler does not respond. Only outside cancellation propagates."""
    with call.scope:
        with border("peer message handler", partial(_report, call)):
            await handler(call)
        if not call.is_answered:
            await call.refuse(Code.FAILED, "request failed")


def _report(call: PeerRequest, error: BaseException) -> None:
    name = type(call.message).__name__
    if isinstance(error, P2pmodsError):
        log.info("failed to handle peer request", request=name, peer=call.peer, reason=str(error))
    else:
        log_fault("peer message handler", error, message=name, peer=call.peer)


class Dispatcher:
    """Routes the events of one `Mux`, running at most `max_handlers` handlers at once."""

    def __init__(self, link: RequestLink, handler_for: Callable[[type], Handler | None], handlers: int) -> None:
        self.answered = 0
        self._link = link
        self._handler_for = handler_for
        self._handlers = handlers
        self._answers: dict[int, PeerResponse] = {}
        self._calls: dict[PeerRequest, int | None] = {}  # running handlers, with their request IDs (None for notices)

    def expect(self, request: int) -> PeerResponse:
        """Register a request that was just sent, and return its future response."""
        response = self._answers[request] = PeerResponse(self._link, request)
        return response

    def forget(self, request: int) -> None:
        """Drop a request whose response is no longer wanted."""
        self._answers.pop(request, None)

    def tidy(self, request: int) -> None:
        """Drop a request if its response body has been read completely."""
        if request in self._answers and self._answers[request].is_used_up:
            del self._answers[request]

    def take(self, event: Event, nursery: trio.Nursery | None) -> None:
        """Handle one event.

        Handlers run in `nursery`, which is None after the link has ended, so that none starts.
        """
        if isinstance(event, DataArrived):
            if (response := self._answers.get(event.id)) is not None:
                response.arrived(event.data)
        elif isinstance(event, AnswerArrived | BodyEnded | RequestFailed):
            self._tell_answer(event)
        elif isinstance(event, RequestArrived) and nursery is not None:
            self._start_call(event.id, event.message, nursery)
        elif isinstance(event, NoticeArrived) and nursery is not None:
            self._start_call(None, event.message, nursery)
        elif isinstance(event, RequestCancelled):
            self._cancel_call(event.id)

    def _tell_answer(self, event: AnswerArrived | BodyEnded | RequestFailed) -> None:
        response = self._answers.get(event.id)
        if response is None:
            return
        if isinstance(event, AnswerArrived):
            response.begun(event)
        elif isinstance(event, RequestFailed):
            response.failed(event)
        else:
            response.completed()
        # A complete but unread body stays registered, because it can still reach its deadline.
        if response.is_used_up or isinstance(event, RequestFailed):
            del self._answers[event.id]

    def _start_call(self, request: int | None, data: bytes, nursery: trio.Nursery) -> None:
        try:
            message = decode(data)
        except MalformedData as error:
            self._turn_down(request, Code.UNKNOWN, str(error))
            return
        handler = self._handler_for(type(message))
        if handler is None:
            self._turn_down(request, Code.UNKNOWN, f"unsupported message {type(message).__name__}")
        elif len(self._calls) >= self._handlers:
            self._turn_down(request, Code.BUSY, "too many requests in progress")
        else:
            self.answered += 1
            call = PeerRequest(self._link, request, message)
            self._calls[call] = request
            nursery.start_soon(self._handle, call, handler)

    def _turn_down(self, request: int | None, code: Code, text: str) -> None:
        if request is not None:
            self._link.mux.refuse(request, code, text)

    async def _handle(self, call: PeerRequest, handler: Handler) -> None:
        try:
            await handle(call, handler)
        finally:
            del self._calls[call]

    def _cancel_call(self, request: int) -> None:
        for call, request_id in self._calls.items():
            if request_id == request:
                call.scope.cancel()
