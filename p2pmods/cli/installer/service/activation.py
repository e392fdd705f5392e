"""What commands need to know about a service with socket activation, whose port is open while its node is stopped.

Connecting to that port starts the node, so a command that only looks must ask `held_address` instead of probing.
"""

from __future__ import annotations

import time
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from p2pmods.base.suggested_commands import suggest
from p2pmods.base.util.addresses import parse_ip
from p2pmods.cli.client.control_api import find_node, http_request
from p2pmods.cli.client.limits import LIMITS
from p2pmods.cli.installer.service.log_file import start_failure
from p2pmods.cli.installer.service.restarter import HOLD_TIMEOUT, MAX_IMMEDIATE_RESTARTS, POLL_INTERVAL
from p2pmods.cli.installer.service.settings import find_restarter, saved_settings, settings_for, start_record
from p2pmods.config.state import joined_swarms, setup_record
from p2pmods.config.state.off_record import is_off
from p2pmods.config.values.values import Address

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.cli.client.control_api import RunningNode

START_FAILED_MESSAGE: Final = "the p2pmods node failed to start\nhint: run `p2pmods logs` to see why"
_LOOPBACK_FOR_WILDCARD: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - table keys, not bound


def can_be_held(listen: Address) -> bool:
    """Return whether a service manager can open this address at login, before any network is configured."""
    if (host := parse_ip(listen.host)) is None:
        return False
    return listen.port != 0 and (host.is_loopback or host.is_unspecified)


def held_address(data: Path) -> Address | None:
    """Return the address at which the service manager listens for the node of `data`, or None if it does not."""
    settings = settings_for(data)
    if settings is None or settings.socket is None:
        return None
    from p2pmods.cli.installer.service.managers import service_manager  # Imported late, because it is slow to load.

    return settings.socket if service_manager().holds_socket() else None


def activate(data: Path) -> RunningNode | None:
    """Start the service's node on `data` with a request, as `go` would, and return it.

    Return None if no service manager listens for that node and no restarter is starting it. Raises UserError if the
    node fails to start.
    """
    held = held_address(data)
    if held is None:
        return None if settings_for(data) is None else _wait_for_restart(data)
    url = f"http://{Address(_LOOPBACK_FOR_WILDCARD.get(held.host, held.host), held.port)}"
    try:
        status, body = http_request(url, "GET", "/-/healthz", {}, None, LIMITS.start_timeout)
    except OSError:
        return None
    node = find_node(data)
    if node is None and status == HTTPStatus.SERVICE_UNAVAILABLE and START_FAILED_MESSAGE.encode() in body:
        raise start_failure(data)
    return node


def _wait_for_restart(data: Path) -> RunningNode | None:
    deadline = time.monotonic() + HOLD_TIMEOUT
    while time.monotonic() < deadline and (record := start_record()).started:
        if record.crashes > MAX_IMMEDIATE_RESTARTS or find_restarter() is None:
            break
        if (node := find_node(data)) is not None:
            return node
        time.sleep(POLL_INTERVAL)
    return None


def start_hint(data: Path) -> str:
    """Return the advice on starting the stopped node of `data`, without the `hint:` prefix."""
    if is_off(data):
        return f"turn it on with `{suggest('on')}`"
    is_other_node = saved_settings() is not None and settings_for(data) is None  # A user has one background node.
    if saved_settings() is None and not _has_chosen_peers(data):  # `start` would open the node to the LAN.
        return f"set it up with `{suggest('on')}`"
    if is_started_by_on(data):
        return f"start it with `{suggest('on')}`"
    return f"start it with `{suggest('up' if is_other_node else 'start')}`"


def is_started_by_on(data: Path) -> bool:
    """Return whether the service runs the node of `data` and Go was set up for it, so that `on` sets up nothing."""
    return settings_for(data) is not None and (data / setup_record.FILE_NAME).exists()


def _has_chosen_peers(data: Path) -> bool:
    """Return whether a setup, a team or a choice about the public swarm has been saved in `data`."""
    return any((data / name).exists() for name in (setup_record.FILE_NAME, joined_swarms.FILE_NAME))
