"""Downloads an object (a zip's exact bytes) in pieces from several peers, and shares the pieces as they arrive."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING

import structlog
import trio

from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.base.errors import MalformedData, PeerError, PeerRefused, StoreError
from p2pmods.mesh.transfer.byte_counts import ByteCounts
from p2pmods.mesh.transfer.uploadable_zips import PieceSource, PieceSources
from p2pmods.protocol.transfer.bitfield import iter_pieces
from p2pmods.protocol.transfer.download import PieceDownloadSession
from p2pmods.protocol.transfer.messages import (
    BATCH_SIZE,
    BUSY,
    PIECE_SIZE,
    Announcement,
    AnnouncementReader,
    Follow,
    FollowAck,
    GetPieces,
    PieceHashes,
    Pieces,
    ZipName,
)
from p2pmods.protocol.transfer.piece_list import PieceList

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.links.response import PeerResponse
    from p2pmods.mesh.membership.node_records import NodeRecords
    from p2pmods.mesh.transfer.piece_buffer import PieceBuffer
    from p2pmods.protocol.transfer.limits import DownloadLimits
    from p2pmods.protocol.transfer.piece_picker import PieceRequest
    from p2pmods.protocol.wire.entropy import Entropy

log = structlog.get_logger()


async def get_pieces(
    links: Links,
    name: ZipName,
    request: PieceRequest,
    length: int | None,
    put: Callable[[int, bytes], None],
    limits: DownloadLimits,
) -> None:
    """Request a range of pieces, and call `put(piece, data)` for each one in order.

    `length` is the object's length, if it is known. Raise PeerError unless exactly the requested pieces arrive.
    Exceptions from `put` propagate.
    """
    wanted = GetPieces(name, request.first, request.count)
    response = await links.request(request.node, wanted, deadline=trio.current_time() + limits.request_timeout)
    try:
        if not isinstance(response.message, Pieces):
            raise PeerError(request.node, "unexpected response to a piece request")
        await _split_into_pieces(response, request, length, put)
    finally:
        with trio.CancelScope(shield=True):
            await response.discard()  # This is harmless if the body was read completely.


async def _split_into_pieces(
    response: PeerResponse, request: PieceRequest, length: int | None, put: Callable[[int, bytes], None]
) -> None:
    piece, end, buffer = request.first, request.first + request.count, bytearray()
    size = _piece_size(piece, length)
    async for data in response:
        buffer += data
        while piece < end and len(buffer) >= size:
            put(piece, bytes(buffer[:size]))
            del buffer[:size]
            piece += 1
            size = _piece_size(piece, length)
        if piece == end and buffer:
            raise PeerError(request.node, "sent more data than requested")
    if piece < end:
        raise PeerError(request.node, "sent less data than requested")


def _piece_size(piece: int, length: int | None) -> int:
    return PIECE_SIZE if length is None else min(PIECE_SIZE, length - piece * PIECE_SIZE)


async def follow(
    links: Links,
    node: str,
    wanted: Follow,
    on_announcement: Callable[[Announcement], None],
    limits: DownloadLimits,
    *,
    on_started: Callable[[], None] = lambda: None,
) -> None:
    """Subscribe to a node's piece announcements, and call `on_announcement` for each until the node ends the stream.

    Raise PeerError or MalformedData. Exceptions from `on_announcement` propagate.
    """
    deadline = trio.current_time() + limits.request_timeout
    response = await retry_while_busy(node, lambda: links.request(node, wanted, deadline=deadline), limits)
    try:
        if not isinstance(response.message, FollowAck):
            raise MalformedData("response", "unexpected message type")
        on_started()
        reader = AnnouncementReader()
        async for data in response:
            for announcement in reader.feed(data):
                on_announcement(announcement)
                await trio.lowlevel.checkpoint()  # One read can contain very many announcements.
    finally:
        with trio.CancelScope(shield=True):
            await response.discard()  # This is harmless if the body was read completely.


async def retry_while_busy(
    node: str, ask: Callable[[], Awaitable[PeerResponse]], limits: DownloadLimits
) -> PeerResponse:
    """Call `ask`, and retry while the node refuses with BUSY. Raise PeerError if it fails or the node stays busy."""
    for _ in range(limits.max_busy_tries):
        try:
            return await ask()
        except PeerRefused as error:
            if error.code != BUSY:
                raise
        await trio.sleep(limits.busy_retry_delay)
    raise PeerError(node, "too busy uploading to other peers")


@dataclass(eq=False)
class PieceClient:
    """Downloads objects in pieces. `ban` is called for each peer that sends bad data."""

    links: Links
    piece_sources: PieceSources
    records: NodeRecords
    entropy: Entropy
    ban: Callable[[str], None]
    limits: DownloadLimits

    def __post_init__(self) -> None:
        self.by_peer = ByteCounts()
        self._running: dict[tuple[ZipName, bytes | None], _PieceTransfer] = {}  # by object and required signer

    async def download(
        self,
        name: ZipName,
        sources: Sequence[str],
        buffer: PieceBuffer,
        received: Callable[[int], None],
        *,
        signer: bytes | None = None,
    ) -> list[str]:
        """Download the object into `buffer`.

        The piece list must be signed with the public key `signer`, or with any key if that is None. `received(count)`
        is called only for bytes that match the list.

        Return the ID of the node that is responsible for the list, followed by the senders, with the largest
        contributor last. After a PeerError or StoreError, `buffer` keeps its pieces for another attempt.

        Concurrent calls for one object share a transfer, because a peer accepts only one subscription per node. For
        example, a build may need a zip that a seed is already copying.
        """
        while (running := self._running.get((name, signer))) is not None:
            if (nodes := await running.join(sources, buffer, received)) is not None:
                return nodes
        transfer = self._running[name, signer] = _PieceTransfer(self, name, buffer, received, signer)
        try:
            return await transfer.download(sources)
        finally:
            del self._running[name, signer]


class _PieceTransfer:
    """Drives the `PieceDownloadSession` state machine for one object."""

    def __init__(
        self,
        client: PieceClient,
        name: ZipName,
        buffer: PieceBuffer,
        received: Callable[[int], None],
        signer: bytes | None,
    ) -> None:
        self._client = client
        self._limits = client.limits
        self._name = name
        self._buffer = buffer
        self._list = PieceList(name, signer)
        self._machine = PieceDownloadSession(
            client.links.node_id, self._list, buffer, received, client.records.learn, client.entropy, client.limits
        )
        self._picker = self._machine.picker
        self._source = PieceSource(self._machine.offer, buffer.storage.read, buffer.gate)
        self._followed: dict[str, trio.CancelScope] = {}
        self._scopes: dict[int, trio.CancelScope] = {}  # the cancel scope of each request in flight
        self._changed = trio.lowlevel.ParkingLot()
        self._failure: Exception | None = None
        self._last_peer_error: PeerError | None = None  # explains why no peer is left
        self._joined = 0  # the number of other downloads that are copying pieces from this one's buffer
        self._progress = trio.lowlevel.ParkingLot()  # wakes those downloads
        self._result: list[str] | None = None
        self._is_aborted = False

    async def download(self, sources: Sequence[str]) -> list[str]:
        self._source.on_follower.append(self._follow_back)
        self._client.piece_sources.add(self._source)
        self._machine.add_sources(sources)
        try:
            async with open_tasks() as tasks:
                try:
                    await self._request_pieces(tasks)
                except PeerError as error:
                    last = self._last_peer_error
                    self._fail(error if last is None else PeerError("", f"{error.reason}: {last}"))
                tasks.cancel_scope.cancel()
            if self._failure is not None:
                raise self._failure
            self._result = self._finish()
            self._progress.unpark_all()
            # Let the downloads that joined finish copying, because the caller will move or delete the buffer's file.
            while self._joined:
                await self._changed.park()
        except BaseException:
            self._is_aborted = True
            self._progress.unpark_all()
            self._source.stop("download stopped")
            raise
        finally:
            self._source.on_follower.clear()  # The source outlives this transfer, whose callbacks keep files open.
        return self._result

    async def join(
        self, sources: Sequence[str], buffer: PieceBuffer, received: Callable[[int], None]
    ) -> list[str] | None:
        """Add `sources` to this transfer, and copy its pieces to `buffer` as they arrive.

        Return the same result as `download`, or None if that fails or is canceled. Raise StoreError.
        """
        self._machine.add_sources(sources)
        self._changed.unpark_all()
        copied = 0
        self._joined += 1
        try:
            while not self._is_aborted:
                if missing := self._picker.have & ~copied:
                    for piece in islice(iter_pieces(missing), BATCH_SIZE):
                        data = self._buffer.storage.read(piece * PIECE_SIZE, PIECE_SIZE)
                        buffer.write_piece(piece, data, self._list.hashes[piece])
                        received(len(data))
                        copied |= 1 << piece
                    await trio.lowlevel.checkpoint()
                elif self._result is None:
                    await self._progress.park()
                else:
                    buffer.finish(self._buffer.storage.size)
                    return self._result
            return None
        finally:
            self._joined -= 1
            self._changed.unpark_all()

    def _finish(self) -> list[str]:
        """Keep sharing the complete object, even after its file is moved. Return the result of the download."""
        assert self._list.length is not None
        self._buffer.finish(self._list.length)
        self._source.is_arriving = False
        self._source.use_descriptor(self._buffer.storage.open())
        self._source.changed()
        responsible = self._machine.responsible()
        senders = self._picker.providers() or [responsible]
        for sender in senders[:1]:
            self._client.by_peer.add(sender, 0, files=1)
        return [responsible, *reversed(senders)]

    async def _request_pieces(self, tasks: Tasks) -> None:
        """Follow peers and request pieces until the download completes or fails. Raise PeerError."""
        while self._failure is None and not self._picker.is_complete:
            now = trio.current_time()
            for node in self._machine.to_follow():
                self._followed[node] = trio.CancelScope()
                tasks.start_soon(self._follow, node)
            for request in self._machine.requests(now=now):
                self._scopes[id(request)] = trio.CancelScope()  # The request may be canceled before its task starts.
                tasks.start_soon(self._get, request)
            with trio.move_on_at(self._machine.next_timer(now=now)):
                await self._changed.park()

    # Followed peers

    def _follow_back(self, node: str) -> None:
        self._machine.follow_back(node)
        self._changed.unpark_all()

    def _unfollow(self, node: str, error: PeerError) -> None:
        """Stop following a node that has failed a request for pieces."""
        log.debug("piece request failed", peer=node, reason=str(error))
        self._last_peer_error = error
        if node in self._followed:
            self._followed[node].cancel()

    async def _follow(self, node: str) -> None:
        wanted = Follow(self._name, len(self._list.hashes), self._client.records.record.raw)
        on_announcement, on_started = partial(self._receive_announcement, node), partial(self._picker.joined, node)
        try:
            with self._followed[node]:
                await follow(self._client.links, node, wanted, on_announcement, self._limits, on_started=on_started)
        except MalformedData as error:
            log.info("invalid piece announcement from peer", peer=node, reason=str(error))
            self._client.ban(node)
        except PeerError as error:
            log.debug("peer stopped serving pieces", peer=node, reason=str(error))
            self._last_peer_error = error
        except StoreError as error:
            self._fail(error)
        finally:
            self._machine.left(node)
            del self._followed[node]
            self._changed.unpark_all()

    def _receive_announcement(self, node: str, announcement: Announcement) -> None:
        self._machine.receive_announcement(node, announcement)
        if isinstance(announcement, PieceHashes):
            self._source.changed()
        self._changed.unpark_all()

    # Pieces

    async def _get(self, request: PieceRequest) -> None:
        try:
            with self._scopes[id(request)]:
                put = partial(self._receive_piece, request.node)
                await get_pieces(self._client.links, self._name, request, self._list.length, put, self._limits)
        except PeerRefused as error:
            if error.code == BUSY:
                self._picker.busy(request.node, now=trio.current_time())
            else:
                self._unfollow(request.node, error)
        except PeerError as error:
            self._unfollow(request.node, error)
        except StoreError as error:
            self._fail(error)
        finally:
            del self._scopes[id(request)]
            self._picker.ended(request)
            self._changed.unpark_all()

    def _receive_piece(self, node: str, piece: int, data: bytes) -> None:
        try:
            redundant = self._machine.arrived(node, piece, data, now=trio.current_time())
        except MalformedData as error:
            log.warning(
                "checksum mismatch in a piece from a peer; peer banned",
                peer=node,
                object=self._name.path,
                piece=piece,
            )
            self._client.ban(node)
            raise PeerError(node, "sent a piece with a checksum mismatch") from error
        self._client.by_peer.add(node, len(data), module=f"{self._name.path}@{self._name.version}")
        for request in redundant:
            self._scopes[id(request)].cancel()
        self._source.changed()
        self._progress.unpark_all()
        if self._picker.is_complete:  # Otherwise, there is nothing new to request until this request ends.
            self._changed.unpark_all()

    def _fail(self, error: Exception) -> None:
        self._failure = self._failure or error
        self._changed.unpark_all()
