"""`p2pmods import DIR`: import the modules in a directory. The node verifies each as it would one from a peer."""

from __future__ import annotations

import os
from itertools import groupby
from typing import TYPE_CHECKING, Final

from p2pmods.cli.client.limits import LIMITS
from p2pmods.cli.client.node_lease import leased_node
from p2pmods.cli.commands.get import EXIT_FAILURE, print_failures
from p2pmods.cli.modules.proxy_tree import ProxyTree
from p2pmods.cli.terminal.module_counts import count_parts, count_text, counted_files, join_with_and
from p2pmods.cli.terminal.output import echo, size
from p2pmods.cli.terminal.progress import progress
from p2pmods.config.load import load_offline
from p2pmods.errors import UserError, printable
from p2pmods.suggested_commands import suggest

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

    from p2pmods.gomod.module import FileKey

BATCH_SIZE: Final = 50  # Files per request and progress update. A batch grows to keep a version's files together.


def import_directory(flags: Mapping[str, object], directory: Path) -> int:
    """Import every module file in `directory`, continuing past rejected files. Return 1 if any was rejected."""
    tree = ProxyTree(directory)
    keys = tree.module_files()
    if not keys:
        raise UserError(
            f"no modules found in {printable(str(directory), 500)}"
            f"\nhint: specify a directory that `{suggest('export')}` wrote"
        )
    outcomes: dict[str, str] = {}
    refused: dict[str, str] = {}
    imported_bytes = 0
    with leased_node(flags) as node, progress("importing", keys) as step:
        for batch in _batches(keys):
            body = {
                "directory": str(tree.root),
                "files": [[key.module.path, key.module.version, key.kind.value] for key in batch],
                "offline": load_offline(flags, os.environ),
            }
            for name, outcome, length, reason in node.post("import", body, timeout=LIMITS.upload_timeout)["files"]:
                outcomes[name] = outcome
                imported_bytes += length if outcome == "taken" else 0
                if reason:
                    refused[name] = reason
            if refused and not tree.is_readable():
                path = printable(str(directory), 500)
                raise UserError(
                    f"cannot read {path}: it disappeared during the import"
                    "\nhint: reconnect the disk and run the command again (modules already imported are kept)"
                )
            for key in batch:
                step(key)
    for line in _summary(outcomes, imported_bytes):
        echo(line)
    print_failures(refused, action="import")
    return EXIT_FAILURE if refused else 0


def _batches(keys: Sequence[FileKey]) -> Iterator[list[FileKey]]:
    batch: list[FileKey] = []
    for _, files in groupby(keys, key=lambda key: key.module):
        batch += files
        if len(batch) >= BATCH_SIZE:
            yield batch
            batch = []
    if batch:
        yield batch


def _summary(outcomes: Mapping[str, str], imported_bytes: int) -> list[str]:
    """Return `Imported 40 modules (34 MB).`, and a line for each other outcome. `outcomes` is keyed by file name."""

    def files(outcome: str) -> list[str]:
        counted = [name for name in counted_files(outcomes) if outcomes[name] == outcome]
        # A rejected go.mod is reported even if its zip was accepted.
        return [name for name in outcomes if outcomes[name] == outcome] if outcome == "refused" else counted

    labels = {
        "held": "Already cached",
        "pinned": "Imported without verification",
        "refused": "Rejected",
    }
    notes = {"pinned": " Unverified files are served only to builds whose go.sum has a matching hash."}
    others = [
        f"{label}: {join_with_and(parts)}.{notes.get(outcome, '')}"
        for outcome, label in labels.items()
        if (parts := count_parts(files(outcome)))
    ]
    return [f"Imported {count_text(files('taken'))} ({size(imported_bytes)}).", *others]
