"""A running node reacts to changes in its network interfaces, and to peers that come back."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from p2pmods.mesh.discovery.interfaces import InterfaceKind, select_addresses
from p2pmods.protocol.identity.records import open_record
from p2pmods.protocol.membership.actions import Changed
from tests.mesh.samples import interface

if TYPE_CHECKING:
    import pytest

    from p2pmods.mesh.discovery.interfaces import Interface
    from tests.mesh.hostile_pair import HostilePair

LO = interface("lo", InterfaceKind.LOOPBACK, "127.0.0.1/8")
WIFI = interface("wlan0", InterfaceKind.WIFI, "192.168.2.5/24")
DOCKER = interface("docker0", InterfaceKind.BRIDGE, "172.17.0.1/16")
VETH = interface("veth1a2b", InterfaceKind.CONTAINER, "fe80::7/64")


async def set_interfaces(pair: HostilePair, monkeypatch: pytest.MonkeyPatch, *interfaces: Interface) -> None:
    """Give Ann's machine these interfaces, and report the change to her."""
    port = pair.mesh.links.port
    monkeypatch.setattr(
        "p2pmods.mesh.mesh.read_local_addresses", lambda *_: (select_addresses(interfaces, "", port), 0)
    )
    pair.mesh._on_interfaces_changed()
    await trio.testing.wait_all_tasks_blocked(0.01)


def is_linked(pair: HostilePair) -> bool:
    return pair.eve.node_id in pair.mesh.links.linked()


async def test_starting_container_closes_no_links(pair: HostilePair, monkeypatch: pytest.MonkeyPatch) -> None:
    await set_interfaces(pair, monkeypatch, LO)
    await pair.eve.links.dial(pair.mesh.local_addresses.best, deadline=trio.current_time() + 5)
    record, settled = pair.mesh.records.record, pair.mesh._coordinator.claims.cold_start.warmed_up_at()
    await set_interfaces(pair, monkeypatch, LO, DOCKER, VETH)
    assert is_linked(pair)
    assert pair.mesh.records.record is record
    assert pair.mesh._coordinator.claims.cold_start.warmed_up_at() == settled


async def test_only_links_of_removed_addresses_close(pair: HostilePair, monkeypatch: pytest.MonkeyPatch) -> None:
    await set_interfaces(pair, monkeypatch, LO)
    home = pair.mesh.local_addresses.best
    await pair.eve.links.dial(home, deadline=trio.current_time() + 5)
    record = pair.mesh.records.record
    await set_interfaces(pair, monkeypatch, LO, WIFI)
    assert is_linked(pair)
    assert pair.mesh.records.record.record.endpoints != record.record.endpoints
    link = pair.mesh.links.table.find(pair.eve.node_id)
    await set_interfaces(pair, monkeypatch, interface("lo", InterfaceKind.LOOPBACK, "127.0.0.9/8"))
    assert not link.is_usable


async def test_temporary_address_interrupts_nothing(pair: HostilePair, monkeypatch: pytest.MonkeyPatch) -> None:
    addresses = "127.0.0.1/8", "fd00::5/64"
    await set_interfaces(pair, monkeypatch, interface("wlan0", InterfaceKind.WIFI, *addresses))
    await pair.eve.links.dial(pair.mesh.local_addresses.best, deadline=trio.current_time() + 5)
    links, restarts = list(pair.mesh.links.table), []
    monkeypatch.setattr(pair.mesh.zip_claims, "on_network_changed", lambda was_alone: restarts.append(was_alone))
    await set_interfaces(pair, monkeypatch, interface("wlan0", InterfaceKind.WIFI, *addresses, "fd00::6/64"))
    assert any(link.is_usable for link in links)
    assert restarts == []
    assert "fd00::6" in [endpoint.host for endpoint in pair.mesh.records.record.record.endpoints]


async def test_sleep_closes_all_links(pair: HostilePair, monkeypatch: pytest.MonkeyPatch) -> None:
    await set_interfaces(pair, monkeypatch, LO)
    await pair.eve.links.dial(pair.mesh.local_addresses.best, deadline=trio.current_time() + 5)
    pair.mesh._on_resume()
    assert not is_linked(pair)


async def test_refuted_suspicion_lifts_bans(pair: HostilePair) -> None:
    mesh, eve = pair.mesh, pair.eve
    mesh.bans.providers.ban(eve.node_id, now=trio.current_time(), timed_out=True)
    assert mesh.bans.is_banned(eve.node_id)
    mesh._on_membership_events([Changed(eve.node_id, open_record(eve.record))])
    assert not mesh.bans.is_banned(eve.node_id)
