"""Works out what this node announces to its teams, and which of their files it keeps. Everything here blocks."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from functools import cache, cached_property, partial
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.protocol.replication.catalogs import ProjectSet, disk_space, keepers, within_quota
from p2pmods.protocol.replication.messages import PUBLISHED
from p2pmods.protocol.replication.needs import MAX_LINE, Need
from p2pmods.protocol.replication.placement import Candidate, choose
from p2pmods.replication.keeper import is_hidden
from p2pmods.store.eviction_and_withdrawal import TEAM_WATER, Demand

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from p2pmods.config.privacy import Privacy
    from p2pmods.projects.inventory import Inventory, KeptFile
    from p2pmods.projects.registry import KnownProject, Projects
    from p2pmods.protocol.replication.messages import Catalog
    from p2pmods.reports.projects import CopiesReport
    from p2pmods.store.store import Store
    from p2pmods.sumdb_client.interface import SumdbClient

# The share of `disk_limit` up to which a laptop fills its store with projects. The rest is for other downloads.
LAPTOP_SHARE: Final = 0.5


class Role(NamedTuple):
    """What the user has agreed to in one team. A seed that predates the question `keeps` only public files."""

    announces: bool
    keeps: bool


@dataclass(frozen=True)
class TeamView:
    """A snapshot of one team. `node` is this node's ID, and `tag` the discovery tag of the team's secret."""

    name: str
    node: str
    tag: str
    role: Role
    members: Mapping[str, Catalog]
    sets: Mapping[bytes, ProjectSet]
    online: frozenset[str]
    is_team_module: Callable[[str], bool]

    @cached_property
    def holders(self) -> dict[bytes, set[str]]:
        """The members that claim to have each set completely, by the set's prefix."""
        return keepers(self.members, self.tag)


class Job(NamedTuple):
    """The files of one set that are still to be copied, and the online teammates that claim to have the set."""

    team: str
    digest: bytes
    missing: frozenset[Need]
    holders: frozenset[str]


@dataclass(slots=True)
class Plan:
    """What the node should do now.

    `announced` has its sets by ID, and `complete` the sets that it has completely, each by team. `demand` has the
    zips that teammates need, by name, and `private` the private files that it keeps for them. `copies` is keyed by
    directory. `kept` and `skipped` count the teammates' sets.
    """

    announced: dict[str, dict[bytes, ProjectSet]] = field(default_factory=dict)
    complete: dict[str, list[ProjectSet]] = field(default_factory=dict)
    jobs: list[Job] = field(default_factory=list)
    demand: dict[str, Demand] = field(default_factory=dict)
    private: set[Need] = field(default_factory=set)
    copies: dict[str, CopiesReport] = field(default_factory=dict)
    kept: int = 0
    skipped: int = 0


@dataclass(frozen=True, slots=True)
class Planner:
    """Makes plans. `disk_limit` returns the limit in bytes, or None if there is none."""

    projects: Projects
    inventory: Inventory
    store: Store
    sumdb: SumdbClient
    privacy: Privacy
    disk_limit: Callable[[], int | None]
    is_seed: bool

    def plan(self, teams: Sequence[TeamView]) -> Plan:
        """Return the plan for these teams. Raises StoreError."""
        plan = Plan()
        needs = {
            project.directory: (project, project.needs(self.projects.platforms)) for project in self.projects.all()
        }
        all_own = {need for _, some in needs.values() for need in some}
        self.inventory.trim(len(all_own) + sum(len(item.needs) for team in teams for item in team.sets.values()))
        own = self.inventory.find(all_own)
        for team in teams:
            self._announce(plan, team, list(needs.values()) if team.role.announces else [], own)
        self._place(plan, teams, own)
        return plan

    # This machine's projects

    def _announce(
        self,
        plan: Plan,
        team: TeamView,
        projects: Sequence[tuple[KnownProject, Sequence[Need]]],
        own: Mapping[Need, KeptFile],
    ) -> None:
        entry_for = cache(partial(self._entry, team, own))
        sets, partial_ids = {PUBLISHED: self._published(team)}, set()
        for project, needs in projects:
            if not project.is_local:
                hides = cache(partial(is_hidden, private=project.settings.private, privacy=self.privacy))
                entries = {need: entry for need in needs if (entry := entry_for(need)) and not hides(need.path)}
                sets[project.id] = ProjectSet.of(entries.values())
                if not all(need in entries and entries[need].size for need in project.build):
                    partial_ids.add(project.id)
        sets = plan.announced[team.name] = within_quota(sets)
        plan.complete[team.name] = list(sets.values())
        others = {prefix: rest for prefix, nodes in team.holders.items() if (rest := nodes - {team.node})}
        elsewhere = {need.name for item in team.sets.values() if item.prefix in others for need in item.needs}
        for project, _ in projects:
            if not project.is_local and project.build:
                found = sets.get(project.id)
                nodes = others.get(found.prefix, set()) if found else set()
                report: CopiesReport = {
                    "online": 1 + len(nodes & team.online),
                    "total": 1 + len(nodes),
                    "partial": found is None or project.id in partial_ids,
                    "single": sum(
                        need.size > 0 and need.name not in elsewhere for need in (found.needs if found else ())
                    ),
                }
                best = plan.copies.get(project.directory, report)
                plan.copies[project.directory] = max(
                    best, report, key=lambda item: (not item["partial"], item["total"])
                )

    def _entry(self, team: TeamView, own: Mapping[Need, KeptFile], need: Need) -> Need | None:
        """Return the form in which the team may learn of a file, or None if it must stay unnamed.

        A refused file is announced without a size, so that `why` can tell who still uses it.
        """
        file, is_shared = own.get(need), bool(need.h1) and team.is_team_module(need.path)
        if not is_shared and not self.privacy.may_tell_peers(need.path):
            return None
        if file is not None and (is_shared or file.is_verified):
            return Need(need.name, need.h1 if is_shared else "", max(file.size, 1))
        if self.inventory.is_refused(need.name) and (is_shared or self.sumdb.cached_proof(need.key.module)):
            return Need(need.name, need.h1 if is_shared else "")
        return None

    def _published(self, team: TeamView) -> ProjectSet:
        """Return the private files that were published on this node, which may exist nowhere else."""
        files = map(Need._make, self.store.file_rows.published_files() if team.role.announces else ())
        return ProjectSet.of(
            need
            for need in files
            if team.is_team_module(need.path)
            and len(need.line) < MAX_LINE
            and not self.inventory.is_refused(need.name)
        )

    # Teammates' projects

    def _place(self, plan: Plan, teams: Sequence[TeamView], own: Mapping[Need, KeptFile]) -> None:
        candidates: dict[Candidate, tuple[TeamView, ProjectSet]] = {}
        here = set[Need]()
        for team in [team for team in teams if team.role.keeps]:
            announced = frozenset[Need]().union(*(item.needs for item in team.sets.values()))
            wanted = frozenset(filter(partial(self._may_keep, team), announced))
            found = {need for need, file in self.inventory.find(wanted).items() if file.is_verified or need.h1}
            here |= found
            refused_by_owner = {need for need in announced if not need.size}
            plan.complete[team.name] += [
                item for item in team.sets.values() if item.needs - refused_by_owner <= found
            ]
            plan.demand |= {need.name: Demand.ANNOUNCED for need in found if need.is_zip}
            for node, catalog in team.members.items():
                for summary in catalog.announcement.sets if node != team.node else ():
                    item = team.sets[summary.digest]
                    needs = item.needs if item.needs <= wanted else item.needs & wanted
                    if needs and (self.is_seed or summary.id != PUBLISHED):
                        candidates[Candidate(node, summary.id, needs)] = team, item
        if not candidates:
            return
        limit, mine = self.disk_limit(), {need.name: Need(need.name, size=file.size) for need, file in own.items()}
        budget = math.inf if limit is None else limit * (TEAM_WATER if self.is_seed else LAPTOP_SHARE)
        counted = [need for need in here if need.name in mine]
        chosen = choose(teams[0].node, candidates, counted, budget - disk_space(mine.values()))
        jobs: dict[bytes, Job] = {}
        for candidate in chosen:
            team, item = candidates[candidate]
            if missing := candidate.needs - here:
                online = team.online.intersection(team.holders.get(item.prefix, ()))
                jobs.setdefault(item.digest, Job(team.name, item.digest, missing, online))
        kept = frozenset[Need]().union(*(candidate.needs for candidate in chosen))
        plan.demand |= {need.name: Demand.KEPT_FOR_TEAM for need in kept if need.is_zip}
        plan.private = {need for need in kept if need.h1}
        plan.jobs, digests = list(jobs.values()), {candidates[candidate][1].digest for candidate in chosen}
        plan.kept = len(digests) - len(jobs)
        plan.skipped = len({item.digest for _, item in candidates.values()} - digests)

    def _may_keep(self, team: TeamView, need: Need) -> bool:
        """Return whether this machine's settings allow a copy of an announced file, whatever its announcer claims."""
        path = need.path
        is_allowed = (
            team.role.announces and team.is_team_module(path) if need.h1 else self.privacy.may_tell_peers(path)
        )
        return need.size > 0 and is_allowed and not self.inventory.is_refused(need.name)
