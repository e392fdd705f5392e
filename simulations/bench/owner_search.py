"""The CPU time of the search for mentioned owners, in a generated repository of 50,000 files with 30 branches."""

from __future__ import annotations

import os
import random
import time
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.builds.projects.git.commits import CommitReader
from p2pmods.builds.projects.git.repository import Repository
from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.builds.projects.mentions.commit_search import CommitSearch
from p2pmods.builds.projects.mentions.tree_search import FOR_COMMAND, FOR_POLL, FULL, search_trees
from simulations.bench.children import BenchFailed
from simulations.bench.git_project import git
from simulations.bench.table import Row

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from pathlib import Path

    from p2pmods.builds.projects.mentions.owners import Mentions

FILES: Final = 50_000
FILES_PER_DIRECTORY: Final = 10
LINES: Final = (10, 30, 60, 100, 300)  # in one file, which makes 4 kB on average
BRANCHES: Final = 30
CHANGED_FILES: Final = 50  # in each commit of a branch
SETTLE_DURATION: Final = 2.5  # Seconds. The search does not trust the times of newer files.


def owner_search_rows(directory: Path) -> list[Row]:
    """Measure the searches in this process. Each figure includes the time of `git`."""
    chance = random.Random(0)
    directory.mkdir()
    git(directory, "init", "-b", "main")
    _import(directory, [_commit(chance, "main", range(FILES), "acme")])
    git(directory, "checkout", "-f", "main")
    time.sleep(SETTLE_DURATION)
    reader = CommitReader(Repository.at(directory), os.environ, ProjectLimits().read_timeout)
    search = CommitSearch()

    def fetch(branches: int, owner: str) -> None:
        changes = (chance.sample(range(FILES), CHANGED_FILES) for _ in range(branches))
        _import(directory, [_commit(chance, f"topic{n}", files, owner) for n, files in enumerate(changes)])

    def search_commits() -> Iterable[Mentions]:
        commits = [ref.target for ref in trio.run(reader.refs)]
        return trio.run(search.search, reader, commits).values()

    def search_tree() -> Iterable[Mentions]:
        return [search_trees([directory], FULL)]

    fetch(BRANCHES, "beta")
    rows = [
        _row("before a `go` command", "acme", lambda: [search_trees([directory], FOR_COMMAND)]),
        _row("after a change to go.sum", "acme", lambda: [search_trees([directory], FOR_POLL)]),
        _row("first time, working tree", "acme", search_tree),
        _row("first time, commits", "beta", search_commits),
    ]
    fetch(1, "gamma")
    rows.append(_row("after a fetch, working tree", "acme", search_tree))
    rows.append(_row("after a fetch, one new commit", "gamma", search_commits))
    fetch(BRANCHES, "delta")
    return [*rows, _row(f"after a fetch, {BRANCHES} new commits", "delta", search_commits)]


def _row(case: str, owner: str, search: Callable[[], Iterable[Mentions]]) -> Row:
    before = _cpu_time()
    results = list(search())
    duration = _cpu_time() - before
    if not any(item.patterns_for([f"github.com/{owner}/lib"]) for item in results):
        raise BenchFailed(f"the search has missed github.com/{owner}")
    notes = () if all(item.is_complete for item in results) else ("partial",)
    return Row(f"search {case}: CPU time", "s", (duration,), notes=notes)


def _cpu_time() -> float:
    times = os.times()
    return time.process_time() + times.children_user + times.children_system


def _commit(chance: random.Random, branch: str, files: Iterable[int], owner: str) -> str:
    """Return the commands for `git fast-import` that write `files`, and a Makefile that calls `owner` private."""
    texts = {"Makefile": f"export GOPRIVATE = github.com/{owner}\n"}
    for number in files:
        package = number // FILES_PER_DIRECTORY
        lines = (f"\tvalue = compute(value, {chance.getrandbits(46)})\n" for _ in range(chance.choice(LINES)))
        texts[f"s{package // 50}/p{package}/f{number}.go"] = "".join(lines)
    parent = "" if branch == "main" else "from refs/heads/main^0\n"
    head = f"commit refs/heads/{branch}\ncommitter bench <bench@example.com> {int(time.time())} +0000\ndata 0\n"
    changes = (f"M 100644 inline {name}\ndata {len(text)}\n{text}\n" for name, text in texts.items())
    return head + parent + "".join(changes)


def _import(directory: Path, commits: Iterable[str]) -> None:
    git(directory, "fast-import", "--quiet", "--force", stdin="".join(commits))
