"""Reads the state of the machine's battery."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Final

import psutil

from p2pmods.base.system.files import read_sysfs_value

POWER_SUPPLY_DIR: Final = Path("/sys/class/power_supply")


def battery_charge(power: Path = POWER_SUPPLY_DIR) -> int | None:
    """Return the charge in percent of the battery that the machine is running on, or None if on mains or unknown."""
    supplies = batteries(power)
    if supplies is None:
        is_plugged_in, charge = system_battery() or (True, None)
        return None if is_plugged_in else charge
    discharging = [supply for supply in supplies if read_sysfs_value(supply / "status") == "Discharging"]
    charges = [int(text) for supply in discharging if (text := read_sysfs_value(supply / "capacity")).isdigit()]
    return max(charges, default=None)


def on_mains(power: Path = POWER_SUPPLY_DIR) -> bool | None:
    """Return whether this machine is on AC power rather than on a battery, or None if that is unknown."""
    found = batteries(power)
    if found is None:
        state = system_battery()
        return None if state is None else state[0]
    return not any(read_sysfs_value(battery / "status") == "Discharging" for battery in found)


def system_battery() -> tuple[bool, int] | None:
    """Return whether the battery is plugged in and its charge in percent, or None if it is absent or unknown.

    This is for macOS and Windows. On Linux, psutil would mistake the battery of a mouse for the machine's.
    """
    try:
        state = psutil.sensors_battery()
    except (AttributeError, OSError, RuntimeError, NotImplementedError, psutil.Error):  # Some systems lack the call.
        return None
    if state is None or state.power_plugged is None:
        return None
    return bool(state.power_plugged), round(state.percent)


def batteries(power: Path = POWER_SUPPLY_DIR) -> list[Path] | None:
    """Return the machine's batteries in /sys, or None on systems other than Linux."""
    if sys.platform != "linux":
        return None
    try:
        # The scope "Device" marks the battery of a peripheral, such as a mouse.
        supplies = [directory for directory in power.iterdir() if read_sysfs_value(directory / "scope") != "Device"]
    except OSError:
        return []
    return [directory for directory in supplies if read_sysfs_value(directory / "type") == "Battery"]
