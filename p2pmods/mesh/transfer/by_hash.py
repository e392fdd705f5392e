"""Gets a file by the hash that a go.sum names, from any neighbour that has exactly these bytes.

Neighbours look in their store and module cache when they are asked, so nothing needs to be advertised before.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import trio

from p2pmods.concurrency.race import ROUND_TRIP, Attempt, NoOffer, race
from p2pmods.concurrency.supervision import border, open_tasks
from p2pmods.errors import MalformedData, PeerError, PeerRefused
from p2pmods.mesh.membership.neighbors import neighbours
from p2pmods.mesh.messages import FindFor
from p2pmods.mesh.transfer.piece_client import retry_while_busy
from p2pmods.mesh.transfer.receiver import ByteSink, read_file
from p2pmods.mesh.transfer.slow_transfer import unclaimed
from p2pmods.protocol.transfer import bitfield
from p2pmods.protocol.transfer.messages import KINDS, MAX_NAMED, FileHead, GetByHash, Have, WhichByHash

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Sequence

    from p2pmods.gomod.module import FileKey
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.links.response import PeerResponse
    from p2pmods.mesh.membership.bans import Penalties
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.mesh.transfer.byte_counts import ByteCounts
    from p2pmods.protocol.directory.slow_peer import ReceiveRate
    from p2pmods.protocol.transfer.limits import ReceivingLimits


class HashClient:
    """`directors` returns the known directors; `by_peer` counts what arrives."""

    def __init__(
        self,
        links: Links,
        directors: Callable[[], Iterable[str]],
        by_peer: ByteCounts,
        policy: SharingPolicy,
        blame: Penalties,
        rate: ReceiveRate,
        limits: ReceivingLimits,
    ) -> None:
        self._limits = limits
        self._rate = rate
        self._links = links
        self._directors = directors
        self._by_peer = by_peer
        self._policy = policy
        self._last_giver = ""
        self._blame = blame

    async def fetch(
        self, key: FileKey, digest: bytes, sink: ByteSink, *, but: Collection[str] = (), through_others: bool = True
    ) -> str:
        """Write the file whose `h1:` hash has this digest into `sink`; returns the sender.

        Nobody of `but` is asked. `through_others`: in a swarm of the user's own, directors may get it from nodes that
        this one does not reach. Raises PeerError when nobody delivers it, StoreError.
        """
        named = key.module.path, key.module.version, KINDS.index(key.kind), digest
        answer = await self._ask_all(self._candidates(but), GetByHash(*named))
        if answer is None and through_others and not self._policy.is_public:
            linked = self._links.linked().intersection(self._directors())
            relays = [node for node in self._candidates(but) if node in linked]
            answer = await self._ask_all(relays[: self._limits.relays], FindFor(*named))
        if answer is None:
            raise PeerError("", "no peer has a file with the hash in go.sum")
        if not isinstance(answer.message, FileHead):
            await answer.discard()
            raise PeerError(answer.node_id, "unexpected response to a request by hash")
        with unclaimed(self._rate, answer.node_id) as received:
            await read_file(answer, sink, self._by_peer, str(key.module), received, self._limits)
        self._last_giver = answer.node_id
        return answer.node_id

    async def locate(self, wanted: Sequence[GetByHash]) -> dict[FileKey, list[str]]:
        """The neighbours that say they could give each of these files. Nothing is proven by that."""
        found: dict[FileKey, list[str]] = {}

        async def ask(node: str) -> None:
            for start in range(0, len(wanted), MAX_NAMED):
                files = tuple(wanted[start : start + MAX_NAMED])
                try:
                    answer = await self._links.request(node, WhichByHash(files), deadline=deadline)
                    await answer.discard()
                    held = (
                        bitfield.unpack(answer.message.pieces, len(files)) if isinstance(answer.message, Have) else 0
                    )
                except (PeerRefused, MalformedData):  # or of an earlier version, which does not know the question
                    return
                except PeerError:
                    self._blame.unreached.strike(node, now=trio.current_time())
                    return
                for number in bitfield.pieces_of(held):
                    found.setdefault(files[number].key, []).append(node)

        deadline = trio.current_time() + self._limits.listing
        async with open_tasks() as nursery:
            for node in self._candidates(()):
                nursery.start_soon(ask, node)
        return found

    def _candidates(self, but: Iterable[str]) -> list[str]:
        mute = self._blame.mute.blamed(now=trio.current_time())
        nodes = set(neighbours(self._links, self._directors())).difference(but, self._blame.absent(), mute)
        return sorted(nodes, key=lambda node: node != self._last_giver)

    async def _ask_all(self, nodes: list[str], question: GetByHash) -> PeerResponse | None:
        """The first answer of a node that has the file. The last giver has a head start."""
        attempts = (
            Attempt(partial(self._ask, node, question), ROUND_TRIP * (node == self._last_giver)) for node in nodes
        )
        with suppress(NoOffer):
            return await race(attempts, close=lambda late: late.give_up())
        return None

    async def _ask(self, node: str, question: GetByHash) -> PeerResponse:
        with border("request by hash", peer=node):
            try:
                return await retry_while_busy(node, partial(self._request, node, question), self._limits)
            except PeerRefused:
                pass
            except PeerError:
                self._blame.unreached.strike(node, now=trio.current_time())
        raise NoOffer

    async def _request(self, node: str, question: GetByHash) -> PeerResponse:
        deadline = trio.current_time() + self._limits.request
        with trio.move_on_after(self._limits.finding):
            return await self._links.request(node, question, deadline=deadline)
        self._blame.mute.strike(node, now=trio.current_time())
        raise PeerError(node, "timed out")
