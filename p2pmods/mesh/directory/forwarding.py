"""Forwards a leaf's directory requests through one of the directors to which it keeps a link.

In a large cluster, a home could not keep a link to every leaf that has a request for it. The package docstring
explains leaves, directors and homes.

A hub (see `membership/isolation.py`) also forwards queries between its clients. It forwards only those that are
answered from the cache with a short response, one for each request, and only over existing links.
"""

from __future__ import annotations

from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final

import trio

from p2pmods.base.errors import MalformedData, PeerError, PeerRefused
from p2pmods.base.util.token_bucket import PeerRateLimiter
from p2pmods.mesh.links.clearance import passing_on
from p2pmods.mesh.messages import MAX_LISTED_CLIENTS, Clients, ListClients
from p2pmods.protocol.directory.messages import Claim, ForwardToHome, Lookup
from p2pmods.protocol.directory.rendezvous import homes
from p2pmods.protocol.transfer.messages import MAX_METADATA_BODY, GetMetadata, GetVersions
from p2pmods.protocol.wire.codec import decode, encode
from p2pmods.protocol.wire.events import FIRST_MESSAGE_CODE
from p2pmods.protocol.wire.sumdb_messages import AskHead, AskRecord, AskRecordByPrefix, AskTile

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.links.response import PeerResponse
    from p2pmods.mesh.membership.isolation import Isolation
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.protocol.directory.bans import BanList
    from p2pmods.protocol.directory.rendezvous import Rendezvous
    from p2pmods.protocol.transfer.limits import DownloadLimits

# refusal code for a request that could not be forwarded
NOT_FORWARDED: Final = FIRST_MESSAGE_CODE
LIST_TIMEOUT: Final = 1.0  # seconds for a hub's list of clients
# Queries that a hub forwards to its clients: per second, and a burst that is enough for a large module graph.
QUERIES_PER_PEER: Final = (100.0, 4000.0)
QUERIES_IN_TOTAL: Final = (800.0, 32000.0)


class DirectorForwarding:
    """Both sides of forwarding: it routes this leaf's requests, and forwards those of other leaves as a director.

    `on_unresponsive` is called with any of this leaf's directors that fails to respond.
    """

    def __init__(
        self,
        links: Links,
        rendezvous: Rendezvous,
        isolation: Isolation,
        policy: SharingPolicy,
        on_unresponsive: Callable[[str], None],
        limits: DownloadLimits,
    ) -> None:
        self._links = links
        self._rendezvous = rendezvous
        self._on_unresponsive = on_unresponsive
        self._limits = limits
        self._isolation = isolation
        self._policy = policy
        self._query_limits = PeerRateLimiter(QUERIES_PER_PEER, QUERIES_IN_TOTAL)
        links.on(ForwardToHome, self._forward)
        links.on(ListClients, self._list_clients)

    @contextmanager
    def route(self, home: str, request: object, turn: int) -> Iterator[tuple[str, object]]:
        """Yield the node to which the block should send `request`, and the message to send.

        `turn` is any counter; it spreads requests over this leaf's directors. A Claim is not wrapped in
        ForwardToHome: any director forwards it to the best home, and a director learns about a change of homes sooner
        than a leaf does.
        """
        is_direct = self._links.is_linked(home) or home not in self._rendezvous.directors
        via = home if is_direct and not isinstance(request, Claim) else self._rendezvous.next_hop(home, turn)
        if not isinstance(request, Claim):
            via = self._isolation.hub_for(home) or via
        try:
            yield via, request if via == home or isinstance(request, Claim) else ForwardToHome(home, encode(request))
        except PeerError as error:
            if via != home and not isinstance(error, PeerRefused):
                self._on_unresponsive(via)
            raise

    async def ask(self, node: str, query: object, seconds: float) -> Any:
        """Like `Links.ask`, but through the hub if this node is isolated from `node`."""
        if (hub := self._isolation.hub_for(node)) is not None:
            return await self._links.ask(hub, ForwardToHome(node, encode(query)), seconds)
        return await self._links.ask(node, query, seconds)

    def is_hub(self, node: str) -> bool:
        """Return whether this node is isolated, and reaches the LAN through `node`."""
        return node in self._isolation.hubs()

    def avoided(self, bans: BanList) -> frozenset[str]:
        """Return the nodes in `bans` that are not worth an `ask`. A hub reaches those that this node cannot."""
        now = trio.current_time()
        return bans.banned(now=now) if self._isolation.hubs() else bans.avoided(now=now)

    async def fellow_clients(self) -> list[str]:
        """Return the nodes that this one can `ask` only through its hub, or none if it is not isolated."""
        for hub in self._isolation.hubs()[:1]:
            with suppress(PeerError):
                response = await self._links.ask(hub, ListClients(), LIST_TIMEOUT)
                if isinstance(response, Clients):
                    return [node for node in response.nodes if node != self._links.node_id]
        return []

    def _clients_for(self, call: PeerRequest) -> list[str]:
        """Return the nodes that the caller may query through this one. Only one of the hub's clients has any."""
        clients = self._isolation.clients()
        is_allowed = call.peer in clients and self._policy.is_serving_over(call.local_host)
        if not is_allowed or not self._query_limits.allow(call.peer, now=trio.current_time()):
            return []
        linked = self._links.linked() - {call.peer}
        return [node for node in clients if node in linked]

    async def _list_clients(self, call: PeerRequest) -> None:
        # Each client of a large hub gets its own selection.
        await call.reply(Clients(homes(call.peer.encode(), self._clients_for(call), MAX_LISTED_CLIENTS)))

    async def _forward(self, call: PeerRequest) -> None:
        home, directors = call.message.home, self._rendezvous.directors
        try:
            request = decode(call.message.request)
        except MalformedData:
            request = None
        is_for_home = isinstance(request, Lookup | GetMetadata) and {home, self._links.node_id} <= directors
        if not is_for_home and not (_is_cache_query(request) and home in self._clients_for(call)):
            await call.refuse(NOT_FORWARDED, "cannot forward: not a directory request between directors")
            return
        try:
            with passing_on():
                response = await self._links.request(
                    home, request, deadline=trio.current_time() + self._limits.metadata_timeout
                )
            await _copy_response(response, call)
        except PeerError as error:
            await call.refuse(NOT_FORWARDED, error.reason)


def _is_cache_query(request: object) -> bool:
    """Return whether `request` only asks what its receiver has cached, and has a short response."""
    if isinstance(request, GetMetadata):
        return request.cached_only
    return isinstance(request, GetVersions | AskRecord | AskRecordByPrefix | AskTile | AskHead)


async def _copy_response(response: PeerResponse, call: PeerRequest) -> None:
    """Copy a home's response to the leaf that asked. Raise PeerError if it is too long or is interrupted."""
    if response.length == 0:
        await call.reply(response.message)
        return
    try:
        await call.reply_stream(response.message)
        size = 0
        async for data in response:
            if (size := size + len(data)) > MAX_METADATA_BODY:
                raise PeerError(response.node_id, f"response exceeds {MAX_METADATA_BODY} bytes")
            await call.send(data)
    finally:
        response.discard_nowait()
    await call.end()
