"""Finds the projects of this machine that have moved on: the removed ones, and the resting ones that are deleted.

A project can also leave the list because that overflows or is lost. It is then *forgotten*, which ends nothing, so
the record of last needs keeps a `Whereabouts` by which the same rule can still be applied.
"""

from __future__ import annotations

import os
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError
from p2pmods.builds.projects.known.deletion import is_absent, is_deleted, listed_mounts, mount_point
from p2pmods.builds.projects.project_read_threads import DirectoryVisitor
from p2pmods.go.gocmd.project import read_bounded
from p2pmods.go.gomod.h1 import MAX_GO_SUM

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.builds.projects.known.known_project import KnownProject, Whereabouts
    from p2pmods.builds.projects.known.registry import Projects

TIMEOUT: Final = 0.5  # seconds to find out whether a directory still exists


class CheckoutWatch:
    """Looks for the directories of the resting projects. Thread-safe."""

    def __init__(self, projects: Projects) -> None:
        self._projects = projects
        self._visitor = DirectoryVisitor(TIMEOUT)
        self.deleted: frozenset[Whereabouts] = frozenset()  # those of the forgotten projects

    def check(self, forgotten: Mapping[str, Whereabouts]) -> None:
        """Update the list of projects, and `deleted`. Blocks, but not indefinitely."""
        projects = self._projects
        known = {project.directory: project for project in (*projects.resting(), *projects.moved_on())}
        checkouts = {name: item for name, item in forgotten.items() if projects.is_resting(item)}
        checkouts |= {name: project.checkout for name, project in known.items()}
        mounts = cache(listed_mounts)
        results: dict[str, tuple[bool, str]] = {}

        def visit(name: str) -> None:
            path, mount = checkouts[name].real_path, checkouts[name].mount
            if name in known and known[name].is_deleted:
                results[name] = not _has_returned(known[name]), mount
            elif not mount and os.path.lexists(Path(path, "go.mod")):
                results[name] = False, mount_point(path, mounts())
            else:
                used_at = (known.get(name) or checkouts[name]).at
                results[name] = is_deleted(path, mount, mounts(), used_at), mount

        self._visitor.visit_all(checkouts, visit)
        found = results.copy()
        self.deleted = frozenset(checkouts[name] for name in found.keys() - known.keys() if found[name][0])
        projects.mark_deleted([(known[name], *found[name]) for name in found.keys() & known.keys()])

    def find_absent(self, directories: set[str]) -> set[str]:
        """Return the directories that are not found now. Blocks, but not indefinitely."""
        results: dict[str, bool] = {}
        self._visitor.visit_all(directories, lambda name: results.update({name: is_absent(name)}))
        return {name for name in directories if results.get(name)}

    def has_moved_on(self, forgotten: Whereabouts) -> bool:
        is_deleted = forgotten in self.deleted and self._projects.is_resting(forgotten)
        return is_deleted or self._projects.exclusions.removes_checkout(forgotten)


def _has_returned(project: KnownProject) -> bool:
    """Return whether a deleted checkout was restored. Another one under its name must not revive its needs."""
    try:
        words = set(read_bounded(Path(project.directory, "go.sum"), MAX_GO_SUM).split())
    except UserError:
        return False
    return bool(project.listed) and all(need.h1.encode() in words for need in project.listed if need.h1)
