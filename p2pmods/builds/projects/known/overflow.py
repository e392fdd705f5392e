"""Chooses the projects to forget when there are too many.

One repository can have hundreds of modules and worktrees, and each is a project. If the node simply forgot the oldest
projects, a script that visits them all would displace every other repository. So repositories are counted separately
from their directories, and the largest ones lose directories first.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import chain, zip_longest
from typing import TYPE_CHECKING

from p2pmods.builds.projects.known.known_project import UNREAD

if TYPE_CHECKING:
    from collections.abc import Container, Sequence

    from p2pmods.builds.projects.known.known_project import KnownProject
    from p2pmods.builds.projects.limits import ProjectLimits


def beyond_limits(newest_first: Sequence[KnownProject], missing: Container[str], limits: ProjectLimits) -> set[str]:
    """Return the directories to forget: first the `missing` ones, and then the least recently used.

    Unread repositories have a limit of their own, so that one that is soon deleted displaces nothing. So do the
    directories outside any repository. If there are too many directories in all, the largest repositories lose some.
    """
    repositories: dict[str, list[KnownProject]] = defaultdict(list)
    for project in sorted(newest_first, key=lambda item: (not item.is_added, item.directory in missing)):
        repositories[project.repository].append(project)
    kinds: dict[object, list[list[KnownProject]]] = defaultdict(list)
    for projects in repositories.values():
        is_unread = all(project.problem == UNREAD for project in projects)
        is_repository = bool(projects[0].location.repository)
        kinds[is_unread, is_repository].append(projects[: limits.max_repository_directories])
    chosen = [projects for kind in kinds.values() for projects in kind[: limits.max_projects]]
    in_turns = [project.directory for project in chain(*zip_longest(*chosen)) if project is not None]
    kept = set(in_turns[: limits.max_directories])
    return {project.directory for project in newest_first if not project.is_added} - kept
