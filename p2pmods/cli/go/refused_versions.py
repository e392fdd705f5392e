"""Find the refused versions that `go` takes from its module cache, and so never requests from the node."""

from __future__ import annotations

from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING

from p2pmods.base.errors import P2pmodsError
from p2pmods.cli.client.control_api import NodeRefused
from p2pmods.go.gocmd.project import find_go_files
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion, escape_path, escape_version
from p2pmods.go.gomod.paths import TOOLCHAIN_PATH
from p2pmods.go.gomod.semver import sort_key

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from p2pmods.base.reports.refusals import RefusalsReport, RefusedVersion
    from p2pmods.cli.client.typed_client import TypedClient
    from p2pmods.go.gocmd.project import Project


def ask_refusals(
    node: TypedClient, modules: Iterable[ModuleVersion], *, patterns: str = "", with_projects: bool = False
) -> RefusalsReport:
    """Return which of `modules` the node refuses. A node from before an upgrade reports none."""
    try:
        report: RefusalsReport = node.post(
            "refusals", {"modules": list(map(str, modules)), "patterns": patterns, "projects": with_projects}
        )
    except NodeRefused as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        return {"refused": [], "covers": False, "projects": []}
    return report


def by_module(report: RefusalsReport) -> dict[ModuleVersion, RefusedVersion]:
    return {ModuleVersion(item["module"], item["version"]): item for item in report["refused"]}


class GoModuleCache:
    """The module cache of a `go` command that runs in `environ`."""

    def __init__(self, environ: Mapping[str, str]) -> None:
        self._environ = environ
        self.directory = Path(GoSettings(environ).downloads().module_cache)
        self.download = self.directory / "cache" / "download"

    def candidates(self, project: Project | None) -> list[ModuleVersion]:
        """Return the versions that `go` may build `project` with: its dependencies, and any cached toolchain."""
        if project is None:
            return []
        selected = [] if project.files.is_vendored else sorted(project.selected, key=lambda m: sort_key(m.version))
        highest = {module.path: module for module in selected if project.sums.h1(FileKey(module, FileKind.ZIP))}
        modules = list(highest.values())
        with suppress(P2pmodsError, OSError):
            for directory in self.directory.glob(f"{TOOLCHAIN_PATH}@*"):
                modules.append(ModuleVersion(TOOLCHAIN_PATH, directory.name.partition("@")[2]))  # noqa: PERF401
        return modules

    def supplies(self, project: Project | None, module: ModuleVersion) -> bool:
        """Return whether `go` takes one of the project's `candidates` from here."""
        if module.path != TOOLCHAIN_PATH:
            return self.has(module)
        from p2pmods.builds.projects.requirements.required_files import required_toolchain

        with suppress(P2pmodsError):
            needed = required_toolchain(project.files, project.mods, self._environ)[1] if project else None
            return needed == FileKey(module, FileKind.ZIP)
        return False

    def has(self, module: ModuleVersion, package: str = "") -> bool:
        """Return whether `go` needs no download for the version or, if given, for that directory in it."""
        unpacked = self.directory / f"{escape_path(module.path)}@{escape_version(module.version)}"
        with suppress(OSError):
            has_zip = not package and (self.download / FileKey(module, FileKind.ZIP).url_path).is_file()
            return has_zip or (unpacked / package).is_dir()
        return False


def refused_in_projects(node: TypedClient, environ: Mapping[str, str]) -> list[RefusedVersion]:
    """Return the refused versions that the current project, or a recent one, takes from Go's module cache.

    Call this after `GET status`, which makes the node check its projects. Those of an older node are read here.
    """
    cache = GoModuleCache(environ)
    projects: dict[Path, Project] = {}
    known = ask_refusals(node, (), with_projects=True)
    for directory in ["."] if "in_use" in known else [".", *known["projects"]]:
        with suppress(P2pmodsError, OSError):
            if (files := find_go_files(Path(directory), environ)) is not None:
                projects[files.root.parent] = files.read()
    used = [(root, module) for root, project in projects.items() for module in cache.candidates(project)]
    refused = by_module(ask_refusals(node, {module for _, module in used})) if used else {}
    found: dict[tuple[str, ModuleVersion], RefusedVersion] = {
        (str(root), module): {**refused[module], "project": str(root)}
        for root, module in used
        if module in refused and cache.supplies(projects[root], module)
    }
    for item in known.get("in_use", []):
        if cache.has(module := ModuleVersion(item["module"], item["version"])):
            found[item["project"], module] = item
    return list(found.values())
