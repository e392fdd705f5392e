"""Warns of the versions that only this machine is known to have, before it leaves a team or deletes its data.

The advice exports them by a file of go.sum lines. That keeps the command short for any number of versions, and also
covers the copies that the node serves only to a client that knows their hash.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import P2pmodsError, describe_error, printable, printable_problem
from p2pmods.base.suggested_commands import command_line
from p2pmods.base.system.files import write_atomic
from p2pmods.cli.client.node_or_disk import connect_to_node
from p2pmods.cli.client.settings_and_store import data_directory
from p2pmods.cli.installer.service.activation import start_hint
from p2pmods.cli.terminal.output import FailureLine, first_few, plural
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.go.gocmd.project import read_bounded
from p2pmods.go.gomod.h1 import MAX_GO_SUM
from p2pmods.store.datadir.layout import Layout

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from p2pmods.base.reports.last_copies import LastCopiesReport

LIST_FILE: Final = DeclaredFile.LAST_COPIES.file_name
MAX_SHOWN: Final = 10


def last_copy_warnings(data: Path, team: str | None = None, *, published: Sequence[str] = ()) -> Iterator[str]:
    """Yield the warning and its hints, for all versions or for those of one `team`. It starts no node.

    If the list cannot be read, as from an older node, it names at least the `published` versions.
    """
    if not Layout(data).modules.exists():
        return
    try:
        with connect_to_node(data) as node:
            report: LastCopiesReport = node.get("last-copies", {"team": team or ""})
    except (P2pmodsError, OSError) as error:
        cause = printable_problem(describe_error(error)).text
        yield FailureLine(f"warning: cannot check which versions exist only on this machine: {cause}")
        if published:
            yield _warning(published)
        yield _backup_hint(data)
        return
    if report["versions"]:
        yield _warning(report["versions"])
        yield from _export_hints(data, report["go_sum"])
        if team is None:
            yield "hint: the export can mix several teams' or clients' private code, so check it before you share it"
    if count := report["unconfirmed"]:
        yield f"warning: cannot check whether teammates still have {plural(count, 'private or vanished version')}"
        yield f"hint: run this again with replication on; if the node is not running, {start_hint(data)}"


def list_sections(file: Path) -> list[bytes]:
    """Return the go.sum files that the list consists of, or nothing if `file` is not the list. Raises UserError."""
    if file.name != LIST_FILE:
        return []
    return [section + b"\n" for section in read_bounded(file, MAX_GO_SUM).strip().split(b"\n\n")]


def _warning(versions: Sequence[str]) -> str:
    names = first_few([printable(name, 500) for name in versions], MAX_SHOWN)
    return FailureLine(f"warning: these versions are on this machine, and may exist nowhere else: {names}")


def _export_hints(data: Path, go_sum: str) -> Sequence[str]:
    file = data / LIST_FILE
    try:
        write_atomic(file, go_sum.encode(), is_synced=False)
    except OSError:
        return [_backup_hint(data)]
    flags = () if data == data_directory(None) else ("--data", str(data))
    export = command_line("p2pmods", "export", "DIR", str(file), *flags)
    return [
        f"hint: first save them all to an existing directory with `{export}`",
        "hint: then run `p2pmods import DIR --trust-private` on a machine that stays",
    ]


def _backup_hint(data: Path) -> str:
    return f"hint: first make a copy of {printable(str(data), 500)}"
