"""Reads the commit times of versions from the clones in Go's module cache, without contacting a host.

`go mod tidy` downloads a version without saving its `.info` file. The commit is then only in Go's clone, which the
next `go clean -modcache` deletes. The result here is the file that `go` would write from that clone.

Only the host knows which repository a module path belongs to. So a clone counts if it has the version's tag or
commit, and the version's go.mod at the matching place.
"""

from __future__ import annotations

import posixpath
import re
from contextlib import suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final, NamedTuple

import trio

from p2pmods.base.errors import UserError
from p2pmods.builds.projects.git.commits import CommitReader
from p2pmods.builds.projects.git.repository import Repository
from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.info import Info, format_info
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.go.gomod.paths import split_path_version
from p2pmods.go.gomod.semver import is_pseudo_version

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping

    from p2pmods.builds.projects.git.commits import GitObject
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.store.module_cache import Clone, ModuleCache

_COMMIT_TIME: Final = re.compile(rb"^committer .*> ([0-9]{1,10}) [+-][0-9]{4}$", re.MULTILINE)


class _Place(NamedTuple):
    """Where a version is if its path consists of the repository's `root`, a `subdirectory` and a `major` suffix."""

    module: ModuleVersion
    root: str
    subdirectory: str
    major: str

    @property
    def revision(self) -> str:
        version = self.module.version.removesuffix("+incompatible")
        if is_pseudo_version(version):
            return version.rpartition("-")[2]
        return posixpath.join("refs/tags", self.subdirectory, version)

    @property
    def commit(self) -> str:
        return f"{self.revision}^{{commit}}"

    @property
    def go_mods(self) -> set[str]:
        """Git's names for the places of its go.mod. A major version may have a directory of its own."""
        return {f"{self.revision}:{posixpath.join(self.subdirectory, name, 'go.mod')}" for name in ("", self.major)}


async def read_infos(
    cache: ModuleCache, modules: Collection[ModuleVersion], environ: Mapping[str, str], git_timeout: float
) -> dict[ModuleVersion, bytes]:
    """Return the `.info` files of those `modules` whose go.mod and commit are in `cache`."""

    def read_hashes() -> dict[ModuleVersion, str | None]:
        return {module: cache.read_h1(FileKey(module, FileKind.MOD)) for module in modules}

    hashes = await trio.to_thread.run_sync(read_hashes, abandon_on_cancel=True)
    found: dict[ModuleVersion, bytes] = {}
    for clone in await trio.to_thread.run_sync(cache.clones, abandon_on_cancel=True):
        places = [place for module in modules if module not in found for place in _places(module)]
        if not places:
            break
        reader = _reader(clone, environ, git_timeout)
        with suppress(UserError):  # The clone may be damaged, or `go clean` may be deleting it.
            objects = await reader.read_objects([name for place in places for name in (place.commit, *place.go_mods)])
            for place in places:
                info = _info(clone, place, objects)
                if info is not None and _has_module(clone, place, objects, hashes[place.module]):
                    found[place.module] = format_info(info)
    return found


async def is_branch_tip(
    cache: ModuleCache, info: Info, branch: str, environ: Mapping[str, str], git_timeout: float
) -> bool:
    """Return whether the version's commit is the last one that `go` has fetched from `branch`. Raises UserError."""
    origin = info.origin or {}
    for clone in await trio.to_thread.run_sync(cache.clones, abandon_on_cancel=True):
        if clone.url == origin.get("URL"):
            tips = {ref.name: ref.target for ref in await _reader(clone, environ, git_timeout).refs()}
            return (f"refs/heads/{branch}", origin.get("Hash")) in tips.items()
    return False


def _reader(clone: Clone, environ: Mapping[str, str], git_timeout: float) -> CommitReader:
    return CommitReader(Repository(clone.directory, clone.directory, clone.directory), environ, git_timeout)


def _places(module: ModuleVersion) -> Iterator[_Place]:
    prefix, major = split_path_version(module.path) or (module.path, "")
    elements = prefix.split("/")
    for length in range(1, len(elements) + 1):
        yield _Place(module, "/".join(elements[:length]), "/".join(elements[length:]), major.removeprefix("/"))


def _has_module(clone: Clone, place: _Place, objects: Mapping[str, GitObject], mod_h1: str | None) -> bool:
    if go_mods := [objects[name].content for name in place.go_mods if name in objects]:
        return any(hash_go_mod(content) == mod_h1 for content in go_mods)
    return not place.subdirectory and clone.repository == place.root.removesuffix(".git")


def _info(clone: Clone, place: _Place, objects: Mapping[str, GitObject]) -> Info | None:
    commit = objects.get(place.commit)
    if commit is None or (seconds := _COMMIT_TIME.search(commit.content)) is None:
        return None
    time = datetime.fromtimestamp(int(seconds[1]), UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    ref = "" if is_pseudo_version(place.module.version) else place.revision
    origin = {"VCS": "git", "URL": clone.url, "Subdir": place.subdirectory, "Hash": commit.id, "Ref": ref}
    return Info(place.module.version, time, {name: value for name, value in origin.items() if value})
