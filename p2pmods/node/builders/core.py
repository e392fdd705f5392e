"""Builds the objects that every other builder needs: the node's identity, privacy rules and list of swarms."""

from __future__ import annotations

import secrets
import time
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from p2pmods.base.concurrency.deferred_writes import DeferredWrites
from p2pmods.base.concurrency.foreground import Foreground
from p2pmods.base.system.ci import is_ci_job
from p2pmods.builds.projects.known.registry import Projects
from p2pmods.builds.sessions.session import SessionRegistry
from p2pmods.config.privacy.privacy import Privacy
from p2pmods.config.settings.changed_settings import ChangedSettings
from p2pmods.config.settings.network_policy import NetworkPolicy
from p2pmods.config.state.setup_record import StrictToken
from p2pmods.config.values.values import Replicate
from p2pmods.go.gocmd.settings import GoSettings, env_file
from p2pmods.mesh.membership.machine_names import MachineNames
from p2pmods.mesh.team.roster import has_catalogs
from p2pmods.node.gonoproxy_guard import GonoproxyGuard
from p2pmods.node.mesh_parts import MeshParts, NodeKey
from p2pmods.node.swarms import Swarms
from p2pmods.protocol.identity.key import SEED_SIZE
from p2pmods.proxy.alarms.raising import Alarms, UnprovenDeliveries
from p2pmods.proxy.fetch.peers.activity import PeerActivity
from p2pmods.store.datadir.identity_file import load_or_create
from p2pmods.store.trust.manifest import Signers

if TYPE_CHECKING:
    import socket
    from collections.abc import Callable, Mapping, Sequence

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.config import Config
    from p2pmods.config.settings.rule_reloading import LiveRules
    from p2pmods.node.builders.limits import NodeLimits
    from p2pmods.store.store import Store


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeContext:
    """The inputs from which a node is built. `run_node` provides them."""

    config: Config
    environ: Mapping[str, str]
    limits: NodeLimits
    store: Store
    rules: LiveRules
    background: Tasks  # runs shared downloads and other work that outlives the HTTP server
    url: str  # the address of the module proxy, as in GOPROXY
    host: str  # the IP address to which the HTTP server is bound
    port: int
    is_temporary: bool = False  # whether the node stops with the command that started it
    has_inherited_sockets: bool  # whether a service manager opened the listening sockets
    bridge_sockets: Sequence[socket.socket] = ()  # those that a service manager opened for Docker containers
    # The bearer token of the control API. Commands read it from node.json.
    control_token: str = field(default_factory=lambda: secrets.token_urlsafe(32), repr=False)
    started_at: float = field(default_factory=time.monotonic)


@dataclass(frozen=True, slots=True, kw_only=True)
class CoreParts:
    """The objects that depend only on the settings and the data directory."""

    key: NodeKey
    names: MachineNames
    signers: Signers
    go_settings: GoSettings
    gonoproxy_guard: GonoproxyGuard
    privacy: Privacy
    changed_settings: ChangedSettings
    sessions: SessionRegistry
    unproven_deliveries: UnprovenDeliveries
    alarms: Alarms
    deferred_writes: DeferredWrites
    network: NetworkPolicy
    foreground: Foreground
    swarms: Swarms  # has no meshes until all parts are built
    peer_activity: PeerActivity
    projects: Projects
    keeps_projects: bool  # whether the node keeps the files of this machine's projects
    replicates: bool  # whether it exchanges projects with its teams


def build_core(
    context: NodeContext, full_reason: Callable[[], str | None], mesh_parts: Callable[[], MeshParts | None]
) -> CoreParts:
    """Build the core objects, and create the node key if this is the first start.

    `full_reason` is `DiskLimiter.full_reason`.
    """
    config = context.config
    key = NodeKey(config.data, load_or_create(config.data, secrets.token_bytes(SEED_SIZE)))
    sessions = SessionRegistry(
        setup=StrictToken(config.data).current,
        api=config.api_token,
        monotonic=time.monotonic,
        limits=context.limits.sessions,
    )
    go_settings = GoSettings(context.environ)
    listen = replace(config.listen, port=context.port)
    is_verified = context.store.file_rows.has_proven_mod
    privacy = Privacy(config, go_settings, sessions.private, listen=listen, is_verified=is_verified)
    unproven_deliveries = UnprovenDeliveries(time.time)
    foreground = Foreground(
        context.limits.projects.quiet_duration,
        context.limits.projects.max_yield_duration,
        sessions.has_active_command,
        yields_to_compiler=not config.writes_to_bucket,  # A CI job's node may stop right after the build.
    )
    network = NetworkPolicy(
        has_upload_limit=not config.upload_limit.is_automatic, metered=config.metered, full_reason=full_reason
    )
    # A temporary node and a CI job are gone before their copies could help anyone.
    is_lasting = not context.is_temporary and not is_ci_job(context.environ)
    is_off = config.replicate is Replicate.OFF
    has_mesh = config.mesh and config.sumdb is not None
    keeps_projects = not is_off and (is_lasting or (config.replicate is not None and not context.is_temporary))
    swarms = Swarms(
        config,
        privacy,
        context.rules,
        network,
        context.background,
        context.limits.mesh,
        context.store.audit,
        mesh_parts,
    )
    return CoreParts(
        projects=Projects(config.data, time.time, context.limits.projects, is_followed=keeps_projects),
        keeps_projects=keeps_projects,
        # A node that has been turned off still delists what it has announced.
        replicates=is_lasting and has_mesh and (not is_off or has_catalogs(config.data)),
        key=key,
        names=MachineNames(config.data, config.name),
        signers=Signers(
            frozenset(config.signers), config.need, key.node_id, lambda path: privacy.shared.removed_signers(path)
        ),
        go_settings=go_settings,
        gonoproxy_guard=GonoproxyGuard(config.data, context.url, go_settings, env_file(context.environ)),
        privacy=privacy,
        changed_settings=ChangedSettings(config, context.rules.file_settings, go_settings),
        sessions=sessions,
        unproven_deliveries=unproven_deliveries,
        alarms=Alarms(context.store, unproven_deliveries),
        deferred_writes=DeferredWrites(context.background, foreground.burst_delay),
        network=network,
        foreground=foreground,
        swarms=swarms,
        peer_activity=PeerActivity(swarms.meshes, context.background),
    )
