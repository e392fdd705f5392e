"""The reports on peers and swarms: `peers`, `offered`, `pause`, `resume` and `swarm`."""

from typing import NotRequired, TypedDict

from p2pmods.base.reports.build_cache import BuildCacheTraffic, PackageCounts
from p2pmods.base.reports.common import TrafficReport
from p2pmods.base.reports.rotation import RosterReport
from p2pmods.base.reports.team import MembershipReport


class PeerSummary(TypedDict):
    """A peer as `status` lists it."""

    node_id: str
    name: NotRequired[str | None]
    version: NotRequired[str | None]
    address: str | None
    state: str  # "alive", "suspect", "leaf" or "linked"; an older node also lists "dead" and "left" peers
    swarm: str
    rtt_ms: float | None  # None without a link
    not_uploading: NotRequired[str | None]  # why a teammate says that it is not uploading

    # Only the lists that cover all swarms have these.
    swarms: NotRequired[list[str]]  # the swarms in which the peer is online
    teammate: NotRequired[bool]  # whether one of those swarms is a team


class PeerReport(PeerSummary):
    """A peer as `peers` lists it, with the traffic since the node started."""

    linked: bool
    given: TrafficReport  # uploaded to the peer
    received: TrafficReport
    giving: str | None  # the module version that was last uploaded
    receiving: str | None  # the module version that was last downloaded


class UnreachedPeer(TypedDict):
    """An entry of the `peers` setting that does not respond."""

    address: str
    reason: str
    code: NotRequired[str]  # a `problems.Code`, or empty


class SeedReport(TypedDict):
    """The progress of a seed."""

    copied: int  # zips, over all runs
    waiting: int  # queued module versions
    problem: str | None  # why the seed is not copying


class MeshReport(TypedDict):
    """The node's mesh in one swarm. If `state` is "off", the optional keys are missing.

    A report's top-level `mesh` and `peers` describe only the first entry of its `swarms`.
    """

    state: str  # "on", "paused" or "off"
    problem: str | None  # why the mesh is off
    cause: NotRequired[str]  # `problem` without its hint
    code: NotRequired[str]  # the `problems.Code` of `problem` or `reluctance`, or empty
    swarm: NotRequired[str]
    database: NotRequired[str]
    role: NotRequired[str]  # "director" (accepts connections and keeps part of the index) or "leaf"
    mdns: NotRequired[bool]
    unreached: NotRequired[list[UnreachedPeer]]
    reluctance: NotRequired[str | None]  # why the node is not uploading although it is not paused
    upload_limit: NotRequired[float | None]  # bytes per second
    offered: NotRequired[int]  # files
    given: NotRequired[TrafficReport]  # uploaded since the node started
    given_now: NotRequired[int]  # uploads in progress
    received: NotRequired[TrafficReport]
    claims: NotRequired[dict[str, int]]  # zips requested from the swarm, by outcome
    crowded: NotRequired[bool]  # present only in a swarm so large that not every reachable node is a director
    seed: NotRequired[SeedReport | None]


class SwarmMember(TypedDict):
    """A connected member of a swarm."""

    node_id: str
    name: str | None
    address: str | None
    not_uploading: NotRequired[str | None]


class SwarmReport(RosterReport):
    """One of the node's swarms."""

    name: str
    members: int  # connected now
    nodes: NotRequired[list[SwarmMember]]
    address: str | None  # this node's address in the swarm; None if it is not connected
    patterns: NotRequired[str]  # the private patterns that the team shares, separated by commas
    team: NotRequired[bool]  # False for the public swarm
    role: NotRequired[str]  # as in `MeshReport`; missing if this node is not connected
    crowded: NotRequired[bool]  # as in `MeshReport`
    unreached: NotRequired[list[UnreachedPeer]]  # includes the addresses in the invite
    membership: NotRequired[MembershipReport]  # only in a team with an administrator


class NearbyReport(TypedDict):
    """The limited membership of the public swarm that `p2pmods nearby` starts."""

    active: bool  # False while it is suspended
    until: float  # the Unix time at which it ends
    interface: str | None  # None while it is suspended
    address: str | None  # the node that the user has named
    peers: int  # connected now


class NearbyResponse(TypedDict):
    """The response to each method of `nearby`."""

    nearby: NearbyReport | None
    permanent: bool  # whether the node is in the public swarm on every network instead


class PeersReport(TypedDict):
    """`peers --json`."""

    mesh: MeshReport
    peers: list[PeerReport]
    swarms: NotRequired[list[SwarmReport]]
    all_peers: NotRequired[list[PeerReport]]  # of all swarms, each machine once
    compiled: NotRequired[BuildCacheTraffic]
    nearby: NotRequired[NearbyReport]  # only until it ends


class PauseReport(TypedDict):
    """`pause --json` and `resume --json`."""

    mesh: MeshReport


class OfferedFile(TypedDict):
    """A file that peers can download from this node."""

    module: str
    version: str
    kind: str
    bytes: int


class PrivateFile(OfferedFile):
    """A file of a private module, which only the members of one team can download."""

    team: str


class OfferedReport(TypedDict):
    """`offered --json`."""

    mesh: MeshReport
    files: list[OfferedFile]  # verified public files, which every swarm can download
    bytes: int  # the total size of `files`
    swarms: NotRequired[list[str]]  # the names of the node's swarms
    private: NotRequired[list[PrivateFile]]
    compiled: NotRequired[PackageCounts | None]  # what teammates can download; None if the build cache is off


class SwarmsReport(TypedDict):
    """`swarm list --json`. The control API adds `patterns`, the private patterns of all swarms."""

    swarms: list[SwarmReport]
    patterns: NotRequired[str]


class InviteReport(TypedDict):
    """The response to `GET swarms/NAME`. An older node responds with a `SwarmsReport` instead."""

    swarm: NotRequired[dict[str, object] | None]  # the swarm as it is saved, with its secret
    problem: str | None  # why the node is not connected to its swarms


class JoinReport(TypedDict):
    """The response to `POST swarms`."""

    addresses: list[str]  # where teammates can reach this node
    problem: str | None  # why the node is not connected to its swarms
    notes: NotRequired[list[str]]  # why some of the team's patterns share nothing
