"""Tells the user if the node does not keep the project in the current directory, since it can miss a short build."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

from p2pmods.base.errors import UserError, printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.ci import is_ci_job
from p2pmods.builds.projects.git.location import locate, real_path
from p2pmods.builds.projects.known.tool_clones import ToolClones
from p2pmods.cli.terminal.output import hint_lines
from p2pmods.go.gocmd.project import find_go_files

if TYPE_CHECKING:
    from p2pmods.base.reports.projects import ProjectsReport, ProjectsSummary


def project_at(directory: Path) -> Path | None:
    """Return the workspace of `directory`, or its module if no workspace uses that. Raises UserError or OSError."""
    files = find_go_files(directory, os.environ)
    module = find_go_files(directory, {"GOWORK": "off"})
    if files is None or files.root.suffix == ".sum":
        return None
    if module is None or not module.mods or real_path(module.root) in map(real_path, files.mods):
        return files.directory
    return files.directory if module.directory in files.directory.parents else module.directory


def not_kept_lines(report: ProjectsReport | ProjectsSummary, *, is_running: bool) -> list[str]:
    """Return a paragraph if the current directory is in a project that the node does not keep."""
    try:
        project = project_at(Path.cwd())
    except (UserError, OSError, ValueError):  # `go` cannot build here either.
        return []
    if project is None or "repositories" not in report or is_ci_job():
        return []
    reason = _reason(report, real_path(project))
    advice = f"to keep its modules for offline builds, run `{suggest('projects add')}`"
    if not is_running:
        advice += f" and `{suggest('get .')}`"
    elif report.get("replication") is None:
        reason = "this node keeps no projects"
        advice = f"to download its modules once, run `{suggest('get .')}`"
    if not reason:
        return []
    from p2pmods.builds.projects.known.registry import is_in_module_cache  # This is slow to load.

    if is_in_module_cache(str(project)):
        return []
    return ["", f"{printable(str(project), 1000)} is not kept: {reason}.", *hint_lines(advice)]


def _reason(report: ProjectsReport | ProjectsSummary, directory: str) -> str:
    """Return why the project with the real path `directory` is not kept, or "" if it is."""
    rows = report["repositories"]
    for row in rows:
        for state, paths in row["paths"].items():
            if any(os.path.normpath(Path(row["repository"], path)) == directory for path in paths):
                return "it is resting" if state == "resting" else ""
    location = locate(directory)
    if location.within.intersection(report["removed"]):
        return "you removed it"
    if any(row["repository"] == location.repository for row in rows):
        return "the node has noticed builds only elsewhere in its repository"
    if ToolClones(os.environ, (row["repository"] for row in rows)).includes(location.repository or directory):
        return "it is in a cache directory"
    return "the node has not noticed a build there"
