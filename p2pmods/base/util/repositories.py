"""Groups projects by repository, for every list and count that people read.

The node tracks each module directory of each worktree as a project, so one repository can have hundreds. An older
node does not report repositories, and each of its projects then stands alone.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeVar

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from p2pmods.base.reports.projects import (
        CopiesReport,
        ProjectPlace,
        ProjectReport,
        RepositoryReport,
        RestingProject,
    )

Place = TypeVar("Place", bound="ProjectPlace")

UNREADY: Final = ("unknown", "refused", "missing")
ACTIVE: Final = (*UNREADY, "ready")
STATES: Final = (*ACTIVE, "resting", "deleted")  # A repository has the first state that any of its projects has.
ROOT: Final = "."
MAX_PATHS: Final = 3  # named in one list
MAX_TARGETS: Final = 5  # directories in a suggested command


def group(places: Iterable[Place]) -> dict[str, list[Place]]:
    """Return the projects of each repository, by its directory as the user spells it."""
    groups: dict[str, list[Place]] = {}
    for place in places:
        groups.setdefault(_repository(place), []).append(place)
    spellings = {name: place["directory"] for name, some in groups.items() for place in some if _path(place) == ROOT}
    return {spellings.get(name, name): some for name, some in groups.items()}


def describe(places: Iterable[ProjectPlace]) -> list[str]:
    """Return a text such as `/src/shop (api, tools)` for each repository."""
    return [with_paths(directory, list(map(_path, some))) for directory, some in group(places).items()]


def with_paths(name: str, paths: Sequence[str]) -> str:
    return name if set(paths) <= {ROOT} else f"{name} ({paths_text(paths)})"


def paths_text(paths: Sequence[str]) -> str:
    shown = ", ".join("the root" if path == ROOT else path for path in paths[:MAX_PATHS])
    return f"{shown} and {len(paths) - MAX_PATHS:,} more" if len(paths) > MAX_PATHS else shown


def repository_rows(projects: Sequence[ProjectReport], resting: Sequence[RestingProject]) -> list[RepositoryReport]:
    """Return a row for each repository, in the order of their first projects."""
    reports = {project["directory"]: project for project in projects}
    everything: list[ProjectReport | RestingProject] = [*projects, *resting]
    rows: list[RepositoryReport] = []
    for directory, members in group(everything).items():
        by_state: dict[str, list[ProjectPlace]] = {state: [] for state in STATES}
        for member in members:
            by_state[_state(reports.get(member["directory"]))].append(member)
        state = next(state for state in STATES if by_state[state])
        active = [reports[member["directory"]] for state in ACTIVE for member in by_state[state]]
        withheld = [item for project in active if (item := project.get("withholding"))]
        withholding = max(withheld, key=lambda item: (bool(item["patterns"]), item["paths"]), default=None)
        may_leak = any(project.get("withheld") for project in active)  # `get` would send the withheld paths.
        rows.append(
            {
                "directory": directory,
                "repository": _repository(members[0]),
                "state": state,
                "worst": by_state[state][0]["directory"],
                "gaps": active[0].get("gaps", []) if active else [],
                "paths": {state: list(map(_path, some)) for state, some in by_state.items() if some},
                "withholding": withholding,
                "get": [] if may_leak else _get_targets(active),
                "at": max(member["at"] for member in members),
                "added": any(member.get("added") for member in members),
                "local": all(member.get("local") for member in members),
                "copies": _fewest_copies(active),
            }
        )
    return rows


def _repository(place: ProjectPlace) -> str:
    return place.get("repository", place["directory"])


def _path(place: ProjectPlace) -> str:
    return place.get("path", ROOT)


def _state(project: ProjectReport | None) -> str:
    if project is None:
        return "resting"
    if project.get("exists") is False:
        return "deleted"
    if project.get("problem"):
        return "unknown"
    if project.get("refused"):
        return "refused"
    return "missing" if project["missing"] else "ready"


def _get_targets(projects: Sequence[ProjectReport]) -> list[str]:
    """Return the first directories for which `p2pmods get` would help. It also covers the modules below each."""
    incomplete = [item for item in projects if item["missing"] > item.get("refused", 0) and not item.get("problem")]
    parents = tuple(item["directory"] + separator for item in incomplete for separator in "/\\")
    return [item["directory"] for item in incomplete if not item["directory"].startswith(parents)][:MAX_TARGETS]


def _fewest_copies(projects: Sequence[ProjectReport]) -> CopiesReport | None:
    """Combine the copies of projects. No teammate counts for one that needs modules and is not announced."""
    copies = [project["copies"] for project in projects if project["copies"] is not None]
    if not copies:
        return None
    for project in projects:
        if project["copies"] is None and (project["modules"] or project["missing"]):
            here = int(not project["missing"])
            copies.append({"online": here, "total": here, "partial": True, "single": 0})
    return {
        "online": min(item["online"] for item in copies),
        "total": min(item["total"] for item in copies),
        "partial": any(item["partial"] for item in copies),
        "single": max(item["single"] for item in copies),
    }
