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
    from tests.mesh.hostile_setup import Scene

LO = interface("lo", InterfaceKind.LOOPBACK, "127.0.0.1/8")
WIFI = interface("wlan0", InterfaceKind.WIFI, "192.168.2.5/24")
DOCKER = interface("docker0", InterfaceKind.BRIDGE, "172.17.0.1/16")
VETH = interface("veth1a2b", InterfaceKind.CONTAINER, "fe80::7/64")


async def set_interfaces(scene: Scene, monkeypatch: pytest.MonkeyPatch, *interfaces: Interface) -> None:
    """Give Ann's machine these interfaces, and report the change to her."""
    port = scene.mesh.links.port
    monkeypatch.setattr(
        "p2pmods.mesh.mesh.read_local_addresses", lambda _listen, _port: (select_addresses(interfaces, "", port), 0)
    )
    scene.mesh._on_interfaces_changed()
    await trio.testing.wait_all_tasks_blocked(0.01)


def is_linked(scene: Scene) -> bool:
    return scene.eve.node_id in scene.mesh.links.linked()


async def test_starting_container_closes_no_links(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    await set_interfaces(scene, monkeypatch, LO)
    await scene.eve.links.dial(scene.mesh.local_addresses.best, deadline=trio.current_time() + 5)
    record, settled = scene.mesh.records.record, scene.mesh._cold_start.warmed_up_at()
    await set_interfaces(scene, monkeypatch, LO, DOCKER, VETH)
    assert is_linked(scene)
    assert scene.mesh.records.record is record
    assert scene.mesh._cold_start.warmed_up_at() == settled


async def test_only_links_of_changed_interfaces_close(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    await set_interfaces(scene, monkeypatch, LO)
    home = scene.mesh.local_addresses.best
    await scene.eve.links.dial(home, deadline=trio.current_time() + 5)
    record = scene.mesh.records.record
    await set_interfaces(scene, monkeypatch, LO, WIFI)
    assert is_linked(scene)
    assert scene.mesh.records.record.record.endpoints != record.record.endpoints
    await set_interfaces(scene, monkeypatch, interface("lo", InterfaceKind.LOOPBACK, "127.0.0.1/8", "127.0.0.9/8"))
    assert not is_linked(scene)


async def test_sleep_closes_all_links(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    await set_interfaces(scene, monkeypatch, LO)
    await scene.eve.links.dial(scene.mesh.local_addresses.best, deadline=trio.current_time() + 5)
    scene.mesh._on_resume()
    await trio.testing.wait_all_tasks_blocked(0.01)
    assert not is_linked(scene)


async def test_refuted_suspicion_lifts_bans(scene: Scene) -> None:
    mesh, eve = scene.mesh, scene.eve
    mesh.bans.providers.ban(eve.node_id, now=trio.current_time(), timed_out=True)
    assert mesh.bans.is_banned(eve.node_id)
    mesh._on_membership_events([Changed(eve.node_id, open_record(eve.record))])
    assert not mesh.bans.is_banned(eve.node_id)
