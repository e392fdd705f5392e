"""Downloads an object in pieces from several peers, and shares the pieces that it has with others."""

from __future__ import annotations

import hashlib
from functools import partial
from typing import TYPE_CHECKING

import structlog
import trio

from p2pmods.errors import MalformedData, PeerError, PeerRefused, StoreError
from p2pmods.mesh.routing.directory import seconds_until
from p2pmods.mesh.transfer.byte_counts import ByteCounts
from p2pmods.mesh.transfer.limits import ReceivingLimits
from p2pmods.mesh.transfer.piece_sources import PieceSource, PieceSources
from p2pmods.protocol.identity.key import id_of_public
from p2pmods.protocol.identity.records import SignedRecord, open_record
from p2pmods.protocol.pieces.bits import first_bits, unpack
from p2pmods.protocol.pieces.download import PieceDownload, PieceRequest
from p2pmods.protocol.pieces.messages import (
    BUSY,
    MAX_PIECES,
    PIECE,
    Follow,
    Followed,
    GetPieces,
    Have,
    ListGrew,
    NewsReader,
    ObjectName,
    Others,
    Pieces,
)
from p2pmods.protocol.pieces.piece_list import PieceList
from p2pmods.supervision import open_tasks

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Sequence

    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.links.response import PeerResponse
    from p2pmods.mesh.members.own_record import OwnRecord
    from p2pmods.mesh.transfer.piece_buffer import PieceBuffer
    from p2pmods.protocol.wire.entropy import Entropy
    from p2pmods.supervision import Tasks

log = structlog.get_logger()


async def get_pieces(
    links: Links,
    name: ObjectName,
    request: PieceRequest,
    length: int | None,
    put: Callable[[int, bytes], None],
    limits: ReceivingLimits,
) -> None:
    """Request pieces, and call `put(piece, data)` for each, in order. `length` is the object's, if known.

    Raises PeerError unless exactly these pieces come, and what `put` raises.
    """
    wanted = GetPieces(name, request.first, request.count)
    answer = await links.request(request.node, wanted, deadline=trio.current_time() + limits.request)
    try:
        if not isinstance(answer.message, Pieces):
            raise PeerError(request.node, "answers something else when asked for pieces")
        await _split(answer, request, length, put)
    finally:
        with trio.CancelScope(shield=True):
            await answer.discard()  # harmless when nothing is left


async def _split(
    answer: PeerResponse, request: PieceRequest, length: int | None, put: Callable[[int, bytes], None]
) -> None:
    piece, end, buffer = request.first, request.first + request.count, bytearray()
    size = _size(piece, length)
    async for data in answer:
        buffer += data
        while piece < end and len(buffer) >= size:
            put(piece, bytes(buffer[:size]))
            del buffer[:size]
            piece += 1
            size = _size(piece, length)
        if piece == end and buffer:
            raise PeerError(request.node, "sends more than was asked for")
    if piece < end:
        raise PeerError(request.node, "sends less than was asked for")


def _size(piece: int, length: int | None) -> int:
    return PIECE if length is None else min(PIECE, length - piece * PIECE)


async def follow(
    links: Links,
    node: str,
    wanted: Follow,
    on_news: Callable[[ListGrew | Have | Others], None],
    limits: ReceivingLimits,
    *,
    on_begun: Callable[[], None] = lambda: None,
) -> None:
    """Call `on_news` for all news of `node` until it ends. Raises PeerError, MalformedData, what `on_news` raises."""
    deadline = trio.current_time() + limits.request
    answer = await retry_while_busy(node, lambda: links.request(node, wanted, deadline=deadline), limits)
    try:
        if not isinstance(answer.message, Followed):
            raise MalformedData("answer", "not to what was asked")
        on_begun()
        reader = NewsReader()
        async for data in answer:
            for news in reader.feed(data):
                on_news(news)
                await trio.lowlevel.checkpoint()  # one read may bring very many updates
    finally:
        with trio.CancelScope(shield=True):
            await answer.discard()  # harmless when nothing is left


async def retry_while_busy(
    node: str, ask: Callable[[], Awaitable[PeerResponse]], limits: ReceivingLimits
) -> PeerResponse:
    """Call `ask`, again while the node is BUSY. Raises PeerError, also when it stays so."""
    for _ in range(limits.busy_tries):
        try:
            return await ask()
        except PeerRefused as error:
            if error.code != BUSY:
                raise
        await trio.sleep(limits.busy_pause)
    raise PeerError(node, "gives to others all the time")


class PieceClient:
    """Downloads objects in pieces. `strike` is called for peers that send wrong data."""

    def __init__(
        self,
        links: Links,
        piece_sources: PieceSources,
        own_record: OwnRecord,
        entropy: Entropy,
        strike: Callable[[str], None],
        limits: ReceivingLimits | None = None,
    ) -> None:
        self.limits = limits or ReceivingLimits()
        self.links = links
        self.piece_sources = piece_sources
        self.own_record = own_record
        self.by_peer = ByteCounts()
        self.entropy = entropy
        self.strike = strike

    async def gather(
        self,
        name: ObjectName,
        sources: Sequence[str],
        buffer: PieceBuffer,
        received: Callable[[int], None],
        *,
        signer: bytes | None = None,
    ) -> list[str]:
        """Download the object into `buffer`, which keeps its pieces for another try after a PeerError or StoreError.

        The piece list must be signed with the public key `signer`, None for any. `received(count)` is called for
        correct bytes only. Returns the id of the node responsible for the list, then the senders, the largest share
        last.
        """
        return await _PieceTransfer(self, name, buffer, received, signer).gather(sources)


class _PieceTransfer:
    """The download of one object."""

    def __init__(
        self,
        node: PieceClient,
        name: ObjectName,
        buffer: PieceBuffer,
        received: Callable[[int], None],
        signer: bytes | None,
    ) -> None:
        self._node = node
        self._limits = node.limits
        self._name = name
        self._buffer = buffer
        self._received = received
        self._list = PieceList(name, signer)
        self._fetcher = None if signer is None else id_of_public(signer)
        self._download = PieceDownload(node.entropy)
        self._source = PieceSource(self._list, buffer.storage.read, buffer.gate, on_follower=self._add_neighbour)
        self._neighbours: dict[str, trio.CancelScope] = {}
        self._left: set[str] = set()
        self._last_active = trio.current_time()  # when a request was last under way
        self._scopes: dict[int, trio.CancelScope] = {}  # of the requests under way
        self._changed = trio.lowlevel.ParkingLot()
        self._failure: Exception | None = None
        self._list_sender = ""  # the node that first sent a list by its current signer
        self._nursery: Tasks

    async def gather(self, sources: Sequence[str]) -> list[str]:
        self._node.piece_sources.add(self._source)
        try:
            async with open_tasks() as self._nursery:
                for node in sources[: self._limits.neighbours]:
                    self._add_neighbour(node)
                await self._request_pieces()
                self._nursery.cancel_scope.cancel()
            if self._failure is not None:
                raise self._failure
            self._finish()
        except BaseException:
            self._source.stop("it is not gathered any more")
            raise
        responsible = self._responsible_for_list()
        senders = self._download.givers() or [responsible]
        for sender in senders[:1]:
            self._node.by_peer.add(sender, 0, files=1)
        return [responsible, *reversed(senders)]

    def _responsible_for_list(self) -> str:
        """The list's signer, or if this node never talked to that one, the node that sent it: keys cost nothing."""
        assert self._list.signer is not None
        maker = id_of_public(self._list.signer)
        return maker if maker in self._left or maker in self._neighbours else self._list_sender

    def _finish(self) -> None:
        """All pieces are here: go on sharing them, wherever the file is moved."""
        assert self._list.length is not None
        self._buffer.finish(self._list.length)
        self._source.is_needed = False
        self._source.hold(self._buffer.storage.open())
        self._publish()

    async def _request_pieces(self) -> None:
        while self._failure is None and not self._download.is_complete:
            now = trio.current_time()
            for request in self._download.next(now=now):
                self._scopes[id(request)] = trio.CancelScope()  # it may be cancelled before it starts
                self._nursery.start_soon(self._get, request)
            if not self._neighbours or self._is_stalled(now):
                self._failure = PeerError("", "nobody is left who gives pieces")
                return
            with trio.move_on_after(min(self._limits.last_pieces, seconds_until(self._download.next_timer(now=now)))):
                await self._changed.park()

    def _is_stalled(self, now: float) -> bool:
        """Whether the fetcher is gone, and nobody has named another piece in time."""
        if self._fetcher is None or self._fetcher in self._neighbours or not self._download.is_idle:
            self._last_active = now
        return now >= self._last_active + self._limits.last_pieces

    def _publish(self) -> None:
        self._source.have = self._download.have & first_bits(self._download.known)
        self._source.changed()
        self._changed.unpark_all()

    # Neighbours

    def _add_neighbour(self, node: str) -> None:
        """Follow the node, unless it was followed before or there are enough neighbours."""
        known = node in self._neighbours or node in self._left or node == self._node.links.node_id
        has_room = len(self._neighbours) < self._limits.neighbours
        if not known and has_room and not self._nursery.cancel_scope.cancel_called:
            self._neighbours[node] = trio.CancelScope()
            self._nursery.start_soon(self._run_neighbour, node)

    def _drop_neighbour(self, node: str) -> None:
        """Stop following a node that has nothing more to offer."""
        if node in self._neighbours:
            self._neighbours[node].cancel()

    async def _run_neighbour(self, node: str) -> None:
        try:
            with self._neighbours[node]:
                await self._follow(node)
        except MalformedData as error:
            log.info("a peer's news about pieces make no sense", peer=node, reason=str(error))
            self._node.strike(node)
        except PeerError as error:
            log.debug("a peer gives no more pieces", peer=node, reason=str(error))
        except StoreError as error:
            self._fail(error)
        finally:
            self._download.left(node)
            del self._neighbours[node]
            self._left.add(node)
            self._changed.unpark_all()

    async def _follow(self, node: str) -> None:
        """Follow the node until it ends. Raises PeerError, MalformedData, StoreError."""
        wanted = Follow(self._name, len(self._list.hashes), self._node.own_record.record.raw)
        joined = partial(self._download.joined, node)
        await follow(self._node.links, node, wanted, partial(self._receive_news, node), self._limits, on_begun=joined)

    def _receive_news(self, node: str, news: ListGrew | Have | Others) -> None:
        if isinstance(news, ListGrew):
            self._extend(node, news)
        elif isinstance(news, Have):
            self._download.has(node, unpack(news.pieces, MAX_PIECES))
        else:
            self._add_others([open_record(raw) for raw in news.records])
        self._changed.unpark_all()

    def _extend(self, node: str, part: ListGrew) -> None:
        before, maker = len(self._list.hashes), self._list.signer
        if not self._list.extend(part):
            raise PeerError(node, "has another list of the pieces")
        if self._list.signer != maker:
            self._list_sender = node
        known = len(self._list.hashes)
        kept = self._buffer.find(self._list.hashes, before, known)
        self._download.known = known
        self._download.have |= kept
        self._download.is_list_complete = self._list.is_complete
        if kept:
            self._received(kept.bit_count() * PIECE)
        self._publish()

    def _add_others(self, records: Iterable[SignedRecord]) -> None:
        for record in records:
            self._node.own_record.know(record)
            self._add_neighbour(record.record.node_id)

    # Pieces

    async def _get(self, request: PieceRequest) -> None:
        try:
            with self._scopes[id(request)]:
                put = partial(self._receive_piece, request)
                await get_pieces(self._node.links, self._name, request, self._list.length, put, self._limits)
        except PeerRefused as error:
            if error.code == BUSY:
                self._download.busy(request.node, now=trio.current_time())
            else:
                self._drop_neighbour(request.node)
        except PeerError as error:
            log.debug("a peer gave no pieces", peer=request.node, reason=str(error))
            self._drop_neighbour(request.node)
        except StoreError as error:
            self._fail(error)
        finally:
            del self._scopes[id(request)]
            self._download.ended(request)
            self._changed.unpark_all()

    def _receive_piece(self, request: PieceRequest, piece: int, data: bytes) -> None:
        digest = hashlib.sha256(data).digest()
        if digest != self._list.hashes[piece]:
            log.warning("a peer's piece is wrong", peer=request.node, object=self._name.path, piece=piece)
            self._node.strike(request.node)
            raise PeerError(request.node, "gives a wrong piece")
        self._node.by_peer.add(request.node, len(data), module=f"{self._name.path}@{self._name.version}")
        if not self._download.have >> piece & 1:
            self._buffer.write_piece(piece, data, digest)
            self._received(len(data))
        for redundant in self._download.arrived(request.node, piece, now=trio.current_time()):
            self._scopes[id(redundant)].cancel()
        self._publish()

    def _fail(self, error: Exception) -> None:
        self._failure = self._failure or error
        self._changed.unpark_all()
