"""Piece transfers on the virtual network: drivers for the product's state machines, like those in `mesh/transfer`.

Each piece is represented by a few bytes, but occupies the channels for as long as a whole one.
"""

from __future__ import annotations

import hashlib
import math
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Protocol

from p2pmods.base.errors import MalformedData, PeerError
from p2pmods.mesh.transfer.incoming_files import START_TIMEOUT
from p2pmods.protocol.identity.key import public_bytes, public_key_from_id
from p2pmods.protocol.transfer.download import PieceDownloadSession
from p2pmods.protocol.transfer.messages import (
    BUSY,
    NOT_HELD,
    PIECE_SIZE,
    STOPPED,
    AnnouncementReader,
    Follow,
    GetPieces,
    PieceHashes,
    ZipName,
    pack_announcement,
    piece_count,
)
from p2pmods.protocol.transfer.piece_announcements import ANNOUNCE_DELAY, EARLY_ANNOUNCE_DELAY, PieceOffer
from p2pmods.protocol.transfer.piece_list import PieceList
from p2pmods.protocol.transfer.super_seeding import PieceDistribution
from p2pmods.protocol.transfer.upload_slots import UploadSlots
from simulations.virtual.directory_node import Misbehavior
from simulations.virtual.streams import ENDED, IncomingStream, OutgoingStream, Streams

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from random import Random

    from p2pmods.protocol.identity.records import SignedRecord
    from p2pmods.protocol.transfer.limits import DownloadLimits, UploadLimits
    from p2pmods.protocol.transfer.messages import Announcement
    from p2pmods.protocol.transfer.piece_picker import PieceRequest
    from simulations.virtual.directory_links import DirectoryLinks
    from simulations.virtual.directory_node import ClusterMember


def piece_data(number: int, *, is_forged: bool) -> bytes:
    return bytes([is_forged]) + number.to_bytes(2)


class Host(Protocol):
    """The parts of the node that piece transfers use."""

    @property
    def member(self) -> ClusterMember: ...
    def available_bytes(self, name: ZipName, now: float) -> int | None:
        """Return the bytes of `name` that the node has cached or fetched under this lease, or None if unknown."""

    def carry(self, peer: str, size: int, then: Callable[[float], None]) -> None:
        """Call `then` with the time at which `size` bytes have been sent to `peer`."""

    def add_record(self, record: SignedRecord) -> object: ...
    def ban(self, node: str, now: float) -> None: ...


class Buffer(dict[int, bytes]):
    """The pieces of one zip, from all attempts."""

    def write_piece(self, piece: int, data: bytes, digest: bytes) -> None:
        self[piece] = data

    def find(self, hashes: Sequence[bytes], start: int, end: int) -> int:
        return sum(1 << at for at in range(start, end) if hashlib.sha256(self.get(at, b"")).digest() == hashes[at])

    @property
    def is_forged(self) -> bool:
        return any(data[0] for data in self.values())


@dataclass(slots=True, eq=False)
class _Source:
    """An object that this node offers. `due` is when its followers are next sent updates."""

    offer: PieceOffer
    on_follower: Callable[[str], None] = lambda _node: None
    followers: dict[str, IncomingStream] = field(default_factory=dict)
    due: float = math.inf

    def changed(self, now: float) -> None:
        if self.followers:
            self.due = min(self.due, now + (EARLY_ANNOUNCE_DELAY if self.offer.is_early else ANNOUNCE_DELAY))


class Pieces:
    """One node's piece transfers, for zips of `size` bytes.

    This class uploads, and `Transfer` downloads. Call `process` after each event.
    """

    def __init__(
        self, host: Host, links: DirectoryLinks, size: int, upload_limits: UploadLimits, receiving: DownloadLimits
    ) -> None:
        self.host = host
        self.size = size
        self.receiving = receiving
        self.streams = Streams(links, self._on_request, receiving.request_timeout)
        self.sources: dict[ZipName, _Source] = {}
        self.transfers: dict[Transfer, None] = {}
        # Followers that learned of a lease before this node did, with their deadlines.
        self._early: dict[IncomingStream, float] = {}
        self._upload_limits = upload_limits
        self._slots = UploadSlots[IncomingStream](upload_limits)

    def process(self, now: float) -> bool:
        """Do the work that is due, and return whether there may be more."""
        for stream in list(self._early):
            if not stream.is_over:
                self._on_request(stream, now)
            if stream.is_over:
                self._early.pop(stream, None)
        due = [transfer for transfer in self.transfers if transfer.due <= now]
        for transfer in due:
            transfer.advance(now)
        for source in [source for source in self.sources.values() if source.due <= now]:
            for stream in source.followers.values():
                self._announce(source, stream, now)
            source.due = max(source.offer.next_timer(), now) + ANNOUNCE_DELAY
        return bool(due)

    def next_timer(self) -> float:
        dues = [item.due for item in self.transfers] + [item.due for item in self.sources.values()]
        return min([*dues, *self._early.values()], default=math.inf)

    def fetched(self, now: float) -> None:
        """Update the offers after an upstream download has grown or ended."""
        for name, source in list(self.sources.items()):
            if source.offer.distribution is not None and not source.offer.pieces.is_complete:
                self._grow(source, self.host.available_bytes(name, now), now)

    def add(self, source: _Source, now: float) -> None:
        if (before := self.sources.get(source.offer.pieces.name)) is not None:
            self.stop(before, now)
        self.sources[source.offer.pieces.name] = source

    def stop(self, source: _Source, now: float) -> None:
        if self.sources.get(source.offer.pieces.name) is source:
            del self.sources[source.offer.pieces.name]
        for stream in list(source.followers.values()):
            self.streams.end(stream, STOPPED, now)

    def follow(
        self,
        node: str,
        pieces: PieceList,
        on_news: Callable[[Announcement, float], None],
        on_end: Callable[..., None],
    ) -> OutgoingStream:
        def on_data(data: bytes, now: float) -> None:
            for news in AnnouncementReader().feed(data):
                on_news(news, now)

        request = Follow(pieces.name, len(pieces.hashes), self.host.member.record)
        return self.streams.open(node, request, on_data, on_end)

    def _on_request(self, stream: IncomingStream, now: float) -> None:
        request, peer = stream.message, stream.peer
        source = self.sources.get(request.name)
        if isinstance(request, Follow) and (source := source or self._new_source(request.name, now)) is not None:
            self._early.pop(stream, None)
            self._serve_follower(stream, source, now)
        elif isinstance(request, Follow) and request.name.token and now < self._early.get(stream, math.inf):
            self._early.setdefault(stream, now + START_TIMEOUT)
        elif source is None or not source.offer.has_shown(peer, request, now=now):
            self.streams.end(stream, NOT_HELD, now)
        elif not self._slots.may_enter(peer):
            self.streams.end(stream, BUSY, now)
        elif self.host.member.misbehavior is not Misbehavior.SENDS_NOTHING:
            stream.on_end = lambda now: self._begin(self._slots.leave(stream), now)
            self._begin(self._slots.enter(peer, stream), now)

    def _new_source(self, name: ZipName, now: float) -> _Source | None:
        if (available := self.host.available_bytes(name, now)) is None:
            return None
        key, distribution = self.host.member.key, PieceDistribution() if available < self.size else None
        source = self.sources[name] = _Source(PieceOffer(PieceList(name, public_bytes(key)), key, distribution))
        self._grow(source, available, now)
        return source

    def _grow(self, source: _Source, available: int | None, now: float) -> None:
        if available is None:
            self.stop(source, now)
            return
        pieces = source.offer.pieces
        for number in range(
            len(pieces.hashes), available // PIECE_SIZE if available < self.size else piece_count(available)
        ):
            pieces.append(hashlib.sha256(self._piece(number)).digest())
        if available == self.size:
            pieces.finish(available)
        source.offer.grew(now=now)
        source.changed(now)

    def _serve_follower(self, stream: IncomingStream, source: _Source, now: float) -> None:
        offer, peer = source.offer, stream.peer
        if not offer.follow(peer, stream.message, self._upload_limits.max_followers, now=now):
            self.streams.send(stream, b"".join(map(pack_announcement, offer.referrals(peer))))
            self.streams.end(stream, ENDED, now)
            return

        def on_news(news: Announcement, now: float) -> None:
            offer.follower_announced(peer, news, now=now)
            source.changed(now)

        def ended(now: float) -> None:
            del source.followers[peer]
            offer.unfollow(peer, now=now)
            source.changed(now)
            if back is not None:
                self.streams.quit(back, now)

        back = self.follow(peer, offer.pieces, on_news, lambda *_: None) if offer.distribution is not None else None
        source.followers[peer], stream.on_end = stream, ended
        self._announce(source, stream, now)
        source.changed(now)
        source.on_follower(peer)

    def _announce(self, source: _Source, stream: IncomingStream, now: float) -> None:
        while news := source.offer.announcements(stream.peer, now=now):
            self.streams.send(stream, b"".join(map(pack_announcement, news)))

    def _begin(self, turns: list[IncomingStream], now: float) -> None:
        for stream in turns:
            self._send(stream, stream.message.first, now + self._upload_limits.send_timeout, now)

    def _send(self, stream: IncomingStream, piece: int, until: float, now: float) -> None:
        request: GetPieces = stream.message
        source = self.sources.get(request.name)
        if source is None or now > until or piece == request.first + request.count:
            self.streams.end(stream, STOPPED if source is None else BUSY if now > until else ENDED, now)
            return

        def sent(now: float) -> None:
            if not stream.is_over:
                self.streams.send(stream, self._piece(piece))
                source.offer.sent(stream.peer, piece, PIECE_SIZE, now=now)
                if source.offer.distribution is not None:
                    source.changed(now)
                self._send(stream, piece + 1, until, now)

        self.host.carry(stream.peer, PIECE_SIZE, sent)

    def _piece(self, number: int) -> bytes:
        """Return the data of a piece, which is forged only if this node is a forger.

        An honest node that got a forged hash list therefore forwards genuine pieces. Receivers reject those at once,
        whereas in reality the whole zip would fail later.
        """
        return piece_data(number, is_forged=self.host.member.misbehavior is Misbehavior.FORGES)


class Transfer:
    """The download of one object from `providers`, which are its fetcher or nodes that have it cached.

    `on_end` receives the node that is responsible for the content of `buffer`, or None on failure, and the time.
    """

    def __init__(
        self,
        pieces: Pieces,
        name: ZipName,
        providers: list[str],
        buffer: Buffer,
        received: Callable[[int], None],
        on_end: Callable[[str | None, float], None],
        rng: Random,
        now: float,
    ) -> None:
        self.due = now
        self._pieces = pieces
        self._streams = pieces.streams
        self._on_end = on_end
        self._list = PieceList(name, None if name.token is None else public_key_from_id(providers[0]))
        host = pieces.host
        self._machine = PieceDownloadSession(
            host.member.id, self._list, buffer, received, host.add_record, rng, pieces.receiving
        )
        self._source = _Source(self._machine.offer, self._follow_back)
        self._neighbors: dict[str, OutgoingStream] = {}
        self._requests: dict[int, OutgoingStream] = {}
        pieces.add(self._source, now)
        pieces.transfers[self] = None
        self._machine.add_sources(providers)

    def advance(self, now: float) -> None:
        machine = self._machine
        if machine.picker.is_complete:
            self._close(now)
            self._on_end(machine.responsible(), now)
            return
        for node in machine.to_follow():
            on_news, on_end = partial(self._on_news, node), partial(self._on_follow_ended, node)
            self._neighbors[node] = self._pieces.follow(node, self._list, on_news, on_end)
        try:
            for request in machine.requests(now=now):
                self._request(request)
        except PeerError:
            self.give_up(now)
            self._on_end(None, now)
        self.due = machine.next_timer(now=now)

    def give_up(self, now: float) -> None:
        self._close(now)
        self._pieces.stop(self._source, now)

    def _close(self, now: float) -> None:
        self._pieces.transfers.pop(self, None)
        for stream in [*self._neighbors.values(), *self._requests.values()]:
            self._streams.quit(stream, now)

    def _follow_back(self, node: str) -> None:
        self._machine.follow_back(node)
        self.due = -math.inf

    def _drop(self, node: str, now: float) -> None:
        if node in self._neighbors:
            self._streams.quit(self._neighbors[node], now)

    def _on_follow_ended(self, node: str, code: int, now: float) -> None:
        del self._neighbors[node]
        self._machine.left(node)
        self.due = now

    def _on_news(self, node: str, news: Announcement, now: float) -> None:
        self._machine.picker.joined(node)
        try:
            self._machine.receive_announcement(node, news)
        except PeerError:
            self._drop(node, now)
        if isinstance(news, PieceHashes):
            self._source.changed(now)
        self.due = now

    def _request(self, request: PieceRequest) -> None:
        node, numbers = request.node, iter(range(request.first, request.first + request.count))

        def on_data(data: bytes, now: float) -> None:
            try:
                for useless in self._machine.arrived(node, next(numbers), data, now=now):
                    self._streams.quit(self._requests[id(useless)], now)
            except MalformedData:
                self._pieces.host.ban(node, now)
                self._streams.quit(self._requests[id(request)], now)
                self._drop(node, now)
            self._source.changed(now)
            if self._machine.picker.is_complete:  # Otherwise, there is nothing new to request until this one ends.
                self.due = now

        def on_end(code: int, now: float) -> None:
            self.due = now
            del self._requests[id(request)]
            self._machine.picker.ended(request)
            if code == BUSY:
                self._machine.picker.busy(node, now=now)
            elif code != ENDED:
                self._drop(node, now)

        wanted = GetPieces(self._list.name, request.first, request.count)
        self._requests[id(request)] = self._streams.open(node, wanted, on_data, on_end)
