"""What the connections of one server share: the answers to requests, the server's state, and counts."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

from p2pmods.concurrency.supervision import border, internal_error
from p2pmods.httpd.message import Headers, Request, Response, text

if TYPE_CHECKING:
    from p2pmods.httpd.fast_path import Fast
    from p2pmods.httpd.parser import BodyLimit, ServerLimits


Handler = Callable[[Request], Awaitable[Response]]
Admit = Callable[[Headers], Response | None]  # a refusal by headers alone, or None
OnError = Callable[[Request | None, BaseException], None]


class Service:
    """See `Server` for the arguments."""

    def __init__(
        self,
        handler: Handler,
        limits: ServerLimits,
        fast: Fast | None,
        admit: Admit,
        body_limit: BodyLimit,
        on_error: OnError,
    ) -> None:
        self.limits = limits
        self.fast = fast
        self.body_limit = body_limit
        self.stopping = False
        self.clock = 0.0  # trio's time, updated once per tick, which is enough for deadlines
        self.progress_at = 0.0  # the `clock` when a request or response last made progress
        self.leaving = 0  # connections that are being turned away
        self.handled = self.ready_made = self.refused = self.errors = 0  # see `ServerStatistics`
        self._handler = handler
        self._admit = admit
        self._on_error = on_error

    def is_admitted(self, request: Request) -> bool:
        return self._admit(request.headers) is None

    def ready_answer(self, request: Request) -> bytes | None:
        """The answer of `fast` to a plain, admitted GET, or None."""
        answer = self.fast(request.target.encode("ascii"), request.ends) if self.fast else None
        self.ready_made += answer is not None
        return answer

    async def respond(self, request: Request) -> Response:
        """The handler's answer, or a 500 when it fails. Raises only cancellations."""
        with border("an HTTP request handler", partial(self.report, request=request)) as run:
            refusal = self._admit(request.headers)
            response = refusal if refusal is not None else await self._handler(request)
            self.handled += 1
            return response
        assert run.fault is not None
        return text(500, internal_error(run.fault))

    def report(self, error: BaseException, request: Request | None = None) -> None:
        self.errors += 1
        self._on_error(request, error)
