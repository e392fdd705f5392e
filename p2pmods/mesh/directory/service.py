"""The directory's network I/O. `DirectoryServer` acts as a home, and `DirectoryClient` sends messages to homes.

The package docstring explains homes and leases, and `zip_claim.py` explains claims. An advert tells a home which
files a node has.
"""

from __future__ import annotations

import itertools
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING, Any, Final

import structlog
import trio

from p2pmods.base.concurrency.deadlines import seconds_until
from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout
from p2pmods.base.concurrency.supervision import error_boundary, open_tasks
from p2pmods.base.errors import MalformedData, P2pmodsError, PeerError
from p2pmods.mesh.links.clearance import MessageWithheld, passing_on
from p2pmods.protocol.directory.actions import Ask, Refuse, Reply, Tell
from p2pmods.protocol.directory.home_selection import LINK_SETUP_TIMEOUT
from p2pmods.protocol.directory.messages import (
    MAX_LOOKUP_HOLDERS,
    MAX_LOOKUP_RECORDS,
    ActiveDownload,
    Advert,
    AdvertAck,
    Claim,
    DirectorAdvert,
    FetchYourself,
    GrantIntent,
    GrantIntentReply,
    LeafAdvert,
    Location,
    Lookup,
    LookupReply,
    Provider,
    Providers,
    Release,
    Renew,
    Stop,
)
from p2pmods.protocol.wire.events import FIRST_MESSAGE_CODE

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Sequence

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.mesh.directory.forwarding import DirectorForwarding
    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.protocol.directory.advertiser import Advertiser
    from p2pmods.protocol.directory.home import LeaseHome
    from p2pmods.protocol.directory.leaf_index import LeafIndex
    from p2pmods.protocol.directory.limits import DirectoryLimits
    from p2pmods.protocol.directory.providers import ProviderRecords
    from p2pmods.protocol.directory.rendezvous import Rendezvous


REFUSED: Final = FIRST_MESSAGE_CODE  # refusal code for a claim or advert that this home cannot handle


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
        provider_records: ProviderRecords,
        key_of: Callable[[str], bytes],
        policy: SharingPolicy,
        leaves: LeafIndex,
        limits: DirectoryLimits,
    ) -> None:
        self._leaves = leaves
        self._limits = limits
        self._node = node
        self._home = home
        self._provider_records = provider_records
        self._key_of = key_of
        self._policy = policy
        self._numbers = itertools.count(1)
        self._pending: dict[int, _PendingReply] = {}
        self._changed = trio.Event()
        self._client: DirectoryClient | None = None
        self._is_leaving = False
        for message_class, handler in (
            (Claim, self._on_claim),
            (GrantIntent, _handle_legacy_grant_intent),
            (Lookup, self._on_lookup),
        ):
            links.on(message_class, handler)
        for advert in (Advert, DirectorAdvert, LeafAdvert):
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
                self._provider_records.table.handle_timer(now=now)
                soonest = min(self._home.next_timer(), self._provider_records.table.next_timer())
                with trio.move_on_after(seconds_until(soonest)):
                    await self._changed.wait()
        finally:
            self._client = None

    def wake(self) -> None:
        """Recheck the timers after a change of state."""
        self._changed.set()

    def on_resume(self) -> None:
        """Handle a resume from sleep: forget all leases and providers, and refuse the claims that are waiting."""
        self._carry_out(self._home.wake())

    def leave(self) -> None:
        """Refuse the waiting claims and all later ones, because the next home would not know of their leases."""
        self._is_leaving = True
        self._carry_out(self._home.wake())

    def holders(self, key: bytes) -> tuple[Provider, ...]:
        """Return at most MAX_LOOKUP_HOLDERS providers of this key, in random order."""
        return self._provider_records.table.holders(key, MAX_LOOKUP_HOLDERS, now=trio.current_time())

    async def answer_self(self, message: Any) -> Any:
        """Answer a request from this node itself. Return None for a refusal."""
        if isinstance(message, Lookup):
            return self._find(message)
        if isinstance(message, Advert):
            return self._provider_records.receiver.receive(self._node, message, now=trio.current_time())
        return (await self._decide(self._node, message)).reply

    def handle_notice(self, peer: str, message: Renew | Release) -> None:
        """Handle a fetcher's renewal or release of its lease."""
        now = trio.current_time()
        with suppress(P2pmodsError):  # The record is invalid, or the lease belongs to another node.
            if isinstance(message, Renew):
                self._carry_out(self._home.renew(peer, message, now=now))
            else:
                self._carry_out(self._home.release(peer, message, now=now))
            self.wake()

    async def _decide(self, peer: str, claim: Claim) -> _PendingReply:
        """Pass a peer's claim to the `LeaseHome` machine, and wait for its decision."""
        pending = _PendingReply()
        if self._is_leaving:
            pending.reason = "this node is shutting down"
            return pending
        if len(self._pending) >= self._limits.max_pending_claims:
            pending.reason = "too many concurrent claims"
            return pending
        number = next(self._numbers)
        self._pending[number] = pending
        try:
            self._carry_out(self._home.claim(number, peer, claim, now=trio.current_time()))
            self.wake()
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

    def _filter_for(self, call: PeerRequest, response: Any) -> Any:
        """Remove this node from the providers in `response` if it is not uploading over the requester's link."""
        if self._policy.is_uploading_over(call.local_host):
            return response
        if isinstance(response, Providers):
            others = self._without_self(response.holders)
            return Providers(others, response.records) if others else FetchYourself(0)
        if isinstance(response, LookupReply) and not self._policy.is_serving_over(call.local_host):
            locations = [
                Location(self._without_self(location.holders), location.download) for location in response.locations
            ]
            return LookupReply(tuple(locations), response.records)
        return response

    def _without_self(self, holders: tuple[Provider, ...]) -> tuple[Provider, ...]:
        return tuple([holder for holder in holders if holder.node != self._node])

    def _find(self, lookup: Lookup) -> LookupReply:
        now = trio.current_time()
        locations: list[Location] = []
        all_holders: list[Provider] = []
        for module in lookup.modules:
            try:
                key = self._key_of(module)
            except P2pmodsError:
                locations.append(Location((), None))
                continue
            holders = self.holders(key)
            lease = self._home.find_lease(key)
            growing: ActiveDownload | None = lease.download if lease is not None and lease.expires_at > now else None
            locations.append(Location(holders, growing))
            all_holders += holders
        return LookupReply(tuple(locations), self._provider_records.records(all_holders, MAX_LOOKUP_RECORDS))

    async def _on_advert(self, call: PeerRequest) -> None:
        is_from_leaf = isinstance(call.message, LeafAdvert)
        if is_from_leaf and (self._client is None or not self._client.is_director):
            await call.refuse(REFUSED, "not a director")
            return
        receiver = self._leaves if is_from_leaf else self._provider_records.receiver
        try:
            response = receiver.receive(call.peer, call.message, now=trio.current_time())
        except MalformedData as error:
            await call.refuse(REFUSED, str(error))
            return
        if is_from_leaf and self._client is not None:
            self._client.wake()
        await call.reply(response)

    async def _on_notice(self, call: PeerRequest) -> None:
        self.handle_notice(call.peer, call.message)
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
        is_from_peer = isinstance(ask.message, Claim) and ask.message.claimant != self._node
        with passing_on() if is_from_peer else nullcontext():
            response = await client.ask(ask)
        self._carry_out(self._home.answered(ask.ask_id, response, now=trio.current_time()))
        self.wake()


log = structlog.get_logger()


class DirectoryClient:
    """Sends this node's directory requests, notices and adverts to homes.

    `server` handles them when this node is itself the home. `on_stop(home, stop)` is called for every Stop notice
    that arrives, and `on_notice` for every notice that is about to be sent.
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
        forwarding: DirectorForwarding,
        *,
        on_notice: Callable[[object], None] = lambda _notice: None,
    ) -> None:
        self.forwarding = forwarding
        self.server = server
        self.advertiser = advertiser
        self._node = node
        self._links = links
        self._rendezvous = rendezvous
        self._policy = policy
        self._on_stop = on_stop
        self._on_notice = on_notice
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

    def wake(self) -> None:
        """Check whether the advertiser has something to send."""
        self._changed.set()

    @property
    def is_director(self) -> bool:
        return self._node in self._rendezvous.directors

    def may_look_up(self, file: FileKey) -> bool:
        return self._policy.may_look_up(file.module.path)

    async def ask(self, ask: Ask) -> Any:
        """Send a request and return the response, or None if it fails or times out."""
        with error_boundary("directory request", message=type(ask.message).__name__):
            return await self._ask(ask)
        return None

    async def _ask(self, ask: Ask) -> Any:
        seconds = ask.timeout + LINK_SETUP_TIMEOUT
        if ask.node == self._node:
            with lag_tolerant_timeout(seconds * self._links.adaptive_timeout.factor(now=trio.current_time())):
                return await self.server.answer_self(ask.message)
            return None
        try:
            if isinstance(ask.message, Advert):
                return await self._links.ask(ask.node, ask.message, seconds, not_over=self._policy.vpn_addresses)
            with self.forwarding.route(ask.node, ask.message, ask.ask_id) as route:
                return await self._links.ask(*route, seconds)
        except MessageWithheld:
            return _empty_response(ask.message)
        except PeerError as error:
            log.debug("directory request failed", message=type(ask.message).__name__, reason=str(error))
            return None

    async def tell(self, tell: Tell) -> None:
        """Send a notice, or handle it locally if it is addressed to this node."""
        message = tell.message
        self._on_notice(message)
        if tell.node != self._node:
            if isinstance(message, Release) and not self._policy.is_uploading_over(self._links.local_host(tell.node)):
                message = Release(message.key, message.token, message.reason)
            await self._links.notify(tell.node, message)
        elif isinstance(message, Stop):
            self._on_stop(self._node, message)
        else:
            self.server.handle_notice(self._node, message)

    def tell_soon(self, actions: Iterable[object]) -> None:
        """Send the notices among `actions` in the background."""
        for action in actions:
            if isinstance(action, Tell) and self._nursery is not None:
                self._nursery.start_soon(self.tell, action)

    def start(self, work: Callable[[DirectoryClient, Ask], Awaitable[None]], ask: Ask) -> None:
        """Run `work(self, ask)` in the background. Do nothing if the client is not running."""
        if self._nursery is not None:
            self._nursery.start_soon(work, self, ask)

    async def _on_stop_message(self, call: PeerRequest) -> None:
        self._on_stop(call.peer, call.message)
        await trio.lowlevel.checkpoint()

    async def _advertise(self, ask: Ask) -> None:
        response = await self.ask(ask)
        now = trio.current_time()
        if isinstance(response, AdvertAck):
            self.advertiser.answered(ask.ask_id, response, now=now)
        else:
            self.advertiser.unanswered(ask.ask_id, now=now)
        self.wake()


def _empty_response(request: object) -> LookupReply | FetchYourself:
    """Return a stand-in for the response to a withheld lookup or claim. Without one, the home would be banned."""
    if isinstance(request, Lookup):
        return LookupReply((Location((), None),) * len(request.modules), ())
    return FetchYourself(0)


async def _handle_legacy_grant_intent(call: PeerRequest) -> None:
    """Answer a home that runs an older version, which consults the other homes before it grants a lease."""
    await call.reply(GrantIntentReply(None, (), ()))
