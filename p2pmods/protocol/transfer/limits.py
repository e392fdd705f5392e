"""How much peers may take of this node at once, and how it takes from them. Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass

from p2pmods.gomod.zipdirectory import MAX_ZIP


@dataclass(frozen=True, slots=True, kw_only=True)
class ReceivingLimits:
    """When a source is too slow is not said here, but in `protocol/directory/slow_peer.py`."""

    request: float = 900.0  # for any request for a file, pieces or news of them: 500 MiB at 5 Mbit/s
    size: int = MAX_ZIP  # bytes of a file of unknown length: what a liar can make this node write
    holders: int = 4  # providers asked for a whole file, in turn
    neighbours: int = 14  # followed for one zip in pieces, a request each
    last_pieces: float = 1.0  # for neighbours to name what a fetcher gave them before it went: a take-over waits so
    busy_tries: int = 10  # of a peer that refuses as BUSY, …
    busy_pause: float = 0.3  # … this far apart: the product is what such a peer costs
    finding: float = 60.0  # to begin a file that is asked for by hash, which it may hash or get first; paid once
    relays: int = 3  # directors that are asked to get such a file from nodes that this one does not reach
    listing: float = 5.0  # to say which files it has: what a silent member costs `check`
    small: float = 5.0  # for small files, which a home may have to fetch: what one costs that promises and is silent
    small_at_most: float = 20.0  # the same while other homes are slow too, as on a busy uplink
    small_held: float = 3.0  # for the first word of a provider, when the own upstream fails
    small_of_homes: float = 8.0  # for all homes together, after the providers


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
    sending: float = 20.0  # for one request for pieces: enough for the largest at 64 KiB/s
    relaying: float = 300.0  # for one zip
    fetching: float = 20.0  # to fetch small files for a peer
