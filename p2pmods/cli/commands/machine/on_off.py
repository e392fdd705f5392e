"""`p2pmods off` and `p2pmods on`: take the node out of use, and set it up, put it back or repair it."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from p2pmods.base.errors import UserError, printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.client.parallel_nodes import parallel_nodes
from p2pmods.cli.client.settings_and_store import data_directory
from p2pmods.cli.client.version_check import other_running_version
from p2pmods.cli.commands.machine.init import set_up_machine
from p2pmods.cli.commands.machine.init_plan import Request
from p2pmods.cli.commands.machine.setup import setup_warnings
from p2pmods.cli.commands.teams.team_plan import current_teams, setup_advice
from p2pmods.cli.installer.apply import apply
from p2pmods.cli.installer.go.editor import AWAITS_EDITS, read_state
from p2pmods.cli.installer.go.goprivate import kept_private_rows, override_warnings
from p2pmods.cli.installer.go.goproxy import overriding_variable, redacted_value, require_effect
from p2pmods.cli.installer.hint_removal import remove_all_hints
from p2pmods.cli.installer.plan import Difference, is_in_go_settings, observe, plan_go, plan_on
from p2pmods.cli.installer.service.lifecycle import replace_if_frozen
from p2pmods.cli.installer.service.settings import settings_for
from p2pmods.cli.installer.service.systemd_unit_lookup import unit_of
from p2pmods.cli.installer.service_plan import changed_variables
from p2pmods.cli.installer.wanted import Goal, derive
from p2pmods.cli.options import data_option, yes_option
from p2pmods.cli.terminal.output import confirm, echo, print_messages, print_rows, warn
from p2pmods.cli.terminal.streams import is_stdin_terminal
from p2pmods.config.state.off_record import is_off
from p2pmods.config.state.setup_record import read_setup_record
from p2pmods.node.control.nearby_report import OPEN_EVERYWHERE, closing_advice, is_open_everywhere
from p2pmods.node.control.verdict import go_report
from p2pmods.store.datadir.lifecycle import is_locked

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.cli.installer.go.editor import Change
    from p2pmods.cli.installer.machine import Machine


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
    if not (was_off or is_set_up or is_locked(directory) or settings_for(directory) or parallel_nodes(directory)):
        remove_all_hints(directory)  # A node that was run by hand may have left them.
        echo("p2pmods is not in use, so there is nothing to turn off.")
        return
    machine = observe(directory)
    change = plan_go(machine, Goal.OFF) if is_set_up else None
    outcome = apply(Difference(machine, Goal.OFF, change))
    rows = _go_rows(machine, change) if change else []
    echo(f"p2pmods is {'already ' * was_off}off. Your cache and your team are kept.")
    print_rows([("Node", "stopped; it does not start at login"), *rows])
    print_messages(outcome.messages)
    echo(f"hint: turn it on again with `{suggest('on')}`")


def _go_rows(machine: Machine, change: Change) -> list[tuple[str, str]]:
    """Describe Go's settings after `off`, and warn about the variables of this shell that override them."""
    config = machine.config
    data = config.data
    private = derive(machine, Goal.OFF).private
    variable = overriding_variable(change, config)
    if variable is not None and go_report(data, os.environ, f"http://{config.listen}")["uses_node"]:
        warn(f"this shell's GOPROXY={variable} still lists the node\nhint: unset it")
    print_messages(override_warnings(private, os.environ))
    rows = [("GOPROXY", redacted_value(read_state(data, os.environ).goproxy, config))]
    return [*rows, *kept_private_rows(private, change)]


@yes_option
@data_option
def on(data: Path | None, *, skip_confirmation: bool) -> None:
    """On a new machine, offers to set up a node that keeps your projects buildable offline. It is closed to the LAN
    until you run `p2pmods team create` or `p2pmods join`.

    Otherwise, starts the node, undoes `p2pmods off` and repairs a setup that has changed. This machine stays in its
    teams. A GOPROXY that you have saved since then becomes the node's upstream. On a terminal and without --yes, also
    offers to save changed variables, such as P2PMODS_LOG, for the node.

    Examples:
      p2pmods on
      p2pmods on --yes
    """
    directory = data_directory(data)
    was_frozen = replace_if_frozen(directory)
    if not can_set_up_alone(directory):
        may_ask = is_stdin_terminal() and not skip_confirmation
        saves_variables = may_ask and _ask_about_variables(directory)
        advice = setup_advice(directory, "make `go` use the node")
        _turn_on(directory, advice, was_frozen=was_frozen, saves_variables=saves_variables)
    elif skip_confirmation or is_stdin_terminal():
        set_up_alone(directory, skip_confirmation=skip_confirmation)
    else:
        advice = f"run `{suggest('on --yes')}` to set up this machine without a team"
        _turn_on(directory, advice, was_frozen=was_frozen)


def set_up_alone(data: Path, *, skip_confirmation: bool) -> None:
    set_up_machine(Request({"data": str(data)}, is_alone=True), skip_confirmation=skip_confirmation)


def can_set_up_alone(data: Path) -> bool:
    """Return whether there is no setup to restore, and no team or server that a new one would cut off."""
    if is_off(data) or read_setup_record(data) is not None or current_teams(data):
        return False
    if observe(data).config.seed:
        return False
    if settings_for(data) is None:
        return unit_of(data) is None
    return other_running_version(data) is None  # After an upgrade, `on` restarts the node without a question.


def _ask_about_variables(data: Path) -> bool:
    """Return whether the user wants the service to take this shell's variables, which may be for one project only."""
    names = changed_variables(data)
    if not names:
        return False
    echo(f"These variables differ between this shell and the node: {printable(', '.join(names), 2000)}")
    return confirm("Make the node use this shell's values?")


def _turn_on(directory: Path, advice: str, *, was_frozen: bool, saves_variables: bool = False) -> None:
    """Restore the earlier setup. `advice` says what to do if there is none."""
    was_off = is_off(directory)
    if not was_off and read_setup_record(directory) is None and settings_for(directory) is None:
        raise UserError("p2pmods is not set up yet", hint=advice)
    difference = plan_on(directory, saves_variables=saves_variables)
    if difference.go and difference.go.proxy_edit:
        require_effect(difference.go, difference.machine.config)
    outcome = apply(difference)
    assert outcome.node is not None
    done = outcome.done
    is_left_to_user = done.go is not None and done.go.is_left_to_user
    repairs = [] if was_off or is_left_to_user else done.repairs()
    if was_frozen:
        repairs.insert(0, "Replace the node, which was not responding")
    rows = [("Node", f"running at {outcome.node.api}"), *(("Repair", text) for text in repairs)]
    if done.go is None or not (done.go.record or done.go.proxy_edit):
        notes = [f"hint: {advice}"]
    elif variable := overriding_variable(done.go, done.machine.config):
        notes = [f"warning: this shell's GOPROXY={variable} overrides Go's settings\nhint: unset it"]
    else:
        rows.append(("Go", AWAITS_EDITS if is_left_to_user else "uses the node"))
        notes = list(setup_warnings(done))
    if is_open_everywhere(outcome.node.get("peers")):
        rows.append(("LAN", OPEN_EVERYWHERE))
        notes.append(f"hint: {closing_advice()}")
    was_on = not was_off and not (done.service and done.service.lines)
    echo("p2pmods is on, and its setup was repaired." if repairs else f"p2pmods is {'already ' * was_on}on.")
    print_rows(rows)
    print_messages([*outcome.messages, *notes])
