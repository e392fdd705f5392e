"""Name the `publish` command that replaces a failed download, if one of the user's own clones has that version."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import P2pmodsError, printable
from p2pmods.base.suggested_commands import quoted, suggest
from p2pmods.cli.modules.make_zip import module_zip
from p2pmods.cli.modules.source_tree import GitTree
from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.go.gomod.paths import split_path_version
from p2pmods.go.gomod.version_query import may_move
from p2pmods.store.corruption_checks import check_file

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from p2pmods.go.gomod.h1 import GoSum
    from p2pmods.go.gomod.module import ModuleVersion

MAX_ATTEMPTS: Final = 20  # Each one runs Git, and may build a zip.


def publish_advice(names: Iterable[str], projects: Sequence[tuple[str, str]], sums: GoSum | None) -> list[str]:
    """Return a hint for each version that can be published in place of the failed requests `names`.

    `projects` are pairs of a module path and a directory. `sums` is the go.sum that the result must match.
    """
    attempts = [
        (path, wanted, directory)
        for path, wanted in dict.fromkeys(map(_parse_name, names))
        if not may_move(wanted)
        for module_path, directory in projects
        if _is_within(path, _without_major(module_path))
    ]
    advice: dict[ModuleVersion, str] = {}
    for path, wanted, directory in attempts[:MAX_ATTEMPTS]:
        with suppress(P2pmodsError, OSError):
            if (module := _find_publishable(Path(directory), path, wanted, sums)) is not None:
                advice.setdefault(module, _describe(module, wanted, directory))
    return list(advice.values())


def _parse_name(name: str) -> tuple[str, str]:
    """Return the path and the version or query of a request."""
    path, _, wanted = name.partition("@")
    stem, _, kind = wanted.rpartition(".")
    return path, stem if kind in tuple(FileKind) else wanted


def _without_major(path: str) -> str:
    """A clone also has the commits of the module's other major versions."""
    return (split_path_version(path) or (path, ""))[0]


def _is_within(path: str, parent: str) -> bool:
    return f"{path}/".startswith(f"{parent}/")


def _find_publishable(directory: Path, path: str, wanted: str, sums: GoSum | None) -> ModuleVersion | None:
    """Try what `publish` would do. Return the version if it provides `path`, and has the hashes in `sums`."""
    tree = GitTree(directory, wanted)
    if not tree.is_named:
        return None
    version = wanted if wanted.startswith("v") else tree.find_version()
    with module_zip(tree, version) as (module, file):
        package = os.fsencode(f"{path}/".removeprefix(f"{module.path}/"))
        if not _is_within(path, module.path) or not any(source.name.startswith(package) for source in tree.files):
            return None
        key = FileKey(module, FileKind.ZIP)
        hashes = {
            key: check_file(key, os.fstat(file.fileno()).st_size, file.fileno()).h1,
            FileKey(module, FileKind.MOD): hash_go_mod(tree.read_go_mod()),
        }
    is_contradicted = sums is not None and any(sums.h1(key) not in (None, h1) for key, h1 in hashes.items())
    return None if is_contradicted else module


def _describe(module: ModuleVersion, wanted: str, directory: str) -> str:
    command = suggest(f"publish {module.version} {quoted(printable(directory, 1000))}")
    is_tag_for_hash = module.version != wanted and wanted[:7] not in module.version
    then = f"request {module.version} instead" if is_tag_for_hash else "try again"
    return f"to take {module.path} from your own clone, run `{command}`, and then {then}"
