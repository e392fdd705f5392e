"""`Mesh`, a node's presence in one swarm.

It assembles the mesh's components with `builders.py`, routes events between them and runs them.
"""

from __future__ import annotations

import random
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Protocol

import trio

from p2pmods.base.concurrency.supervision import open_tasks, supervised
from p2pmods.base.errors import MalformedData, PeerError
from p2pmods.base.util.listeners import Listeners
from p2pmods.config.values.values import Address
from p2pmods.mesh.builders import (
    MembershipParts,
    MeshContext,
    MeshInputs,
    MeshStart,
    build_coordinator,
    build_directory,
    build_discovery,
    build_membership,
    build_transfer,
)
from p2pmods.mesh.discovery.bind_peer_port import open_sockets
from p2pmods.mesh.discovery.discovery import as_endpoints
from p2pmods.mesh.discovery.interfaces import read_local_addresses
from p2pmods.mesh.discovery.mdns import Mdns
from p2pmods.mesh.discovery.network_watch import MachineWatch
from p2pmods.mesh.links.pool import LinkRules, Links
from p2pmods.mesh.links.unwelcome import OtherSecret
from p2pmods.mesh.messages import GetRoute, ListClients
from p2pmods.mesh.sumdb_peers import SumdbPeers
from p2pmods.mesh.upload_rate import VPN_RATE, upload_rate
from p2pmods.protocol.identity.key import node_id as id_of_key
from p2pmods.protocol.identity.records import SEED, SignedRecord, open_record
from p2pmods.protocol.membership.actions import Changed, ClonedIdentity, Event, Joined, Suspected
from p2pmods.protocol.membership.table import MemberState
from p2pmods.protocol.transfer.messages import GetUnsigned
from p2pmods.protocol.transfer.survey_messages import Survey
from p2pmods.protocol.transfer.witness_messages import GetWitnesses
from p2pmods.protocol.wire.sumdb_messages import AskRecordByPrefix

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.config import Config
    from p2pmods.config.policy.marks import Marks
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.mesh.discovery.known_peers import KnownPeer
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.mesh.transfer.relay import RelayJob
    from p2pmods.protocol.directory.messages import ActiveDownload, Provider
    from p2pmods.protocol.identity.swarm import Swarm
    from p2pmods.store.store import Store


class RelayDownloads(Protocol):
    """Downloads the files that a mesh relays. See `ZipRelay`."""

    async def download(self, mesh: Mesh, key: FileKey, source: Provider | ActiveDownload, job: RelayJob) -> None: ...

    async def download_by_hash(self, mesh: Mesh, key: FileKey, h1: str) -> None: ...


class Mesh:
    """This node's presence in one swarm: its sockets, links, membership, directory and transfers.

    The constructor binds the peer ports; `run` starts the tasks. A Mesh is not restarted: after an internal error or
    a key change, its owner builds a new one.

    Raises CannotListenForPeers if a port cannot be bound, and OSError if the key cannot be written to a temporary
    file.
    """

    def __init__(
        self,
        swarm: Swarm,
        key: Ed25519PrivateKey,
        store: Store,
        policy: SharingPolicy,
        settings: Config,
        start: MeshStart,
        context: MeshContext,
        relayed: RelayDownloads,
    ) -> None:
        entropy, now = random.SystemRandom(), trio.current_time()
        self.swarm, self.node_id, self.policy, self.context = swarm, id_of_key(key), policy, context
        self._settings, self._store = settings, store
        self.team_id = settings.swarm.team_id  # empty unless the swarm is a team with an administrator
        self.created_at = now  # on trio's clock
        self.key_cloned = trio.Event()  # set when another running node turns out to have the same key
        # Called with the address of a node that would not link to this one, as if the two had different secrets.
        self.on_other_secret: Listeners[[Address]] = Listeners()
        self.confinement = start.confinement
        self.sockets = start.sockets or open_sockets(
            settings.peer_listen, settings.data, start.ports, self.confinement
        )
        self._build(MeshInputs(swarm, key, store, policy, settings, start, context, entropy, now), relayed)
        self.sumdb_peers = SumdbPeers(
            self.links, self.directory.forwarding, self.lookups, self.bans.homes, context.answer_sumdb, policy
        )
        self._publish_addresses(self._read_local_addresses())
        self.sender.rate_limiter.rate = upload_rate(settings.upload_limit, self.local_addresses.kinds)
        self.sender.vpn_rate_limiter.rate = VPN_RATE if settings.upload_limit.is_automatic else None
        self.roles.wake()

    def _build(self, inputs: MeshInputs, relayed: RelayDownloads) -> None:
        """Build the layers from the bottom up, and connect their events to this object's handlers."""
        rules = LinkRules(
            is_welcome=self.policy.access.is_welcome,
            trial=self.policy.access.trial,
            may_send=self.policy.may_send,
            is_tunnel=lambda host: not self.policy.is_public and host in self.local_addresses.vpn_addresses,
            # A cycle: the membership sends its messages over the links.
            may_dial=lambda endpoint: membership.address_check.may_dial(endpoint),
            introduce=lambda node: membership.introductions.ask(node),
            is_probed=lambda node: membership.swim.machine.member_state(node) is MemberState.ALIVE,
            confinement=self.confinement,
        )
        self.links = Links(
            self.swarm,
            inputs.key,
            listeners=self.sockets.tcp,
            addresses=lambda node: membership.records.addresses(node),
            rules=rules,
            directory=self._settings.data / "tmp",
            limits=self.context.limits.links,
            on_linked=self._on_linked,
            on_unlinked=self._on_unlinked,
        )

        membership: MembershipParts = build_membership(
            inputs,
            self.links,
            self.sockets,
            local_addresses=lambda: self.local_addresses,
            connected=self.connected,
            may_see_name=self._may_see_name,
            on_events=self._on_membership_events,
            on_record=self._on_record,
            on_role_change=self._reconcile,
        )
        self.members, self.roles = membership.swim, membership.roles
        self.records = membership.records
        self.bans = membership.bans
        self.isolation = membership.isolation
        self.holders = membership.holders
        self.teammates = membership.teammates
        self._surveys = membership.surveys
        self._address_check, self._identification = membership.address_check, membership.identification

        transfer = build_transfer(
            inputs, self.links, membership, partial(relayed.download, self), partial(relayed.download_by_hash, self)
        )
        self.sender, self.receiver, self.relay = transfer.sender, transfer.receiver, transfer.relay
        self.incoming_files, self.piece_lists = transfer.incoming_files, transfer.piece_lists
        self.by_hash, self.receive_rate = transfer.by_hash, transfer.receive_rate

        self._coordinator = build_coordinator(inputs, self.links, membership, self.receive_rate)
        directory = build_directory(
            inputs,
            self.links,
            membership,
            self._coordinator,
            is_local_or_internal=lambda host: self.local_addresses.is_local_or_internal(host),
            on_notice=self._on_notice,
            on_director_unresponsive=self._on_director_unresponsive,
        )
        self.directory, self.lookups, self.zip_claims = directory.client, directory.lookups, directory.zip_claims
        self.store_advertiser, self.replication = directory.store_advertiser, directory.replication
        self.version_lists, self.manifests = directory.version_lists, directory.manifests

        self._discovery, self._mdns = build_discovery(
            inputs,
            self.links,
            dial=self._dial,
            needs_no_dial=self._coordinator.needs_no_dial,
            on_hint=self._on_mdns_hint,
        )

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until canceled. The task counts as started once requests can be sent, even if no peer is known yet."""
        watch = MachineWatch(on_wake=self._on_resume, on_change=self._on_interfaces_changed)
        async with open_tasks() as self._services, trio.open_nursery() as core:
            for part in (self.directory, self.links, self.members, self.piece_lists, self.relay, self._surveys):
                await core.start(part.run)  # A failure of any of these ends the mesh, and its owner builds a new one.
            self._services.start_soon(supervised, "cache advertisement", self.store_advertiser.run)
            for work in (
                self.roles,
                self.replication,
                self._identification,
                self.holders,
                watch,
            ):
                self._services.start_soon(supervised, type(work).__name__, work.run)
            self._services.start_soon(
                supervised, "peer identification", self._identification.identify_unlinked_members
            )
            self._services.start_soon(supervised, "discovery", lambda: self._discovery.run(self.local_addresses))
            if self._mdns is not None:
                self._services.start_soon(self._mdns.run, self.local_addresses)
            task_status.started()
            with self.policy.network.on_change.subscribed(self._on_uploads_changed):
                self.teammates.publish()
                await trio.sleep_forever()

    def stop_listening(self) -> None:
        """Leave new connections and datagrams to the mesh that has taken over the port. Open links keep working."""
        self.links.stop_listening()
        self.members.stop_listening()

    @property
    def marks(self) -> Marks:
        """The node's marks and rules, which decide whether a version may be used."""
        return self._store.policy

    def unban_all(self) -> None:
        """Lift all bans except those for bad data, and let this home grant leases again. See `PeerBans.unban_all`."""
        self.bans.unban_all()
        self._coordinator.home.forget_failures(now=trio.current_time())

    def _on_uploads_changed(self) -> None:
        """Tell the peers that uploads have started or stopped."""
        self.store_advertiser.refresh()
        self.teammates.publish()

    def rediscover(self) -> None:
        """Dial all known addresses again, without waiting for their backoff."""
        self._discovery.retry_all(self.local_addresses)

    def new_mdns(self, tag: str) -> Mdns:
        """Return an mDNS client for another discovery tag, such as that of a former secret. The caller runs it."""
        return Mdns(self.node_id, tag, self.context.limits.discovery)

    def known_peers(self) -> list[KnownPeer]:
        """Return the members that this node has met and their addresses, newest first."""
        return self._discovery.known_peers()

    def add_addresses(self, addresses: Iterable[Address]) -> None:
        """Keep dialing these addresses, which the team's document lists."""
        self._discovery.add_addresses(addresses)

    def learn_records(self, records: Iterable[bytes]) -> None:
        """Learn the addresses of other nodes from signed records that a peer forwarded. Ignore invalid records."""
        for raw in records:
            with suppress(MalformedData):
                self.records.learn(open_record(raw))

    def connected(self) -> frozenset[str]:
        """Return the peers that every report calls online: the linked nodes, and the directors that are alive."""
        return self.links.linked() | self.roles.machine.live_directors()

    def outdated(self) -> set[str]:
        """Return the linked peers that need an upgrade. A team works without the optional requests."""
        optional = {Survey, GetUnsigned, GetWitnesses, GetRoute, AskRecordByPrefix, ListClients}
        return {node for node in self.links.linked() if self.links.outdated.get(node, set()) - optional}

    def suppliers(self) -> frozenset[str]:
        """Return the online peers, except the teammates that say that they are not uploading."""
        return frozenset(node for node in self.connected() if self.teammates.why_not_uploading(node) is None)

    def spared(self) -> frozenset[str]:
        """Return the `suppliers` that are only a last resort, because their batteries are low."""
        return frozenset(filter(self.teammates.is_spared, self.connected()))

    @property
    def is_cut_off_by_vpn(self) -> bool:
        """Whether the node has links, but all of them run over a VPN that this swarm does not upload over."""
        local_hosts = {self.links.local_host(node) for node in self.links.linked()}
        return bool(local_hosts) and local_hosts <= self.policy.vpn_addresses

    @property
    def has_mdns(self) -> bool:
        """Whether mDNS discovery is enabled."""
        return self._mdns is not None

    @property
    def mdns_problem(self) -> str | None:
        """Why mDNS is not working although it is enabled, or None."""
        return self._mdns.statistics().problem or None if self._mdns is not None else None

    @property
    def unresponsive_count(self) -> int:
        """The number of nodes that announce themselves over mDNS on this network but do not respond."""
        return self._discovery.statistics().unresponsive_count

    @property
    def unreachable_addresses(self) -> tuple[tuple[Address, str], ...]:
        """The configured addresses at which no node responds, each with the reason."""
        return self._discovery.statistics().unreachable

    @property
    def address(self) -> str:
        """The best `host:port` at which peers can reach this node."""
        return str(self.local_addresses.best)

    async def _dial(self, address: Address, expect: str | None) -> str:
        deadline = trio.current_time() + self.links.limits.dial_timeout
        try:
            node = await self.links.dial(address, expect=expect, deadline=deadline)
        except PeerError as error:
            if isinstance(error.reason, OtherSecret):
                self.on_other_secret.notify(address)
            raise
        self.roles.machine.on_connected(node, now=trio.current_time(), always_ask=True)
        self.roles.wake()
        return node

    def _on_linked(self, node: str) -> None:
        """Handle a new link to `node`, whichever side dialed."""
        self.bans.unban(node)
        self.isolation.on_linked(node)
        self._identification.identify_to(node)
        self.teammates.report_to(node)
        self._remember_addresses(node)
        if self._coordinator.on_linked(node, now=trio.current_time()):
            self._services.start_soon(self.sumdb_peers.compare_heads, node, self.context.check_head)
        self.zip_claims.on_linked()
        self.directory.wake()
        self.roles.wake()

    def _on_unlinked(self, node: str) -> None:
        self.teammates.on_unlinked(node)
        self.isolation.on_unlinked(node)
        self._discovery.on_unlinked(node)
        self._coordinator.on_unlinked(node, now=trio.current_time())
        self.directory.wake()
        self.roles.wake()

    def _on_director_unresponsive(self, node: str) -> None:
        self.roles.machine.lost(node, now=trio.current_time())
        self.roles.wake()

    def _on_notice(self, notice: object) -> None:
        if self._coordinator.on_notice(notice, now=trio.current_time()):
            self.roles.wake()

    def _remember_addresses(self, node: str) -> None:
        """Remember the addresses in a node's record that the link to it confirms.

        A record omits VPN addresses, so a teammate is also remembered at an unlisted host, with its listed port.
        """
        host = self.links.host(node)
        if host is None:
            return
        listed = self.records.addresses(node)
        endpoints = self._address_check.confirm(host, listed)
        if listed and not endpoints and not self.policy.is_public:
            endpoints = as_endpoints(Address(host, listed[0].port))
        self._discovery.met(node, endpoints)

    def _publish_addresses(self, flags: int) -> None:
        avoids_vpns = self.policy.is_public and self._settings.upload_limit.is_automatic
        self.policy.vpn_addresses = self.local_addresses.vpn_addresses if avoids_vpns else frozenset()
        flags |= SEED * self._settings.seed | self.teammates.own_flags
        self._coordinator.on_network_changed(self.local_addresses.endpoints, flags, now=trio.current_time())
        self.teammates.publish()  # A link can be older than the discovery of the tunnel that it uses.

    def _read_local_addresses(self) -> int:
        """Update `local_addresses` from this machine's interfaces, and return the flags for the node's record."""
        index = None if self.confinement is None else self.confinement.index
        self.local_addresses, flags = read_local_addresses(self._settings.peer_listen, self.sockets.port, index)
        return flags

    def is_on_local_subnet(self, node: str) -> bool:
        """Return whether the node's record has an address in one of this machine's subnets."""
        return any(
            self.local_addresses.is_on_local_subnet(endpoint.host) for endpoint in self.records.addresses(node)
        )

    def is_team_or_lan_peer(self, node: str) -> bool:
        """Return whether `node` is a teammate or is on this machine's network.

        In a team, a node that has left still counts if this node downloaded something from it.
        """
        if not self.policy.is_public:
            received = self.receiver.by_peer.for_peer(node) + self.lookups.metadata_by_peer.for_peer(node)
            return received.bytes > 0 or node in self.lookups.online
        may_see_name = self._may_see_name(self.links.local_host(node), self.links.host(node) or "")
        return self.context.names.is_neighbor(node) or may_see_name or self.local_addresses.is_loopback_only

    def _may_see_name(self, local_host: str, host: str) -> bool:
        """Return whether the peer at `host` may exchange names with this machine."""
        return not self.policy.is_public or (
            self.local_addresses.is_on_local_subnet(host) and local_host not in self.local_addresses.vpn_addresses
        )

    def _on_membership_events(self, events: list[Event]) -> None:
        """Handle events from the membership protocol."""
        for event in events:
            if isinstance(event, Joined | Changed):  # The node may have been suspected before.
                self.records.learn(event.record)
                self.bans.unban(event.node_id)
            if isinstance(event, Joined):
                self._discovery.met(event.node_id)
            elif isinstance(event, ClonedIdentity):
                self.key_cloned.set()
            elif isinstance(event, Suspected):
                self.links.close_idle()  # This resumes the pings on its link.
        self.directory.server.wake()
        self.replication.wake()
        self._coordinator.on_membership_events(events, now=trio.current_time())
        self.roles.wake()

    def _on_record(self, record: SignedRecord) -> None:
        """Handle a record that a peer sent, which is either a director's or the peer's own."""
        self.records.learn(record)
        self._remember_addresses(record.record.node_id)

    def _reconcile(self) -> None:
        """Apply the node's current role to the other state machines, and wake the drivers of those that changed."""
        before = self._coordinator.discovery_effort
        self.roles.machine.set_hubs(self.isolation.hubs(), now=trio.current_time())
        if self._coordinator.reconcile(now=trio.current_time()):
            self.directory.wake()
            self.directory.server.wake()
            self.replication.wake()
        if (effort := self._coordinator.discovery_effort) != before:
            self._discovery.set_effort(effort)
            if self._mdns is not None:
                self._mdns.set_effort(effort)
        self.members.wake()

    def _on_mdns_hint(self, node: str) -> None:
        self._coordinator.on_mdns_hint(node)
        self._reconcile()

    def _on_interfaces_changed(self) -> None:
        """Handle a change of interfaces or addresses. Ignore it if those that the mesh uses are unchanged."""
        before, flags = self.local_addresses, self._read_local_addresses()
        if self.local_addresses == before:
            return
        keep = partial(self.local_addresses.still_has, before=before)
        if not self.local_addresses.is_on_same_networks(before):
            self._rejoin(flags, keep)
            return
        self.links.reset("its local address was removed", keep=keep)
        removed = set(before.team_endpoints).difference(self.local_addresses.team_endpoints)
        is_still_reachable = removed.isdisjoint(self.records.record.record.endpoints[:1])
        if is_still_reachable and self.local_addresses.vpn_addresses == before.vpn_addresses:
            self.roles.machine.set_endpoints(self.local_addresses.endpoints, now=trio.current_time())
        else:
            self._publish_addresses(flags)
        self.roles.wake()
        if self._mdns is not None:
            self._mdns.on_network_changed(self.local_addresses)

    def _rejoin(self, flags: int, keep: Callable[[str], bool]) -> None:
        """Rejoin the swarm with new addresses. Close every link unless `keep(its local address)` is true."""
        self._address_check.forget()
        self.sender.rate_limiter.rate = upload_rate(self._settings.upload_limit, self.local_addresses.kinds)
        self.unban_all()
        # This must happen before the links that claims are waiting on are closed.
        self.zip_claims.on_network_changed(was_alone=self.lookups.is_alone)
        self.links.reset("the network changed", keep=keep)
        self._publish_addresses(flags)
        self.policy.network.on_network_changed()
        self.roles.wake()
        self._discovery.on_network_changed(self.local_addresses)
        if self._mdns is not None:
            self._mdns.on_network_changed(self.local_addresses)

    def _on_resume(self) -> None:
        """Handle a resume from sleep, after which leases, provider records and links are all stale."""
        self.directory.server.on_resume()
        self.zip_claims.on_resume()
        self.members.on_resume()
        self._rejoin(self._read_local_addresses(), lambda _local_host: False)
