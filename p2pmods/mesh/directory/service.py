"""The directory's network I/O. `DirectoryServer` acts as a home, and `DirectoryClient` sends messages to homes."""

from __future__ import annotations

import itertools
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import structlog
import trio

from p2pmods.concurrency.lag_timeout import waiting
from p2pmods.concurrency.supervision import border, open_tasks
from p2pmods.concurrency.timers import seconds_until
from p2pmods.errors import MalformedData, P2pmodsError, PeerError
from p2pmods.protocol.directory.actions import Ask, Refuse, Reply, Tell
from p2pmods.protocol.directory.home_query import LINK_UP
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.messages import (
    MAX_FOUND,
    MAX_FOUND_RECORDS,
    Advert,
    AdvertFor,
    Advertised,
    AdvertThrough,
    Alone,
    BeingFetched,
    Claim,
    Found,
    Holder,
    Intend,
    Intended,
    Location,
    Lookup,
    Providers,
    Release,
    Renew,
    Stop,
)
from p2pmods.protocol.wire.events import FIRST_OWN_CODE

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Sequence

    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.mesh.directory.forwarding import Through
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.links.request import PeerRequest
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.protocol.directory.adverts import Advertiser
    from p2pmods.protocol.directory.home import LeaseHome
    from p2pmods.protocol.directory.leaves import LeafHoldings
    from p2pmods.protocol.directory.providers import ProviderRecords
    from p2pmods.protocol.directory.rendezvous import Rendezvous


REFUSED: Final = FIRST_OWN_CODE  # refusal code for a claim or advert that this home cannot handle


class _PendingReply:
    """The response to one claim, which is valid once `done` is set. `reply` is None if the claim was refused."""

    def __init__(self) -> None:
        self.reply: Any = None
        self.reason = ""
        self.done = trio.Event()


class DirectoryServer:
    """This node's role as a home: it answers lookups, claims and adverts.

    It contacts other homes through the client that is passed to `run`.
    """

    def __init__(
        self,
        node: str,
        links: Links,
        home: LeaseHome,
        holdings: ProviderRecords,
        key_of: Callable[[str], bytes],
        policy: SharingPolicy,
        leaves: LeafHoldings,
        limits: DirectoryLimits | None = None,
    ) -> None:
        self._leaves = leaves
        self._limits = limits or DirectoryLimits()
        self._node = node
        self._home = home
        self._holdings = holdings
        self._key_of = key_of
        self._policy = policy
        self._numbers = itertools.count(1)
        self._pending: dict[int, _PendingReply] = {}
        self._changed = trio.Event()
        self._client: DirectoryClient | None = None
        for message_class, handler in ((Claim, self._on_claim), (Intend, _agree), (Lookup, self._on_lookup)):
            links.on(message_class, handler)
        for advert in (Advert, AdvertFor, AdvertThrough):
            links.on(advert, self._on_advert)
        for notice in (Renew, Release):
            links.on(notice, self._on_notice)

    async def run(self, client: DirectoryClient, *, task_status: trio.TaskStatus[None]) -> None:
        """Run the timers until canceled. The server sends nothing after that."""
        self._client = client
        task_status.started()
        try:
            while True:
                self._changed = trio.Event()
                now = trio.current_time()
                self._carry_out(self._home.handle_timer(now=now))
                self._holdings.table.handle_timer(now=now)
                soonest = min(self._home.next_timer(), self._holdings.table.next_timer())
                with trio.move_on_after(seconds_until(soonest)):
                    await self._changed.wait()
        finally:
            self._client = None

    def nudge(self) -> None:
        """Recheck the timers after a change of state."""
        self._changed.set()

    def wake(self) -> None:
        """Handle a resume from sleep."""
        self._carry_out(self._home.wake())

    def holders(self, key: bytes) -> tuple[Holder, ...]:
        """Return at most MAX_FOUND providers of this key, in random order."""
        return self._holdings.table.holders(key, MAX_FOUND, now=trio.current_time())

    async def answer_self(self, message: Any) -> Any:
        """Answer a request from this node itself. Return None for a refusal."""
        if isinstance(message, Lookup):
            return self._find(message)
        if isinstance(message, Advert):
            return self._holdings.intake.receive(self._node, message, now=trio.current_time())
        return (await self._decide(self._node, message)).reply

    def take_notice(self, peer: str, message: Renew | Release) -> None:
        """Handle a fetcher's renewal or release of its lease."""
        now = trio.current_time()
        with suppress(P2pmodsError):  # The record is invalid, or the lease belongs to another node.
            if isinstance(message, Renew):
                self._carry_out(self._home.renew(peer, message, now=now))
            else:
                self._carry_out(self._home.release(peer, message, now=now))
            self.nudge()

    async def _decide(self, peer: str, claim: Claim) -> _PendingReply:
        """Pass a peer's claim to the `LeaseHome` machine, and wait for its decision."""
        pending = _PendingReply()
        if len(self._pending) >= self._limits.claims:
            pending.reason = "too many concurrent claims"
            return pending
        number = next(self._numbers)
        self._pending[number] = pending
        try:
            self._carry_out(self._home.claim(number, peer, claim, now=trio.current_time()))
            self.nudge()
            await pending.done.wait()
        finally:
            self._pending.pop(number, None)
        return pending

    async def _on_claim(self, call: PeerRequest) -> None:
        pending = await self._decide(call.peer, call.message)
        if pending.reply is None:
            await call.refuse(REFUSED, pending.reason)
        else:
            await call.reply(self._filter_for(call, pending.reply))

    async def _on_lookup(self, call: PeerRequest) -> None:
        await call.reply(self._filter_for(call, self._find(call.message)))

    def _filter_for(self, call: PeerRequest, answer: Any) -> Any:
        """Remove this node from the providers in `response` if it is not uploading over the requester's link."""
        if self._policy.gives_over(call.here):
            return answer
        if isinstance(answer, Providers):
            others = self._without_self(answer.holders)
            return Providers(others, answer.records) if others else Alone(0)
        if isinstance(answer, Found):
            locations = [
                Location(self._without_self(location.holders), location.growing) for location in answer.locations
            ]
            return Found(tuple(locations), answer.records)
        return answer

    def _without_self(self, holders: tuple[Holder, ...]) -> tuple[Holder, ...]:
        return tuple([holder for holder in holders if holder.node != self._node])

    def _find(self, lookup: Lookup) -> Found:
        now = trio.current_time()
        locations: list[Location] = []
        all_holders: list[Holder] = []
        for module in lookup.modules:
            try:
                key = self._key_of(module)
            except P2pmodsError:
                locations.append(Location((), None))
                continue
            holders = self.holders(key)
            lease = self._home.lease_of(key)
            growing: BeingFetched | None = lease.growing if lease is not None and lease.expires > now else None
            locations.append(Location(holders, growing))
            all_holders += holders
        return Found(tuple(locations), self._holdings.records(all_holders, MAX_FOUND_RECORDS))

    async def _on_advert(self, call: PeerRequest) -> None:
        is_from_leaf = isinstance(call.message, AdvertThrough)
        if is_from_leaf and (self._client is None or not self._client.is_director):
            await call.refuse(REFUSED, "not a director")
            return
        intake = self._leaves if is_from_leaf else self._holdings.intake
        try:
            response = intake.receive(call.peer, call.message, now=trio.current_time())
        except MalformedData as error:
            await call.refuse(REFUSED, str(error))
            return
        if is_from_leaf and self._client is not None:
            self._client.nudge()
        await call.reply(response)

    async def _on_notice(self, call: PeerRequest) -> None:
        self.take_notice(call.peer, call.message)
        await trio.lowlevel.checkpoint()

    def _carry_out(self, actions: Sequence[Ask | Tell | Reply | Refuse]) -> None:
        """Carry out the actions of the `LeaseHome` machine."""
        for action in actions:
            match action:
                case Reply(number, message):
                    self._resolve(number, message, "")
                case Refuse(number, reason):
                    self._resolve(number, None, reason)
                case Ask() if self._client is not None:
                    self._client.start(self._ask_other_home, action)
                case Tell() if self._client is not None:
                    self._client.tell_soon([action])

    def _resolve(self, number: int, message: Any, reason: str) -> None:
        pending = self._pending.get(number)
        if pending is not None:
            pending.reply, pending.reason = message, reason
            pending.done.set()

    async def _ask_other_home(self, client: DirectoryClient, ask: Ask) -> None:
        response = await client.ask(ask)
        self._carry_out(self._home.answered(ask.ask, response, now=trio.current_time()))
        self.nudge()


log = structlog.get_logger()


class DirectoryClient:
    """Sends this node's directory requests, notices and adverts to homes.

    `server` handles them when this node is itself the home. `on_stop(home, stop)` is called for every Stop notice.
    """

    def __init__(
        self,
        node: str,
        links: Links,
        server: DirectoryServer,
        rendezvous: Rendezvous,
        advertiser: Advertiser,
        policy: SharingPolicy,
        on_stop: Callable[[str, Stop], None],
        through: Through,
    ) -> None:
        self.through = through
        self.on_tell: Callable[[object], None] = lambda _notice: None
        self.server = server
        self.advertiser = advertiser
        self._node = node
        self._links = links
        self._rendezvous = rendezvous
        self._policy = policy
        self._on_stop = on_stop
        self._changed = trio.Event()
        self._nursery: Tasks | None = None
        links.on(Stop, self._on_stop_message)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the server and send adverts until canceled."""
        async with open_tasks() as tasks, trio.open_nursery() as nursery:
            self._nursery = tasks
            try:
                await nursery.start(self.server.run, self)
                task_status.started()
                while True:
                    self._changed = trio.Event()
                    for ask in self.advertiser.due(now=trio.current_time()):
                        tasks.start_soon(self._advertise, ask)
                    with trio.move_on_after(seconds_until(self.advertiser.next_timer())):
                        await self._changed.wait()
            finally:
                self._nursery = None

    def nudge(self) -> None:
        """Check whether the advertiser has something to send."""
        self._changed.set()

    @property
    def is_director(self) -> bool:
        return self._node in self._rendezvous.directors

    async def ask(self, ask: Ask) -> Any:
        """Send a request and return the response, or None if it fails or times out."""
        with border("directory request", message=type(ask.message).__name__):
            return await self._ask(ask)
        return None

    async def _ask(self, ask: Ask) -> Any:
        seconds = ask.timeout + LINK_UP
        if ask.node == self._node:
            with waiting(seconds * self._links.pace.stretch(now=trio.current_time())):
                return await self.server.answer_self(ask.message)
            return None
        try:
            if isinstance(ask.message, Advert):
                return await self._links.ask(ask.node, ask.message, seconds, not_at=self._policy.tunnels)
            with self.through.way(ask.node, ask.message, ask.ask) as route:
                return await self._links.ask(*route, seconds)
        except PeerError as error:
            log.debug("directory request failed", message=type(ask.message).__name__, reason=str(error))
            return None

    async def tell(self, tell: Tell) -> None:
        """Send a notice, or handle it locally if it is addressed to this node."""
        message = tell.message
        self.on_tell(message)
        if tell.node != self._node:
            if isinstance(message, Release) and not self._policy.gives_over(self._links.here(tell.node)):
                message = Release(message.key, message.token, message.how)
            await self._links.notify(tell.node, message)
        elif isinstance(message, Stop):
            self._on_stop(self._node, message)
        else:
            self.server.take_notice(self._node, message)

    def tell_soon(self, actions: Iterable[object]) -> None:
        """Send the notices among `actions` in the background."""
        for action in actions:
            if isinstance(action, Tell) and self._nursery is not None:
                self._nursery.start_soon(self.tell, action)

    def start(self, work: Callable[[DirectoryClient, Ask], Awaitable[None]], ask: Ask) -> None:
        """Run `work` in the background."""
        if self._nursery is not None:
            self._nursery.start_soon(work, self, ask)

    async def _on_stop_message(self, call: PeerRequest) -> None:
        self._on_stop(call.peer, call.message)
        await trio.lowlevel.checkpoint()

    async def _advertise(self, ask: Ask) -> None:
        response = await self.ask(ask)
        now = trio.current_time()
        if isinstance(response, Advertised):
            self.advertiser.answered(ask.ask, response, now=now)
        else:
            self.advertiser.unanswered(ask.ask, now=now)
        self.nudge()


async def _agree(call: PeerRequest) -> None:
    """Answer a home that runs an older version, which consults the other homes before it grants a lease."""
    await call.reply(Intended(None, (), ()))
