"""The uploading side of piece transfer: what a node announces to its followers about one zip.

A follower is a node that has subscribed with Follow (see `download.py`). It learns the piece list, the pieces that it
may request, and who the other followers are.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.transfer.bitfield import first_bits, pack, span, unpack
from p2pmods.protocol.transfer.messages import MAX_OTHER_FOLLOWERS, MAX_PIECES, SHA256_SIZE, Have, OtherFollowers

if TYPE_CHECKING:
    from collections.abc import Container

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.protocol.transfer.messages import Announcement, Follow, GetPieces
    from p2pmods.protocol.transfer.piece_list import PieceList
    from p2pmods.protocol.transfer.super_seeding import PieceDistribution

ANNOUNCE_DELAY: Final = 0.02  # seconds for which a driver collects announcements before it sends them
# Replaces ANNOUNCE_DELAY between downloaders until the piece list is complete. They are waiting for the upstream
# anyway, and the number of their announcements grows with the square of their number.
EARLY_ANNOUNCE_DELAY: Final = 0.25


@dataclass(slots=True)
class _Follower:
    """A follower's signed record, and what has been announced and sent to it."""

    record: bytes
    known: int  # number of hashes of the list that it has
    is_list_complete: bool = False
    have: int = 0  # pieces that have been announced to it
    others: set[str] = field(default_factory=set)  # followers that have been announced to it
    uploaded: int = 0  # bytes uploaded to it


class PieceOffer:
    """The followers of one zip, by node ID, and the announcements that each is due.

    `pieces` is the piece list, which is signed with `signing_key` if this node creates it. `have` is the set of
    pieces that this node has.

    While the zip is arriving from the upstream, `distribution` decides which pieces each follower is told about, and
    must be kept informed through `follower_announced`. Without a distribution, every follower is told about every
    piece.
    """

    def __init__(
        self,
        pieces: PieceList,
        signing_key: Ed25519PrivateKey | None = None,
        distribution: PieceDistribution | None = None,
    ) -> None:
        self.pieces = pieces
        self.have = 0
        self.distribution = distribution
        self._signing_key = signing_key
        self._followers: dict[str, _Follower] = {}

    @property
    def is_followed(self) -> bool:
        return bool(self._followers)

    @property
    def is_early(self) -> bool:
        """Whether EARLY_ANNOUNCE_DELAY applies."""
        return self._signing_key is None and not self.pieces.is_complete

    def has_follower(self, node: str) -> bool:
        return node in self._followers

    def grew(self, *, now: float) -> None:
        """Record that the piece list has grown, and that this node has all of its pieces."""
        known = len(self.pieces.hashes)
        self.have = first_bits(known)
        if self.distribution is not None:
            self.distribution.grew(known, is_complete=self.pieces.is_complete, now=now)

    def follow(self, node: str, request: Follow, max_followers: int, *, now: float) -> bool:
        """Add a follower. Return False if it already follows, or if there are already `max_followers`.

        A rejected node is only sent the `referrals`.
        """
        if len(self._followers) >= max_followers or self.has_follower(node):
            return False
        self._followers[node] = _Follower(request.record, request.known)
        if self.distribution is not None:
            self.distribution.joined(node, now=now)
        return True

    def unfollow(self, node: str, *, now: float) -> int:
        """Remove a follower, and return the number of bytes that were sent to it."""
        if self.distribution is not None:
            self.distribution.left(node, now=now)
        return self._followers.pop(node).uploaded

    def referrals(self, node: str) -> list[Announcement]:
        """Return the announcement that refers a rejected node to the existing followers."""
        return self._announce_followers(self._newest_followers(node, ()))

    def announcements(self, node: str, *, is_open: bool = True, now: float) -> list[Announcement]:
        """Return the next announcements for a follower. Call this until it returns an empty list.

        If `is_open` is False, only the other followers are announced, not the piece list or the pieces.
        """
        follower = self._followers[node]
        announcements: list[Announcement] = []
        if (
            is_open
            and not follower.is_list_complete
            and (part := self.pieces.part(follower.known, self._signing_key))
        ):
            follower.known = part.start + len(part.hashes) // SHA256_SIZE
            follower.is_list_complete = part.length is not None
            announcements.append(part)
        if is_open and (new := self._shown_to(node, now) & ~follower.have):
            follower.have |= new
            announcements.append(Have(pack(new, new.bit_length())))
        others = self._newest_followers(node, follower.others)
        follower.others.update(others)
        return announcements + self._announce_followers(others)

    def has_shown(self, node: str, wanted: GetPieces, *, now: float) -> bool:
        """Return whether `node` is a follower and may be told about all of the requested pieces."""
        pieces = span(wanted.first, wanted.count)
        return self.has_follower(node) and self._shown_to(node, now) & pieces == pieces

    def sent(self, node: str, piece: int, size: int, *, now: float) -> None:
        """Record that a piece of `size` bytes was sent to `node`, which may have stopped following since."""
        if self.has_follower(node):
            self._followers[node].uploaded += size
        if self.distribution is not None:
            self.distribution.sent(node, piece, now=now)

    def follower_announced(self, node: str, announcement: Announcement, *, now: float) -> None:
        """Process an announcement from a follower that this node follows back. Raises MalformedData."""
        if self.distribution is not None and isinstance(announcement, Have):
            self.distribution.has(node, unpack(announcement.pieces, MAX_PIECES), now=now)

    def next_timer(self) -> float:
        """Return the time at which new `announcements` may be due even if nothing happens, or math.inf."""
        return math.inf if self.distribution is None else self.distribution.next_timer()

    def _shown_to(self, node: str, now: float) -> int:
        if self.distribution is None:
            return self.have
        self.distribution.advance(now=now)
        return self.have & self.distribution.shown_to(node)

    def _newest_followers(self, node: str, announced: Container[str]) -> list[str]:
        return [other for other in self._followers if other != node and other not in announced][-MAX_OTHER_FOLLOWERS:]

    def _announce_followers(self, nodes: list[str]) -> list[Announcement]:
        return [OtherFollowers(tuple([self._followers[node].record for node in nodes]))] if nodes else []
