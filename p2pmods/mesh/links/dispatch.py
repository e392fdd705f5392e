"""Routes the events of one link: responses to the requests waiting for them, and the peer's requests to handlers."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import structlog
import trio

from p2pmods.base.concurrency.supervision import error_boundary, log_internal_error
from p2pmods.base.errors import MalformedData, P2pmodsError
from p2pmods.mesh.links.incoming_request import Handler, PeerRequest, RequestLink
from p2pmods.mesh.links.response import PeerResponse
from p2pmods.protocol.wire.codec import decode
from p2pmods.protocol.wire.events import (
    BodyEnded,
    Code,
    DataArrived,
    Event,
    NoticeArrived,
    RequestArrived,
    RequestCanceled,
    RequestFailed,
    ResponseArrived,
)

if TYPE_CHECKING:
    from collections.abc import Callable

log = structlog.get_logger()


async def handle(call: PeerRequest, handler: Handler) -> None:
    """Run `handler`, and refuse the request if the handler does not respond. Only outside cancellation propagates."""
    with call.scope:
        with error_boundary("peer message handler", partial(_log_handler_error, call)):
            await handler(call)
        if not call.is_answered:
            await call.refuse(Code.FAILED, "request failed")


def _log_handler_error(call: PeerRequest, error: BaseException) -> None:
    name = type(call.message).__name__
    if isinstance(error, P2pmodsError):
        log.info("failed to handle peer request", request=name, peer=call.peer, reason=str(error))
    else:
        log_internal_error("peer message handler", error, message=name, peer=call.peer)


class Dispatcher:
    """Routes the events of one `Mux`, running at most `max_handlers` handlers at once."""

    def __init__(self, link: RequestLink, handler_for: Callable[[type], Handler | None], max_handlers: int) -> None:
        self.requests_handled = 0
        self._link = link
        self._handler_for = handler_for
        self._max_handlers = max_handlers
        self._responses: dict[int, PeerResponse] = {}
        self._calls: dict[PeerRequest, int | None] = {}  # running handlers, with their request IDs (None for notices)
        self._call_ended = trio.lowlevel.ParkingLot()

    def expect(self, request: int) -> PeerResponse:
        """Register a request that was just sent, and return its future response."""
        response = self._responses[request] = PeerResponse(self._link, request)
        return response

    def forget(self, request: int) -> None:
        """Drop a request whose response is no longer wanted."""
        self._responses.pop(request, None)

    def forget_if_consumed(self, request: int) -> None:
        """Drop a request if its response body has been read completely."""
        if request in self._responses and self._responses[request].is_consumed:
            del self._responses[request]

    async def wait_notices_handled(self) -> None:
        while None in self._calls.values():
            await self._call_ended.park()

    def dispatch(self, event: Event, nursery: trio.Nursery | None) -> None:
        """Handle one event.

        Handlers run in `nursery`, which is None after the link has ended, so that none starts.
        """
        if isinstance(event, DataArrived):
            if (response := self._responses.get(event.id)) is not None:
                response.on_data(event.data)
        elif isinstance(event, ResponseArrived | BodyEnded | RequestFailed):
            self._update_response(event)
        elif isinstance(event, RequestArrived) and nursery is not None:
            self._start_call(event.id, event.message, nursery)
        elif isinstance(event, NoticeArrived) and nursery is not None:
            self._start_call(None, event.message, nursery)
        elif isinstance(event, RequestCanceled):
            self._cancel_call(event.id)

    def _update_response(self, event: ResponseArrived | BodyEnded | RequestFailed) -> None:
        response = self._responses.get(event.id)
        if response is None:
            return
        if isinstance(event, ResponseArrived):
            response.on_head(event)
        elif isinstance(event, RequestFailed):
            response.on_failure(event)
        else:
            response.on_end()
        # A complete but unread body stays registered, because it can still reach its deadline.
        if response.is_consumed or isinstance(event, RequestFailed):
            del self._responses[event.id]

    def _start_call(self, request: int | None, data: bytes, nursery: trio.Nursery) -> None:
        try:
            message = decode(data)
        except MalformedData as error:
            self._refuse(request, Code.UNKNOWN, str(error))
            return
        handler = self._handler_for(type(message))
        if handler is None:
            self._refuse(request, Code.UNKNOWN, f"unsupported message {type(message).__name__}")
        elif len(self._calls) >= self._max_handlers:
            self._refuse(request, Code.BUSY, "too many requests in progress")
        else:
            self.requests_handled += 1
            call = PeerRequest(self._link, request, message)
            self._calls[call] = request
            nursery.start_soon(self._handle, call, handler)

    def _refuse(self, request: int | None, code: Code, text: str) -> None:
        if request is not None:
            self._link.mux.refuse(request, code, text)

    async def _handle(self, call: PeerRequest, handler: Handler) -> None:
        try:
            await handle(call, handler)
        finally:
            del self._calls[call]
            self._call_ended.unpark_all()

    def _cancel_call(self, request: int) -> None:
        for call, request_id in self._calls.items():
            if request_id == request:
                call.scope.cancel()
