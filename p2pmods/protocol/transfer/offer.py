"""What one node tells its followers of one object: the piece list, the pieces that each may ask for, and each other.

A machine without I/O. Followers are named by node id.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.transfer.bitfield import first_bits, pack, span, unpack
from p2pmods.protocol.transfer.messages import MAX_OTHERS, MAX_PIECES, SHA256_SIZE, Have, Others

if TYPE_CHECKING:
    from collections.abc import Container

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.protocol.transfer.distribution import PieceDistribution
    from p2pmods.protocol.transfer.messages import Follow, GetPieces, PieceNews
    from p2pmods.protocol.transfer.piece_list import PieceList

TOGETHER: Final = 0.02  # seconds for which a driver collects news


@dataclass(slots=True)
class _Follower:
    """Its signed record, and what it has been told and sent."""

    record: bytes
    known: int  # hashes of the list
    is_list_complete: bool = False
    have: int = 0
    others: set[str] = field(default_factory=set)
    given: int = 0  # bytes


class PieceOffer:
    """`pieces` is the piece list, signed with `signing_key` if this node makes it; `have` are the pieces here.

    `distribution` decides which pieces each follower sees while the object arrives from upstream; without it all see
    everything. It is to be told what each follower `holds`.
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

    def grew(self, *, now: float) -> None:
        """The list has grown, and all its pieces are here."""
        known = len(self.pieces.hashes)
        self.have = first_bits(known)
        if self.distribution is not None:
            self.distribution.grew(known, now=now)

    def follow(self, node: str, asked: Follow, most: int, *, now: float) -> bool:
        """False if it follows already, or `most` do: then it is only told of the `others`."""
        if len(self._followers) >= most or node in self._followers:
            return False
        self._followers[node] = _Follower(asked.record, asked.known)
        if self.distribution is not None:
            self.distribution.joined(node, now=now)
        return True

    def unfollow(self, node: str, *, now: float) -> int:
        """Returns the bytes that were sent to `node` while it followed."""
        if self.distribution is not None:
            self.distribution.left(node, now=now)
        return self._followers.pop(node).given

    def others(self, node: str) -> list[PieceNews]:
        """The news for a node that may not follow."""
        return self._naming(self._latest(node, ()))

    def news(self, node: str, *, is_open: bool = True, now: float) -> list[PieceNews]:
        """What this follower is to be told now; ask until there is nothing. Of the object only if it `is_open`."""
        follower = self._followers[node]
        news: list[PieceNews] = []
        if (
            is_open
            and not follower.is_list_complete
            and (part := self.pieces.part(follower.known, self._signing_key))
        ):
            follower.known = part.start + len(part.hashes) // SHA256_SIZE
            follower.is_list_complete = part.length is not None
            news.append(part)
        if is_open and (new := self._shown_to(node, now) & ~follower.have):
            follower.have |= new
            news.append(Have(pack(new, new.bit_length())))
        others = self._latest(node, follower.others)
        follower.others.update(others)
        return news + self._naming(others)

    def has_shown(self, node: str, wanted: GetPieces, *, now: float) -> bool:
        """Whether `node` follows and may know of all these pieces."""
        pieces = span(wanted.first, wanted.count)
        return node in self._followers and self._shown_to(node, now) & pieces == pieces

    def sent(self, node: str, piece: int, size: int, *, now: float) -> None:
        """A piece of `size` bytes was sent to `node`, which may have stopped following meanwhile."""
        if node in self._followers:
            self._followers[node].given += size
        if self.distribution is not None:
            self.distribution.sent(node, piece, now=now)

    def holds(self, node: str, news: PieceNews, *, now: float) -> None:
        """The news of a follower that this node follows back. Raises MalformedData."""
        if self.distribution is not None and isinstance(news, Have):
            self.distribution.holds(node, unpack(news.pieces, MAX_PIECES), now=now)

    def next_timer(self) -> float:
        """When there may be `news` though nothing has happened; math.inf for never."""
        return math.inf if self.distribution is None else self.distribution.next_timer()

    def _shown_to(self, node: str, now: float) -> int:
        if self.distribution is None:
            return self.have
        self.distribution.advance(now=now)
        return self.have & self.distribution.shown_to(node)

    def _latest(self, node: str, told: Container[str]) -> list[str]:
        return [other for other in self._followers if other != node and other not in told][-MAX_OTHERS:]

    def _naming(self, nodes: list[str]) -> list[PieceNews]:
        return [Others(tuple([self._followers[node].record for node in nodes]))] if nodes else []
