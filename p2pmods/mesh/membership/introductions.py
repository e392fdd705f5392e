"""Introductions, which connect to a node that cannot be dialed by asking it to dial back.

A node behind a firewall or NAT keeps links to a few directors, which are chosen by its ID (see `protocol/roles`). A
requester computes the same directors and sends one of them Introduce. That director forwards DialFor over its
existing link, and the node dials the requester.

A node can only be made to dial the requester itself, at addresses in the requester's signed record.
"""

from __future__ import annotations

import ipaddress
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.race import DEFAULT_HEAD_START, Attempt, race
from p2pmods.base.errors import MalformedData, PeerError, PeerNotReached
from p2pmods.base.util.token_bucket import PeerRateLimiter
from p2pmods.mesh.messages import LINKED, NOT_CONNECTED, UNREACHABLE, DialFor, Introduce, Introduced
from p2pmods.protocol.directory.rendezvous import homes
from p2pmods.protocol.identity.records import Endpoint, open_record
from p2pmods.protocol.roles.machine import LEAF_LINKS
from p2pmods.protocol.wire.events import FIRST_MESSAGE_CODE

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.mesh.limits import MemberLimits
    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.membership.bans import PeerBans
    from p2pmods.mesh.membership.isolation import Isolation
    from p2pmods.protocol.identity.records import NodeRecord


REFUSED: Final = FIRST_MESSAGE_CODE  # refusal code for a request that is not allowed or is rate limited
DIAL_TIMEOUT: Final = 2.0  # seconds that a node spends dialing back
FORWARD_TIMEOUT: Final = 2.5  # seconds that a director waits for the dial-back
INTRODUCTION_TIMEOUT: Final = 3.0  # seconds that the requester waits for the director
MAX_DIRECTORS_TRIED: Final = 6  # directors asked; the target keeps links to three of them if it can reach them
MAX_ADDRESSES_DIALED: Final = 4  # addresses dialed for one node


def dialable_endpoints(record: NodeRecord, host: str) -> tuple[Endpoint, ...]:
    """Return the endpoints in `record` that others may be asked to dial, given that its node is seen at `host`.

    These are private addresses and `host` itself. A loopback address is allowed only if the node is seen there.
    """
    allowed = []
    for endpoint in record.endpoints:
        address = ipaddress.ip_address(endpoint.host)
        if endpoint.host == host or (not address.is_global and not address.is_loopback):
            allowed.append(endpoint)
    return tuple(allowed[:MAX_ADDRESSES_DIALED])


class IntroductionLimits(PeerRateLimiter):
    """The rate limits on introductions, per peer and in total."""

    def __init__(self, limits: MemberLimits) -> None:
        per_peer = limits.dials_per_second_per_peer, limits.dials_burst_per_peer
        super().__init__(per_peer, (limits.dials_per_second, limits.dials_burst))


class Introductions:
    """All three sides of an introduction: it requests them, forwards them as a director, and dials back.

    `record` returns this node's signed record, and `record_of` that of another node if it is known.
    """

    def __init__(
        self,
        links: Links,
        bans: PeerBans,
        isolation: Isolation,
        *,
        directors: Callable[[], frozenset[str]],
        record: Callable[[], bytes],
        record_of: Callable[[str], bytes | None],
        limits: MemberLimits,
    ) -> None:
        self._links = links
        self._directors = directors
        self._record = record
        self._record_of = record_of
        self._bans = bans
        self._isolation = isolation
        self._limits = IntroductionLimits(limits)
        links.on(Introduce, self._handle_introduce)
        links.on(DialFor, self._handle_dial_for)

    def directors_for(self, node: str) -> tuple[str, ...]:
        """Return the directors that probably have a link to `node`, most likely first."""
        directors = self._directors() - {self._links.node_id, node}
        ranked = homes(node.encode(), directors, MAX_DIRECTORS_TRIED)
        linked = self._links.linked() & directors
        # A node with fewer links than a leaf keeps may be isolated, and then reaches no other director.
        preferred = self._isolation.hubs() or (sorted(linked) if len(linked) < LEAF_LINKS else ())
        return tuple(other for other in dict.fromkeys([*preferred, *ranked]) if other in directors)

    def needs_relay(self, node: str) -> bool:
        """Return whether this node is isolated from `node`, or the two recently failed to connect."""
        return node in self._bans.relay_only_nodes() or self._isolation.hub_for(node) is not None

    async def ask(self, node: str) -> None:
        """Ask `node` to dial this one.

        Raise PeerNotReached if it tried and could not connect, and PeerError for other failures.
        """
        if any(
            ban_list.is_banned(node, now=trio.current_time())
            for ban_list in (self._bans.needs_relay, self._bans.unknown)
        ):
            raise PeerError(node, "unreachable on a recent attempt")
        for director in self.directors_for(node):
            outcome = await self._ask_director(director, node)
            if outcome == LINKED or node in self._links.linked():
                return
            if outcome == UNREACHABLE:
                self._bans.needs_relay.ban(node, now=trio.current_time())
                self._isolation.record_unreachable(node, self._links.addresses(node), director)
                raise PeerNotReached(node, "unreachable in both directions")
        self._bans.unknown.ban(node, now=trio.current_time())
        raise PeerError(node, "unreachable, and no peer can broker a connection")

    async def test_newcomer(self, node: str) -> None:
        """As a hub, introduce `node` to one of the isolated clients, so that it learns whether it is isolated too."""
        linked, clients = self._links.linked(), self._isolation.clients()
        client = next((other for other in clients if other in linked), None)
        if client is None or node in clients or not self._limits.allow(node, now=trio.current_time()):
            return
        if await self._offer(node, client) == UNREACHABLE:
            await self._offer(client, node)

    async def _offer(self, node: str, dialer: str) -> int:
        """Ask `dialer` to dial the linked `node`, and return the outcome."""
        raw, host = self._record_of(node), self._links.host(node)
        if raw is None or host is None:
            return NOT_CONNECTED
        return await self._forward(node, Introduce(dialer, raw), dialable_endpoints(open_record(raw).record, host))

    async def _ask_director(self, director: str, node: str) -> int:
        """Ask one director for an introduction. Return the outcome, or NOT_CONNECTED if the request fails."""
        deadline = trio.current_time() + INTRODUCTION_TIMEOUT
        try:
            # Dial the director's addresses rather than its ID, which could start another introduction.
            if director not in self._links.linked():
                await self._dial(director, self._links.addresses(director), deadline)
            response = await self._links.request(director, Introduce(node, self._record()), deadline=deadline)
        except PeerError:
            return NOT_CONNECTED
        await response.discard()
        return response.message.outcome if isinstance(response.message, Introduced) else NOT_CONNECTED

    async def _dial(self, node: str, endpoints: tuple[Endpoint, ...] | list[Endpoint], deadline: float) -> None:
        if not endpoints:
            raise PeerError(node, "no known address")
        attempts = [
            Attempt(partial(self._links.dial_untrusted, endpoint, expect=node, deadline=deadline), DEFAULT_HEAD_START)
            for endpoint in endpoints[:MAX_ADDRESSES_DIALED]
        ]
        await race(attempts, recoverable=PeerError)  # LinkTable drops duplicate links.

    # Handlers for peers' requests

    async def _handle_introduce(self, call: PeerRequest) -> None:
        """Forward an introduction as a director, using only an existing link."""
        request: Introduce = call.message
        try:
            record = open_record(request.record).record
        except MalformedData as error:
            await call.refuse(REFUSED, str(error))
            return
        endpoints = dialable_endpoints(record, call.host)
        if record.node_id != call.peer:
            await call.refuse(REFUSED, "node record does not belong to the requester")
        elif not self._limits.allow(call.peer, now=trio.current_time()):
            await call.refuse(REFUSED, "rate limited")
        elif request.node == call.peer or request.node not in self._links.linked():
            await call.reply(Introduced(NOT_CONNECTED))
        elif not endpoints:
            await call.reply(Introduced(UNREACHABLE))
        else:
            await call.reply(Introduced(await self._forward(call.peer, request, endpoints)))

    async def _forward(self, requester: str, request: Introduce, endpoints: tuple[Endpoint, ...]) -> int:
        deadline = trio.current_time() + FORWARD_TIMEOUT
        try:
            response = await self._links.request(request.node, DialFor(request.record, endpoints), deadline=deadline)
        except PeerError:
            return NOT_CONNECTED
        await response.discard()
        outcome = response.message.outcome if isinstance(response.message, Introduced) else NOT_CONNECTED
        if outcome == UNREACHABLE:
            self._isolation.record_clients(requester, request.node)
        return outcome

    async def _handle_dial_for(self, call: PeerRequest) -> None:
        """Dial back to another node at a director's request."""
        request: DialFor = call.message
        try:
            record = open_record(request.record).record
        except MalformedData as error:
            await call.refuse(REFUSED, str(error))
            return
        allowed = [endpoint for endpoint in request.endpoints if self._may_dial(endpoint, record, call.host)]
        if call.peer not in self._directors() or not allowed:
            await call.refuse(REFUSED, "dial-back request is not from a director, or has no allowed address")
        elif not self._limits.allow(call.peer, now=trio.current_time()):
            await call.refuse(REFUSED, "rate limited")
        else:
            try:
                await self._dial(record.node_id, allowed, trio.current_time() + DIAL_TIMEOUT)
            except PeerError:
                self._isolation.record_unreachable(record.node_id, allowed, call.peer)
                await call.reply(Introduced(UNREACHABLE))
            else:
                await call.reply(Introduced(LINKED))

    def _may_dial(self, endpoint: Endpoint, record: NodeRecord, host: str) -> bool:
        """Allow only endpoints in the node's record, and loopback only if the director is on this machine too."""
        is_local = ipaddress.ip_address(endpoint.host).is_loopback
        return endpoint in record.endpoints and (not is_local or ipaddress.ip_address(host).is_loopback)
