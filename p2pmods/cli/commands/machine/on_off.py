"""`p2pmods off` and `p2pmods on`: take the node out of use, and put it back.

`go` keeps working if either is killed: `off` changes Go's settings before it stops the node, and `on` changes them
after it has started the node. DATA/off.json is written first and deleted last, so that either can be run again.
"""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from p2pmods.base.errors import UserError
from p2pmods.base.suggested_commands import setup_hint, suggest
from p2pmods.cli.client.settings_and_store import data_directory, load_settings
from p2pmods.cli.commands.lifecycle.service import ensure_running, stop_for_good
from p2pmods.cli.commands.machine.setup import is_in_go_settings, remove_from_go_settings, setup_warnings
from p2pmods.cli.commands.teams.team_plan import init_hint
from p2pmods.cli.go.editor import Wanted, apply, plan, read_state
from p2pmods.cli.go.goprivate import override_warnings, team_paths
from p2pmods.cli.go.goproxy import (
    mode_for_teams,
    overriding_variable,
    plan_removal,
    plan_setup,
    redacted_value,
    require_effect,
)
from p2pmods.cli.options import data_option
from p2pmods.cli.rollback import Rollback
from p2pmods.cli.service.lifecycle import disable_service, follow_strict_mode, load_node_settings
from p2pmods.cli.service.lingering import follow_lingering
from p2pmods.cli.service.settings import settings_for
from p2pmods.cli.terminal.output import echo, print_messages, table, warn
from p2pmods.config.data_directory import make_data_directory
from p2pmods.config.off_record import OffRecord, delete_off_record, is_off, read_off_record, write_off_record
from p2pmods.config.setup_record import read_setup_record
from p2pmods.config.team_patterns import NO_PATTERNS
from p2pmods.node.control.verdict import go_report
from p2pmods.store.datadir.lifecycle import is_locked

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.cli.go.editor import Change
    from p2pmods.config import Config


@data_option
def off(data: Path | None) -> None:
    """Restores your previous GOPROXY, stops the node and keeps it from starting at login. Your team's private module
    paths stay in GOPRIVATE, so that `go` does not send them to public servers. `p2pmods on` undoes this.

    Examples:
      p2pmods off
    """
    directory = data_directory(data)
    was_off = is_off(directory)
    is_set_up = is_in_go_settings(directory)
    if not (was_off or is_set_up or is_locked(directory) or settings_for(directory)):
        echo("p2pmods is not in use, so there is nothing to turn off.")
        return
    make_data_directory(directory)
    rows = _leave_go_settings(directory) if is_set_up else []
    if not is_off(directory):
        write_off_record(directory, OffRecord())
    disable_service(directory)
    stop_for_good(directory)
    echo(f"p2pmods is {'already ' * was_off}off. Your cache and your team are kept.")
    for line in table([("Node", "stopped; it does not start at login"), *rows], indent="  "):
        echo(line)
    print_messages(follow_lingering(directory))
    echo(f"hint: turn it on again with `{suggest('on')}`")


def _leave_go_settings(data: Path) -> list[tuple[str, str]]:
    """Remove the node from GOPROXY, but keep the teams' paths private. Return rows that describe the result."""
    config = load_settings({"data": str(data)}, show_notices=False)
    state = read_state(data, os.environ)
    private = NO_PATTERNS
    with suppress(UserError):  # If the list of teams is damaged, the patterns that were added earlier still stay.
        private = team_paths(data).private_patterns()
    found = state.file.get("GOPROXY")
    edits = plan_removal(config, state, everything=False).edits
    left = next((edit.value for edit in edits if edit.name == "GOPROXY"), found)
    change = plan(state, Wanted(left, None, private, kept=state.added_patterns))
    if not is_off(data):
        write_off_record(data, OffRecord(state.record, found, left))
    remove_from_go_settings(change)
    variable = overriding_variable(change, config)
    if variable is not None and go_report(data, variable, f"http://{config.listen}")["uses_node"]:
        warn(f"this shell's GOPROXY={variable} still lists the node\nhint: unset it")
    print_messages(override_warnings(private, os.environ))
    rows = [("GOPROXY", redacted_value(read_state(data, os.environ).goproxy, config))]
    return [*rows, ("GOPRIVATE", f"still has {private}, so that these paths stay private")] if private else rows


@data_option
def on(data: Path | None) -> None:
    """Undoes `p2pmods off`: starts the node, restores its service and makes the `go` command use it as before.

    Examples:
      p2pmods on
    """
    directory = data_directory(data)
    record = read_off_record(directory)
    if record is None and read_setup_record(directory) is None and settings_for(directory) is None:
        raise UserError("p2pmods is not set up yet", hint=setup_hint())
    if record is not None:
        _plan_return(load_node_settings(directory), record)  # Fail before anything is changed.
    node, _ = ensure_running(directory, reinstalls=True)
    rows = [("Node", f"running at {node.api}")]
    warnings = []
    config = load_node_settings(directory)  # The node may have moved to a free port.
    if record is not None and (change := _plan_return(config, record)) is not None:
        with Rollback() as rollback:
            apply(change, rollback, os.environ)
        rows.append(("Go", "uses the node"))
        warnings = list(setup_warnings(config, change))
    elif read_setup_record(directory) is None:
        advice = init_hint(directory, f"run `{suggest('init')}` to make `go` use the node")
        warnings = [f"hint: {advice}"]
    follow_strict_mode(directory)
    delete_off_record(directory)
    echo(f"p2pmods is {'already ' * (record is None)}on.")
    for line in table(rows, indent="  "):
        echo(line)
    print_messages(warnings)


def _plan_return(config: Config, record: OffRecord) -> Change | None:
    """Return the change that restores Go's settings, or None if `off` did not change them. Raises UserError.

    A proxy that the user has chosen in the meantime becomes the node's upstream.
    """
    if record.found == record.left:
        return None
    state = read_state(config.data, os.environ)
    teams = team_paths(config.data)
    setup = record.setup
    if setup is None or setup.written != record.found:  # The user had listed the node by hand.
        if state.file.get("GOPROXY") != record.left:
            return None
        return plan(state, Wanted(record.found, setup, teams.private_patterns(), kept=state.added_patterns))
    as_before = replace(state, record=setup, file={"GOPROXY": setup.written})
    mode = mode_for_teams(as_before, needs_strict=setup.strict and bool(teams.patterns()))
    change = plan_setup(config, replace(state, record=state.record or setup), teams, mode)
    return require_effect(replace(change, state=state), config)
