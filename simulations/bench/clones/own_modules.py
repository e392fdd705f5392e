"""Moves the modules of a project's own owner to the lab's Git host, because a company's GOPRIVATE would match them.

Each version becomes a tagged commit with the files of its zip, so it keeps its hash. A pseudo-version names a commit
that cannot be rebuilt in that way.
"""

from __future__ import annotations

import posixpath
import re
import subprocess
import zipfile
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.module import ModuleVersion
from simulations.bench.git_project import git
from simulations.lab.github import GITHUB

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from simulations.bench.clones.history import Clone
    from simulations.virtual.git_repos import GitHost

_ACCOUNT: Final = re.compile(rf"\b{re.escape(GITHUB)}[/:]([\w-]+)/")
_PSEUDO_VERSION: Final = re.compile(r"\d{14}-[0-9a-f]{12}")
_MAJOR_SUFFIX: Final = re.compile(r"(^|/)v\d+$")


def movable_owner(clone: Clone) -> str:
    """Return the owner of the clone's remote, or "" if the lab's Git host cannot serve that owner's modules."""
    account = _ACCOUNT.search(git(clone.path, "config", "remote.origin.url"))
    if account is None:
        return ""
    owner = f"{GITHUB}/{account[1]}"
    modules = listed_modules(clone, owner, clone.used_commits)
    needs_real_commit = any(_PSEUDO_VERSION.search(module.version) for module in modules)
    return "" if needs_real_commit else owner


def listed_modules(clone: Clone, owner: str, commits: Iterable[str]) -> set[ModuleVersion]:
    """Return the versions of `owner`, which may be "", in the go.sum files of these commits."""
    if not owner:
        return set()
    pattern, modules = f"^{owner}/", set()
    for commit in commits:
        for file in clone.files(commit, pattern, "*go.sum", "*go.work.sum"):
            for path, version, _ in map(str.split, clone.lines(commit, pattern, file)):
                modules.add(ModuleVersion(path, version.removesuffix("/go.mod")))
    return modules


def import_zip(repository: Path, module: ModuleVersion, file: Path) -> None:
    """Add the version in the zip `file` to `repository`, which collects the commits of all owners."""
    repository.mkdir(parents=True, exist_ok=True)
    git(repository, "init", "--bare")
    if git(repository, "rev-parse", "--quiet", "--verify", _imported_ref(module), check=False):
        return
    stream = [f"commit {_imported_ref(module)}\ncommitter A <a@example.com> 1700000000 +0000\ndata 0\n".encode()]
    with zipfile.ZipFile(file) as archive:
        for name in archive.namelist():
            target, data = posixpath.join(_directory_of(module), name.removeprefix(f"{module}/")), archive.read(name)
            stream += [f"M 100644 inline {target}\ndata {len(data)}\n".encode(), data, b"\n"]
    subprocess.run(["git", "fast-import", "--quiet"], cwd=repository, input=b"".join(stream), check=True)


def publish_imported(host: GitHost, repository: Path, modules: Iterable[ModuleVersion]) -> None:
    """Tag these versions on `host`, whose repositories borrow the objects of `repository`."""
    for module in sorted(modules, key=str):
        directory = host.root.joinpath(*module.path.split("/")[:3])
        directory.mkdir(parents=True, exist_ok=True)
        git(directory, "init", "-b", "main")
        (directory / ".git/objects/info/alternates").write_text(f"{repository / 'objects'}\n")
        commit = git(repository, "rev-parse", _imported_ref(module))
        tag = posixpath.join(_directory_of(module), module.version.removesuffix("+incompatible"))
        git(directory, "update-ref", f"refs/tags/{tag}", commit)
        git(directory, "update-ref", "HEAD", commit)


def _directory_of(module: ModuleVersion) -> str:
    """Return the module's directory in its repository, which is "" for the top."""
    return _MAJOR_SUFFIX.sub("", "/".join(module.path.split("/")[3:]))


def _imported_ref(module: ModuleVersion) -> str:
    return f"refs/imported/{module}"
