"""Install, start, restart, stop and remove the service's node. The commands print the results."""

from __future__ import annotations

import os
import sys
import time
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from p2pmods.base.errors import UserError, describe_error, printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.onefile import install_directory
from p2pmods.cli.client.control_api import find_node, read_node_file
from p2pmods.cli.client.limits import LIMITS
from p2pmods.cli.client.parallel_nodes import stop_parallel_nodes
from p2pmods.cli.client.settings_and_store import load_service_settings
from p2pmods.cli.installer.listen_port import Caller, ensure_free_port
from p2pmods.cli.installer.service.activation import activate, can_be_held, held_address
from p2pmods.cli.installer.service.frozen_node import kill_if_frozen, kill_node
from p2pmods.cli.installer.service.log_file import start_failure
from p2pmods.cli.installer.service.managers import UNLOAD_TIMEOUT, Background, manager_of, service_manager
from p2pmods.cli.installer.service.settings import (
    ServiceSettings,
    find_restarter,
    remove_settings,
    saved_settings,
    settings_file,
    settings_for,
    settings_to_save,
    start_record,
    write_settings,
)
from p2pmods.cli.installer.service.systemd_unit_lookup import find_systemd_unit, running_unit
from p2pmods.cli.terminal.output import echo_err
from p2pmods.config.settings.docker import host_to_hold
from p2pmods.config.settings.settings import PREFIX
from p2pmods.config.state.off_record import is_off
from p2pmods.store.datadir import identity_file
from p2pmods.store.datadir.lifecycle import is_locked, recorded_owner
from p2pmods.store.datadir.node_leases import is_leased

if TYPE_CHECKING:
    from collections.abc import Iterator

    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.config import Config

START_TIMEOUT: Final = 20.0  # Seconds in which a service manager's node must lock the data directory.
STOP_TIMEOUT: Final = 360.0  # Seconds. Longer than a stopping node waits for downloads (see `ServerLimits`).
STOP_NOTICE_DELAY: Final = 3.0  # Seconds until the user is told why stopping is taking a while.
POLL_INTERVAL: Final = 0.1  # Seconds between checks on the node.
_CACHE_DIRECTORY_NAMES: Final = frozenset({".cache", "cache", "caches"})


class ManagerRefused(UserError):
    """The service manager has not run the node, which may still work without it."""


def is_on_configured_port(node: RunningNode, config: Config) -> bool:
    return config.listen.port in (0, urlsplit(node.api).port)


def with_socket(settings: ServiceSettings, config: Config) -> ServiceSettings:
    """Return `settings` with socket activation on the `listen` address, or without it if that is impossible."""
    is_possible = manager_of(settings).can_hold_socket and can_be_held(config.listen)
    bridge_host = host_to_hold(config, settings.bridge_host) if is_possible else None
    return replace(settings, socket=config.listen if is_possible else None, bridge_host=bridge_host)


def on_free_port(settings: ServiceSettings) -> ServiceSettings:
    """Move the service if its port is in use. The node would do that too, but would say so only in its log."""
    is_new = settings_for(settings.data) is None and not (settings.data / identity_file.FILE_NAME).exists()
    ensure_free_port(settings.all_flags, Caller.FIRST_START if is_new else Caller.SETUP)
    return settings if settings.socket is None else with_socket(settings, load_service_settings(settings))


def installed_settings() -> ServiceSettings | None:
    """Return the service's settings if it is installed and they are readable."""
    settings = saved_settings()
    return settings if manager_of(settings).installed() else None


def installed_settings_for(data: Path) -> ServiceSettings | None:
    """Return the service's settings if it is installed for `data`, and has not been turned off."""
    return installed_settings() if settings_for(data) is not None and not is_off(data) else None


def load_node_settings(data: Path, *, without: str = "") -> Config:
    """Return the settings that `p2pmods start` would give the node of `data`. Raises UserError.

    This shell's variable for the setting `without` is ignored.
    """
    environ = {name: text for name, text in os.environ.items() if name != PREFIX + without.upper()}
    return load_service_settings(settings_for(data) or settings_to_save({}, environ, data))


def install_service(settings: ServiceSettings) -> None:
    """Replace the service and any running node. Raises UserError."""
    program, before = permanent_executable(sys.executable, install_directory()), installed_settings()
    was_refused = before is not None and before.refusal is not None
    is_fallback_involved = was_refused or settings.refusal is not None  # `withdraw` decides what stays then.
    if before is not None and before.is_background != settings.is_background and not is_fallback_involved:
        remove_service()
    elif before is not None and before.data != settings.data:
        stop_running_node(before.data)
    write_settings(settings)
    stop_running_node(settings.data)
    if was_refused:
        manager_of(before).stop()
    if settings.refusal is not None:
        with suppress(UserError, OSError):  # The manager may refuse this too.
            service_manager().withdraw()
    start_record().clear()
    with _asking_manager(settings):
        manager_of(settings).install(program, settings.socket)


@contextmanager
def _asking_manager(settings: ServiceSettings) -> Iterator[None]:
    """Raise ManagerRefused for any failure of the system's service manager."""
    try:
        yield
    except (UserError, OSError) as error:
        if settings.is_background:
            raise
        if isinstance(error, UserError):
            raise ManagerRefused(str(error)) from error
        place = printable(str(error.filename or "its file"), 500)
        raise ManagerRefused(
            f"cannot install the service: {place}: {describe_error(error)}",
            hint="check the owner and the permissions of that directory",
        ) from error


def restore_service(before: ServiceSettings | None, *, was_running: bool) -> None:
    """Go back to the service with the settings `before`, or to none."""
    if before is None:
        remove_service()
    elif before.is_background and not was_running:
        remove_service()
        write_settings(before)
    elif was_running:
        install_service(before)
        wait_for_node(before.data)
    else:
        install_service(before)
        with suppress(UserError):  # It may have been stopped because it cannot start.
            stop_node(wait_for_node(before.data), before.data)


def restart_service(settings: ServiceSettings) -> RunningNode:
    """Restart the service's node, or start it if it is stopped, and wait until it responds. Raises UserError."""
    load_service_settings(settings)  # An invalid setting must not stop a working node.
    manager = manager_of(settings)
    moved = on_free_port(settings)
    if moved != settings or manager.is_outdated():
        install_service(moved)
    else:  # The manager keeps the port open meanwhile.
        stop_running_node(settings.data)
        start_record().clear()  # A start that the user asks for is not delayed.
        with _asking_manager(settings):
            manager.restart()
    return wait_for_node(moved.data)


def wait_for_node(data: Path) -> RunningNode:
    """Wait for the node that a manager is starting. Raises UserError, with the cause from its log if possible."""
    settings = settings_for(data)
    started = time.monotonic()
    while (node := find_node(data) or activate(data)) is None:
        waited = time.monotonic() - started
        if settings and settings.is_background:
            seems_gone = Background.has_failed()
        else:
            seems_gone = waited > START_TIMEOUT and not _is_first_try_running()
        if (seems_gone and not is_locked(data)) or waited > LIMITS.start_timeout:
            if (node := wait_and_find_node(data)) is None:  # It may be migrating its data.
                failure = start_failure(data)
                has_never_run = settings is not None and not settings.is_background and not start_record().started
                raise ManagerRefused(str(failure)) if has_never_run else failure
            break
        time.sleep(POLL_INTERVAL)
    return node


def _is_first_try_running() -> bool:
    """Return whether the restarter of the Windows task is still on its first node, which may be compiling modules."""
    return find_restarter() is not None and start_record().crashes == 0


def check_lasting(node: RunningNode, data: Path) -> None:
    """Raise UserError if `node` is a temporary one, which stops with the command that started it."""
    if is_leased(data) and not is_on_configured_port(node, load_node_settings(data)):
        check_not_leased(data)


def check_not_leased(data: Path) -> None:
    if is_leased(data) and find_node(data) is not None:
        raise UserError(
            "cannot start the service: another p2pmods command, such as `run` or `get`, is using the node\n"
            "hint: wait for that command to finish, then try again"
        )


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


def is_installed() -> bool:
    """Return whether the service is installed, or its settings file was left behind."""
    return settings_file().exists() or service_manager().installed() is not None


def remove_service(*, keeps_settings: bool = False) -> ServiceSettings | None:
    """Stop the service's node and remove the service. Return its settings if they were readable."""
    settings = saved_settings()
    manager = manager_of(settings)
    if manager.installed() and settings is not None:
        stop_running_node(settings.data)
    manager.remove()
    start_record().clear()
    if not keeps_settings:
        remove_settings()
    return settings


def cancel_restart(data: Path, stopped: RunningNode | None) -> bool:
    """Keep the service from restarting a crashed node on `data`, and return whether it might have.

    `stopped` is the node that was just asked to stop, if one was running.
    """
    settings, deadline = settings_for(data), time.monotonic() + UNLOAD_TIMEOUT
    # After a clean stop, the restarter exits by itself, with a status that tells Task Scheduler that all went well.
    while settings and stopped and _is_exiting(stopped) and time.monotonic() < deadline:
        time.sleep(POLL_INTERVAL)
    record = start_record()
    if settings is None or not record.started:
        return False
    is_pending = not settings.is_background or find_restarter() is not None
    manager_of(settings).stop()
    record.clear()
    return is_pending


def _is_exiting(stopped: RunningNode) -> bool:
    """Return whether the node or its restarter has yet to record a clean stop. A killed node never does."""
    record = start_record()
    return find_restarter() is not None or (record.pid == stopped.pid and record.started > 0)


def stop_if_frozen(data: Path) -> bool:
    """Kill the node of `data` if it is frozen, and keep the service from restarting it. Return whether it was."""
    if not kill_if_frozen(data):
        return False
    successor = None
    if held_address(data) is not None:
        with suppress(UserError):
            successor = activate(data)  # Requests are waiting in the socket, and would start another node anyway.
    if successor is not None:
        stop_node(successor, data)
    cancel_restart(data, successor)
    return True


def replace_if_frozen(data: Path) -> bool:
    """Kill the node of `data` if it is frozen, and wait for any automatic restart. Return whether it was frozen.

    That restart keeps the port open, so the requests that are waiting there still succeed.
    """
    unit = None if settings_for(data) else running_unit(data)
    if not kill_if_frozen(data):
        return False
    with suppress(UserError):  # The caller starts the node if nothing else has.
        if activate(data) is None and unit is not None:
            wait_for_node(data)
    return True


def stop_for_good(data: Path) -> None:
    """Stop a node that the service does not run. Raises UserError if something else would start it again."""
    replace_if_frozen(data)
    stop_parallel_nodes(data)
    node = find_node(data)
    if node is None and is_locked(data):
        raise UserError("the node is not responding", hint="terminate its process")
    if node is None:
        return
    unit = find_systemd_unit(node.pid)
    if unit is not None and unit.restarts:
        raise UserError(f"systemd would restart the node\nhint: run `{unit.control} disable --now {unit.name}`")
    stop_node(node, data)


def stop_running_node(data: Path) -> None:
    """Stop the node on `data`, if there is one."""
    stop_if_frozen(data)
    if (node := find_node(data)) is not None:
        stop_node(node, data)


def stop_or_kill(data: Path) -> bool:
    """End the node of `data`, even one that is starting or stopping, and return whether there was one."""
    if stop_if_frozen(data):
        return True
    try:
        node = wait_and_find_node(data)
    except StillLocked:  # It froze while it was starting or stopping.
        kill_node(data)
        cancel_restart(data, None)
        return True
    if node is not None:
        stop_node(node, data)
        cancel_restart(data, node)
    return node is not None


def stop_node(node: RunningNode, data: Path) -> None:
    """Ask the node to shut down, and wait until it has unlocked `data`. Kill it after a timeout. Raises UserError."""
    node.post("stop", {})
    notice = f"Waiting for downloads in progress.\nhint: terminate process {node.pid} to cancel them"
    for is_overdue in _while_locked(data, notice):
        with suppress(UserError):
            if (successor := read_node_file(data)) is not None and successor.token != node.token:
                return  # A request has already started the next node.
        if is_overdue:
            is_replaced = recorded_owner(data) not in (node.pid, None)  # The next node may be migrating its data.
            if not is_replaced:
                kill_node(data)
            return
        time.sleep(POLL_INTERVAL)


class StillLocked(UserError):
    """The process that has locked the data directory has neither exited nor accepted a connection in time."""


def wait_and_find_node(data: Path) -> RunningNode | None:
    """Like `find_node`, but wait for a node that does not accept connections because it is starting or stopping."""
    if (node := find_node(data)) is not None:
        return node
    for is_overdue in _while_locked(data, f"Waiting for the p2pmods process that is using {data}."):
        if is_overdue:
            raise StillLocked(
                f"a p2pmods process is using {data}, but is not responding",
                hint=f"wait for it to finish, or run `{suggest('stop')}`",
            )
        time.sleep(POLL_INTERVAL)
        if (node := find_node(data)) is not None:
            break
    return node


def _while_locked(data: Path, notice: str) -> Iterator[bool]:
    """While `data` is locked, keep yielding whether STOP_TIMEOUT has passed. Print `notice` if it takes a while."""
    started, is_announced = time.monotonic(), False
    while is_locked(data):
        waited = time.monotonic() - started
        if waited >= STOP_NOTICE_DELAY and not is_announced:
            is_announced = True
            echo_err(notice)
        yield waited > STOP_TIMEOUT
