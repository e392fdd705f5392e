"""Finds the projects of this machine that have moved on: the removed ones, and the resting ones that are deleted.

A project can also leave the list because that overflows or is lost. It is then *forgotten*, which ends nothing, so
the record of last needs keeps a `Whereabouts` by which the same rule can still be applied.
"""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError
from p2pmods.builds.projects.git.location import locate
from p2pmods.builds.projects.known.deletion import is_absent, is_deleted, listed_mounts, mount_point
from p2pmods.builds.projects.project_read_threads import DirectoryVisitor
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gocmd.project import read_bounded
from p2pmods.go.gomod.h1 import MAX_GO_SUM

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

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
        resting = [name for name, item in forgotten.items() if projects.is_resting(item)]
        mounts = cache(listed_mounts)
        checked: list[tuple[KnownProject, KnownProject]] = []
        deleted: list[Whereabouts] = []

        def visit(name: str) -> None:
            if name in known:
                checked.append((known[name], _checked(known[name], mounts)))
            elif _is_gone(name, forgotten[name], mounts):
                deleted.append(forgotten[name])

        self._visitor.visit_all({*known, *resting}, visit)
        self.deleted = frozenset(deleted.copy())
        projects.replace_checked(checked.copy())

    def find_absent(self, directories: set[str]) -> set[str]:
        """Return the directories that are not found now. Blocks, but not indefinitely."""
        results: dict[str, bool] = {}
        self._visitor.visit_all(directories, lambda name: results.update({name: is_absent(name)}))
        return {name for name in directories if results.get(name)}

    def has_moved_on(self, forgotten: Whereabouts) -> bool:
        is_deleted = forgotten in self.deleted and self._projects.is_resting(forgotten)
        return is_deleted or self._projects.exclusions.removes_checkout(forgotten)


def _checked(project: KnownProject, mounts: Callable[[], set[str]]) -> KnownProject:
    """Return a resting project as its directory shows it now."""
    if project.is_deleted:
        return _restored(project) or project
    path = project.real_path or project.directory
    if not project.mount and any(os.path.lexists(Path(path, name)) for name in ("go.mod", "go.work")):
        return replace(project, mount=mount_point(path, mounts()))
    return replace(project, is_deleted=True) if _is_gone(project.directory, project, mounts) else project


def _is_gone(directory: str, checkout: KnownProject | Whereabouts, mounts: Callable[[], set[str]]) -> bool:
    """A `directory` behind a symbolic link outlives its real path if the link's target is moved."""
    if os.path.exists(directory):  # noqa: PTH110  # Path.exists raises some errors.
        return False
    return is_deleted(checkout.real_path or directory, checkout.mount, mounts(), checkout.at)


def _restored(project: KnownProject) -> KnownProject | None:
    """Return a deleted project whose checkout is back. Another commit revives only the needs that it shares."""
    if not project.listed or is_absent(project.directory):
        return None
    words = set[bytes]()
    for mode in project.modes or [BuildMode()]:
        with suppress(UserError, OSError, ValueError):
            files = mode.find_files(Path(project.directory))
            words.update(*(read_bounded(file, MAX_GO_SUM).split() for file in (files.sums if files else ())))
    shared = {need for need in project.listed if need.h1.encode() in words}
    if not shared:
        return None
    if all(need in shared for need in project.listed if need.h1):
        return replace(project, is_deleted=False)
    if locate(project.directory).repository != project.location.repository:  # The other one may be hidden.
        return None
    return replace(project.needing_only(shared), is_deleted=False)
