"""Downloads one large zip in pieces from many peers at once, as in BitTorrent.

If every node streamed a large zip from the one node that has it, that node's uplink would be the bottleneck. So zips
of 1 MiB or more are split into 64 KiB pieces, and every downloader uploads the pieces that it already has. This works
even while the fetcher is still downloading the zip from the upstream.

1. A node *follows* the fetcher or the providers that the home named. Each responds with a stream of announcements:
   the piece list, the pieces that it has, and its other followers (`piece_announcements.py`).
2. The node follows a few of those other nodes, chosen at random, and every node that follows it. The peers that it
   follows are its *neighbors* for this zip. Pieces can thus cross each connection in both directions, and reach every
   node in a few hops, wherever they start.
3. It requests the rarest pieces first (`piece_picker.py`), and announces each piece that arrives to its own
   followers.

Peers are untrusted, and the checksum database can only verify a complete zip. The *piece list* fills the gap: it has
the SHA-256 of every piece, and is signed by the node that created it (`piece_list.py`). This gives the following
guarantees:

- A piece is stored and passed on only if it matches the list. A mismatch counts against the peer that sent the piece.
- One session uses one list. A neighbor that sends a conflicting list is dropped.
- The complete zip is still verified like any other. If that fails, the list's signer is responsible.
"""

from __future__ import annotations

import hashlib
import math
from typing import TYPE_CHECKING, Final, Protocol

from p2pmods.base.errors import MalformedData, PeerError
from p2pmods.protocol.identity.key import id_from_public_key
from p2pmods.protocol.identity.records import open_record
from p2pmods.protocol.transfer.bitfield import first_bits, unpack
from p2pmods.protocol.transfer.messages import MAX_PIECES, PIECE_SIZE, Have, PieceHashes
from p2pmods.protocol.transfer.piece_announcements import PieceOffer
from p2pmods.protocol.transfer.piece_picker import PiecePicker

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.protocol.identity.records import SignedRecord
    from p2pmods.protocol.transfer.limits import DownloadLimits
    from p2pmods.protocol.transfer.messages import Announcement
    from p2pmods.protocol.transfer.piece_list import PieceList
    from p2pmods.protocol.transfer.piece_picker import PieceRequest
    from p2pmods.protocol.wire.entropy import Entropy

MAX_CANDIDATES: Final = 32  # nodes that neighbors have announced, from which this node chooses more
MAX_DIRECT_SOURCES: Final = 8  # named sources that are followed at once; the others become candidates
MAX_FOLLOWED_BACK: Final = 40  # neighbors besides the chosen ones; enough for those sources and every follower


class PieceStorage(Protocol):
    """Storage for the pieces, which may include those from an earlier attempt."""

    def write_piece(self, piece: int, data: bytes, digest: bytes) -> None:
        """Store a verified piece, whose SHA-256 is `digest`."""

    def find(self, hashes: Sequence[bytes], start: int, end: int) -> int:
        """Return the set of stored pieces in the range from `start` to `end` that match `hashes`."""


class PieceDownloadSession:
    """The state machine for downloading one zip in pieces, on the node `own_id`.

    After each call, the driver follows the nodes in `to_follow`, sends the `requests`, and sends the announcements of
    `offer` to its own followers.

    `pieces` is the empty piece list, with its signer set if the source is a fetcher. `received(count)` is called only
    for bytes that match the list. `on_record` is called with the records of the nodes that neighbors announce.
    """

    def __init__(
        self,
        own_id: str,
        pieces: PieceList,
        buffer: PieceStorage,
        received: Callable[[int], None],
        on_record: Callable[[SignedRecord], object],
        entropy: Entropy,
        limits: DownloadLimits,
    ) -> None:
        self.offer = PieceOffer(pieces)
        self.picker = PiecePicker(entropy)
        self._list = pieces
        self._buffer = buffer
        self._received = received
        self._on_record = on_record
        self._limits = limits
        self._fetcher = None if pieces.signer is None else id_from_public_key(pieces.signer)
        # Whether the fetcher has sent a piece list. A fetcher with no free follower slots only names its followers
        # and ends the response, which does not mean that it is gone.
        self._has_heard_fetcher = False
        self._neighbors: set[str] = set()
        self._chosen: set[str] = set()  # the neighbors that were candidates
        self._candidates: list[str] = []
        self._entropy = entropy
        self._own_id = own_id
        self._left: set[str] = set()
        self._new: list[str] = []
        self._idle_since = math.inf  # since when no piece has been available after the fetcher left
        self._list_sender = ""  # the node that first sent a list with the current signer

    def add_sources(self, nodes: Sequence[str]) -> None:
        """Follow the fetcher or the providers, of which the first are preferred."""
        for node in nodes[:MAX_DIRECT_SOURCES]:
            self._follow(node)
        for node in nodes[MAX_DIRECT_SOURCES:]:
            self._add_candidate(node)

    def follow_back(self, node: str) -> None:
        """Follow a node that has started to follow this one. It may have pieces that no other neighbor can get."""
        if len(self._neighbors - self._chosen) < MAX_FOLLOWED_BACK:
            self._follow(node)

    def to_follow(self) -> list[str]:
        """Remove and return the nodes to start following. Call `left` when following one ends."""
        while self._candidates and len(self._chosen) < self._limits.max_neighbors:
            node = self._candidates.pop(int(self._entropy.random() * len(self._candidates)))
            if self._is_new(node):
                self._chosen.add(node)
                self._follow(node)
        new, self._new = self._new, []
        return new

    def left(self, node: str) -> None:
        """Remove a neighbor that is no longer being followed."""
        self.picker.left(node)
        self._neighbors.remove(node)
        self._chosen.discard(node)
        self._left.add(node)

    def receive_announcement(self, node: str, announcement: Announcement) -> None:
        """Process an announcement from a neighbor.

        Raises MalformedData if it is invalid, and PeerError if the neighbor's piece list conflicts with this one.
        """
        if isinstance(announcement, PieceHashes):
            self._extend(node, announcement)
        elif isinstance(announcement, Have):
            self.picker.has(node, unpack(announcement.pieces, MAX_PIECES))
        else:
            for record in [open_record(raw) for raw in announcement.records]:
                self._on_record(record)
                self._add_candidate(record.record.node_id)

    def arrived(self, node: str, piece: int, data: bytes, *, now: float) -> list[PieceRequest]:
        """Verify and store a piece, and return the requests that it has made redundant.

        Raises MalformedData if it does not match the list. Errors from the buffer propagate.
        """
        digest = hashlib.sha256(data).digest()
        if digest != self._list.hashes[piece]:
            raise MalformedData("piece", "hash does not match the piece list")
        if not self.picker.have >> piece & 1:
            self._buffer.write_piece(piece, data, digest)
            self._received(len(data))
        redundant = self.picker.arrived(node, piece, now=now)
        self._publish()
        return redundant

    def requests(self, *, now: float) -> list[PieceRequest]:
        """Return the requests to send now.

        Raises PeerError if no neighbor is left, or if the fetcher is gone and nobody announces another piece in time.
        """
        requests = self.picker.next(now=now)
        is_idle = self._has_heard_fetcher and self._fetcher in self._left and self.picker.is_idle
        self._idle_since = min(self._idle_since, now) if is_idle else math.inf
        if not self._neighbors or now >= self._idle_since + self._limits.last_pieces_timeout:
            raise PeerError("", "no remaining peer is serving pieces")
        return requests

    def next_timer(self, *, now: float) -> float:
        """Return the time at which to call `requests` if nothing else happens, or math.inf."""
        return min(self.picker.next_timer(now=now), self._idle_since + self._limits.last_pieces_timeout)

    def responsible(self) -> str:
        """Return the node to blame if the complete zip fails verification.

        That is the list's signer, unless this node never dealt with it. Anyone can generate a key, so in that case it
        is the node that sent the list.
        """
        assert self._list.signer is not None
        signer = id_from_public_key(self._list.signer)
        return signer if signer in self._left or signer in self._neighbors else self._list_sender

    def _is_new(self, node: str) -> bool:
        return node not in self._neighbors and node not in self._left and node != self._own_id

    def _add_candidate(self, node: str) -> None:
        if self._is_new(node) and node not in self._candidates:
            self._candidates = [*self._candidates, node][-MAX_CANDIDATES:]

    def _follow(self, node: str) -> None:
        if self._is_new(node):
            self._neighbors.add(node)
            self._new.append(node)

    def _extend(self, node: str, part: PieceHashes) -> None:
        before, signer = len(self._list.hashes), self._list.signer
        # A peer that already has the whole zip responds with a list of its own, which is no reason to ban it.
        is_own_list = self._fetcher not in (None, node) and id_from_public_key(part.signer) == node
        if is_own_list or not self._list.extend(part):
            raise PeerError(node, "sent a conflicting piece list")
        self._has_heard_fetcher |= node == self._fetcher
        if self._list.signer != signer:
            self._list_sender = node
        known = len(self._list.hashes)
        stored = self._buffer.find(self._list.hashes, before, known)
        self.picker.known = known
        self.picker.have |= stored
        self.picker.is_list_complete = self._list.is_complete
        if stored:
            self._received(stored.bit_count() * PIECE_SIZE)
        self._publish()

    def _publish(self) -> None:
        self.offer.have = self.picker.have & first_bits(self.picker.known)
