"""Wi-Fi and the battery are detected on macOS, whose system calls are simulated here."""

from __future__ import annotations

import struct
import sys
from types import SimpleNamespace

import ifaddr
import psutil
import pytest

from p2pmods.base.system.battery import battery_charge, on_mains
from p2pmods.mesh.discovery.interfaces import InterfaceKind, read_interfaces


@pytest.mark.posix("ioctl")
def test_wifi_is_distinguished_from_ethernet_although_both_are_named_en(monkeypatch: pytest.MonkeyPatch) -> None:
    types = {"en0": 3, "en5": 2, "en6": 0, "en7": None, "bridge100": 2}

    def ioctl(_socket: object, request: int, ifreq: bytes) -> bytes:
        assert request == 0xC0000000 | len(ifreq) << 16 | ord("i") << 8 | 173
        if (found := types[ifreq[:16].rstrip(b"\0").decode()]) is None:
            raise OSError("Device not configured")
        return ifreq[:16] + struct.pack("=I12x", found)

    adapters = [ifaddr.Adapter(name, name, [ifaddr.IP("10.0.0.1", 24, name)], 1) for name in types]
    with monkeypatch.context() as patch:
        patch.setattr(ifaddr, "get_adapters", lambda: adapters)
        patch.setattr("fcntl.ioctl", ioctl)
        patch.setattr(sys, "platform", "darwin")
        kinds = {interface.name: interface.kind for interface in read_interfaces()}
    assert kinds == {
        "en0": InterfaceKind.WIFI,
        "en5": InterfaceKind.WIRED,
        "en6": InterfaceKind.LAN,
        "en7": InterfaceKind.LAN,
        "bridge100": InterfaceKind.BRIDGE,
    }


@pytest.mark.parametrize(
    ("plugged", "mains", "charge"),
    [(False, False, 31), (True, True, None), (None, None, None), ("fails", None, None)],
)
def test_the_battery_counts_only_while_it_discharges(
    monkeypatch: pytest.MonkeyPatch, plugged: object, mains: bool | None, charge: int | None
) -> None:
    def sensors_battery() -> SimpleNamespace:
        if plugged == "fails":
            raise RuntimeError("IOPSCopyPowerSourcesInfo() failed")
        return SimpleNamespace(percent=31.0, power_plugged=plugged)

    with monkeypatch.context() as patch:
        patch.setattr(psutil, "sensors_battery", sensors_battery)
        patch.setattr(sys, "platform", "darwin")
        found = on_mains(), battery_charge()
    assert found == (mains, charge)
