"""A cluster of nodes that want the same modules, running the directory's state machines on the virtual network."""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Final, cast

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.messages import HAS_SUMDB, PROXY, UPLOADS, Capabilities
from p2pmods.protocol.directory.slow_peer import SlowPeerLimits
from p2pmods.protocol.identity.key import node_id, public_bytes
from p2pmods.protocol.identity.records import DIRECTOR, Endpoint, NodeRecord, sign_record
from simulations.virtual.bandwidth import Channel
from simulations.virtual.conditions import LAN
from simulations.virtual.directory_node import ClusterMember, DirectoryNode
from simulations.virtual.network import Network

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from simulations.virtual.conditions import Conditions
    from simulations.virtual.directory_node import SimulatedDownload

CAN_VERIFY: Final = Capabilities(PROXY, HAS_SUMDB | UPLOADS, 10)
CANNOT_VERIFY: Final = Capabilities(PROXY, UPLOADS, 10)  # A node with GOSUMDB=off.
MODULE: Final = "example.com/m@v1.0.0"


def member(number: int) -> ClusterMember:
    """Return the member with this number. Its key is derived from the number."""
    key = Ed25519PrivateKey.from_private_bytes(hashlib.sha256(b"member %d" % number).digest())
    endpoint = Endpoint(f"10.9.{number >> 8 & 255}.{number & 255}", 7000)
    record = NodeRecord(public_bytes(key), bytes(8), 0, (endpoint,), DIRECTOR)
    return ClusterMember(key, node_id(key), sign_record(record, key).raw, CAN_VERIFY)


class DirectoryCluster:
    """A cluster of `nodes` members.

    The first `directors` of them (by default up to 64) are directors, and all nodes know them.
    """

    def __init__(
        self,
        nodes: int,
        *,
        seed: int = 1,
        directors: int | None = None,
        conditions: Conditions = LAN,
        slow_peer_limits: SlowPeerLimits | None = None,
        limits: DirectoryLimits | None = None,
    ) -> None:
        self.limits = limits or DirectoryLimits()
        self.slow_peer_limits = slow_peer_limits or SlowPeerLimits()
        self.network = Network(seed, conditions)
        self.members = [member(number) for number in range(nodes)]
        self._by_id = {entry.id: entry for entry in self.members}
        self.directors = frozenset(m.id for m in self.members[: min(nodes, 64) if directors is None else directors])
        # The directors that a node knows, if they differ from `directors`.
        self.views: dict[str, frozenset[str]] = {}
        self.cold = False  # Whether a starting node expects peers, and so delays its first downloads to find them.
        self.size = 4 << 20  # Bytes of every zip.
        self.first_byte = 0.3  # Seconds until the upstream sends its first byte.
        self.upstream_duration = 4.0  # Seconds for a whole download, unless a channel is slower.
        self.uplink = Channel()  # The shared channel to the upstream.
        self.lan = Channel()  # The shared channel between the nodes, as on Wi-Fi.
        self.silent_until = 0.0  # The upstream sends nothing before this time.
        self.refuses_until = 0.0  # The upstream responds with 429 before this time.
        self.only_whole = False  # Whether a fetcher shares nothing until it has the whole zip, as with credentials.
        self.link_breaks_after = 0.3  # Seconds until a node notices that its peer was killed.
        self.detection_delay = 3.0  # Seconds until the membership detects a death.
        self.detection_jitter = 0.0  # Maximum extra seconds before some nodes notice it.
        self.lost_copies = 0  # Upstream downloads that were started by killed nodes.
        self.lost_sent = 0.0  # What the upstream sent for those downloads, in zips.
        for entry in self.members:
            self.network.add(entry.id, self._starter(entry))

    def __getitem__(self, number: int | str) -> DirectoryNode:
        """Return the running node with this number or ID."""
        name = self.members[number].id if isinstance(number, int) else number
        program = self.network.nodes[name].program
        assert isinstance(program, DirectoryNode)
        return program

    def member(self, name: str) -> ClusterMember:
        """Return the member with this ID."""
        return self._by_id[name]

    def key_of(self, module: str) -> bytes:
        """Return the directory key of a path@version. Raises MalformedData for anything else."""
        if "@" not in module:
            raise MalformedData("module", "no version")
        return hashlib.sha256(module.encode()).digest()[:16]

    def seen_by(self, node: str) -> frozenset[str]:
        """Return the directors that `node` knows."""
        return self.views.get(node, self.directors)

    def random_id(self) -> str:
        """Return the ID of a random member."""
        return self.members[self.network.rng.randrange(len(self.members))].id

    def homes(self, module: str = MODULE) -> tuple[str, ...]:
        """Return the homes of a module, in the view that all nodes share."""
        return self[self.up()[0]].rendezvous.homes(self.key_of(module))

    def is_up(self, name: str) -> bool:
        """Return whether the node is running."""
        return self.network.nodes[name].is_up

    def up(self) -> list[str]:
        """Return the IDs of the running nodes."""
        return [m.id for m in self.members if self.network.nodes[m.id].is_up]

    # Events.

    def want(self, nodes: Iterable[int | str], module: str = MODULE) -> None:
        """Make each of `nodes` claim the module now."""
        for number in nodes:
            name = self.members[number].id if isinstance(number, int) else number
            self._want(name, module)

    def send(self, sender: str, receiver: str, message: object) -> None:
        """Make `sender` send a forged claim or notice."""
        self.network.touch(sender, lambda _, now: self[sender].send(receiver, message, now=now))

    def kill(self, name: str) -> None:
        """Kill a node. The other nodes' membership detects it a little later."""
        for download in self[name].downloads.values():
            self[name].end_upstream(download, self.network.clock(name))
            self.lost_copies += download.copies
            self.lost_sent += download.sent
        self.network.crash(name)
        self.directors -= {name}
        for other in self.up():
            self._later(self.detection_delay, lambda other=other: self._publish_view(other))  # type: ignore[misc]
            self._later(self.link_breaks_after, lambda other=other: self._break_link(other, name))  # type: ignore[misc]

    def stop(self, name: str) -> None:
        """Shut a node down gracefully: it releases its leases and leaves."""
        self.network.touch(name, lambda _, now: self[name].leave(now=now))
        self.kill(name)

    def partition(self, *groups: set[str]) -> None:
        """Separate the groups. After a while, each node's membership contains only its own group."""
        self.network.partition(*groups)
        for group in groups:
            self.views.update(dict.fromkeys(group, self.directors & group))
        self.network.at(self.network.now + self.detection_delay, self.publish_views)

    def heal(self) -> None:
        """End the partition. After a while, the membership contains all nodes again."""
        self.network.heal()
        self.views.clear()
        self.network.at(self.network.now + self.detection_delay, self.publish_views)

    def publish_views(self) -> None:
        """Give every node the current view of the directors."""
        for name in self.up():
            self._publish_view(name)

    # Results.

    def downloads(self, module: str = MODULE) -> dict[str, SimulatedDownload]:
        """Return the download of a module on each running node that has requested it."""
        key = self.key_of(module)
        return {name: self[name].downloads[key] for name in self.up() if key in self[name].downloads}

    def fetchers(self, module: str = MODULE) -> list[str]:
        """Return the nodes that are now fetching the module under a lease."""
        key = self.key_of(module)
        return [name for name in self.up() if key in self[name].fetching]

    def copies(self) -> int:
        """Return the number of upstream downloads that all nodes have started."""
        alive = sum(d.copies for name in self.up() for d in self[name].downloads.values())
        return alive + self.lost_copies

    def sent(self) -> float:
        """Return what the upstream sent for finished downloads, in zips, including aborted ones."""
        return self.lost_sent + sum(d.sent for name in self.up() for d in self[name].downloads.values())

    def run_until_all_have_it(self, module: str = MODULE, *, within: float = 60.0) -> float | None:
        """Run until every claimant has the zip. Return the seconds that it took, or None on timeout."""
        key = self.key_of(module)

        def all_have_it() -> bool:
            for node in self.network.nodes.values():
                downloads = cast("DirectoryNode", node.program).downloads if node.is_up else {}
                if key in downloads and downloads[key].got < self.size:
                    return False
            return True

        return self.network.run_until(all_have_it, within=within)

    def _later(self, seconds: float, action: Callable[[], None]) -> None:
        self.network.at(self.network.now + seconds + self.network.rng.uniform(0, self.detection_jitter), action)

    def _publish_view(self, name: str) -> None:
        self.network.touch(name, lambda _, now: self[name].see(self.seen_by(name), now=now))

    def _break_link(self, name: str, gone: str) -> None:
        self.network.touch(name, lambda _, now: self[name].link_broke(gone, now=now))

    def _want(self, name: str, module: str) -> None:
        self.network.touch(name, lambda _, now: self[name].want(module, now=now))

    def _starter(self, entry: ClusterMember) -> Callable[..., DirectoryNode]:
        return lambda now, rng: DirectoryNode(self, entry, now, rng)
