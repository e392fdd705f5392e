"""Finds the files in Go's module cache that a command reads without requesting them from the node.

A tool has no go.sum that would list them, and `go list -m all` reads metadata that go.sum omits. Both follow the
module graph (https://go.dev/ref/mod#graph-pruning), so this walks the part of it that is cached. Everything blocks.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData, UserError
from p2pmods.go.gocmd.project import read_bounded
from p2pmods.go.gomod.modfile import parse_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.paths import module_path_prefixes
from p2pmods.go.gomod.semver import canonical, sort_key
from p2pmods.go.gomod.version_list import latest

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.go.gomod.modfile import ModFile
    from p2pmods.store.module_cache import ModuleCache

MAX_MODULES: Final = 5000  # versions in one graph
MAX_GO_MOD_SIZE: Final = 1 << 20  # bytes; about 15,000 requirements


def find_tool(cache: ModuleCache, target: str) -> ModuleVersion | None:
    """Return the cached module version that `go run TARGET` uses. For a query, that is the newest one."""
    package, _, query = target.partition("@")
    is_exact = query == canonical(query) or query.endswith("+incompatible")
    for path in module_path_prefixes(f"{package}/"):
        versions = [held.version for held in cache.versions(path) if held.zip]
        if version := latest([version for version in versions if version == query or not is_exact]):
            return ModuleVersion(path, version)
    return None


def tool_files(cache: ModuleCache, tool: ModuleVersion) -> list[FileKey]:
    """Return the files for building `tool`, and the newest go.mod, in which `go` looks for a deprecation notice."""
    mod = _read(cache, tool)
    roots = [tool, *(() if mod is None else mod.requires)]
    graph = graph_of(cache, roots)
    candidates = roots if mod is None or mod.is_pruned else graph
    selected = {module.path: module for module in sorted(candidates, key=lambda module: sort_key(module.version))}
    zips = [FileKey(module, FileKind.ZIP) for module in (tool, *selected.values())]
    newest = latest([held.version for held in cache.versions(tool.path) if held.mod]) or tool.version
    return zips + [FileKey(module, FileKind.MOD) for module in (*graph, ModuleVersion(tool.path, newest))]


def graph_of(cache: ModuleCache, roots: Iterable[ModuleVersion]) -> list[ModuleVersion]:
    """Return `roots` and their requirements. Those of a module from before Go 1.17 are followed to any depth."""
    graph = dict.fromkeys(roots)
    pending = [(module, False) for module in graph]
    followed = set[ModuleVersion]()
    while pending and len(graph) < MAX_MODULES:
        module, is_below_unpruned = pending.pop()
        if (mod := _read(cache, module)) is not None:
            graph |= dict.fromkeys(mod.requires)
            if is_below_unpruned or not mod.is_pruned:
                pending += [(required, True) for required in mod.requires if required not in followed]
                followed.update(mod.requires)
    return list(graph)


def _read(cache: ModuleCache, module: ModuleVersion) -> ModFile | None:
    with suppress(UserError, MalformedData):
        if (path := cache.find(FileKey(module, FileKind.MOD))) is not None:
            return parse_go_mod(read_bounded(path, MAX_GO_MOD_SIZE))
    return None
