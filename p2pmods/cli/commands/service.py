"""`p2pmods service` and `p2pmods stop`: run the node as a service that starts at login, and stop a running node."""

from __future__ import annotations

import os
import sys
import time
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.client.load_settings import data_directory, load_settings, point_hints_at
from p2pmods.cli.client.version_check import warn_if_node_differs
from p2pmods.cli.listen_port import ensure_free_port
from p2pmods.cli.service.managers import service_manager, start_without_window
from p2pmods.cli.service.settings import (
    LOG_FILE,
    ServiceSettings,
    environment_to_save,
    read_settings,
    remove_settings,
    settings_file,
    write_settings,
)
from p2pmods.cli.service.systemd_unit import find_systemd_unit
from p2pmods.cli.terminal.output import date, duration, echo, echo_err, echo_json, table
from p2pmods.config.setup_record import read_setup_record
from p2pmods.errors import UserError
from p2pmods.store.datadir.node_leases import is_leased
from p2pmods.suggested_commands import suggest
from p2pmods.system.onefile import install_directory

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.cli.service.managers import ServiceManager
    from p2pmods.reports.local import ServiceReport

START_TIMEOUT: Final = 20.0  # Seconds to wait for the service's node to respond.
STOP_TIMEOUT: Final = 360.0  # Seconds. Longer than a stopping node waits for downloads (see `ServerLimits`).
STOP_NOTICE_DELAY: Final = 3.0  # Seconds until the user is told why stopping is taking a while.
POLL_INTERVAL: Final = 0.1  # Seconds between checks on the node.
RESTART_DELAY: Final = 10.0  # Seconds before a failed node is restarted, as with systemd and launchd.
_CACHE_DIRECTORY_NAMES: Final = frozenset({".cache", "cache", "caches"})


def install(flags: Mapping[str, object]) -> None:
    """Install the service with these flags and this environment's settings, and start it."""
    config = load_settings(flags)
    manager, program = service_manager(), permanent_executable(sys.executable, install_directory())
    manager.check()
    ensure_free_port(flags)  # The node would do this too, but its message would only reach the log.
    node = find_node(config.data)
    if node is not None and is_leased(config.data):
        raise UserError(
            "cannot install the service: another p2pmods command, such as `run` or `get`, is using the node\n"
            "hint: wait for that command to finish, then try again"
        )
    saved_flags = {key: value for key, value in flags.items() if value is not None}
    for key in ("data", "module_cache"):  # Save resolved paths: the service runs in another directory.
        if (path := getattr(config, key)) is not None and (key in saved_flags or key == "data"):
            saved_flags[key] = str(path)
    with _rollback_on_failure(manager):
        write_settings(ServiceSettings(saved_flags, environment_to_save(os.environ)))
        if node is not None:
            stop_node(node, config.data)
        location = manager.install(program)
    node = wait_for_node(config.data)
    if node is None:
        raise UserError(
            f"the service was installed, but the node is not responding\nhint: {_log_hint(manager, config.data)}"
        )
    rows = [
        ("Service", location),
        ("Node", f"running at {node.api}"),
        ("Settings", f"{settings_file()} (your current flags and environment variables)"),
        ("", "The node also reads config.toml each time it starts."),
    ]
    hints = manager.advice()
    if read_setup_record(config.data) is None:
        hints.append(f"run `{suggest('setup')}` to make the `go` command use the node")
    echo("Installed the service. It starts the node at login and restarts it after a crash.")
    for line in [*table(rows, indent="  "), *(f"hint: {advice}" for advice in hints)]:
        echo(line)


def _log_hint(manager: ServiceManager, data: Path) -> str:
    """Return advice on reading the service's log, which is a file in `data` or the output of a command."""
    log = manager.log(data)
    return f"read the log in {log}" if log.endswith(LOG_FILE) else f"read the log with `{log}`"


@contextmanager
def _rollback_on_failure(manager: ServiceManager) -> Iterator[None]:
    """If the block fails, remove the new service, or restore the settings of the one that was installed before."""
    before = saved_settings() if manager.installed() else None
    try:
        yield
    except (UserError, OSError):
        if before is None:
            manager.remove()
            remove_settings()
        else:
            write_settings(before)
        raise


def permanent_executable(executable: str, prefix: Path) -> Path:
    """Return the path of this Python for the service to run. Raises UserError if the path will not last.

    An upgrade with pip, pipx or uv leaves the interpreter in place, but `uvx` and `pipx run` use a temporary cache.
    """
    if is_in_temporary_cache(prefix):
        raise UserError(
            f"cannot install the service: p2pmods is running from a temporary cache ({prefix})\n"
            "hint: install it permanently first, with `pipx install` or `uv tool install`"
        )
    return Path(executable)


def is_in_temporary_cache(prefix: Path) -> bool:
    """Return whether the program is in a temporary cache, where `uvx` and `pipx run` put it."""
    return not _CACHE_DIRECTORY_NAMES.isdisjoint(part.lower() for part in prefix.parts)


def wait_for_node(data: Path) -> RunningNode | None:
    """Wait for a node to respond on `data`. Return None if none does within START_TIMEOUT."""
    deadline = time.monotonic() + START_TIMEOUT
    while (node := find_node(data)) is None and time.monotonic() < deadline:
        time.sleep(POLL_INTERVAL)
    return node


def remove() -> None:
    """Stop the service's node and remove the service. The data directory is kept."""
    if not is_installed():
        echo("The service is not installed.")
        return
    settings = remove_service()
    echo("Removed the service. The node no longer starts automatically.")
    if settings is not None:
        echo(f"Its data is still in {settings.data}.")
        if read_setup_record(settings.data) is not None:
            point_hints_at(settings.data)
            echo("GOPROXY still lists the node.")
            echo(f"hint: restore your previous GOPROXY with `{suggest('setup --undo')}`")


def is_installed() -> bool:
    """Return whether the service is installed, or its settings file was left behind."""
    return settings_file().exists() or service_manager().installed() is not None


def remove_service() -> ServiceSettings | None:
    """Stop the service's node and remove the service. Return its settings if they were readable."""
    manager, settings = service_manager(), saved_settings()
    if manager.installed() and settings is not None and (node := find_node(settings.data)) is not None:
        stop_node(node, settings.data)
    manager.remove()
    remove_settings()
    return settings


def saved_settings() -> ServiceSettings | None:
    """Return the service's saved settings, or None if there are none.

    Damaged settings count as none, so that they block neither a reinstall nor a removal.
    """
    try:
        return read_settings(settings_file())
    except UserError:
        return None


def status(*, as_json: bool) -> int:
    """Print whether the service is installed and since when its node has been running. Return 1 unless it is both."""
    manager, settings = service_manager(), read_settings(settings_file())
    location = manager.installed()
    data = data_directory(None) if settings is None else settings.data
    warn_if_node_differs(data)
    node = find_node(data)
    since = None if node is None else time.time() - (node.get("status")["uptime_s"] or 0)
    if as_json:
        report: ServiceReport = {
            "installed": location,
            "running": node is not None,
            "since": since,
            "data": str(data),
        }
        echo_json(report)
    else:
        running = "not running"
        if node is not None and since is not None:
            running = f"running at {node.api} since {date(since)} ({duration(time.time() - since)})"
        echo("The service is installed." if location else "The service is not installed.")
        rows = [*([("Service", location)] if location else []), ("Node", running), ("Data directory", str(data))]
        for line in table(rows, indent="  "):
            echo(line)
        if location is None:
            echo(f"hint: install the service with `{suggest('service install')}`")
        elif node is None:
            echo(f"hint: start it with `{manager.start_command}`, or {_log_hint(manager, data)}")
    return 0 if location is not None and node is not None else 1


def run() -> int:
    """Run the service's node and restart it after each failure. This is what the scheduled task runs on Windows."""
    while start_without_window():
        time.sleep(RESTART_DELAY)
    return 0


def stop(data: Path | None) -> None:
    """Stop the running node gracefully, and print what will start it again."""
    directory = data_directory(data)
    node = _wait_and_find_node(directory)
    if node is None:
        echo("p2pmods is not running.")
        return
    unit, is_used = find_systemd_unit(node.pid), is_leased(directory)
    stop_node(node, directory)
    echo(f"Stopped the node (data directory {directory}).")
    if is_used:
        echo("Another p2pmods command, such as `run` or `get`, was using it and may now fail.")
    settings = read_settings(settings_file())
    if settings is not None and settings.data == directory:
        manager = service_manager()
        echo("The service will start it again at your next login.")
        echo(f"hint: start it now with `{manager.start_command}`")
    elif unit is not None:
        echo(unit.after_stop_message)


def stop_node(node: RunningNode, data: Path) -> None:
    """Ask the node to shut down gracefully, and wait until it has unlocked `data`. Raises UserError on a timeout."""
    node.post("stop", {})
    notice = f"Waiting for downloads in progress.\nhint: terminate process {node.pid} to cancel them"
    error = f"the node did not stop within {STOP_TIMEOUT:.0f} s\nhint: kill process {node.pid}"
    for _ in _while_locked(data, notice, error):
        time.sleep(POLL_INTERVAL)


def _wait_and_find_node(data: Path) -> RunningNode | None:
    """Like `find_node`, but wait for a node that does not accept connections because it is starting or stopping."""
    if (node := find_node(data)) is not None:
        return node
    notice = f"Waiting for the p2pmods process that is using {data}."
    error = f"a p2pmods process is using {data}, but is not responding\nhint: wait for it to finish, or kill it"
    for _ in _while_locked(data, notice, error):
        time.sleep(POLL_INTERVAL)
        if (node := find_node(data)) is not None:
            break
    return node


def _while_locked(data: Path, notice: str, error: str) -> Iterator[None]:
    """Yield repeatedly while a process has `data` locked.

    Prints `notice` after STOP_NOTICE_DELAY, and raises UserError with `error` after STOP_TIMEOUT.
    """
    from p2pmods.store.datadir.prepare import is_locked

    started, is_announced = time.monotonic(), False
    while is_locked(data):
        waited = time.monotonic() - started
        if waited > STOP_TIMEOUT:
            raise UserError(error)
        if waited >= STOP_NOTICE_DELAY and not is_announced:
            is_announced = True
            echo_err(notice)
        yield
