"""Gossips the catalogs of each team, so that every member learns of every project, also while its owner is away.

A node notifies its neighbors when its log of catalogs has grown, and they download what is new to them. It sends
requests only to a node that has notified it, so an older node, which ignores the notice, is never asked. Of a new
set, it downloads the fingerprints and then only the files that it knows from no other set.
"""

from __future__ import annotations

import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import trio

from p2pmods.base.concurrency.backoff import FailureLog
from p2pmods.base.concurrency.supervision import error_boundary, open_tasks
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import MalformedData, PeerError, PeerRefused
from p2pmods.builds.replication.team import LOG_START, Neighbor, Team, catalogs_file, load_catalogs, write_catalogs
from p2pmods.config.state.joined_swarms import is_successor
from p2pmods.protocol.replication.catalogs import MEMBER_QUOTA, ProjectSet
from p2pmods.protocol.replication.messages import (
    MAX_MEMBERS,
    Catalog,
    CatalogList,
    CatalogsChanged,
    GetCatalog,
    GetFingerprints,
    GetNeeds,
    ListCatalogs,
    SetFollows,
)
from p2pmods.protocol.replication.needs import FINGERPRINT_SIZE, MAX_LINE, parse_need
from p2pmods.protocol.transfer import bitfield
from p2pmods.protocol.transfer.messages import BUSY, NOT_HELD

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from pathlib import Path

    from p2pmods.base.concurrency.foreground import Foreground
    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.config.state.state_file import StateFile
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.protocol.replication.messages import SetSummary
    from p2pmods.protocol.replication.needs import Need

T = TypeVar("T")

MAX_ATTEMPTS: Final = 3  # to read a teammate's log after one notice
# Seconds by which the clock must have moved, in either direction, before a log is read from its start again. The
# catalogs in it that were too old or too new may be current then.
RELIST_INTERVAL: Final = 6 * 3600


class CatalogExchange:
    """Keeps the catalogs of the node's teams up to date. `teams` has them by name."""

    def __init__(self, data: Path, meshes: Callable[[], Sequence[Mesh]], limits: ProjectLimits) -> None:
        self.teams: dict[str, Team] = {}
        self._data = data
        self._meshes = meshes
        self._limits = limits
        self._loading = trio.Lock()
        self._rejection_log = FailureLog("rejected a teammate's list of projects")

    def serve(self, mesh: Mesh) -> None:
        """Exchange catalogs in `mesh`, unless it is the public swarm's."""
        if not mesh.policy.is_public:
            mesh.links.on(CatalogsChanged, partial(self._on_notice, mesh))
            for request in (ListCatalogs, GetCatalog, GetFingerprints, GetNeeds):
                mesh.links.on(request, partial(self._on_request, mesh))

    def holders(self, name: str, module: ModuleVersion) -> Iterable[str]:
        return () if (team := self.teams.get(name)) is None else team.catalogs.holders(module)

    async def run(self, foreground: Foreground) -> None:
        """Exchange and save the catalogs until canceled."""
        while True:
            await self._load_teams()
            for team in list(self.teams.values()):
                team.catalogs.expire(team.mesh.policy.access.is_member, now=time.time())
                if team.mesh.policy.is_serving:
                    if not foreground.has_priority:  # Notices still go out, because one may delist a project.
                        await self._read_logs(team)
                    await self._notify_neighbors(team)
                await self._save(team)
            await trio.sleep_until(next_tick(self._limits.poll_interval))

    def _current_meshes(self) -> dict[str, Mesh]:
        """Return the mesh of each team. A revoked member can still reach the old one of a team that is rotating."""
        meshes = sorted(self._meshes(), key=lambda mesh: mesh.created_at)
        return {mesh.swarm.name: mesh for mesh in meshes if not mesh.policy.is_public}

    async def _load_teams(self) -> None:
        async with self._loading:
            teams = {}
            for name, mesh in self._current_meshes().items():
                old = self.teams.get(name)
                if old is not None and old.mesh is mesh:
                    teams[name] = old
                elif old is not None and _is_same_team(old.mesh, mesh):
                    teams[name] = Team(mesh, old.catalogs, old.file, is_outdated=old.is_outdated)
                else:
                    file = catalogs_file(self._data, mesh.swarm)
                    catalogs = await trio.to_thread.run_sync(load_catalogs, file, self._data, mesh.swarm)
                    has_own = mesh.node_id in catalogs.members or mesh.node_id in catalogs.expired
                    teams[name] = Team(mesh, catalogs, file, catalogs.cursor.position, is_outdated=has_own)
            self.teams = teams

    async def _team_of(self, mesh: Mesh) -> Team | None:
        await self._load_teams()
        team = self.teams.get(mesh.swarm.name)
        return team if team is not None and team.mesh is mesh else None

    async def _save(self, team: Team) -> None:
        catalogs, position = team.catalogs, team.catalogs.cursor.position
        if position != team.saved and team.mesh in self._meshes():
            members = {**catalogs.expired, **catalogs.members}
            sets = {**catalogs.expired_sets, **catalogs.sets}
            await trio.to_thread.run_sync(write_catalogs, team.file, team.mesh.swarm, members, sets)
            team.saved = position

    def files(self) -> list[StateFile]:
        """Return the files of the teams that the node has not left."""
        return [team.file for team in self.teams.values() if team.mesh in self._meshes()]

    # Notices

    async def _notify_neighbors(self, team: Team) -> None:
        """Notify the neighbors that have not heard of the latest change, or that have just come online."""
        mesh, cursor, now = team.mesh, team.catalogs.cursor, trio.current_time()
        if not team.catalogs.members or team.is_outdated:
            return
        online = mesh.lookups.online
        team.neighbors = {node: known for node, known in team.neighbors.items() if node in online}
        # A node that sends notices gets them too, even if it is not among this node's own neighbors.
        chosen = {*mesh.holders.gossip_peers(), *team.neighbors}

        async def notify(node: str, neighbor: Neighbor) -> None:
            epoch = neighbor.epoch
            await mesh.links.notify(node, CatalogsChanged(cursor))
            if not mesh.links.is_linked(node):
                mesh.bans.unreachable.ban(node, now=trio.current_time())
            elif neighbor.epoch == epoch:
                neighbor.told, neighbor.told_at = cursor.position, now

        def is_due(node: str) -> bool:
            neighbor = team.neighbors.setdefault(node, Neighbor())
            is_old = now >= neighbor.told_at + self._limits.remind_interval and mesh.links.is_linked(node)
            return neighbor.told != cursor.position or is_old

        if due := list(filter(is_due, chosen.difference(mesh.bans.unreachable_nodes()))):
            async with open_tasks() as tasks:
                for node in due:
                    tasks.start_soon(notify, node, team.neighbors[node])

    async def _on_notice(self, mesh: Mesh, call: PeerRequest) -> None:
        team, cursor = await self._team_of(mesh), call.message.cursor
        if team is not None and (call.peer in team.neighbors or len(team.neighbors) < MAX_MEMBERS):
            neighbor = team.neighbors.setdefault(call.peer, Neighbor())
            if neighbor.epoch != cursor.epoch:  # It has restarted, so it may have missed this node's notices.
                neighbor.epoch, neighbor.told = cursor.epoch, None
            if neighbor.cursor != cursor:
                neighbor.attempts = MAX_ATTEMPTS

    # Responding

    async def _on_request(self, mesh: Mesh, call: PeerRequest) -> None:
        team, request = await self._team_of(mesh), call.message
        if team is None or not mesh.policy.is_serving:
            await call.refuse(BUSY, "this node is not sharing now")
        elif isinstance(request, ListCatalogs):
            await call.reply(team.catalogs.changes_since(request.cursor))
        elif isinstance(request, GetCatalog) and request.node in team.catalogs.members:
            await call.reply(team.catalogs.members[request.node])
        elif not isinstance(request, GetCatalog) and (found := team.catalogs.sets.get(request.digest)) is not None:
            body = await trio.to_thread.run_sync(_encode_set, found, request)
            await call.reply_stream(SetFollows(), len(body))
            await call.send(body)
            await call.end()
        else:
            await call.refuse(NOT_HELD, "it has been replaced or has expired")

    # Requesting

    async def _read_logs(self, team: Team) -> None:
        """Read the logs one after another, so that each catalog is downloaded only once."""
        known: dict[bytes, Need] = {}
        # Those that have failed go last, and get only the time that is left.
        waiting = sorted(team.neighbors.items(), key=lambda item: -item[1].attempts)
        with trio.move_on_after(self._limits.exchange_timeout):
            for node, neighbor in waiting:
                if neighbor.epoch and abs(time.time() - neighbor.listed_at) > RELIST_INTERVAL:
                    neighbor.listed_at = time.time()
                    neighbor.cursor, neighbor.attempts = LOG_START, MAX_ATTEMPTS
                if neighbor.attempts:
                    neighbor.attempts -= 1
                    with error_boundary("an exchange of projects", peer=node), suppress(PeerError):
                        await _LogReader(team, node, known, self._limits, self._rejection_log).read(neighbor)


class _LogReader:
    """Downloads the changed catalogs from the teammate `node`. Its methods raise PeerError.

    `known` maps fingerprints to the files of the sets that the node has. It is filled when it is first needed.
    """

    def __init__(
        self, team: Team, node: str, known: dict[bytes, Need], limits: ProjectLimits, rejections: FailureLog
    ) -> None:
        self._catalogs = team.catalogs
        self._mesh = team.mesh
        self._node = node
        self._known = known
        self._limits = limits
        self._rejections = rejections

    async def read(self, neighbor: Neighbor) -> None:
        attempts, neighbor.attempts = neighbor.attempts, 0  # A notice that arrives meanwhile sets it again.
        try:
            listing, _ = await self._request(ListCatalogs(neighbor.cursor), CatalogList)
            for version in listing.versions:
                is_member = self._mesh.policy.access.is_member(version.node)
                if is_member and self._catalogs.wants(version.node, version.serial, now=time.time()):
                    await self._read_catalog(version.node)
        except BaseException:
            neighbor.attempts = attempts
            raise
        neighbor.cursor = listing.cursor

    async def _read_catalog(self, member: str) -> None:
        try:
            catalog, _ = await self._request(GetCatalog(member), Catalog)
            self._catalogs.check(catalog)
            sets, count = dict(self._catalogs.sets), 0
            before = set(sets)
            for summary in catalog.announcement.sets:
                if summary.digest not in sets:
                    sets[summary.digest], new = await self._read_set(summary)
                    if (count := count + new) > MEMBER_QUOTA[1]:
                        raise MalformedData("catalog", "its member has announced too many files")
            self._catalogs.add(catalog, (sets[digest] for digest in sets.keys() - before), now=time.time())
        except MalformedData as error:
            self._known.clear()  # Keep nothing of it in memory.
            self._rejections.failed(str(error), member=member, peer=self._node)
        except PeerRefused as error:
            if error.code != NOT_HELD:  # Otherwise the teammate's next notice is about its replacement.
                raise

    async def _read_set(self, summary: SetSummary) -> tuple[ProjectSet, int]:
        """Return a set, and how many of its files were unknown. Raises MalformedData too."""
        if not self._known:
            self._known.update(await trio.to_thread.run_sync(_by_fingerprint, self._catalogs.sets.values()))
        _, body = await self._request(GetFingerprints(summary.digest), SetFollows, summary.count * FINGERPRINT_SIZE)
        fingerprints = [body[start : start + FINGERPRINT_SIZE] for start in range(0, len(body), FINGERPRINT_SIZE)]
        unknown = [number for number, fingerprint in enumerate(fingerprints) if fingerprint not in self._known]
        if unknown:
            wanted = bitfield.pack(sum(1 << number for number in unknown), len(fingerprints))
            _, body = await self._request(GetNeeds(summary.digest, wanted), SetFollows, len(unknown) * MAX_LINE)
            self._known.update(await trio.to_thread.run_sync(_parse_lines, body, len(unknown)))
        needs = filter(None, map(self._known.get, fingerprints))
        found = await trio.to_thread.run_sync(ProjectSet.of, list(needs))
        if found.digest != summary.digest:
            raise MalformedData("catalog", "a set does not have the hash that its member signed")
        return found, len(unknown)

    async def _request(self, request: object, expected: type[T], max_size: int = 0) -> tuple[T, bytes]:
        deadline = trio.current_time() + self._limits.exchange_timeout / 4
        response = await self._mesh.links.request(self._node, request, deadline=deadline)
        if not isinstance(response.message, expected) or response.length is None or response.length > max_size:
            await response.discard()
            raise PeerError(self._node, f"unexpected response, or one larger than {max_size:,} bytes")
        return response.message, b"".join([part async for part in response])


def _is_same_team(old: Mesh, new: Mesh) -> bool:
    return old.team_id == new.team_id and (bool(new.team_id) or is_successor(old.swarm.secret, new.swarm.secret))


def _encode_set(found: ProjectSet, request: Any) -> bytes:
    """Return the body of the response to GetFingerprints or GetNeeds. Raises MalformedData."""
    needs = found.needs
    if isinstance(request, GetFingerprints):
        return b"".join(need.fingerprint for need in needs)
    return b"".join(
        needs[number].line for number in bitfield.iter_pieces(bitfield.unpack(request.wanted, len(needs)))
    )


def _by_fingerprint(sets: Iterable[ProjectSet]) -> dict[bytes, Need]:
    return {need.fingerprint: need for need in {need for item in sets for need in item.needs}}


def _parse_lines(body: bytes, count: int) -> dict[bytes, Need]:
    needs = map(parse_need, body.decode("ascii", "replace").split("\n", count)[:-1])
    return {need.fingerprint: need for need in needs}
