"""Says what each downloaded file is for. It reads the go.sum files itself, so that it can disagree with the node."""

from __future__ import annotations

import posixpath
from typing import TYPE_CHECKING, Final, NamedTuple

from simulations.bench.clones.mirror import escaped
from simulations.bench.everyday.mirrors import REQUIREMENT

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from simulations.bench.clones.history import Clone

UNUSABLE: Final = "No command could use"
_TOOLS: Final = "Installed tools"
_WORKSPACE: Final = "Only in go.work.sum"
_ONLY_TIDY: Final = ", only to tidy"
_SCOPES: Final = ("Working tree", "Fetched main", "Highest release", "Other branches", "Other release tags")
_BY_KIND: Final = {
    "toolchain": "Toolchains",
    "lookup": "Checksum data",
    "tile": "Checksum data",
    "mod": "go.mod files",
    "info": ".info files",
    "list/latest": "Version lists and other",
    "other": "Version lists and other",
}
# A zip with several purposes counts for the first.
PURPOSES: Final = (
    *(scope + use for scope in _SCOPES for use in ("", _ONLY_TIDY)),
    _TOOLS,
    _WORKSPACE,
    *dict.fromkeys(_BY_KIND.values()),
    UNUSABLE,
)
_MAX_TAGGED_COMMITS: Final = 15


class Purpose(NamedTuple):
    """One of PURPOSES, and the place that lists the file."""

    name: str
    source: str = ""


class Purposes:
    """The purposes of the files that `clones` list, and of `tool_zips`."""

    def __init__(self, clones: Iterable[Clone], tool_zips: Iterable[str]) -> None:
        self._zips = {f"/{escaped(file)}": Purpose(_TOOLS) for file in tool_zips}
        for clone in clones:
            for scope, ref in _scoped_refs(clone):
                for path, purpose in _listed_zips(clone, ref, scope):
                    known = self._zips.get(path, purpose)
                    self._zips[path] = min(known, purpose, key=lambda found: PURPOSES.index(found.name))

    def of(self, path: str) -> Purpose:
        """Return the purpose of the file with this request path."""
        kind = kind_of_file(path)
        return self._zips.get(path, Purpose(UNUSABLE)) if kind == "zip" else Purpose(_BY_KIND[kind])


def kind_of_file(path: str) -> str:
    if path.startswith("/golang.org/toolchain/") and path.endswith(".zip"):
        return "toolchain"
    if path.endswith(("/@v/list", "/@latest")):
        return "list/latest"
    kind = path.rpartition(".")[2] if "/@v/" in path else path.split("/")[1]
    return kind if kind in ("zip", *_BY_KIND) else "other"


def _scoped_refs(clone: Clone) -> Iterator[tuple[str, str]]:
    tags = clone.newest_tags()[:_MAX_TAGGED_COMMITS]
    groups = ([clone.working], [clone.main], [clone.release], clone.recent_branches(), tags)
    for scope, refs in zip(_SCOPES, groups, strict=True):
        yield from ((scope, ref) for ref in refs if ref)


def _listed_zips(clone: Clone, ref: str, scope: str) -> Iterator[tuple[str, Purpose]]:
    for file in clone.names(ref):
        directory, name = posixpath.split(file)
        if name not in ("go.sum", "go.work.sum") or {"testdata", "vendor"}.intersection(directory.split("/")):
            continue
        go_mod = clone.read(ref, posixpath.join(directory, "go.mod"))
        required = dict(REQUIREMENT.findall(go_mod))
        lines = map(str.split, clone.read(ref, file).splitlines())
        for path, version in (line[:2] for line in lines if line[1:] and not line[1].endswith("/go.mod")):
            if name == "go.work.sum":
                purpose = _WORKSPACE
            elif required.get(path) == version or f"=> {path} {version}" in go_mod:
                purpose = scope
            elif path in required:
                purpose = UNUSABLE  # `go` selects the required version, so this line is a leftover.
            else:
                purpose = scope + _ONLY_TIDY
            yield escaped(f"/{path}/@v/{version}.zip"), Purpose(purpose, f"{clone.name} {ref}:{file}")
