"""Builds the components above the links of a mesh, with a function for each subpackage and for the `Coordinator`.

`Mesh` calls the builders in the order of this file. Each takes the results of earlier ones. Events travel the other
way, from a lower layer to a higher one, through callbacks that `Mesh` passes in as keyword arguments. The builders
must not call these callbacks, which may use components that do not exist yet.
"""

from __future__ import annotations

import math
import secrets
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING

from p2pmods.mesh.coordinator import Coordinator
from p2pmods.mesh.directory.advertise import StoreAdvertiser
from p2pmods.mesh.directory.forwarding import DirectorForwarding
from p2pmods.mesh.directory.keys import key_of_name
from p2pmods.mesh.directory.metadata_and_lookups import LookupClient
from p2pmods.mesh.directory.neighbor_queries import NeighborVersions, TeamManifests
from p2pmods.mesh.directory.seed_requests import SeedRequests
from p2pmods.mesh.directory.service import DirectoryClient, DirectoryServer
from p2pmods.mesh.directory.zip_claim import OpenClaims
from p2pmods.mesh.discovery.discovery import AddressSources, Discovery
from p2pmods.mesh.discovery.dns_srv import lookup_srv_peers
from p2pmods.mesh.discovery.known_peers import KnownPeers
from p2pmods.mesh.discovery.mdns import Mdns
from p2pmods.mesh.discovery.redial import RedialRules
from p2pmods.mesh.membership.address_check import AddressCheck
from p2pmods.mesh.membership.bans import PeerBans
from p2pmods.mesh.membership.introductions import Introductions
from p2pmods.mesh.membership.isolation import Isolation
from p2pmods.mesh.membership.machine_names import Identification
from p2pmods.mesh.membership.node_records import NodeRecords
from p2pmods.mesh.membership.roles_driver import RoleDriver
from p2pmods.mesh.membership.swim_driver import SwimDriver
from p2pmods.mesh.membership.teammate_status import TeammateStatus
from p2pmods.mesh.search.holders import Holders
from p2pmods.mesh.search.survey import Surveys
from p2pmods.mesh.transfer.by_hash import HashClient
from p2pmods.mesh.transfer.incoming_files import IncomingFiles
from p2pmods.mesh.transfer.piece_client import PieceClient
from p2pmods.mesh.transfer.piece_server import PieceServer
from p2pmods.mesh.transfer.receiver import ZipReceiver
from p2pmods.mesh.transfer.relay import ZipRelay
from p2pmods.mesh.transfer.sender import FileSender
from p2pmods.mesh.transfer.uploadable_zips import PieceLists
from p2pmods.protocol.directory.advertiser import Advertiser
from p2pmods.protocol.directory.home import LeaseHome
from p2pmods.protocol.directory.home_selection import ClaimContext, ColdStart
from p2pmods.protocol.directory.leaf_index import LeafIndex
from p2pmods.protocol.directory.providers import ProviderRecords
from p2pmods.protocol.directory.rendezvous import Rendezvous
from p2pmods.protocol.directory.slow_peer import ReceiveRate
from p2pmods.protocol.identity.records import SESSION_SIZE
from p2pmods.protocol.identity.swarm import entrance
from p2pmods.protocol.membership.machine import Membership
from p2pmods.protocol.roles.machine import Roles

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Sequence

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.config import Config
    from p2pmods.go.gomod.module import FileKey, ModuleVersion
    from p2pmods.mesh.discovery.bind_peer_port import Sockets
    from p2pmods.mesh.discovery.discovery import Dial
    from p2pmods.mesh.discovery.interfaces import LocalAddresses
    from p2pmods.mesh.limits import MeshLimits
    from p2pmods.mesh.links.confinement import Confinement
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.membership.machine_names import MachineNames
    from p2pmods.mesh.messages import RouteStatus
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.mesh.transfer.relay import RelayJob
    from p2pmods.mesh.transfer.sender import FilesForPeers
    from p2pmods.mesh.upload_rate import UploadRateLimiter
    from p2pmods.protocol.directory.bans import BadDataBans
    from p2pmods.protocol.directory.messages import ActiveDownload, Capabilities, Provider
    from p2pmods.protocol.identity.records import SignedRecord
    from p2pmods.protocol.identity.swarm import Swarm
    from p2pmods.protocol.membership.actions import Event
    from p2pmods.protocol.wire.entropy import Entropy
    from p2pmods.protocol.wire.sumdb_messages import SumdbReply, SumdbRequest
    from p2pmods.store.store import Store


@dataclass(frozen=True, slots=True)
class MeshStart:
    """The circumstances in which a mesh starts.

    `ports` are the preferred peer ports (see `open_sockets`). `may_wait_for_peers` says whether the first download
    may wait briefly for other nodes to appear; it is False in CI. `started_at` is when the process started, on trio's
    clock. `sockets`, if given, are used instead of opening a port. `confinement` limits the mesh to one
    network, whose peers it does not save.
    """

    ports: Sequence[int]
    may_wait_for_peers: bool
    started_at: float
    sockets: Sockets | None = None
    confinement: Confinement | None = None


@dataclass(frozen=True, slots=True)
class MeshContext:
    """The services that a mesh needs from the rest of the node.

    `capabilities` returns how well this node can download for others. `tree_state` is described in `LookupClient`.
    `answer_sumdb` answers a peer's request about the checksum database, and `check_head(note, node_id)` checks a
    peer's signed tree head. `on_uploaded` is described in `FileSender`. All meshes of a node share `rate_limiter`,
    `names` and `bad_data`.
    """

    peer_files: FilesForPeers
    capabilities: Callable[[], Capabilities]
    tree_state: Callable[[], tuple[int, int]]
    answer_sumdb: Callable[[SumdbRequest], SumdbReply]
    check_head: Callable[[bytes, str], Awaitable[object]]
    on_uploaded: Callable[[str, FileKey, int, int], None]
    announced: Callable[[ModuleVersion], Iterable[str]]  # see `Holders`
    own_route: Callable[[], RouteStatus]  # blocks
    rate_limiter: UploadRateLimiter
    names: MachineNames
    bad_data: BadDataBans
    limits: MeshLimits


@dataclass(frozen=True, slots=True)
class MeshInputs:
    """The values that all builders share: the arguments of `Mesh`, a source of randomness and the time."""

    swarm: Swarm
    key: Ed25519PrivateKey
    store: Store
    policy: SharingPolicy
    settings: Config
    start: MeshStart
    context: MeshContext
    entropy: Entropy
    created_at: float  # when the mesh was created, on trio's clock


@dataclass(frozen=True, slots=True)
class MembershipParts:
    """The result of `build_membership`."""

    swim: SwimDriver
    roles: RoleDriver
    rendezvous: Rendezvous  # the current directors; the coordinator keeps it up to date
    provider_records: ProviderRecords  # belongs to the directory, but `records` shares its address book
    records: NodeRecords
    bans: PeerBans
    address_check: AddressCheck
    introductions: Introductions
    isolation: Isolation
    identification: Identification
    teammates: TeammateStatus
    holders: Holders
    surveys: Surveys

    def directors(self) -> frozenset[str]:
        """Return the directors that this node currently knows."""
        return self.rendezvous.directors


def build_membership(
    inputs: MeshInputs,
    links: Links,
    sockets: Sockets,
    *,
    local_addresses: Callable[[], LocalAddresses],
    connected: Callable[[], Iterable[str]],
    may_see_name: Callable[[str, str], bool],
    on_events: Callable[[list[Event]], None],
    on_record: Callable[[SignedRecord], None],
    on_role_change: Callable[[], None],
) -> MembershipParts:
    """Build the components that track who is in the swarm and how to reach them."""
    limits = inputs.context.limits
    machine = Membership(
        inputs.key,
        inputs.swarm.datagram_key,
        inputs.entropy,
        now=inputs.created_at,
        distrust_accusations=inputs.policy.is_public,
        seats=limits.seats,
    )
    swim = SwimDriver(machine, links, sockets.udp, on_events)
    roles = Roles(links.node_id, links.port, machine, inputs.entropy, links.linked, on_record)
    rendezvous = Rendezvous()
    provider_records = ProviderRecords(inputs.entropy, limits.directory)
    records = NodeRecords(roles, provider_records.book)
    bans = PeerBans(links.node_id, links.linked, inputs.context.bad_data)
    address_check = AddressCheck(swim, local_addresses)
    isolation = Isolation(
        links.linked,
        lambda: roles.view,
        is_on_local_subnet=lambda host: local_addresses().is_on_local_subnet(host),
        may_be_hub=lambda node: not (teammates.is_over_vpn(node) or bans.is_banned_for_bad_data(node)),
        on_change=lambda: role_driver.wake(),  # bound late, because the driver needs the introductions
    )
    introductions = Introductions(
        links,
        bans,
        isolation,
        directors=lambda: rendezvous.directors,
        record=lambda: records.record.raw,
        record_of=provider_records.book.get,
        limits=limits.members,
    )
    role_driver: RoleDriver = RoleDriver(roles, links, on_role_change, introductions.test_newcomer)
    teammates: TeammateStatus = TeammateStatus(links, role_driver, inputs.policy, inputs.context.own_route)
    holders = Holders(
        links,
        inputs.policy,
        bans,
        view=lambda: rendezvous.view,
        pollers=role_driver.pollers,
        announced=inputs.context.announced,
        is_remote=teammates.is_over_vpn,
        seeds=lambda: records.seeds,
    )
    return MembershipParts(
        swim=swim,
        roles=role_driver,
        rendezvous=rendezvous,
        provider_records=provider_records,
        records=records,
        bans=bans,
        address_check=address_check,
        introductions=introductions,
        isolation=isolation,
        identification=Identification(
            links,
            inputs.context.names,
            may_see_name,
            lambda: () if roles.view.is_crowded else connected(),
            is_public=lambda: inputs.policy.is_public,
        ),
        teammates=teammates,
        holders=holders,
        surveys=Surveys(links, holders, inputs.policy, bans),
    )


@dataclass(frozen=True, slots=True)
class TransferParts:
    """The result of `build_transfer`."""

    incoming_files: IncomingFiles
    sender: FileSender
    piece_lists: PieceLists
    relay: ZipRelay
    receive_rate: ReceiveRate
    receiver: ZipReceiver
    by_hash: HashClient


def build_transfer(
    inputs: MeshInputs,
    links: Links,
    membership: MembershipParts,
    relay_zip: Callable[[FileKey, Provider | ActiveDownload, RelayJob], Awaitable[None]],
    relay_by_hash: Callable[[FileKey, str], Awaitable[None]],
) -> TransferParts:
    """Build the components that upload, download and relay files, and register their request handlers."""
    context, policy, limits = inputs.context, inputs.policy, inputs.context.limits
    records, bans = membership.records, membership.bans

    incoming_files = IncomingFiles()
    sender = FileSender(
        incoming_files,
        context.peer_files,
        policy,
        membership.teammates.is_over_vpn,
        membership.isolation.is_hub_link,
        context.rate_limiter,
        context.on_uploaded,
        limits.upload,
    )
    sender.serve(links)
    piece_lists = PieceLists(incoming_files, context.peer_files, policy, inputs.key)
    PieceServer(links, sender, piece_lists, records, bans.ban, limits.upload, limits.download).serve()
    relay = ZipRelay(
        links, membership.introductions, policy, context.peer_files, sender, limits.upload, relay_zip, relay_by_hash
    )

    receive_rate = ReceiveRate(
        limits.slow_peer if policy.is_public else replace(limits.slow_peer, limited_timeout=math.inf),
        lambda now: links.adaptive_timeout.factor(now=now),
    )
    piece_client = PieceClient(links, piece_lists.piece_sources, records, inputs.entropy, bans.ban, limits.download)
    return TransferParts(
        incoming_files=incoming_files,
        sender=sender,
        piece_lists=piece_lists,
        relay=relay,
        receive_rate=receive_rate,
        receiver=ZipReceiver(links, piece_client, relay, receive_rate),
        by_hash=HashClient(
            membership.holders, membership.surveys, policy, piece_client.by_peer, bans, receive_rate, limits.download
        ),
    )


def build_coordinator(
    inputs: MeshInputs, links: Links, membership: MembershipParts, receive_rate: ReceiveRate
) -> Coordinator:
    """Build the directory's state machines, and return the `Coordinator` that holds them."""
    limits, entropy = inputs.context.limits.directory, inputs.entropy
    rendezvous, provider_records, bans = membership.rendezvous, membership.provider_records, membership.bans
    advertiser = Advertiser(secrets.token_bytes(SESSION_SIZE), b"", rendezvous, limits, on_home_recovered=bans.unban)
    home = LeaseHome(
        links.node_id,
        inputs.key,
        rendezvous,
        provider_records,
        entropy,
        partial(key_of_name, inputs.swarm),
        receive_rate.is_uplink_slow,
        bans.fetchers,
        limits,
    )
    cold_start = ColdStart(
        started=inputs.start.started_at,
        listening_since=inputs.created_at,
        expects_peers=inputs.start.may_wait_for_peers,
        limits=limits,
    )
    claims = ClaimContext(
        links.node_id, rendezvous, bans.homes, bans.providers, receive_rate, cold_start, links.round_trip
    )
    leaves = LeafIndex(advertiser, provider_records.book, entropy, limits)
    return Coordinator(membership.roles.machine, links.table, claims, home, provider_records, advertiser, leaves)


@dataclass(frozen=True, slots=True)
class DirectoryParts:
    """The result of `build_directory`."""

    client: DirectoryClient
    lookups: LookupClient
    zip_claims: OpenClaims
    store_advertiser: StoreAdvertiser
    replication: SeedRequests
    version_lists: NeighborVersions
    manifests: TeamManifests


def build_directory(
    inputs: MeshInputs,
    links: Links,
    membership: MembershipParts,
    coordinator: Coordinator,
    *,
    is_local_or_internal: Callable[[str], bool],
    on_notice: Callable[[object], None],
    on_director_unresponsive: Callable[[str], None],
) -> DirectoryParts:
    """Build the drivers of the state machines in `coordinator`, and the other ways of finding files on peers."""
    swarm, policy, context, limits = inputs.swarm, inputs.policy, inputs.context, inputs.context.limits
    rendezvous, records, claims = membership.rendezvous, membership.records, coordinator.claims
    server = DirectoryServer(
        links.node_id,
        links,
        coordinator.home,
        coordinator.providers,
        partial(key_of_name, swarm),
        policy,
        coordinator.leaves,
        limits.directory,
    )
    client = DirectoryClient(
        links.node_id,
        links,
        server,
        rendezvous,
        coordinator.advertiser,
        policy,
        lambda home, stop: zip_claims.on_stop(home, stop),  # bound late, because the claims need the client
        DirectorForwarding(
            links, rendezvous, membership.isolation, policy, on_director_unresponsive, limits.download
        ),
        on_notice=on_notice,
    )
    zip_claims: OpenClaims = OpenClaims(swarm, client, claims, context.capabilities, lambda: records.record.raw)
    replication = SeedRequests(swarm, links, records, rendezvous, is_local_or_internal, policy, limits.seeds)
    store_advertiser = StoreAdvertiser(
        inputs.store, policy, coordinator.advertiser, swarm, client.wake, replication.fetched, limits.seeds
    )
    return DirectoryParts(
        client=client,
        lookups=LookupClient(
            swarm, links, client, claims, context.tree_state, store_advertiser.expect_from_home, limits.download
        ),
        zip_claims=zip_claims,
        store_advertiser=store_advertiser,
        replication=replication,
        version_lists=NeighborVersions(
            links, membership.directors, client.forwarding, membership.surveys, context.peer_files.versions, policy
        ),
        manifests=TeamManifests(links, membership.holders, membership.surveys, policy, context.peer_files),
    )


def build_discovery(
    inputs: MeshInputs,
    links: Links,
    *,
    dial: Dial,
    needs_no_dial: Callable[[str], bool],
    on_hint: Callable[[str], None],
) -> tuple[Discovery, Mdns | None]:
    """Build discovery, and its mDNS client if that is enabled. The `mdns` setting controls DNS SRV lookups too."""
    settings, tag, node_id = inputs.settings, inputs.swarm.discovery_tag, links.node_id
    confinement = inputs.start.confinement
    if confinement is None:
        sources = AddressSources(settings.peers, KnownPeers(settings.data, tag))
    else:
        sources = AddressSources(settings.peers, may_resolve=confinement.is_open)
    mdns = None
    if settings.mdns:
        if settings.swarm.team_id:  # Its members find each other whatever secret they have.
            tag = entrance(inputs.swarm.name, settings.swarm.team_id).discovery_tag
        # `on_goodbye` is bound late, because discovery needs the channel of hints from `mdns`.
        mdns = Mdns(
            node_id,
            tag,
            inputs.context.limits.discovery,
            on_goodbye=lambda node: discovery.note_goodbye(node),
            confinement=confinement,
        )
        # The system may send a DNS query over any interface.
        sources = replace(sources, hints=mdns.hints, dns_lookup=None if confinement else lookup_srv_peers)
    policy = inputs.policy
    redial = RedialRules(
        is_member=policy.access.is_member,
        has_departed=policy.access.has_departed,
        link_host=links.host,
        may_probe_widely=lambda: not links.linked() and not policy.network.is_metered,
    )
    discovery: Discovery = Discovery(
        node_id,
        dial,
        sources,
        needs_no_dial=needs_no_dial,
        entropy=inputs.entropy,
        on_hint=on_hint,
        redial=None if policy.is_public else redial,
    )
    return discovery, mdns
