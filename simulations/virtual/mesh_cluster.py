"""A cluster of complete nodes on the virtual network, with their locations and a model of multicast DNS."""

from __future__ import annotations

import hashlib
import math
from collections import defaultdict
from typing import TYPE_CHECKING, Final

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.mesh.limits import MeshLimits
from p2pmods.protocol.directory.rendezvous import homes
from p2pmods.protocol.identity.key import node_id
from p2pmods.protocol.identity.records import MAINS, SEED, WIRED, Endpoint
from p2pmods.protocol.roles.discovery_effort import DiscoveryEffort
from simulations.virtual.bandwidth import Channel
from simulations.virtual.directory_cluster import CAN_VERIFY
from simulations.virtual.invariants import InvariantChecker
from simulations.virtual.mesh_node import MeshNode
from simulations.virtual.network import Network
from simulations.virtual.topology import CABLE
from simulations.virtual.zip_node import Machine
from simulations.virtual.zips import Zips

if TYPE_CHECKING:
    from collections.abc import Iterable

    from simulations.virtual.topology import Location

# Overhead bytes per link message: Ethernet, IP, TCP, TLS, the frame header and half an ACK.
MESSAGE_OVERHEAD: Final = 66 + 22 + 9 + 33
ETHERNET_HEADER: Final = 14
ANNOUNCEMENT_SIZE: Final = 300  # Bytes, also of a response or a goodbye. A new announcement is sent three times.
QUERY_SIZE: Final = 80  # Bytes. A query is sent four times.
ANSWER_DELAY: Final = (0.02, 0.12)  # Seconds. See RFC 6762, section 6.
_NO_MULTICAST: Final = DiscoveryEffort(announces=False, listens=False)


class MeshCluster:
    """Any number of MeshNodes on one virtual network. `size` is the size of every zip, in bytes."""

    def __init__(
        self, seed: int, *, size: int = 512 << 10, is_public: bool = False, limits: MeshLimits | None = None
    ) -> None:
        self.network = Network(seed)
        self.network.between = lambda one, other: self._location(one).conditions_to(self._location(other, one))
        self.mesh_limits = limits or MeshLimits()
        self.limits, self.slow_peer_limits = self.mesh_limits.directory, self.mesh_limits.slow_peer
        self.is_public = is_public
        self.machines: dict[str, Machine] = {}
        self.at_endpoint: dict[tuple[str, int], str] = {}
        self.zips = Zips(size)
        self.key_of = self.zips.key_of
        self.invariants = InvariantChecker(self.network, self.zips, self.mesh_limits)
        self.program = MeshNode
        # See DirectoryCluster for these attributes.
        self.size, self.first_byte, self.upstream_duration, self.link_breaks_after = size, 0.3, 0.4, 7.0
        self.cold, self.only_whole = True, False
        self.silent_until = self.refuses_until = 0.0
        self.uplink = self.lan = Channel()  # Unused, because each location has its own channels.
        self._seed = seed
        self._ids: list[str] = []

    def add(
        self, location: Location, *, peers: Iterable[Endpoint] = (), holds: Iterable[str] = (), is_seed: bool = False
    ) -> Machine:
        """Add a machine that has the modules in `holds`. It is not started."""
        number = len(self.machines) + 1
        key = Ed25519PrivateKey.from_private_bytes(hashlib.sha256(b"%d %d" % (self._seed, number)).digest())
        endpoint = Endpoint(f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}", 7000)
        flags = (WIRED | MAINS) * location.is_wired | SEED * is_seed
        store = dict.fromkeys(map(self.key_of, holds), b"")
        machine = Machine(
            key, node_id(key), b"", CAN_VERIFY, upload=Channel(CABLE), endpoint=endpoint, flags=flags,
            location=location, peers=tuple(peers), store=store,
        )  # fmt: skip
        self.machines[machine.id] = machine
        self._ids.append(machine.id)
        self.at_endpoint[endpoint.host, endpoint.port] = machine.id
        self.network.add(
            machine.id, lambda now, rng: self.program(self, machine, now, rng), (endpoint.host, 7000), at_once=False
        )
        if location.is_isolated:
            self.network.reach.isolate(machine.id)
        return machine

    def member(self, name: str) -> Machine:
        return self.machines[name]

    def node(self, name: str) -> MeshNode:
        program = self.network.nodes[name].program
        assert isinstance(program, MeshNode)
        return program

    def is_up(self, name: str) -> bool:
        """Return whether the node is running and awake."""
        node = self.network.nodes.get(name)
        return node is not None and node.is_up and node.frozen_until < math.inf

    def up(self) -> list[str]:
        return list(filter(self.is_up, self._ids))

    def seen_by(self, node: str) -> frozenset[str]:
        """Return no directors, because a node starts alone."""
        return frozenset()

    def random_id(self) -> str:
        return self.network.rng.choice(self._ids)

    def groups(self) -> list[list[str]]:
        """Return the running nodes, grouped by which can reach each other."""
        found = defaultdict(list)
        for name in self.up():
            found[self.network.reach.group_of(name)].append(name)
        return list(found.values())

    def sent(self, name: str) -> int:
        """Return the bytes that a machine has sent, excluding zips."""
        traffic = self.network.nodes[name].traffic
        over_links = traffic.link_bytes_out + MESSAGE_OVERHEAD * traffic.link_messages_out
        return over_links + traffic.datagram_bytes_out + ETHERNET_HEADER * traffic.datagrams_out

    def is_advertised(self, name: str) -> bool:
        """Return whether every running, honest home of each of this node's files lists it as a provider."""
        directors = self.node(name).roles.view.directors
        if not (running := [node for node in sorted(directors) if self.is_up(node)]):
            return False
        directors = self.node(running[0]).roles.view.directors
        honest = {node for node in directors if self.is_up(node) and self.machines[node].misbehavior is None}
        return bool(honest) and all(
            any(holder.node == name for holder in self.node(home).providers.table.holders(key, None, now=0))
            for key in self.machines[name].store
            for home in homes(key, directors)
            if home in honest
        )

    # Events.

    def want(self, name: str, module: str) -> None:
        self.network.touch(name, lambda _, now: self.node(name).want(module, now=now))

    def stop(self, name: str) -> None:
        """Shut the node down gracefully."""
        self.network.touch(name, lambda _, now: self.node(name).leave(now=now))
        self.kill(name)

    def kill(self, name: str) -> None:
        self.multicast(self.machines[name], _NO_MULTICAST, _NO_MULTICAST)
        self.network.crash(name)

    def sleep(self, name: str, seconds: float) -> None:
        self.multicast(self.machines[name], _NO_MULTICAST, _NO_MULTICAST)
        self.network.sleep(name, seconds)

    def multicast(self, machine: Machine, before: DiscoveryEffort, effort: DiscoveryEffort) -> None:
        """Simulate a change in a node's multicast DNS activity.

        A new announcement reaches all listeners, and a new query reaches all announcers.
        """
        site, node = machine.location.site, machine.id
        for table, is_active in ((site.announcing, effort.announces), (site.listening, effort.listens)):
            table.pop(node, None)
            if is_active and not machine.location.is_isolated:
                table[node] = None
        if effort.announces != before.announces:
            self._count(node, ANNOUNCEMENT_SIZE * (3 if effort.announces else 1))
            for listener in list(site.listening) if effort.announces else ():
                self._hint(listener, node)
        if effort.listens and not before.listens:
            self._count(node, 4 * QUERY_SIZE)
            for announcer in list(site.announcing):
                if self._hint(node, announcer):
                    self._count(announcer, ANNOUNCEMENT_SIZE)

    def _hint(self, listener: str, announcer: str) -> bool:
        network = self.network
        if listener == announcer or not network.reach.by_datagram(announcer, listener):
            return False

        def arrive() -> None:
            network.touch(listener, lambda _, now: self.node(listener).hint(announcer, now=now))

        network.at(network.now + network.rng.uniform(*ANSWER_DELAY), arrive)
        return True

    def _count(self, name: str, size: int) -> None:
        self.network.nodes[name].traffic.datagram_bytes_out += size

    def _location(self, name: str, fallback: str = "") -> Location:
        """Return the location of the node `name`, or that of `fallback` if `name` is a fabricated node."""
        return self.machines[name if name in self.machines else fallback].location
