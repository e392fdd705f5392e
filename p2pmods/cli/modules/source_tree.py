"""The source tree of a module that is to be published: the last commit of a git repository, or a directory."""

from __future__ import annotations

import io
import os
import subprocess
import tarfile
import tempfile
import time
from contextlib import contextmanager
from typing import IO, TYPE_CHECKING, Final, Protocol

from p2pmods.cli.tempdirs import scratch_directory
from p2pmods.cli.terminal.output import plural
from p2pmods.errors import UserError, printable
from p2pmods.gomod.paths import split_path_version
from p2pmods.gomod.semver import pseudo_version_base
from p2pmods.gomod.zipfiles import SourceFile
from p2pmods.system.files import reading
from p2pmods.system.programs import invocation

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

GIT_DEADLINE: Final = 120.0  # seconds; `git status` of a huge tree on a cold disk takes many
_RFC3339: Final = "%Y-%m-%dT%H:%M:%SZ"
_GO_MOD: Final = b"go.mod"
_LICENSE: Final = b"LICENSE"
_OTHER_SYSTEMS: Final = (".hg", ".svn", ".bzr", ".fslckout")
_SKIPPED: Final = frozenset({".bzr", ".git", ".hg", ".svn"})
# A hook of git sets these for its own repository, which need not be that of the module.
_OF_A_HOOK: Final = frozenset({"GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_PREFIX", "GIT_OBJECT_DIRECTORY"})

Content = tuple[bytes, int, IO[bytes]]  # name, size, the bytes


class ModuleTree(Protocol):
    """`files` are all files of the tree, `time` is that of the commit, or now, as in an `.info`."""

    files: list[SourceFile]
    time: str

    def read_go_mod(self) -> bytes:
        """As it will be served beside the zip. Raises UserError."""

    def contents(self) -> Iterator[Content]:
        """Every regular file; the next one ends the reading of the last. Raises UserError and OSError."""

    def check_pseudo_version(self, path: str, version: str) -> None:
        """Raises UserError unless go would take this pseudo-version for the tree."""


def open_tree(directory: Path) -> ModuleTree:
    """Raises UserError where the tree is not fit to be published."""
    if not directory.is_dir():
        raise UserError(f"{directory}: no such directory")
    directory = directory.resolve()
    for above in (directory, *directory.parents):
        if (above / ".git").exists():
            return GitTree(directory)
        other = next((name for name in _OTHER_SYSTEMS if (above / name).exists()), None)
        if other is not None:
            raise UserError(
                f"cannot publish from {above}: found {other}, but only Git repositories are supported"
                "\nhint: export the commit to a directory outside the repository and publish that"
            )
    return DirectoryTree(directory)


class DirectoryTree:
    """A directory in no repository, as x/mod/zip.CreateFromDir reads it."""

    def __init__(self, directory: Path) -> None:
        self.time = time.strftime(_RFC3339, time.gmtime())
        self._directory = directory
        self.files = list(self._walk())

    def _walk(self) -> Iterator[SourceFile]:
        left = [(self._directory, b"")]
        while left:
            directory, above = left.pop()
            with os.scandir(directory) as found:
                entries = list(found)
            if above and any(entry.name == "go.mod" and not entry.is_dir(follow_symlinks=False) for entry in entries):
                continue  # another module
            for entry in entries:
                name = above + os.fsencode(entry.name)
                if entry.is_dir(follow_symlinks=False):
                    left += [(directory / entry.name, name + b"/")] if entry.name not in _SKIPPED else []
                elif entry.is_file(follow_symlinks=False):
                    yield SourceFile(name, entry.stat().st_size)

    def read_go_mod(self) -> bytes:
        return (self._directory / "go.mod").read_bytes()

    def contents(self) -> Iterator[Content]:
        for file in self.files:
            with reading(self._directory / os.fsdecode(file.name)) as opened:
                yield file.name, file.size, opened

    def check_pseudo_version(self, path: str, version: str) -> None:
        raise UserError(
            f"cannot publish the pseudo-version {version}: {self._directory} is not in a Git repository"
            "\nhint: use a release version, such as v1.2.3"
        )


class GitTree:
    """The module as cmd/go takes it from version control: only what is committed (modfetch.codeRepo.Zip)."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._commit, seconds = self._git("log", "-1", "--no-show-signature", "--format=%H %ct").decode().split()
        self._at = time.gmtime(int(seconds))
        self.time = time.strftime(_RFC3339, self._at)
        self._check_clean()
        self._prefix = self._git("rev-parse", "--show-prefix").removesuffix(b"\n")
        self.files = self._list(f"{self._commit}:{os.fsdecode(self._prefix.rstrip(b'/'))}")
        self._license = [] if not self._prefix or any(file.name == _LICENSE for file in self.files) else self._above()
        self.files += self._license

    def _check_clean(self) -> None:
        changed = self._git("status", "--porcelain", "-z", "--no-renames", "--ignore-submodules=all", "--", ".")
        names = [line[3:] for line in changed.split(b"\0") if line]
        if names:
            more = f" and {plural(len(names) - 1, 'more file')}" if len(names) > 1 else ""
            raise UserError(
                f"cannot publish: uncommitted changes in {printable(names[0])}{more}"
                "\nhint: commit them or run `git stash -u`, because only the last commit is published"
            )

    def _list(self, tree: str, *names: str) -> list[SourceFile]:
        files = []
        for line in self._git("ls-tree", "-r", "-z", "-l", "--full-tree", tree, *names).split(b"\0"):
            about, _, name = line.partition(b"\t")
            if name:
                mode, kind, _, size = about.split()
                if kind == b"blob":  # else another repository
                    files.append(SourceFile(name, int(size), is_regular=mode != b"120000"))
        return files

    def _above(self) -> list[SourceFile]:
        """The repository's LICENSE, for a module without one. Of a link go takes the text of the link."""
        found = self._list(self._commit, os.fsdecode(_LICENSE))
        return [SourceFile(file.name, file.size) for file in found if file.name == _LICENSE]

    def read_go_mod(self) -> bytes:
        return self._blob(self._prefix + _GO_MOD)

    def _blob(self, name: bytes) -> bytes:
        return self._git("cat-file", "blob", f"{self._commit}:{os.fsdecode(name)}")

    def contents(self) -> Iterator[Content]:
        with self._archive() as archive:
            for entry in archive:
                name = entry.name.encode("utf-8", "surrogateescape")
                if entry.isreg() and name.startswith(self._prefix):
                    opened = archive.extractfile(entry)
                    assert opened is not None
                    yield name[len(self._prefix) :], entry.size, opened
        for file in self._license:
            yield file.name, file.size, io.BytesIO(self._blob(file.name))

    @contextmanager
    def _archive(self) -> Iterator[tarfile.TarFile]:
        """`git archive` with go's settings. Attributes that no file of the tree overrules stand in the repository's
        own directory, so this takes a new one that borrows the objects."""
        objects = self._directory / os.fsdecode(self._git("rev-parse", "--git-path", "objects").removesuffix(b"\n"))
        form = "sha256" if len(self._commit) == 64 else "sha1"
        with scratch_directory("publish") as bare, tempfile.TemporaryFile() as complaints:
            self._git("init", "--quiet", "--bare", "--template=", f"--object-format={form}", str(bare))
            (bare / "info").mkdir(exist_ok=True)
            (bare / "info" / "attributes").write_text("* -export-subst -export-ignore\n")
            (bare / "objects" / "info" / "alternates").write_bytes(os.fsencode(objects) + b"\n")
            line_ends = ("-c", "core.autocrlf=input", "-c", "core.eol=lf")
            command = ["git", "--git-dir", str(bare), "--literal-pathspecs", *line_ends, "archive", "--format=tar"]
            names = [os.fsdecode(self._prefix)] if self._prefix else []
            process = subprocess.Popen(
                invocation([*command, self._commit, *names], os.environ),
                cwd=bare,
                env=_environment(),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=complaints,
            )
            with process:
                try:
                    with tarfile.open(fileobj=process.stdout, mode="r|", encoding="utf-8") as archive:
                        yield archive
                    process.stdout.read()  # type: ignore[union-attr]  # the padding
                except tarfile.TarError as error:
                    process.wait()
                    complaints.seek(0)
                    raise UserError(f"`git archive` failed: {_one_line(complaints.read(4096)) or error}") from error
                finally:
                    process.kill()

    def check_pseudo_version(self, path: str, version: str) -> None:
        """As modfetch.codeRepo.validatePseudoVersion."""
        stamp = f"{time.strftime('%Y%m%d%H%M%S', self._at)}-{self._commit[:12]}"
        if not version.endswith(stamp):
            raise UserError(
                f"pseudo-version {version} does not match the last commit\nhint: use a version that ends in {stamp}"
            )
        base = pseudo_version_base(version)
        if not base:
            if version.startswith("v1.") and (split_path_version(path) or ("", ""))[1] == "":
                raise UserError(
                    f"invalid pseudo-version {version}: the major version must be v0 without a preceding tag"
                    f"\nhint: use v0.0.0-{stamp}"
                )
            return
        major = (split_path_version(path) or ("", ""))[1].strip("/")
        directory = os.fsdecode(self._prefix).rstrip("/")
        directory = "" if directory == major else directory.removesuffix(f"/{major}")
        tag = f"{directory}/{base}" if directory else base
        if self._git("tag", "--points-at", self._commit, "--list", tag):
            raise UserError(f"invalid pseudo-version {version}: the commit is tagged {tag}\nhint: publish {base}")
        try:
            self._git("merge-base", "--is-ancestor", f"refs/tags/{tag}", self._commit)
        except UserError as error:
            raise UserError(
                f"invalid pseudo-version {version}: no tag {tag} precedes the last commit"
                "\nhint: fetch missing tags with `git fetch --tags`, or choose another version"
            ) from error

    def _git(self, *arguments: str) -> bytes:
        """What the command prints. UserError with git's complaint and advice."""
        try:
            done = subprocess.run(
                invocation(["git", *arguments], os.environ),
                cwd=self._directory,
                env=_environment(),
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=GIT_DEADLINE,
                check=False,
            )
        except FileNotFoundError as error:
            raise UserError(
                f"cannot read the Git repository of {self._directory}: `git` command not found"
                "\nhint: install Git, or add it to PATH"
            ) from error
        except subprocess.TimeoutExpired as error:
            raise UserError(f"`git {arguments[0]}` timed out after {GIT_DEADLINE:.0f} s") from error
        if done.returncode != 0:
            raise UserError(f"`git {arguments[0]}` failed: {_one_line(done.stderr)}")
        return done.stdout


def _environment() -> dict[str, str]:
    """As the go command and its proxies run git. Whoever has Git LFS would else get other files than they do."""
    inherited = {name: value for name, value in os.environ.items() if name not in _OF_A_HOOK}
    return {**inherited, "GIT_LFS_SKIP_SMUDGE": "1", "GIT_OPTIONAL_LOCKS": "0", "LC_ALL": "C"}


def _one_line(complaint: bytes) -> str:
    return printable(" ".join(complaint.decode("utf-8", "replace").split()).removeprefix("fatal: "), 500)
