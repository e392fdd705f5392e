"""Manages the swarms that a node belongs to, and runs a mesh for each.

`Memberships` says which swarms those are. Each command saves new memberships, and `Swarms._update_meshes` then stops
and starts meshes to match. A team that is rotating its secret has two meshes for a while; see `rotation.py`.

All meshes do the same work, and differ only in where they listen. The swarm in the `swarm` setting has the *main
port* (3071 or `peer_listen`), and keeps its files in the data directory itself. Every other swarm has its own port
and its own subdirectory of DATA/swarms, so joining or leaving one swarm never moves another.
"""

from __future__ import annotations

from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.supervision import supervised
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import UserError, printable
from p2pmods.base.problems import HINT
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.state_files import BrokenFile, DamagedFile
from p2pmods.base.util.listeners import Listeners
from p2pmods.config.policy.rules import Rules
from p2pmods.config.privacy.team_paths import SharedPaths
from p2pmods.config.settings.load import has_custom_sumdb
from p2pmods.config.settings.network_policy import NetworkPolicy
from p2pmods.config.settings.rule_reloading import TeamRestrictions
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.joined_swarms import (
    MAX_ADDRESSES,
    MAX_SWARMS,
    Memberships,
    PrivateSwarm,
    no_administrator_error,
    read_memberships,
)
from p2pmods.config.state.saved_names import read_names
from p2pmods.config.state.saved_port import read_port
from p2pmods.config.state.team_document import with_policy_copies
from p2pmods.config.values.private_lists import PrivateLists
from p2pmods.config.values.values import PEER_PORT, PUBLIC_SWARM, TEAM_PORT, Address, Replicate, SwarmSetting
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.mesh.all_meshes import AllSumdbPeers, directories
from p2pmods.mesh.discovery.bind_peer_port import PORT_FILE, open_sockets, save_port
from p2pmods.mesh.discovery.interfaces import LocalAddresses, read_local_addresses
from p2pmods.mesh.discovery.known_peers import KnownPeers
from p2pmods.mesh.limits import MeshLimits
from p2pmods.mesh.membership.machine_names import own_name
from p2pmods.mesh.report import swarm_report
from p2pmods.mesh.sharing_policy import SharingPolicy
from p2pmods.mesh.team.administered_teams import AdministeredTeams
from p2pmods.mesh.team.rotation import ROTATED_REASON, Rotation
from p2pmods.mesh.team.secret_rotation import announce_leaving
from p2pmods.node.control.mesh_commands import MeshCommands
from p2pmods.node.mesh_loader import load_in_thread, load_runner
from p2pmods.node.mesh_parts import (
    CUSTOM_SUMDB,
    mesh_problem,
    swarm_identity,
)
from p2pmods.node.nearby import NearbySharing
from p2pmods.store.datadir.fs import make_directories, remove_tree
from p2pmods.store.datadir.identity_file import saved_node_id

if TYPE_CHECKING:
    from collections import Counter
    from collections.abc import Callable, Mapping, Sequence
    from pathlib import Path

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.base.reports.mesh import NearbyResponse, SwarmReport
    from p2pmods.base.reports.rotation import RotationReport
    from p2pmods.base.reports.team import TeamReport
    from p2pmods.builds.replication.seed_queue import SeedQueue
    from p2pmods.config import Config
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.config.settings.rule_reloading import LiveRules
    from p2pmods.config.state.nearby import Nearby
    from p2pmods.config.state.team_document import SavedDocument
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.mesh.links.confinement import Confinement
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.mesh.team.administration import Administration
    from p2pmods.mesh.team.report import TeamView
    from p2pmods.node.mesh_parts import MeshParts
    from p2pmods.node.swarm_runner import SwarmRunner
    from p2pmods.protocol.identity.records import Endpoint
    from p2pmods.sources.sumdb_client.peer_source import PeerSumdbSource
    from p2pmods.store.index.audit import AuditLog

# The subdirectory of the data directory that contains one directory for each team.
SWARMS_DIRECTORY: Final = DeclaredFile.TEAM_PORTS.file_name
# The ports for teams. The range is fixed so that a firewall rule can allow it.
TEAM_PORTS: Final = range(TEAM_PORT, TEAM_PORT + MAX_SWARMS)

log = structlog.get_logger()


def swarm_directory(data: Path, swarm: SwarmSetting) -> Path:
    """Return the directory for the files of a swarm that does not have the main port."""
    return data / SWARMS_DIRECTORY / swarm_identity(swarm).discovery_tag


class Swarms:
    """The swarms that a node belongs to, and their meshes.

    The constructor reads the memberships and tells `privacy` and `rules` what the teams add to them. `bind` then
    binds the main port, and `start` runs all meshes. `parts` returns None if the settings turn off all meshes.
    `on_change` is notified whenever a mesh has been added, replaced or removed.
    """

    def __init__(
        self,
        config: Config,
        privacy: Privacy,
        rules: LiveRules | None,
        network: NetworkPolicy,
        nursery: Tasks,
        limits: MeshLimits,
        audit: AuditLog | None,
        parts: Callable[[], MeshParts | None],
    ) -> None:
        self._rules = rules
        self.on_change: Listeners[[]] = Listeners()
        self._config = config
        self._parts = parts
        self._limits = limits
        self._nursery = nursery
        self._network = network
        self._privacy = privacy
        self._damage: BrokenFile | None = None  # set while the saved memberships are unknown
        try:
            self._memberships = read_memberships(config)
        except BrokenFile as error:
            # The file may say that the user has left the public swarm, or that some paths are private.
            self._memberships, self._damage = Memberships(config.swarm, public_choice=False), error
        self._runners: list[SwarmRunner] = []
        # during a rotation, maps the old setting to the new one
        self._successors: dict[SwarmSetting, SwarmSetting] = {}
        self.commands = MeshCommands(self.meshes, network, mesh_problem(config), self._seed_queue)
        self.lock = trio.Lock()
        self.rotation = Rotation(self, config, nursery, limits)
        self._nearby = NearbySharing(
            config, self.lock, nursery, self._save_nearby, self._update_nearby_mesh, self._warm_up_nearby_mesh
        )
        self._policy_lock = trio.Lock()
        self._administered = AdministeredTeams(self, self.rotation, config.data, audit, nursery, self._apply_policies)
        self._administered.update(self._memberships.all_teams)
        self._policies: Sequence[object] = []
        # Do this before any task starts, so that none can leak the teams' paths.
        self._restrict(self._administered.saved())

    def bind(self) -> None:
        """Create the mesh that has the main port, if there is one. Raises CannotListenForPeers."""
        if (parts := self._parts()) is not None and (main := self._main_swarm()) in self._wanted():
            self._add_runner(main, parts)

    def _seed_queue(self) -> SeedQueue | None:
        return None if (parts := self._parts()) is None else parts.seed_queue

    @property
    def problem(self) -> str | None:
        """Why the node runs no mesh. Teams are saved even then."""
        return str(self.commands.problem) if self.commands.problem else None

    def meshes(self) -> list[Mesh]:
        """Return the current meshes, starting with `first`. Do not keep them: a mesh is replaced when it restarts."""
        return [runner.mesh for runner in self._runners]

    @property
    def first(self) -> Mesh | None:
        """The mesh for reports that describe only one swarm, preferably the main port's, or None if there is none."""
        return self._runners[0].mesh if self._runners else None

    @property
    def address(self) -> str | None:
        """The `host:port` at which the peers of `first` reach this node."""
        return None if self.first is None else self.first.address

    @property
    def is_public(self) -> bool:
        """Whether the node is a member of the public swarm on every network."""
        config = self._config
        return self._memberships.public and config.mesh and config.sumdb is not None and not has_custom_sumdb(config)

    def may_serve_strangers(self) -> bool:
        """Return whether work on behalf of a peer may be for someone who is not a teammate."""
        if not self._runners:  # guests of `p2pmods share` need no mesh
            return self._config.swarm == PUBLIC_SWARM
        return any(runner.setting == PUBLIC_SWARM for runner in self._runners)

    def sumdb_peers(self) -> PeerSumdbSource:
        """Return the source that requests checksum records from the peers in all swarms."""
        return AllSumdbPeers(directories(self.meshes()))

    def record_home(self, module: ModuleVersion) -> str | None:
        """Return the ID of the home to ask for the checksum record of `module`, or None if there is none to ask.

        It is the home that downloads the version's metadata, which is the one in the last swarm.
        """
        meshes = directories(self.meshes(), module.path)
        return meshes[-1].lookups.home_for_checksum_record(module) if meshes else None

    def teams_sharing(self, path: str) -> list[str]:
        """Return the names of the teams that share this private module path."""
        return list(dict.fromkeys(mesh.swarm.name for mesh in self.meshes() if mesh.policy.is_team_module(path)))

    def shares_path(self, swarm: SwarmSetting, path: str) -> bool:
        """Return whether `swarm` shares this private module path. During a rotation, the old secret counts too."""
        owner = self._privacy.owner(path)
        return owner is not None and owner in (swarm, self._successors.get(swarm))

    def is_team_signer(self, path: str, node: str) -> bool:
        """Return whether the team that shares this private module path has admitted `node`, and not removed it."""
        owner = self._privacy.owner(path)
        return owner is not None and self._administered.lists_signer(owner, node)

    def report(self) -> list[SwarmReport]:
        """Return `swarms` of `status --json`, starting with the swarm that has the main port.

        Each item has the swarm's `name`, the number of connected `members`, those members as `nodes`, this node's
        `address` in the swarm, and the `patterns` of the private paths that the swarm shares.
        """
        reports: list[SwarmReport] = []
        for swarm, team in self._wanted().items():
            patterns = str(self._privacy.shared.shared_with(team) if team else "")
            report = swarm_report(swarm.name, self._running_mesh(swarm), is_team=bool(team), patterns=patterns)
            reports.append({**report, **self.rotation.report(swarm)})
            if team and team.team_id:
                self._view(team, {}).add_membership(reports[-1])
        return reports

    async def team_report(self, name: str) -> TeamReport | None:
        """Return the members, invites and policy of a team, or None if the node is not in it."""
        saved_names = await trio.to_thread.run_sync(read_names, self._config.data)
        if (team := self.team(name)) is None:
            return None
        names = {**saved_names, self._node_id: own_name(self._config.name)}
        view = self._view(team, names)
        saved = None if view.document is None else view.document.saved
        return {**view.report(), "policy_text": "" if saved is None else saved.text}

    async def add_routes(self, report: TeamReport) -> None:
        """Ask the online members for their routes, and add those to the result of `team_report`."""
        from p2pmods.mesh.team.report import add_route

        team = self.team(report["name"])
        mesh = None if team is None else self._running_mesh(team.setting)
        routes = {} if mesh is None else await mesh.teammates.ask_routes(mesh.connected() - {mesh.node_id})
        for member in report["members"]:
            add_route(member, routes.get(member["node_id"]))

    @property
    def _node_id(self) -> str:
        return saved_node_id(self._config.data) or "" if (parts := self._parts()) is None else parts.key.node_id

    def _view(self, team: PrivateSwarm, names: Mapping[str, str]) -> TeamView:
        from p2pmods.mesh.team.report import TeamView

        parts = self._administered.documents.get(team.name), self._administered.syncs.get(team.name)
        return TeamView(
            team, self._node_id, names, self.rotation.roster(team), self._running_mesh(team.setting), *parts
        )

    def find_mesh(self, swarm: SwarmSetting) -> Mesh | None:
        return next((runner.mesh for runner in self._runners if runner.setting == swarm), None)

    def _predecessor(self, swarm: SwarmSetting) -> Mesh | None:
        """Return the mesh with the secret that `swarm` is replacing, if there is one."""
        return next((runner.mesh for runner in self._runners if self._successors.get(runner.setting) == swarm), None)

    def _running_mesh(self, swarm: SwarmSetting) -> Mesh | None:
        """Like `find_mesh`, but also between the saving of a new secret and the start of its mesh."""
        return self.find_mesh(swarm) or self._predecessor(swarm)

    def patterns(self) -> str:
        """Return the patterns of all private paths that the node's teams share, separated by commas."""
        return self._privacy.shared.patterns()

    def pattern_warnings(self, name: str) -> list[str]:
        """Return a warning for each reason why some patterns of the team `name` are not shared with it."""
        return self._privacy.shared.pattern_warnings(name)

    async def start(self) -> None:
        """Start the meshes of all swarms."""
        if self._damage is not None:
            log.warning("failed to load teams; not joining them or the public swarm", reason=str(self._damage))
        elif self._parts() is not None and (problem := self._memberships.unset_team):
            log.warning(problem.text, hint=problem.hint)
        elif (team := self._memberships.configured) is not None and team.name != self._memberships.setting_team:
            await self._remember_setting(team.name)
        await self._remember_patterns()
        await self.rotation.load(self.teams().values())
        if (seed_queue := self._seed_queue()) is not None:
            await self._nursery.start(supervised, "seed replication", seed_queue.run)
        async with self.lock:
            for runner in self._runners:
                await self._nursery.start(runner.run)
            await self._update_meshes()
            if self._parts() is not None:
                await self._nearby.resume(self._memberships)
        await self.rotation.start()
        team = self._memberships.configured
        is_job = team is not None and team.is_ci_job and not self._config.is_server  # A server may have a CI value.
        await self._administered.wait_for_policy(team, wants_latest=is_job)

    async def wait_for_policies(self) -> None:
        """Wait briefly for each unknown policy, unless the node has been looking for a member for a while."""
        for team in self._memberships.all_teams:
            await self._administered.wait_for_policy(team)

    def unknown_policies(self) -> Counter[str]:
        """Count the teams of which no policy applies, by the reason."""
        return self._administered.unknown_policies()

    async def _remember_setting(self, name: str) -> None:
        """Save the name of the setting's team, but not its secret. See `Memberships.setting_team`."""
        self._memberships = replace(self._memberships, setting_team=name)
        try:
            await trio.to_thread.run_sync(self._memberships.write, self._config.data)
        except UserError as error:
            log.warning("failed to save the name of the team", reason=str(error))

    async def join(self, swarm: PrivateSwarm) -> list[str]:
        """Join a team and save it for future starts. Raises UserError.

        Returns the addresses at which teammates can reach this node.
        """
        async with self.lock:
            old, memberships = self.team(swarm.name), (await self._load()).with_team(swarm)
            new = memberships.teams[swarm.name]
            if old is not None and old.secret != new.secret:
                await self.rotation.adopt_invite(old, new)
            if not self.teams() and has_custom_sumdb(self._config) and self._config.peer_listen is None:
                with suppress(OSError):  # The saved port is that of a former swarm; see `_main_swarm`.
                    (self._config.data / PORT_FILE).unlink()
            await self._apply(memberships, new.setting)
            if old is not None and (sync := self._administered.syncs.get(new.name)) is not None:
                sync.on_new_ticket()
            return list(map(str, self._endpoints(new.setting)))

    async def join_public(self) -> list[str]:
        """Rejoin the public swarm, and return the addresses at which its peers can reach this node.

        Raises UserError.
        """
        if has_custom_sumdb(self._config):
            raise UserError(
                f"cannot join: {CUSTOM_SUMDB}\nhint: check the `sumdb` setting with `{suggest('config')}`"
            )
        async with self.lock:
            await self._apply((await self._load()).with_public(is_member=True), PUBLIC_SWARM)
            return list(map(str, self._endpoints(PUBLIC_SWARM)))

    def nearby(self) -> NearbyResponse:
        report = self._nearby.report(self._memberships, self.find_mesh(PUBLIC_SWARM))
        return {"nearby": None if self.is_public else report, "permanent": self.is_public}

    async def start_nearby(self, seconds: float | None, address: Address | None) -> None:
        """Join the public swarm on this network, unless the node is in it permanently. Raises UserError."""
        async with self.lock:
            await self._load()  # It raises an error if the saved choice is unknown.
            if not self.is_public:
                await self._nearby.start(seconds, address)

    async def stop_nearby(self) -> None:
        async with self.lock:
            if self._memberships.nearby is not None:
                await self._apply(replace(await self._load(), nearby=None))

    async def wait_nearby_resumed(self) -> None:
        await self._nearby.wait_resumed()

    def _warm_up_nearby_mesh(self) -> None:
        if (mesh := self.find_mesh(PUBLIC_SWARM)) is not None:
            mesh.zip_claims.on_network_changed(was_alone=False)

    async def _save_nearby(self, nearby: Nearby | None) -> None:
        await self._save(replace(await self._load(), nearby=nearby))

    async def _update_nearby_mesh(self) -> None:
        await self._update_meshes(PUBLIC_SWARM)

    async def leave(self, name: str, *, is_uninstalling: bool = False) -> bool:
        """Leave the public swarm, or leave a joined team and delete its secret. Raises UserError.

        Returns False if the node was not in the public swarm, or had not joined the team by command. If a damaged
        file leaves the teams unknown, it leaves all of them, and the file is kept as a backup. A team in the
        `swarm` setting is told only if `is_uninstalling`, because the node otherwise stays in it.
        """
        if name in self.teams() and (is_uninstalling or name not in self._memberships.without_team(name).teams):
            if (sync := self._administered.syncs.get(name)) is not None:
                await sync.announce_leaving()
            elif (mesh := self.find_mesh(self._memberships.teams[name].setting)) is not None:
                await announce_leaving(mesh)
        async with self.lock:
            try:
                memberships = await self._load()
            except DamagedFile:
                if name in (PUBLIC_SWARM.name, self._config.swarm.name):
                    return False
                await self._apply(self._memberships)
                return True
            if name == PUBLIC_SWARM.name:
                await self._apply(memberships.with_public(is_member=False))
                return memberships.public or memberships.nearby is not None
            if name not in memberships.joined:
                return False
            team = memberships.teams[name].setting
            await self._apply(memberships.without_team(name))
            if team not in self._wanted():
                await self.rotation.forget(name)
                await self._rebuild_namesake(name)
                await trio.to_thread.run_sync(self._delete_files, team)
            return True

    def invite_for(self, name: str) -> PrivateSwarm | None:
        """Return the team's secret and this node's addresses for an invite, or None if the node is not in that
        team.
        """
        found = self.team(name)
        if found is None or not (endpoints := self._endpoints(found.setting)):
            return found
        return replace(
            found, peers=tuple(Address(endpoint.host, endpoint.port) for endpoint in endpoints[:MAX_ADDRESSES])
        )

    def _endpoints(self, swarm: SwarmSetting) -> Sequence[Endpoint]:
        """Return the endpoints at which the members of `swarm` can reach this node."""
        mesh = self._running_mesh(swarm)
        return () if mesh is None else _endpoints_in(swarm, mesh.local_addresses)

    # Secret rotation. See `Teams` in `p2pmods.mesh.team.rotation` for the methods that it calls.

    async def rotate(self, name: str, prefixes: Sequence[str], *, is_online_only: bool) -> RotationReport:
        """See `Rotation.rotate`, or `Administration.remove` for a team with an administrator."""
        if (team := self.team(name)) is not None and team.team_id:
            return await self.administration(name).remove(prefixes, is_online_only=is_online_only)
        return await self.rotation.rotate(name, prefixes, is_online_only=is_online_only)

    def administration(self, name: str) -> Administration:
        """Return the edits to the document of the team `name`. Raises UserError."""
        from p2pmods.mesh.team.administration import Administration

        team = self.team(name)
        if team is None or (mesh := self._running_mesh(team.setting)) is None:
            cause = self.problem or f"this node is not connected to it{HINT}find the cause with `{suggest('doctor')}`"
            raise UserError(f"cannot change team {printable(name)}: {cause}")
        if (sync := self._administered.syncs.get(name)) is None:
            raise no_administrator_error(name)
        return Administration(team, sync, mesh, self.rotation.roster(team))

    def teams(self) -> dict[str, PrivateSwarm]:
        """Return the node's teams by name."""
        return self._memberships.teams

    def replicating_teams(self) -> list[str]:
        """Return the names of the teams with which the user has agreed to replicate projects."""
        setting = self._config.replicate
        teams = self.teams().values()
        return [team.name for team in teams if setting is Replicate.TEAM or (setting is None and team.replicates)]

    def team(self, name: str) -> PrivateSwarm | None:
        """Return the team `name` with its current secret, or None if the node is not in it."""
        return self._memberships.teams.get(name)

    async def switch_secret(self, old: PrivateSwarm, new: PrivateSwarm) -> None:
        """Save `new` in place of `old`, and start its mesh. The mesh of `old` keeps running. Raises UserError.

        The new mesh takes over the port, so that firewall rules and the addresses that teammates know stay valid.
        """
        memberships = (await self._load()).with_secret(old, new)
        if port := read_port(swarm_directory(self._config.data, old.setting) / PORT_FILE):
            save_port(self._make_directory(new.setting), port)
        self._successors[old.setting] = new.setting
        try:
            await self._apply(memberships, new.setting)
        finally:
            if self.team(old.name) == old:  # the new secret could not be saved
                del self._successors[old.setting]

    async def retire_secret(self, old: PrivateSwarm) -> None:
        """Let the downloads in the mesh of `old` finish, and then stop it and delete its files."""
        if (old_mesh := self.find_mesh(old.setting)) is not None:
            with trio.move_on_after(self._limits.swarms.rotation_drain_timeout):
                await old_mesh.links.drain(ROTATED_REASON)
        async with self.lock:
            self._successors.pop(old.setting, None)
            await self._update_meshes()
            if old.setting not in self._wanted():  # the user may have left and rejoined with the old invite
                await trio.to_thread.run_sync(self._delete_files, old.setting)

    # Keeping the meshes in step with the memberships. The caller holds the lock.

    async def _load(self) -> Memberships:
        """Return the saved memberships or, if the file has broken since it was read, those that it had."""
        try:
            return await trio.to_thread.run_sync(read_memberships, self._config)
        except BrokenFile:
            if self._damage is not None:
                raise
            return self._memberships

    async def _save(self, memberships: Memberships) -> None:
        """Write the memberships to disk, and update the private paths that the teams share. Raises UserError."""
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(memberships.write, self._config.data)
            await self.rotation.load(memberships.teams.values())
            self._memberships, self._damage = memberships, None
            self._administered.update(memberships.all_teams)
            await self._apply_policies()
        self.commands.problem = mesh_problem(self._config, memberships)

    async def _apply_policies(self) -> None:
        async with self._policy_lock:
            await trio.to_thread.run_sync(self._restrict, self._administered.saved())
            await self._remember_patterns()

    async def _remember_patterns(self) -> None:
        """Keep the teams' cached modules private even if a later start lacks the setting or swarms.json."""
        teams = self._config.swarm.patterns, Patterns(self._privacy.shared.patterns())
        if lists := [PrivateLists(no_sumdb=patterns) for patterns in dict.fromkeys(teams) if patterns]:
            await trio.to_thread.run_sync(self._privacy.remember, lists)

    def _restrict(self, documents: Sequence[SavedDocument]) -> None:
        """Put the teams' private paths and policies into effect. Blocks."""
        if self._damage is not None:
            documents = with_policy_copies(self._config.data, documents)
        shared = SharedPaths.from_config(self._config, self._memberships.all_teams, documents)
        if shared != self._privacy.shared:
            self._privacy.set_shared(shared)
        policies = [(saved.team_id, saved.text, saved.policies, saved.removed) for saved in documents]
        if self._rules is not None and policies != self._policies:  # Most changes to a document do not affect them.
            self._rules.set_teams(TeamRestrictions.of(documents))
        self._policies = policies

    async def _apply(self, memberships: Memberships, required: SwarmSetting | None = None) -> None:
        """Save `memberships` and update the meshes. Raises UserError."""
        with trio.CancelScope(shield=True):  # finish even if the command disconnects
            if self._parts() is not None and mesh_problem(self._config, memberships) is None:
                await load_in_thread()
            await self._save(memberships)
            with self._nearby.ending(when=memberships.nearby is None):
                await self._update_meshes(required)

    def _wanted(self) -> dict[SwarmSetting, PrivateSwarm | None]:
        """Return the swarms that should have a mesh, starting with the main port's. The public swarm maps to None."""
        configured = self._memberships.configured
        wanted: dict[SwarmSetting, PrivateSwarm | None] = {configured.setting: configured} if configured else {}
        if self.is_public or self._nearby.guard is not None:
            wanted[PUBLIC_SWARM] = None
        return wanted | {team.setting: team for team in self._memberships.teams.values()}

    def _main_swarm(self) -> SwarmSetting:
        """Return the swarm for which the main port is reserved, whether or not the node is in it now.

        A node with a custom checksum database can never join the public swarm, so `peer_listen` is for its first
        team, unless that team already has another port. Earlier releases gave it the main port even without that
        setting, and it keeps a port that it has saved.
        """
        team, config = self._memberships.configured, self._config
        if team is None and has_custom_sumdb(config) and (config.peer_listen or read_port(config.data / PORT_FILE)):
            team = next(iter(self._memberships.joined.values()), None)
            if team is not None and read_port(swarm_directory(self._config.data, team.setting) / PORT_FILE):
                team = None
        return PUBLIC_SWARM if team is None else team.setting

    def _initial_peers(self, swarm: SwarmSetting) -> tuple[Address, ...]:
        """Return the addresses to dial in `swarm`.

        The `peers` setting is for the swarm that has the main port, or for all swarms if the node has left that one.
        """
        if swarm == PUBLIC_SWARM and not self.is_public:
            return self._nearby.addresses
        wanted, main = self._wanted(), self._main_swarm()
        has_left_main = not self.is_public if main == PUBLIC_SWARM else main not in wanted
        invited = () if (team := wanted.get(swarm)) is None else team.peers
        return (*self._config.peers, *invited) if swarm == main or has_left_main else invited

    def _mesh_config(self, swarm: SwarmSetting) -> tuple[Config, Sequence[int]]:
        """Return the settings and the preferred ports for the mesh of `swarm`, and create its directory.

        Raises UserError.
        """
        config = replace(self._config, swarm=swarm, peers=self._initial_peers(swarm))
        if swarm == self._main_swarm():
            return config, (PEER_PORT,)
        listen = Address(listen.host, 0) if (listen := config.peer_listen) is not None and listen.host else None
        return replace(config, data=self._make_directory(swarm), peer_listen=listen), TEAM_PORTS

    def _make_directory(self, swarm: SwarmSetting) -> Path:
        directory = swarm_directory(self._config.data, swarm)
        try:
            make_directories(self._config.data, directory / "tmp")
        except OSError as error:
            raise UserError(f"cannot create {directory}: {error.strerror or error}") from error
        return directory

    def _delete_files(self, swarm: SwarmSetting) -> None:
        """Delete the files of a mesh that has stopped, whether or not it had the main port. Blocks."""
        remove_tree(swarm_directory(self._config.data, swarm))
        KnownPeers(self._config.data, swarm_identity(swarm).discovery_tag).delete()

    async def _update_meshes(self, required: SwarmSetting | None = None) -> None:
        """Stop and start meshes until they match the memberships.

        Raises UserError if the mesh of `required` cannot start. Any other mesh that cannot start is only logged.
        """
        wanted, failure = self._wanted(), None
        for runner in list(self._runners):
            swarm = runner.setting
            if swarm in wanted:
                is_current = set(runner.config.peers) >= set(self._initial_peers(swarm))
                is_current &= runner.confinement is self._confinement(swarm)
            else:
                is_current = swarm in self._successors and self.team(swarm.name) is not None
            if not is_current:
                await self._remove_runner(runner)
        for swarm in wanted:
            if (parts := self._parts()) is None or self.find_mesh(swarm) is not None:
                continue
            try:
                await self._inherit_known_peers(swarm)
                await self._nursery.start(self._add_runner(swarm, parts).run)
            except UserError as error:
                log.warning("failed to join swarm", swarm=swarm.name, reason=str(error))
                failure = error if swarm == required else failure
        if failure is not None:
            raise failure

    def _confinement(self, swarm: SwarmSetting) -> Confinement | None:
        return self._nearby.guard if swarm == PUBLIC_SWARM and not self.is_public else None

    async def _inherit_known_peers(self, swarm: SwarmSetting) -> None:
        """Let an administered team's new mesh dial the members of the old one, which then get the new secret."""
        old = self._predecessor(swarm)
        if old is not None and swarm.team_id:
            config, _ports = self._mesh_config(swarm)
            file = KnownPeers(config.data, swarm_identity(swarm).discovery_tag)
            await trio.to_thread.run_sync(file.write, old.known_peers())

    async def _rebuild_namesake(self, name: str) -> None:
        """Rebuild the mesh of the setting's team, which had no document or roster while another team had its name."""
        if not (runners := [runner for runner in self._runners if runner.setting.name == name]):
            return
        with trio.CancelScope(shield=True):
            for runner in runners:
                await self._remove_runner(runner)
            await self._update_meshes()

    async def _remove_runner(self, runner: SwarmRunner) -> None:
        await runner.stop()
        self._runners.remove(runner)
        self.on_change.notify()

    def _add_runner(self, swarm: SwarmSetting, parts: MeshParts) -> SwarmRunner:
        """Create the mesh of `swarm`, which the caller must run. Raises UserError."""
        runner_class = load_runner()
        policy = SharingPolicy(
            parts.sumdb.name,
            self._privacy,
            self._administered.access(swarm),
            is_public=swarm == PUBLIC_SWARM,
            is_team_module=partial(self.shares_path, swarm),
            hides_projects=partial(parts.hides_projects, swarm.name),
            network=self._network,
        )
        config, ports = self._mesh_config(swarm)
        old = self._predecessor(swarm)
        sockets = None
        if old is not None:
            with suppress(OSError):  # a mesh that is restarting has closed its sockets
                sockets = old.sockets.duplicate()
            old.stop_listening()
        try:
            runner = runner_class(
                config, parts, policy, ports, self._on_new_mesh, self._limits, sockets, self._confinement(swarm)
            )
        except OSError as error:
            if sockets is not None:
                sockets.close()
            raise UserError(f"cannot use {config.data}: {error.strerror or error}") from error
        self._runners.insert(0 if swarm == self._main_swarm() else len(self._runners), runner)
        self._on_new_mesh(runner)
        return runner

    def _on_new_mesh(self, runner: SwarmRunner) -> None:
        if (team := self.team(runner.setting.name)) is not None and team.setting == runner.setting:
            self.rotation.serve(runner.mesh)
        if runner.mesh.team_id and (parts := self._parts()) is not None:
            self._administered.serve(runner.mesh, lambda: parts.key.private)
        if runner.setting != PUBLIC_SWARM:  # A host in `peers` may be a member that is not a server.
            runner.mesh.add_addresses(
                Address(peer.host, TEAM_PORT) for peer in self._config.peers if peer.port == PEER_PORT
            )
        self.on_change.notify()

    async def watch_private_patterns(self, *, task_status: trio.TaskStatus[None]) -> None:
        """Update the advertisements whenever the private patterns or the rules change. Runs until canceled.

        Files that became private or denied are no longer advertised, and those that became public or allowed are
        advertised again.
        """
        task_status.started()
        rules = Rules if self._rules is None else self._rules.current
        before = self._privacy.state, rules()
        while True:
            await trio.sleep_until(next_tick(self._limits.swarms.private_poll_interval))
            if (now := (self._privacy.state, rules())) != before:
                for mesh in self.meshes():
                    mesh.store_advertiser.refresh()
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
                    await mesh.sender.wait_for_uploads()

    async def graceful_leave(self) -> None:
        """Release the node's leases in all swarms and notify its peers, because the node is stopping."""
        async with trio.open_nursery() as nursery:
            for runner in self._runners:
                nursery.start_soon(runner.graceful_leave)

    def close(self) -> None:
        """Close the sockets of all meshes, including one that was built but never ran."""
        for mesh in self.meshes():
            mesh.sockets.close()
        self._nearby.close()


def _endpoints_in(swarm: SwarmSetting, addresses: LocalAddresses) -> Sequence[Endpoint]:
    return addresses.endpoints if swarm == PUBLIC_SWARM else addresses.team_endpoints


class StoppedSwarms(Swarms):
    """The swarms of a node that is not running. `problem` and the addresses describe its next start."""

    def __init__(self, config: Config, privacy: Privacy, nursery: Tasks) -> None:
        super().__init__(
            config, privacy, None, NetworkPolicy(), nursery, MeshLimits(), audit=None, parts=lambda: None
        )

    def _endpoints(self, swarm: SwarmSetting) -> Sequence[Endpoint]:
        """Choose the port that the node will use for `swarm`, and return its endpoints. Raises UserError."""
        if self.problem is not None:
            return ()
        config, ports = self._mesh_config(swarm)
        with closing(open_sockets(config.peer_listen, config.data, ports)) as sockets:
            return _endpoints_in(swarm, read_local_addresses(config.peer_listen, sockets.port)[0])

    async def _update_meshes(self, required: SwarmSetting | None = None) -> None:
        """Do nothing: the next start applies the memberships."""
