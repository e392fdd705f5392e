"""Statistics about a node's links."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from p2pmods.mesh.links.connection import Link


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerStatistics:
    """A snapshot of one link.

    Counts start when it opens. `round_trip` is in seconds, or None until it is measured.
    """

    node_id: str
    host: str
    is_dialler: bool  # whether this node dialed
    round_trip: float | None
    received: int  # bytes on the wire
    answered: int  # requests and notices received from the peer

    @classmethod
    def of(cls, link: Link) -> PeerStatistics:
        return cls(
            node_id=link.peer,
            host=link.host,
            is_dialler=link.is_dialler,
            round_trip=link.mux.round_trip,
            received=link.socket.received,
            answered=link.requests_handled,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class LinksStatistics:
    """A snapshot of the link pool.

    `links`, `half_open`, `reserved_bytes` and `peers` are current values. The other fields count since the start.
    """

    links: int
    half_open: int  # accepted, but not authenticated yet
    dialled: int
    accepted: int
    turned_away: int  # inbound connections closed because of a connection limit
    failed: int  # links that ended before they were ready
    held: int  # the part of the memory budget that response bodies use or have been promised
    peers: tuple[PeerStatistics, ...]
