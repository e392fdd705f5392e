"""One swarm under one secret: builds its mesh, connects it with the node, and restarts it after a fault."""

from __future__ import annotations

import secrets
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.concurrency.backoff import Backoff, Restarts, Retry
from p2pmods.concurrency.supervision import Started, border
from p2pmods.errors import MESH_OFF, SUMDB_OFF, StoreError
from p2pmods.hints import hint
from p2pmods.mesh.discovery.ports import CannotListenForPeers
from p2pmods.mesh.mesh import Mesh, MeshContext, MeshStart
from p2pmods.mesh.upload_policy import UploadRate
from p2pmods.protocol.directory.messages import (
    CAPTIVE,
    DATABASE,
    FAILING,
    METERED,
    NO_UPSTREAM,
    ORIGIN,
    PROXY,
    UPLOADS,
    Ability,
)
from p2pmods.protocol.identity.key import SEED_SIZE, format_key, parse_key
from p2pmods.protocol.identity.key import node_id as id_of_key
from p2pmods.protocol.identity.swarm import PUBLIC, Swarm
from p2pmods.store.datadir.identity_file import replace

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.config import Config
    from p2pmods.gomod.module import FileKey
    from p2pmods.ingest.peer_prover import ChecksumsForPeers
    from p2pmods.mesh.limits import MeshLimits
    from p2pmods.mesh.membership.names import MachineNames
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.sharing.files import PeerFiles
    from p2pmods.store.store import Store
    from p2pmods.sumdb_client.interface import Checksums
    from p2pmods.upstream.goproxy_list import Upstream

BEGAN: Final = time.monotonic()  # about when the process started

log = structlog.get_logger()


def is_for_own_swarms_only(config: Config) -> bool:
    """Whether its checksum database is another one than that of the public swarm."""
    return config.sumdb is not None and not config.sumdb.is_public


def why_no_mesh(config: Config) -> str | None:
    """Why this node is in no swarm; None when it is in one."""
    if not config.mesh:
        return MESH_OFF
    if config.sumdb is None:
        return SUMDB_OFF
    if config.swarm.secret is None and is_for_own_swarms_only(config):
        return (
            "the public swarm does not support a custom checksum database"
            f"\nhint: create a team with `{hint('swarm create NAME')}`, or join one"
        )
    return None


def swarm_of(config: Config) -> Swarm:
    """The swarm that the settings name."""
    setting = config.swarm
    return PUBLIC if setting.secret is None else Swarm(setting.name, setting.secret)


class NodeKey:
    """The node's private key in the directory `data`, the same in all its swarms."""

    def __init__(self, data: Path, key: Ed25519PrivateKey) -> None:
        self.private = key
        self._data = data

    @property
    def node_id(self) -> str:
        return id_of_key(self.private)

    def replace(self, was: str) -> None:
        """Another running node has the key of the id `was`: take a new one, unless another swarm noticed before."""
        if self.node_id != was:
            return
        seed = secrets.token_bytes(SEED_SIZE)
        try:
            self.private = replace(self._data, seed)
        except StoreError as error:
            self.private = parse_key(format_key(seed))
            log.warning("failed to save the new node key; the next start will use the old one", reason=str(error))
        log.warning("another node is using this node's key; switched to a new key", was=was, node_id=self.node_id)


@dataclass(frozen=True, slots=True, kw_only=True)
class MeshParts:
    """The parts of the node that all of its meshes share."""

    key: NodeKey
    names: MachineNames
    is_ci: bool  # whether the environment variable CI is set
    store: Store
    upstream: Upstream
    checksums: Checksums
    checksums_for_peers: ChecksumsForPeers
    peer_files: Callable[[SharingPolicy], PeerFiles]  # returns the files that a swarm with this policy may download
    services: Sequence[Callable[[Mesh], None]]  # each is called with every new mesh, to register its request handlers
    rate_cap: UploadRate = field(
        default_factory=lambda: UploadRate(None)
    )  # limits the uploads of all meshes together


class SwarmEntry:
    """The node in the swarm of `config`. Raises CannotListenForPeers, OSError.

    `ports`: see `open_sockets`. `on_new_mesh` is called when another one has replaced `mesh`, perhaps with a new id.
    """

    def __init__(
        self,
        config: Config,
        parts: MeshParts,
        policy: SharingPolicy,
        ports: Sequence[int],
        on_new_mesh: Callable[[SwarmEntry], None],
        limits: MeshLimits,
    ) -> None:
        self.setting = config.swarm
        self.policy = policy
        self._config = config
        self._limits = limits
        self._parts = parts
        self._ports = ports
        self._on_new_mesh = on_new_mesh
        self._scope = trio.CancelScope()  # of `run`, until it has
        self._ended = trio.Event()
        checksums, checksums_for_peers, upstream = parts.checksums, parts.checksums_for_peers, parts.upstream

        def on_given(peer: str, key: FileKey, size: int, files: int) -> None:
            parts.store.count_given(size, files)
            if policy.owns(key.module.path):
                parts.store.log_given(key, peer)

        self._context = MeshContext(
            peer_files=parts.peer_files(policy),
            ability=lambda: ability_of(config, policy, checksums, upstream),
            tree=checksums.tree_state,
            reply=checksums_for_peers.reply,
            note_head=checksums.note_peer_head,
            on_given=on_given,
            rate_cap=parts.rate_cap,
            names=parts.names,
            limits=limits,
        )
        self.mesh = self._new_mesh()

    def _new_mesh(self) -> Mesh:
        config, parts = self._config, self._parts
        started = trio.current_time() - (time.monotonic() - BEGAN)
        start = MeshStart(self._ports, may_meet=not parts.is_ci, started=started)
        mesh = Mesh(swarm_of(config), parts.key.private, parts.store, self.policy, config, start, self._context)
        for serve in parts.services:
            serve(mesh)
        return mesh

    async def run(self, *, task_status: trio.TaskStatus[None]) -> None:
        """Until `end`. After a fault start a new mesh; if another running node has the same key, with a new key."""
        status = Started(task_status)
        restarts = Restarts("mesh", self._backoff)
        try:
            with self._scope:
                while True:
                    with border("mesh") as run:
                        await _run_until_cloned(self.mesh, status)
                    if run.fault is not None:
                        status.started()
                        self.mesh.sockets.close()
                        await restarts.wait()
                    else:
                        self._parts.key.replace(self.mesh.node_id)
                    await self._begin_anew()
        finally:
            self.mesh.sockets.close()
            self._ended.set()

    async def say_farewell(self) -> None:
        """Give back the leases, and tell the peers that are reading from this node."""
        with trio.move_on_after(self._limits.swarms.farewell):
            await self.mesh.zip_claims.leave()
        self.mesh.incoming_files.close()
        self.mesh.piece_lists.piece_sources.close()

    async def end(self) -> None:
        await self.say_farewell()
        self._scope.cancel()
        await self._ended.wait()

    @property
    def _backoff(self) -> Backoff:
        limits = self._limits.swarms
        return Backoff(limits.again_after, limits.max_restart_delay)

    async def _begin_anew(self) -> None:
        retry = Retry("restart the mesh", self._backoff)
        while True:
            reason = "internal error"
            with border("mesh restart"):
                try:
                    self.mesh = self._new_mesh()
                    break
                except (CannotListenForPeers, OSError) as error:
                    reason = str(error)
            await trio.sleep(retry.failed(reason))
        retry.succeeded()
        self._on_new_mesh(self)


async def _run_until_cloned(mesh: Mesh, status: Started) -> None:
    async with trio.open_nursery() as nursery:
        await nursery.start(mesh.run)
        status.started()
        await mesh.cloned.wait()
        nursery.cancel_scope.cancel()


def ability_of(config: Config, policy: SharingPolicy, checksums: Checksums, upstream: Upstream) -> Ability:
    """What this node can do for other nodes now."""
    statistics = upstream.statistics()
    steps = {step.kind for step in config.upstream}
    kind = NO_UPSTREAM
    if statistics.state != "off" and not upstream.is_forbidden:
        kind = PROXY if "url" in steps else ORIGIN
    flags = DATABASE if checksums.statistics().state in ("ok", "unreached") else 0
    flags |= UPLOADS if policy.gives else 0
    flags |= METERED if policy.is_metered else 0
    flags |= CAPTIVE if statistics.is_captive else 0
    flags |= FAILING if statistics.state == "offline" else 0
    success = statistics.last_success
    return Ability(kind, flags, None if success is None else max(0, int(time.time() - success)))
