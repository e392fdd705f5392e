"""Warn when the running node is not the installed version, as happens after an upgrade without a restart."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from p2pmods.base.errors import UserError, printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.terminal.output import warn
from p2pmods.config.state.data_directory import read_node_json
from p2pmods.version import installed_version, is_older

if TYPE_CHECKING:
    from pathlib import Path


def warn_if_node_differs(data: Path) -> None:
    """Print a warning if a node of another version is running on `data`. No request is sent if the versions match."""
    running = other_running_version(data)
    if running is None:
        return
    from p2pmods.cli.client.control_api import find_node  # Importing the HTTP client would slow down every command.

    with suppress(OSError, UserError):  # The command reports these errors itself.
        if find_node(data) is not None:
            warn(f"{describe_mismatch(running)}\nhint: {upgrade_hint(data)}")


def other_running_version(data: Path) -> str | None:
    """Return the version in the node.json of `data` if it is not the installed one."""
    with suppress(UserError):
        running = read_node_json(data, lambda fields: str(fields.get("version", "0.1.0")))
        return None if running is None or running == installed_version() else running
    return None


def describe_mismatch(running: str) -> str:
    """Describe how the running node's version relates to the installed one."""
    installed = installed_version()
    relation = "a different version from"
    if is_older(running, installed):
        relation = "older than"
    elif is_older(installed, running):
        relation = "newer than"
    return f"the running node ({printable(running, 40)}) is {relation} the installed program ({installed})"


def upgrade_hint(data: Path) -> str:
    """Return the advice on completing an upgrade, as in docs/reference/upgrading.md."""
    from p2pmods.cli.installer.service.activation import is_started_by_on
    from p2pmods.store.datadir.node_leases import is_leased

    if is_started_by_on(data) and not is_leased(data):  # `on` does not restart a node that another command is using.
        return f"run `{suggest('on')}`"
    return restart_hint(data)


def restart_hint(data: Path) -> str:
    """Return the advice on restarting the node of `data`, which is simpler if the service runs it."""
    from p2pmods.cli.installer.service.settings import settings_for
    from p2pmods.cli.installer.service.systemd_unit_lookup import unit_of

    if settings_for(data) is not None:
        return f"restart the node: run `{suggest('stop')}`, then `{suggest('start')}`"
    if (unit := unit_of(data)) is not None:
        return f"run `{unit.command('restart')}`"
    return f"stop the node with `{suggest('stop')}`, then start it again"
