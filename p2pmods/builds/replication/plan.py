"""Works out what this node announces to its teams, and which of their files it keeps. Everything here blocks."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from functools import cache, cached_property, partial
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.builds.projects.known.known_project import distinct
from p2pmods.builds.projects.retention.last_copies import OWN_PUBLISHED
from p2pmods.builds.replication.audience import Audience
from p2pmods.builds.replication.bundles import Bundle, fit
from p2pmods.builds.replication.team_needs import (
    dropped_to_announce,
    member_name,
    needs_to_pass_on,
    select_irreplaceable,
    sets_to_pass_on,
)
from p2pmods.go.gocmd.toolchain_selection import may_cause_switch
from p2pmods.protocol.replication.catalogs import (
    MEMBER_QUOTA,
    TEAM_QUOTA,
    ProjectSet,
    disk_space,
    keepers,
    within_quota,
)
from p2pmods.protocol.replication.go_lines import encode_go_lines
from p2pmods.protocol.replication.messages import MAX_SETS, PUBLISHED, REPOSITORIES, USED, passed_on_for
from p2pmods.protocol.replication.needs import MAX_NEEDS, Need
from p2pmods.protocol.replication.placement import Candidate, choose, split
from p2pmods.store.deletion_rule import Demand

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence

    from p2pmods.base.reports.projects import CopiesReport
    from p2pmods.builds.projects.follower import Follower
    from p2pmods.builds.projects.known.registry import KnownProject, Projects
    from p2pmods.builds.projects.retention.inventory import Inventory, KeptFile
    from p2pmods.builds.projects.retention.last_copies import LastCopies
    from p2pmods.builds.projects.retention.needs_record import NeedsRecord
    from p2pmods.builds.replication.extras import Extras
    from p2pmods.builds.replication.toolchains import Toolchains
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.go.gomod.go_line import GoLine
    from p2pmods.protocol.replication.messages import Catalog
    from p2pmods.sources.sumdb_client.interface import SumdbClient
    from p2pmods.store.store import Store

# How much a teammate's set matters, by its ID. Any other set is a project.
_DEMANDS: Final = {PUBLISHED: Demand.USED, USED: Demand.USED, REPOSITORIES: Demand.REPOSITORY}
# The space in a catalog that the active projects leave to the extra sets and the resting projects.
_RESERVED_SETS: Final = 16
_RESERVED_FILES: Final = 3 * MAX_NEEDS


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
    spared: frozenset[str] = frozenset()  # the online members that supply builds, but no copies
    key: str = ""  # its `team_key`

    @cached_property
    def holders(self) -> dict[bytes, set[str]]:
        """The members that claim to have each set completely, by the set's prefix."""
        return keepers(self.members, self.tag)

    @cached_property
    def named_before(self) -> frozenset[str]:
        """The names of the files in this node's last catalog."""
        summaries = self.members[self.node].announcement.sets if self.node in self.members else ()
        return frozenset(need.name for summary in summaries for need in self.sets[summary.digest].needs)

    def is_behind(self, name: bytes, item: ProjectSet) -> bool:
        """Return whether a teammate announces all files of `item`, and more, under the ID `name`."""
        others = (catalog.announcement for node, catalog in self.members.items() if node != self.node)
        digests = {summary.digest for other in others for summary in other.sets if summary.id == name}
        return any(set(item.needs) < set(self.sets[digest].needs) for digest in digests - {item.digest})

    def teammates_projects(self) -> list[tuple[str, ProjectSet]]:
        """Return the sets of the other members' projects, each with its member."""
        return [
            (node, self.sets[summary.digest])
            for node, catalog in self.members.items()
            for summary in catalog.announcement.sets
            if summary.is_project and node != self.node
        ]


class Job(NamedTuple):
    """The files of one set that are still to be copied, and the online teammates that claim to have the set."""

    team: str
    digest: bytes
    missing: frozenset[Need]
    holders: frozenset[str]
    demand: Demand


class _Offer(NamedTuple):
    """A teammate's set, and how much it matters."""

    team: TeamView
    item: ProjectSet
    demand: Demand


class TeamCopies(NamedTuple):
    """The teammates that have all files for a project's `build` and `go_lines` as they were for the plan."""

    build: tuple[Need, ...]
    go_lines: frozenset[GoLine]
    online: int
    total: int
    is_partial: bool
    single: int


@dataclass(slots=True)
class Plan:
    """What the node should do now.

    `announced` has its sets by ID, and `complete` the sets that it has completely, each by team. `copies` is keyed by
    directory. `kept` and `skipped` count the teammates' projects.

    `demand` has the zips that the team needs, by name. `for_others` has the bytes that this node keeps only for
    teammates, and `room` is what is left of its budget. `toolchains` are the zips to download for their projects.
    """

    announced: dict[str, dict[bytes, ProjectSet]] = field(default_factory=dict)
    complete: dict[str, list[ProjectSet]] = field(default_factory=dict)
    dropped: dict[str, bytes] = field(default_factory=dict)  # the result of `encode_dropped` for each team
    jobs: list[Job] = field(default_factory=list)
    demand: dict[str, Demand] = field(default_factory=dict)
    for_others: Counter[Demand] = field(default_factory=Counter)
    room: float = 0
    copies: dict[str, TeamCopies] = field(default_factory=dict)
    toolchains: tuple[Need, ...] = ()
    kept: int = 0
    skipped: int = 0

    def copies_of(self, project: KnownProject, is_ready: bool) -> CopiesReport | None:
        """Count the machines of which any one is enough to build the project. This one counts if it `is_ready`."""
        if (copies := self.copies.get(project.directory)) is None:
            return None
        is_current = (copies.build, copies.go_lines) == (project.build, project.go_lines)
        is_enough = is_current and not copies.is_partial and not project.problem
        return {
            "online": is_ready + (copies.online if is_enough else 0),
            "total": is_ready + (copies.total if is_enough else 0),
            "partial": copies.is_partial,
            "single": copies.single,
        }


@dataclass(frozen=True, slots=True)
class Planner:
    """Makes plans. `budget` returns the bytes that this machine's and its teammates' files may take."""

    projects: Projects
    follower: Follower
    extras: Extras
    inventory: Inventory
    last_copies: LastCopies
    store: Store
    sumdb: SumdbClient
    privacy: Privacy
    budget: Callable[[], float]
    is_seed: bool
    toolchains: Toolchains | None = None  # None on a machine where nobody builds

    def plan(self, teams: Sequence[TeamView]) -> Plan:
        """Return the plan for these teams. Raises StoreError."""
        plan = Plan()
        if any(team.role.announces for team in teams) and self.projects.locate_exclusions().may_cover_any:
            self.follower.check_trees()  # This may show that a project belongs to an excluded repository.
        self.last_copies.check_directories()
        projects = self.projects.all()
        wanted: dict[Demand, Collection[Need]] = {
            Demand.OWN: set[Need]().union(*(item.needs(self.projects.platforms) for item in distinct(projects))),
            Demand.USED: self.extras.used(),
            Demand.REPOSITORY: self.extras.of_repositories(),
        }
        announced = sum(len(item.needs) for team in teams for item in team.sets.values())
        record = self.last_copies.record()
        self.inventory.trim(sum(map(len, wanted.values())) + announced + len(record.needs))
        own = {demand: self.inventory.find(needs) for demand, needs in wanted.items()}
        files = {need: file for found in own.values() for need, file in found.items()}
        own[Demand.PASSED_ON] = self.last_copies.irreplaceable(record.needs)
        audience = Audience(self.projects, self.privacy.shared)
        for team in teams:
            sets = self._announce(plan, team, projects, audience, files, record) if team.role.announces else {}
            plan.announced[team.name] = sets
            plan.complete[team.name] = list(sets.values())
            if team.role.announces:
                plan.dropped[team.name] = dropped_to_announce(
                    record, team.key, team.node, team.members, sets, reported=self.store.vanished.reported()
                )
        self._place(plan, teams, own, record)
        return plan

    # This machine's sets

    def _announce(
        self,
        plan: Plan,
        team: TeamView,
        projects: Sequence[KnownProject],
        audience: Audience,
        own: Mapping[Need, KeptFile],
        record: NeedsRecord,
    ) -> dict[bytes, ProjectSet]:
        entry_for = cache(partial(self._entry, team, own))
        is_included = cache(partial(audience.includes, team.name))
        shared = [project for project in projects if is_included(project.whole_location)]
        extras = {USED: self.extras.used(is_included), REPOSITORIES: self.extras.of_repositories(is_included)}
        sets = self._irreplaceable_sets(team, record)
        decide = cache(self.privacy.for_project)
        files: dict[object, frozenset[Need]] = {}
        partial_keys = set()
        for project in distinct(shared):
            needs, private = project.needs(self.projects.platforms), project.settings.private
            entries = {
                need: entry for need in needs if (entry := entry_for(need)) and decide(private, need.path).is_allowed
            }
            files[project.needs_key] = frozenset(entries.values())
            if not all(need in entries and entries[need].size for need in project.build):
                partial_keys.add(project.needs_key)
        max_sets, max_files = _room_after(sets)
        separate = [self._bundle(project, files[project.needs_key]) for project in shared]
        bundles = fit(separate, max_sets - _RESERVED_SETS, max_files - _RESERVED_FILES)
        sets |= _sets_of(bundles)
        # Even in a large team, these sets must leave the team's quota to the projects.
        max_files = min(MAX_NEEDS, TEAM_QUOTA[1] // (2 * len({*team.members, team.node})))
        for name, extra in extras.items():
            named = frozenset[Need]().union(*(sets[other].needs for other in sets if not passed_on_for(other)))
            if USED in sets:  # That set protects nothing.
                named = named.difference(select_irreplaceable(sets[USED].needs, self.store.vanished.names()))
            new = (entry for entry in map(entry_for, extra) if entry and entry.size and entry not in named)
            sets[name] = ProjectSet.of(islice(new, max_files))
        resting = [project for project in self.projects.resting() if is_included(project.whole_location)]
        sets = within_quota(sets | _sets_of(fit(self._resting_bundles(team, resting), *_room_after(sets))))
        by_project = {name: sets[item.ids[0]] for item in bundles if item.ids[0] in sets for name in item.ids}
        self._count_copies(plan, team, shared, by_project, files, partial_keys)
        return sets

    def _bundle(self, project: KnownProject, files: frozenset[Need]) -> Bundle:
        go_lines = frozenset(filter(may_cause_switch, project.go_lines | project.committed.go_lines))
        is_missing = project.directory in self.projects.missing  # Deleted worktrees must not enlarge the others' set.
        return Bundle((project.id,), (project.repository, is_missing), files, go_lines)

    def _count_copies(
        self,
        plan: Plan,
        team: TeamView,
        projects: Sequence[KnownProject],
        sets: Mapping[bytes, ProjectSet],
        files: Mapping[object, frozenset[Need]],
        partial_keys: set[object],
    ) -> None:
        """`sets` are keyed by the ID of each project in them, and `files` and `partial_keys` by `needs_key`."""
        others = {prefix: rest for prefix, nodes in team.holders.items() if (rest := nodes - {team.node})}
        elsewhere = {need.name for item in team.sets.values() if item.prefix in others for need in item.needs}
        single = {key: sum(need.size > 0 and need.name not in elsewhere for need in files[key]) for key in files}
        for project in projects:
            if project.build:
                found = sets.get(project.id)
                nodes = others.get(found.prefix, set()) if found else set()
                copies = TeamCopies(
                    project.build,
                    project.go_lines,
                    online=len(nodes & team.online),
                    total=len(nodes),
                    is_partial=found is None or project.needs_key in partial_keys,
                    single=single[project.needs_key] if found else 0,
                )
                best = plan.copies.get(project.directory, copies)
                plan.copies[project.directory] = max(best, copies, key=lambda item: (not item.is_partial, item.total))

    def _entry(self, team: TeamView, own: Mapping[Need, KeptFile], need: Need) -> Need | None:
        """Return the form in which the team may learn of a file, or None if it must stay unnamed.

        A refused file is announced without a size, so that `why` can tell who still uses it. So is a file that this
        machine has lost, or teammates would conclude that the project has moved on from it.
        """
        file, is_shared = own.get(need), bool(need.h1) and team.is_team_module(need.path)
        if not is_shared and not self.privacy.may_tell_peers(need.path):
            return None
        if file is not None and (is_shared or file.is_verified):
            return Need(need.name, need.h1 if is_shared else "", max(file.size, 1))
        if is_shared:
            return Need(need.name, need.h1)
        if need.name in team.named_before:
            return Need(need.name)
        if self.inventory.is_refused(need.name) and self.sumdb.cached_proof(need.key.module):
            return Need(need.name)
        return None

    def _irreplaceable_sets(self, team: TeamView, record: NeedsRecord) -> dict[bytes, ProjectSet]:
        """Return the set of the versions that were published here, and those that pass on other members' files."""
        own = record.entries[OWN_PUBLISHED].needs if OWN_PUBLISHED in record.entries else ()
        published = self._entries(team, (need for need in own if team.is_team_module(need.path)))
        # The team has heard of these files, so they need no decision about their audience.
        theirs = needs_to_pass_on(record, team.key, team.members, self.store.vanished.names())
        kept = {name: [need for need in self._entries(team, needs) if need.size] for name, needs in theirs.items()}
        kept[member_name(team.node)] = published[MAX_NEEDS:]
        # While this node is still copying a set, each new file would otherwise change its catalog.
        passed_on = {name: item for name, item in sets_to_pass_on(kept).items() if not team.is_behind(name, item)}
        return {PUBLISHED: ProjectSet.of(published[:MAX_NEEDS]), **passed_on}

    def _entries(self, team: TeamView, needs: Iterable[Need]) -> list[Need]:
        """Return the `_entry` of each file that is not refused."""
        allowed = [need for need in needs if not self.inventory.is_refused(need.name)]
        found = self.inventory.find(allowed)
        return [entry for need in allowed if (entry := self._entry(team, found, need))]

    def _resting_bundles(self, team: TeamView, projects: Sequence[KnownProject]) -> list[Bundle]:
        """Return the files of resting projects. Only irreplaceable ones have a size, so nobody copies the others."""
        rests = {id(project.rest): project.rest for project in projects}
        kept = self.last_copies.irreplaceable(set[Need]().union(*rests.values()))
        kept_rests = {key: [need for need in rest if need in kept] for key, rest in rests.items()}
        found = kept | self.inventory.find({need for project in distinct(projects) for need in project.needs()})
        entry_for = cache(partial(self._entry, team, found))
        decide = cache(self.privacy.for_project)
        files = {}
        for key, project in {(item.needs_key, id(item.rest)): item for item in projects}.items():
            needs = islice((*project.needs(), *kept_rests[id(project.rest)]), MAX_NEEDS)
            allowed = (need for need in needs if decide(project.settings.private, need.path).is_allowed)
            entries = list(filter(None, map(entry_for, allowed)))
            offered = set(select_irreplaceable(entries, self.store.vanished.names()))
            files[key] = frozenset(need if need in offered else need._replace(size=0) for need in entries)
        return [Bundle((item.id,), item.repository, files[item.needs_key, id(item.rest)]) for item in projects]

    # Teammates' sets

    def _place(
        self,
        plan: Plan,
        teams: Sequence[TeamView],
        own: Mapping[Demand, Mapping[Need, KeptFile]],
        record: NeedsRecord,
    ) -> None:
        """Spend the budget in order of demand. At each level, this machine's own files come first."""
        offers, here = self._find_offers(plan, [team for team in teams if team.role.keeps], record)
        plan.room = self.budget()
        counted: dict[str, Need] = {}
        for demand in (Demand.OWN, Demand.KEPT_FOR_TEAM, Demand.PASSED_ON, Demand.USED, Demand.REPOSITORY):
            mine = {need.name: Need(need.name, size=file.size) for need, file in own.get(demand, {}).items()}
            present = disk_space([need for name, need in mine.items() if name not in counted])
            plan.room -= present
            counted |= mine
            level = {item: offer for item, offer in offers.items() if offer.demand is demand}
            chosen = _choose(teams[0].node, level, counted, plan.room)
            added = {need.name: need for item in chosen for need in item.needs if need.name not in counted}
            plan.for_others[demand] = disk_space(added.values())
            plan.room -= plan.for_others[demand]
            if demand is Demand.PASSED_ON:
                plan.for_others[demand] += present
            counted |= added
            kept = {need.name for item in chosen for need in item.needs}.union(mine)
            plan.demand = {name: demand for name in kept if name.endswith(".zip")} | plan.demand
            _add_jobs(plan, chosen, here)
            if demand is Demand.KEPT_FOR_TEAM:
                skipped = {offer.item for offer in level.values()} - {offer.item for offer in chosen.values()}
                lacking = self._place_toolchains(plan, teams, skipped, counted)
                _count_projects(plan, level, chosen, here, lacking)

    def _place_toolchains(
        self, plan: Plan, teams: Sequence[TeamView], skipped: Container[ProjectSet], counted: dict[str, Need]
    ) -> set[bytes]:
        """Add the toolchains for the projects that are not `skipped` to the plan, and to the `counted` files.

        Return the digests of the sets whose toolchain this machine lacks. They do not count as complete.
        """
        if self.toolchains is None:
            return set()
        projects = [project for team in teams if team.role.announces for project in team.teammates_projects()]
        own = [item for sets in plan.announced.values() for name, item in sets.items() if name not in _DEMANDS]
        needed = self.toolchains.needs.of({*own, *(item for _, item in projects)})
        here = self.inventory.find(set[Need]().union(*filter(None, needed.values())))
        being_copied = {(job.digest, need.name) for job in plan.jobs if job.holders for need in job.missing}
        wanted: dict[str, set[Need]] = {}
        for member, item in projects:
            for need in needed[item] or ():
                is_provided = (item.digest, need.name) in being_copied or (need in here and need.name in counted)
                if item not in skipped and not is_provided and not self.inventory.is_refused(need.name):
                    wanted.setdefault(member, set()).add(need)
        chosen = self.toolchains.quota.choose(wanted, here, plan.room)
        plan.toolchains = tuple(need for need in chosen if need not in here)
        for need, size in chosen.items():
            if need.name not in counted:
                counted[need.name] = need
                plan.demand[need.name] = Demand.KEPT_FOR_TEAM
                plan.for_others[Demand.KEPT_FOR_TEAM] += size
                plan.room -= size
        lacking = {item.digest for item, zips in needed.items() if zips is None or not zips.issubset(here)}
        for name, sets in plan.complete.items():
            plan.complete[name] = [item for item in sets if item.digest not in lacking]
        return lacking

    def _find_offers(
        self, plan: Plan, teams: Sequence[TeamView], record: NeedsRecord
    ) -> tuple[dict[Candidate, _Offer], set[Need]]:
        """Return the teammates' sets that this node may keep, and the announced files that it has."""
        offers: dict[Candidate, _Offer] = {}
        here = set[Need]()
        for team in teams:
            announced = frozenset[Need]().union(*(item.needs for item in team.sets.values()))
            # A file is announced without its hash only if the checksum database records it.
            recorded = {need.path for need in announced if need.size and not need.h1}
            self.privacy.unchecked.release(recorded)
            self.privacy.evidence.record_public(recorded)
            wanted = frozenset(filter(partial(self._may_keep, team), announced))
            found = {need for need, file in self.inventory.find(wanted).items() if file.is_verified or need.h1}
            here |= found
            # A size of 0 means that the announcer refuses the file, so a set is complete without it.
            missing = {need for need in announced - found if need.size}
            plan.complete[team.name] += [item for item in team.sets.values() if missing.isdisjoint(item.needs)]
            wanted_in = {digest: wanted.intersection(item.needs) for digest, item in team.sets.items()}
            for node, catalog in team.members.items():
                for summary in catalog.announcement.sets if node != team.node else ():
                    needs = wanted_in[summary.digest]
                    if dropped := record.dropped.get((team.key, passed_on_for(summary.id))):
                        needs -= dropped.among(needs)  # Their announcer has not heard of that yet.
                    if needs:
                        demand = _DEMANDS.get(summary.id, Demand.KEPT_FOR_TEAM)
                        if summary.id == PUBLISHED and self.is_seed:  # They may exist nowhere else.
                            demand = Demand.KEPT_FOR_TEAM
                        if passed_on_for(summary.id):
                            demand = Demand.PASSED_ON
                        offers[Candidate(node, summary.id, needs)] = _Offer(team, team.sets[summary.digest], demand)
        return offers, here

    def _may_keep(self, team: TeamView, need: Need) -> bool:
        """Return whether this machine's settings allow a copy of an announced file, whatever its announcer claims."""
        path = need.path
        is_allowed = (
            team.role.announces and team.is_team_module(path) if need.h1 else self.privacy.may_tell_peers(path)
        )
        return need.size > 0 and is_allowed and not self.inventory.is_refused(need.name)


def _room_after(sets: Mapping[bytes, ProjectSet]) -> tuple[int, int]:
    """Return the numbers of sets and of files that a catalog with `sets` can still take."""
    return MAX_SETS - len(sets), MEMBER_QUOTA[0] - sum(len(item.needs) for item in sets.values())


def _sets_of(bundles: Iterable[Bundle]) -> dict[bytes, ProjectSet]:
    set_of = cache(lambda files, go_lines: ProjectSet.of([*files, *encode_go_lines(sorted(go_lines))]))
    return {item.ids[0]: set_of(item.files, item.go_lines) for item in bundles}


def _choose(
    node: str, offers: Mapping[Candidate, _Offer], counted: Container[str], room: float
) -> dict[Candidate, _Offer]:
    """Return the offers that fit in `room`, in the order in which to copy them. The `counted` files cost nothing."""
    needs = frozenset[Need]().union(*(candidate.needs for candidate in offers))
    free = [need for need in needs if need.name in counted]
    chosen = choose(node, offers, free, room)
    if len(chosen) < len(offers) and all(offer.demand is not Demand.KEPT_FOR_TEAM for offer in offers.values()):
        offers = {part: offer for candidate, offer in offers.items() for part in split(candidate)}
        chosen = choose(node, offers, free, room)
    return {candidate: offers[candidate] for candidate in chosen}


def _add_jobs(plan: Plan, chosen: Mapping[Candidate, _Offer], here: set[Need]) -> None:
    jobs = {job.digest: job for job in plan.jobs}
    for candidate, (team, item, demand) in chosen.items():
        if missing := candidate.needs - here:
            holders = {candidate.node, *team.holders.get(item.prefix, ())}  # The announcer may only lack a toolchain.
            online = team.online.intersection(holders) - team.spared
            job = jobs.get(item.digest) or Job(team.name, item.digest, frozenset(), online, demand)
            jobs[item.digest] = job._replace(missing=job.missing | missing)
    plan.jobs = list(jobs.values())


def _count_projects(
    plan: Plan,
    offers: Mapping[Candidate, _Offer],
    chosen: Mapping[Candidate, _Offer],
    here: set[Need],
    lacking: set[bytes],
) -> None:
    """Count the teammates' projects. The zips of the skipped ones are still more useful than other files."""
    digests = {offer.item.digest for offer in chosen.values()}
    plan.kept = len(digests - lacking - {job.digest for job in plan.jobs})
    plan.skipped = len({offer.item.digest for offer in offers.values()} - digests)
    skipped = frozenset[Need]().union(*(candidate.needs for candidate in offers if candidate not in chosen))
    plan.demand = {need.name: Demand.ANNOUNCED for need in skipped & here if need.is_zip} | plan.demand
