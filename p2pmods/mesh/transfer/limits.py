"""How much peers may take of this node at once. Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class GivingLimits:
    """Each for all peers together, and for one: it takes all / one peers to keep the others out."""

    files: int = 32  # whole ones under way, a descriptor each; more are refused as BUSY
    files_of_peer: int = 16  # it may read them slowly; go asks for ten at once
    pieces: int = 4  # requests being answered: few, so that each piece is soon whole and passed on
    pieces_of_peer: int = 2
    waiting: int = 128  # requests for pieces; the last waits for waiting / pieces turns
    waiting_of_peer: int = 12
    relayed: int = 8  # zips on their way through this node, each over its line twice
    relayed_of_peer: int = 2
    followers: int = 24  # of one zip, each told of each piece; any more are only told of the others
    sending: float = 20.0  # for one request for pieces: enough for the largest at the floor of 64 KiB/s
    relaying: float = 300.0  # for one zip
    fetching: float = 20.0  # to fetch small files for a peer
