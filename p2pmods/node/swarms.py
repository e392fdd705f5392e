"""The list of a node's swarms: first the one of the settings, then those that `p2pmods swarm` created or joined.

Only the first has the directory, the seed's copies and the port 3071, and the node stays in it until it stops.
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

DIRECTORY: Final = "swarms"  # in the data directory
PORTS: Final = range(PEER_PORT + 1, PEER_PORT + 1 + MAX_SWARMS)  # for a rule of a firewall
LOOK: Final = 0.05  # seconds between two looks at who is there
CHANGED: Final = "the team's secret was rotated"
SHOWN: Final = 8  # characters of a node id

log = structlog.get_logger()


def directory_of(data: Path, swarm: OwnSwarm) -> Path:
    """The directory of the node's mesh in `swarm`, below the data directory."""
    return data / DIRECTORY / Swarm(swarm.name, swarm.secret).discovery_tag


def config_of(config: Config, swarm: OwnSwarm) -> Config:
    """The settings of the mesh in `swarm`: a port and a directory of its own, which is made here, and no copies
    for others. UserError when it cannot be made."""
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
    """`config` as it is, or in the first swarm that was joined, where it may not be in the public one.

    UserError when DATA/swarms.json is damaged.
    """
    if not config.mesh or config.swarm.secret is not None or not is_for_own_swarms_only(config):
        return config
    first = next(iter(read_own_swarms(config.data).values()), None)
    return config if first is None else replace(config, swarm=first.setting, peers=(*config.peers, *first.peers))


class Swarms:
    """`problem` says why the node is in none of them, though they are kept; None when it is in all.

    `privacy` is told which paths the members share. `on_new_first` is called when `first` is another mesh.
    """

    def __init__(self, config: Config, privacy: Privacy, nursery: Tasks, limits: MeshLimits) -> None:
        self.problem = why_no_mesh(config)
        self.neighbours = MeshCommands(self.meshes, self.problem)
        if config.mesh and self.problem is not None and is_for_own_swarms_only(config):
            self.problem = (  # see `in_only_swarm`
                "it started with a custom checksum database and no team, which turns off peer sharing"
                "\nhint: restart the node, then run this command again"
            )
        self.on_new_first: Callable[[], None] = lambda: None
        self._config = config
        self._parts: MeshParts | None = None  # set by `build`
        self._limits = limits
        self._nursery = nursery
        self._alone = SharingPolicy("", lambda _: True, is_public=False)
        self._privacy = privacy
        self._kept: dict[str, OwnSwarm] = {}
        try:
            self._kept = read_own_swarms(config.data)
            privacy.share(SharedPaths.of(config, self._kept.values()))  # now: no work here may name their paths
        except UserError as error:
            log.warning("failed to load teams; not joining any of them", reason=str(error))
        self._entries: list[SwarmEntry] = []  # a swarm that changes its secret is there twice
        self._followers: dict[SwarmSetting, SwarmSetting] = {}  # by what they were before
        self._changing = trio.Lock()

    def build(self, parts: MeshParts, replicator: Replicator | None) -> None:
        """Before `start`, where no `problem` forbids a mesh. Raises CannotListenForPeers."""
        self._parts = parts
        self.neighbours.replicator = replicator
        self._add(self._config, parts, (PEER_PORT,))

    def meshes(self) -> list[Mesh]:
        return [entry.mesh for entry in self._entries]

    @property
    def first(self) -> Mesh | None:
        """None for a node in no swarm."""
        return self._entries[0].mesh if self._entries else None

    @property
    def address(self) -> str | None:
        """`host:port` for the peers of the first."""
        return None if self.first is None else self.first.address

    @property
    def policy(self) -> SharingPolicy:
        """It knows in no swarm too whether this machine's connection is metered."""
        return self._alone if self.first is None else self.first.policy

    def checksum_peers(self) -> PeerChecksumSource:
        """The peers to ask for records."""
        return NoPeers() if self.first is None else self.first.checksums

    def record_home(self, module: ModuleVersion) -> str | None:
        """Return the ID of the home to ask for the checksum record of `module`, or None if there is none to ask."""
        mesh = self.first
        return mesh.peers.record_home(module) if mesh is not None and mesh.policy.may_look_up(module.path) else None

    def sharing(self, path: str) -> list[str]:
        """The names of the swarms whose members share this private path."""
        return [mesh.swarm.name for mesh in self.meshes() if mesh.policy.owns(path)]

    def owns(self, swarm: SwarmSetting, path: str) -> bool:
        """Whether the members of `swarm` share the private module path, also while it changes its secret."""
        owner = self._privacy.owner(path)
        return owner is not None and owner in (swarm, self._followers.get(swarm))

    def report(self) -> list[dict[str, Any]]:
        """`swarms` of `status --json`: `name`, `members` that are connected, and which `nodes` these are, this node's
        `address` for them, the `patterns` of private paths that they share; first the swarm of the settings."""
        kept = {swarm.setting: swarm for swarm in self._kept.values()}
        settings = dict.fromkeys([*(entry.setting for entry in self._entries[:1]), *kept])
        return [_report(one.name, kept.get(one), self._mesh_of(one)) for one in settings]

    def _mesh_of(self, swarm: SwarmSetting) -> Mesh | None:
        return next((entry.mesh for entry in self._entries if entry.setting == swarm), None)

    def patterns(self) -> str:
        """The patterns of all private paths that members of these swarms share, with commas between them."""
        return self._privacy.shared.patterns()

    def notes(self, name: str) -> list[str]:
        """Why some patterns of the swarm `name` share nothing; see SharedPaths."""
        return self._privacy.shared.notes(name)

    async def start(self) -> None:
        """Be a member of all of them, or in none watch the connection alone."""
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
        """Join it now and at each start; returns this node's addresses for its members. Raises UserError."""
        async with self._changing:
            kept = with_own_swarm(await self._read(), swarm, self._config.swarm)
            old, new = self._kept.get(swarm.name), kept[swarm.name]
            if old is not None and old.secret != new.secret:
                await self._follow(old, new, kept)
                self._nursery.start_soon(self._leave_old, old, new)
            else:
                await self._keep(kept)
                if new != old or self._mesh_of(new.setting) is None:
                    await self._end(new.name)
                    await self._begin(new)
            return list(map(str, self._endpoints(new)))

    async def leave(self, name: str) -> bool:
        """Leave the swarm and forget its secret; False when the node was not in it. Raises UserError."""
        async with self._changing:
            kept = await self._read()
            swarm = kept.pop(name, None)
            if swarm is None:
                return False
            await self._keep(kept)
            await self._end(name)
            await trio.to_thread.run_sync(remove_tree, directory_of(self._config.data, swarm))
            return True

    def find(self, name: str) -> OwnSwarm | None:
        """The swarm as an invitation has it, with this node's addresses; None when the node is not in it."""
        found = self._kept.get(name)
        if found is None and name == self._config.swarm.name and self._config.swarm.secret is not None:
            found = OwnSwarm(name, self._config.swarm.secret)
        if found is None or not (endpoints := self._endpoints(found)):
            return found
        return replace(found, peers=tuple(Address(one.host, one.port) for one in endpoints[:MAX_ADDRESSES]))

    def _endpoints(self, swarm: OwnSwarm) -> Sequence[Endpoint]:
        """Where its members find this node."""
        mesh = self._mesh_of(swarm.setting)
        return () if mesh is None else mesh.presence.endpoints

    # Another secret

    async def rotate(self, name: str, without: str | None) -> tuple[str | None, dict[str, str | None]]:
        """Go on under a new secret, and hand that to the connected members, except the one whose id begins with
        `without`.

        Returns that member, and for each of the others why it did not take the secret, None when it did. Raises
        UserError.
        """
        async with self._changing:
            kept = await self._read()
            old = kept.get(name)
            if old is None:
                raise UserError(
                    f"cannot rotate the secret: this node has not joined a team named {printable(name)}"
                    f"\nhint: list your teams with `{hint('swarm list')}`"
                )
            mesh = self._mesh_of(old.setting)
            members = frozenset[str]() if mesh is None else mesh.links.linked() | mesh.peers.known
            out = _member(members, without) if without else None
            new = replace(old, secret=new_secret(old.secret), peers=())
            await self._follow(old, new, {**kept, name: new}, out)
        try:
            now = self._mesh_of(new.setting)
            if mesh is None or now is None:
                return out, {}
            return out, await hand_over(mesh, now, members - {out}, out, self._nursery)
        finally:
            self._nursery.start_soon(self._leave_old, old, new)

    async def _told(self, mesh: Mesh, call: PeerRequest) -> None:
        with trio.CancelScope(shield=True):  # the member may hang up
            found = await self._take(mesh, call.peer, call.message)
        if isinstance(found, str):
            await call.refuse(FIRST_OWN_CODE, found)
        else:
            await call.reply(SecretTaken(addresses_of(found)))

    async def _take(self, mesh: Mesh, sender: str, told: NewSecret) -> Mesh | str:
        """The mesh under this secret with which the swarm of `mesh` goes on; or why it does not."""
        async with self._changing:
            old = self._kept.get(mesh.swarm.name)
            now = None if old is None else self._mesh_of(old.setting)
            if old is None or now is None or old.secret not in (mesh.swarm.secret, told.secret):
                return "it has left the team or already has a different secret"
            if old.secret == told.secret:
                return now
            new = replace(old, secret=told.secret, peers=())
            try:
                await self._follow(old, new, with_own_swarm(await self._read(), new, self._config.swarm), told.out)
            except UserError as error:
                return str(error).partition("\nhint: ")[0]  # the hint is of no use on another machine
            now = self._mesh_of(new.setting)
        assert now is not None
        log.info("a teammate rotated the team's secret", swarm=new.name, without=printable(told.out or ""))
        self._nursery.start_soon(meet, now, sender, told.addresses)
        self._nursery.start_soon(self._pass_on, mesh, now, old, new, told.out)
        return now

    async def _pass_on(self, mesh: Mesh, now: Mesh, old: OwnSwarm, new: OwnSwarm, out: str | None) -> None:
        """Tell the members that only directors have links to, and leave the old swarm."""
        await hand_over(mesh, now, mesh.links.linked() - mesh.peers.known, out, self._nursery)
        await self._leave_old(old, new)

    async def _follow(self, old: OwnSwarm, new: OwnSwarm, kept: dict[str, OwnSwarm], out: str | None = None) -> None:
        """Be a member under the new secret too, now and at the next start. Under the old one there are no more new
        members from now on, and `out` gets nothing. Raises UserError."""
        earlier = [mesh for mesh in self.meshes() if mesh.swarm.name == old.name]
        if len(earlier) >= (most := self._limits.members.secrets):
            raise UserError(
                f"rate limited: the secret of {old.name} was just rotated {most} times\nhint: try again in a minute"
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
        """End the membership under the old secret, once its members were met under the new one and have got what they
        are receiving."""
        before, mesh = self._mesh_of(old.setting), self._mesh_of(new.setting)
        if before is not None and mesh is not None:
            with trio.move_on_after(self._limits.swarms.meeting):
                while not before.links.linked() <= mesh.links.linked():  # noqa: ASYNC110 - either may change
                    await trio.sleep(LOOK)
            if old.setting == self._config.swarm and (latest := self._kept.get(old.name)) is not None:
                self._entries.sort(key=lambda entry: entry.setting != latest.setting)
                self._config = replace(self._config, swarm=self._entries[0].setting)
            with trio.move_on_after(self._limits.swarms.last_uploads):
                await before.links.finish(CHANGED)
        await self._end(old.name, old.secret)
        self._lead()
        self._followers.pop(old.setting, None)
        await trio.to_thread.run_sync(remove_tree, directory_of(self._config.data, old))

    async def _keep(self, swarms: dict[str, OwnSwarm]) -> None:
        """Now and at the next start. Raises UserError."""
        await trio.to_thread.run_sync(write_own_swarms, self._config.data, swarms.values())
        await trio.to_thread.run_sync(self._privacy.share, SharedPaths.of(self._config, swarms.values()))
        self._kept = swarms

    async def _read(self) -> dict[str, OwnSwarm]:
        return await trio.to_thread.run_sync(read_own_swarms, self._config.data)

    async def _begin(self, swarm: OwnSwarm) -> None:
        """Raises UserError."""
        if self._parts is None or self._mesh_of(swarm.setting) is not None:
            return  # two meshes of one node in one swarm would take each other for clones
        config = config_of(self._config, swarm)
        try:
            entry = self._add(config, self._parts, PORTS)
        except OSError as error:
            raise UserError(f"cannot use {config.data}: {error.strerror or error}") from error
        with trio.CancelScope(shield=True):  # an entry in the list runs
            await self._nursery.start(entry.run)

    def _add(self, config: Config, parts: MeshParts, ports: Sequence[int]) -> SwarmEntry:
        policy = SharingPolicy(
            parts.checksums.name,
            self._privacy.is_private,
            is_public=config.swarm.secret is None,
            owns=partial(self.owns, config.swarm),
        )
        entry = SwarmEntry(config, parts, policy, ports, self._connect, self._limits)
        policy.paused = self.policy.paused
        self._entries.append(entry)
        self._connect(entry)
        return entry

    def _connect(self, entry: SwarmEntry) -> None:
        """Its mesh is new. A secret that only the settings hold, no member can change."""
        if entry.mesh is not self.first or any(swarm.setting == entry.setting for swarm in self._kept.values()):
            entry.mesh.links.on(NewSecret, partial(self._told, entry.mesh))
        self._lead()

    def _lead(self) -> None:
        """Give the first mesh its tasks, once the one that had them is gone."""
        if self.first is not None and not any(mesh.is_first.is_set() for mesh in self.meshes()):
            self.first.is_first.set()
            if self.neighbours.replicator is not None:
                self.neighbours.replicator.serve(self.first)
            self.on_new_first()

    async def _end(self, name: str, secret: bytes | None = None) -> None:
        """Stop being a member for now: under this secret, or under all that the swarm had."""
        for entry in self._entries[1:]:
            if entry.setting.name == name and secret in (None, entry.setting.secret):
                with trio.CancelScope(shield=True):  # who asked for it may hang up
                    await entry.end()
                self._entries = [one for one in self._entries if one is not entry]

    async def withdraw_private(self, *, task_status: trio.TaskStatus[None]) -> None:
        """Until cancelled: stop advertising files whose paths became private, and advertise others again."""
        task_status.started()
        before = self._privacy.state
        while True:
            await trio.sleep(self._limits.swarms.private_look)
            if (now := self._privacy.state) != before and self.first is not None:
                self.first.offers.reconsider()
                before = now

    def pardon_all(self) -> None:
        """Forgive all peers that failed."""
        for mesh in self.meshes():
            mesh.pardon_all()

    async def finish_uploads(self) -> None:
        """Wait to be cancelled, and then for the uploads under way."""
        try:
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + self._limits.swarms.handover):
                for mesh in self.meshes():
                    await mesh.sender.wait_idle()

    async def say_farewell(self) -> None:
        """The node stops."""
        async with trio.open_nursery() as nursery:
            for entry in self._entries:
                nursery.start_soon(entry.say_farewell)

    def close(self) -> None:
        """Close the sockets, also of a mesh that was built but never ran."""
        for mesh in self.meshes():
            mesh.sockets.close()


class SwarmsAtRest(Swarms):
    """Those of a node that does not run: `problem` and addresses are those of its next start."""

    def __init__(self, config: Config, privacy: Privacy, nursery: Tasks) -> None:
        super().__init__(config, privacy, nursery, MeshLimits())

    def _endpoints(self, swarm: OwnSwarm) -> Sequence[Endpoint]:
        """Its port is chosen now. Raises UserError."""
        config = in_only_swarm(self._config)
        self.problem = why_no_mesh(config)
        if self.problem is not None:
            return ()
        own, ports = (config, (PEER_PORT,)) if swarm.setting == config.swarm else (config_of(config, swarm), PORTS)
        with closing(open_sockets(own.peer_listen, own.data, ports)) as sockets:
            return current_presence(own.peer_listen, sockets.port)[0].endpoints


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
    return mesh.links.host(node) or next((one.host for one in mesh.own_record.addresses(node)), None)


def _member(members: Iterable[str], beginning: str) -> str:
    """The node whose id begins so. UserError when there is none, or several."""
    found = [node for node in members if node.startswith(beginning)]
    if len(found) == 1:
        return found[0]
    if found:
        raise UserError(
            f"secret not rotated: several teammates have a node ID that starts with {beginning}"
            "\nhint: use a longer prefix"
        )
    there = ", ".join(sorted(node[:SHOWN] for node in members)) or "none"
    raise UserError(
        f"secret not rotated: no connected teammate's node ID starts with {printable(beginning)} (connected: {there})"
        "\nhint: if that machine is offline, omit `--without`; only connected teammates receive the new secret"
    )
