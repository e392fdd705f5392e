"""Reads a project's go.mod and go.sum files from the commits that `git fetch` has brought.

Anyone who can push to the remote wrote those files, so they are untrusted. Only plumbing commands are used, which run
no hook and no filter and write nothing. All transports are disabled, so that a partial clone cannot fetch a missing
object.
"""

from __future__ import annotations

import io
import os
import posixpath
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.concurrency.subprocesses import LimitExceeded, run_bounded
from p2pmods.errors import UserError, describe_error, printable
from p2pmods.gocmd.project import read_bounded, uses_of
from p2pmods.gomod.h1 import MAX_GO_SUM

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence
    from pathlib import Path

MAX_OUTPUT: Final = 2 * MAX_GO_SUM  # bytes of all files that are read from one commit
_MAX_POINTER_SIZE: Final = 4096  # bytes in a file that names a Git directory
_DEFAULT_BRANCHES: Final = ("HEAD", "main", "master")  # A remote that was not cloned has no HEAD.
_SAFE_ENVIRON: Final = {
    "GIT_ALLOW_PROTOCOL": "none",  # This overrides the repository's own settings.
    "GIT_NO_LAZY_FETCH": "1",
    "GIT_OPTIONAL_LOCKS": "0",
    "GIT_TERMINAL_PROMPT": "0",
}


@dataclass(frozen=True, slots=True)
class Repository:
    """A Git working tree. `git_dir` belongs to this tree, and `common_dir` to all trees of the repository."""

    top: Path
    git_dir: Path
    common_dir: Path

    @classmethod
    def containing(cls, directory: Path) -> Repository | None:
        """Return the working tree that contains `directory`, a real path, or None. Blocks."""
        for top in (directory, *directory.parents):
            if os.path.lexists(git_dir := top / ".git"):
                if pointer := _read_pointer(git_dir):  # a linked worktree or a submodule
                    git_dir = top / pointer.removeprefix("gitdir: ")
                return cls(top, git_dir, git_dir / _read_pointer(git_dir / "commondir"))
        return None

    def rebase_markers(self) -> list[Path]:
        """Return the directories that show a rebase in progress, if there is one. Blocks."""
        return list(filter(os.path.exists, [self.git_dir / "rebase-merge", self.git_dir / "rebase-apply"]))

    def watched_files(self, refs: Iterable[str]) -> list[Path]:
        """Return the files of which one changes when the current branch, its upstream or one of `refs` does."""
        shared = ("config", "packed-refs", "reftable/tables.list", *refs)
        own = ("HEAD", "reftable/tables.list")
        return list({*(self.common_dir / name for name in shared), *(self.git_dir / name for name in own)})


def _read_pointer(file: Path) -> str:
    with suppress(UserError):
        return os.fsdecode(read_bounded(file, _MAX_POINTER_SIZE)).strip().replace("\0", "")
    return ""


@dataclass(frozen=True, slots=True)
class CommitReader:
    """Runs `git` in a repository. All methods raise UserError."""

    repository: Repository
    environ: Mapping[str, str]
    timeout: float

    async def fetched_commits(self) -> tuple[list[str], list[str]]:
        """Return the fetched tips of the current branch and the default branch, and the refs that determine them."""
        own, remote = await self._upstream()
        defaults = [f"refs/remotes/{remote}/{name}" for name in _DEFAULT_BRANCHES]
        rows = await self._refs("%(refname) %(objectname) %(symref)", *own, *defaults)
        tips = {row[0]: row[1] for row in rows}
        followed = [*own, *[name for name in defaults if name in tips][:1]]
        targets = [row[2] for row in rows if row[2]]
        return list(dict.fromkeys(tips[name] for name in followed if name in tips)), [*own, *defaults, *targets]

    async def _upstream(self) -> tuple[list[str], str]:
        """Return the remote-tracking ref of the current branch, if it can have one, and the name of its remote."""
        try:
            branch = os.fsdecode(await self._git("symbolic-ref", "--quiet", "HEAD")).strip()
        except UserError:  # HEAD is detached. If the repository is broken, the next command fails too.
            return [], "origin"
        for name, upstream, remote in await self._refs("%(refname) %(upstream) %(upstream:remotename)", branch):
            if name == branch and upstream.startswith("refs/remotes/"):
                return [upstream], remote
        return [f"refs/remotes/origin/{branch.removeprefix('refs/heads/')}"], "origin"

    async def _refs(self, fields: str, *names: str) -> list[list[str]]:
        """Return three `fields` of each ref. The name of a ref cannot contain a space."""
        output = os.fsdecode(await self._git("for-each-ref", f"--format={fields}", "--", *names))
        return [row for line in output.split("\n") if len(row := line.split(" ")) == 3]

    async def go_files(self, commit: str, modules: Sequence[str], root: str | None) -> dict[str, bytes]:
        """Return the go.mod, go.work and go.sum files of a project in `commit`, by their paths in the repository.

        `modules` are the directories of its modules in the working tree. `root` is the project's own directory, if it
        is in this repository; a go.work that the commit has there replaces `modules`.
        """
        found = {} if root is None else await self._read(commit, [root], ("go.work", "go.work.sum"))
        if root is not None and (work := found.get(_join(root, "go.work"))) is not None:
            modules = [_join(root, use) for use in uses_of(work, "go.work")]
        return found | await self._read(commit, modules, ("go.mod", "go.sum"))

    async def _read(self, commit: str, directories: Iterable[str], names: Sequence[str]) -> dict[str, bytes]:
        paths = [_join(directory, name) for directory in dict.fromkeys(directories) for name in names]
        paths = [path for path in paths if path.isprintable() and not path.startswith(("/", "../"))]
        request = b"".join(os.fsencode(f"{commit}:{path}\n") for path in paths)
        output, found = io.BytesIO(await self._git("cat-file", "--batch", stdin=request)), dict[str, bytes]()
        for path in paths:
            _, kind, size = [b"", b"", *output.readline().split()][-3:]
            if size.isdigit():  # Otherwise the line ends in "missing".
                content = output.read(int(size) + 1)[:-1]
                found |= {path: content} if kind == b"blob" else {}
        return found

    async def _git(self, *arguments: str, stdin: bytes = b"") -> bytes:
        environ = {name: value for name, value in self.environ.items() if not name.upper().startswith("GIT_")}
        try:
            done = await run_bounded(
                ["git", "-c", "core.fsmonitor=false", "-C", self.repository.top, *arguments],
                cwd=None,
                env=environ | _SAFE_ENVIRON,
                timeout=self.timeout,
                max_output=MAX_OUTPUT,
                stdin=stdin,
                low_priority=True,
            )
        except (OSError, LimitExceeded) as error:
            raise UserError(f"cannot run `git {arguments[0]}`: {describe_error(error)}") from error
        if done.status != 0:
            reason = printable(done.stderr.decode(errors="replace").strip().partition("\n")[0])
            raise UserError(f"`git {arguments[0]}` failed: {reason}")
        return done.stdout


def _join(directory: str, name: str) -> str:
    return posixpath.normpath(posixpath.join(directory, name))
