"""Works out which files a project's Git repositories need besides those of the project's working tree.

During an outage, the user may merge commits that Git has already fetched, or switch to another branch. Those commits
can require versions that the working tree does not. So each project has two more lists of files. `fetched` is for the
project itself in the commits that the user will merge next, and counts as part of the project. `rest` is for all
modules in the repository, at the branches and tags that `git/refs.py` chooses.

A repository may have hundreds of projects in its worktrees. They are updated together in a *round*, which reads each
thing once. Each commit is also searched for mentioned owners, and that result is recorded together with its needs.
"""

from __future__ import annotations

import hashlib
import os
import posixpath
import time
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple
from weakref import WeakValueDictionary

import trio

from p2pmods.base.concurrency.supervision import error_boundary
from p2pmods.base.errors import UserError
from p2pmods.builds.projects.git.commits import CommitReader
from p2pmods.builds.projects.git.refs import next_to_merge, old_tags, superseded_tags, tags_at, worth_keeping
from p2pmods.builds.projects.known.registry import Committed
from p2pmods.builds.projects.mentions.commit_search import CommitSearch
from p2pmods.builds.projects.mentions.owners import Mentions
from p2pmods.builds.projects.requirements.committed_needs import MAX_REST, RestCollector, needs_in, pinned_toolchains
from p2pmods.protocol.replication.needs import MAX_NEEDS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from p2pmods.builds.projects.git.commits import TrackedModule
    from p2pmods.builds.projects.git.location import Location
    from p2pmods.builds.projects.git.refs import Ref
    from p2pmods.builds.projects.git.repository import Repository
    from p2pmods.builds.projects.known.registry import KnownProject, Projects
    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.go.gocmd.toolchain_pin import ToolchainPin
    from p2pmods.go.gocmd.toolchain_selection import LocalGo
    from p2pmods.go.gomod.go_line import GoLine
    from p2pmods.protocol.replication.needs import Need

MAX_MODULES: Final = 2000  # distinct states of go.mod and go.sum that are read from one repository
_GO_FILES: Final = ("go.work", "go.work.sum", "go.mod", "go.sum")
BATCH_SIZE: Final = 32  # modules that one `git` command reads


@dataclass(frozen=True, slots=True)
class Checkout:
    """A project's directory `root`, and the directories of its `modules` by repository. All are real paths.

    `environ` and `local_go` decide whether it needs a toolchain. `local_go` blocks. Checkouts with an equal
    `toolchain_key` decide alike.
    """

    root: Path
    modules: Mapping[Repository, Sequence[Path]]
    location: Location
    names: Mapping[Repository, str]  # as in `location`
    branches: Mapping[Repository, str | None]  # see `Repository.branch`
    is_vendored: bool
    environ: Mapping[str, str]
    local_go: Callable[[], LocalGo]
    toolchain_key: object
    pins: tuple[ToolchainPin, ...]  # the lines from which its scripts take GOTOOLCHAIN

    def directories_in(self, tree: Repository) -> tuple[str | None, tuple[str, ...]]:
        """Return the paths in a working tree of the root, if it is there, and of the modules."""
        root = self.root.relative_to(tree.top).as_posix() if self.root.is_relative_to(tree.top) else None
        return root, tuple(path.relative_to(tree.top).as_posix() for path in self.modules[tree])

    def pins_in(self, tree: Repository) -> tuple[ToolchainPin, ...]:
        """Return the `pins` whose files are in a working tree, relative to its top."""
        paths = {pin: Path(os.path.normpath(self.root / pin.file)) for pin in self.pins}
        inside = {pin: path.relative_to(tree.top) for pin, path in paths.items() if path.is_relative_to(tree.top)}
        return tuple(pin._replace(file=path.as_posix()) for pin, path in inside.items() if str(path).isprintable())

    def name_of(self, tree: Repository) -> str:
        """Return a key that all worktrees of a repository share."""
        return self.names[tree] or str(tree.top)


@dataclass(frozen=True)
class _Fetched:
    """What a project needs in one commit."""

    needs: tuple[Need, ...]
    go_lines: set[GoLine]


@dataclass(frozen=True)
class _Rest:
    """The needs and the module `paths` of all chosen modules of a repository."""

    needs: tuple[Need, ...]
    paths: frozenset[str]
    old: tuple[Need, ...]  # see `Committed`
    needed_paths: frozenset[str]


@dataclass(frozen=True)
class _Tracked:
    """The modules in one commit."""

    modules: list[TrackedModule]


class CommitCache:
    """The results of earlier rounds. Each stays for as long as an `Outcome` refers to it."""

    def __init__(self) -> None:
        self.fetched: WeakValueDictionary[object, _Fetched] = WeakValueDictionary()  # by the files' contents
        self.rests: WeakValueDictionary[object, _Rest] = WeakValueDictionary()
        self.tracked: WeakValueDictionary[str, _Tracked] = WeakValueDictionary()
        self.searches: WeakValueDictionary[str, CommitSearch] = WeakValueDictionary()  # by repository


class Outcome(NamedTuple):
    """Why some commits of a project could not be read, and the cached `results` that it has used."""

    problems: list[UserError]
    results: list[object]


class CommitNeeds(NamedTuple):
    """What a project needs because of its repositories, what their commits mention, and the `outcome` of reading."""

    fetched: tuple[Need, ...]
    rest: tuple[Need, ...]
    committed: Committed
    mentions: Mentions
    outcome: Outcome


@dataclass(frozen=True)
class _BatchReader(CommitReader):
    """Reads the files of a batch of projects, which are in `directories`, with one command for each commit."""

    directories: frozenset[str]
    _files: dict[str, bytes | None] = field(default_factory=dict)
    _commits: set[str] = field(default_factory=set)

    async def preload(self, commit: str) -> None:
        if commit not in self._commits:
            self._commits.add(commit)
            paths = (
                posixpath.normpath(f"{directory}/{name}") for directory in self.directories for name in _GO_FILES
            )
            names = [f"{commit}:{path}" for path in paths if path.isprintable()]
            with suppress(UserError):  # Each project then reads its own, so that one bad file affects no other.
                self._files.update(dict.fromkeys(names) | await super().objects(names))

    async def objects(self, names: Sequence[str]) -> dict[str, bytes]:
        if not all(name in self._files for name in names):
            return await super().objects(names)
        return {name: content for name in names if (content := self._files[name]) is not None}


class Round:
    """Reads the repositories of some of `projects`. `checkouts` are those of all, and `environ` is the node's.

    `watched` has the files that show a later change, for each working tree that has been read.
    """

    def __init__(
        self,
        projects: Projects,
        checkouts: Sequence[Checkout],
        cache: CommitCache,
        environ: Mapping[str, str],
        limits: ProjectLimits,
    ) -> None:
        self.watched: dict[Repository, list[Path]] = {}
        self._projects = projects
        self._checkouts = checkouts
        self._cache = cache
        self._environ = environ
        self._limits = limits
        self._refs: dict[object, tuple[list[Ref], list[Ref]]] = {}  # all and the chosen ones
        self._trees: dict[Repository, tuple[list[Ref], list[Ref]]] = {}  # the refs to merge and the chosen ones
        self._failures: dict[Repository, str] = {}
        self._fetched: dict[object, _Fetched] = {}
        self._pinned: dict[object, tuple[Need, ...]] = {}
        self._rests: dict[object, tuple[_Rest, list[_Tracked]]] = {}
        self._mentions: dict[tuple[str, str], Mentions] = {}  # by repository and commit

    async def read(self, batch: Sequence[tuple[KnownProject, Checkout]]) -> dict[str, CommitNeeds]:
        """Return the needs of some projects by directory. If a commit cannot be read, earlier needs stay."""
        directories: dict[Repository, set[str]] = defaultdict(set)
        for _, checkout in batch:
            for tree in checkout.modules:
                root, modules = checkout.directories_in(tree)
                directories[tree].update(filter(None, (root, *modules)))
        timeout = self._limits.read_timeout
        readers = {
            tree: _BatchReader(tree, self._environ, timeout, frozenset(names)) for tree, names in directories.items()
        }
        needs = {}
        for project, checkout in batch:
            with error_boundary("reading a project"):
                needs[project.directory] = await self._read_project(project, checkout, readers)
        return needs

    async def _read_project(
        self, project: KnownProject, checkout: Checkout, readers: Mapping[Repository, _BatchReader]
    ) -> CommitNeeds:
        outcome = Outcome([], [])
        fetched: list[tuple[Need, ...]] = []
        incoming: list[tuple[Need, ...]] = []
        rests: list[tuple[Need, ...]] = []
        old: list[tuple[Need, ...]] = []
        go_lines: set[GoLine] = set()
        paths: dict[str, frozenset[str]] = {}
        mentions: list[Mentions] = []
        unsearched: set[str] = set()
        location = checkout.location
        for tree in checkout.modules:
            try:
                to_merge, chosen = await self._read_refs(readers[tree], checkout)
                by_commit = await self._search(readers[tree], [*chosen, *to_merge], checkout, outcome)
                mentions += by_commit.values()
                to_fetch = await self._read_fetched(readers[tree], to_merge, checkout, outcome)
                for commit, found in to_fetch.items():
                    if commit == to_merge[0].target:
                        incoming.append(found.needs)
                    fetched.append(found.needs)
                    go_lines |= found.go_lines
                rest = await self._read_rest(readers[tree], chosen, project, checkout, outcome)
                rests.append(rest.needs)
                old.append(rest.old)
                if incomplete := {commit for commit in by_commit if not by_commit[commit].is_complete}:
                    searched = [ref for ref in chosen if ref.target not in incomplete]
                    covered = await self._read_rest(readers[tree], searched, project, checkout, outcome)
                    unsearched |= _only_in(incomplete, to_fetch, rest, covered)
                if checkout.pins:  # A toolchain is large, so only the newest release gets its own.
                    superseded = superseded_tags(chosen)
                    current = [ref for ref in chosen if ref not in superseded]
                    fetched.append(await self._read_pinned(readers[tree], to_merge, checkout))
                    rests.insert(0, await self._read_pinned(readers[tree], current, checkout))
                name = checkout.names[tree] or project.real_path
                paths[name] = paths[name] | rest.paths if name in paths else rest.paths
            except UserError as error:
                self._failures[tree] = str(error)
                outcome.problems.append(error)
                rests.append(project.rest)
                old.append(project.committed.old)
        if outcome.problems:
            fetched.append(project.fetched)
            incoming = incoming or [project.committed.incoming]
            go_lines |= project.committed.go_lines
            location = location.after(project.committed.location)
            paths = {**project.committed.modules, **paths}
            unsearched |= project.committed.unsearched
        committed = Committed(
            location,
            paths,
            frozenset(go_lines),
            _union(incoming)[:MAX_NEEDS],
            _union(old),
            scripted=project.committed.scripted if outcome.problems else frozenset(),
            unsearched=frozenset(unsearched),
            spelled=project.committed.spelled if outcome.problems else frozenset(),
        )
        return CommitNeeds(
            _union(fetched)[:MAX_NEEDS], _union(rests)[:MAX_REST], committed, Mentions.union(mentions), outcome
        )

    async def _search(
        self, reader: CommitReader, refs: Sequence[Ref], checkout: Checkout, outcome: Outcome
    ) -> dict[str, Mentions]:
        name = checkout.name_of(reader.repository)
        search = self._cache.searches.setdefault(name, CommitSearch())
        outcome.results.append(search)
        if new := [ref.target for ref in refs if (name, ref.target) not in self._mentions]:
            found = await search.search(reader, new)
            self._mentions |= {(name, commit): found[commit] for commit in found}
        return {ref.target: self._mentions[name, ref.target] for ref in refs}

    def _worktrees(self, name: str) -> Iterable[tuple[Checkout, Repository]]:
        return ((item, tree) for item in self._checkouts for tree in item.modules if item.name_of(tree) == name)

    async def _read_refs(self, reader: CommitReader, checkout: Checkout) -> tuple[list[Ref], list[Ref]]:
        """Return the refs that this working tree will merge next, and those to keep for its repository."""
        tree = reader.repository
        if tree in self._failures:
            raise UserError(self._failures[tree])
        if tree in self._trees:
            return self._trees[tree]
        self.watched[tree] = tree.watched_files(())
        name, branch = checkout.name_of(tree), checkout.branches[tree]
        key = tree if branch is None else name
        if key not in self._refs:
            refs = await reader.refs()
            branches = {other.branches[worktree] for other, worktree in self._worktrees(name)}
            in_use = [ref._replace(is_current=True) if ref.name in branches else ref for ref in refs]
            self._refs[key] = refs, await trio.to_thread.run_sync(partial(worth_keeping, in_use, now=time.time()))
        refs, chosen = self._refs[key]
        if branch is not None:
            refs = [ref._replace(is_current=ref.name == branch) for ref in refs]
        to_merge = next_to_merge(refs)
        # A remote's ref is not chosen while a local branch has the same commit, but a fetch may move it.
        remotes = {f"refs/remotes/{ref.remote}/HEAD" for ref in refs if ref.remote}
        self.watched[tree] = tree.watched_files([*remotes, *(ref.name for ref in (*chosen, *to_merge))])
        self._trees[tree] = to_merge, chosen
        return to_merge, chosen

    async def _read_fetched(
        self, reader: _BatchReader, refs: Sequence[Ref], checkout: Checkout, outcome: Outcome
    ) -> dict[str, _Fetched]:
        root, modules = checkout.directories_in(reader.repository)
        repository = checkout.name_of(reader.repository)
        fetched = {}
        for commit in dict.fromkeys(ref.target for ref in refs):
            key = repository, commit, root, modules, checkout.is_vendored, checkout.toolchain_key
            try:
                if key not in self._fetched:
                    await reader.preload(commit)
                    files = await reader.go_files(commit, modules, root)
                    if checkout.is_vendored:
                        files = {name: data for name, data in files.items() if not name.endswith(".sum")}
                    self._fetched[key] = await trio.to_thread.run_sync(self._parse, files, checkout)
                fetched[commit] = self._fetched[key]
            except UserError as error:
                outcome.problems.append(error)
        outcome.results.extend(fetched.values())
        return fetched

    def _parse(self, files: Mapping[str, bytes], checkout: Checkout) -> _Fetched:
        key = checkout.toolchain_key, *((name, hashlib.sha256(data).digest()) for name, data in files.items())
        if (found := self._cache.fetched.get(key)) is None:
            needs, lines = needs_in(files, checkout)
            found = self._cache.fetched[key] = _Fetched(self._projects.share(needs.listed), lines)
        return found

    async def _read_pinned(self, reader: CommitReader, refs: Sequence[Ref], checkout: Checkout) -> tuple[Need, ...]:
        commits = tuple(ref.target for ref in refs)
        pins = checkout.pins_in(reader.repository)
        key = commits, pins, checkout.toolchain_key
        if key not in self._pinned:
            self._pinned[key] = await pinned_toolchains(reader, commits, pins, checkout)
        return self._pinned[key]

    async def _read_rest(
        self, reader: CommitReader, refs: Sequence[Ref], project: KnownProject, checkout: Checkout, outcome: Outcome
    ) -> _Rest:
        name = checkout.name_of(reader.repository)
        excluded = self._excluded(project, reader.repository.top)
        key = name, tuple(refs), excluded, checkout.toolchain_key
        if key not in self._rests:
            by_ref = await self._read_tracked(reader, refs)
            old, superseded = old_tags(refs, now=time.time()), superseded_tags(refs)
            all_refs, _ = self._refs.get(reader.repository) or self._refs[name]
            recent: set[TrackedModule] = set()
            for ref, commit in by_ref.items():
                if ref not in old:
                    recent.update(commit.modules)
                elif ref not in superseded:
                    for tag in tags_at(ref.target, all_refs):
                        recent.update(_released_by(tag, commit.modules))
            tracked = [by_ref[ref] for ref in sorted(by_ref, key=lambda ref: ref in old and ref in superseded)]
            modules = await trio.to_thread.run_sync(self._choose_modules, name, tracked, excluded)
            self._rests[key] = await self._collect(reader, modules, recent, checkout), tracked
        outcome.results.append(self._rests[key])
        return self._rests[key][0]

    def _excluded(self, project: KnownProject, top: Path) -> frozenset[Path]:
        """Return the tracked directories whose needs the project's must not include.

        The user may have excluded a directory while it was a repository of its own.
        """
        prefix = os.path.normcase(top).rstrip(os.sep) + os.sep
        places = () if project.is_local else self._projects.exclusions.places
        return frozenset(Path(place[len(prefix) :]) for place in places if f"{place}{os.sep}".startswith(prefix))

    async def _read_tracked(self, reader: CommitReader, refs: Sequence[Ref]) -> dict[Ref, _Tracked]:
        tracked = {}
        for ref in refs:
            with suppress(UserError):  # A tag need not name a commit, and a partial clone may lack the trees.
                found = self._cache.tracked.get(ref.target) or _Tracked(await reader.tracked_modules(ref.target))
                self._cache.tracked[ref.target] = found
                tracked[ref] = found
        return tracked

    def _choose_modules(
        self, name: str, tracked: Sequence[_Tracked], excluded: frozenset[Path]
    ) -> list[TrackedModule]:
        """Return the modules to read in order of priority: first those that the user builds, at all refs."""
        modules: dict[TrackedModule, TrackedModule] = {}
        for commit in tracked:  # Commits have most modules in common, and need only one copy of each.
            commit.modules[:] = [modules.setdefault(module, module) for module in commit.modules]
        paths = {directory: Path(directory) for directory in {module.directory for module in modules}}
        allowed = {directory for directory, path in paths.items() if excluded.isdisjoint((path, *path.parents))}
        built = {checkout.directories_in(tree)[0] for checkout, tree in self._worktrees(name)}
        chosen = [module for module in modules if module.directory in allowed]
        return sorted(chosen, key=lambda module: (module.directory or ".") not in built)[:MAX_MODULES]

    async def _collect(
        self, reader: CommitReader, modules: Sequence[TrackedModule], recent: set[TrackedModule], checkout: Checkout
    ) -> _Rest:
        present = await reader.present_blobs(blob for module in modules for blob in module.blobs)
        modules = [module for module in modules if present.issuperset(module.blobs)]
        old_modules = [module for module in modules if module not in recent]
        unordered = hash(frozenset(modules)), hash(frozenset(old_modules)), checkout.toolchain_key
        ordered = hash(tuple(modules)), hash(tuple(old_modules)), checkout.toolchain_key
        if (rest := self._cache.rests.get(unordered) or self._cache.rests.get(ordered)) is None:
            collector = RestCollector(checkout)
            await _read_in_batches(collector, reader, [module for module in modules if module in recent])
            recent_needs = set(collector.needs())
            await _read_in_batches(collector, reader, old_modules)
            collector.add_stray_zips()
            needs = await trio.to_thread.run_sync(self._projects.share, collector.needs())
            old = tuple(need for need in needs if need not in recent_needs)
            rest = _Rest(needs, frozenset(collector.paths), old, frozenset(need.path for need in needs))
            # The order changes whenever the user builds another module, and decides what is cut off.
            self._cache.rests[unordered if len(needs) < MAX_REST else ordered] = rest
        return rest


def _only_in(commits: set[str], fetched: Mapping[str, _Fetched], rest: _Rest, others: _Rest) -> set[str]:
    """Return the paths that only `commits` need. `others` is the `rest` of all other commits."""
    inside, outside = set(rest.needed_paths), set(others.needed_paths)
    for commit, found in fetched.items():
        (inside if commit in commits else outside).update(need.path for need in found.needs)
    return inside - outside


def _released_by(tag: Ref, modules: Sequence[TrackedModule]) -> Sequence[TrackedModule]:
    """Return those `modules` of a commit that its tag needs. `api/v1.2.0` is no release of the ones outside `api`."""
    directory = posixpath.dirname(tag.short_name)
    if not directory or any(module.member_blobs is not None for module in modules):  # A workspace uses them all.
        return modules
    return [module for module in modules if f"{module.directory}/".startswith(f"{directory}/")] or modules


async def _read_in_batches(collector: RestCollector, reader: CommitReader, modules: Sequence[TrackedModule]) -> None:
    for start in range(0, len(modules), BATCH_SIZE):
        await collector.read(reader, modules[start : start + BATCH_SIZE])


def _union(lists: Sequence[tuple[Need, ...]]) -> tuple[Need, ...]:
    return lists[0] if len(lists) == 1 else tuple(dict.fromkeys(chain(*lists)))
