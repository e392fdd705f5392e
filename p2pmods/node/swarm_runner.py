"""Runs the node's membership in one swarm: builds the mesh, and rebuilds it after an internal error or key change."""

from __future__ import annotations

import time
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING

import structlog
import trio

from p2pmods.base.concurrency.backoff import Backoff, Restarts, Retry
from p2pmods.base.concurrency.supervision import OnceTaskStatus, error_boundary
from p2pmods.mesh.builders import MeshContext, MeshStart
from p2pmods.mesh.discovery.bind_peer_port import CannotListenForPeers
from p2pmods.mesh.mesh import Mesh
from p2pmods.node.mesh_parts import PROCESS_START, MeshParts, swarm_identity
from p2pmods.protocol.directory.messages import (
    CAPTIVE,
    FAILING,
    HAS_SUMDB,
    METERED,
    NO_UPSTREAM,
    ORIGIN,
    PROXY,
    UPLOADS,
    Capabilities,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.config import Config
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.mesh.discovery.bind_peer_port import Sockets
    from p2pmods.mesh.limits import MeshLimits
    from p2pmods.mesh.links.confinement import Confinement
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.sources.sumdb_client.interface import SumdbClient
    from p2pmods.sources.upstream.goproxy_list import Upstream

log = structlog.get_logger()


class SwarmRunner:
    """Runs the node's mesh in the swarm that `config` names, and replaces the mesh when it has to restart.

    The constructor binds the peer sockets, trying `ports` as `open_sockets` describes, unless it is given
    `sockets`. `on_new_mesh` is called each time `mesh` has been replaced, possibly with a new node ID.

    Raises CannotListenForPeers if no port can be bound, and OSError if the mesh's files cannot be written.
    """

    def __init__(
        self,
        config: Config,
        parts: MeshParts,
        policy: SharingPolicy,
        ports: Sequence[int],
        on_new_mesh: Callable[[SwarmRunner], None],
        limits: MeshLimits,
        sockets: Sockets | None = None,
        confinement: Confinement | None = None,
    ) -> None:
        self.confinement = confinement
        self.setting = config.swarm
        self.policy = policy
        self.config = config
        self._limits = limits
        self._parts = parts
        self._ports = ports
        self._on_new_mesh = on_new_mesh
        self._scope = trio.CancelScope()  # cancels `run`, even if it has not started yet
        self._stopped = trio.Event()
        sumdb, peer_sumdb, upstream = parts.sumdb, parts.peer_sumdb, parts.upstream

        def on_uploaded(peer: str, key: FileKey, size: int, files: int) -> None:
            parts.store.traffic.count_upload(size, files)
            if policy.is_team_module(key.module.path):
                parts.store.log_upload(key, peer)

        self._context = MeshContext(
            peer_files=parts.peer_files(policy),
            capabilities=lambda: current_capabilities(policy, sumdb, upstream),
            tree_state=sumdb.tree_state,
            answer_sumdb=peer_sumdb.reply,
            check_head=sumdb.check_peer_head,
            on_uploaded=on_uploaded,
            announced=partial(parts.announced, config.swarm.name),
            own_route=partial(parts.own_route, config.swarm.name),
            rate_limiter=parts.rate_limiter,
            names=parts.names,
            bad_data=parts.bad_data,
            limits=limits,
        )
        self.mesh = self._new_mesh(sockets)

    def _new_mesh(self, sockets: Sockets | None = None) -> Mesh:
        config, parts = self.config, self._parts
        started = trio.current_time() - (time.monotonic() - PROCESS_START)
        start = MeshStart(
            self._ports,
            may_wait_for_peers=not parts.is_ci,
            started_at=started,
            sockets=sockets,
            confinement=self.confinement,
        )
        swarm = swarm_identity(config.swarm)
        mesh = Mesh(swarm, parts.key.private, parts.store, self.policy, config, start, self._context, parts.relayed)
        for serve in parts.services:
            serve(mesh)
        return mesh

    async def run(self, *, task_status: trio.TaskStatus[None]) -> None:
        """Run the mesh until `stop` is called.

        After an internal error, start a new mesh with backoff. If another running node has the same key, start a new
        mesh with a new key.
        """
        status = OnceTaskStatus(task_status)
        restarts = Restarts("mesh", self._backoff)
        try:
            with self._scope:
                while True:
                    with error_boundary("mesh") as run:
                        await _run_until_cloned(self.mesh, status)
                    if run.internal_error is not None:
                        status.started()
                        self.mesh.sockets.close()
                        await restarts.wait()
                    else:
                        self._parts.key.replace(self.mesh.node_id)
                    await self._restart()
        finally:
            self.mesh.sockets.close()
            self._stopped.set()

    async def graceful_leave(self) -> None:
        """Release this node's leases, and notify the peers that are downloading from it."""
        self.mesh.directory.server.leave()
        with trio.move_on_after(self._limits.swarms.leave_timeout):
            await self.mesh.zip_claims.release_all()
        self.mesh.incoming_files.close()
        self.mesh.piece_lists.piece_sources.close()

    async def stop(self) -> None:
        """Leave the swarm gracefully, and wait for `run` to return."""
        if self.confinement is None or self.confinement.is_open():
            await self.graceful_leave()
        self._scope.cancel()
        await self._stopped.wait()

    @property
    def _backoff(self) -> Backoff:
        limits = self._limits.swarms
        return Backoff(limits.restart_delay, limits.max_restart_delay)

    async def _restart(self) -> None:
        """Replace the mesh with a new one, retrying with backoff until that succeeds."""
        retry = Retry("restart the mesh", self._backoff)
        while True:
            reason = "internal error"
            with error_boundary("mesh restart"):
                try:
                    self.mesh = self._new_mesh()
                    break
                except (CannotListenForPeers, OSError) as error:
                    reason = str(error)
            await trio.sleep(retry.failed(reason))
        retry.succeeded()
        self._on_new_mesh(self)


async def _run_until_cloned(mesh: Mesh, status: OnceTaskStatus) -> None:
    """Run `mesh` until it finds another running node with the same key."""
    with closing(mesh.zip_claims):
        async with trio.open_nursery() as nursery:
            await nursery.start(mesh.run)
            status.started()
            await mesh.key_cloned.wait()
            nursery.cancel_scope.cancel()


def current_capabilities(policy: SharingPolicy, sumdb: SumdbClient, upstream: Upstream) -> Capabilities:
    """Return what this node can currently do for its peers."""
    statistics = upstream.statistics()
    steps = {step.kind for step in upstream.steps}
    kind = NO_UPSTREAM
    if statistics.state != "off" and not upstream.is_forced_offline:
        kind = PROXY if "url" in steps else ORIGIN
    flags = HAS_SUMDB if sumdb.statistics().state in ("ok", "unreached") else 0
    flags |= UPLOADS if policy.is_uploading else 0
    flags |= METERED if policy.network.is_metered else 0
    flags |= CAPTIVE if statistics.is_captive else 0
    flags |= FAILING if statistics.state == "offline" else 0
    success = statistics.last_success
    return Capabilities(kind, flags, None if success is None else max(0, int(time.time() - success)))
