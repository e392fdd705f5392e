"""Drives the state machine that decides whether this node is a director or a leaf (`protocol/roles`)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.deadlines import seconds_until
from p2pmods.base.concurrency.supervision import error_boundary, open_tasks
from p2pmods.base.errors import MalformedData, PeerError, PeerRefused
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.protocol.identity.records import Endpoint
from p2pmods.protocol.roles.machine import ASK_TIMEOUT, CROWD_POLL_INTERVAL
from p2pmods.protocol.roles.messages import DialBack, DialBackReply, LegacyListDirectors, ListDirectors
from p2pmods.protocol.wire.events import FIRST_MESSAGE_CODE, Code

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.links.pool import Links
    from p2pmods.protocol.directory.actions import Ask
    from p2pmods.protocol.roles.machine import Roles

POLL_TTL: Final = 2 * CROWD_POLL_INTERVAL  # seconds for which a poll shows that its sender relies on this node


class RoleDriver:
    """Runs the `Roles` machine's timers and requests over the links, and answers peers' role requests.

    Call `wake` after any call to `machine`. `test_newcomer` runs before a peer is told that it is reachable.
    """

    def __init__(
        self,
        machine: Roles,
        links: Links,
        on_change: Callable[[], None],
        test_newcomer: Callable[[str], Awaitable[None]],
    ) -> None:
        self._test_newcomer = test_newcomer
        self.machine = machine
        self._links = links
        self._on_change = on_change
        self._changed = trio.Event()
        self._polled_at: BoundedDict[str, float] = BoundedDict(links.limits.max_links)
        links.on(DialBack, self._handle_dial_back)
        for message_class in (ListDirectors, LegacyListDirectors):
            links.on(message_class, self._handle_list_directors)

    def wake(self) -> None:
        """Recheck the machine's timers and requests, and call `on_change` whether or not anything has changed."""
        self._changed.set()
        self._on_change()

    def pollers(self) -> list[str]:
        """Return the nodes that have recently asked for the list of directors, as this node's leaves do."""
        oldest = trio.current_time() - POLL_TTL
        return [node for node, at in self._polled_at.items() if at > oldest]

    async def run(self) -> None:
        """Run until canceled."""
        async with open_tasks() as tasks:
            while True:
                if self.machine.next_timer() <= trio.current_time():
                    self.machine.handle_timer(now=trio.current_time())
                    self.wake()
                self._changed = trio.Event()
                for ask in self.machine.asks():
                    tasks.start_soon(self._ask, ask)
                with trio.move_on_after(seconds_until(self.machine.next_timer())):
                    await self._changed.wait()

    async def _ask(self, ask: Ask) -> None:
        message, is_understood = None, True
        try:
            with error_boundary("director lookup", peer=ask.node):
                try:
                    message = await self._links.ask(ask.node, ask.message, ask.timeout)
                except PeerError as error:
                    is_understood = not (isinstance(error, PeerRefused) and error.code == Code.UNKNOWN)
        finally:  # Always report an outcome, or the machine would wait forever.
            if is_understood:
                self.machine.answered(ask.ask_id, message, now=trio.current_time())
            else:
                self.machine.not_understood(ask.ask_id, now=trio.current_time())
        self.wake()

    async def _handle_dial_back(self, call: PeerRequest) -> None:
        """Dial a peer that is testing whether it is reachable.

        Dial only the address that the request came from, so that nobody can direct this node to another host.
        """
        try:
            endpoint = Endpoint(call.host, call.message.port)
            await self._links.dial(endpoint, expect=call.peer, deadline=trio.current_time() + ASK_TIMEOUT / 2)
        except (PeerError, ValueError):
            await call.reply(DialBackReply(None))
            return
        await self._test_newcomer(call.peer)
        await call.reply(DialBackReply(endpoint))

    async def _handle_list_directors(self, call: PeerRequest) -> None:
        try:
            response = self.machine.answer(call.peer, call.message, now=trio.current_time())
        except MalformedData as error:
            await call.refuse(FIRST_MESSAGE_CODE, str(error))
            return
        self._polled_at[call.peer] = trio.current_time()
        self.wake()
        await call.reply(response)
