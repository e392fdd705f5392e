"""Sends pieces to peers, and tells its followers which pieces there are."""

from __future__ import annotations

from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.errors import MalformedData, P2pmodsError, PeerError, StoreError
from p2pmods.mesh.transfer.incoming_files import FetchStopped
from p2pmods.mesh.transfer.limits import GivingLimits, ReceivingLimits
from p2pmods.mesh.transfer.piece_client import follow
from p2pmods.mesh.transfer.piece_sources import PieceLists, PieceSource, PieceSourceStopped
from p2pmods.protocol.identity.records import open_record
from p2pmods.protocol.pieces.bits import pack, unpack
from p2pmods.protocol.pieces.messages import (
    BUSY,
    MAX_OTHERS,
    MAX_PIECES,
    NOT_HELD,
    SHA256_SIZE,
    STOPPED,
    Follow,
    Followed,
    GetPieces,
    Have,
    ListGrew,
    Others,
    Pieces,
    pack_news,
)
from p2pmods.supervision import open_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from p2pmods.gomod.module import FileKey
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.links.request import PeerRequest
    from p2pmods.mesh.members.own_record import OwnRecord
    from p2pmods.mesh.transfer.sender import FileSender


class UploadSlots:
    """Limits piece uploads: a few at a time, first come first served, and a quota for each peer."""

    def __init__(self, limits: GivingLimits | None = None) -> None:
        self._limits = limits or GivingLimits()
        self._now: Counter[str] = Counter()
        self._waiting: list[tuple[str, trio.Event]] = []

    def may_queue(self, peer: str) -> bool:
        """Whether one more request of `peer` may wait for a slot."""
        return (
            len(self._waiting) < self._limits.waiting
            and sum(one == peer for one, _ in self._waiting) < self._limits.waiting_of_peer
        )

    @asynccontextmanager
    async def slot(self, peer: str) -> AsyncIterator[None]:
        """Wait for a slot, and hold it while the block runs."""
        entry = peer, trio.Event()
        self._waiting.append(entry)
        self._fill_slots()
        try:
            await entry[1].wait()
            yield
        finally:
            if entry in self._waiting:
                self._waiting.remove(entry)
            else:
                self._now[peer] -= 1
                self._now += Counter()  # drop counters that are zero
            self._fill_slots()

    def _fill_slots(self) -> None:
        for entry in list(self._waiting):
            peer, event = entry
            if self._now.total() >= self._limits.pieces:
                return
            if self._now[peer] < self._limits.pieces_of_peer:
                self._waiting.remove(entry)
                self._now[peer] += 1
                event.set()


TOGETHER: Final = 0.02  # seconds to collect news

log = structlog.get_logger()


@dataclass(slots=True)
class _FollowerState:
    """What this node has told one follower."""

    known: int  # hashes of the list
    is_list_complete: bool = False
    have: int = 0
    others: set[str] = field(default_factory=set)


class PieceServer:
    """Handles Follow and GetPieces, with the policy, rate limit and statistics of `sender`."""

    def __init__(
        self,
        links: Links,
        sender: FileSender,
        piece_lists: PieceLists,
        own_record: OwnRecord,
        strike: Callable[[str], None],
        limits: GivingLimits | None = None,
        receiving: ReceivingLimits | None = None,
    ) -> None:
        """`strike` is called for peers that send malformed data."""
        self._limits = limits or GivingLimits()
        self._receiving = receiving or ReceivingLimits()
        self._links = links
        self._sender = sender
        self._piece_lists = piece_lists
        self._own_record = own_record
        self._strike = strike
        self._upload_slots = UploadSlots(limits)

    def serve(self) -> None:
        """Register the handlers."""
        self._links.on(Follow, self.follow)
        self._links.on(GetPieces, self.pieces)

    async def follow(self, call: PeerRequest) -> None:
        asked: Follow = call.message
        try:
            key = asked.name.key
            if open_record(asked.record).record.node_id != call.peer:
                raise MalformedData("node record", "of another node")
        except P2pmodsError as error:
            await call.refuse(NOT_HELD, str(error))
            return
        if await self._sender.refuse_if_not_giving(call):
            return
        source = await self._piece_lists.source_of(asked.name, key)
        if source is None:
            await call.refuse(NOT_HELD, "not here")
            return
        with self._sender.busy():
            await self._serve_follower(call, source, key)

    async def _serve_follower(self, call: PeerRequest, source: PieceSource, key: FileKey) -> None:
        state = _FollowerState(call.message.known)
        if len(source.followers) >= self._limits.followers or call.peer in source.followers:
            await call.reply_stream(Followed())
            await self._send_others(call, source, state)
            await call.end()
            return
        source.follow(call.peer, call.message.record)
        try:
            async with open_tasks() as nursery:
                if source.distribution is not None:
                    nursery.start_soon(self._follow_back, source, call.peer)
                await self._send_updates(call, source, state)
                nursery.cancel_scope.cancel()
        finally:
            given = source.unfollow(call.peer)
            if given:
                self._sender.by_peer.add(call.peer, 0, files=1)
                self._sender.on_given(call.peer, key, given, 1)

    async def _send_updates(self, call: PeerRequest, source: PieceSource, state: _FollowerState) -> None:
        """Send all news until the source stops."""
        try:
            await call.reply_stream(Followed())
            while True:
                if not await self._send_news(call, source, state):
                    await source.wait()
                    await trio.sleep(TOGETHER)
        except PieceSourceStopped as error:
            await call.refuse(STOPPED, str(error))

    async def _send_news(self, call: PeerRequest, source: PieceSource, state: _FollowerState) -> bool:
        """Send what is new; False if there was nothing."""
        source.check()
        part = None if state.is_list_complete else source.list_from(state.known)
        if part is not None:
            state.known = part.start + len(part.hashes) // SHA256_SIZE
            state.is_list_complete = part.length is not None
            await call.send(pack_news(part))
        new = source.shown_to(call.peer) & ~state.have
        if new:
            state.have |= new
            await call.send(pack_news(Have(pack(new, new.bit_length()))))
        return await self._send_others(call, source, state) or part is not None or bool(new)

    async def _send_others(self, call: PeerRequest, source: PieceSource, state: _FollowerState) -> bool:
        new = [node for node in source.followers if node not in state.others and node != call.peer][-MAX_OTHERS:]
        if new:
            state.others.update(new)
            await call.send(pack_news(Others(tuple([source.followers[node] for node in new]))))
        return bool(new)

    async def pieces(self, call: PeerRequest) -> None:
        """Answer a GetPieces."""
        wanted: GetPieces = call.message
        source = self._piece_lists.piece_sources.find(wanted.name)
        if source is None or not source.has_shown(call.peer, wanted.first, wanted.count):
            await call.refuse(NOT_HELD, "not here")
            return
        if await self._sender.refuse_if_not_giving(call):
            return
        if not self._upload_slots.may_queue(call.peer):
            await call.refuse(BUSY, "gives enough already")
            return
        try:
            async with self._upload_slots.slot(call.peer):
                with trio.fail_after(self._limits.sending):
                    await self._send(call, source, wanted)
        except (PieceSourceStopped, FetchStopped, StoreError, OSError) as error:
            await call.refuse(STOPPED, str(error))
        except trio.TooSlowError:
            await call.refuse(BUSY, "took too long")

    async def _send(self, call: PeerRequest, source: PieceSource, wanted: GetPieces) -> None:
        await call.reply_stream(Pieces())
        for piece in range(wanted.first, wanted.first + wanted.count):
            data = source.read(piece)
            await self._sender.rate_cap.take(len(data))
            await call.send(data)
            source.sent(call.peer, piece, len(data))
            self._sender.by_peer.add(call.peer, len(data), module=f"{wanted.name.path}@{wanted.name.version}")
        await call.end()

    async def _follow_back(self, source: PieceSource, node: str) -> None:
        """Learn which pieces a follower has. One that does not tell still gets its share."""

        def hear(news: ListGrew | Have | Others) -> None:
            if isinstance(news, Have):
                source.holds(node, unpack(news.pieces, MAX_PIECES))

        wanted = Follow(source.name, len(source.pieces.hashes), self._own_record.record.raw)
        try:
            await follow(self._links, node, wanted, hear, self._receiving)
        except MalformedData as error:
            log.info("a peer's news about pieces make no sense", peer=node, reason=str(error))
            self._strike(node)
        except PeerError as error:
            log.debug("a peer does not say which pieces it has", peer=node, reason=str(error))
