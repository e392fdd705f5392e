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
from p2pmods.base.system.onefile import install_directory
from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.client.settings_and_store import (
    data_directory,
    data_directory_from_flags,
    load_service_settings,
    point_hints_at,
    version_check_pending,
)
from p2pmods.cli.client.version_check import describe_mismatch, other_running_version, warn_if_node_differs
from p2pmods.cli.commands.machine.setup import explain_stopped_node
from p2pmods.cli.commands.teams.team_plan import init_hint
from p2pmods.cli.installer.service import plan_saved_service, replace_service, shell_settings, start_service
from p2pmods.cli.listen_port import ensure_free_port, goproxy_port, move_goproxy
from p2pmods.cli.options import data_option, json_option, print_group_help, with_settings
from p2pmods.cli.rollback import Rollback
from p2pmods.cli.service import lingering
from p2pmods.cli.service.activation import activate, held_address, start_hint
from p2pmods.cli.service.environment import extra_variables, variable_problems
from p2pmods.cli.service.lifecycle import (
    cancel_restart,
    check_lasting,
    check_not_leased,
    installed_settings,
    installed_settings_for,
    is_installed,
    permanent_executable,
    remove_service,
    restart_service,
    stop_node,
    wait_and_find_node,
    wait_for_node,
    with_socket,
)
from p2pmods.cli.service.managers import Systemd, manager_of, node_command, service_manager
from p2pmods.cli.service.restarter import Restarter
from p2pmods.cli.service.settings import (
    ServiceSettings,
    read_settings,
    saved_settings,
    settings_file,
    settings_for,
    start_record,
)
from p2pmods.cli.service.systemd_unit_lookup import find_systemd_unit, restart_unit
from p2pmods.cli.terminal.output import date, duration, echo, echo_json, print_messages, table, warn
from p2pmods.config.off_record import delete_off_record, is_off
from p2pmods.config.setup_record import read_setup_record
from p2pmods.config.values import DEFAULT_HOST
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
    data = data_directory_from_flags(flags)
    before = saved_settings()
    settings, config = shell_settings(flags, data)
    for problem in (*config.notices, *variable_problems(config, settings.environ)):
        warn(str(problem))
    manager = service_manager()
    permanent_executable(sys.executable, install_directory())
    manager.check()
    check_not_leased(data)
    ensure_free_port(flags)  # The node would do this too, but its message would only reach the log.
    if before is not None and before.socket is not None:
        settings = with_socket(settings, load_service_settings(settings))
    with Rollback() as rollback:
        location = replace_service(settings, rollback)
    try:
        node = wait_for_node(settings)
    except UserError as error:
        raise UserError(f"the service was installed, but it {error}") from error
    delete_off_record(data)
    _follow_with_goproxy(data, node)
    rows = [
        ("Service", location),
        ("Node", f"running at {node.api}"),
        ("Settings", f"{settings_file()} (your flags and variables; only you can read it)"),
        ("", "The node also reads config.toml each time it starts."),
        ("Variables", settings.variable_names),
    ]
    hints = [*manager.advice(), *lingering.hints(settings)]
    if read_setup_record(data) is None:
        hints.append(init_hint(data, f"run `{suggest('init')}` to make the `go` command use the node"))
    echo("Installed the service. It starts the node at login and restarts it after a crash.")
    for line in [*table(rows, indent="  "), *(f"hint: {advice}" for advice in hints)]:
        echo(line)
    print_messages(lingering.follow_lingering(data))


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
    """Unlike `p2pmods start`, this prints nothing, and does nothing while p2pmods is off.

    Examples:
      p2pmods service start
    """
    if (saved := saved_settings()) is not None and is_off(saved.data):
        return
    settings = installed_settings()
    if settings is None:
        advice = init_hint(data_directory(None), f"install it with `{suggest('init')}`")
        raise UserError("the service is not installed", hint=advice)
    point_hints_at(settings.data)
    node = wait_and_find_node(settings.data) or activate(settings.data)
    if node is None:
        start_record().clear()
        manager_of(settings).restart()
        wait_for_node(settings)
    else:
        check_lasting(node, settings.data)


@data_option
def start(data: Path | None) -> None:
    """Uses the service if `p2pmods init` has installed one. Does nothing if the node is running, and does not make
    the `go` command use it.

    Examples:
      p2pmods start
    """
    directory = data_directory(data)
    _check_not_off(directory)
    node, is_new = _ensure_running(directory)
    echo(f"{'Started the node. It is' if is_new else 'The node is already'} running at {node.api}.")
    if is_new and read_setup_record(directory) is None:
        advice = init_hint(directory, f"run `{suggest('init')}` to make `go` use it and to start it at login")
        echo(f"hint: {advice}")
    elif not is_new and (port := goproxy_port(directory)) is not None and port != urlsplit(node.api).port:
        warn(f"GOPROXY does not point to {node.api}\nhint: update it with `{suggest('init')}`")


def _ensure_running(data: Path) -> tuple[RunningNode, bool]:
    """Return the node of `data`, and whether it had to be started. Without a service, it is a detached process."""
    if (node := wait_and_find_node(data)) is not None:
        check_lasting(node, data)
        return node, False
    if (settings := installed_settings_for(data)) is not None:
        node = restart_service(settings)
    else:
        with Rollback() as rollback:
            node = start_service(plan_saved_service(data).in_background(), rollback)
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
        for line in table(rows, indent="  "):
            echo(line)
        if location is None:
            advice = init_hint(data, f"install the service with `{suggest('init')}`")
            echo(f"hint: {start_hint(data) if is_off(data) else advice}")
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
    """Waits for downloads in progress to finish. A service starts the node again at your next login and, after
    `p2pmods init` or `p2pmods join`, at the next request from `go`. To keep it stopped, use `p2pmods off`.

    Examples:
      p2pmods stop
    """
    directory = data_directory(data)
    node = wait_and_find_node(directory)
    if node is None:
        is_canceled = cancel_restart(directory, None)
        echo("Stopped the service, whose node had failed." if is_canceled else "p2pmods is not running.")
        if is_canceled or held_address(directory) is not None:
            _explain_next_start(directory)
        return
    unit = find_systemd_unit(node.pid)
    is_used = is_leased(directory)
    stop_node(node, directory)
    cancel_restart(directory, node)
    echo(f"Stopped the node (data directory {directory}).")
    if is_used:
        echo(_WAS_IN_USE)
    if (settings := settings_for(directory)) is not None:
        if settings.socket is not None and isinstance(manager := service_manager(), Systemd):
            with suppress(UserError):
                manager.reset_start_limit()  # Stopping the node often is not a crash loop.
        _explain_next_start(directory)
    elif unit is not None:
        echo(unit.after_stop_message)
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
    old = wait_and_find_node(directory)
    is_used = is_leased(directory)
    if (settings := settings_for(directory)) is not None and manager_of(settings).installed():
        node = restart_service(settings)
        _warn_of_unsaved_variables(settings)
    elif old is None:
        raise UserError(
            "cannot restart the node: it is not running, and the service is not installed\n"
            f"hint: {start_hint(directory)}"
        )
    else:
        node = restart_other_unit(old, directory)
    echo(f"{'Started' if old is None else 'Restarted'} the node. It is running at {node.api}.")
    if old is not None and is_used:
        echo(_WAS_IN_USE)
    if (version := other_running_version(directory)) is not None:
        advice = "upgrade that installation" + f", or switch to this one with `{suggest('init')}`" * bool(settings)
        warn(f"{describe_mismatch(version)}, because its service runs another installation\nhint: {advice}")
    _follow_with_goproxy(directory, node)


def _warn_of_unsaved_variables(settings: ServiceSettings) -> None:
    """Warn if the settings need variables of this shell that the service lacks, as after adding a bucket."""
    wanted = extra_variables(load_service_settings(settings), os.environ, {})
    if not settings.is_background and (names := sorted(wanted.keys() - settings.environ.keys())):
        warn(f"the service does not have {', '.join(names)}\nhint: save them for it with `{suggest('init')}`")


def _follow_with_goproxy(data: Path, node: RunningNode) -> None:
    """If the `listen` setting has moved the node away from the port in GOPROXY, update GOPROXY or warn."""
    old_port = goproxy_port(data)
    new = urlsplit(node.api)
    if old_port is None or new.port is None or old_port == new.port:
        return
    if new.hostname == DEFAULT_HOST:
        move_goproxy(data, old_port, new.port)
    if (record := read_setup_record(data)) is not None and urlsplit(record.node).port != new.port:
        warn(f"GOPROXY does not point to {node.api}\nhint: update it with `{suggest('init')}`")


def restart_other_unit(node: RunningNode, data: Path) -> RunningNode:
    """Restart a node that the user's own systemd unit runs. Raises UserError for any other node."""
    unit = find_systemd_unit(node.pid)
    if unit is None:
        advice = init_hint(data, f"make it a service with `{suggest('init')}`")
        raise UserError(
            f"cannot restart the node: it was not started as a service (process {node.pid})",
            hint=f"stop it with `{suggest('stop')}` and start it again, or {advice}",
        )
    restart_unit(unit)
    return wait_for_node(ServiceSettings({"data": str(data)}, {}))
