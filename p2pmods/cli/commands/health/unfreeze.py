"""`p2pmods alarms unfreeze`: accept records again from a checksum database that signed conflicting trees."""

from __future__ import annotations

import shutil
from typing import TYPE_CHECKING

import click

from p2pmods.base.errors import UserError, printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.client.settings_and_store import data_directory
from p2pmods.cli.commands.health.alarms import active_alarms, tree_rows
from p2pmods.cli.installer.service.lifecycle import (
    installed_settings_for,
    load_node_settings,
    restart_service,
    stop_node,
    wait_and_find_node,
)
from p2pmods.cli.options import data_option, yes_option
from p2pmods.cli.terminal.output import echo, print_rows, require_yes
from p2pmods.proxy.alarms.kinds import alarm_subject
from p2pmods.store.datadir.node_leases import is_leased

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.config import Config


@click.option(
    "--trust",
    type=click.Choice(["local", "conflicting"]),
    default="local",
    show_default=True,
    help="Trust this one of the two trees that `p2pmods alarms show` lists.",
)
@yes_option
@data_option
def unfreeze(data: Path | None, trust: str, *, skip_confirmation: bool) -> None:
    """The node freezes a checksum database that has signed two conflicting trees. First find out which tree other
    users see. This command asks for confirmation, clears the alarm and restarts the node. The evidence is kept.

    Examples:
      p2pmods alarms unfreeze
      p2pmods alarms unfreeze --trust conflicting
    """
    from p2pmods.node.control.alarm_commands import clear_alarms
    from p2pmods.store.files.sumdb import SumdbFiles

    trusts_local = trust == "local"
    directory = data_directory(data)
    node = wait_and_find_node(directory)
    service = installed_settings_for(directory)
    alarms = [alarm for alarm in active_alarms(directory)["alarms"] if (alarm["facts"] or {}).get("frozen")]
    if not alarms:
        echo("The checksum database is not frozen.")
        return
    if node is not None and (service is None or is_leased(directory)):
        raise UserError(
            "cannot unfreeze the checksum database while the node runs in the foreground or for another command",
            hint=f"stop the node with `{suggest('stop')}`, then run this command again",
        )
    config = load_node_settings(directory)  # An invalid setting must not stop a working node.
    names = [alarm_subject(alarm["id"]) for alarm in alarms]
    databases = [SumdbFiles(directory, name) for name in names]  # This checks that the names are safe in a path.
    remembered = [] if trusts_local else _go_state(config, names)
    for name, alarm in zip(names, alarms, strict=True):
        echo(f"{printable(name)} signed two conflicting trees:")
        print_rows(tree_rows(alarm["facts"] or {}))
    choice = "keeps the local tree" if trusts_local else "deletes the local tree"
    echo(f"This {choice} and accepts new records again. Continue only if you know which tree other users see.")
    for path in remembered:
        echo(f"It also deletes {path}, where `go` remembers the local tree.")
    require_yes(skip=skip_confirmation)
    if node is not None:
        stop_node(node, directory)
    try:
        from p2pmods.cli.client.stopped_node import opened_store

        with opened_store(directory, None) as store:  # Its lock keeps a node from starting meanwhile.
            for path in remembered:
                shutil.rmtree(path)
            for database in databases:
                database.unfreeze(forgets_log=not trusts_local)
            clear_alarms(store, [alarm["id"] for alarm in alarms])
        echo(f"Unfroze {printable(', '.join(names))}. The evidence remains in {directory / 'evidence'}.")
    finally:
        if node is not None and service is not None:
            echo(f"Restarted the node. It is running at {restart_service(service).api}.")


def _go_state(config: Config, names: list[str]) -> list[Path]:
    """Return the directories in which `go` remembers the databases. The node reads them, and would freeze again."""
    roots = [
        config.gopath and config.gopath / "pkg",
        config.module_cache and config.module_cache / "cache" / "download",
    ]
    return [path for root in filter(None, roots) for name in names if (path := root / "sumdb" / name).is_dir()]
