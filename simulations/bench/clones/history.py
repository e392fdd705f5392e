"""Reads a local clone, which is never changed, and makes working copies that borrow its objects."""

from __future__ import annotations

import re
import time
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Final

from p2pmods.builds.projects.refs import Ref, worth_keeping
from simulations.bench.children import BenchFailed
from simulations.bench.git_project import git

BRANCH_AGE: Final = 21 * 86400  # Seconds by which the developer's branch is behind main.
_RELEASE: Final = re.compile(r"v\d+\.\d+\.\d+")
_IGNORED_PATH: Final = re.compile(r"(^|/)(vendor|testdata|[._][^/]*)/")
_ORIGIN: Final = "refs/remotes/origin"


@dataclass(frozen=True, slots=True)
class Clone:
    """A clone, with the commit of its default branch and the older one that the developer works on."""

    path: Path
    main: str
    working: str

    @classmethod
    def at(cls, path: Path) -> Clone:
        """Read the clone in `path`. Raises BenchFailed if it is not a clone of a Go project."""
        main = git(path, "rev-parse", "--quiet", "--verify", f"{_ORIGIN}/HEAD", check=False)
        if not main:
            raise BenchFailed(f"{path} is not a Git clone with an origin/HEAD")
        branched_at = int(git(path, "log", "-1", "--format=%ct", main)) - BRANCH_AGE
        working = git(path, "rev-list", "-1", "--first-parent", f"--before={branched_at}", main)
        clone = cls(path.resolve(), main, working or main)
        if not clone.modules(clone.working):
            raise BenchFailed(f"{path} has no go.mod at {clone.working}")
        return clone

    @property
    def name(self) -> str:
        return self.path.name

    def newest_release(self) -> str | None:
        """Return the commit of the highest release on any branch."""
        tags = git(self.path, "tag", "--sort=-version:refname").split()
        release = next(filter(_RELEASE.fullmatch, tags), None)
        return release and git(self.path, "rev-parse", f"refs/tags/{release}^{{commit}}")

    def bisection(self) -> str | None:
        """Return the commit halfway between main and the last version that was tagged on it."""
        tag = git(self.path, "describe", "--tags", "--abbrev=0", "--match=v[0-9]*", self.main, check=False)
        commits = git(self.path, "rev-list", "--first-parent", f"{tag}..{self.main}").split() if tag else []
        return commits[len(commits) // 2] if len(commits) > 1 else None

    def kept_commits(self) -> list[str]:
        """Return the commits and tags whose modules a node may download."""
        fields = "--format=%(refname) %(objectname) 0%(creatordate:unix) %(authoremail)"
        refs = []
        for line in git(self.path, "for-each-ref", "--sort=-version:refname", fields).splitlines():
            name, target, created, *author = line.split()
            refs.append(Ref(name, target, int(created), "".join(author)))
        return [self.working, *(ref.target for ref in worth_keeping(refs, now=time.time()))]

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

    def create_copy(self, parent: Path) -> None:
        """Create a repository in `parent` that is at `working`. A fetch brings it all other branches and the tags."""
        branch = git(self.path, "symbolic-ref", f"{_ORIGIN}/HEAD").removeprefix(f"{_ORIGIN}/")
        objects = git(self.path, "rev-parse", "--path-format=absolute", "--git-path", "objects")
        copy = parent / self.name
        git(parent, "init", "-b", branch, str(copy))
        (copy / ".git/objects/info/alternates").write_text(f"{objects}\n")
        git(copy, "config", "remote.origin.url", str(self.path))
        git(copy, "config", "remote.origin.fetch", f"+{_ORIGIN}/*:{_ORIGIN}/*")
        git(copy, "update-ref", f"{_ORIGIN}/{branch}", self.working)
        git(copy, "update-ref", "HEAD", self.working)


def checkout_line(commit: str) -> str:
    """Return a shell command that puts a copy at `commit`, and undoes what earlier commands wrote there.

    Git reports an error if the clone lacks any file, such as a large image, so only the resulting HEAD is checked.
    """
    is_there = f'test "$(git rev-parse HEAD)" = {commit}'
    return f"{is_there} || git checkout -qf {commit}; git checkout -qf; git clean -qfdx; {is_there}"
