"""`p2pmods start`, `stop`, `restart` and `service`: run the node in the background, and stop or restart it."""

from __future__ import annotations

import os
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from p2pmods.base.errors import UserError
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.client.parallel_nodes import stop_parallel_nodes
from p2pmods.cli.client.settings_and_store import (
    data_directory,
    load_service_settings,
    point_hints_at,
    version_check_pending,
)
from p2pmods.cli.client.version_check import describe_mismatch, other_running_version, warn_if_node_differs
from p2pmods.cli.commands.machine.setup import explain_stopped_node
from p2pmods.cli.commands.teams.team_plan import setup_advice
from p2pmods.cli.installer.apply import apply, restart_node
from p2pmods.cli.installer.listen_port import goproxy_port, move_goproxy
from p2pmods.cli.installer.machine import Machine
from p2pmods.cli.installer.plan import Difference
from p2pmods.cli.installer.service import lingering
from p2pmods.cli.installer.service.activation import activate, held_address, start_hint
from p2pmods.cli.installer.service.environment import extra_variables, variable_problems
from p2pmods.cli.installer.service.fallback import login_problem
from p2pmods.cli.installer.service.lifecycle import (
    cancel_restart,
    check_lasting,
    installed_settings,
    installed_settings_for,
    is_installed,
    remove_service,
    replace_if_frozen,
    stop_or_kill,
    wait_and_find_node,
    wait_for_node,
)
from p2pmods.cli.installer.service.managers import Systemd, manager_of, node_command, service_manager
from p2pmods.cli.installer.service.restarter import Restarter
from p2pmods.cli.installer.service.settings import (
    ServiceSettings,
    read_settings,
    saved_settings,
    settings_file,
    settings_for,
    start_record,
)
from p2pmods.cli.installer.service.systemd_unit_lookup import find_systemd_unit, restart_unit, running_unit
from p2pmods.cli.installer.service_plan import ServicePlan, plan_new_service, plan_saved_service
from p2pmods.cli.installer.wanted import Goal
from p2pmods.cli.options import data_option, json_option, print_group_help, with_settings
from p2pmods.cli.terminal.output import (
    date,
    duration,
    echo,
    echo_json,
    hint_lines,
    print_messages,
    print_rows,
    warn,
)
from p2pmods.config.state.off_record import is_off
from p2pmods.config.state.setup_record import read_setup_record
from p2pmods.config.values.values import DEFAULT_HOST, PUBLIC_SWARM
from p2pmods.store.datadir.node_leases import is_leased

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.base.reports.cli_json_output import ServiceReport
    from p2pmods.cli.client.control_api import RunningNode

_WAS_IN_USE: Final = "Another p2pmods command, such as `run` or `get`, was using it and may now fail."


def group() -> None:
    """The service starts the node at login and restarts it after a crash. It is a systemd user unit on Linux, a
    launchd agent on macOS and a scheduled task on Windows.

    Examples:
      p2pmods service install
      p2pmods service status
    """
    print_group_help()


@with_settings
def install(flags: Mapping[str, object]) -> None:
    """Saves the given node flags and this shell's p2pmods, Go, Git and proxy environment variables for the service.
    Run the command again to change them. A node that is already running is stopped first.

    Examples:
      p2pmods service install
      p2pmods service install --peer 10.1.2.3
    """
    plan = plan_new_service(flags)
    settings = plan.settings
    data = settings.data
    for problem in (*plan.config.notices, *variable_problems(plan.config, settings.environ)):
        warn(str(problem))
    node = _apply(plan)
    _follow_with_goproxy(data, node)
    rows = [
        ("Service", str(service_manager().installed())),
        ("Node", f"running at {node.api}"),
        ("Settings", f"{settings_file()} (your flags and variables; only you can read it)"),
        ("", "The node also reads config.toml each time it starts."),
        ("Variables", settings.variable_names),
    ]
    hints = lingering.hints(settings)
    if read_setup_record(data) is None:
        hints.append(setup_advice(data, "make the `go` command use the node"))
    echo("Installed the service. It starts the node at login and restarts it after a crash.")
    print_rows(rows)
    _print_if_open(node)
    print_messages(hint_lines(*hints))


def _print_if_open(node: RunningNode) -> None:
    if any(swarm["name"] == PUBLIC_SWARM.name for swarm in node.get("swarms")["swarms"]):
        echo("It is open to the LAN: any p2pmods node can see and download the public modules that you use.")


def _apply(plan: ServicePlan) -> RunningNode:
    outcome = apply(Difference(Machine(plan.config), Goal.RUNNING, None, plan))
    print_messages(outcome.messages)
    assert outcome.node is not None
    return outcome.node


def _restart(settings: ServiceSettings) -> RunningNode:
    node, warnings = restart_node(settings)
    print_messages(warnings)
    return node


def remove() -> None:
    """The cache and your Go settings are kept. To remove those too, use `p2pmods uninstall`.

    Examples:
      p2pmods service remove
    """
    if not is_installed():
        echo("The service is not installed.")
        return
    settings = remove_service()
    echo("Removed the service. The node no longer starts automatically.")
    print_messages(lingering.undo_lingering())
    if settings is not None:
        echo(f"Its data is still in {settings.data}.")
        if settings.all_flags.get("swarm", "public") != "public":
            warn(
                "the `swarm` setting was saved only for the service, so the next node may join the public swarm\n"
                f"hint: save it with `{suggest('config set swarm INVITE')}`"
            )
        if (record := read_setup_record(settings.data)) is not None:
            point_hints_at(settings.data)
            echo(f"GOPROXY still lists {'only the node, so downloads will fail' if record.strict else 'the node'}.")
            echo(f"hint: restore your previous GOPROXY with `{suggest('off')}`")


def start_quietly() -> None:
    """Unlike `p2pmods start`, this prints only problems, and does nothing while p2pmods is off.

    Examples:
      p2pmods service start
    """
    if (saved := saved_settings()) is not None and is_off(saved.data):
        return
    settings = installed_settings()
    if settings is None:
        raise UserError("the service is not installed", hint=setup_advice(data_directory(None), "install it"))
    point_hints_at(settings.data)
    if wait_and_find_node(settings.data) or not activate(settings.data):  # Several shells may do this at once.
        _ensure_running(settings.data)


@data_option
def start(data: Path | None) -> None:
    """Uses the service if one is installed. Does nothing if the node is running, and does not make
    the `go` command use it. On a machine that is not set up, the node shares public modules with any node on the
    LAN. `p2pmods on` sets up one that is closed to the LAN.

    Examples:
      p2pmods start
    """
    directory = data_directory(data)
    _check_not_off(directory)
    is_replaced = replace_if_frozen(directory)
    node, is_started = _ensure_running(directory)
    is_new = is_replaced or is_started
    echo(f"{'Started the node. It is' if is_new else 'The node is already'} running at {node.api}.")
    _print_if_open(node)
    if is_new and read_setup_record(directory) is None:
        echo(f"hint: {setup_advice(directory, 'make `go` use it and to start it at login')}")
    elif not is_new:
        _warn_if_goproxy_differs(directory, node)


def _ensure_running(data: Path) -> tuple[RunningNode, bool]:
    """Return the node of `data`, and whether it had to be started. Without a service, it is a detached process."""
    if (node := wait_and_find_node(data)) is not None:
        check_lasting(node, data)
        return node, False
    settings = installed_settings_for(data)
    node = _restart(settings) if settings else _apply(plan_saved_service(data).in_background())
    _follow_with_goproxy(data, node)
    return node, True


def _check_not_off(data: Path) -> None:
    if is_off(data):
        raise UserError("p2pmods is off", hint=start_hint(data))


@json_option
def status(*, as_json: bool) -> int:
    """Exits with status 1 unless it is both installed and running.

    Examples:
      p2pmods service status
    """
    settings = read_settings(settings_file())
    location = manager_of(settings).installed()
    data = data_directory(None) if settings is None else settings.data
    point_hints_at(data)
    warn_if_node_differs(data)
    node = find_node(data)
    held = held_address(data)
    since = None if node is None else time.time() - (node.get("status")["uptime_s"] or 0)
    if as_json:
        report: ServiceReport = {
            "installed": location,
            "running": node is not None,
            "since": since,
            "data": str(data),
            "socket": None if held is None else str(held),
            "background": settings is not None and settings.is_background,
        }
        echo_json(report)
    else:
        running = "not running" if held is None else "not running (the next request starts it)"
        if node is not None and since is not None:
            running = f"running at {node.api} since {date(since)} ({duration(time.time() - since)})"
        echo("The service is installed." if location else "The service is not installed.")
        rows = [*([("Service", location)] if location else []), ("Node", running), ("Data directory", str(data))]
        if held is not None:
            rows.insert(1, ("Socket", f"{held} (stays open while the node is stopped)"))
        if settings is not None:
            rows.append(("Variables", settings.variable_names))
        print_rows(rows)
        if location and settings and not is_off(data) and (problem := login_problem(settings)) is not None:
            print_messages([f"warning: {problem}"])
        if location is None:
            echo(f"hint: {start_hint(data) if is_off(data) else setup_advice(data, 'install the service')}")
        elif node is None:
            echo(f"hint: {start_hint(data)}, or read its log with `{suggest('logs')}`")
    return 0 if location is not None and node is not None else 1


def run() -> int:
    """The scheduled task on Windows runs this command.

    Examples:
      p2pmods service run
    """
    # Only the task of an earlier release gets here. With arguments, `__main__.py` handles the command.
    return Restarter(start_record().path, node_command(Path(sys.executable))).run()


@data_option
def stop(data: Path | None) -> None:
    """Waits for downloads in progress to finish, and kills a node that does not respond. A service starts the node
    again at your next login and, with systemd, at the next request from `go`. To keep it stopped, use `p2pmods off`.

    Examples:
      p2pmods stop
    """
    directory = data_directory(data)
    unit = running_unit(directory)
    had_parallel_nodes = stop_parallel_nodes(directory)
    is_used = had_parallel_nodes or is_leased(directory)
    if not stop_or_kill(directory) and not had_parallel_nodes:
        is_canceled = cancel_restart(directory, None)
        echo("Stopped the service, whose node had failed." if is_canceled else "p2pmods is not running.")
        if is_canceled or held_address(directory) is not None:
            _explain_next_start(directory)
        return
    echo(f"Stopped the node (data directory {directory}).")
    if is_used:
        echo(_WAS_IN_USE)
    if (settings := settings_for(directory)) is not None:
        if settings.socket is not None and isinstance(manager := service_manager(), Systemd):
            with suppress(UserError):
                manager.reset_start_limit()  # Stopping the node often is not a crash loop.
        _explain_next_start(directory)
    elif unit is not None and unit.restarts:
        echo(f"systemd will restart it in a moment.\nhint: keep it stopped with `{unit.command('stop')}`")
    elif unit is not None:
        echo(f"hint: start it again with `{unit.command('start')}`")
    else:
        explain_stopped_node(directory)


def _explain_next_start(data: Path) -> None:
    """Print what starts the service's stopped node, and what happens to `go` until then."""
    if (held := held_address(data)) is not None and goproxy_port(data) in (None, held.port):
        echo("The service will start it again at the next request from `go`, or at your next login.")
        echo(f"hint: stop uploads with `{suggest('pause')}`, or turn p2pmods off with `{suggest('off')}`")
        return
    if (settings := settings_for(data)) is not None and not settings.is_background and not is_off(data):
        echo("The service will start it again at your next login.")
    if not explain_stopped_node(data):
        echo(f"hint: {start_hint(data)}")


@data_option
def restart(data: Path | None) -> None:
    """This is `p2pmods stop` and `p2pmods start` in one step. Downloads in progress finish first.

    Examples:
      p2pmods restart
    """
    version_check_pending.set(False)  # Its advice would be to run this command.
    directory = data_directory(data)
    _check_not_off(directory)
    replace_if_frozen(directory)
    old = wait_and_find_node(directory)
    is_used = is_leased(directory)
    if (settings := installed_settings_for(directory)) is not None:
        node = _restart(settings)
        _warn_of_unsaved_variables(settings)
    elif old is None:
        raise UserError(
            "cannot restart the node: it is not running, and the service is not installed\n"
            f"hint: {start_hint(directory)}"
        )
    elif (unit := find_systemd_unit(old.pid)) is not None:
        restart_unit(unit)
        node = wait_for_node(directory)
    else:
        advice = setup_advice(directory, "make it a service")
        raise UserError(
            f"cannot restart the node: it was not started as a service (process {old.pid})",
            hint=f"stop it with `{suggest('stop')}` and start it again, or {advice}",
        )
    echo(f"{'Started' if old is None else 'Restarted'} the node. It is running at {node.api}.")
    if old is not None and is_used:
        echo(_WAS_IN_USE)
    if (version := other_running_version(directory)) is not None:
        switch = f", or switch to this one with `{suggest('team setup')}`" if settings else ""
        advice = f"upgrade that installation{switch}"
        warn(f"{describe_mismatch(version)}, because its service runs another installation\nhint: {advice}")
    _follow_with_goproxy(directory, node)


def _warn_of_unsaved_variables(settings: ServiceSettings) -> None:
    """Warn if the settings need variables of this shell that the service lacks, as after adding a bucket."""
    wanted = extra_variables(load_service_settings(settings), os.environ, {})
    if not settings.is_background and (names := sorted(wanted.keys() - settings.environ.keys())):
        warn(f"the service does not have {', '.join(names)}\nhint: save them for it with `{suggest('team setup')}`")


def _follow_with_goproxy(data: Path, node: RunningNode) -> None:
    """If the `listen` setting has moved the node away from the port in GOPROXY, update GOPROXY or warn."""
    old_port = goproxy_port(data)
    new = urlsplit(node.api)
    if old_port and new.port and old_port != new.port and new.hostname == DEFAULT_HOST:
        move_goproxy(data, old_port, new.port)
    _warn_if_goproxy_differs(data, node)


def _warn_if_goproxy_differs(data: Path, node: RunningNode) -> None:
    if goproxy_port(data) not in (None, urlsplit(node.api).port):
        warn(f"GOPROXY does not point to {node.api}\nhint: update it with `{suggest('team setup')}`")
