"""Manages the swarms that a node belongs to: joining, leaving and rotating a team's secret.

The first swarm comes from the `swarm` setting. Only it has a directory, replicates to seeds and uses port 3071, and
the node stays in it until it stops. The others are teams that `p2pmods swarm` created or joined. They are saved in
DATA/swarms.json, and each has its own port and its own subdirectory of DATA/swarms.

To the mesh, a team with a new secret is a different swarm. During a rotation the node therefore runs two meshes for
the team:

1. It starts a mesh with the new secret and saves that secret.
2. The old mesh stops accepting new members, and disconnects the revoked one.
3. The node sends the new secret to the remaining members over the old mesh. They switch too.
4. Once those members are connected to the new mesh and their downloads have finished, the old mesh stops.
"""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import structlog
import trio

from p2pmods.concurrency.supervision import supervised
from p2pmods.config.joined_swarms import (
    MAX_ADDRESSES,
    MAX_SWARMS,
    OwnSwarm,
    new_secret,
    read_own_swarms,
    with_own_swarm,
    write_own_swarms,
)
from p2pmods.config.shared_paths import SharedPaths
from p2pmods.config.values import PEER_PORT, Address, SwarmSetting
from p2pmods.control.mesh_commands import MeshCommands
from p2pmods.errors import UserError, printable
from p2pmods.hints import hint
from p2pmods.mesh.discovery.interfaces import current_presence
from p2pmods.mesh.discovery.ports import open_sockets
from p2pmods.mesh.limits import MeshLimits
from p2pmods.mesh.secret_rotation import addresses_of, hand_over, meet
from p2pmods.mesh.sharing_policy import SharingPolicy
from p2pmods.mesh.upload_policy import UploadPolicy
from p2pmods.node.swarm_runner import SwarmEntry, is_for_own_swarms_only, why_no_mesh
from p2pmods.protocol.identity.swarm import Swarm
from p2pmods.protocol.membership.messages import NewSecret, SecretTaken
from p2pmods.protocol.wire.events import FIRST_OWN_CODE
from p2pmods.store.datadir.fs import make_directories, remove_tree
from p2pmods.sumdb_client.peer_source import NoPeers, PeerChecksumSource

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from pathlib import Path

    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.config import Config
    from p2pmods.config.privacy import Privacy
    from p2pmods.gomod.module import ModuleVersion
    from p2pmods.mesh.links.request import PeerRequest
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.node.swarm_runner import MeshParts
    from p2pmods.protocol.identity.records import Endpoint
    from p2pmods.sharing.replicator import Replicator

DIRECTORY: Final = "swarms"  # The subdirectory of the data directory that contains one directory for each team.
# The ports for teams. The range is fixed so that a firewall rule can allow it.
PORTS: Final = range(PEER_PORT + 1, PEER_PORT + 1 + MAX_SWARMS)
LOOK: Final = 0.05  # Seconds between checks of whether the members have connected with the new secret.
CHANGED: Final = "the team's secret was rotated"
SHOWN: Final = 8  # The number of characters of a node ID to show in error messages.

log = structlog.get_logger()


def directory_of(data: Path, swarm: OwnSwarm) -> Path:
    """Return the directory in which the mesh for `swarm` keeps its files."""
    return data / DIRECTORY / Swarm(swarm.name, swarm.secret).discovery_tag


def config_of(config: Config, swarm: OwnSwarm) -> Config:
    """Return the settings for the mesh of a team, and create its directory.

    The mesh gets its own port and directory, and never acts as a seed. Raises UserError if the directory cannot be
    created.
    """
    listen, directory = config.peer_listen, directory_of(config.data, swarm)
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


def in_only_swarm(config: Config) -> Config:
    """Return `config`, with the first saved team in place of the public swarm if the node cannot join the latter.

    Raises UserError if DATA/swarms.json is damaged.
    """
    if not config.mesh or config.swarm.secret is not None or not is_for_own_swarms_only(config):
        return config
    first = next(iter(read_own_swarms(config.data).values()), None)
    return config if first is None else replace(config, swarm=first.setting, peers=(*config.peers, *first.peers))


class Swarms:
    """The swarms that a node belongs to, and their meshes.

    The constructor reads the saved teams and tells `privacy` which private paths they share. `build` then creates the
    first mesh, and `start` runs all of them.

    `problem` is the reason why the node runs no mesh, or None. Teams are saved even then. `on_new_first` is called
    whenever `first` becomes a different mesh.
    """

    def __init__(self, config: Config, privacy: Privacy, nursery: Tasks, limits: MeshLimits) -> None:
        self.problem = why_no_mesh(config)
        self.neighbours = MeshCommands(self.meshes, self.problem)
        if config.mesh and self.problem is not None and is_for_own_swarms_only(config):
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
        self._alone = SharingPolicy("", lambda _: True, is_public=False)
        self._privacy = privacy
        # The teams in DATA/swarms.json, by name.
        self._kept: dict[str, OwnSwarm] = {}
        try:
            self._kept = read_own_swarms(config.data)
            # Do this before any task starts, so that none can leak these paths.
            privacy.share(SharedPaths.of(config, self._kept.values()))
        except UserError as error:
            log.warning("failed to load teams; not joining any of them", reason=str(error))
        self._entries: list[SwarmEntry] = []  # has two runners for a team that is rotating its secret
        # during a rotation, maps the old setting to the new one
        self._followers: dict[SwarmSetting, SwarmSetting] = {}
        self._changing = trio.Lock()

    def build(self, parts: MeshParts, replicator: Replicator | None) -> None:
        """Create the mesh of the first swarm. Raises CannotListenForPeers.

        Call this before `start`, and only if `problem` is None. `replicator` is None unless the node is a seed.
        """
        self._parts = parts
        self.neighbours.replicator = replicator
        self._add(self._config, parts, (PEER_PORT,))

    def meshes(self) -> list[Mesh]:
        """Return the current meshes, starting with `first`. Do not keep them: a mesh is replaced when it restarts."""
        return [runner.mesh for runner in self._entries]

    @property
    def first(self) -> Mesh | None:
        """The mesh of the first swarm, or None if the node is in no swarm."""
        return self._entries[0].mesh if self._entries else None

    @property
    def address(self) -> str | None:
        """The `host:port` at which peers of the first swarm reach this node."""
        return None if self.first is None else self.first.address

    @property
    def policy(self) -> SharingPolicy:
        """The sharing policy of the first swarm. Even without a swarm, it knows whether the connection is metered."""
        return self._alone if self.first is None else self.first.policy

    def checksum_peers(self) -> PeerChecksumSource:
        """Return the source that requests checksum records from peers."""
        return NoPeers() if self.first is None else self.first.checksums

    def record_home(self, module: ModuleVersion) -> str | None:
        """Return the ID of the home to ask for the checksum record of `module`, or None if there is none to ask."""
        mesh = self.first
        return mesh.peers.record_home(module) if mesh is not None and mesh.policy.may_look_up(module.path) else None

    def sharing(self, path: str) -> list[str]:
        """Return the names of the teams that share this private module path."""
        return [mesh.swarm.name for mesh in self.meshes() if mesh.policy.owns(path)]

    def owns(self, swarm: SwarmSetting, path: str) -> bool:
        """Return whether `swarm` shares this private module path. During a rotation, the old secret counts too."""
        owner = self._privacy.owner(path)
        return owner is not None and owner in (swarm, self._followers.get(swarm))

    def report(self) -> list[dict[str, Any]]:
        """Return `swarms` of `status --json`, starting with the first swarm.

        Each item has the swarm's `name`, the number of connected `members`, those members as `nodes`, this node's
        `address` in the swarm, and the `patterns` of the private paths that the swarm shares.
        """
        saved = {swarm.setting: swarm for swarm in self._kept.values()}
        settings = dict.fromkeys([*(runner.setting for runner in self._entries[:1]), *saved])
        return [_report(setting.name, saved.get(setting), self._mesh_of(setting)) for setting in settings]

    def _mesh_of(self, swarm: SwarmSetting) -> Mesh | None:
        return next((runner.mesh for runner in self._entries if runner.setting == swarm), None)

    def patterns(self) -> str:
        """Return the patterns of all private paths that the node's teams share, separated by commas."""
        return self._privacy.shared.patterns()

    def notes(self, name: str) -> list[str]:
        """Return the reasons why some patterns of the team `name` share nothing. See SharedPaths."""
        return self._privacy.shared.notes(name)

    async def start(self) -> None:
        """Start the meshes of all swarms. Without a mesh, only monitor whether the connection is metered."""
        if self.neighbours.replicator is not None:
            await self._nursery.start(supervised, "seed replication", self.neighbours.replicator.run)
        if self._entries:
            await self._nursery.start(self._entries[0].run)
        else:
            watch = UploadPolicy(self._config.upload_limit, self._config.metered, self._alone, lambda: None)
            await self._nursery.start(supervised, "metered connection monitor", watch.run)
        for swarm in self._kept.values():
            try:
                await self._begin(swarm)
            except UserError as error:
                log.warning("failed to rejoin team", swarm=swarm.name, reason=str(error))

    async def join(self, swarm: OwnSwarm) -> list[str]:
        """Join a team and save it for future starts. Raises UserError.

        Returns the addresses at which teammates can reach this node.
        """
        async with self._changing:
            saved = with_own_swarm(await self._read(), swarm, self._config.swarm)
            old, new = self._kept.get(swarm.name), saved[swarm.name]
            if old is not None and old.secret != new.secret:
                await self._follow(old, new, saved)
                self._nursery.start_soon(self._leave_old, old, new)
            else:
                await self._keep(saved)
                if new != old or self._mesh_of(new.setting) is None:
                    await self._end(new.name)
                    await self._begin(new)
            return list(map(str, self._endpoints(new)))

    async def leave(self, name: str) -> bool:
        """Leave a team and delete its secret. Return False if the node was not in it. Raises UserError."""
        async with self._changing:
            saved = await self._read()
            swarm = saved.pop(name, None)
            if swarm is None:
                return False
            await self._keep(saved)
            await self._end(name)
            await trio.to_thread.run_sync(remove_tree, directory_of(self._config.data, swarm))
            return True

    def find(self, name: str) -> OwnSwarm | None:
        """Return the team as in an invite, with this node's addresses, or None if the node is not in it."""
        found = self._kept.get(name)
        if found is None and name == self._config.swarm.name and self._config.swarm.secret is not None:
            found = OwnSwarm(name, self._config.swarm.secret)
        if found is None or not (endpoints := self._endpoints(found)):
            return found
        return replace(
            found, peers=tuple(Address(endpoint.host, endpoint.port) for endpoint in endpoints[:MAX_ADDRESSES])
        )

    def _endpoints(self, swarm: OwnSwarm) -> Sequence[Endpoint]:
        """Return the endpoints at which the members of `swarm` can reach this node."""
        mesh = self._mesh_of(swarm.setting)
        return () if mesh is None else mesh.presence.endpoints

    # Secret rotation

    async def rotate(self, name: str, without: str | None) -> tuple[str | None, dict[str, str | None]]:
        """Switch a team to a new secret, and send it to the connected members. Raises UserError.

        The member whose ID starts with `without` is revoked: it does not get the secret. Returns that member's full
        ID, and for each other member None or the reason why it did not accept the secret.
        """
        async with self._changing:
            saved = await self._read()
            old = saved.get(name)
            if old is None:
                raise UserError(
                    f"cannot rotate the secret: this node has not joined a team named {printable(name)}"
                    f"\nhint: list your teams with `{hint('swarm list')}`"
                )
            mesh = self._mesh_of(old.setting)
            members = frozenset[str]() if mesh is None else mesh.links.linked() | mesh.peers.known
            revoked = _member(members, without) if without else None
            new = replace(old, secret=new_secret(old.secret), peers=())
            await self._follow(old, new, {**saved, name: new}, revoked)
        try:
            new_mesh = self._mesh_of(new.setting)
            if mesh is None or new_mesh is None:
                return revoked, {}
            return revoked, await hand_over(mesh, new_mesh, members - {revoked}, revoked, self._nursery)
        finally:
            self._nursery.start_soon(self._leave_old, old, new)

    async def _told(self, mesh: Mesh, call: PeerRequest) -> None:
        with trio.CancelScope(shield=True):  # finish even if the sender disconnects
            found = await self._take(mesh, call.peer, call.message)
        if isinstance(found, str):
            await call.refuse(FIRST_OWN_CODE, found)
        else:
            await call.reply(SecretTaken(addresses_of(found)))

    async def _take(self, mesh: Mesh, sender: str, told: NewSecret) -> Mesh | str:
        """Adopt a new secret that a teammate sent over `mesh`. Return the new mesh, or the reason for refusing."""
        async with self._changing:
            old = self._kept.get(mesh.swarm.name)
            new_mesh = None if old is None else self._mesh_of(old.setting)
            if old is None or new_mesh is None or old.secret not in (mesh.swarm.secret, told.secret):
                return "it has left the team or already has a different secret"
            if old.secret == told.secret:
                return new_mesh
            new = replace(old, secret=told.secret, peers=())
            try:
                await self._follow(old, new, with_own_swarm(await self._read(), new, self._config.swarm), told.out)
            except UserError as error:
                return str(error).partition("\nhint: ")[0]  # the hint is useless on the sender's machine
            new_mesh = self._mesh_of(new.setting)
        assert new_mesh is not None
        log.info("a teammate rotated the team's secret", swarm=new.name, without=printable(told.out or ""))
        self._nursery.start_soon(meet, new_mesh, sender, told.addresses)
        self._nursery.start_soon(self._pass_on, mesh, new_mesh, old, new, told.out)
        return new_mesh

    async def _pass_on(self, mesh: Mesh, now: Mesh, old: OwnSwarm, new: OwnSwarm, out: str | None) -> None:
        """Forward the new secret to the leaves, which only directors are connected to, and then stop the old mesh."""
        await hand_over(mesh, now, mesh.links.linked() - mesh.peers.known, out, self._nursery)
        await self._leave_old(old, new)

    async def _follow(self, old: OwnSwarm, new: OwnSwarm, kept: dict[str, OwnSwarm], out: str | None = None) -> None:
        """Start a mesh with the new secret, and save the list `saved`, which contains it. Raises UserError.

        The meshes with older secrets keep running, but accept no new members and disconnect `revoked`.
        """
        earlier = [mesh for mesh in self.meshes() if mesh.swarm.name == old.name]
        if len(earlier) >= (max_secrets := self._limits.members.secrets):
            raise UserError(
                f"rate limited: the secret of {old.name} was just rotated {max_secrets} times"
                "\nhint: try again in a minute"
            )
        await self._begin(new)
        self._followers[old.setting] = new.setting
        try:
            await self._keep(kept)
        except UserError:
            del self._followers[old.setting]
            await self._end(new.name, new.secret)
            raise
        for mesh in earlier:
            mesh.links.keep_only((mesh.links.linked() | mesh.peers.known) - {out}, CHANGED)

    async def _leave_old(self, old: OwnSwarm, new: OwnSwarm) -> None:
        """Stop the old mesh once its members have connected to the new one and finished downloading."""
        old_mesh, mesh = self._mesh_of(old.setting), self._mesh_of(new.setting)
        if old_mesh is not None and mesh is not None:
            with trio.move_on_after(self._limits.swarms.meeting):
                while not old_mesh.links.linked() <= mesh.links.linked():  # noqa: ASYNC110 - either may change
                    await trio.sleep(LOOK)
            if old.setting == self._config.swarm and (latest := self._kept.get(old.name)) is not None:
                self._entries.sort(key=lambda runner: runner.setting != latest.setting)
                self._config = replace(self._config, swarm=self._entries[0].setting)
            with trio.move_on_after(self._limits.swarms.last_uploads):
                await old_mesh.links.finish(CHANGED)
        await self._end(old.name, old.secret)
        self._lead()
        self._followers.pop(old.setting, None)
        await trio.to_thread.run_sync(remove_tree, directory_of(self._config.data, old))

    async def _keep(self, swarms: dict[str, OwnSwarm]) -> None:
        """Write the list of teams to disk, and update the private paths that they share. Raises UserError."""
        await trio.to_thread.run_sync(write_own_swarms, self._config.data, swarms.values())
        await trio.to_thread.run_sync(self._privacy.share, SharedPaths.of(self._config, swarms.values()))
        self._kept = swarms

    async def _read(self) -> dict[str, OwnSwarm]:
        return await trio.to_thread.run_sync(read_own_swarms, self._config.data)

    async def _begin(self, swarm: OwnSwarm) -> None:
        """Start the mesh for a team, unless it is running or the node has no meshes. Raises UserError."""
        if self._parts is None or self._mesh_of(swarm.setting) is not None:
            return  # two meshes in one swarm would each see the other as a node with a duplicate key
        config = config_of(self._config, swarm)
        try:
            runner = self._add(config, self._parts, PORTS)
        except OSError as error:
            raise UserError(f"cannot use {config.data}: {error.strerror or error}") from error
        with trio.CancelScope(shield=True):  # every runner in the list must be running
            await self._nursery.start(runner.run)

    def _add(self, config: Config, parts: MeshParts, ports: Sequence[int]) -> SwarmEntry:
        policy = SharingPolicy(
            parts.checksums.name,
            self._privacy.is_private,
            is_public=config.swarm.secret is None,
            owns=partial(self.owns, config.swarm),
        )
        runner = SwarmEntry(config, parts, policy, ports, self._connect, self._limits)
        policy.paused = self.policy.paused
        self._entries.append(runner)
        self._connect(runner)
        return runner

    def _connect(self, entry: SwarmEntry) -> None:
        """Set up a runner's new mesh. Teammates cannot rotate a secret that comes only from the `swarm` setting."""
        if entry.mesh is not self.first or any(swarm.setting == entry.setting for swarm in self._kept.values()):
            entry.mesh.links.on(NewSecret, partial(self._told, entry.mesh))
        self._lead()

    def _lead(self) -> None:
        """Give the first mesh its extra duties, unless the mesh that had them is still running."""
        if self.first is not None and not any(mesh.is_first.is_set() for mesh in self.meshes()):
            self.first.is_first.set()
            if self.neighbours.replicator is not None:
                self.neighbours.replicator.serve(self.first)
            self.on_new_first()

    async def _end(self, name: str, secret: bytes | None = None) -> None:
        """Stop the team's mesh for `secret`, or all of its meshes.

        The team stays saved, and the first mesh is never stopped.
        """
        for runner in self._entries[1:]:
            if runner.setting.name == name and secret in (None, runner.setting.secret):
                with trio.CancelScope(shield=True):  # finish even if the command disconnects
                    await runner.end()
                self._entries = [other for other in self._entries if other is not runner]

    async def withdraw_private(self, *, task_status: trio.TaskStatus[None]) -> None:
        """Update the first mesh's advertisements whenever the private patterns change. Runs until canceled.

        Files whose paths became private are withdrawn, and those whose paths became public are advertised again.
        """
        task_status.started()
        before = self._privacy.state
        while True:
            await trio.sleep(self._limits.swarms.private_look)
            if (now := self._privacy.state) != before and self.first is not None:
                self.first.offers.reconsider()
                before = now

    def pardon_all(self) -> None:
        """Lift the bans on peers that failed to deliver files, in all meshes."""
        for mesh in self.meshes():
            mesh.pardon_all()

    async def finish_uploads(self) -> None:
        """Wait until canceled, and then give the uploads in flight a limited time to finish."""
        try:
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + self._limits.swarms.handover):
                for mesh in self.meshes():
                    await mesh.sender.wait_idle()

    async def say_farewell(self) -> None:
        """Release the node's leases in all swarms and notify its peers, because the node is stopping."""
        async with trio.open_nursery() as nursery:
            for runner in self._entries:
                nursery.start_soon(runner.say_farewell)

    def close(self) -> None:
        """Close the sockets of all meshes, including one that was built but never ran."""
        for mesh in self.meshes():
            mesh.sockets.close()


class SwarmsAtRest(Swarms):
    """The swarms of a node that is not running. `problem` and the addresses describe its next start."""

    def __init__(self, config: Config, privacy: Privacy, nursery: Tasks) -> None:
        super().__init__(config, privacy, nursery, MeshLimits())

    def _endpoints(self, swarm: OwnSwarm) -> Sequence[Endpoint]:
        """Choose the port that the node will use for `swarm`, and return its endpoints. Raises UserError."""
        config = in_only_swarm(self._config)
        self.problem = why_no_mesh(config)
        if self.problem is not None:
            return ()
        swarm_config, ports = (
            (config, (PEER_PORT,)) if swarm.setting == config.swarm else (config_of(config, swarm), PORTS)
        )
        with closing(open_sockets(swarm_config.peer_listen, swarm_config.data, ports)) as sockets:
            return current_presence(swarm_config.peer_listen, sockets.port)[0].endpoints


def _report(name: str, swarm: OwnSwarm | None, mesh: Mesh | None) -> dict[str, Any]:
    nodes = [] if mesh is None else sorted(mesh.connected())
    names = {} if mesh is None else mesh.context.names.shown(nodes)
    return {
        "name": name,
        "members": len(nodes),
        "nodes": [
            {"node_id": node, "name": names.get(node), "address": _host_of(mesh, node)}
            for node in nodes
            if mesh is not None
        ],
        "address": None if mesh is None else mesh.address,
        "patterns": "" if swarm is None else str(swarm.patterns),
    }


def _host_of(mesh: Mesh, node: str) -> str | None:
    return mesh.links.host(node) or next((endpoint.host for endpoint in mesh.own_record.addresses(node)), None)


def _member(members: Iterable[str], beginning: str) -> str:
    """Return the member whose ID starts with `prefix`. Raises UserError unless there is exactly one."""
    found = [node for node in members if node.startswith(beginning)]
    if len(found) == 1:
        return found[0]
    if found:
        raise UserError(
            f"secret not rotated: several teammates have a node ID that starts with {beginning}"
            "\nhint: use a longer prefix"
        )
    connected = ", ".join(sorted(node[:SHOWN] for node in members)) or "none"
    raise UserError(
        f"secret not rotated: no connected teammate's node ID starts with {printable(beginning)}"
        f" (connected: {connected})"
        "\nhint: if that machine is offline, omit `--without`; only connected teammates receive the new secret"
    )
