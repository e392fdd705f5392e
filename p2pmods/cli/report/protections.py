"""Says why versions are protected from eviction, and which command ends that."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import printable
from p2pmods.base.suggested_commands import command_line, suggest
from p2pmods.cli.terminal.output import first_few, hint_lines, table

if TYPE_CHECKING:
    from collections.abc import Sequence

    from p2pmods.base.reports.projects import ProtectionReport

MAX_COMMANDS: Final = 5  # of one kind
MAX_VERSIONS: Final = 2  # named in one row


def protection_lines(protections: Sequence[ProtectionReport]) -> list[str]:
    """Return the table below that of the projects, if there is anything to add."""
    if not protections:
        return []
    rows = [
        (printable(item["text"], 1000), printable(first_few(item["versions"], MAX_VERSIONS), 1000))
        for item in protections
    ]
    advice = removal_advice(protections)
    if any(item["reason"] in ("absent", "unlisted", "left", "unknown") for item in protections):
        advice.append(deletion_advice("MODULE@VERSION"))
    return ["", *table([("ALSO KEPT FOR", "VERSIONS"), *rows]), *hint_lines(*advice)]


def removal_advice(protections: Sequence[ProtectionReport]) -> list[str]:
    """Name the command for each of this machine's projects, the deleted ones first."""
    ordered = sorted(protections, key=lambda item: item["reason"] != "deleted")
    directories = (item["directory"] for item in ordered if item["directory"])
    shown = dict.fromkeys(name if name.isprintable() and "`" not in name else "DIR" for name in directories)
    commands = [suggest(command_line("projects", "remove", name)) for name in list(shown)[:MAX_COMMANDS]]
    return [f"if you no longer need the project, run `{command}`" for command in commands]


def deletion_advice(version: str) -> str:
    return f"if nobody needs a version anymore, delete and block it with `{suggest(f'rm {version}')}`"
