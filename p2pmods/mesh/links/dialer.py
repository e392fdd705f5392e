"""Opens a link to a node ID by racing its addresses. Concurrent callers for the same node share one dial."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout
from p2pmods.base.concurrency.race import DEFAULT_HEAD_START, Attempt, race
from p2pmods.base.concurrency.supervision import error_boundary
from p2pmods.base.errors import PeerError, PeerNotReached

if TYPE_CHECKING:
    from p2pmods.mesh.links.adaptive_timeout import AdaptiveTimeout
    from p2pmods.mesh.links.connection import Link
    from p2pmods.protocol.identity.records import Endpoint


OpenLink = Callable[["Endpoint", "str | None"], "Awaitable[Link]"]


HEAD_START: Final = 0.3  # seconds of dialing a node's addresses before a director is asked for an introduction
# round trips in a dial (datagram, TCP, TLS, preface), each of which extends the head start
DIAL_ROUND_TRIPS: Final = 4


@dataclass(slots=True)
class _Dial:
    """The state of a dial that several callers may be waiting for."""

    done: trio.Event = field(default_factory=trio.Event)
    link: Link | None = None
    error: PeerError | None = None


class Dialer:
    """Opens links to nodes, either by dialing them or by asking them to dial back.

    `addresses` returns a node's known addresses, `open_link` dials one address, and `introduce` asks a node to dial
    this one. The last two raise PeerError.
    """

    def __init__(
        self,
        addresses: Callable[[str], list[Endpoint]],
        open_link: OpenLink,
        introduce: Callable[[str], Awaitable[None]],
        timeout: float,
        adaptive_timeout: AdaptiveTimeout,
    ) -> None:
        self._addresses = addresses
        self._open_link = open_link
        self._introduce = introduce
        self._timeout = timeout
        self._adaptive_timeout = adaptive_timeout
        self._in_flight: dict[str, _Dial] = {}

    async def connect(self, node_id: str, deadline: float, nursery: trio.Nursery) -> Link:
        """Return a new link to the node.

        Raise PeerNotReached if neither node can dial the other, and PeerError for other failures.
        """
        dial = self._in_flight.get(node_id)
        if dial is None:
            dial = self._in_flight[node_id] = _Dial()
            # The dial runs in its own task, because others may still be waiting after the first caller is canceled.
            nursery.start_soon(self._dial, node_id, dial)
        with trio.move_on_at(deadline):
            await dial.done.wait()
        if dial.link is not None:
            return dial.link
        raise dial.error or PeerError(node_id, "connection timed out")

    def on_inbound_link(self, node_id: str, link: Link) -> None:
        """Wake the callers waiting for a node that has just dialed this one.

        The outgoing dial continues. If it succeeds too, LinkTable drops one of the two links.
        """
        dial = self._in_flight.pop(node_id, None)
        if dial is not None:
            dial.link = link
            dial.done.set()

    async def _dial(self, node_id: str, dial: _Dial) -> None:
        seconds = self._timeout * self._adaptive_timeout.factor(now=trio.current_time())
        try:
            with error_boundary("peer dial", peer=node_id), lag_tolerant_timeout(seconds):
                await self._dial_or_introduce(node_id, dial)
        finally:
            if self._in_flight.get(node_id) is dial:
                del self._in_flight[node_id]
            dial.done.set()

    async def _dial_or_introduce(self, node_id: str, dial: _Dial) -> None:
        direct_done = trio.Event()

        async def dial_directly() -> None:
            try:
                dial.link = dial.link or await self._race(node_id)
            except PeerError as error:
                dial.error = PeerError(node_id, error.reason)
            else:
                dial.done.set()
            direct_done.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(dial_directly)
            with lag_tolerant_timeout(
                HEAD_START + DIAL_ROUND_TRIPS * self._adaptive_timeout.median_latency(now=trio.current_time())
            ):
                await direct_done.wait()
            if not dial.done.is_set():
                try:
                    await self._introduce(node_id)
                # There is no point in waiting any longer for an unresponsive address.
                except PeerNotReached as error:
                    dial.error = error
                    nursery.cancel_scope.cancel()
                except PeerError:
                    pass  # Report why the dial failed, not why the introduction did.

    async def _race(self, node_id: str) -> Link:
        endpoints = self._addresses(node_id)
        if not endpoints:
            raise PeerError(node_id, "no known address")
        attempts = [
            Attempt(partial(self._open_link, endpoint, node_id), DEFAULT_HEAD_START) for endpoint in endpoints
        ]
        return await race(
            attempts, recoverable=PeerError, close=lambda link: link.retire("connected through a faster address")
        )
