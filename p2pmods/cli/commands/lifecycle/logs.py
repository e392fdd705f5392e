"""`p2pmods logs`: show the log of the service's node."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from datetime import datetime
from typing import TYPE_CHECKING, Final

import click

from p2pmods.base.errors import UserError, printable
from p2pmods.base.suggested_commands import command_line
from p2pmods.cli.client.settings_and_store import data_directory
from p2pmods.cli.commands.teams.team_plan import setup_advice
from p2pmods.cli.installer.service.log_file import LOG_FILE, read_log
from p2pmods.cli.installer.service.managers import NAME, Systemd, manager_of
from p2pmods.cli.installer.service.settings import settings_for
from p2pmods.cli.installer.service.systemd_unit_lookup import unit_of
from p2pmods.cli.options import data_option
from p2pmods.cli.terminal.output import echo, echo_err

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from pathlib import Path

POLL_INTERVAL: Final = 0.25  # Seconds between checks for new lines.
MAX_LINE_LENGTH: Final = 4000  # characters
CONTEXT_SIZE: Final = 4096  # Bytes by which `new_lines` recognizes its position in a log that was shortened.


@click.option("-f", "--follow", is_flag=True, help="Keep printing new lines until you press Ctrl-C.")
@click.option(
    "-n",
    "--lines",
    type=click.IntRange(min=0),
    default=50,
    show_default=True,
    metavar="N",
    help="Print the last N lines.",
)
@data_option
def show(data: Path | None, *, lines: int, follow: bool) -> int:
    """This is the log of a node that runs as a service or in the background. `p2pmods up` prints its log on the
    terminal instead.

    Examples:
      p2pmods logs
      p2pmods logs -n 200 --follow
    """
    directory = data_directory(data)
    log = directory / LOG_FILE
    settings = settings_for(directory)
    if settings is None and (unit := unit_of(directory)):
        return _show_journal(f"--{'user-' * unit.is_user_unit}unit={unit.name}", lines, follow=follow)
    if not log.exists():
        if settings is None:
            raise UserError(
                "there is no log: the service is not installed, and a node started with `p2pmods up` logs to its "
                "terminal",
                hint=setup_advice(directory, "run the node as a service"),
            )
        if isinstance(manager_of(settings), Systemd):  # The node is of an earlier release, or failed very early.
            return _show_journal(f"--user-unit={NAME}", lines, follow=follow)
    elif settings is None:
        echo_err("The service is no longer installed. This is the log that it left.")
    seen = _complete_lines(log)
    _print(seen.splitlines()[-lines:] if lines else [])
    for added in new_lines(log, seen) if follow else ():
        _print(added)
        time.sleep(POLL_INTERVAL)
    return 0


def new_lines(log: Path, seen: bytes) -> Iterator[list[bytes]]:
    """Yield, forever, the lines that were added to `log` since the last time. `seen` is its earlier content."""
    while True:
        content = _complete_lines(log)
        start = len(seen)
        if not content.startswith(seen):  # The node has discarded the older half.
            _, found, rest = content.rpartition(seen[-CONTEXT_SIZE:])
            start = len(content) - len(rest) if found else 0
        seen = content or seen  # The file is empty for a moment while it is shortened.
        yield content[start:].splitlines()


def _complete_lines(log: Path) -> bytes:
    content = read_log(log)
    return content[: content.rfind(b"\n") + 1]


def _print(lines: Iterable[bytes]) -> None:
    for line in lines:
        echo(printable(readable(line.decode("utf-8", "replace")), MAX_LINE_LENGTH))
    sys.stdout.flush()


def readable(line: str) -> str:
    """Format a JSON log event as local time, level, message and fields. Any other line is returned unchanged."""
    try:
        fields = json.loads(line)
        at = datetime.fromisoformat(fields.pop("timestamp")).astimezone()
        start = f"{at:%Y-%m-%d %H:%M:%S} {fields.pop('level')}: {fields.pop('event')}"
    except (ValueError, KeyError, TypeError, AttributeError, OverflowError, OSError, RecursionError):
        return line
    return " ".join([start, *(f"{key}={json.dumps(value, ensure_ascii=False)}" for key, value in fields.items())])


def _show_journal(selector: str, lines: int, *, follow: bool) -> int:
    options = [f"--lines={lines}", *["--follow"] * follow]
    try:
        if selector.startswith("--unit=") and not _is_journal_readable():
            raise UserError(
                "cannot read the log: it is in the system journal, which this user may not read",
                hint=f"run `{command_line('sudo', 'journalctl', selector, *options)}`",
            )
        return subprocess.call(["journalctl", selector, "--no-pager", *options])
    except FileNotFoundError as error:
        raise UserError("cannot read the log: journalctl was not found") from error


def _is_journal_readable() -> bool:
    """Return whether this user may read the system journal. Without `--system`, a user's own journal would do."""
    probe = ["journalctl", "--system", "--quiet", "--lines=1"]
    return subprocess.run(probe, capture_output=True, check=False).returncode == 0
