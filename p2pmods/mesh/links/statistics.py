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
    Only tests read `is_dialer`, `received` and `requests_handled`.
    """

    node_id: str
    host: str
    is_dialer: bool  # whether this node dialed
    round_trip: float | None
    received: int  # bytes on the wire
    requests_handled: int  # requests and notices received from the peer

    @classmethod
    def from_link(cls, link: Link) -> PeerStatistics:
        return cls(
            node_id=link.peer,
            host=link.host,
            is_dialer=link.is_dialer,
            round_trip=link.mux.round_trip,
            received=link.socket.received,
            requests_handled=link.requests_handled,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class LinksStatistics:
    """A snapshot of the link pool.

    `links`, `half_open`, `reserved_bytes` and `peers` are current values. The other fields count since the start.
    The node reads only `peers`. Tests use the other fields to observe the pool's limits.
    """

    links: int
    half_open: int  # accepted, but not authenticated yet
    dialed: int
    accepted: int
    rejected: int  # inbound connections closed because of a connection limit
    failed: int  # links that ended before they were ready
    reserved_bytes: int  # the part of the memory budget that response bodies use or have been promised
    peers: tuple[PeerStatistics, ...]
