"""The second half of `p2pmods get`: go loads the packages through the node, which thereby fetches what they need."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Final

from p2pmods.cli.go.loader import GoLoader, Loaded
from p2pmods.cli.report.failures import MAX_SOURCES
from p2pmods.cli.report.session_progress import SessionText
from p2pmods.cli.tempdirs import scratch_directory
from p2pmods.cli.terminal.output import warn
from p2pmods.cli.terminal.progress import shown_while
from p2pmods.errors import printable
from p2pmods.gocmd.env import find_go_itself
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.gomod.paths import is_toolchain

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.cli.client.sessions import ProxySession
    from p2pmods.cli.modules.get_plan import GetPlan

_NEEDED: Final = (".mod", ".zip")
_NO_PACKAGE: Final = "does not contain package"


def prefetch_with_go(
    plan: GetPlan, failed: dict[str, str], session: ProxySession
) -> tuple[list[ModuleVersion], dict[str, str]]:
    """Load the packages of `plan` with go. Returns the modules that go used, and the files that a build lacks.

    Files in `failed` that go does not need, such as those of an old go.sum line, are dropped.
    """
    optional = {str(key) for key in plan.optional}
    named = {
        module: path
        for module, path in plan.named.items()
        if not is_toolchain(module.path)  # it needs nothing else, though it has packages
        and not any(str(FileKey(module, kind)) in failed for kind in (FileKind.MOD, FileKind.ZIP))
    }
    is_open = not optional.isdisjoint(failed)
    projects = [directory for directory, is_listed in plan.projects.items() if is_open or not is_listed]
    if not named and not projects:
        return [], failed
    go = find_go_itself(os.environ)
    if go is None:
        warn("`go` command not found, so only the modules listed in go.mod and go.sum were downloaded")
        return [], failed
    with shown_while(SessionText("loading packages", session)):
        loaded = _load(go, named, projects, session)
    if all(one.is_complete and one.packages for one in loaded.values()):
        failed = {name: reason for name, reason in failed.items() if name not in optional}
    else:
        # Without a file that is missing, it was a list or a query that go could not do without.
        is_refused = any(session.url in line for one in loaded.values() for line in one.complaints)
        needed = _missing(session, _NEEDED) or (_missing(session, ("",)) if is_refused else {})
        missing = {name: reason for name, reason in needed.items() if name not in plan.dropped}
        failed = {**missing, **failed, **_unknown_packages(loaded)}
        if not failed:
            _note_complaints(loaded)
    return [module for one in loaded.values() for module in one.modules], failed


def _load(
    go: Path, named: dict[ModuleVersion, str], projects: list[Path], session: ProxySession
) -> dict[str, Loaded]:
    loaded = {}
    with scratch_directory("go") as scratch:
        loader = GoLoader(go, session.url, scratch, {**os.environ, **session.go_variables(os.environ)})
        for module, path in named.items():
            loaded[f"{path}@{module.version}"] = loader.load_module(module, path)
        for directory in projects:
            loaded[str(directory)] = loader.load_project(directory, update=True)
    return loaded


def _missing(session: ProxySession, endings: tuple[str, ...]) -> dict[str, str]:
    """What the node could not give in this session, and why: names with one of these endings."""
    missing = session.node.get(f"sessions/{session.token}")["missing"]
    return {item["name"]: _reason(item) for item in missing if item["name"].endswith(endings)}


def _reason(item: dict[str, Any]) -> str:
    tried = [f"{source}: {reason}" for source, reason in item["tried"][:MAX_SOURCES]]
    return printable("; ".join([item["reason"].removeprefix(f"{item['name']}: "), *tried]))


def _unknown_packages(loaded: dict[str, Loaded]) -> dict[str, str]:
    """Import paths whose module exists in that version but has no such package."""
    return {name: line for name, one in loaded.items() for line in one.complaints if _NO_PACKAGE in line}


def _note_complaints(loaded: dict[str, Loaded]) -> None:
    """Print go's errors when every file was fetched: they are faults of the project."""
    for name, one in loaded.items():
        if one.complaints:
            warn(f"downloaded all modules for {printable(name, 500)}, but `go` reports: {one.complaints[0]}")
