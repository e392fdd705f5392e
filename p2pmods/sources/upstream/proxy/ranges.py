"""Read parts of a zip on a proxy with HTTP range requests, for delta downloads (`proxy/fetch/delta.py`)."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.errors import NotFound, P2pmodsError, Refused
from p2pmods.sources.upstream.errors import Unresponsive, UpstreamFailed, UpstreamUnavailable
from p2pmods.sources.upstream.limits import MAX_ZIP, ResourceKind
from p2pmods.sources.upstream.proxy.response_classification import THROTTLING_STATUSES, ResponseHead, Retryable
from p2pmods.sources.upstream.proxy.transfer import BodyStarted, Transfer, content_range, validator_of
from p2pmods.sources.upstream.sink import BytesSink

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Iterator

    from p2pmods.sources.upstream.proxy.hosts import UpstreamHost
    from p2pmods.sources.upstream.proxy.url import RequestUrl

    WriteAt = Callable[[int, bytes], None]

NO_RANGES_TTL: Final = 600.0  # seconds for which a host that did not honor a range request is sent no others


class RangesFailed(P2pmodsError):
    """The proxy did not send the requested range, but a plain download may still work."""


class RemoteZip:
    """One zip on one proxy. Call `read_tail` first, which sets `size`, and then `read`.

    `send` runs a transfer through the ProxyClient. `whole` is the transfer for a plain download.
    """

    def __init__(self, host: UpstreamHost, send: Callable[[Transfer], Awaitable[None]], whole: Transfer) -> None:
        self.host = host
        self.whole = whole
        self.size = 0
        self.received = 0  # bytes of all ranges
        self.is_whole = False  # whether the first request has turned into a plain download
        self.validator: str | None = None
        self._send = send
        self._redirect: RequestUrl | None = None

    async def read_tail(self, length: int, write_at: WriteAt, is_worthwhile: Callable[[], bool]) -> None:
        """Download the last `length` bytes, or the whole zip if the proxy ignores the range.

        The range is left out unless `is_worthwhile()` once the request has a slot, when more is known about the link.
        Raises RangesFailed, or UpstreamFailed if a plain request has failed or the host is known to be down.
        """
        await self._read(_RangeTransfer(self, -length, 0, write_at, is_worthwhile))

    async def read(self, ranges: Iterable[range], write_at: WriteAt) -> None:
        """Download `ranges` in parallel. Raises an ExceptionGroup of RangesFailed and UpstreamFailed."""

        async def work(queue: Iterator[range]) -> None:
            for part in queue:
                await self._read(_RangeTransfer(self, part.start, part.stop, write_at))

        queue = iter(ranges)
        async with trio.open_nursery() as nursery:
            for _ in range(self.host.link.connections):
                nursery.start_soon(work, queue)

    def avoid_ranges(self) -> None:
        """Remember that this host does not honor range requests."""
        self.host.no_ranges_until = trio.current_time() + NO_RANGES_TTL

    async def _read(self, transfer: _RangeTransfer) -> None:
        transfer.shortcut = self._redirect
        await self._send(transfer)
        self._redirect = transfer.redirect
        if transfer.at < transfer.stop and not self.is_whole:
            self.avoid_ranges()
            raise RangesFailed("the response is not the requested range")


class _RangeTransfer(Transfer):
    """Receives the bytes from `at` to `stop`, resuming where it was cut off. A negative `at` counts from the end."""

    def __init__(
        self,
        remote: RemoteZip,
        at: int,
        stop: int,
        write_at: WriteAt,
        is_worthwhile: Callable[[], bool] = lambda: True,
    ) -> None:
        super().__init__(remote.whole.source, ResourceKind.ZIP, BytesSink())
        self.at, self.stop = at, stop
        self._remote = remote
        self._write_at = write_at
        self._is_worthwhile = is_worthwhile

    @property
    def is_cheap_to_resume(self) -> bool:
        return True

    @property
    def has_plain_fallback(self) -> bool:
        return not self._remote.is_whole

    def give_up_ranges(self, error: UpstreamFailed) -> None:
        if isinstance(error, Unresponsive) and self.at < 0:
            raise error  # The host has not even seen the first request.
        # These may be about this version or about the load. The plain download finds out, and classifies them.
        if not isinstance(error, (NotFound, Refused)) and error.attempts[-1].status not in THROTTLING_STATUSES:
            self._remote.avoid_ranges()
        raise RangesFailed(error.reason) from error

    def on_rate_limited(self) -> None:
        self._remote.whole.on_rate_limited()

    def request_headers(self) -> list[tuple[bytes, bytes]]:
        if self.at < 0:
            self._remote.is_whole = not self._is_worthwhile()
            return [] if self._remote.is_whole else [(b"Range", b"bytes=%d" % self.at)]
        headers = [(b"Range", b"bytes=%d-%d" % (self.at, self.stop - 1))]
        if self._remote.validator is not None:
            headers.append((b"If-Range", self._remote.validator.encode("latin-1")))
        return headers

    def for_response(self, head: ResponseHead) -> Transfer:
        remote = self._remote
        if head.status == 200 and self.at < 0 and not remote.is_whole:
            remote.is_whole = True
            if (head.length or math.inf) > -self.at:  # A server may send a short file as it is.
                remote.avoid_ranges()
        return remote.whole if remote.is_whole else self

    def begin(self, head: ResponseHead) -> None:
        remote, (first, last, size) = self._remote, content_range(head)
        if self.at < 0 and 0 < size <= MAX_ZIP:
            remote.size, remote.validator = size, validator_of(head)
            self.at, self.stop = max(size + self.at, 0), size
        if head.status != 206 or (first, last + 1, size) != (self.at, self.stop, remote.size):
            raise BodyStarted

    def range_not_satisfiable(self) -> None:
        raise BodyStarted

    def receive(self, data: bytes) -> None:
        if self.at + len(data) > self.stop:
            raise BodyStarted
        self._write_at(self.at, data)
        self.at += len(data)
        self._remote.received += len(data)

    def finish(self) -> None:
        if self.at < self.stop:
            raise Retryable(UpstreamUnavailable(self.source, "invalid response: truncated range"))
