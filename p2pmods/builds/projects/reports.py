"""Reports whether each project can build offline, and how many copies of it the team has."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cache
from typing import TYPE_CHECKING, Final, Protocol

from p2pmods.base.errors import StoreError
from p2pmods.base.util.repositories import ACTIVE, describe, repository_rows
from p2pmods.builds.projects.gaps import Progress, gap_reports
from p2pmods.builds.projects.known.known_project import UNREAD
from p2pmods.builds.projects.retention.protections import Cause
from p2pmods.builds.projects.review.path_review import Reason
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.protocol.replication.needs import Need

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from p2pmods.base.reports.projects import (
        CopiesReport,
        ProjectCounts,
        ProjectPlace,
        ProjectReport,
        ProjectsReport,
        ProjectsSummary,
        ProtectionReport,
        ReplicationReport,
        RepositoryReport,
        RestingProject,
        TeamUseReport,
        VanishedReport,
        VanishedVersion,
        WithheldReport,
    )
    from p2pmods.builds.projects.follower import Follower
    from p2pmods.builds.projects.go_cache.direct_files import GoRoutes
    from p2pmods.builds.projects.known.registry import KnownProject, Projects
    from p2pmods.builds.projects.retention.inventory import Inventory
    from p2pmods.builds.projects.retention.last_copies import LastCopies
    from p2pmods.builds.projects.retention.used_files import UsedFiles
    from p2pmods.config.values.private_lists import PrivateLists
    from p2pmods.go.gocmd.build_mode import BuildMode
    from p2pmods.go.gomod.module import FileKey, ModuleVersion
    from p2pmods.proxy.fetch.cache_contents import LocalFiles
    from p2pmods.store.deletion_rule import Demand
    from p2pmods.store.store import Store

MAX_MISSING_NAMES: Final = 5  # missing files that a report names for one project
MAX_VANISHED: Final = 100  # versions that `status` lists
MAX_MISSING_PROJECTS: Final = 20  # that `status` lists
CHECK_TIMEOUT: Final = 0.5  # seconds to read the changed projects, after which the others count as unknown
MAX_PATTERNS: Final = 20  # suggested for GOPRIVATE at a time
_UNKNOWN: Final = "unknown"  # see `WithheldReport.reason`
_UNFOLLOWABLE: Final = "goproxy"


class TeamProjects(Protocol):
    """What a node knows of its teammates' projects. See `Replicator`."""

    def copies_of(self, project: KnownProject, is_ready: bool) -> CopiesReport | None: ...

    def team_use(self, module: ModuleVersion) -> TeamUseReport | None: ...

    def announced(self, name: str) -> Mapping[str, Iterable[Need]]: ...

    def demand(self) -> Mapping[str, Demand]: ...


@dataclass(frozen=True)
class ProjectReports:
    """The reports on `projects`, with or without a running node. All methods block and raise StoreError."""

    projects: Projects
    follower: Follower
    used_files: UsedFiles
    inventory: Inventory
    last_copies: LastCopies
    store: Store
    local_files: LocalFiles
    routes: GoRoutes
    team: TeamProjects | None  # None unless the node replicates with teams
    replication: Callable[[], ReplicationReport | None]
    is_withheld: Callable[[str], bool] = field(kw_only=True)  # whether background work leaves a path alone
    is_unfollowable: Callable[[Iterable[PrivateLists]], bool] = field(kw_only=True)  # see `Privacy`
    withheld_reason: Callable[[str], str] = field(default=lambda _path: _UNKNOWN, kw_only=True)
    # See `Keeper.progress`. It is None if nothing downloads in the background.
    progress: Callable[[Iterable[Need]], dict[Need, Progress]] | None = field(default=None, kw_only=True)

    def report(self, proxies: str = "") -> ProjectsReport:
        """Return `projects --json`, newest first. A deleted project is listed only if it was added by hand.

        `proxies` are the `recorded_proxies` of the GOPROXY in the user's shell, which applies to every project.
        """
        reports = [report for report in self._reports(proxies) if report["added"] or report["exists"]]
        resting = self.resting()
        result: ProjectsReport = {
            "projects": reports,
            "resting": resting,
            "repositories": repository_rows(reports, resting),
            "removed": self._removed(),
            "replication": self.replication(),
            "unconfirmed": self.projects.unconfirmed(),
        }
        with suppress(StoreError):  # The other keys do not depend on the record of last needs.
            result["protected"] = self._other_protections({item["directory"] for item in (*reports, *resting)})
        return result

    def _other_protections(self, shown: set[str]) -> list[ProtectionReport]:
        """Explain the protected zips on this machine that the projects in the `shown` directories do not need."""
        record = self.last_copies.record()
        lists = {id(entry.needs): entry.needs for owner, entry in record.entries.items() if owner.directory in shown}
        explained = {need.name for needs in lists.values() for need in needs}
        kept = self.inventory.find([need for need in record.needs if need.is_zip and need.name not in explained])
        return self.last_copies.protections({need.name for need in kept})

    def summary(self) -> ProjectsSummary:
        """Return `projects` of `status --json`."""
        reports = [report for report in self._reports() if report["exists"]]
        ready = [report["directory"] for report in reports if not report["missing"]]
        resting = self.resting()
        rows = repository_rows(reports, resting)
        active = [row for row in rows if row["state"] in ACTIVE]
        summary: ProjectsSummary = {
            **_counts(reports, len(ready), len(resting)),  # type: ignore[typeddict-item]  # It has no `vanished`.
            "by_repository": _counts(active, sum(row["state"] == "ready" for row in rows), len(rows) - len(active)),
            "repositories": rows,
            "removed": self._removed(),
            "withheld": len({report["repository"] for report in reports if report["withheld"]}),
            "ready_directories": ready,
            "unready_directories": [report["directory"] for report in reports if report["missing"]],
            "replication": self.replication(),
            "unconfirmed": self.projects.unconfirmed(),
        }
        with suppress(StoreError):  # The other keys do not depend on the record of last needs.
            summary["vanished"] = self.vanished()
            del summary["vanished"]["versions"][MAX_VANISHED:]
            missing = self.last_copies.missing_projects()
            summary["missing"] = {"count": len(missing), "projects": missing[:MAX_MISSING_PROJECTS]}
        return summary

    def _removed(self) -> list[str]:
        return sorted({place for item in self.projects.exclusions.items if item.is_removed for place in item.places})

    def vanished(self, modules: Iterable[ModuleVersion] | None = None) -> VanishedReport:
        """Return the vanished versions among `modules`, or else among the needed ones. Blocked ones are left out."""
        names = self.store.vanished.reported()
        if modules is not None:
            names &= {f"{module}.zip" for module in modules}
        protected: dict[str, list[ProtectionReport]] = {name: [] for name in names}
        for item in self.last_copies.protections(names):
            for version in item["versions"]:
                protected[f"{version}.zip"].append({**item, "versions": [version]})
        if modules is None:
            names &= {name for name in names if any(item["reason"] != Cause.LEFT for item in protected[name])}
        needs = [Need(name) for name in sorted(names) if not self.inventory.is_refused(name)]
        if not needs:
            return {"count": 0, "versions": []}
        active = _users(self.projects.all(), names, _on_any_branch)
        resting = _users(self.projects.resting(), names, _on_any_branch)
        stored = self.store.filter_stored([need.key for need in needs])
        holders = self.last_copies.other_holders(needs)
        versions: list[VanishedVersion] = [
            {
                "module": need.path,
                "version": need.key.module.version,
                "projects": [place["directory"] for place in active[need.name]],
                "resting": [place["directory"] for place in resting[need.name]],
                "used_by": used_by(active[need.name], resting[need.name]),
                "copies": len(holders[need]) + (need.key in stored),
                "protected": protected[need.name],
                "here": need.key in stored,
                "reason": self.store.vanished.reason(need.name),
            }
            for need in needs
        ]
        versions.sort(key=lambda item: (item["copies"], not item["projects"], not item["resting"]))
        return {"count": len(versions), "versions": versions}

    def resting(self) -> list[RestingProject]:
        """Return the resting projects, except those whose directories are known to be gone."""
        self.last_copies.check_directories()
        present = [item for item in self.projects.resting() if not item.missing_since]
        return [{**place_of(item), "at": item.at, "local": item.is_local} for item in present]

    def _reports(self, proxies: str = "") -> list[ProjectReport]:
        unread = self.follower.check_trees(CHECK_TIMEOUT)  # A go.sum may have changed a moment ago.
        projects = [
            replace(project, problem=project.problem or UNREAD) if project.directory in unread else project
            for project in self.projects.all()
        ]
        builds = {id(project.build): project.build for project in projects}
        needs = set[Need]().union(*builds.values())
        zips = {need for need in needs if need.is_zip}
        zip_counts = {key: len(zips.intersection(build)) for key, build in builds.items()}
        others = {need: need.key for need in sorted(needs.difference(self.inventory.find_on_disk(needs)))}
        marks = {need: mark for need, key in others.items() if (mark := self.local_files.refusal(key))}
        absent = self._find_absent(others) | marks.keys()
        missing_direct = self._find_missing_direct(projects, proxies)
        withheld = self._find_withheld(projects)
        progress = self._progress_of(absent)
        reports: list[ProjectReport] = []
        for project in projects:
            direct = missing_direct[project.directory]
            is_held = absent.isdisjoint(project.build)
            doubtful = () if is_held and not direct else project.build
            missing = [need for need in doubtful if need in absent or need in direct]
            gaps = {need: progress.get(need, Progress.DIRECT) for need in missing if need not in marks}
            refused = [marks[need] for need in doubtful if need in marks] if marks else []
            has_copy = is_held and not project.problem
            reports.append(
                {
                    **place_of(project),
                    "at": project.at,
                    "modules": zip_counts[id(project.build)],
                    "missing": len(missing) or int(bool(project.problem)),
                    "names": [need.name for need in missing[:MAX_MISSING_NAMES]],
                    "gaps": [] if project.problem else gap_reports(gaps),
                    "refused": len(refused),
                    "refusal": refused[0].summary if refused else "",
                    "direct": len(direct),
                    "withheld": len(withheld[project.directory]),
                    "withholding": _withholding(project, withheld[project.directory]),
                    "problem": project.problem,
                    "added": project.is_added,
                    "local": project.is_local,
                    "exists": project.directory not in self.projects.missing,
                    "copies": None if self.team is None else self.team.copies_of(project, has_copy),
                }
            )
        return reports

    def _progress_of(self, absent: set[Need]) -> dict[Need, Progress]:
        if self.progress is None or not absent:
            return dict.fromkeys(absent, Progress.OFF)
        return self.progress(absent)

    def _find_withheld(self, projects: Sequence[KnownProject]) -> dict[str, dict[str, str]]:
        """Return each project's withheld paths with their reasons. Old releases are not downloaded in any case."""
        is_withheld = cache(self.is_withheld)
        lists = {id(needs): needs for project in projects for needs in project.lists.values()}
        paths = {key: {need.path for need in needs if is_withheld(need.path)} for key, needs in lists.items()}
        found = {}
        for project in projects:
            on_branches = paths[id(project.rest)] - paths[id(project.committed.old)]
            withheld = on_branches.union(paths[id(project.listed)], paths[id(project.fetched)])
            reasons = {path: self.withheld_reason(path) for path in withheld}
            if self.is_unfollowable(project.settings.private):
                needs = {*project.build, *project.fetched}
                for need in needs.difference(self.inventory.find(needs)):
                    reasons.setdefault(need.path, _UNFOLLOWABLE)
            found[project.directory] = reasons
        return found

    def _find_absent(self, keys: Mapping[Need, FileKey]) -> set[Need]:
        """Return the needs that have no copy with their hash, not even in Go's module cache."""
        if not keys:
            return set()
        kept = self.store.filter_kept(keys.values())  # After a moved tag, these may have another hash.
        cache = self.local_files.module_cache
        cached = set() if cache is None else cache.filter_found(keys.values())

        def is_absent(need: Need, key: FileKey) -> bool:
            if key in kept:
                return not self.local_files.has_usable(key, need.h1 or None)
            if cache is None or key not in cached:
                return True
            return need.is_zip and cache.contradicts(key, need.h1)  # Another go.mod means another zip too.

        return {need for need, key in keys.items() if is_absent(need, key)}

    def _find_missing_direct(self, projects: Sequence[KnownProject], proxies: str) -> dict[str, set[Need]]:
        """Return the direct files that Go's cache lacks, by project. Most projects share a route, and many files."""
        by_route: dict[tuple[str, ...], tuple[BuildMode, list[KnownProject]]] = {}
        for project in projects:
            if project.problem or project.directory in self.projects.missing:  # Its cache may be on the same disk.
                continue
            for mode in project.modes:
                _, users = by_route.setdefault((mode.proxies, *mode.route_variables.values()), (mode, []))
                users.append(project)
        found = {project.directory: set[Need]() for project in projects}
        for mode, users in by_route.values():
            needs = set[Need]().union(*(project.build for project in users))
            if lacking := self.routes.missing(replace(mode, proxies=proxies or mode.proxies), needs):
                for project in users:
                    found[project.directory] |= lacking.intersection(project.build)
        return found


def _withholding(project: KnownProject, reasons: Mapping[str, str]) -> WithheldReport | None:
    """Describe those withheld paths of a project that have the first of their `reasons`."""
    if not reasons:
        return None
    reason = min(reasons.values(), key=[*Reason, _UNKNOWN, _UNFOLLOWABLE].index)
    paths = sorted(path for path in reasons if reasons[path] == reason)
    suggestions = _suggestions(project, paths, reason)
    paths = list(suggestions) or paths
    patterns = set(suggestions.values())
    return {
        "directory": project.directory,
        "paths": len(paths) if patterns else len(reasons),
        "example": paths[0],
        "reason": reason,
        "patterns": sorted(patterns)[:MAX_PATTERNS],
    }


def _suggestions(project: KnownProject, paths: Sequence[str], reason: str) -> dict[str, str]:
    """Return a pattern for those `paths` that have one. None is guessed, because a pattern turns off verification."""
    if reason not in (Reason.SCRIPT, Reason.CLONED):
        return {}
    suggestions = {path: path for path in paths} if reason == Reason.CLONED else {}
    for pattern in sorted(project.spelled, reverse=True):
        suggestions |= dict.fromkeys(filter(Patterns(pattern).matches, paths), pattern)
    return dict(sorted(suggestions.items()))


def _counts(items: Sequence[ProjectReport | RepositoryReport], ready: int, resting: int) -> ProjectCounts:
    copies = [item["copies"] for item in items if item["copies"] is not None]
    return {
        "count": len(items),
        "ready": ready,
        "announced": len(copies),
        "partial": sum(item["partial"] for item in copies),
        "single": sum(item["single"] > 0 for item in copies),
        "min_copies": min((item["total"] for item in copies), default=None),
        "min_online": min((item["online"] for item in copies), default=None),
        "resting": resting,
    }


def place_of(project: KnownProject) -> ProjectPlace:
    repository = project.repository
    path = project.real_path or project.directory
    if path.startswith(repository.rpartition(os.sep)[0] + os.sep):
        path = os.path.relpath(path, repository)
    return {"directory": project.directory, "repository": repository, "path": path}


def users_of(module: ModuleVersion, projects: Sequence[KnownProject]) -> list[ProjectPlace]:
    """Return those of `projects` whose builds use `module`, sorted by directory."""
    name = f"{module}.zip"
    users = _users(projects, frozenset([name]), lambda project: [project.build])[name]
    return sorted(users, key=lambda place: place["directory"])


def used_by(active: Sequence[ProjectPlace], resting: Sequence[ProjectPlace]) -> list[str]:
    """Describe the users of a version by repository, with the resting ones last."""
    repositories = {place["repository"] for place in active}
    others = [place for place in resting if place["repository"] not in repositories]
    return [*describe(active), *(f"{text} (resting)" for text in describe(others))]


def _on_any_branch(project: KnownProject) -> list[tuple[Need, ...]]:
    return [project.listed, project.fetched, project.rest]


def _users(
    projects: Sequence[KnownProject], names: frozenset[str], lists: Callable[[KnownProject], list[tuple[Need, ...]]]
) -> dict[str, list[ProjectPlace]]:
    """Return the projects that have each of the files `names` in one of their `lists`, which many of them share."""
    distinct = {id(needs): needs for project in projects for needs in lists(project)}
    found = {key: [need.name for need in needs if need.name in names] for key, needs in distinct.items()}
    users: dict[str, list[ProjectPlace]] = {name: [] for name in names}
    for project in projects:
        if needed := {name for needs in lists(project) for name in found[id(needs)]}:
            place = place_of(project)
            for name in needed:
                users[name].append(place)
    return users
