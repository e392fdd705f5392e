"""Write the version lists and `.info` files with which `go` resolves versions from an exported directory.

`go` needs a list even to install an exact version, because it checks whether the module is deprecated. A module
without tags needs no `@latest` file: `go` then picks the newest pseudo-version in the list.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING

from p2pmods.base.errors import MalformedData
from p2pmods.go.gocmd.toolchain_selection import LocalGo, toolchain_module, toolchain_name
from p2pmods.go.gomod.info import MAX_INFO, info_for_go, is_placeholder_info
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion, escape_path
from p2pmods.go.gomod.paths import is_toolchain
from p2pmods.go.gomod.version_list import MAX_LIST, format_list, parse_list

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.cli.modules.proxy_tree import ProxyTree


def write_index(tree: ProxyTree, modules: Iterable[ModuleVersion]) -> None:
    """Add `modules`, whose files have been written, to the lists of earlier exports."""
    by_path: defaultdict[str, set[ModuleVersion]] = defaultdict(set)
    for module in modules:
        by_path[module.path].add(module)
    for path, added in by_path.items():
        name = f"{escape_path(path)}/@v/list"
        candidates = added | _listed(tree, name, path)
        with_zip = _with_file(tree, candidates, FileKind.ZIP)
        with_mod = _with_file(tree, candidates, FileKind.MOD)
        for module in with_zip | with_mod:
            _ensure_info(tree, module, is_earlier=module not in added)
            if is_toolchain(path):  # On every system, `go` checks that a release exists with this file.
                _ensure_info(tree, toolchain_module(toolchain_name(module), LocalGo("", "linux", "amd64")))
        # `go` picks the highest version, and fails if that has no zip.
        if listed := with_zip or with_mod:
            tree.put(name, format_list(module.version for module in listed))


def _listed(tree: ProxyTree, name: str, path: str) -> set[ModuleVersion]:
    try:
        return {ModuleVersion(path, item.version) for item in parse_list(tree.read(name, MAX_LIST), path)}
    except MalformedData:
        return set()


def _with_file(tree: ProxyTree, modules: set[ModuleVersion], kind: FileKind) -> set[ModuleVersion]:
    return {module for module in modules if tree.exists(FileKey(module, kind).url_path)}


def _ensure_info(tree: ProxyTree, module: ModuleVersion, *, is_earlier: bool = False) -> None:
    """Write a placeholder if there is no `.info`, or only one without a time from an earlier export."""
    name = FileKey(module, FileKind.INFO).url_path
    if not tree.exists(name) or (is_earlier and is_placeholder_info(module, tree.read(name, MAX_INFO))):
        tree.put(name, info_for_go(module))
