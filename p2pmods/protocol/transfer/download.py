"""The download of one object in pieces: whom to follow, what to believe of them, and when to give up.

A machine without I/O. After each call the driver follows those in `to_follow`, sends the `requests`, and passes on
the news of `offer` to its own followers.
"""

from __future__ import annotations

import hashlib
import math
from typing import TYPE_CHECKING, Protocol

from p2pmods.errors import MalformedData, PeerError
from p2pmods.protocol.identity.key import id_of_public
from p2pmods.protocol.identity.records import open_record
from p2pmods.protocol.transfer.bitfield import first_bits, unpack
from p2pmods.protocol.transfer.messages import MAX_PIECES, PIECE, Have, ListGrew
from p2pmods.protocol.transfer.offer import PieceOffer
from p2pmods.protocol.transfer.piece_picker import PieceDownload

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.protocol.identity.records import SignedRecord
    from p2pmods.protocol.transfer.limits import ReceivingLimits
    from p2pmods.protocol.transfer.messages import PieceNews
    from p2pmods.protocol.transfer.piece_list import PieceList
    from p2pmods.protocol.transfer.piece_picker import PieceRequest
    from p2pmods.protocol.wire.entropy import Entropy


class Buffer(Protocol):
    """Keeps the pieces, also those of an earlier try."""

    def write_piece(self, piece: int, data: bytes, digest: bytes) -> None: ...
    def find(self, hashes: Sequence[bytes], start: int, end: int) -> int: ...


class Gathering:
    """At the node `own`. `pieces` is the empty list, with its signer if that is a fetcher.

    `received(count)` is called for correct bytes only, `on_record` for the records of those whom neighbours name.
    """

    def __init__(
        self,
        own: str,
        pieces: PieceList,
        buffer: Buffer,
        received: Callable[[int], None],
        on_record: Callable[[SignedRecord], object],
        entropy: Entropy,
        limits: ReceivingLimits,
    ) -> None:
        self.offer = PieceOffer(pieces)
        self.download = PieceDownload(entropy)
        self._list = pieces
        self._buffer = buffer
        self._received = received
        self._on_record = on_record
        self._limits = limits
        self._fetcher = None if pieces.signer is None else id_of_public(pieces.signer)
        self._has_heard_fetcher = False  # a full one only names its followers, and is not gone when it has
        self._neighbours: set[str] = set()
        self._own = own
        self._left: set[str] = set()
        self._new: list[str] = []
        self._idle_since = math.inf  # without the fetcher
        self._list_sender = ""  # the node that first sent a list by its current signer

    def add(self, node: str) -> None:
        """Follow the node, unless it was followed before or there are enough neighbours."""
        is_known = node in self._neighbours or node in self._left or node == self._own
        if not is_known and len(self._neighbours) < self._limits.neighbours:
            self._neighbours.add(node)
            self._new.append(node)

    def to_follow(self) -> list[str]:
        """Each once. Report the end with `left`."""
        new, self._new = self._new, []
        return new

    def left(self, node: str) -> None:
        """It is followed no longer."""
        self.download.left(node)
        self._neighbours.remove(node)
        self._left.add(node)

    def heard(self, node: str, news: PieceNews) -> None:
        """Raises MalformedData, and PeerError for a neighbour that is of no use."""
        if isinstance(news, ListGrew):
            self._extend(node, news)
        elif isinstance(news, Have):
            self.download.has(node, unpack(news.pieces, MAX_PIECES))
        else:
            for record in [open_record(raw) for raw in news.records]:
                self._on_record(record)
                self.add(record.record.node_id)

    def arrived(self, node: str, piece: int, data: bytes, *, now: float) -> list[PieceRequest]:
        """Returns the requests that this makes useless. Raises MalformedData, and what the buffer raises."""
        digest = hashlib.sha256(data).digest()
        if digest != self._list.hashes[piece]:
            raise MalformedData("piece", "hash does not match the piece list")
        if not self.download.have >> piece & 1:
            self._buffer.write_piece(piece, data, digest)
            self._received(len(data))
        useless = self.download.arrived(node, piece, now=now)
        self._publish()
        return useless

    def requests(self, *, now: float) -> list[PieceRequest]:
        """Raises PeerError when nobody is left, or the fetcher is gone and nobody names another piece in time."""
        requests = self.download.next(now=now)
        is_idle = self._has_heard_fetcher and self._fetcher in self._left and self.download.is_idle
        self._idle_since = min(self._idle_since, now) if is_idle else math.inf
        if not self._neighbours or now >= self._idle_since + self._limits.last_pieces:
            raise PeerError("", "no remaining peer is serving pieces")
        return requests

    def next_timer(self, *, now: float) -> float:
        """When to ask for `requests` if nothing else happens; math.inf for never."""
        return min(self.download.next_timer(now=now), self._idle_since + self._limits.last_pieces)

    def responsible(self) -> str:
        """The list's signer, or if this node never talked to that one, the node that sent it: keys cost nothing."""
        assert self._list.signer is not None
        maker = id_of_public(self._list.signer)
        return maker if maker in self._left or maker in self._neighbours else self._list_sender

    def _extend(self, node: str, part: ListGrew) -> None:
        before, maker = len(self._list.hashes), self._list.signer
        if not self._list.extend(part):
            raise PeerError(node, "sent a conflicting piece list")
        self._has_heard_fetcher |= node == self._fetcher
        if self._list.signer != maker:
            self._list_sender = node
        known = len(self._list.hashes)
        kept = self._buffer.find(self._list.hashes, before, known)
        self.download.known = known
        self.download.have |= kept
        self.download.is_list_complete = self._list.is_complete
        if kept:
            self._received(kept.bit_count() * PIECE)
        self._publish()

    def _publish(self) -> None:
        self.offer.have = self.download.have & first_bits(self.download.known)
