"""The second phase of `p2pmods get`: have `go` load the packages through the node, which caches what they need."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import printable
from p2pmods.cli.go.package_loader import GoLoader, LoadResult
from p2pmods.cli.report.failures import MAX_SOURCES
from p2pmods.cli.report.session_progress import SessionProgressText
from p2pmods.cli.tempdirs import scratch_directory
from p2pmods.cli.terminal.output import warn
from p2pmods.cli.terminal.progress import live_text
from p2pmods.go.gocmd.run_go import find_real_go
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.paths import is_toolchain

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.base.reports.sessions import FailedDownload, SessionReport
    from p2pmods.cli.client.sessions import ProxySession
    from p2pmods.cli.modules.get_plan import GetPlan

_REQUIRED_SUFFIXES: Final = (".mod", ".zip")
_NO_PACKAGE: Final = "does not contain package"


def prefetch_with_go(
    plan: GetPlan, failed: dict[str, str], session: ProxySession
) -> tuple[list[ModuleVersion], dict[str, str]]:
    """Load the packages of `plan` with `go`. Return the modules that it used, and the failures that affect a build.

    Files in `failed` that `go` does not need, such as those of a stale go.sum line, are dropped.
    """
    optional = {str(key) for key in plan.optional}
    named = {
        module: path
        for module, path in plan.named.items()
        if not is_toolchain(module.path)  # A toolchain has packages, but needs no other module.
        and not any(str(FileKey(module, kind)) in failed for kind in (FileKind.MOD, FileKind.ZIP))
    }
    has_optional_failure = not optional.isdisjoint(failed)
    projects = [directory for directory, is_listed in plan.projects.items() if has_optional_failure or not is_listed]
    if not named and not projects:
        return [], failed
    go = find_real_go(os.environ)
    if go is None:
        warn("`go` command not found, so only the modules listed in go.mod and go.sum were downloaded")
        return [], failed
    with live_text(SessionProgressText("loading packages", session)):
        loaded = _load(go, named, projects, session)
    if all(result.is_complete and result.packages for result in loaded.values()):
        failed = {name: reason for name, reason in failed.items() if name not in optional}
    else:
        # If no go.mod or zip is missing but a request failed, then `go` lacked a version list or a query result.
        is_refused = any(session.url in line for result in loaded.values() for line in result.go_errors)
        needed = _missing(session, _REQUIRED_SUFFIXES) or (_missing(session, ("",)) if is_refused else {})
        missing = {name: reason for name, reason in needed.items() if name not in plan.dropped}
        failed = {**missing, **failed, **_unknown_packages(loaded)}
        if not failed:
            _warn_of_go_errors(loaded)
    return [module for result in loaded.values() for module in result.modules], failed


def _load(
    go: Path, named: dict[ModuleVersion, str], projects: list[Path], session: ProxySession
) -> dict[str, LoadResult]:
    loaded = {}
    with scratch_directory("go") as scratch:
        loader = GoLoader(go, session.url, scratch, {**os.environ, **session.go_variables(os.environ)})
        for module, path in named.items():
            loaded[f"{path}@{module.version}"] = loader.load_module(module, path)
        for directory in projects:
            loaded[str(directory)] = loader.load_project(directory, update=True)
    return loaded


def _missing(session: ProxySession, endings: tuple[str, ...]) -> dict[str, str]:
    """Return the names with one of `endings` that the node could not serve in this session, with the reasons."""
    report: SessionReport = session.node.get(f"sessions/{session.token}")
    return {item["name"]: _reason(item) for item in report["missing"] if item["name"].endswith(endings)}


def _reason(item: FailedDownload) -> str:
    tried = [f"{source}: {reason}" for source, reason in item["tried"][:MAX_SOURCES]]
    return printable("; ".join([item["reason"].removeprefix(f"{item['name']}: "), *tried]))


def _unknown_packages(loaded: dict[str, LoadResult]) -> dict[str, str]:
    """Return the errors for import paths whose module version exists but has no such package."""
    return {name: line for name, result in loaded.items() for line in result.go_errors if _NO_PACKAGE in line}


def _warn_of_go_errors(loaded: dict[str, LoadResult]) -> None:
    """Print the errors from `go` as warnings. Every file was downloaded, so they are problems in the project."""
    for name, result in loaded.items():
        if result.go_errors:
            warn(f"downloaded all modules for {printable(name, 500)}, but `go` reports: {result.go_errors[0]}")
