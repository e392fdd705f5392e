"""Notices when a project's directory disappears, and when it has been gone for a month.

The node cannot tell a deleted directory from one that was moved, or from one that was left behind when the home
directory was migrated. So a missing project keeps protecting its files for a month, counted from the check that
first misses it. It counts as deleted only if a check after that month still finds it gone.

A project can also leave the list because that overflows or is lost. It is then *forgotten*, which ends nothing, so
the record of last needs keeps a `Whereabouts` by which the same rule can still be applied.
"""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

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

    Mounts = Callable[[], set[str]]

TIMEOUT: Final = 0.5  # seconds to find out whether a directory still exists
# Seconds. If the clock moves further than this between two checks, it may be wrong, and the month starts again.
MAX_CLOCK_STEP: Final = 180 * 86400


class _Absence(NamedTuple):
    """The fields of a project that a check of its directory decides."""

    missing_since: float
    is_deleted: bool

    def last_use(self, recorded: float) -> float:
        """A use after the disappearance has the date of a wrong clock, and would keep the month from ending."""
        return min(recorded, self.missing_since) if self.missing_since else recorded


class CheckoutWatch:
    """Looks for the directories of the projects. Thread-safe."""

    def __init__(self, projects: Projects) -> None:
        self._projects = projects
        self._visitor = DirectoryVisitor(TIMEOUT)
        self.changes: Mapping[Whereabouts, Whereabouts] = {}  # of the forgotten projects, in the last check

    def check(self, forgotten: Mapping[str, Whereabouts]) -> None:
        """Update the list of projects, and `changes`. Blocks, but not indefinitely."""
        known = {project.directory: project for project in self._projects.known() if self._needs_check(project)}
        unlisted = {name: item for name, item in forgotten.items() if not item.is_added}
        mounts = cache(listed_mounts)
        checked: list[tuple[KnownProject, KnownProject]] = []
        changes: dict[Whereabouts, Whereabouts] = {}

        def visit(name: str) -> None:
            if name in known:
                checked.append((known[name], self._checked(known[name], mounts)))
                return
            old = unlisted[name]
            absence = self._absence(name, old, mounts)
            at = absence.last_use(old.at)
            new = old._replace(at=at, missing_since=absence.missing_since, is_deleted=absence.is_deleted)
            if new != old:
                changes[old] = new

        self._visitor.visit_all({*known, *unlisted}, visit)
        self.changes = changes.copy()
        self._projects.replace_checked(checked.copy())

    def find_absent(self, directories: set[str]) -> set[str]:
        """Return the directories that are not found now. Blocks, but not indefinitely."""
        results: dict[str, bool] = {}
        self._visitor.visit_all(directories, lambda name: results.update({name: is_absent(name)}))
        return {name for name in directories if results.get(name)}

    def _needs_check(self, project: KnownProject) -> bool:
        projects = self._projects
        if project.is_added:  # The user wants it kept, even without a directory.
            return False
        if project.missing_since or project.directory in projects.missing:
            return True
        is_read_by_follower = projects.is_followed and not projects.is_resting(project)
        return not is_read_by_follower

    def _checked(self, project: KnownProject, mounts: Mounts) -> KnownProject:
        """Return a project as its directory shows it now."""
        if project.is_deleted and not project.at:  # The user has removed it.
            return project
        if project.is_deleted and not is_absent(project.directory):  # Something else may have taken its name.
            return _restored(project) or replace(
                project, missing_since=project.missing_since or self._projects.clock()
            )
        path = project.real_path or project.directory
        if not project.mount and any(os.path.lexists(Path(path, name)) for name in ("go.mod", "go.work")):
            return replace(project, mount=mount_point(path, mounts()), missing_since=0.0)
        absence = self._absence(project.directory, project, mounts)
        if absence == (project.missing_since, project.is_deleted):
            return project
        at = absence.last_use(project.at)
        return replace(project, at=at, missing_since=absence.missing_since, is_deleted=absence.is_deleted)

    def _absence(self, directory: str, project: KnownProject | Whereabouts, mounts: Mounts) -> _Absence:
        # A `directory` behind a symbolic link outlives its real path if the link's target is moved.
        if os.path.exists(directory):  # noqa: PTH110  # Path.exists raises some errors.
            return _Absence(missing_since=0.0, is_deleted=False)
        now = self._projects.clock()
        if not project.missing_since or _has_clock_jumped(project, now):
            if_gone = _Absence(missing_since=now, is_deleted=False)
        else:
            if_gone = _Absence(project.missing_since, project.is_deleted or self._projects.is_overdue(project))
        before = _Absence(project.missing_since, project.is_deleted)
        if if_gone == before:
            return before
        is_gone = is_deleted(project.real_path or directory, project.mount, mounts(), project.at)
        return if_gone if is_gone else before  # It may only be unreadable, or on an unmounted disk.


def _has_clock_jumped(project: KnownProject | Whereabouts, now: float) -> bool:
    elapsed = now - project.missing_since
    if elapsed < -MAX_CLOCK_STEP:
        return True
    return elapsed > MAX_CLOCK_STEP and not project.is_deleted


def _restored(project: KnownProject) -> KnownProject | None:
    """Return a deleted project whose checkout is back. Another commit revives only the needs that it shares."""
    if not project.listed:
        return None
    words = set[bytes]()
    for mode in project.modes or [BuildMode()]:
        with suppress(UserError, OSError, ValueError):
            files = mode.find_files(Path(project.directory))
            words.update(*(read_bounded(file, MAX_GO_SUM).split() for file in (files.sums if files else ())))
    shared = {need for need in project.listed if need.h1.encode() in words}
    if not shared:
        return None
    restored = replace(project, missing_since=0.0, is_deleted=False)
    if all(need in shared for need in project.listed if need.h1):
        return restored
    if locate(project.directory).repository != project.location.repository:  # The other one may be hidden.
        return None
    return restored.needing_only(shared)
