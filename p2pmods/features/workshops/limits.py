"""The limits of `p2pmods share`."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ShareLimits:
    """What guests may download, and how much the node remembers about them. Times are in seconds."""

    # How long `p2pmods share` waits for a tree head with all signatures before it starts to listen.
    share_tree_head_timeout: float = 5.0
    # The share's port is closed after this long without a keepalive. `p2pmods share` sends one every second.
    share_keepalive_timeout: float = 20.0
    share_check_interval: float = 2.0  # between a share's checks of its addresses, its uplink and its misses
    share_silence_timeout: float = 10.0  # without a byte from the upstream, after which guests get only cached files
    share_peer_timeout: float = 5.0  # for peers to send a version list, a checksum record or a tile
    max_guest_bytes: int = 4 << 30  # downloaded for guests during one share
    max_guest_requests: int = 500_000  # sent to the upstream or to peers for guests during one share
    max_share_guests: int = 500  # guest addresses that are remembered
    max_modules_per_guest: int = 1000  # module names that are remembered for each guest
