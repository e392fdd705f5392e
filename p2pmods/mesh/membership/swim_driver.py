"""Runs the SWIM membership machine: over UDP, and over links where datagrams do not get through."""

from __future__ import annotations

import contextlib
import math
import socket
from typing import TYPE_CHECKING, Any, Final

import structlog
import trio

from p2pmods.concurrency.lag_timeout import waiting
from p2pmods.concurrency.supervision import border, open_tasks
from p2pmods.concurrency.timers import seconds_until
from p2pmods.errors import PeerError
from p2pmods.protocol.membership.actions import (
    Action,
    AskByLink,
    Event,
    MeetByLink,
    ProbeByLink,
    TellByLink,
)
from p2pmods.protocol.membership.messages import Ack, BucketContents, Missing, Ping, TableDigests
from p2pmods.protocol.wire.events import FIRST_OWN_CODE
from p2pmods.protocol.wire.seal import MAX_DATAGRAM

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.links.request import PeerRequest
    from p2pmods.protocol.identity.records import Endpoint
    from p2pmods.protocol.membership.machine import Membership

LINK_TIME: Final = 1.0  # seconds for a request over a link, no less than a probe's own deadline
BATCH: Final = 32  # datagrams before other tasks run: some 10 ms
NOT_A_DIRECTOR: Final = FIRST_OWN_CODE

log = structlog.get_logger()


class SwimDriver:
    """`on_events` gets the machine's events: members that join, change, leave or die."""

    def __init__(
        self,
        machine: Membership,
        links: Links,
        sockets: Sequence[socket.socket],
        on_events: Callable[[list[Event]], None],
    ) -> None:
        self._machine = machine
        self._links = links
        self._sockets = tuple(sockets)
        for sock in sockets:
            sock.setblocking(False)
        self._on_events = on_events
        self._changed = trio.Event()
        self._timer = math.inf  # what `_serve_timers` waits for
        self._heard = trio.lowlevel.ParkingLot()  # tasks that wait for the next datagram
        self._nursery: Tasks | None = None
        links.on(Ping, self._asked)
        links.on(TableDigests, self._asked)
        links.on(Missing, self._told)

    @property
    def machine(self) -> Membership:
        """The membership machine. After changing it, call `settle`."""
        return self._machine

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled; then tell the others that this node leaves."""
        try:
            async with open_tasks() as self._nursery, trio.open_nursery() as receiving:
                for sock in self._sockets:
                    receiving.start_soon(self._receive, sock)
                task_status.started()
                try:
                    while True:
                        await self._serve_timers()
                finally:
                    self._nursery = None
        finally:
            self._machine.leave(now=trio.current_time())
            self._send()
            for sock in self._sockets:
                sock.close()

    async def _serve_timers(self) -> None:
        self._changed = trio.Event()
        self._machine.handle_timer(now=trio.current_time())
        self._carry_out()
        self._timer = self._machine.next_timer()
        with trio.move_on_after(seconds_until(self._timer)):
            await self._changed.wait()

    async def answers_at(self, endpoint: Endpoint, patience: float) -> bool:
        """Whether a node of the swarm is known to be there, or answers one datagram within `patience` seconds."""
        address = (endpoint.host, endpoint.port)
        if self._machine.has_answered(address, now=trio.current_time()):
            return True
        self._machine.ask_address(address, now=trio.current_time())
        self.settle()
        with waiting(patience):
            while not self._machine.has_answered(address, now=trio.current_time()):
                await self._heard.park()
            return True
        return False

    def wake(self) -> None:
        """The machine slept."""
        self._machine.wake(now=trio.current_time())
        self.settle()

    def settle(self) -> None:
        """Carry out the machine's actions after a change, and check its timers again."""
        self._carry_out()
        if self._machine.next_timer() < self._timer:
            self._changed.set()

    def _carry_out(self) -> None:
        if events := self._machine.events():
            with border("membership event handler"):
                self._on_events(events)
        if self._nursery is None:
            return
        for action in self._machine.actions():
            self._nursery.start_soon(self._act, action)
        self._send()

    async def _receive(self, sock: socket.socket) -> None:
        """All that wait are read at once: a busy node that read one in each round of its tasks would seem dead."""
        while True:
            await trio.lowlevel.wait_readable(sock)
            for _ in range(BATCH):
                try:
                    data, sender = sock.recvfrom(MAX_DATAGRAM + 1)
                except BlockingIOError:
                    break
                except OSError as error:  # on some systems the ICMP error of an earlier datagram
                    log.debug("failed to read datagram", reason=str(error))
                    continue
                with border("datagram handler", sender=sender[0]):
                    self._machine.receive_datagram(data, (sender[0], sender[1]), now=trio.current_time())
            with border("membership protocol"):
                self.settle()
            self._heard.unpark_all()

    def _send(self) -> None:
        for datagram in self._machine.datagrams_to_send(now=trio.current_time()):
            family = socket.AF_INET6 if ":" in datagram.to[0] else socket.AF_INET
            for sock in self._sockets:
                if sock.family == family:
                    with contextlib.suppress(OSError):  # no route, or no room: the same as a lost datagram
                        sock.sendto(datagram.data, datagram.to)

    async def _act(self, action: Action) -> None:
        match action:
            case ProbeByLink(node, ping):
                await self._probe(node, ping)
            case AskByLink(node, message):
                answer = await self._request(node, message)
                if isinstance(answer, BucketContents):
                    self._machine.link_answered(node, answer, now=trio.current_time())
                else:
                    self._machine.link_failed(node, now=trio.current_time())
            case TellByLink(node, message):
                await self._links.notify(node, message)
            case MeetByLink(endpoint):
                await self._meet(endpoint)
        self.settle()

    async def _probe(self, node: str, ping: Ping) -> None:
        answer = await self._request(node, ping)
        if isinstance(answer, Ack):
            self._machine.link_probe_succeeded(node, answer, now=trio.current_time())
        else:
            self._machine.link_probe_failed(node, now=trio.current_time())

    async def _request(self, node: str, message: object) -> Any:
        try:
            return await self._links.ask(node, message, LINK_TIME)
        except PeerError:
            return None

    async def _meet(self, endpoint: Endpoint) -> None:
        try:
            node = await self._links.dial_named(endpoint, deadline=trio.current_time() + self._links.limits.dial)
        except PeerError:
            return
        self._machine.met(node, now=trio.current_time())

    async def _asked(self, call: PeerRequest) -> None:
        answer = self._machine.receive_request(call.peer, call.message, now=trio.current_time())
        if answer is None:
            await call.refuse(NOT_A_DIRECTOR, "not a director")
        else:
            await call.reply(answer)
        self.settle()

    async def _told(self, call: PeerRequest) -> None:
        self._machine.receive_notice(call.peer, call.message, now=trio.current_time())
        self.settle()
        await trio.lowlevel.checkpoint()
