"""Tests that a node publishes only those of its addresses that peers can use."""

from __future__ import annotations

from typing import TYPE_CHECKING

import ifaddr
import pytest

from p2pmods.base.system.battery import on_mains
from p2pmods.mesh.discovery.interfaces import InterfaceKind, read_interfaces, record_flags, select_addresses
from p2pmods.protocol.identity.records import MAINS, MAX_ENDPOINTS, WIRED
from tests.mesh.samples import interface

if TYPE_CHECKING:
    from pathlib import Path

LO = interface("lo", InterfaceKind.LOOPBACK, "127.0.0.1/8", "::1/128")
ETH = interface("eth0", InterfaceKind.WIRED, "192.168.1.5/24", "fd00::5/64", "fe80::5/64")
WIFI = interface("wlan0", InterfaceKind.WIFI, "192.168.2.5/24")
VPN = interface("tun0", InterfaceKind.VPN, "10.8.0.2/24")
DOCKER = interface("docker0", InterfaceKind.BRIDGE, "172.17.0.1/16")


def published(*interfaces: object, listen: str = "") -> list[str]:
    return [endpoint.host for endpoint in select_addresses(interfaces, listen, 4000).endpoints]  # type: ignore[arg-type]


def test_only_lans_are_published_wired_first() -> None:
    assert published(LO, VPN, WIFI, DOCKER, ETH) == ["192.168.1.5", "fd00::5", "192.168.2.5"]


def test_only_the_listening_ip_family_is_published() -> None:
    assert published(LO, ETH, listen="0.0.0.0") == ["192.168.1.5"]
    assert published(LO, ETH, listen="::") == ["fd00::5"]


def test_only_the_listening_address_is_published() -> None:
    assert published(LO, ETH, VPN, listen="10.8.0.2") == ["10.8.0.2"]
    assert published(LO, ETH, listen="127.0.0.1") == ["127.0.0.1"]


def test_loopback_is_published_without_alternatives() -> None:
    assert published(LO, VPN, DOCKER) == ["127.0.0.1", "::1"]
    assert select_addresses([LO, VPN], "", 4000).is_loopback_only
    assert not select_addresses([LO, ETH], "", 4000).is_loopback_only


def test_chosen_interface_is_published() -> None:
    chosen = interface("tun0", InterfaceKind.VPN, "10.8.0.2/24", is_used=True)
    assert published(LO, chosen) == ["10.8.0.2"]


def test_endpoints_are_limited() -> None:
    many = interface("eth0", InterfaceKind.WIRED, *(f"10.0.0.{n}/24" for n in range(1, 20)))
    assert len(published(many)) == MAX_ENDPOINTS


def test_one_multicast_address_per_interface() -> None:
    assert select_addresses([LO, ETH, WIFI, VPN, DOCKER], "", 4000).multicast == ("192.168.1.5", "192.168.2.5")
    assert select_addresses([LO, VPN], "", 4000).multicast == ("127.0.0.1",)


def test_announced_addresses_match_the_record() -> None:
    local = select_addresses([LO, ETH, WIFI], "", 4000)
    assert local.announced == tuple(endpoint.host for endpoint in local.endpoints)


def test_network_with_link_local_addresses_only() -> None:
    local = select_addresses([LO, interface("eth0", InterfaceKind.WIRED, "fe80::5/64")], "", 4000)
    assert local.endpoints == ()
    assert local.announced == local.multicast == ("fe80::5",)


def test_placeholder_of_an_ipv6_only_network_is_never_published() -> None:
    wifi = interface("wlan0", InterfaceKind.WIFI, "192.0.0.2/32", "2001:db8::5/64", "fe80::5/64")
    translator = interface("clat", InterfaceKind.VPN, "192.0.0.1/32")
    local = select_addresses([LO, wifi, translator], "", 4000)
    assert local.announced == local.preferred == ("2001:db8::5",)
    assert [endpoint.host for endpoint in local.team_endpoints] == ["2001:db8::5"]
    assert select_addresses([LO, wifi], "0.0.0.0", 4000).is_loopback_only
    assert published(interface("eth0", InterfaceKind.WIRED, "192.0.0.8/24")) == ["192.0.0.8"]


@pytest.mark.parametrize(
    ("addresses", "preferred", "multicast"),
    [
        ("10.0.0.5/24 fd00::5/64", "10.0.0.5", "10.0.0.5"),
        ("fd00::5/64 fd00::6/64 fe80::5/64", "fd00::5 fd00::6", "fd00::5"),
        ("169.254.0.5/16 fd00::5/64", "fd00::5 169.254.0.5", "169.254.0.5 fd00::5"),
        ("169.254.0.5/16 fe80::5/64", "169.254.0.5", "169.254.0.5"),
        ("192.0.0.2/32 fe80::5/64", "", "fe80::5 192.0.0.2"),
        ("192.0.0.2/32 fd00::5/64", "fd00::5", "fd00::5 192.0.0.2"),
        ("10.0.0.5/24 192.0.0.2/32", "10.0.0.5", "10.0.0.5"),
    ],
)
def test_ipv6_is_used_where_ipv4_is_not_configured(addresses: str, preferred: str, multicast: str) -> None:
    local = select_addresses([LO, interface("eth0", InterfaceKind.WIRED, *addresses.split())], "", 4000)
    assert local.preferred == tuple(preferred.split())
    assert local.multicast == tuple(multicast.split())


def test_is_on_local_subnet() -> None:
    local = select_addresses([LO, ETH, VPN], "", 4000)
    assert local.is_on_local_subnet("192.168.1.77")
    assert local.is_on_local_subnet("fe80::1%3")
    assert not local.is_on_local_subnet("192.168.2.77")
    assert not local.is_on_local_subnet("10.8.0.9")
    assert not local.is_on_local_subnet("example.com")


def test_vpn_addresses_exclude_the_listening_address() -> None:
    other = interface("wg0", InterfaceKind.VPN, "10.99.0.2/24", "fd00::2/64")
    assert select_addresses([LO, ETH, VPN, other], "", 4000).vpn_addresses == {"10.8.0.2", "10.99.0.2", "fd00::2"}
    assert select_addresses([LO, ETH, VPN, other], "10.99.0.2", 4000).vpn_addresses == {"10.8.0.2", "fd00::2"}
    assert select_addresses([LO, ETH], "", 4000).vpn_addresses == frozenset()


def test_container_interfaces_do_not_change_local_addresses() -> None:
    veth = interface("veth1a2b", InterfaceKind.CONTAINER, "fe80::7/64")
    assert select_addresses([LO, ETH, DOCKER, veth], "", 4000) == select_addresses([LO, ETH], "", 4000)
    assert select_addresses([LO, ETH, WIFI], "", 4000) != select_addresses([LO, ETH], "", 4000)
    assert select_addresses([LO, ETH, VPN], "", 4000) != select_addresses([LO, ETH], "", 4000)


def test_connections_last_as_long_as_their_own_address() -> None:
    before = select_addresses([LO, ETH, WIFI], "", 4000)
    now = select_addresses([LO, interface("eth0", InterfaceKind.WIRED, "192.168.1.5/24", "fd00::6/64")], "", 4000)
    assert now.still_has("192.168.1.5", before)
    assert now.still_has("fd00::6", before)  # A link can open before the node notices its address.
    assert before.still_has("fe80::5%eth0", before)
    for host in ("192.168.2.5", "fd00::5", "fe80::5%eth0", ""):
        assert not now.still_has(host, before)


@pytest.mark.parametrize(
    ("addresses", "is_same"),
    [
        ("10.0.0.5/24 fd00::5/64 fd00::6/128", True),
        ("10.0.0.5/24 fd00::6/64", True),
        ("10.0.0.5/24 fd01::5/64", False),
        ("10.0.0.6/24 fd00::5/64", False),
    ],
)
def test_temporary_address_is_no_change_of_network(addresses: str, is_same: bool) -> None:
    before = select_addresses([interface("wlan0", InterfaceKind.WIFI, "10.0.0.5/24", "fd00::5/64")], "", 4000)
    now = select_addresses([interface("wlan0", InterfaceKind.WIFI, *addresses.split())], "", 4000)
    assert now.is_on_same_networks(before) == is_same


@pytest.mark.parametrize(("kind", "host"), [(InterfaceKind.LAN, "10.9.0.1"), (InterfaceKind.WIRED, "169.254.3.4")])
def test_doubtful_adapter_is_used_after_wifi(kind: InterfaceKind, host: str) -> None:
    found = select_addresses([interface("x0", kind, f"{host}/16"), WIFI], "", 4000)
    assert (found.announced[0], found.announced[-1]) == ("192.168.2.5", host)


def test_this_machine_has_a_loopback_interface() -> None:
    assert any(iface.kind is InterfaceKind.LOOPBACK and not iface.is_used for iface in read_interfaces())


def test_a_tunnel_is_not_used(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    adapters = [
        ifaddr.Adapter("eth0", "eth0", [ifaddr.IP("10.0.0.1", 24, "eth0")], index=2),
        ifaddr.Adapter("tun0", "tun0", [ifaddr.IP(("fd00::1%4", 0, 4), 64, "tun0")], index=3),
    ]
    monkeypatch.setattr(ifaddr, "get_adapters", lambda: adapters)
    assert [iface.name for iface in read_interfaces(sysfs=tmp_path) if iface.is_used] == ["eth0"]


@pytest.mark.slow
def test_many_containers_do_not_hide_the_lan(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    names = [*(f"veth{n}" for n in range(3000)), "eth0"]
    adapters = [
        ifaddr.Adapter(name, name, [ifaddr.IP("10.0.0.1", 24, name)], index=index) for index, name in enumerate(names)
    ]
    monkeypatch.setattr(ifaddr, "get_adapters", lambda: adapters)
    found = read_interfaces(sysfs=tmp_path)
    assert len(found) == 256
    assert [iface.name for iface in found if iface.is_used] == ["eth0"]


@pytest.mark.parametrize(
    ("status", "scope", "mains"),
    [("Discharging", "", False), ("Charging", "", True), ("Discharging", "Device", True)],
    ids=["battery", "plugged in", "a mouse"],
)
def test_mains_or_battery(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, status: str, scope: str, mains: bool
) -> None:
    monkeypatch.setattr("sys.platform", "linux")
    battery = tmp_path / "BAT0"
    battery.mkdir()
    for name, text in (("type", "Battery"), ("status", status), ("scope", scope)):
        (battery / name).write_text(f"{text}\n")
    assert on_mains(tmp_path) is mains


def test_machine_without_battery_is_on_mains(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.platform", "linux")
    assert on_mains(tmp_path / "none") is True
    monkeypatch.setattr("sys.platform", "darwin")
    monkeypatch.setattr("psutil.sensors_battery", lambda: None)
    assert on_mains(tmp_path) is None


def test_record_flags_are_set_only_when_certain() -> None:
    assert record_flags([ETH, WIFI], mains=True) == WIRED | MAINS
    assert record_flags([WIFI, VPN], mains=None) == 0
    assert record_flags([interface("en0", InterfaceKind.LAN, "10.0.0.1/8")], mains=False) == 0
    assert record_flags([interface("eth0", InterfaceKind.WIRED, "10.0.0.1/8", is_used=False)], mains=False) == 0
