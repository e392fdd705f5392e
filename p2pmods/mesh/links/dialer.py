"""Makes a link to a node id: races its addresses, and shares one dial among all who want the same node."""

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


HEAD_START: Final = 0.3  # seconds to dial a node's addresses before a director is asked to make it dial us
STEPS: Final = 4  # answers in a dial, each of which adds to that: to a datagram, of TCP, of TLS, the preface


@dataclass(slots=True)
class _Dial:
    done: trio.Event = field(default_factory=trio.Event)
    link: Link | None = None
    error: PeerError | None = None


class Dialler:
    """`addresses` returns a node's known addresses, `open_link` dials one, and `introduce` makes a node dial us. The
    last two raise PeerError."""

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
        """A new link to the node. Raises PeerError; PeerNotReached if neither node can dial the other."""
        dial = self._under_way.get(node_id)
        if dial is None:
            dial = self._under_way[node_id] = _Dial()
            # Not in the first caller's task: others may wait for this link after that caller is cancelled.
            nursery.start_soon(self._dial, node_id, dial)
        with trio.move_on_at(deadline):
            await dial.done.wait()
        if dial.link is not None:
            return dial.link
        raise dial.error or PeerError(node_id, "connection timed out")

    def arrived(self, node_id: str, link: Link) -> None:
        """The node dialled us: wake those who wait for it. Our own dial goes on; LinkTable drops one of two links."""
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
        over = trio.Event()

        async def dial_it() -> None:
            try:
                dial.link = dial.link or await self._race(node_id)
            except PeerError as error:
                dial.error = PeerError(node_id, error.reason)
            else:
                dial.done.set()
            over.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(dial_it)
            with waiting(HEAD_START + STEPS * self._pace.usual(now=trio.current_time())):
                await over.wait()
            if not dial.done.is_set():
                try:
                    await self._introduce(node_id)
                except PeerNotReached as error:  # waiting for a silent address is pointless now
                    dial.error = error
                    nursery.cancel_scope.cancel()
                except PeerError:
                    pass  # report why the dial failed, not why the introduction did

    async def _race(self, node_id: str) -> Link:
        endpoints = self._addresses(node_id)
        if not endpoints:
            raise PeerError(node_id, "no known address")
        attempts = [Attempt(partial(self._open_link, endpoint, node_id), ROUND_TRIP) for endpoint in endpoints]
        return await race(
            attempts, losing=PeerError, close=lambda link: link.retire("connected through a faster address")
        )
