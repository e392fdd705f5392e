"""`p2pmods setup`, `setup --undo` and `setup --print`: put the node first in GOPROXY, undo that, or preview it."""

from __future__ import annotations

import contextlib
import os
from dataclasses import replace
from typing import TYPE_CHECKING

import click

from p2pmods.base.errors import UsageError, UserError
from p2pmods.base.problems import Problem
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.client.settings_and_store import load_settings
from p2pmods.cli.doctor.finding import go_set_command
from p2pmods.cli.installer.apply import apply
from p2pmods.cli.installer.go.editor import Change, Stage, read_state
from p2pmods.cli.installer.go.goprivate import (
    describe_private_edits,
    is_strict,
    kept_private_rows,
    node_route_obstacle,
    override_warnings,
    shared_via_git,
    team_paths,
)
from p2pmods.cli.installer.go.goproxy import (
    manual_undo_command,
    overriding_variable,
    private_lists_to_restore,
    redacted_command,
    redacted_value,
    require_effect,
    restore_commands,
)
from p2pmods.cli.installer.go.sumdb_fallback import fallback_problem
from p2pmods.cli.installer.listen_port import ensure_free_port, replacement_port
from p2pmods.cli.installer.machine import Machine
from p2pmods.cli.installer.plan import Difference, plan_go
from p2pmods.cli.installer.service.activation import held_address, start_hint
from p2pmods.cli.installer.service.lingering import planned_step
from p2pmods.cli.installer.service.settings import settings_for
from p2pmods.cli.installer.store_python import redirected_data_problems
from p2pmods.cli.installer.wanted import Goal, derive
from p2pmods.cli.options import Flags, json_option, with_settings
from p2pmods.cli.terminal.output import echo, echo_command, echo_json, print_messages, print_rows, table
from p2pmods.config.state.setup_record import FILE_NAME, PrivateVia, SetupRecord, read_setup_record
from p2pmods.config.values.team_patterns import split_patterns, subtract_patterns
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.patterns import Patterns

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from pathlib import Path

    from p2pmods.base.reports.cli_json_output import SetupReport
    from p2pmods.config import Config


@click.option("--strict", is_flag=True, help="Use only the node, with no fallback proxy.")
@click.option("--undo", "is_undo", is_flag=True, help="Restore your previous Go settings.")
@click.option("--print", "is_preview", is_flag=True, help="Show the change without making it.")
@json_option
@with_settings
def setup(flags: Flags, *, strict: bool, is_undo: bool, is_preview: bool, as_json: bool) -> None:
    """Puts the node first in GOPROXY with `go env -w`, so that you no longer need `p2pmods run`. If the node is not
    running, `go` falls back to your previous proxy. This is one step of `p2pmods join`, and `p2pmods off` undoes it.

    Examples:
      p2pmods setup
      p2pmods setup --print  # preview the change
      p2pmods setup --undo   # restore your previous GOPROXY
    """
    if is_undo and (strict or is_preview):
        raise UsageError(f"--undo cannot be combined with --strict or --print\nhint: run `{suggest('setup --undo')}`")
    if as_json and not is_preview:
        raise UsageError(f"--json requires --print\nhint: run `{suggest('setup --print --json')}`")
    if is_preview:
        show(flags, strict=strict, as_json=as_json)
    elif is_undo:
        undo(flags)
    else:
        _use_node(flags, Goal.STRICT if strict else Goal.FALLBACK)


def _use_node(flags: Mapping[str, object], goal: Goal) -> None:
    """Put the node first in GOPROXY and record the old value."""
    ensure_free_port(flags)
    config = load_settings(flags, show_notices=False)
    machine = Machine(config)
    change = plan_go(machine, goal)
    require_effect(change, config)
    assert change.record is not None
    outcome = apply(Difference(machine, goal, change))
    print_messages(outcome.messages)
    _require_edited(change)
    new = redacted_value(change.record.written, config)
    if change.proxy_edit:
        echo("The `go` command now uses p2pmods.")
        rows = [("Old GOPROXY", redacted_value(change.state.goproxy, config)), ("New GOPROXY", new)]
    else:
        echo("The `go` command is already set up to use p2pmods.")
        rows = [("GOPROXY", new)]
    manual = manual_undo_command(change, config)
    _print_commands([*rows, ("Undo", f"`{suggest('setup --undo')}`, or without p2pmods: {manual}")])
    echo()
    print_messages([*sharing_lines(config), *node_lines(config, change.record), *describe_private_edits(change)])
    print_messages(setup_warnings(outcome.done))


def _require_edited(change: Change) -> None:
    if change.is_left_to_user:
        raise UserError("cannot change Go's settings", hint="make the changes above")


def _print_commands(rows: list[tuple[str, str]]) -> None:
    for line in table(rows, indent="  "):
        echo_command(line)


def setup_warnings(done: Difference) -> Iterator[str]:
    """Yield a warning for each thing that does not work although the node is now in GOPROXY."""
    config = done.machine.config
    yield from override_warnings(team_paths(config.data).private_patterns(), os.environ)
    direct = shared_via_git(config.data, os.environ)
    if direct and done.machine.private_via is not PrivateVia.GIT:
        if (obstacle := node_route_obstacle(os.environ)) is not None:
            yield f"`go` downloads {direct} from your Git host, because {obstacle}."
        elif done.is_strict and done.machine.node_lacks("commands"):
            yield (
                "warning: the running node is too old to serve private modules to the `go` command\n"
                f"hint: restart the node, then run `{suggest('team setup')}`"
            )
        else:
            yield (
                f"`go` downloads {direct} from your Git host.\n"
                f"hint: keep that route with `{suggest('team setup --private-via git')}`, or change it with "
                "`--private-via node`"
            )
    if (problem := fallback_problem(config, read_setup_record(config.data))) is not None:
        yield f"warning: {problem}"
    for redirected in redirected_data_problems():
        yield f"warning: {redirected}"


def explain_stopped_node(data: Path) -> bool:
    """Print which downloads fail now that the node is stopped, and what to run. Return False if none do."""
    with contextlib.suppress(UserError):
        if is_strict(data, os.environ):
            echo("Until the node runs again, `go` cannot download modules, because the node is its only proxy.")
            echo(f"hint: {start_hint(data)}, or return to your previous proxy with `{suggest('off')}`")
            return True
        record = read_setup_record(data)
        if record and (problem := fallback_problem(load_settings({"data": str(data)}, show_notices=False), record)):
            print_messages([f"warning: {problem._replace(hint=start_hint(data))}"])
            return True
    return False


def node_lines(config: Config, record: SetupRecord) -> list[str]:
    """Explain why `go` would not find the node at the address in GOPROXY. The list is empty if it would."""
    from p2pmods.cli.commands.health.doctor import check_port, check_set_up_node  # This is slow to load.

    try:
        node = find_node(config.data)
    except UserError as error:
        return [f"warning: {error}"]
    on_demand = node is None and held_address(config.data) is not None
    findings = [
        check_set_up_node(config, record, node, on_demand=on_demand),
        check_port(config, node, on_demand=on_demand),
    ]
    return [str(Problem(f"warning: {finding.text}", finding.advice)) for finding in findings if finding.remedy]


def sharing_lines(config: Config) -> list[str]:
    """Describe what peers can see and download, or why peer sharing is off."""
    from p2pmods.node.mesh_parts import mesh_problem

    problem = mesh_problem(config)
    if problem is not None or config.sumdb is None:
        text, hint, _ = problem or Problem("")
        return [str(Problem(f"Peer sharing is off: {text}.", hint))]
    patterns = ",".join(dict.fromkeys(split_patterns(config.private)))
    private = f", except {patterns}" if patterns else ", because no private patterns are set"
    return [
        f"Peers can see the path of every module you request{private}.",
        f"Peers can download your cached modules that were verified by {config.sumdb.name}.",
        *([] if patterns else ["hint: list your private modules in GOPRIVATE to hide their paths"]),
        f"hint: turn off peer sharing with `{suggest('config set mesh false')}`",
    ]


def undo(flags: Mapping[str, object], goal: Goal = Goal.UNDONE) -> None:
    """Remove the node from GOPROXY. Only `setup --undo` also removes the teams' paths from Go's private lists."""
    config = load_settings(flags, show_notices=False)
    machine = Machine(config)
    change = plan_go(machine, goal)
    edit = change.proxy_edit
    if edit is None:
        echo("Nothing to undo for GOPROXY: Go's env file does not list this node.")
    elif not change.is_left_to_user:
        echo(f"Restoring GOPROXY with `{redacted_command(edit, config)}`.")
    outcome = apply(Difference(machine, goal, change))
    print_messages(outcome.messages)
    _require_edited(change)
    kept = kept_private_rows(derive(machine, goal).private, change) if goal is Goal.REMOVED else []
    print_rows([("GOPROXY", redacted_value(read_state(config.data, os.environ).goproxy, config)), *kept])
    print_messages(describe_private_edits(change))
    if machine.go.damage is not None:
        echo(f"warning: {FILE_NAME} was damaged, so your GOPROXY from before the setup is unknown")
        where = f"; it may still be in {outcome.backup}" if outcome.backup and goal is Goal.UNDONE else ""
        echo(f"hint: if it was not the one above, restore it with `go env -w GOPROXY=…`{where}")
    if change.added != machine.go.added:
        with contextlib.suppress(UserError):  # The list of teams may be damaged.
            print_messages(_exposure_warnings(config.data))
    if edit is not None and (variable := overriding_variable(change, config)) is not None:
        raise UserError(
            f"Go's settings were restored, but the environment variable GOPROXY={variable} overrides them\n"
            "hint: unset it"
        )


def _exposure_warnings(data: Path) -> Iterator[str]:
    goprivate = GoSettings(os.environ).get("GOPRIVATE")
    if paths := subtract_patterns(team_paths(data).private_patterns(), Patterns(goprivate)):
        yield (
            f"warning: `go` can now send your team's private module paths ({paths}) to public servers\n"
            f"hint: keep them private with `{go_set_command('GOPRIVATE', f'{goprivate},{paths}'.lstrip(','))}`"
        )


def show(flags: Mapping[str, object], *, strict: bool, as_json: bool) -> None:
    """Print what setup would do, without changing anything."""
    config = load_settings(flags, show_notices=False)
    if (new_port := replacement_port(flags)) is not None:
        config = replace(config, listen=replace(config.listen, port=new_port))
    change = plan_go(Machine(config), Goal.STRICT if strict else Goal.FALLBACK)
    state = change.state
    wanted = change.record
    assert wanted is not None
    # The real run would create a different token.
    is_new_token = wanted.strict and not (state.record and state.record.strict)
    written = f"{wanted.node}/TOKEN" if is_new_token else wanted.written
    if as_json:
        node_args = ["--data", str(config.data), "--listen", str(config.listen)]
        in_file = state.file.get("GOPROXY")
        lists = private_lists_to_restore(change)
        report: SetupReport = {
            "goproxy": redacted_value(state.goproxy, config),
            "in_go_env_file": in_file and redacted_value(in_file, config),
            "set_up": state.record is not None,
            "would_be": redacted_value(written, config),
            "command": _command(written, {}, config, ["setup", *["--strict"] * strict, *node_args]),
            "undo": _command(wanted.before, lists, config, ["setup", "--undo", *node_args]),
        }
        echo_json(report)
        return
    edits = [replace(edit, value=written) if edit.stage is Stage.PROXY else edit for edit in change.edits]
    commands = [redacted_command(edit, config) for edit in edits] or ["none (already set up)"]
    echo("This is a preview. Nothing was changed.")
    _print_commands(
        [
            ("Current GOPROXY", redacted_value(state.goproxy, config)),
            *(("Command", command) for command in commands),
            ("Undo", manual_undo_command(change, config)),
        ]
    )
    if (service := settings_for(config.data)) is not None and (step := planned_step(service, strict=strict)):
        print_rows([("Service", step)])
    if (variable := overriding_variable(change, config)) is not None:
        echo(f"warning: setup would fail, because the environment variable GOPROXY={variable} overrides `go env -w`")
        echo("hint: unset it (check your shell's startup files)")


def _command(
    value: str | None, others: Mapping[str, str | None], config: Config, fallback_args: list[str]
) -> list[str]:
    """Return the `go` command that sets GOPROXY to `value` and writes `others`.

    If that would reveal a secret or take two commands, return the p2pmods command with `fallback_args` instead.
    """
    is_printable = value is None or redacted_value(value, config) == value
    first, *more = restore_commands({"GOPROXY": value, **others})
    return first if is_printable and not more else ["p2pmods", *fallback_args]
