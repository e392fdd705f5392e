"""Exchanges checksum database records, tiles and tree heads with peers."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

from p2pmods.errors import PeerError, PeerSilent
from p2pmods.protocol.wire.sumdb_messages import AskHead, AskRecord, AskTile, HeadBundle, NotHeld, Question, Reply

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from p2pmods.gomod.module import ModuleVersion
    from p2pmods.mesh.directory.lookup_client import LookupClient
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.links.request import PeerRequest
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.protocol.directory.bans import Strikes

DEADLINE: Final = 5.0  # seconds; a peer responds from local data
MOST: Final = 8  # nodes that `candidates` returns


class ChecksumPeers:
    """The mesh's side of the checksum database client.

    It sends the client's requests to peers, and answers peers' requests by calling `reply`.
    """

    def __init__(
        self,
        links: Links,
        peers: LookupClient,
        strikes: Strikes,
        reply: Callable[[Question], Reply],
        policy: SharingPolicy,
    ) -> None:
        self._links = links
        self._peers = peers
        self._strikes = strikes
        self._reply = reply
        self._policy = policy
        for question in (AskRecord, AskTile, AskHead):
            links.on(question, self._answer)

    async def candidates(self, module: ModuleVersion | None) -> Sequence[str]:
        """Return the nodes to ask, best first: the module's providers, then its homes, then other linked nodes."""
        likely = await self._peers.likely(module) if module is not None else []
        found = dict.fromkeys([*likely, *sorted(self._links.linked())])
        banned = self._strikes.struck(now=trio.current_time())
        return [node for node in found if node not in banned and node != self._links.node_id][:MOST]

    async def ask(self, node_id: str, question: Question) -> object:
        """Return the peer's response. Raise PeerTimeout if the request fails for any reason."""
        try:
            return await self._links.ask(node_id, question, DEADLINE)
        except PeerError as error:
            raise PeerSilent(node_id, error.reason) from error

    async def head_of(self, node_id: str) -> bytes | None:
        """Return the peer's tree head as a signed note, or None if it has none. Raise PeerError on failure."""
        response = await self.ask(node_id, AskHead(self._policy.database, None))
        return response.note if isinstance(response, HeadBundle) else None

    async def compare_heads(self, node_id: str, note_head: Callable[[bytes, str], Awaitable[object]]) -> None:
        """Pass the peer's tree head to `check_head`, which detects a forked checksum database."""
        try:
            note = await self.head_of(node_id)
            if note is not None:
                await note_head(note, node_id)
        except PeerError as error:
            self.blame(error)

    def blame(self, error: PeerError) -> None:
        """Ban the peer that caused `error`, because its response was wrong or late."""
        self._strikes.strike(error.node_id, now=trio.current_time(), is_silence=isinstance(error, PeerSilent))

    async def _answer(self, call: PeerRequest) -> None:
        """Answer a peer's request.

        If the node is not uploading over this link, it sends only tree heads. Records and tiles would reveal which
        modules it has.
        """
        question: Question = call.message
        if not self._policy.gives_over(call.here):
            if not isinstance(question, AskHead):
                await call.reply(NotHeld())
                return
            question = AskHead(question.database, None)
        await call.reply(self._reply(question))
