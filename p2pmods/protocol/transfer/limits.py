"""The limits and timeouts for downloading from and uploading to peers. Times are in seconds.

`download.py` explains pieces and followers, and `directory/home.py` explains homes.
"""

from __future__ import annotations

from dataclasses import dataclass

from p2pmods.go.gomod.zipdirectory import MAX_ZIP


@dataclass(frozen=True, slots=True, kw_only=True)
class DownloadLimits:
    """Limits on downloads from peers. The rule for slow peers is separate: see `protocol/directory/slow_peer.py`."""

    request_timeout: float = 900.0  # for any request for a file, pieces or announcements: 500 MiB at 5 Mbit/s
    # Bytes in a file of unknown length; the most that a malicious peer can make this node write.
    max_size: int = MAX_ZIP
    max_providers: int = 4  # providers that are tried, in turn, for a whole file
    # Peers that a node chooses to follow for one zip, besides its sources. It also follows its own followers, so it
    # has twice as many on average. That must stay well below `max_followers`, or a newcomer finds nobody with room.
    max_neighbors: int = 6
    # How long to wait for neighbors to announce the last pieces that they got from a fetcher that has left. This
    # delays the switch to a new fetcher.
    last_pieces_timeout: float = 1.0
    max_busy_tries: int = 10  # attempts with a peer that refuses as BUSY
    busy_retry_delay: float = 0.3  # between those attempts; a busy peer wastes up to the product of the two
    # How long to wait for the start of a file that is requested by hash, which the peer may first have to hash or
    # download.
    by_hash_timeout: float = 60.0
    max_relays: int = 3  # directors that are asked to get such a file from nodes that this one cannot reach
    # For a peer to report which files it has. An unresponsive teammate delays `p2pmods check` by this much.
    inventory_timeout: float = 5.0
    # For metadata, which a home may have to download. A home that promises it and then stalls costs this much.
    metadata_timeout: float = 5.0
    # Upper bound on `metadata_timeout` while other homes are slow too, as on a busy uplink.
    max_metadata_timeout: float = 20.0
    provider_metadata_timeout: float = 3.0  # for a provider to start responding when this node's upstream has failed
    all_homes_metadata_timeout: float = 8.0  # for all homes together, after the providers have been tried


@dataclass(frozen=True, slots=True, kw_only=True)
class UploadLimits:
    """Limits on uploads to peers.

    Most come in pairs, one for all peers together and one per peer. Their ratio is the number of peers that it takes
    to shut out all others.
    """

    max_files: int = 32  # whole files in flight, each with a file descriptor; more are refused as BUSY
    max_files_per_peer: int = 16  # a peer may read them slowly; the `go` command requests ten at once
    # Requests for pieces that are served at once. There are few, so that each piece completes and can be passed on
    # soon.
    max_piece_requests: int = 4
    max_piece_requests_per_peer: int = 2
    # Requests for pieces that wait for a slot. The last one waits `max_waiting / max_piece_requests` turns.
    max_waiting: int = 128
    max_waiting_per_peer: int = 12
    max_relayed: int = 8  # zips that are being relayed, each of which crosses this node's connection twice
    max_relayed_per_peer: int = 2
    # The same limits between a hub and its isolated clients, where one link carries all zips of a build.
    max_hub_files: int = 1024
    max_hub_files_per_peer: int = 96
    max_hub_relayed: int = 256
    max_hub_relayed_per_peer: int = 64
    max_followers: int = 24  # per zip, each told of every piece; further nodes are only referred to these
    send_timeout: float = 20.0  # for one request for pieces: enough for the largest at 64 KiB/s
    relay_timeout: float = 900.0  # for relaying one zip
    metadata_fetch_timeout: float = 20.0  # for downloading metadata on behalf of a peer
