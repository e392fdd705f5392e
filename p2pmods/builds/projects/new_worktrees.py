"""Finds the projects in the Git worktrees that the user has just added, and has not built yet.

They become known projects only when a command uses them. But that first command fails if their private modules are
missing while the Git host is down, so Go's module cache gets those in advance.
"""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import P2pmodsError
from p2pmods.base.system.files import modified_at
from p2pmods.builds.projects.git.location import real_path, working_trees
from p2pmods.builds.projects.git.repository import Repository
from p2pmods.builds.projects.known.deletion import listed_mounts, mount_point
from p2pmods.builds.projects.known.known_project import Committed
from p2pmods.builds.projects.project_read_threads import DirectoryVisitor
from p2pmods.builds.projects.requirements.needs import needs_of
from p2pmods.go.gocmd.build_mode import BuildMode

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from p2pmods.builds.projects.known.known_project import KnownProject
    from p2pmods.builds.projects.known.registry import Projects
    from p2pmods.protocol.replication.needs import Need

NEW_DURATION: Final = 600  # seconds for which a worktree counts as new
MAX_NEW_PROJECTS: Final = 16  # in one repository


class NewWorktrees:
    """Looks for them in the repositories of the known projects.

    `records` has the directory in which Git registers the worktrees of each repository that was last searched. A
    worktree is new for `max_age` seconds.
    """

    def __init__(self, projects: Projects, timeout: float, *, max_age: float = NEW_DURATION) -> None:
        self._max_age = max_age
        self.records: dict[str, Path] = {}
        self._projects = projects
        self._visitor = DirectoryVisitor(timeout)

    def find(self, known: Iterable[KnownProject]) -> list[KnownProject]:
        """Return the counterparts of the `known` projects, with their settings. Blocks, but not indefinitely."""
        by_repository: dict[str, list[KnownProject]] = {}
        for project in known:
            if project.location.repository:
                by_repository.setdefault(project.location.repository, []).append(project)
        found: list[KnownProject] = []
        records: dict[str, Path] = {}

        def search(repository: str) -> None:
            records[repository] = Repository.at(Path(repository)).common_dir / "worktrees"
            if not records[repository].parent.is_dir():  # It is a bare repository.
                records[repository] = Path(repository, "worktrees")
            if self._is_new(records[repository]):
                found.extend(islice(self._counterparts(repository, by_repository[repository]), MAX_NEW_PROJECTS))

        def search_if_readable(repository: str) -> None:
            with suppress(OSError):
                search(repository)

        self._visitor.visit_all(by_repository, search_if_readable)
        self.records = records.copy()
        return found.copy()

    def _counterparts(self, repository: str, known: Sequence[KnownProject]) -> Iterator[KnownProject]:
        trees = [Path(tree) for tree in working_trees(repository) if tree != repository]
        trees = [tree for tree in trees if self._is_new(tree / ".git")]
        trees.sort(key=lambda tree: -modified_at(tree / ".git"))
        seen = set()
        for project in known:
            own_tree = Repository.containing(Path(project.real_path))
            if own_tree is None:
                continue
            for tree in trees:
                directory = real_path(tree / Path(project.real_path).relative_to(own_tree.top))
                if directory not in seen and self._projects.find(directory) is None:
                    seen.add(directory)
                    yield _counterpart(project, directory)

    def _is_new(self, path: Path) -> bool:
        modified = modified_at(path)
        return bool(modified) and abs(time.time() - modified / 1e9) < self._max_age


def _counterpart(project: KnownProject, directory: str) -> KnownProject:
    return replace(
        project.needing_only(()),
        directory=directory,
        real_path=directory,
        listed=_read_needs(directory),
        committed=Committed(),
        mount=mount_point(directory, listed_mounts()),
        problem="",
    )


def _read_needs(directory: str) -> tuple[Need, ...]:
    with suppress(P2pmodsError, OSError, ValueError):  # Git may still be writing the files.
        if (files := BuildMode().find_files(Path(directory))) is not None:
            return needs_of(files.read()).listed
    return ()
