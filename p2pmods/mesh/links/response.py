"""`PeerResponse`, a peer's response: a message as its head, followed by a body that is read as it arrives."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any

import trio

from p2pmods.base.errors import MalformedData, PeerError, PeerRefused
from p2pmods.protocol.wire.codec import decode
from p2pmods.protocol.wire.events import FIRST_MESSAGE_CODE, Code, RequestFailed, ResponseArrived

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from p2pmods.mesh.links.incoming_request import RequestLink


class RetryOnNewLink(Exception):
    """The peer did not handle the request, so it can be retried on another link. Never escapes this package."""


class PeerResponse:
    """A response from a peer.

    `message` is the head. `length` is the length of the body in bytes: 0 if there is none, or None if it is unknown.

    Iterate over the response to read the body in chunks of at most 512 KiB. Iteration raises PeerRefused if the peer
    aborts the body, and PeerError if it is interrupted in another way. Call `discard` to stop early. The request's
    deadline keeps running while nobody is reading.
    """

    def __init__(self, link: RequestLink, request: int) -> None:
        self.message: Any = None
        self.length: int | None = 0
        self._link = link
        self._request = request
        self._head: ResponseArrived | None = None
        self._chunks: deque[bytes] = deque()
        self._error: PeerError | RetryOnNewLink | None = None
        self._is_complete = False
        self._arrival = trio.lowlevel.ParkingLot()

    @property
    def node_id(self) -> str:
        return self._link.peer

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        try:
            await trio.lowlevel.checkpoint()
            while not (self._chunks or self._is_complete or self._error):
                await self._arrival.park()
        except trio.Cancelled:
            self.discard_nowait()
            raise
        if not self._chunks:
            if self._error is not None:
                raise self._error
            raise StopAsyncIteration
        data = self._chunks[0] if len(self._chunks) == 1 else b"".join(self._chunks)
        self._chunks.clear()
        self._link.consumed(self._request, len(data))
        return data

    async def discard(self) -> None:
        """Cancel the rest of the body. This may be called at any time."""
        self.discard_nowait()
        await trio.lowlevel.checkpoint()

    @property
    def is_consumed(self) -> bool:
        return self._is_complete and not self._chunks

    async def wait_head(self) -> None:
        """Wait until `message` has arrived. Raise PeerError or RetryOnNewLink."""
        try:
            while self._head is None and self._error is None:
                await self._arrival.park()
        except trio.Cancelled:
            self.discard_nowait()
            raise
        if self._head is None:
            assert self._error is not None
            raise self._error
        try:
            self.message = decode(self._head.message)
        except MalformedData as error:
            self.discard_nowait()
            raise PeerError(self.node_id, str(error)) from error

    # Interface for the dispatcher

    def on_head(self, head: ResponseArrived) -> None:
        self._head = head
        self.length = head.length if head.has_body else 0
        self._is_complete = not head.has_body
        self._arrival.unpark_all()

    def on_data(self, data: bytes) -> None:
        self._chunks.append(data)
        self._arrival.unpark_all()

    def on_end(self) -> None:
        self._is_complete = True
        self._arrival.unpark_all()

    def on_failure(self, failure: RequestFailed) -> None:
        """Record a failure. Data that has already arrived stays readable, unless the reader was too slow."""
        self._error = _to_error(self.node_id, failure)
        if self._head is not None and isinstance(self._error, RetryOnNewLink):
            self._error = PeerError(self.node_id, "connection closed in the middle of the response")
        if failure.code == Code.TOO_SLOW:
            self._chunks.clear()
        self._arrival.unpark_all()

    def discard_nowait(self) -> None:
        """Like `discard`, but without a checkpoint."""
        self._chunks.clear()
        self._error = self._error or PeerError(self.node_id, "response discarded")
        self._link.cancel(self._request)


def _to_error(peer: str, failure: RequestFailed) -> PeerError | RetryOnNewLink:
    if failure.code == Code.MOVED:
        return RetryOnNewLink()
    if failure.code in (Code.LOST, Code.TOO_SLOW):
        return PeerError(peer, failure.text)
    name = failure.text if failure.code >= FIRST_MESSAGE_CODE or failure.text else _CODE_NAMES.get(failure.code, "")
    return PeerRefused(peer, failure.code, name)


_CODE_NAMES = {code.value: code.name.lower().replace("_", " ") for code in Code}
