"""Decides when and how fast the node uploads.

By default, uploads are unlimited on Ethernet, rate limited on Wi-Fi, and suspended on a low battery or a metered
connection. Uploads to teammates over a VPN have a lower rate of their own. An explicit upload limit overrides all of
these.
"""

from __future__ import annotations

import math
import os
import re
from pathlib import Path
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.subprocesses import LimitExceeded, run_bounded
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.mesh.discovery.interfaces import (
    POWER_SUPPLY_DIR,
    InterfaceKind,
    batteries,
    read_sysfs_value,
    system_battery,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.config.values import UploadLimit
    from p2pmods.mesh.sharing_policy import SharingPolicy


# exists while NetworkManager runs; saves starting `busctl` otherwise
NETWORK_MANAGER: Final = Path("/run/NetworkManager")
BUSCTL_COMMAND: Final = (
    "busctl",
    "--system",
    "--auto-start=no",
    "get-property",
    "org.freedesktop.NetworkManager",
    "/org/freedesktop/NetworkManager",
    "org.freedesktop.NetworkManager",
    "Metered",
)
BUSCTL_TIMEOUT: Final = 3.0  # seconds
MAX_BUSCTL_OUTPUT: Final = 4 << 10  # bytes; an error message from `busctl` has a few hundred
_BUSCTL_OUTPUT: Final = re.compile(rb"u ([0-4])\s{0,2}")
# The values of NMMetered: 1 yes, 2 no, 3 guessed yes (a phone's hotspot), 4 guessed no, 0 unknown.
_METERED: Final = {b"1": True, b"2": False, b"3": True, b"4": False}

log = structlog.get_logger()


async def is_metered(
    command: Sequence[str] = BUSCTL_COMMAND, running: Path = NETWORK_MANAGER, deadline: float = BUSCTL_TIMEOUT
) -> bool | None:
    """Return whether the internet connection is metered, or None if that is unknown.

    This queries NetworkManager over D-Bus with systemd's `busctl`, whose output is the same in every locale.
    `running` is a directory that exists while NetworkManager runs, and `deadline` is the timeout in seconds.
    """
    if not running.is_dir():
        return None
    try:
        result = await run_bounded(command, cwd=None, env=os.environ, timeout=deadline, max_output=MAX_BUSCTL_OUTPUT)
    except (OSError, LimitExceeded) as error:
        log.debug("failed to check whether the connection is metered", reason=str(error))
        return None
    match = _BUSCTL_OUTPUT.fullmatch(result.stdout)
    return None if match is None else _METERED.get(match[1])


WIFI_RATE: Final = 50e6 / 8  # bytes per second; all stations share the Wi-Fi channel
VPN_RATE: Final = 10e6 / 8  # bytes per second; a home's uplink and a corporate VPN gateway have other work too
LOW_BATTERY_PERCENT: Final = 50  # A discharging battery below this charge suspends uploads.
CHECK_INTERVAL: Final = 30.0  # seconds between checks of the battery and the connection


class UploadPolicy:
    """A background task that suspends and resumes uploads as the battery and the connection change.

    It writes the result to `policy`. `metered` is the user's setting, or None to detect it. `on_change` is called
    when uploads start or stop.
    """

    def __init__(
        self, limit: UploadLimit, metered: bool | None, policy: SharingPolicy, on_change: Callable[[], None]
    ) -> None:
        self._limit = limit
        self._metered = metered
        self._policy = policy
        self._on_change = on_change
        self._network_changed = trio.Event()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Check periodically until canceled."""
        task_status.started()
        while True:
            self._network_changed = trio.Event()
            await self.check()
            with trio.move_on_at(next_tick(CHECK_INTERVAL)):
                await self._network_changed.wait()

    def on_network_changed(self) -> None:
        """Check again immediately, because the network has changed."""
        self._network_changed.set()

    async def check(self) -> None:
        """Check the battery and the connection, and update the policy."""
        metered = await is_metered() if self._metered is None else self._metered
        was_uploading = self._policy.is_uploading
        self._policy.is_metered = bool(metered)
        self._policy.metered_known.set()
        self._policy.suspend_reason = suspend_reason(self._limit, battery_charge(), metered=bool(metered))
        if self._policy.is_uploading != was_uploading:
            self._on_change()


def upload_rate(limit: UploadLimit, kinds: frozenset[InterfaceKind]) -> float | None:
    """Return the upload limit in bytes per second, or None for no limit. The user's setting overrides the default."""
    if not limit.is_automatic:
        return limit.rate
    return WIFI_RATE if InterfaceKind.WIFI in kinds and InterfaceKind.WIRED not in kinds else None


def suspend_reason(limit: UploadLimit, charge: int | None, *, metered: bool) -> str | None:
    """Return why uploads must be suspended, or None if they are allowed. `charge` comes from `battery_charge`."""
    if not limit.is_automatic:
        return None
    if metered:
        return "the connection is metered"
    if charge is not None and charge < LOW_BATTERY_PERCENT:
        return f"the battery is at {charge}%"
    return None


def battery_charge(power: Path = POWER_SUPPLY_DIR) -> int | None:
    """Return the charge in percent of the battery that the machine is running on, or None if on mains or unknown."""
    supplies = batteries(power)
    if supplies is None:
        is_plugged_in, charge = system_battery() or (True, None)
        return None if is_plugged_in else charge
    discharging = [supply for supply in supplies if read_sysfs_value(supply / "status") == "Discharging"]
    charges = [int(text) for supply in discharging if (text := read_sysfs_value(supply / "capacity")).isdigit()]
    return max(charges, default=None)


class UploadRateLimiter:
    """A rate limiter shared by all uploads.

    `rate` is in bytes per second, or None for no limit. It may be changed at any time.
    """

    BURST_DURATION: Final = 1.0  # seconds' worth of bytes that may be sent at once

    def __init__(self, rate: float | None) -> None:
        self.rate = rate
        self._due = -math.inf  # when all bytes admitted so far will have been sent at `rate`

    async def acquire(self, count: int) -> None:
        """Wait until `count` more bytes may be sent."""
        if self.rate is None:
            return
        now = trio.current_time()
        self._due = max(self._due, now - self.BURST_DURATION) + count / self.rate
        await trio.sleep(max(0.0, self._due - now))
