"""Works out which files any working tree or fetched upstream on this machine still lists.

The follower knows that for the active projects, and keeps their last lists while they cannot be read. The other trees
are read here: those of resting projects, of projects whose go.mod is missing, and of worktrees that were never built.
A tree that cannot be read, or whose disk is not mounted, still lists what it listed before.
"""

from __future__ import annotations

import math
import time
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import P2pmodsError
from p2pmods.base.system.files import modified_at
from p2pmods.builds.projects.git.repository import Repository
from p2pmods.builds.projects.known.deletion import is_absent, is_deleted, listed_mounts, mount_point
from p2pmods.builds.projects.new_worktrees import NewWorktrees
from p2pmods.builds.projects.project_read_threads import DirectoryVisitor
from p2pmods.builds.projects.requirements.needs import needs_of
from p2pmods.go.gocmd.build_mode import BuildMode

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from p2pmods.builds.projects.known.registry import KnownProject, Projects
    from p2pmods.protocol.replication.needs import Need

MAX_CHECKOUT_DURATION: Final = 60  # seconds; an older index.lock is a leftover, or belongs to an open editor


@dataclass(slots=True)
class Listings:
    """The files that are `listed`, and further files to watch, whose change may end that.

    `relies_on_upstream` means that only a fetched upstream lists one of the added files.
    """

    listed: set[Need] = field(default_factory=set)
    watched: list[Path] = field(default_factory=list)
    relies_on_upstream: bool = False


class ListingFinder:
    """Reads the trees only if an added file depends on them. The methods block, but not indefinitely."""

    def __init__(self, projects: Projects, timeout: float) -> None:
        self._projects = projects
        self._worktrees = NewWorktrees(projects, timeout, max_age=math.inf)
        self._visitor = DirectoryVisitor(timeout)
        self._unbuilt: dict[str, KnownProject] = {}  # each worktree's project, as it was when it last listed anything

    def find(self, added: set[Need], using_git: Iterable[KnownProject]) -> Listings:
        """Return enough listings to decide about the `added` files. `using_git` includes the new worktrees."""
        known = self._projects.known()
        followed = list(filter(self._is_followed, known))
        found = Listings(set().union(*{project.listed for project in followed}))
        unlisted = added - found.listed
        if not unlisted:
            return found
        unfollowed = [project for project in known if not self._is_followed(project)]
        unfollowed += self._find_unbuilt(added, known, [*using_git, *self._worktrees.find(followed)])
        self._include_trees(found, unlisted, unfollowed)
        self._include_upstreams(found, added - found.listed, followed)
        return found

    def _find_unbuilt(
        self, added: set[Need], known: Iterable[KnownProject], seen: Iterable[KnownProject]
    ) -> list[KnownProject]:
        """Return the worktrees that are not `known`, and that listed an added file when they were last read."""
        unbuilt = self._unbuilt | {project.directory: project for project in seen if project.listed}
        for project in known:
            unbuilt.pop(project.directory, None)
        allowed = [project for project in unbuilt.values() if not self._projects.exclusions.removes(project.location)]
        self._unbuilt = {project.directory: project for project in _holders(added, allowed, attrgetter("listed"))}
        return list(self._unbuilt.values())

    def _include_trees(self, found: Listings, unlisted: set[Need], projects: Sequence[KnownProject]) -> None:
        holders = {project.directory: project for project in _holders(unlisted, projects, attrgetter("listed"))}
        found.listed.update(*{project.listed for project in projects if project.directory not in holders})
        for directory, needs in self._read_trees(holders).items():
            found.listed.update(needs)
            if not unlisted.isdisjoint(needs):
                found.watched.append(Path(directory, "go.sum"))

    def _include_upstreams(self, found: Listings, unlisted: set[Need], projects: Sequence[KnownProject]) -> None:
        holders = _holders(unlisted, projects, attrgetter("committed.incoming"))
        found.relies_on_upstream = bool(holders)
        found.watched += [git / name for git in self._git_directories(holders) for name in ("HEAD", "FETCH_HEAD")]
        found.listed.update(*{project.committed.incoming for project in projects})

    def is_checking_out(self, projects: Iterable[KnownProject]) -> bool:
        """Return whether Git may be in the middle of changing the files of one of `projects`."""
        times: list[int] = []
        locks = (str(git / "index.lock") for git in self._git_directories(projects))
        self._visitor.visit_all(locks, lambda lock: times.append(modified_at(lock)))
        return any(abs(time.time() - at / 1e9) < MAX_CHECKOUT_DURATION for at in times)

    def _is_followed(self, project: KnownProject) -> bool:
        return project.directory not in self._projects.missing and not self._projects.is_resting(project)

    def _read_trees(self, projects: Mapping[str, KnownProject]) -> dict[str, tuple[Need, ...]]:
        listed = {directory: project.listed for directory, project in projects.items()}
        mounts = cache(listed_mounts)

        def read(directory: str) -> None:
            with suppress(P2pmodsError, OSError, ValueError):
                listed[directory] = _read_tree(projects[directory], mounts)

        self._visitor.visit_all(projects, read)
        return listed.copy()

    def _git_directories(self, projects: Iterable[KnownProject]) -> list[Path]:
        found: list[Path] = []

        def find(directory: str) -> None:
            with suppress(OSError):
                if (repository := Repository.containing(Path(directory))) is not None:
                    found.append(repository.git_dir)

        self._visitor.visit_all({project.real_path for project in projects}, find)
        return sorted(set(found))


def _holders(
    files: set[Need], projects: Iterable[KnownProject], list_of: Callable[[KnownProject], tuple[Need, ...]]
) -> list[KnownProject]:
    """Return the projects whose list has one of `files`. Many projects share one list."""
    lacks_all = cache(files.isdisjoint)
    return [project for project in projects if not lacks_all(list_of(project))]


def _read_tree(project: KnownProject, mounts: Callable[[], set[str]]) -> tuple[Need, ...]:
    """Return what a working tree lists. This may block indefinitely. Raises P2pmodsError, OSError or ValueError."""
    directory = Path(project.directory)
    builds = {mode.find_files(directory) for mode in (*project.modes, BuildMode())}
    if any(builds):
        return tuple(need for files in builds if files is not None for need in needs_of(files.read()).listed)
    go_mod = str(Path(project.real_path, "go.mod"))
    is_mounted = not project.mount or mount_point(project.real_path, mounts()) == project.mount
    is_gone = is_mounted and is_deleted(go_mod, project.mount, mounts(), project.at)
    return () if is_gone and is_absent(directory / "go.mod") else project.listed
