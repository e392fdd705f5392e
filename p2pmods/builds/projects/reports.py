"""Reports whether each project can build offline, and how many copies of it the team has."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final, Protocol

from p2pmods.base.errors import StoreError
from p2pmods.builds.projects.project_read_threads import DirectoryVisitor
from p2pmods.protocol.replication.needs import Need

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from p2pmods.base.reports.projects import (
        CopiesReport,
        ProjectReport,
        ProjectsReport,
        ProjectsSummary,
        ReplicationReport,
        RestingProject,
        TeamUseReport,
        VanishedReport,
        VanishedVersion,
    )
    from p2pmods.builds.projects.direct_files import GoRoutes
    from p2pmods.builds.projects.follower import Follower
    from p2pmods.builds.projects.inventory import Inventory
    from p2pmods.builds.projects.last_copies import LastCopies
    from p2pmods.builds.projects.registry import KnownProject, Projects
    from p2pmods.builds.projects.used_files import UsedFiles
    from p2pmods.go.gomod.module import FileKey, ModuleVersion
    from p2pmods.proxy.fetch.cache_contents import LocalFiles
    from p2pmods.store.store import Store

MAX_MISSING_NAMES: Final = 5  # missing files that a report names for one project
MAX_VANISHED: Final = 100  # versions that `status` lists
RESTING_TIMEOUT: Final = 0.5  # seconds to find out whether the directory of a resting project still exists


class TeamProjects(Protocol):
    """What a node knows of its teammates' projects. See `Replicator`."""

    def copies_of(self, project: KnownProject, is_ready: bool) -> CopiesReport | None: ...

    def team_use(self, module: ModuleVersion) -> TeamUseReport | None: ...

    def announced(self, name: str) -> Mapping[str, Iterable[Need]]: ...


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
    _visitor: DirectoryVisitor = field(default_factory=lambda: DirectoryVisitor(RESTING_TIMEOUT), init=False)

    def report(self, proxies: str = "") -> ProjectsReport:
        """Return `projects --json`, newest first. A deleted project is listed only if it was added by hand.

        `proxies` are the `local_proxies` of the GOPROXY in the user's shell, which applies to every project.
        """
        reports = [report for report in self._reports(proxies) if report["added"] or report["exists"]]
        return {
            "projects": reports,
            "resting": self.resting(),
            "replication": self.replication(),
            "unconfirmed": self.projects.unconfirmed(),
        }

    def summary(self) -> ProjectsSummary:
        """Return `projects` of `status --json`."""
        reports = [report for report in self._reports() if report["exists"]]
        copies = [report["copies"] for report in reports if report["copies"] is not None]
        summary: ProjectsSummary = {
            "count": len(reports),
            "ready": sum(not report["missing"] for report in reports),
            "ready_directories": [report["directory"] for report in reports if not report["missing"]],
            "unready_directories": [report["directory"] for report in reports if report["missing"]],
            "announced": len(copies),
            "partial": sum(item["partial"] for item in copies),
            "single": sum(item["single"] > 0 for item in copies),
            "min_copies": min((item["total"] for item in copies), default=None),
            "min_online": min((item["online"] for item in copies), default=None),
            "replication": self.replication(),
            "unconfirmed": self.projects.unconfirmed(),
            "resting": len(self.resting()),
        }
        with suppress(StoreError):  # The other keys do not depend on the record of last needs.
            summary["vanished"] = self.vanished()
            del summary["vanished"]["versions"][MAX_VANISHED:]
        return summary

    def resting_users(self, module: ModuleVersion) -> list[str]:
        """Return the sorted directories of the resting projects whose builds last used `module`."""
        name = f"{module}.zip"
        users = (project for project in self.projects.resting() if any(need.name == name for need in project.build))
        return sorted(project.directory for project in users)

    def vanished(self, modules: Iterable[ModuleVersion] | None = None) -> VanishedReport:
        """Return the vanished versions among `modules`, or else among the needed ones. Blocked ones are left out."""
        names = self.store.vanished.names()
        if modules is not None:
            names &= {f"{module}.zip" for module in modules}
        elif names:
            names &= {need.name for need in self.last_copies.needed()}
        needs = [Need(name) for name in sorted(names) if not self.inventory.is_refused(name)]
        if not needs:
            return {"count": 0, "versions": []}
        active = _users(self.projects.all(), names)
        resting = _users(self.projects.resting(), names)
        stored = self.store.filter_stored([need.key for need in needs])
        holders = self.last_copies.other_holders(needs)
        versions: list[VanishedVersion] = [
            {
                "module": need.path,
                "version": need.key.module.version,
                "projects": active[need.name],
                "resting": resting[need.name],
                "copies": len(holders[need]) + (need.key in stored),
                "here": need.key in stored,
            }
            for need in needs
        ]
        versions.sort(key=lambda item: (item["copies"], not item["projects"], not item["resting"]))
        return {"count": len(versions), "versions": versions}

    def resting(self) -> list[RestingProject]:
        """Return the resting projects, except those whose directories are known to be gone."""
        projects = self.projects.resting()
        deleted = set[str]()

        def visit(directory: str) -> None:
            if not os.path.lexists(directory):
                deleted.add(directory)

        self._visitor.visit_all([project.directory for project in projects], visit)
        return [
            {"directory": project.directory, "at": project.at, "local": project.is_local}
            for project in projects
            if project.directory not in deleted
        ]

    def _reports(self, proxies: str = "") -> list[ProjectReport]:
        self.follower.check_trees()  # A go.sum may have changed a moment ago.
        projects = self.projects.all()
        needs = {need for project in projects for need in project.build}
        others = {need: need.key for need in needs.difference(self.inventory.find(needs))}
        marks = {need: mark for need, key in others.items() if (mark := self.local_files.refusal(key))}
        absent = self._find_absent(others) | marks.keys()
        reports: list[ProjectReport] = []
        for project in projects:
            direct = self._find_missing_direct(project, proxies)
            missing = [need.name for need in project.build if need in absent or need.name in direct]
            refused = [marks[need] for need in project.build if need in marks]
            has_copy = absent.isdisjoint(project.build) and not project.problem
            reports.append(
                {
                    "directory": project.directory,
                    "at": project.at,
                    "modules": sum(need.is_zip for need in project.build),
                    "missing": len(missing) or int(bool(project.problem)),
                    "names": missing[:MAX_MISSING_NAMES],
                    "refused": len(refused),
                    "refusal": refused[0].summary if refused else "",
                    "direct": len(direct),
                    "problem": project.problem,
                    "added": project.is_added,
                    "local": project.is_local,
                    "exists": project.directory not in self.projects.missing,
                    "copies": None if self.team is None else self.team.copies_of(project, has_copy),
                }
            )
        return reports

    def _find_absent(self, keys: Mapping[Need, FileKey]) -> set[Need]:
        """Return the needs that have no copy with their hash, not even in Go's module cache."""
        if not keys:
            return set()
        held = self.local_files.filter_held(list(keys.values()))
        # The store and the pinned files may have a private version with another hash, if its tag was moved.
        doubtful = self.store.filter_stored(held) | {key for key in held if self.store.pinned.files_for(key.module)}
        return {
            need
            for need, key in keys.items()
            if key not in held or (key in doubtful and not self.local_files.has_usable(key, need.h1 or None))
        }

    def _find_missing_direct(self, project: KnownProject, proxies: str) -> set[str]:
        if project.problem or project.directory in self.projects.missing:  # Its cache may be on the same disk.
            return set()
        modes = [replace(mode, proxies=proxies or mode.proxies) for mode in project.modes]
        return set(self.routes.missing(modes, project.build))


def _users(projects: Iterable[KnownProject], names: frozenset[str]) -> dict[str, list[str]]:
    """Return the directories of the projects that need each of the files `names`, on any branch."""
    users: dict[str, list[str]] = {name: [] for name in names}
    for project in projects:
        for name in names.intersection(need.name for need in (*project.listed, *project.fetched, *project.rest)):
            users[name].append(project.directory)
    return users
