"""Manages the swarms that a node belongs to: joining, leaving and rotating a team's secret.

The *first swarm* comes from the `swarm` setting. Only its mesh advertises the store, replicates to seeds and uses
port 3071, and the node stays in it until it stops. The others are teams (`PrivateSwarm`) that `p2pmods swarm` created
or joined. They are saved in DATA/swarms.json, and each has its own port and its own subdirectory of DATA/swarms.
"""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.concurrency.supervision import supervised
from p2pmods.config.joined_swarms import (
    MAX_ADDRESSES,
    MAX_SWARMS,
    PrivateSwarm,
    read_joined_swarms,
    with_joined_swarm,
    write_joined_swarms,
)
from p2pmods.config.team_paths import SharedPaths
from p2pmods.config.values import PEER_PORT, Address, SwarmSetting
from p2pmods.control.mesh_commands import MeshCommands
from p2pmods.errors import UserError
from p2pmods.mesh.discovery.interfaces import read_local_addresses
from p2pmods.mesh.discovery.ports import open_sockets
from p2pmods.mesh.limits import MeshLimits
from p2pmods.mesh.sharing_policy import SharingPolicy
from p2pmods.mesh.upload_policy import UploadPolicy
from p2pmods.node.rotation import ROTATED_REASON, Rotation
from p2pmods.node.swarm_runner import SwarmRunner, has_custom_sumdb, mesh_disabled_reason
from p2pmods.protocol.identity.swarm import Swarm
from p2pmods.store.datadir.fs import make_directories, remove_tree
from p2pmods.sumdb_client.peer_source import NoPeers, PeerSumdbSource

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.config import Config
    from p2pmods.config.privacy import Privacy
    from p2pmods.gomod.module import ModuleVersion
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.node.swarm_runner import MeshParts
    from p2pmods.protocol.identity.records import Endpoint
    from p2pmods.reports.mesh import SwarmReport
    from p2pmods.sharing.replicator import Replicator

# The subdirectory of the data directory that contains one directory for each team.
SWARMS_DIRECTORY: Final = "swarms"
# The ports for teams. The range is fixed so that a firewall rule can allow it.
TEAM_PORTS: Final = range(PEER_PORT + 1, PEER_PORT + 1 + MAX_SWARMS)

log = structlog.get_logger()


def team_directory(data: Path, swarm: PrivateSwarm) -> Path:
    """Return the directory in which the mesh for `swarm` keeps its files."""
    return data / SWARMS_DIRECTORY / Swarm(swarm.name, swarm.secret).discovery_tag


def team_config(config: Config, swarm: PrivateSwarm) -> Config:
    """Return the settings for the mesh of a team, and create its directory.

    The mesh gets its own port and directory, and never acts as a seed. Raises UserError if the directory cannot be
    created.
    """
    listen, directory = config.peer_listen, team_directory(config.data, swarm)
    try:
        make_directories(config.data, directory / "tmp")
    except OSError as error:
        raise UserError(f"cannot create {directory}: {error.strerror or error}") from error
    return replace(
        config,
        data=directory,
        swarm=swarm.setting,
        peers=swarm.peers,
        peer_listen=Address(listen.host, 0) if listen is not None and listen.host else None,
        seed=False,
    )


def with_fallback_swarm(config: Config) -> Config:
    """Return `config`, with the first saved team in place of the public swarm if the node cannot join the latter.

    Raises UserError if DATA/swarms.json is damaged.
    """
    if not config.mesh or config.swarm.secret is not None or not has_custom_sumdb(config):
        return config
    first = next(iter(read_joined_swarms(config.data).values()), None)
    return config if first is None else replace(config, swarm=first.setting, peers=(*config.peers, *first.peers))


class Swarms:
    """The swarms that a node belongs to, and their meshes.

    The constructor reads the saved teams and tells `privacy` which private paths they share. `build` then creates the
    first mesh, and `start` runs all of them.

    `problem` is the reason why the node runs no mesh, or None. Teams are saved even then. `on_new_first` is called
    whenever `first` becomes a different mesh.
    """

    def __init__(self, config: Config, privacy: Privacy, nursery: Tasks, limits: MeshLimits) -> None:
        self.problem = mesh_disabled_reason(config)
        self.commands = MeshCommands(self.meshes, self.problem)
        if config.mesh and self.problem is not None and has_custom_sumdb(config):
            self.problem = (  # `with_fallback_swarm` applies only at startup
                "it started with a custom checksum database and no team, which turns off peer sharing"
                "\nhint: restart the node, then run this command again"
            )
        self.on_new_first: Callable[[], None] = lambda: None
        self._config = config
        self._parts: MeshParts | None = None  # set by `build`
        self._limits = limits
        self._nursery = nursery
        # The policy of a node without a mesh. It only tracks whether the connection is metered.
        self._meshless_policy = SharingPolicy("", lambda _: True, is_public=False)
        self._privacy = privacy
        # The teams in DATA/swarms.json, by name.
        self._saved: dict[str, PrivateSwarm] = {}
        try:
            self._saved = read_joined_swarms(config.data)
            # Do this before any task starts, so that none can leak these paths.
            privacy.set_shared(SharedPaths.from_config(config, self._saved.values()))
        except UserError as error:
            log.warning("failed to load teams; not joining any of them", reason=str(error))
        self._runners: list[SwarmRunner] = []  # has two runners for a team that is rotating its secret
        # during a rotation, maps the old setting to the new one
        self._successors: dict[SwarmSetting, SwarmSetting] = {}
        self.lock = trio.Lock()
        self.rotation = Rotation(self, config, nursery, limits)

    def build(self, parts: MeshParts, replicator: Replicator | None) -> None:
        """Create the mesh of the first swarm. Raises CannotListenForPeers.

        Call this before `start`, and only if `problem` is None. `replicator` is None unless the node is a seed.
        """
        self._parts = parts
        self.commands.replicator = replicator
        self._add_runner(self._config, parts, (PEER_PORT,))

    def meshes(self) -> list[Mesh]:
        """Return the current meshes, starting with `first`. Do not keep them: a mesh is replaced when it restarts."""
        return [runner.mesh for runner in self._runners]

    @property
    def first(self) -> Mesh | None:
        """The mesh of the first swarm, or None if the node is in no swarm."""
        return self._runners[0].mesh if self._runners else None

    @property
    def address(self) -> str | None:
        """The `host:port` at which peers of the first swarm reach this node."""
        return None if self.first is None else self.first.address

    @property
    def policy(self) -> SharingPolicy:
        """The sharing policy of the first swarm. Even without a swarm, it knows whether the connection is metered."""
        return self._meshless_policy if self.first is None else self.first.policy

    def sumdb_peers(self) -> PeerSumdbSource:
        """Return the source that requests checksum records from peers."""
        return NoPeers() if self.first is None else self.first.sumdb_peers

    def record_home(self, module: ModuleVersion) -> str | None:
        """Return the ID of the home to ask for the checksum record of `module`, or None if there is none to ask."""
        mesh = self.first
        return (
            mesh.lookups.home_for_checksum_record(module)
            if mesh is not None and mesh.policy.may_look_up(module.path)
            else None
        )

    def teams_sharing(self, path: str) -> list[str]:
        """Return the names of the teams that share this private module path."""
        return [mesh.swarm.name for mesh in self.meshes() if mesh.policy.is_team_module(path)]

    def shares_path(self, swarm: SwarmSetting, path: str) -> bool:
        """Return whether `swarm` shares this private module path. During a rotation, the old secret counts too."""
        owner = self._privacy.owner(path)
        return owner is not None and owner in (swarm, self._successors.get(swarm))

    def report(self) -> list[SwarmReport]:
        """Return `swarms` of `status --json`, starting with the first swarm.

        Each item has the swarm's `name`, the number of connected `members`, those members as `nodes`, this node's
        `address` in the swarm, and the `patterns` of the private paths that the swarm shares.
        """
        saved = {swarm.setting: swarm for swarm in self._saved.values()}
        settings = dict.fromkeys([*(runner.setting for runner in self._runners[:1]), *saved])
        return [_report(setting.name, saved.get(setting), self.find_mesh(setting)) for setting in settings]

    def find_mesh(self, swarm: SwarmSetting) -> Mesh | None:
        return next((runner.mesh for runner in self._runners if runner.setting == swarm), None)

    def patterns(self) -> str:
        """Return the patterns of all private paths that the node's teams share, separated by commas."""
        return self._privacy.shared.patterns()

    def pattern_warnings(self, name: str) -> list[str]:
        """Return a warning for each reason why some patterns of the team `name` are not shared with it."""
        return self._privacy.shared.pattern_warnings(name)

    async def start(self) -> None:
        """Start the meshes of all swarms. Without a mesh, only monitor whether the connection is metered."""
        if self.commands.replicator is not None:
            await self._nursery.start(supervised, "seed replication", self.commands.replicator.run)
        if self._runners:
            await self._nursery.start(self._runners[0].run)
        else:
            watch = UploadPolicy(self._config.upload_limit, self._config.metered, self._meshless_policy, lambda: None)
            await self._nursery.start(supervised, "metered connection monitor", watch.run)
        for swarm in self._saved.values():
            try:
                await self._start_mesh(swarm)
            except UserError as error:
                log.warning("failed to rejoin team", swarm=swarm.name, reason=str(error))
        await self.rotation.start()

    async def join(self, swarm: PrivateSwarm) -> list[str]:
        """Join a team and save it for future starts. Raises UserError.

        Returns the addresses at which teammates can reach this node.
        """
        async with self.lock:
            saved = with_joined_swarm(await self._load(), swarm, self._config.swarm)
            old, new = self._saved.get(swarm.name), saved[swarm.name]
            if old is not None and old.secret != new.secret:
                await self.rotation.adopt_invite(old, new)
            else:
                await self._save(saved)
                if new != old or self.find_mesh(new.setting) is None:
                    await self._stop_meshes(new.name)
                    await self._start_mesh(new)
            return list(map(str, self._endpoints(new)))

    async def leave(self, name: str) -> bool:
        """Leave a team and delete its secret. Return False if the node was not in it. Raises UserError."""
        async with self.lock:
            saved = await self._load()
            swarm = saved.pop(name, None)
            if swarm is None:
                return False
            await self._save(saved)
            await self._stop_meshes(name)
            await self.rotation.forget(name)
            await trio.to_thread.run_sync(remove_tree, team_directory(self._config.data, swarm))
            return True

    def invite_for(self, name: str) -> PrivateSwarm | None:
        """Return the team's secret and this node's addresses for an invite, or None if the node is not in that
        team.
        """
        found = self._saved.get(name)
        if found is None and name == self._config.swarm.name and self._config.swarm.secret is not None:
            found = PrivateSwarm(name, self._config.swarm.secret)
        if found is None or not (endpoints := self._endpoints(found)):
            return found
        return replace(
            found, peers=tuple(Address(endpoint.host, endpoint.port) for endpoint in endpoints[:MAX_ADDRESSES])
        )

    def _endpoints(self, swarm: PrivateSwarm) -> Sequence[Endpoint]:
        """Return the endpoints at which the members of `swarm` can reach this node."""
        mesh = self.find_mesh(swarm.setting)
        return () if mesh is None else mesh.local_addresses.endpoints

    # Secret rotation. See `Teams` in `p2pmods.node.rotation` for the methods that it calls.

    async def rotate(self, name: str, revoke_prefix: str | None) -> tuple[str | None, dict[str, str | None]]:
        """See `Rotation.rotate`."""
        return await self.rotation.rotate(name, revoke_prefix)

    def team(self, name: str) -> PrivateSwarm | None:
        """Return the team `name` with its current secret, or None if the node is not in it."""
        return self._saved.get(name)

    async def switch_secret(self, old: PrivateSwarm, new: PrivateSwarm) -> None:
        """Start a mesh for `new`, and save `new` in place of `old`, whose mesh keeps running. Raises UserError."""
        saved = {**await self._load(), new.name: new}
        await self._start_mesh(new)
        self._successors[old.setting] = new.setting
        try:
            await self._save(saved)
        except UserError:
            del self._successors[old.setting]
            await self._stop_meshes(new.name, new.secret)
            raise

    async def retire_secret(self, old: PrivateSwarm) -> None:
        """Let the downloads in the mesh of `old` finish, and then stop it and delete its files."""
        if (old_mesh := self.find_mesh(old.setting)) is not None:
            if old.setting == self._config.swarm and (latest := self._saved.get(old.name)) is not None:
                self._runners.sort(key=lambda runner: runner.setting != latest.setting)
                self._config = replace(self._config, swarm=self._runners[0].setting)
            with trio.move_on_after(self._limits.swarms.rotation_drain_timeout):
                await old_mesh.links.drain(ROTATED_REASON)
        await self._stop_meshes(old.name, old.secret)
        self._promote_first()
        self._successors.pop(old.setting, None)
        await trio.to_thread.run_sync(remove_tree, team_directory(self._config.data, old))

    async def _save(self, swarms: dict[str, PrivateSwarm]) -> None:
        """Write the list of teams to disk, and update the private paths that they share. Raises UserError."""
        await trio.to_thread.run_sync(write_joined_swarms, self._config.data, swarms.values())
        await trio.to_thread.run_sync(
            self._privacy.set_shared, SharedPaths.from_config(self._config, swarms.values())
        )
        self._saved = swarms

    async def _load(self) -> dict[str, PrivateSwarm]:
        return await trio.to_thread.run_sync(read_joined_swarms, self._config.data)

    async def _start_mesh(self, swarm: PrivateSwarm) -> None:
        """Start the mesh for a team, unless it is running or the node has no meshes. Raises UserError."""
        if self._parts is None or self.find_mesh(swarm.setting) is not None:
            return  # two meshes in one swarm would each see the other as a node with a duplicate key
        config = team_config(self._config, swarm)
        try:
            runner = self._add_runner(config, self._parts, TEAM_PORTS)
        except OSError as error:
            raise UserError(f"cannot use {config.data}: {error.strerror or error}") from error
        with trio.CancelScope(shield=True):  # every runner in the list must be running
            await self._nursery.start(runner.run)

    def _add_runner(self, config: Config, parts: MeshParts, ports: Sequence[int]) -> SwarmRunner:
        policy = SharingPolicy(
            parts.sumdb.name,
            self._privacy.is_private,
            is_public=config.swarm.secret is None,
            is_team_module=partial(self.shares_path, config.swarm),
        )
        runner = SwarmRunner(config, parts, policy, ports, self._on_new_mesh, self._limits)
        policy.paused = self.policy.paused
        self._runners.append(runner)
        self._on_new_mesh(runner)
        return runner

    def _on_new_mesh(self, runner: SwarmRunner) -> None:
        """Set up a runner's new mesh. Teammates cannot rotate a secret that comes only from the `swarm` setting."""
        if runner.mesh is not self.first or any(swarm.setting == runner.setting for swarm in self._saved.values()):
            self.rotation.attach(runner.mesh)
        self._promote_first()

    def _promote_first(self) -> None:
        """Let the first mesh advertise the store and serve a seed's replication, unless its predecessor still
        does.
        """
        if self.first is not None and not any(mesh.became_first.is_set() for mesh in self.meshes()):
            self.first.became_first.set()
            if self.commands.replicator is not None:
                self.commands.replicator.serve(self.first)
            self.on_new_first()

    async def _stop_meshes(self, name: str, secret: bytes | None = None) -> None:
        """Stop the team's mesh for `secret`, or all of its meshes.

        The team stays saved, and the mesh that is currently first is never stopped.
        """
        for runner in self._runners[1:]:
            if runner.setting.name == name and secret in (None, runner.setting.secret):
                with trio.CancelScope(shield=True):  # finish even if the command disconnects
                    await runner.stop()
                self._runners = [other for other in self._runners if other is not runner]

    async def watch_private_patterns(self, *, task_status: trio.TaskStatus[None]) -> None:
        """Update the first mesh's advertisements whenever the private patterns change. Runs until canceled.

        Files whose paths became private are no longer advertised, and those whose paths became public are advertised
        again.
        """
        task_status.started()
        before = self._privacy.state
        while True:
            await trio.sleep(self._limits.swarms.private_poll_interval)
            if (now := self._privacy.state) != before and self.first is not None:
                self.first.store_advertiser.refresh()
                before = now

    def unban_all(self) -> None:
        """Lift all bans except those for bad data, in all meshes."""
        for mesh in self.meshes():
            mesh.unban_all()

    async def finish_uploads(self) -> None:
        """Wait until canceled, and then give the uploads in flight a limited time to finish."""
        try:
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(
                shield=True, deadline=trio.current_time() + self._limits.swarms.upload_drain_timeout
            ):
                for mesh in self.meshes():
                    await mesh.sender.wait_idle()

    async def graceful_leave(self) -> None:
        """Release the node's leases in all swarms and notify its peers, because the node is stopping."""
        async with trio.open_nursery() as nursery:
            for runner in self._runners:
                nursery.start_soon(runner.graceful_leave)

    def close(self) -> None:
        """Close the sockets of all meshes, including one that was built but never ran."""
        for mesh in self.meshes():
            mesh.sockets.close()


class StoppedSwarms(Swarms):
    """The swarms of a node that is not running. `problem` and the addresses describe its next start."""

    def __init__(self, config: Config, privacy: Privacy, nursery: Tasks) -> None:
        super().__init__(config, privacy, nursery, MeshLimits())

    def _endpoints(self, swarm: PrivateSwarm) -> Sequence[Endpoint]:
        """Choose the port that the node will use for `swarm`, and return its endpoints. Raises UserError."""
        config = with_fallback_swarm(self._config)
        self.problem = mesh_disabled_reason(config)
        if self.problem is not None:
            return ()
        swarm_config, ports = (
            (config, (PEER_PORT,)) if swarm.setting == config.swarm else (team_config(config, swarm), TEAM_PORTS)
        )
        with closing(open_sockets(swarm_config.peer_listen, swarm_config.data, ports)) as sockets:
            return read_local_addresses(swarm_config.peer_listen, sockets.port)[0].endpoints


def _report(name: str, swarm: PrivateSwarm | None, mesh: Mesh | None) -> SwarmReport:
    nodes = [] if mesh is None else sorted(mesh.connected())
    names = {} if mesh is None else mesh.context.names.display_names(nodes)
    return {
        "name": name,
        "members": len(nodes),
        "nodes": [
            {"node_id": node, "name": names.get(node), "address": _peer_host(mesh, node)}
            for node in nodes
            if mesh is not None
        ],
        "address": None if mesh is None else mesh.address,
        "patterns": "" if swarm is None else str(swarm.patterns),
    }


def _peer_host(mesh: Mesh, node: str) -> str | None:
    return mesh.links.host(node) or next((endpoint.host for endpoint in mesh.records.addresses(node)), None)
