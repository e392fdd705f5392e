"""Reports whether each project can build offline, and how many copies of it the team has."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from p2pmods.projects.inventory import Inventory

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from p2pmods.fetch.cache_contents import LocalFiles
    from p2pmods.gomod.module import ModuleVersion
    from p2pmods.projects.registry import KnownProject, Projects
    from p2pmods.protocol.replication.needs import Need
    from p2pmods.reports.projects import (
        CopiesReport,
        ProjectReport,
        ProjectsReport,
        ProjectsSummary,
        ReplicationReport,
        TeamUseReport,
    )
    from p2pmods.store.store import Store

MAX_MISSING_NAMES: Final = 5  # missing files that a report names for one project


class ProjectReports:
    """The reports on `projects`, with or without a running node. All methods block and raise StoreError.

    A node that replicates sets the attributes that describe its team. The result of `copies` is keyed by directory.
    """

    def __init__(self, projects: Projects, store: Store, local_files: LocalFiles) -> None:
        self.projects = projects
        self.inventory = Inventory(store)
        self.copies: Callable[[], Mapping[str, CopiesReport]] = dict
        self.replication: Callable[[], ReplicationReport | None] = lambda: None
        self.team_use: Callable[[ModuleVersion], TeamUseReport | None] = lambda _module: None
        # Returns the files that each member of a team has announced.
        self.announced: Callable[[str], Mapping[str, Iterable[Need]]] = lambda _team: {}
        self._local_files = local_files

    def report(self) -> ProjectsReport:
        """Return `projects --json`, newest first. A deleted project is listed only if it was added by hand.

        This looks at each directory, so it may block indefinitely.
        """
        projects = self.projects.all()
        gone = {project.directory for project in projects if not os.path.isdir(project.directory)}  # noqa: PTH112
        shown = [project for project in projects if project.is_added or project.directory not in gone]
        return {"projects": self._reports(shown, gone), "replication": self.replication()}

    def summary(self) -> ProjectsSummary:
        """Return `projects` of `status --json`."""
        present = [project for project in self.projects.all() if project.directory not in self.projects.missing]
        reports = self._reports(present, set())
        copies = [report["copies"] for report in reports if report["copies"] is not None]
        return {
            "count": len(reports),
            "ready": sum(not report["missing"] for report in reports),
            "announced": len(copies),
            "partial": sum(item["partial"] for item in copies),
            "single": sum(item["single"] > 0 for item in copies),
            "min_copies": min((item["total"] for item in copies), default=None),
            "min_online": min((item["online"] for item in copies), default=None),
            "replication": self.replication(),
        }

    def _reports(self, projects: Sequence[KnownProject], gone: set[str]) -> list[ProjectReport]:
        needs = {need for project in projects for need in project.build}
        others = {need: need.key for need in needs.difference(self.inventory.find(needs))}
        # Go's module cache counts too. Without a hash from go.sum, any pinned copy does.
        held = self._local_files.filter_held(list(others.values())) if others else set()
        marks = {need: self._local_files.refusal(key) for need, key in others.items()}
        reports: list[ProjectReport] = []
        for project in projects:
            missing = [
                need.name for need in project.build if need in others and (others[need] not in held or marks[need])
            ]
            refused = [mark for need in project.build if (mark := marks.get(need))]
            reports.append(
                {
                    "directory": project.directory,
                    "at": project.at,
                    "modules": sum(need.is_zip for need in project.build),
                    "missing": len(missing),
                    "names": missing[:MAX_MISSING_NAMES],
                    "refused": len(refused),
                    "refusal": refused[0].summary if refused else "",
                    "added": project.is_added,
                    "local": project.is_local,
                    "exists": project.directory not in gone,
                    "copies": self.copies().get(project.directory),
                }
            )
        return reports
