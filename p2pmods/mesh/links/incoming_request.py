"""`PeerRequest`, an incoming request as its handler sees it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Protocol

import trio

if TYPE_CHECKING:
    from p2pmods.protocol.wire.mux import Mux


class RequestLink(Protocol):
    """The interface that requests and responses need from their link."""

    @property
    def peer(self) -> str: ...
    @property
    def host(self) -> str: ...
    @property
    def local_host(self) -> str: ...
    @property
    def mux(self) -> Mux: ...
    def encode(self, message: object) -> bytes: ...
    def flush(self) -> None: ...
    def consumed(self, request: int, amount: int) -> None: ...
    def cancel(self, request: int) -> None: ...
    async def wait_window(self, request: int) -> None: ...


class PeerRequest:
    """A request or notice from a peer.

    Respond exactly once: with `reply`, with `refuse`, or with `reply_stream` followed by `send` and `end`. The
    handler is canceled if the peer cancels the request or the link ends. For a notice, `request` is None and any
    response is dropped.
    """

    def __init__(self, link: RequestLink, request: int | None, message: Any) -> None:
        self.message = message
        self.scope = trio.CancelScope()
        self.is_answered = request is None
        self._link = link
        self._request = 0 if request is None else request  # No request has the ID 0.

    @property
    def peer(self) -> str:
        """The peer's node ID."""
        return self._link.peer

    @property
    def host(self) -> str:
        """The peer's IP address, as seen on the link."""
        return self._link.host.removeprefix("::ffff:")

    @property
    def local_host(self) -> str:
        """The link's local IP address, or "" once the link is closed."""
        return self._link.local_host

    async def reply(self, message: object) -> None:
        """Send a complete response. Raise ValueError if it is too long."""
        self._link.mux.respond(self._request, self._link.encode(message), now=trio.current_time())
        await self._done()

    async def reply_stream(self, message: object, length: int | None = None) -> None:
        """Send a response head that announces a body of `length` bytes, or of unknown length if it is None."""
        self._link.mux.respond_with_body(self._request, self._link.encode(message), length, now=trio.current_time())
        self._link.flush()
        await trio.lowlevel.checkpoint()

    async def send(self, data: bytes) -> None:
        """Send part of the body, as fast as the peer reads it.

        Raise ValueError if it exceeds the announced length.
        """
        remaining = memoryview(data)
        while remaining:
            window = self._link.mux.send_capacity(self._request)
            if window:
                self._link.mux.send(self._request, remaining[:window])
                remaining = remaining[window:]
                self._link.flush()
            else:
                await self._link.wait_window(self._request)
        await trio.lowlevel.checkpoint()

    async def end(self) -> None:
        """End the body. Raise ValueError if it is shorter than announced."""
        self._link.mux.end(self._request)
        await self._done()

    async def refuse(self, code: int, text: str) -> None:
        """Refuse the request, or abort a response that has begun.

        `code` is a `wire.events.Code`. Values of 64 and above are defined by the request's message type.
        """
        self._link.mux.refuse(self._request, code, text)
        await self._done()

    async def _done(self) -> None:
        self.is_answered = True
        self._link.flush()
        await trio.lowlevel.checkpoint()


Handler = Callable[[PeerRequest], Awaitable[None]]
