"""Tests for classifying network interfaces by /sys/class/net, by adapter type or by name."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import ifaddr
import pytest

from p2pmods.mesh.discovery import interfaces
from p2pmods.mesh.discovery.interfaces import InterfaceKind, kind_by_name, kind_by_sysfs, kind_on_windows
from p2pmods.mesh.discovery.os_adapter_details import Adapter, windows_adapters

if TYPE_CHECKING:
    from pathlib import Path

UP = 0x1003  # up, broadcast, multicast


class Sysfs:
    """A fake /sys/class/net."""

    def __init__(self, root: Path) -> None:
        self.root = root

    def add(
        self, name: str, index: int, *entries: str, flags: int = UP, peer: int = 0, devtype: str = "", arp: int = 1
    ) -> Path:
        """Add an interface. `peer` is its iflink if that differs from `index`. `entries` are subdirectories."""
        directory = self.root / name
        directory.mkdir()
        values = {"ifindex": index, "iflink": peer or index, "flags": hex(flags), "type": arp}
        for file, value in values.items():
            (directory / file).write_text(f"{value}\n")
        (directory / "uevent").write_text((f"DEVTYPE={devtype}\n" if devtype else "") + f"INTERFACE={name}\n")
        for entry in entries:
            (directory / entry).mkdir(parents=True)
        return directory

    def kind(self, name: str) -> InterfaceKind | None:
        return kind_by_sysfs(self.root, name, int((self.root / name / "ifindex").read_text()))


@pytest.fixture
def sysfs(tmp_path: Path) -> Sysfs:
    return Sysfs(tmp_path)


def test_interfaces_of_a_laptop(sysfs: Sysfs) -> None:
    sysfs.add("lo", 1, flags=0x9, arp=772)
    sysfs.add("enp3s0", 2, "device")
    sysfs.add("wlp2s0", 3, "device", "phy80211", devtype="wlan")
    sysfs.add("wwan0", 4, "device", devtype="wwan")
    assert [sysfs.kind(name) for name in ("lo", "enp3s0", "wlp2s0", "wwan0")] == [
        InterfaceKind.LOOPBACK,
        InterfaceKind.WIRED,
        InterfaceKind.WIFI,
        InterfaceKind.MOBILE,
    ]


@pytest.mark.parametrize("name", ["eth7", "work"])
def test_tunnels_are_recognized_under_any_name(sysfs: Sysfs, name: str) -> None:
    sysfs.add(f"{name}-tun", 2, "tun_flags", flags=0x10D1, arp=65534)
    sysfs.add(f"{name}-tap", 3, "tun_flags")
    sysfs.add(f"{name}-wg", 4, flags=0xD1, arp=65534, devtype="wireguard")
    sysfs.add(f"{name}-ppp", 5, flags=0x10D1, arp=512)
    assert {sysfs.kind(directory.name) for directory in sysfs.root.iterdir()} == {InterfaceKind.VPN}


def test_veth_pairs_on_a_host_are_containers(sysfs: Sysfs) -> None:
    sysfs.add("eth0", 2, "device")
    sysfs.add("docker0", 3, "bridge", "brif/veth1", devtype="bridge")
    sysfs.add("veth1", 4, "master", peer=2)
    sysfs.add("routed0", 6, peer=2)
    sysfs.add("flannel.1", 7, devtype="vxlan")
    assert sysfs.kind("docker0") is InterfaceKind.BRIDGE
    assert {sysfs.kind(name) for name in ("veth1", "routed0", "flannel.1")} == {InterfaceKind.CONTAINER}


def test_veth_in_a_namespace_is_wired(sysfs: Sysfs) -> None:
    sysfs.add("lo", 1, flags=0x9, arp=772)
    sysfs.add("eth0", 2, peer=9)
    sysfs.add("eth1", 3)  # Its other end happens to have the same index in the other namespace.
    assert sysfs.kind("eth0") is InterfaceKind.WIRED
    assert sysfs.kind("eth1") is InterfaceKind.WIRED


@pytest.mark.parametrize("name", ["vboxnet0", "vmnet8", "br-ex", "x0"])
def test_software_adapter_of_a_laptop_is_used_but_is_no_cable(sysfs: Sysfs, name: str) -> None:
    sysfs.add("wlp2s0", 2, "device", devtype="wlan")
    sysfs.add(name, 3)
    assert sysfs.kind(name) is InterfaceKind.LAN


def test_nested_containers(sysfs: Sysfs) -> None:
    sysfs.add("eth0", 2, peer=9)
    sysfs.add("docker0", 3, "bridge", "brif/veth1", devtype="bridge")
    sysfs.add("veth1", 4, "master", peer=2)
    assert [sysfs.kind(name) for name in ("eth0", "docker0", "veth1")] == [
        InterfaceKind.WIRED,
        InterfaceKind.BRIDGE,
        InterfaceKind.CONTAINER,
    ]


def test_bridge_with_a_hardware_port_is_wired(sysfs: Sysfs) -> None:
    sysfs.add("eth0", 2, "device", "master")
    sysfs.add("br0", 3, "bridge", "brif/eth0", "brif/vnet0", devtype="bridge")
    assert sysfs.kind("br0") is InterfaceKind.WIRED


def test_dummy_interfaces_are_virtual(sysfs: Sysfs) -> None:
    sysfs.add("dummy0", 2, flags=0xC3)
    sysfs.add("sit0", 3, arp=776)
    assert {sysfs.kind("dummy0"), sysfs.kind("sit0")} == {InterfaceKind.VIRTUAL}


def test_vlans_bonds_and_macvlans_are_wired(sysfs: Sysfs) -> None:
    for index, devtype in enumerate(("vlan", "bond", "macvlan"), 2):
        sysfs.add(f"x{index}", index, devtype=devtype, peer=30)
        assert sysfs.kind(f"x{index}") is InterfaceKind.WIRED


def test_sysfs_of_another_namespace_is_ignored(sysfs: Sysfs) -> None:
    sysfs.add("eth0", 2, "device")
    assert kind_by_sysfs(sysfs.root, "eth0", 5) is None
    assert kind_by_sysfs(sysfs.root, "eth1", 2) is None
    assert kind_by_sysfs(sysfs.root, f"../{sysfs.root.name}/eth0", 2) is None


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("en0", InterfaceKind.LAN),
        ("lo0", InterfaceKind.LOOPBACK),
        ("utun3", InterfaceKind.VPN),
        ("awdl0", InterfaceKind.VIRTUAL),
        ("bridge100", InterfaceKind.BRIDGE),
        ("vmnet8", InterfaceKind.CONTAINER),
        ("wlan0", InterfaceKind.WIFI),
        ("eth0", InterfaceKind.LAN),
        ("docker0", InterfaceKind.BRIDGE),
        ("veth12ab", InterfaceKind.CONTAINER),
        ("Intel(R) Wi-Fi 6 AX201 160MHz", InterfaceKind.WIFI),
        ("Realtek PCIe GbE Family Controller", InterfaceKind.LAN),
        ("Microsoft Hyper-V Network Adapter", InterfaceKind.LAN),
        ("Hyper-V Virtual Ethernet Adapter", InterfaceKind.BRIDGE),
        ("TAP-Windows Adapter V9", InterfaceKind.VPN),
        ("WireGuard Tunnel", InterfaceKind.VPN),
        ("VirtualBox Host-Only Ethernet Adapter", InterfaceKind.BRIDGE),
        ("Software Loopback Interface 1", InterfaceKind.LOOPBACK),
        ("Microsoft Wi-Fi Direct Virtual Adapter", InterfaceKind.VIRTUAL),
    ],
)
def test_kind_by_name(name: str, kind: InterfaceKind) -> None:
    assert kind_by_name(name) is kind


def test_only_wired_wifi_and_lan_kinds_count_as_lan() -> None:
    assert {kind for kind in InterfaceKind if kind.is_lan} == {
        InterfaceKind.WIRED,
        InterfaceKind.WIFI,
        InterfaceKind.LAN,
    }


CARD, RADIO = Adapter(6, b"card", is_hardware=True), Adapter(71, b"radio", is_hardware=True)
SOFTWARE = Adapter(6, b"its own", is_hardware=False)


@pytest.mark.parametrize(
    ("description", "adapter", "kind"),
    [
        ("Realtek PCIe GbE Family Controller", CARD, "wired"),
        ("Microsoft Hyper-V Network Adapter", CARD, "wired"),
        ("Killer AX1650", RADIO, "wifi"),
        ("Microsoft Wi-Fi Direct Virtual Adapter", replace(SOFTWARE, if_type=71), "virtual"),
        ("Quectel EM120R", replace(CARD, if_type=243), "mobile"),
        ("OpenVPN Data Channel Offload", replace(SOFTWARE, if_type=53), "vpn"),
        ("PANGP Virtual Ethernet Adapter Secure", CARD, "vpn"),
        ("Juniper Networks Virtual Adapter", SOFTWARE, "vpn"),
        ("SonicWall NetExtender", replace(SOFTWARE, if_type=23), "vpn"),
        ("Firma", replace(SOFTWARE, if_type=23), "vpn"),
        ("Acme Secure Access Adapter", SOFTWARE, "vpn"),
        ("Hyper-V Virtual Ethernet Adapter", SOFTWARE, "bridge"),
        ("Hyper-V Virtual Ethernet Adapter #2", replace(SOFTWARE, mac=CARD.mac), "wired"),
        ("Hyper-V Virtual Ethernet Adapter #3", replace(SOFTWARE, mac=RADIO.mac), "wifi"),
        ("Microsoft Network Adapter Multiplexor Driver", replace(SOFTWARE, mac=CARD.mac), "wired"),
        ("VirtualBox Host-Only Ethernet Adapter", replace(SOFTWARE, is_hardware=True), "bridge"),
    ],
)
def test_windows_kind_depends_on_adapter_type_and_mac_address(description, adapter, kind):
    assert kind_on_windows(description, adapter, [CARD, RADIO, adapter]) == kind


def test_windows_without_a_physical_card_uses_its_virtual_adapter():
    assert kind_on_windows("Hyper-V Virtual Ethernet Adapter", SOFTWARE, [SOFTWARE]).is_lan


def test_the_address_of_an_unplugged_card_is_not_announced(monkeypatch):
    listed = [ifaddr.Adapter(str(n), "Acme", [ifaddr.IP(f"10.0.{n}.1", 24, "")], n) for n in (1, 2, 3)]
    monkeypatch.setattr(ifaddr, "get_adapters", lambda: listed)
    monkeypatch.setattr(
        interfaces, "windows_adapters", lambda: {1: replace(CARD, is_up=False), 2: RADIO, 3: SOFTWARE}
    )
    local, _ = interfaces.read_local_addresses(None, 3071)
    assert (local.announced, local.vpn_addresses) == (("10.0.2.1",), {"10.0.3.1"})


@pytest.mark.windows("its table of adapters")
def test_windows_adapter_table_includes_loopback():
    (loopback,) = (
        interface
        for interface in interfaces.read_interfaces()
        if any(ip.ip.is_loopback for ip in interface.addresses)
    )
    assert windows_adapters()[loopback.index] == Adapter(24, b"", is_hardware=False)
