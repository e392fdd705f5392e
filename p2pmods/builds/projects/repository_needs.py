"""Works out which files a project's Git repositories need besides those of the project's working tree.

The `fetched` needs are the project's own in the commits that the user will merge next, and count as part of the
project. The `rest` are those of all modules at the refs that `refs.py` chooses, so that a release, another branch or
another module also builds during an outage.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.errors import UserError
from p2pmods.builds.projects.commits import CommitReader
from p2pmods.builds.projects.committed_needs import MAX_REST, RestCollector, needs_in
from p2pmods.builds.projects.refs import next_to_merge, worth_keeping
from p2pmods.builds.projects.registry import Committed
from p2pmods.protocol.replication.needs import MAX_NEEDS

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from p2pmods.builds.projects.commits import TrackedModule
    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.builds.projects.location import Location
    from p2pmods.builds.projects.needs import Needs
    from p2pmods.builds.projects.refs import Ref
    from p2pmods.builds.projects.registry import KnownProject, Projects
    from p2pmods.builds.projects.repository import Repository
    from p2pmods.go.gocmd.toolchain_selection import LocalGo
    from p2pmods.go.gomod.go_line import GoLine
    from p2pmods.protocol.replication.needs import Need

MAX_MODULES: Final = 2000  # distinct states of go.mod and go.sum that are read from one repository
_BATCH_SIZE: Final = 16  # modules that one `git` command reads


@dataclass(frozen=True, slots=True)
class Checkout:
    """A project's directory `root`, and the directories of its `modules` by repository. All are real paths.

    `environ` and `local_go` decide whether it needs a toolchain. `local_go` blocks.
    """

    root: Path
    modules: Mapping[Repository, Sequence[Path]]
    location: Location
    names: Mapping[Repository, str]  # as in `location`
    is_vendored: bool
    environ: Mapping[str, str]
    local_go: Callable[[], LocalGo]


@dataclass(slots=True)
class _Cache:
    """The modules `tracked` at each chosen ref of one repository, and the `rest` and module `paths` for `inputs`."""

    tracked: dict[str, list[TrackedModule]] = field(default_factory=dict)
    inputs: int | None = None
    rest: tuple[Need, ...] = ()
    paths: frozenset[str] = frozenset()


class RepositoryNeeds:
    """Reads the repositories of `projects`. `environ` is the node's environment."""

    def __init__(self, projects: Projects, environ: Mapping[str, str], limits: ProjectLimits) -> None:
        self._projects = projects
        self._environ = environ
        self._limits = limits
        self._caches: dict[str, dict[Repository, _Cache]] = {}  # by project; projects in one repository share one

    async def update(self, project: KnownProject, checkout: Checkout, problems: list[UserError]) -> list[Path]:
        """Update the project's `fetched` and `rest` needs, and return the files to watch for changes.

        If a commit cannot be read, the reason is added to `problems`, and the earlier needs stay.
        """
        problems_before = len(problems)
        watched: list[Path] = []
        fetched: list[Need] = []
        incoming: list[Need] = []
        go_lines: set[GoLine] = set()
        rest: list[Need] = []
        paths: dict[str, frozenset[str]] = {}
        location = checkout.location
        for repository, cache in self._caches_for(project, checkout).items():
            reader = CommitReader(repository, self._environ, self._limits.read_timeout)
            refs: list[Ref] = []
            chosen: list[Ref] = []
            try:
                refs = await reader.refs()
                chosen = await trio.to_thread.run_sync(partial(worth_keeping, refs, now=time.time()))
                to_merge = next_to_merge(refs)
                for commit, (needs, lines) in (await _read_fetched(reader, to_merge, checkout, problems)).items():
                    if commit == to_merge[0].target:
                        incoming += needs.listed
                    fetched += needs.listed
                    go_lines |= lines
                rest += await self._read_rest(reader, cache, chosen, project, checkout)
                name = checkout.names[repository] or project.real_path
                paths[name] = cache.paths.union(paths.get(name, ()))
            except UserError as error:
                problems.append(error)
                rest += project.rest
            # A remote's ref is not chosen while a local branch has the same commit, but a fetch may move it.
            remotes = {f"refs/remotes/{ref.remote}/HEAD" for ref in refs if ref.remote}
            watched += repository.watched_files([*remotes, *(ref.name for ref in (*chosen, *next_to_merge(refs)))])
        if len(problems) > problems_before:
            fetched += project.fetched
            go_lines |= project.committed.go_lines
            location = location.after(project.committed.location)
            paths = {**project.committed.modules, **paths}
        await trio.to_thread.run_sync(
            self._projects.update_commits,
            project.directory,
            tuple(dict.fromkeys(fetched))[:MAX_NEEDS],
            tuple(dict.fromkeys(rest))[:MAX_REST],
            Committed(location, paths, frozenset(go_lines), tuple(dict.fromkeys(incoming))[:MAX_NEEDS]),
        )
        return watched

    def _caches_for(self, project: KnownProject, checkout: Checkout) -> dict[Repository, _Cache]:
        directories = {known.directory for known in self._projects.all()}
        self._caches = {name: caches for name, caches in self._caches.items() if name in directories}
        existing = {repository: cache for caches in self._caches.values() for repository, cache in caches.items()}
        caches = {repository: existing.get(repository) or _Cache() for repository in checkout.modules}
        self._caches[project.directory] = caches
        return caches

    def _is_allowed(self, project: KnownProject, top: Path, directory: str) -> bool:
        """Return whether the project's needs may include those of a tracked directory.

        The user may have excluded the directory while it was a repository of its own.
        """
        names = (os.path.normcase(top / name) for name in (Path(directory), *Path(directory).parents))
        return project.is_local or self._projects.exclusions.places.isdisjoint(names)

    async def _read_rest(
        self, reader: CommitReader, cache: _Cache, refs: Sequence[Ref], project: KnownProject, checkout: Checkout
    ) -> tuple[Need, ...]:
        tracked = {}
        for ref in refs:
            with suppress(UserError):  # A tag need not name a commit, and a partial clone may lack the trees.
                known = cache.tracked.get(ref.target)
                tracked[ref.target] = await reader.tracked_modules(ref.target) if known is None else known
        cache.tracked = tracked
        modules = await trio.to_thread.run_sync(self._choose_modules, project, reader.repository.top, tracked)
        present = await reader.present_blobs(blob for module in modules for blob in module.blobs)
        modules = [module for module in modules if present.issuperset(module.blobs)]
        inputs = hash((*modules, project.settings))
        if inputs != cache.inputs:
            collector = RestCollector(checkout)
            for start in range(0, len(modules), _BATCH_SIZE):
                await collector.read(reader, modules[start : start + _BATCH_SIZE])
            cache.rest = await trio.to_thread.run_sync(self._projects.share, collector.needs())
            cache.paths = frozenset(collector.paths)
            cache.inputs = inputs
        return cache.rest

    def _choose_modules(
        self, project: KnownProject, top: Path, tracked: Mapping[str, Sequence[TrackedModule]]
    ) -> list[TrackedModule]:
        """Return the modules to read in order of priority: first those that the user builds, at all refs."""
        modules = dict.fromkeys(module for modules in tracked.values() for module in modules)
        paths = {name: os.path.normcase(top / name) for name in {module.directory for module in modules}}
        allowed = {name for name in paths if self._is_allowed(project, top, name)}
        built = {known.real_path for known in self._projects.all()}
        chosen = [module for module in modules if module.directory in allowed]
        return sorted(chosen, key=lambda module: paths[module.directory] not in built)[:MAX_MODULES]


async def _read_fetched(
    reader: CommitReader, refs: Sequence[Ref], checkout: Checkout, problems: list[UserError]
) -> dict[str, tuple[Needs, set[GoLine]]]:
    top = reader.repository.top
    root = checkout.root.relative_to(top).as_posix() if checkout.root.is_relative_to(top) else None
    modules = [path.relative_to(top).as_posix() for path in checkout.modules[reader.repository]]
    fetched = {}
    for commit in dict.fromkeys(ref.target for ref in refs):
        try:
            files = await reader.go_files(commit, modules, root)
            if checkout.is_vendored:
                files = {name: data for name, data in files.items() if not name.endswith(".sum")}
            fetched[commit] = await trio.to_thread.run_sync(needs_in, files, checkout)
        except UserError as error:
            problems.append(error)
    return fetched
