"""Exchanges checksum database records, tiles and tree heads with peers."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.errors import PeerError, PeerTimeout
from p2pmods.mesh.links.clearance import MessageWithheld
from p2pmods.protocol.wire.sumdb_messages import (
    AskHead,
    AskRecord,
    AskTile,
    HeadBundle,
    NotHeld,
    SumdbReply,
    SumdbRequest,
)

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.mesh.directory.forwarding import DirectorForwarding
    from p2pmods.mesh.directory.metadata_and_lookups import LookupClient
    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.protocol.directory.bans import BanList

REQUEST_TIMEOUT: Final = 5.0  # seconds; a peer responds from local data
MAX_CANDIDATES: Final = 8  # nodes that `candidates` returns


class SumdbPeers:
    """The mesh's side of the checksum database client.

    It sends the client's requests to peers, and answers peers' requests by calling `reply`.
    """

    def __init__(
        self,
        links: Links,
        forwarding: DirectorForwarding,
        lookups: LookupClient,
        bans: BanList,
        reply: Callable[[SumdbRequest], SumdbReply],
        policy: SharingPolicy,
    ) -> None:
        self._links = links
        self._forwarding = forwarding
        self._lookups = lookups
        self._bans = bans
        self._reply = reply
        self._policy = policy
        for request_class in (AskRecord, AskTile, AskHead):
            links.on(request_class, self._handle_request)

    async def candidates(self, module: ModuleVersion | None) -> Sequence[str]:
        """Return the nodes to ask, best first: the module's providers, then its homes, then other linked nodes."""
        likely = await self._lookups.likely_peers(module) if module is not None else []
        found = dict.fromkeys([*likely, *sorted(self._links.linked())])
        banned = self._forwarding.avoided(self._bans)
        return [node for node in found if node not in banned and node != self._links.node_id][:MAX_CANDIDATES]

    async def ask(self, node_id: str, request: SumdbRequest) -> object:
        """Return the peer's response. Raise PeerTimeout if the request fails for any reason."""
        try:
            return await self._forwarding.ask(node_id, request, REQUEST_TIMEOUT)
        except MessageWithheld:
            return NotHeld()
        except PeerError as error:
            raise PeerTimeout(node_id, error.reason) from error

    async def request_head(self, node_id: str) -> bytes | None:
        """Return the peer's tree head as a signed note, or None if it has none. Raise PeerError on failure."""
        response = await self.ask(node_id, AskHead(self._policy.database, None))
        return response.note if isinstance(response, HeadBundle) else None

    async def compare_heads(self, node_id: str, check_head: Callable[[bytes, str], Awaitable[object]]) -> None:
        """Pass the peer's tree head to `check_head`, which detects a forked checksum database."""
        try:
            note = await self.request_head(node_id)
            if note is not None:
                await check_head(note, node_id)
        except PeerError as error:
            self.ban(error)

    def ban(self, error: PeerError) -> None:
        """Ban the peer that caused `error`, because its response was wrong or late."""
        is_late = isinstance(error, PeerTimeout)
        self._bans.ban(error.node_id, now=trio.current_time(), sent_bad_data=not is_late, timed_out=is_late)

    async def _handle_request(self, call: PeerRequest) -> None:
        """Answer a peer's request.

        If the node is not serving over this link, it sends only tree heads. Records and tiles would reveal which
        modules it has.
        """
        request: SumdbRequest = call.message
        if not self._policy.is_serving_over(call.local_host):
            if not isinstance(request, AskHead):
                await call.reply(NotHeld())
                return
            request = AskHead(request.database, None)
        await call.reply(self._reply(request))
