"""Uploads pieces to peers, and announces the available pieces to followers (peers that have subscribed to a zip)."""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import structlog
import trio

from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.base.errors import MalformedData, P2pmodsError, PeerError, StoreError
from p2pmods.mesh.transfer.incoming_files import FetchStopped
from p2pmods.mesh.transfer.piece_client import follow
from p2pmods.mesh.transfer.uploadable_zips import PieceLists, PieceSource, PieceSourceStopped
from p2pmods.protocol.identity.records import open_record
from p2pmods.protocol.transfer.messages import (
    BUSY,
    NOT_HELD,
    STOPPED,
    Announcement,
    Follow,
    FollowAck,
    GetPieces,
    Pieces,
    pack_announcement,
)
from p2pmods.protocol.transfer.upload_slots import UploadSlots

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from p2pmods.go.gomod.module import FileKey
    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.membership.node_records import NodeRecords
    from p2pmods.mesh.transfer.sender import FileSender
    from p2pmods.protocol.transfer.limits import DownloadLimits, UploadLimits


log = structlog.get_logger()


class PieceServer:
    """Handles Follow and GetPieces requests, using `sender`'s policy, rate limiter and statistics.

    `ban` is called for each peer that sends malformed data.
    """

    def __init__(
        self,
        links: Links,
        sender: FileSender,
        piece_lists: PieceLists,
        records: NodeRecords,
        ban: Callable[[str], None],
        limits: UploadLimits,
        download_limits: DownloadLimits,
    ) -> None:
        self._limits = limits
        self._download_limits = download_limits
        self._links = links
        self._sender = sender
        self._piece_lists = piece_lists
        self._records = records
        self._ban = ban
        self._slots = UploadSlots[trio.Event](self._limits)
        self._throttled_slots = UploadSlots[trio.Event](self._limits)

    def serve(self) -> None:
        """Register the request handlers."""
        self._links.on(Follow, self.follow)
        self._links.on(GetPieces, self.pieces)

    async def follow(self, call: PeerRequest) -> None:
        """Answer a Follow request with a stream of piece announcements."""
        request: Follow = call.message
        try:
            key = request.name.key
            if open_record(request.record).record.node_id != call.peer:
                raise MalformedData("node record", "belongs to a different node")
        except P2pmodsError as error:
            await call.refuse(NOT_HELD, str(error))
            return
        if await self._sender.refuse_if_not_uploading(call):
            return
        source = await self._piece_lists.find_or_create(request.name, key)
        if source is None:
            await call.refuse(NOT_HELD, "not available")
            return
        with self._sender.busy():
            await self._serve_follower(call, source, key)

    async def _serve_follower(self, call: PeerRequest, source: PieceSource, key: FileKey) -> None:
        offer = source.offer
        if offer.has_follower(call.peer):  # The peer has probably just canceled that subscription, and will retry.
            await call.refuse(BUSY, "already following this object")
            return
        if not offer.follow(call.peer, call.message, self._limits.max_followers, now=trio.current_time()):
            await call.reply_stream(FollowAck())
            await _send_announcements(call, offer.referrals(call.peer))
            await call.end()
            return
        try:
            source.changed()
            source.on_follower.notify(call.peer)
            async with open_tasks() as nursery:
                if offer.distribution is not None:
                    nursery.start_soon(self._follow_back, source, call.peer)
                await self._send_updates(call, source)
                nursery.cancel_scope.cancel()
        finally:
            source.last_used = trio.current_time()
            sent = offer.unfollow(call.peer, now=source.last_used)
            source.changed()
            source.stop_if_deleted()
            if sent:
                self._sender.by_peer.add(call.peer, 0, files=1)
                self._sender.on_uploaded(call.peer, key, sent, 1)

    async def _send_updates(self, call: PeerRequest, source: PieceSource) -> None:
        """Send piece announcements until the source stops."""
        try:
            await call.reply_stream(FollowAck())
            while True:
                if announcements := source.announcements(call.peer):
                    await _send_announcements(call, announcements)
                else:
                    await source.wait()
                    await source.collect()
        except PieceSourceStopped as error:
            await call.refuse(STOPPED, str(error))

    async def pieces(self, call: PeerRequest) -> None:
        """Answer a GetPieces request."""
        wanted: GetPieces = call.message
        source = self._piece_lists.piece_sources.find(wanted.name)
        if source is None or not source.has_announced(call.peer, wanted):
            await call.refuse(NOT_HELD, "not available")
            return
        if await self._sender.refuse_if_not_uploading(call):
            return
        slots = self._throttled_slots if self._sender.is_throttled(call.peer) else self._slots
        if not slots.may_enter(call.peer):
            await call.refuse(BUSY, "too many uploads in progress")
            return
        try:
            async with self._slot(slots, call.peer):
                with trio.fail_after(self._limits.send_timeout):
                    await self._send(call, source, wanted)
        except (PieceSourceStopped, FetchStopped, StoreError, OSError) as error:
            await call.refuse(STOPPED, str(error))
        except trio.TooSlowError:
            await call.refuse(BUSY, "upload timed out")

    @asynccontextmanager
    async def _slot(self, slots: UploadSlots[trio.Event], peer: str) -> AsyncIterator[None]:
        """Wait for an upload slot, and hold it during the block."""
        granted = trio.Event()
        try:
            for waiter in slots.enter(peer, granted):
                waiter.set()
            await granted.wait()
            yield
        finally:
            for waiter in slots.leave(granted):
                waiter.set()

    async def _send(self, call: PeerRequest, source: PieceSource, wanted: GetPieces) -> None:
        await call.reply_stream(Pieces())
        for piece in range(wanted.first, wanted.first + wanted.count):
            data = source.read(piece)
            await self._sender.rate_limiter_for(call.peer).acquire(len(data))
            await call.send(data)
            source.offer.sent(call.peer, piece, len(data), now=trio.current_time())
            if source.offer.distribution is not None:
                source.changed()
            self._sender.by_peer.add(call.peer, len(data), module=f"{wanted.name.path}@{wanted.name.version}")
        await call.end()

    async def _follow_back(self, source: PieceSource, node: str) -> None:
        """Learn which pieces a follower has. A follower that does not announce any still gets its share."""

        def on_announcement(news: Announcement) -> None:
            source.offer.follower_announced(node, news, now=trio.current_time())
            source.changed()

        wanted = Follow(source.name, len(source.pieces.hashes), self._records.record.raw)
        try:
            await follow(self._links, node, wanted, on_announcement, self._download_limits)
        except MalformedData as error:
            log.info("invalid piece announcement from peer", peer=node, reason=str(error))
            self._ban(node)
        except PeerError as error:
            log.debug("failed to get piece announcements from peer", peer=node, reason=str(error))


async def _send_announcements(call: PeerRequest, announcements: list[Announcement]) -> None:
    if announcements:
        await call.send(b"".join(map(pack_announcement, announcements)))
