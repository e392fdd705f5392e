"""`p2pmods import DIR`: have the node take in the modules on a disk, each verified as one from a peer is."""

from __future__ import annotations

import os
from itertools import groupby
from typing import TYPE_CHECKING, Final

from p2pmods.cli.commands.get import FAILED, note_failures
from p2pmods.cli.limits import LIMITS
from p2pmods.cli.node_lease import leased_node
from p2pmods.cli.output import plural, say, size
from p2pmods.cli.progress import progress
from p2pmods.cli.proxy_tree import ProxyTree
from p2pmods.config.load import load_offline
from p2pmods.errors import UserError, printable

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

    from p2pmods.gomod.module import FileKey

FILES_PER_STEP: Final = 50  # of the progress bar, or some more: those of one version stay together


def import_directory(flags: Mapping[str, object], directory: Path) -> int:
    """Take in all of `directory`; 1 when a file was refused, which ends nothing."""
    tree = ProxyTree(directory)
    keys = tree.module_files()
    if not keys:
        raise UserError(f"there are no modules in {printable(str(directory), 500)}: name the directory of the export")
    counts: dict[str, int] = {}
    refused: dict[str, str] = {}
    taken = 0
    with leased_node(flags) as node, progress("importing", len(keys)) as step:
        for some in _parts(keys):
            wanted = {
                "directory": str(tree.root),
                "files": [[key.module.path, key.module.version, key.kind.value] for key in some],
                "offline": load_offline(flags, os.environ),
            }
            for name, outcome, length, reason in node.post("import", wanted, deadline=LIMITS.upload)["files"]:
                counts[outcome] = counts.get(outcome, 0) + 1
                taken += length if outcome == "taken" else 0
                if reason:
                    refused[name] = reason
            if refused and not tree.is_there():
                place = printable(str(directory), 500)
                raise UserError(f"{place} is gone; what came before is kept: import it again")
            step(len(some))
    say(_summary(counts, taken))
    note_failures(refused)
    return FAILED if refused else 0


def _parts(keys: Sequence[FileKey]) -> Iterator[list[FileKey]]:
    part: list[FileKey] = []
    for _, files in groupby(keys, key=lambda key: key.module):
        part += files
        if len(part) >= FILES_PER_STEP:
            yield part
            part = []
    if part:
        yield part


def _summary(counts: Mapping[str, int], taken: int) -> str:
    """`120 files taken in, 34 MB · 12 were here · 2 for builds whose go.sum names them · 1 refused`."""
    names = {"held": "were here", "pinned": "for builds whose go.sum names them", "refused": "refused"}
    others = [f"{counts[outcome]:,} {text}" for outcome, text in names.items() if outcome in counts]
    return " · ".join([f"{plural(counts.get('taken', 0), 'file')} taken in, {size(taken)}", *others])
