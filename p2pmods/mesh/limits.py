"""The limits and timeouts of a mesh's components. Times are in seconds. Tests override them with smaller values."""

from __future__ import annotations

from dataclasses import dataclass, field

from p2pmods.mesh.links.limits import LinkLimits
from p2pmods.protocol.directory.limits import DirectoryLimits, SeedLimits
from p2pmods.protocol.directory.slow_peer import SlowPeerLimits
from p2pmods.protocol.membership.director_seats import Seats
from p2pmods.protocol.transfer.limits import DownloadLimits, UploadLimits


@dataclass(frozen=True, slots=True, kw_only=True)
class DiscoveryLimits:
    """Limits for mDNS, whose traffic anyone on the network can send."""

    announcements_per_second: float = 50.0  # announcements processed; bounds the work that a flood can cause
    announcements_burst: float = 300.0  # enough for a LAN full of nodes that start together
    max_queries: int = 16  # address queries in flight
    recheck_interval: float = 30.0  # between passes over cached announcements, to retry those that were dropped
    max_rechecks: int = 32  # announcements that each of those passes repeats
    retry_delay: float = 60.0  # before mDNS is tried again after a failure; a network change ends the wait


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberLimits:
    """Limits on the work that other members can make this node do."""

    dials_per_second: float = 16.0  # dial-backs for all peers together, because anyone can create more node IDs
    dials_burst: float = 128.0
    dials_per_second_per_peer: float = 2.0  # It takes eight peers at this rate to use up `dials_per_second`.
    dials_burst_per_peer: float = 64.0  # enough for a leaf that connects to a LAN full of nodes
    max_active_secrets: int = 4  # secrets of one team in use at once during rotations; each has its own mesh


@dataclass(frozen=True, slots=True, kw_only=True)
class SwarmLimits:
    """Timeouts for restarting, stopping and replacing a node's meshes."""

    restart_delay: float = 5.0  # before the first attempt to restart a failed mesh; doubles after each failure
    max_restart_delay: float = 300.0  # upper bound of the restart delay, during which the node has no peers
    leave_timeout: float = 0.2  # to release leases at shutdown; otherwise, peers wait for them to expire
    # for uploads in flight when the node stops; delays shutdown by at most this much
    upload_drain_timeout: float = 2.0
    rotation_timeout: float = 5.0  # to reach the members under a new secret before the old one is retired
    rotation_drain_timeout: float = 60.0  # to finish the requests in flight under the old secret
    private_poll_interval: float = 10.0  # A module that becomes private may still be advertised for this long.


@dataclass(frozen=True, slots=True, kw_only=True)
class MeshLimits:
    """The limits of all components of a mesh."""

    swarms: SwarmLimits = field(default_factory=SwarmLimits)
    discovery: DiscoveryLimits = field(default_factory=DiscoveryLimits)
    # limits on the number of directors
    seats: Seats = field(default_factory=Seats)
    members: MemberLimits = field(default_factory=MemberLimits)
    directory: DirectoryLimits = field(default_factory=DirectoryLimits)
    seeds: SeedLimits = field(default_factory=SeedLimits)
    links: LinkLimits = field(default_factory=LinkLimits)
    upload: UploadLimits = field(default_factory=UploadLimits)
    download: DownloadLimits = field(default_factory=DownloadLimits)
    slow_peer: SlowPeerLimits = field(default_factory=SlowPeerLimits)
