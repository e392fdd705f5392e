"""Reads a local clone, which is never changed, and makes working copies that borrow its objects."""

from __future__ import annotations

import posixpath
import re
import shlex
import time
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Final

from p2pmods.builds.projects.git.refs import Ref, worth_keeping
from simulations.bench.children import BenchFailed
from simulations.bench.git_project import git

BRANCH_AGE: Final = 21 * 86400  # Seconds by which the developer's branch is behind main.
_RECENT_AGE: Final = 30 * 86400  # seconds
_RELEASE: Final = re.compile(r"v\d+\.\d+\.\d+")
_IGNORED_PATH: Final = re.compile(r"(^|/)(vendor|testdata|[._][^/]*)/")
ORIGIN: Final = "refs/remotes/origin"


@dataclass(frozen=True, slots=True)
class Clone:
    """A clone and the commits that the commands use. Those that it lacks are "".

    `main` is on the default branch, and the developer works on the older `working`. In a company's repository,
    `private_upgrade` follows `main` as the last commit of that branch, and GOPRIVATE names `owner`.
    """

    path: Path
    main: str
    working: str
    release: str
    bisection: str
    private_upgrade: str = ""
    owner: str = ""

    @classmethod
    def at(cls, path: Path) -> Clone:
        """Read the clone in `path`. Raises BenchFailed if it is not a clone of a Go project."""
        main = git(path, "rev-parse", "--quiet", "--verify", f"{ORIGIN}/HEAD", check=False)
        if not main:
            raise BenchFailed(f"{path} is not a Git clone with an origin/HEAD")
        branched_at = int(git(path, "log", "-1", "--format=%ct", main)) - BRANCH_AGE
        working = git(path, "rev-list", "-1", "--first-parent", f"--before={branched_at}", main)
        clone = cls(path.resolve(), main, working or main, _highest_release(path), _bisection(path, main))
        if not clone.modules(clone.working):
            raise BenchFailed(f"{path} has no go.mod at {clone.working}")
        return clone

    @property
    def name(self) -> str:
        return self.path.name

    @property
    def used_commits(self) -> list[str]:
        """The original commits at which commands run."""
        return [commit for commit in (self.working, self.main, self.release, self.bisection) if commit]

    def last_change(self) -> int:
        """Return the time of the newest fetched branch or tag."""
        times = git(self.path, "for-each-ref", "--format=%(creatordate:unix)", ORIGIN, "refs/tags")
        return max(map(int, times.split()))

    def tree(self, commit: str) -> str:
        return git(self.path, "rev-parse", f"{commit}^{{tree}}")

    def recent_branches(self) -> list[str]:
        """Return the fetched branches that changed in the last 30 days, newest first."""
        lines = git(
            self.path, "for-each-ref", "--sort=-creatordate", "--format=%(refname) %(creatordate:unix)", ORIGIN
        )
        return [name for name, at in map(str.split, lines.splitlines()) if int(at) > time.time() - _RECENT_AGE]

    def newest_tags(self) -> list[str]:
        """Return a tag for each tagged commit, newest first."""
        lines = git(self.path, "tag", "--sort=-creatordate", "--format=%(refname) %(objectname) %(*objectname)")
        return list({commit: name for name, *_, commit in map(str.split, lines.splitlines())}.values())

    def kept_commits(self, *, now: float) -> list[str]:
        """Return the commits whose modules a node may download at the time `now`."""
        fields = "--format=%(refname) %(objectname) 0%(creatordate:unix) %(authoremail)"
        refs = []
        for line in git(self.path, "for-each-ref", "--sort=-version:refname", fields).splitlines():
            name, target, created, *author = line.split()
            refs.append(Ref(name, target, int(created), "".join(author)))
        kept = (f"{ref.target}^{{commit}}" for ref in worth_keeping(refs, now=now))
        return git(self.path, "rev-parse", self.working, *kept).split()

    def names(self, commit: str) -> list[str]:
        """Return the names of all files."""
        return git(self.path, "ls-tree", "-r", "--name-only", commit).splitlines()

    def read(self, commit: str, name: str) -> str:
        """Return the text of a file without its final newline, or "" if there is no such file."""
        return git(self.path, "cat-file", "blob", f"{commit}:{posixpath.normpath(name)}", check=False)

    def modules(self, commit: str) -> list[str]:
        """Return the directories of the modules. The first is the main module, which is nearest to the top."""
        directories = [PurePosixPath(file).parent for file in self.files(commit, "^module", "go.mod", "*/go.mod")]
        return [str(directory) for directory in sorted(directories, key=lambda directory: len(directory.parts))]

    def files(self, commit: str, pattern: str, *pathspecs: str) -> list[str]:
        """Return the files that have a matching line, except in the directories that `go` ignores."""
        found = git(self.path, "grep", "-lE", pattern, commit, "--", *pathspecs, check=False)
        names = (line.partition(":")[2] for line in found.splitlines())
        return [name for name in names if not _IGNORED_PATH.search(name)]

    def lines(self, commit: str, pattern: str, *pathspecs: str) -> list[str]:
        """Return the matching lines of these files."""
        return git(self.path, "grep", "-hIE", pattern, commit, "--", *pathspecs, check=False).splitlines()

    def create_copy(self, parent: Path) -> Path:
        """Create a repository in `parent` that is at `working`, and has the same remote URL as this one."""
        branch = git(self.path, "symbolic-ref", f"{ORIGIN}/HEAD").removeprefix(f"{ORIGIN}/")
        objects = git(self.path, "rev-parse", "--path-format=absolute", "--git-path", "objects")
        copy = parent / self.name
        git(parent, "init", "-b", branch, str(copy))
        (copy / ".git/objects/info/alternates").write_text(f"{objects}\n")
        git(copy, "remote", "add", "origin", git(self.path, "config", "remote.origin.url"))
        git(copy, "config", f"branch.{branch}.remote", "origin")
        git(copy, "config", f"branch.{branch}.merge", f"refs/heads/{branch}")
        git(copy, "update-ref", f"{ORIGIN}/{branch}", self.working)
        git(copy, "update-ref", "HEAD", self.working)
        return copy

    def fetch_line(self) -> str:
        """Return a shell command that brings a copy all branches and tags, without contacting its remote."""
        return shlex.join(["git", "fetch", "--quiet", "--tags", str(self.path), f"+{ORIGIN}/*:{ORIGIN}/*"])


def _highest_release(path: Path) -> str:
    """Return the commit of the highest release on any branch."""
    tags = git(path, "tag", "--sort=-version:refname").split()
    release = next(filter(_RELEASE.fullmatch, tags), "")
    return release and git(path, "rev-parse", f"refs/tags/{release}^{{commit}}")


def _bisection(path: Path, main: str) -> str:
    """Return the commit halfway between main and the last version that was tagged on it."""
    tag = git(path, "describe", "--tags", "--abbrev=0", "--match=v[0-9]*", main, check=False)
    commits = git(path, "rev-list", "--first-parent", f"{tag}..{main}").split() if tag else []
    return commits[len(commits) // 2] if len(commits) > 1 else ""


def checkout_line(commit: str) -> str:
    """Return a shell command that puts a copy at `commit`, and undoes what earlier commands wrote there.

    Git reports an error if the clone lacks any file, such as a large image, so only the resulting HEAD is checked.
    """
    is_there = f'test "$(git rev-parse HEAD)" = {commit}'
    return f"{is_there} || git checkout -qf {commit}; git checkout -qf; git clean -qfdx; {is_there}"
