"""The last phase of `p2pmods get DIR`: cover the modules in and below DIR, in the working tree and on other branches.

The refs and the limits are those of replication. Each module is prefetched by itself, so that a broken exercise or an
abandoned branch is only reported, and does not fail the command.

The user's shell may lack a pattern that another branch sets. So a module there is skipped if it needs a path that the
working tree does not, and that the branch or the working tree may call private.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache, cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.errors import UserError, describe_error, printable
from p2pmods.base.system.paths import true_path
from p2pmods.builds.projects.git.commits import CommitReader
from p2pmods.builds.projects.git.location import locate
from p2pmods.builds.projects.git.refs import MAX_BRANCH_AGE, MAX_BRANCHES, MAX_TAGS, next_to_merge, worth_keeping
from p2pmods.builds.projects.git.repository import Repository
from p2pmods.builds.projects.git.source_trees import CommitCopy, find_modules
from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.builds.projects.mentions.commit_search import CommitSearch
from p2pmods.builds.projects.mentions.owners import Mentions
from p2pmods.builds.projects.mentions.tree_search import FULL, search_trees, tops_of
from p2pmods.builds.projects.repository_needs import MAX_MODULES
from p2pmods.builds.projects.requirements.committed_needs import MAX_REST
from p2pmods.builds.projects.requirements.required_files import no_project_error
from p2pmods.cli.modules.get_plan import plan_module, workspace_of
from p2pmods.cli.tempdirs import scratch_directory
from p2pmods.cli.terminal.output import echo, echo_err, first_few, plural, size
from p2pmods.config.settings.load import load_private
from p2pmods.config.values.team_patterns import is_on_public_host
from p2pmods.go.gocmd.project import find_go_files, read_bounded
from p2pmods.go.gomod.modfile import MAX_GO_MOD

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.builds.projects.git.refs import Ref
    from p2pmods.builds.projects.git.source_trees import FoundModules
    from p2pmods.cli.modules.get_plan import GetPlan
    from p2pmods.cli.modules.get_with_go import Prefetcher
    from p2pmods.go.gomod.h1 import GoSum

LIMITS: Final = ProjectLimits()
MAX_NAMED: Final = 10  # Names in one line, and lines about what was not covered. --json lists everything.


@dataclass(slots=True)
class Coverage:
    """The `directories` of the modules and the `refs` that were covered, and the reason for each one that was not.

    `current_sums` are the go.sum files of the working tree, and `incoming_sums` those that only the fetched upstream
    of the current branch has.
    """

    directories: list[str] = field(default_factory=list)
    refs: list[str] = field(default_factory=list)
    omitted: dict[str, str] = field(default_factory=dict)
    current_sums: list[GoSum] = field(default_factory=list)
    incoming_sums: list[GoSum] = field(default_factory=list)

    def print_covered(self) -> None:
        if self.directories and (len(self.directories) > 1 or self.refs or self.omitted):
            count = plural(len(self.directories), "module directory", "module directories")
            echo(f"Covered {count}: {_listed(self.directories)}")
        if self.refs:
            count = plural(len(self.refs), "other branch or tag", "other branches and tags")
            echo(f"Covered {count}: {_listed(self.refs)}")

    def print_omitted(self) -> None:
        by_reason: dict[str, list[str]] = {}
        for name, reason in self.omitted.items():
            by_reason.setdefault(reason, []).append(name)
        groups = list(by_reason.items())
        for reason, names in groups[:MAX_NAMED]:
            echo_err(f"Not covered: {_listed(names)} ({printable(reason, 300)})")
        if others := [name for _, names in groups[MAX_NAMED:] for name in names]:
            echo_err(f"Not covered: {_listed(others)}")
        if groups:
            echo_err("hint: if you need one of these, run this command in its directory, with its branch checked out")


def _listed(names: Sequence[str]) -> str:
    return first_few([printable(name) for name in names], MAX_NAMED)


class RepositoryGet:
    """Prefetches for the directory `target`, and adds the result to `coverage`."""

    def __init__(self, target: Path, prefetcher: Prefetcher, coverage: Coverage) -> None:
        self._target = target
        self._directory = true_path(target)
        self._prefetcher = prefetcher
        self._coverage = coverage
        self._problems: dict[int, str] = {}  # for each distinct state of a module; "" if it is covered
        self._sums = coverage.current_sums  # the list for the go.sum files that are being covered
        self._commit_search = CommitSearch()
        self._search_commit: Callable[[], Mentions] | None = None  # for the commit that is being covered
        self._working_paths: set[str] = set()  # those that the working tree needs
        self._files_before, self._bytes_before = prefetcher.downloaded()

    def run(self, *, has_branches: bool) -> dict[str, str]:
        """Cover the working tree and, with `has_branches`, the refs. Return what makes the command fail."""
        repository = Repository.containing(self._directory) if locate(self._directory).repository else None
        reader = repository and CommitReader(repository, os.environ, LIMITS.read_timeout)
        ignored = set[Path]()
        with suppress(UserError):
            ignored = trio.run(reader.ignored, self._directory) if reader else ignored
        problems = self._cover(self._directory, find_modules(self._directory, ignored))
        for name, problem in problems.items():
            if problem:
                self._coverage.omitted[name] = problem
            else:
                self._coverage.omitted.pop(name, None)  # It may be outside an earlier target.
                self._coverage.directories.append(name)
        failed = self._prefetcher.interrupted()
        if reader and has_branches:
            try:
                self._cover_refs(reader, problems)
            except UserError as error:
                self._coverage.omitted["other branches and tags"] = str(error)
            self._prefetcher.interrupted()  # Other branches never fail the command.
        if all(self._problems.values()) and find_go_files(self._target, os.environ) is None:
            if not self._coverage.omitted:
                raise no_project_error(self._target)
            failed[str(self._target)] = "no module in this directory could be covered"
        return failed

    def _cover_refs(self, reader: CommitReader, in_working_tree: dict[str, str]) -> None:
        refs = trio.run(reader.refs)
        current = next((ref for ref in refs if ref.is_current), None)
        # A course is often taught long after it was written, so age counts from its own last commit.
        chosen = worth_keeping(refs, now=min(time.time(), current.at) if current else time.time())
        incoming = [ref.target for ref in next_to_merge(refs)[:1]]
        below = self._directory.relative_to(reader.repository.top)
        with scratch_directory("commit") as scratch:
            copy = CommitCopy(reader, true_path(scratch))
            for ref in chosen:
                self._sums = self._coverage.incoming_sums if ref.target in incoming else []
                self._search_commit = cache(partial(self._search, reader, ref.target))
                problems = self._cover_commit(copy, ref, copy.top / below)
                new = {name: text for name, text in problems.items() if text and text != in_working_tree.get(name)}
                self._coverage.omitted |= {f"{name} on {ref.short_name}": text for name, text in new.items()}
                if not all(problems.values()) and not new and not ref.is_current:
                    self._coverage.refs.append(ref.short_name)
        targets = {ref.target for ref in chosen}
        self._coverage.omitted |= {ref.short_name: _why_skipped(ref) for ref in refs if ref.target not in targets}
        for module in trio.run(reader.tracked_modules, current.target) if current and below.parts else ():
            if not Path(module.directory).is_relative_to(below) and not below.is_relative_to(module.directory):
                name = self._name(reader.repository.top / module.directory, self._directory)
                if name not in self._coverage.directories:
                    self._coverage.omitted.setdefault(name, "elsewhere in the repository")

    def _cover_commit(self, copy: CommitCopy, ref: Ref, directory: Path) -> dict[str, str]:
        try:
            trio.run(copy.switch, ref.target, directory)
        except UserError as error:
            return {self._name(directory, directory): str(error)}
        return self._cover(directory, find_modules(directory)) if directory.is_dir() else {}

    def _cover(self, top: Path, found: FoundModules) -> dict[str, str]:
        """Prefetch for the modules that were found in `top`. Return the problem of each, or "" if it is covered."""
        problems = {}
        for file, imports in found.imports.items():
            name = self._name(file.parent if file.name == "go.mod" else file, top)
            try:
                problem = self._cover_module(name, file, imports)
            except (UserError, OSError, ValueError) as error:  # A go.work can name any path.
                problem = str(error) if isinstance(error, UserError) else describe_error(error)
            problems[name] = problem.partition("\n")[0].replace(f"{top}{os.sep}", "")
        return problems | {self._name(path, top): reason for path, reason in found.skipped.items()}

    def _cover_module(self, name: str, file: Path, imports: set[bytes]) -> str:
        work = workspace_of(file.parent)
        inputs = filter(Path.is_file, [file, file.with_suffix(".sum"), *([work] if work else [])])
        state = hash((name, frozenset(imports), *(tuple(read_bounded(path, MAX_GO_MOD).split()) for path in inputs)))
        if state not in self._problems:
            self._check_limits()
            plan = plan_module(file, work)
            self._check_paths(plan)
            self._sums.extend(plan.sums.values())
            self._problems[state] = self._prefetcher.cover(plan, work)
        return self._problems[state]

    def _check_paths(self, plan: GetPlan) -> None:
        """Remember the paths of the working tree, and raise UserError if a commit adds one that may be private."""
        modules = {key.module.path: key.module for key in plan.files}
        paths = set(modules)
        if self._search_commit is None:
            self._working_paths |= paths
            return
        private = load_private({}, os.environ)
        doubts = {}
        for path in sorted(paths - self._working_paths):
            if is_on_public_host(path) or any(lists.hides(path) for lists in private):
                continue
            mentions = self._search_commit()
            if mentions.patterns_for([path]):
                doubts[path] = "a file suggests that GOPRIVATE covers it or its owner"
            elif not mentions.is_complete:
                doubts[path] = "some files could not be searched for GOPRIVATE"
        public = self._prefetcher.known_public(modules[path] for path in doubts) if doubts else set()
        for path, doubt in doubts.items():
            if path not in public:
                raise UserError(f"{path} is possibly private: {doubt}")

    def _search(self, reader: CommitReader, commit: str) -> Mentions:
        in_commit = trio.run(self._commit_search.search, reader, [commit])[commit]
        return Mentions.union([self._in_working_tree, in_commit])

    @cached_property
    def _in_working_tree(self) -> Mentions:
        return search_trees(tops_of([self._directory]), FULL)

    def _check_limits(self) -> None:
        if len(self._problems) >= MAX_MODULES:
            raise UserError(f"over the limit of {MAX_MODULES:,} modules")
        files, length = self._prefetcher.downloaded()
        if files - self._files_before >= MAX_REST or length - self._bytes_before >= LIMITS.max_daily_repository_bytes:
            raise UserError(
                f"one run downloads up to {size(LIMITS.max_daily_repository_bytes)} or {MAX_REST:,} files"
            )

    def _name(self, path: Path, top: Path) -> str:
        return Path(os.path.normpath(self._target / os.path.relpath(path, top))).as_posix()


def _why_skipped(ref: Ref) -> str:
    if ref.name.startswith("refs/tags/"):
        return f"not among the {MAX_TAGS} newest tags"
    return f"not among the {MAX_BRANCHES} newest branches, or over {MAX_BRANCH_AGE // 86400} days older than this one"
