"""Names the private versions that a machine should perhaps not keep, and the command that deletes them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.base.errors import printable
from p2pmods.base.suggested_commands import command_line, suggest
from p2pmods.cli.terminal.output import first_few, hint_lines, plural

if TYPE_CHECKING:
    from collections.abc import Sequence

    from p2pmods.base.reports.last_copies import LeftCopiesReport


def denied_lines(versions: Sequence[str]) -> list[str]:
    """Return the paragraph of `status` on the denied private versions that are still cached."""
    if not versions:
        return []
    text = f"This machine still has {plural(len(versions), 'denied private version')}: {_names(versions)}"
    return ["", text, *hint_lines(_removal_advice(versions), _other_copies_advice())]


def left_copy_lines(report: LeftCopiesReport | None) -> list[str]:
    """Say what `team leave` has deleted and kept. There is no report from an older node, or after a disk error."""
    if report is None:
        return [f"The team's modules stay on this disk until you run `{suggest('rm')}` or `{suggest('uninstall')}`."]
    lines = []
    if deleted := report["deleted"]:
        lines.append(f"Deleted {plural(len(deleted), 'private version')} that this machine kept only for teammates.")
    for versions, reason in (
        (report["unconfirmed"], "no online teammate has confirmed another copy"),
        (report["own"], "they were used or published here, or another team needs them"),
    ):
        if versions:
            lines.append(f"These private versions stay on this disk, because {reason}: {_names(versions)}")
            lines += hint_lines(_removal_advice(versions))
    return [*lines, *hint_lines(_other_copies_advice() if report["own"] else "")]


def _names(versions: Sequence[str]) -> str:
    return first_few([printable(name, 500) for name in versions])


def _removal_advice(versions: Sequence[str]) -> str:
    command = suggest(command_line("rm", *(printable(name, 5000) for name in versions)))
    return f"to delete {'it' if len(versions) == 1 else 'them'}, run `{command}`"


def _other_copies_advice() -> str:
    return f"then delete Go's copies with `go clean -modcache -cache`, and the Git clones with `{suggest('clean')}`"
