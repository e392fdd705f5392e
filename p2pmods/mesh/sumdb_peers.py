"""Records, tiles and tree heads of the checksum database, exchanged with peers."""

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

DEADLINE: Final = 5.0  # seconds for an answer, which a peer gives from what it holds
MOST: Final = 8  # nodes that `candidates` returns


class ChecksumPeers:
    """Lets the checksum database's client ask peers (a PeerChecksumSource), and answers theirs with `reply`."""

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
        """Nodes to ask, the best first: providers of the module's files, then its homes, then other linked nodes."""
        likely = await self._peers.likely(module) if module is not None else []
        found = dict.fromkeys([*likely, *sorted(self._links.linked())])
        struck = self._strikes.struck(now=trio.current_time())
        return [node for node in found if node not in struck and node != self._links.node_id][:MOST]

    async def ask(self, node_id: str, question: Question) -> object:
        """The peer's answer. Raises PeerSilent."""
        try:
            return await self._links.ask(node_id, question, DEADLINE)
        except PeerError as error:
            raise PeerSilent(node_id, error.reason) from error

    async def head_of(self, node_id: str) -> bytes | None:
        """The peer's tree head as a signed note, None when it has none. Raises PeerError."""
        answer = await self.ask(node_id, AskHead(self._policy.database, None))
        return answer.note if isinstance(answer, HeadBundle) else None

    async def compare_heads(self, node_id: str, note_head: Callable[[bytes, str], Awaitable[object]]) -> None:
        """Pass the peer's tree head to `note_head`, which detects a database that shows each of us another log."""
        try:
            note = await self.head_of(node_id)
            if note is not None:
                await note_head(note, node_id)
        except PeerError as error:
            self.blame(error)

    def blame(self, error: PeerError) -> None:
        """Count a strike against the peer: its answer was wrong or late."""
        self._strikes.strike(error.node_id, now=trio.current_time(), is_silence=isinstance(error, PeerSilent))

    async def _answer(self, call: PeerRequest) -> None:
        """Where nothing is shared, answer only tree heads: records and tiles would tell which modules are here."""
        question: Question = call.message
        if not self._policy.gives_over(call.here):
            if not isinstance(question, AskHead):
                await call.reply(NotHeld())
                return
            question = AskHead(question.database, None)
        await call.reply(self._reply(question))
