"""The limits and timeouts for downloading from and uploading to peers. Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass

from p2pmods.gomod.zipdirectory import MAX_ZIP


@dataclass(frozen=True, slots=True, kw_only=True)
class ReceivingLimits:
    """Limits on downloads from peers. The rule for slow peers is separate: see `protocol/directory/slow_peer.py`."""

    request: float = 900.0  # for any request for a file, pieces or announcements: 500 MiB at 5 Mbit/s
    size: int = MAX_ZIP  # bytes in a file of unknown length; the most that a malicious peer can make this node write
    holders: int = 4  # providers that are tried, in turn, for a whole file
    neighbours: int = 14  # peers that are followed for one zip, each with an open request
    # How long neighbors get to announce the last pieces that a departed fetcher sent them. A takeover is delayed by
    # this much.
    last_pieces: float = 1.0
    busy_tries: int = 10  # attempts with a peer that refuses as BUSY
    busy_pause: float = 0.3  # between those attempts; such a peer costs the product of the two
    # For the start of a file that is requested by hash, which the peer may have to hash or download first. This cost
    # is paid once.
    finding: float = 60.0
    relays: int = 3  # directors that are asked to get such a file from nodes that this one cannot reach
    # For a peer to report which files it has. An unresponsive teammate delays `p2pmods check` by this much.
    listing: float = 5.0
    # For metadata, which a home may have to download. A home that promises it and then stalls costs this much.
    small: float = 5.0
    small_at_most: float = 20.0  # upper bound on that timeout while other homes are slow too, as on a busy uplink
    small_held: float = 3.0  # for a provider to start responding when this node's upstream has failed
    small_of_homes: float = 8.0  # for all homes together, after the providers have been tried


@dataclass(frozen=True, slots=True, kw_only=True)
class GivingLimits:
    """Limits on uploads to peers.

    Most come in pairs, one for all peers together and one per peer. Their ratio is the number of peers that it takes
    to shut out all others.
    """

    files: int = 32  # whole files in flight, each with a file descriptor; more are refused as BUSY
    files_of_peer: int = 16  # a peer may read them slowly; the `go` command requests ten at once
    # Requests for pieces that are served at once. There are few, so that each piece completes and can be passed on
    # soon.
    pieces: int = 4
    pieces_of_peer: int = 2
    # Requests for pieces that wait for a slot. The last one waits `max_waiting / max_piece_requests` turns.
    waiting: int = 128
    waiting_of_peer: int = 12
    relayed: int = 8  # zips that are being relayed, each of which crosses this node's connection twice
    relayed_of_peer: int = 2
    followers: int = 24  # per zip, each told of every piece; further nodes are only referred to these
    sending: float = 20.0  # for one request for pieces: enough for the largest at 64 KiB/s
    relaying: float = 300.0  # for relaying one zip
    fetching: float = 20.0  # for downloading metadata on behalf of a peer
