"""Opens a link to a node ID by racing its addresses. Concurrent callers for the same node share one dial."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.concurrency.lag_timeout import waiting
from p2pmods.concurrency.race import ROUND_TRIP, Attempt, race
from p2pmods.concurrency.supervision import border
from p2pmods.errors import PeerError, PeerNotReached

if TYPE_CHECKING:
    from p2pmods.mesh.links.adaptive_timeout import Pace
    from p2pmods.mesh.links.connection import Link
    from p2pmods.protocol.identity.records import Endpoint

log = structlog.get_logger()

Open = Callable[["Endpoint", "str | None"], "Awaitable[Link]"]


HEAD_START: Final = 0.3  # seconds of dialing a node's addresses before a director is asked for an introduction
STEPS: Final = 4  # round trips in a dial (datagram, TCP, TLS, preface), each of which extends the head start


@dataclass(slots=True)
class _Dial:
    """The state of a dial that several callers may be waiting for."""

    done: trio.Event = field(default_factory=trio.Event)
    link: Link | None = None
    error: PeerError | None = None


class Dialler:
    """Opens links to nodes, either by dialing them or by asking them to dial back.

    `addresses` returns a node's known addresses, `open_link` dials one address, and `introduce` asks a node to dial
    this one. The last two raise PeerError.
    """

    def __init__(
        self,
        addresses: Callable[[str], list[Endpoint]],
        open_link: Open,
        introduce: Callable[[str], Awaitable[None]],
        timeout: float,
        pace: Pace,
    ) -> None:
        self._addresses = addresses
        self._open_link = open_link
        self._introduce = introduce
        self._timeout = timeout
        self._pace = pace
        self._under_way: dict[str, _Dial] = {}

    async def reach(self, node_id: str, deadline: float, nursery: trio.Nursery) -> Link:
        """Return a new link to the node.

        Raise PeerNotReached if neither node can dial the other, and PeerError for other failures.
        """
        dial = self._under_way.get(node_id)
        if dial is None:
            dial = self._under_way[node_id] = _Dial()
            # The dial runs in its own task, because others may still be waiting after the first caller is canceled.
            nursery.start_soon(self._dial, node_id, dial)
        with trio.move_on_at(deadline):
            await dial.done.wait()
        if dial.link is not None:
            return dial.link
        raise dial.error or PeerError(node_id, "connection timed out")

    def arrived(self, node_id: str, link: Link) -> None:
        """Wake the callers waiting for a node that has just dialed this one.

        The outgoing dial continues. If it succeeds too, LinkTable drops one of the two links.
        """
        dial = self._under_way.pop(node_id, None)
        if dial is not None:
            dial.link = link
            dial.done.set()

    async def _dial(self, node_id: str, dial: _Dial) -> None:
        seconds = self._timeout * self._pace.stretch(now=trio.current_time())
        try:
            with border("peer dial", peer=node_id), waiting(seconds):
                await self._both_ways(node_id, dial)
        finally:
            if self._under_way.get(node_id) is dial:
                del self._under_way[node_id]
            dial.done.set()

    async def _both_ways(self, node_id: str, dial: _Dial) -> None:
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
            with waiting(HEAD_START + STEPS * self._pace.usual(now=trio.current_time())):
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
        attempts = [Attempt(partial(self._open_link, endpoint, node_id), ROUND_TRIP) for endpoint in endpoints]
        return await race(
            attempts, losing=PeerError, close=lambda link: link.retire("connected through a faster address")
        )
