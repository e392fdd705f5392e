"""The limits of a mesh's parts, as one value. Tests pass smaller ones. Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass, field

from p2pmods.mesh.links.limits import LinkLimits
from p2pmods.protocol.directory.limits import DirectoryLimits, SeedLimits
from p2pmods.protocol.directory.slow_peer import PatienceLimits
from p2pmods.protocol.membership.seats import Seats
from p2pmods.protocol.transfer.limits import GivingLimits, ReceivingLimits


@dataclass(frozen=True, slots=True, kw_only=True)
class DiscoveryLimits:
    """Of multicast DNS, which anybody on the network can speak."""

    looks_per_second: float = 50.0  # at announcements: what a flood of them can make this node do
    looks_burst: float = 300.0  # a room full of nodes that start together
    asking: int = 16  # queries for addresses under way
    second_look: float = 30.0  # between two looks at what was heard before: how long a dropped hint is missed
    second_looks: int = 32  # announcements each time
    try_again: float = 60.0  # without multicast; a change of network ends the wait


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberLimits:
    """What other members can make this node do."""

    dials_per_second: float = 16.0  # on behalf of all peers together, as node ids cost nothing
    dials_burst: float = 128.0
    dials_per_second_of_peer: float = 2.0  # it takes all / one peers to keep the others out
    dials_burst_of_peer: float = 64.0  # a leaf that meets a room
    secrets: int = 4  # of one swarm at a time: each has sockets and tasks of its own


@dataclass(frozen=True, slots=True, kw_only=True)
class SwarmLimits:
    """Of the life of a node's meshes."""

    again_after: float = 5.0  # before the first attempt to restart a failed mesh; the delay doubles …
    max_restart_delay: float = 300.0  # … up to this, and the node has no peers meanwhile
    farewell: float = 0.2  # to give leases back when it ends; else each costs its waiters `grace`
    handover: float = 2.0  # for the uploads under way when the node stops, which takes so much longer
    meeting: float = 5.0  # to meet the members under a new secret, before the old one is given up
    last_uploads: float = 60.0  # to finish what is under way under the old one
    private_look: float = 10.0  # for so long what has become private may still be advertised


@dataclass(frozen=True, slots=True, kw_only=True)
class MeshLimits:
    """A field that ends in `of_peer` is the share of one peer."""

    swarms: SwarmLimits = field(default_factory=SwarmLimits)
    discovery: DiscoveryLimits = field(default_factory=DiscoveryLimits)
    seats: Seats = field(default_factory=Seats)
    members: MemberLimits = field(default_factory=MemberLimits)
    directory: DirectoryLimits = field(default_factory=DirectoryLimits)
    seeds: SeedLimits = field(default_factory=SeedLimits)
    links: LinkLimits = field(default_factory=LinkLimits)
    giving: GivingLimits = field(default_factory=GivingLimits)
    receiving: ReceivingLimits = field(default_factory=ReceivingLimits)
    patience: PatienceLimits = field(default_factory=PatienceLimits)
