"""Announces this machine's projects to its teams, and keeps copies of the teammates' projects."""

from __future__ import annotations

import math
import random
import time
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.backoff import Backoff
from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import StoreError
from p2pmods.builds.replication.plan import Plan, TeamView
from p2pmods.builds.replication.team_needs import TeamNeeds, team_key
from p2pmods.go.gocmd.toolchain_selection import no_go
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.protocol.replication.catalogs import keepers

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Sequence

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.base.problems import Problem
    from p2pmods.base.reports.projects import CopiesReport, TeamUseReport
    from p2pmods.builds.projects.known.registry import KnownProject
    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.builds.replication.copier import Copier
    from p2pmods.builds.replication.exchange import CatalogExchange
    from p2pmods.builds.replication.gate import CopyGate
    from p2pmods.builds.replication.plan import Job, Planner, Role
    from p2pmods.builds.replication.team import Team
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.protocol.replication.needs import Need
    from p2pmods.store.deletion_rule import Demand

# The platforms for which toolchains are kept. The list is short, because a teammate's claim causes a download.
PLATFORMS: Final = frozenset(
    f"{goos}-{arch}" for goos in ("linux", "darwin", "windows") for arch in ("amd64", "arm64")
)
# In seconds. Catalogs must be renewed, and a limit that is a share of the disk can change.
_REPLAN_INTERVAL: Final = 3600
_PLAN_DUTY_CYCLE: Final = 0.05  # the share of a processor that plans may take while their inputs keep changing
_MAX_SKIPPED_POLLS: Final = 6  # to keep to that share
_PRIVATE_BATCH_SIZE: Final = 128  # files; a teammate must look up each of them before the request times out


@dataclass(frozen=True, slots=True)
class _Attempts:
    """The attempts at a set that is still incomplete, and the teammates that were online for them."""

    count: int = 0
    next_at: float = -math.inf
    holders: frozenset[str] = frozenset()


class Replicator:
    """Two background tasks: `announce` keeps `plan` up to date, and `copy` carries out its jobs.

    `role` returns what the user has agreed to in a team, and `key` the node's private key. `problem` says why the
    jobs are not being carried out.
    """

    def __init__(
        self,
        exchange: CatalogExchange,
        planner: Planner,
        copier: Copier,
        gate: CopyGate,
        *,
        role: Callable[[str], Role],
        key: Callable[[], Ed25519PrivateKey],
        limits: ProjectLimits,
    ) -> None:
        self.plan = Plan()
        self.problem: Problem | None = None
        self._exchange = exchange
        self._planner = planner
        self._copier = copier
        self._gate = gate
        self._role = role
        self._key = key
        self._limits = limits
        self._private_changes = 0
        self._next_plan_at = -math.inf
        self._online: dict[str, frozenset[str]] = {}  # by team, as of the last plan
        self._attempts: dict[bytes, _Attempts] = {}
        planner.store.file_rows.on_change.append(self._on_rows_changed)

    def _on_rows_changed(self, keys: Iterable[FileKey]) -> None:
        """Notice a version that may have been published here. The store calls this from any thread."""
        if any(self._planner.privacy.shared.matches(key.module.path) for key in keys):
            self._private_changes += 1

    async def announce(self) -> None:
        """Make a new plan, and announce it, whenever one of its inputs has changed. Runs until canceled."""
        state: object = None
        exclusions = None
        while True:
            await trio.sleep_until(next_tick(self._limits.poll_interval))
            if state != self._state():
                if exclusions is self._planner.projects.exclusions:  # Delisting a project does not wait.
                    if time.monotonic() < self._next_plan_at:
                        continue
                    await self._gate.wait_for_builds()
                exclusions = self._planner.projects.exclusions
                with suppress(StoreError):  # The disk check reports it.
                    current = self._state()
                    await self._replan()
                    state = current

    def _teams(self) -> list[Team]:
        return [team for team in self._exchange.teams.values() if team.catalogs.members or any(self._role(team.name))]

    def _state(self) -> object:
        teams = [
            (team, team.catalogs.members, team.mesh.suppliers(), team.mesh.spared(), self._role(team.name))
            for team in self._teams()
        ]
        planner, hour = self._planner, time.time() // _REPLAN_INTERVAL
        vanished = planner.store.vanished.names(), planner.store.vanished.reported()
        wishes = planner.last_copies.version, planner.extras.used_files.version, vanished
        local = wishes, planner.inventory.version, planner.privacy.state, self._private_changes
        return teams and (teams, local, hour, planner.toolchains and planner.toolchains.needs.state)

    async def _replan(self) -> None:
        teams, projects = self._teams(), self._planner.projects
        views = list(map(self._view, teams))
        self._online = {view.name: view.online for view in views}
        used = {
            catalog.announcement.platform
            for view in views
            if view.role.announces
            for catalog in view.members.values()
        }
        projects.set_platforms(PLATFORMS & used)
        self.plan = plan = await trio.to_thread.run_sync(self._make_plan, views) if views else Plan()
        here = no_go()
        own_platform = "seed" if self._planner.is_seed else f"{here.system}-{here.machine}"
        for team, view in zip(teams, views, strict=True):
            # An empty catalog delists the projects of an earlier one.
            if (any(view.role) or view.node in view.members) and team.mesh.policy.access.is_member(view.node):
                platform = own_platform if view.role.announces else ""
                sets, complete = plan.announced[view.name], plan.complete[view.name]
                dropped = plan.dropped.get(view.name, b"")
                team.catalogs.announce(
                    self._key(), view.tag, platform[:32], sets, complete, now=time.time(), dropped=dropped
                )
            team.is_outdated = False

    def _make_plan(self, views: Sequence[TeamView]) -> Plan:
        started = time.thread_time()
        plan = self._planner.plan(views)
        cost = time.thread_time() - started
        pause = cost / _PLAN_DUTY_CYCLE
        self._next_plan_at = time.monotonic() + min(pause, _MAX_SKIPPED_POLLS * self._limits.poll_interval)
        return plan

    def _view(self, team: Team) -> TeamView:
        mesh, catalogs = team.mesh, team.catalogs
        return TeamView(
            name=team.name,
            node=mesh.node_id,
            tag=mesh.swarm.discovery_tag,
            role=self._role(team.name),
            members=catalogs.members,
            sets=catalogs.sets,
            online=mesh.suppliers(),
            is_team_module=cache(mesh.policy.is_team_module),
            spared=mesh.spared(),
            key=team_key(team.name, mesh.team_id),
        )

    async def copy(self) -> None:
        """Copy the missing files of the planned sets, one set after another. Runs until canceled."""
        while True:
            planned = {job.digest for job in self.plan.jobs}
            self._attempts = {digest: tried for digest, tried in self._attempts.items() if digest in planned}
            job = next(filter(self._is_due, self.plan.jobs), None)
            self.problem = None if job is None else self._gate.problem(for_others=True)
            if job is None or self.problem is not None or (team := self._exchange.teams.get(job.team)) is None:
                await trio.sleep_until(next_tick(self._limits.poll_interval))
                continue
            count = self._attempts.get(job.digest, _Attempts()).count + 1
            try:
                await self._copy_set(team, job)
            except StoreError:
                pass  # The disk check reports it.
            finally:  # A success counts too, until the next plan shows it.
                delay = Backoff(2 * self._limits.poll_interval, self._limits.reread_interval).delay(count)
                self._attempts[job.digest] = _Attempts(count, trio.current_time() + delay, job.holders)

    def _is_due(self, job: Job) -> bool:
        tried = self._attempts.get(job.digest, _Attempts())
        return trio.current_time() >= tried.next_at or not job.holders <= tried.holders

    async def _copy_set(self, team: Team, job: Job) -> None:
        for batch in await trio.to_thread.run_sync(_batches, job.missing):
            await self._gate.wait_for_builds(for_others=True)
            available = await self._copier.find_available(team.mesh, batch)
            versions = iter(available)
            async with open_tasks() as tasks:
                for _ in range(self._limits.max_copies_in_flight):
                    tasks.start_soon(partial(self._copy_versions, team, job, versions))
            if self._must_stop(job) or not (available or job.holders):
                return

    async def _copy_versions(self, team: Team, job: Job, versions: Iterator[Sequence[Need]]) -> None:
        for needs in versions:
            self.problem = await self._gate.wait_turn(for_others=True)
            if self._must_stop(job):
                return
            await self._copier.copy_needs(team.mesh, needs)

    def _must_stop(self, job: Job) -> bool:
        if self.problem is not None or all(other.digest != job.digest for other in self.plan.jobs):
            return True
        return any(other.demand > job.demand and self._is_due(other) for other in self.plan.jobs)

    def known_teams(self) -> list[TeamNeeds]:
        """Return a snapshot of each team. Thread-safe."""
        return [
            TeamNeeds.of(team, self._online.get(name, frozenset())) for name, team in self._exchange.teams.items()
        ]

    def catalog_cursors(self) -> object:
        """Return a value that changes whenever a catalog does."""
        return [team.catalogs.cursor for team in self._exchange.teams.values()]

    def copies_of(self, project: KnownProject, is_ready: bool) -> CopiesReport | None:
        return self.plan.copies_of(project, is_ready)

    def demand(self) -> dict[str, Demand]:
        return self.plan.demand

    def announced(self, name: str) -> dict[str, set[Need]]:
        """Return the files that the projects of each member of the team `name` need. Blocks."""
        if (team := self._exchange.teams.get(name)) is None:
            return {}
        members, sets = team.catalogs.members, team.catalogs.sets
        return {
            node: {
                need
                for item in catalog.announcement.sets
                if item.is_project and item.digest in sets
                for need in sets[item.digest].needs
            }
            for node, catalog in members.items()
        }

    def team_use(self, module: ModuleVersion) -> TeamUseReport | None:
        """Return the teammates that have or need the zip of `module`, or None if there are none. Blocks."""
        name, have, need = str(FileKey(module, FileKind.ZIP)), set[str](), set[str]()
        for team in list(self._exchange.teams.values()):
            members, sets = team.catalogs.members, team.catalogs.sets
            found = {item.digest: entry for item in sets.values() for entry in item.needs if entry.name == name}
            kept = keepers(members, team.mesh.swarm.discovery_tag)
            have.update(*(kept.get(sets[digest].prefix, ()) for digest, entry in found.items() if entry.size))
            for node, catalog in members.items():
                if any(item.digest in found and item.is_project for item in catalog.announcement.sets):
                    need.add(node)
            have.discard(team.mesh.node_id)
            need.discard(team.mesh.node_id)
        return {"have": sorted(have), "need": sorted(need)} if have or need else None


def _batches(needs: Collection[Need]) -> list[list[Need]]:
    """Split the files of a job. The order is random, because an attempt may end after the first batch."""
    private = sorted(need for need in needs if need.h1)
    batches = [private[start : start + _PRIVATE_BATCH_SIZE] for start in range(0, len(private), _PRIVATE_BATCH_SIZE)]
    random.shuffle(batches)
    first, *others = batches or [[]]
    return [first + [need for need in needs if not need.h1], *others]
