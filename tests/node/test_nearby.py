"""`p2pmods nearby` on loopback. `test_nearby_namespaces.py` moves a node between networks."""

from __future__ import annotations

import errno
import json
import socket
import time
from dataclasses import replace
from types import SimpleNamespace

import ifaddr
import pytest
import trio

from p2pmods.config.state.joined_swarms import Memberships
from p2pmods.config.state.nearby import Nearby, Network
from p2pmods.mesh.discovery import local_network, network_watch
from p2pmods.mesh.links.confinement import ConfinedSocket
from p2pmods.node import nearby as nearby_module
from p2pmods.node.control.nearby_report import nearby_advice
from p2pmods.node.nearby import NearbyWatch
from tests.mesh.private_swarms import OFFICE
from tests.node.nearby_laptops import HOUR, laptop, start
from tests.polling import wait_until

ROUTER, OTHER, VRRP = "a0:00:00:00:00:01", "a0:00:00:00:00:02", "00:00:5e:00:01:01"


@pytest.fixture(autouse=True)
def _real_interfaces(monkeypatch):
    monkeypatch.setattr(network_watch, "ifaddr", ifaddr)


def network(*gateways, subnet="192.168.1.0/24", interface="wlan0"):
    return Network(interface, frozenset(gateways), frozenset([subnet]))


async def saved(node):
    return await trio.to_thread.run_sync(Memberships.read, node.node.config.data)


@pytest.mark.parametrize(
    ("known", "current", "is_same"),
    [
        (network(ROUTER), network(OTHER), False),
        (network(ROUTER), network(), False),
        (network(ROUTER), network(ROUTER, OTHER, subnet="10.0.0.0/8", interface="eth0"), True),
        (network(VRRP), network(VRRP), True),
        (network(VRRP), network(VRRP, subnet="10.0.0.0/8"), False),
        (network(), network(), True),
        (network(), network(ROUTER), False),
        (network(), network(subnet="10.0.0.0/8"), False),
        (network(), network(interface="eth0"), False),
    ],
)
def test_which_networks_are_the_same(known, current, is_same):
    assert known.matches(current) is is_same


@pytest.mark.parametrize(
    "damage", [{"until": float("inf")}, {"until": 1e12}, {"checked": "x"}, {"address": 7}, {"network": {}}]
)
def test_an_invalid_record_closes_the_node_and_keeps_its_teams(tmp_path, damage):
    nearby = Nearby(network(ROUTER), 2000, 1000)
    Memberships(joined={OFFICE.name: OFFICE}, public_choice=False, nearby=nearby).write(tmp_path)
    assert Memberships.read(tmp_path).nearby == nearby
    table = json.loads((tmp_path / "swarms.json").read_text())
    table["nearby"].update(damage)
    (tmp_path / "swarms.json").write_text(json.dumps(table))
    memberships = Memberships.read(tmp_path)
    assert (memberships.nearby, memberships.public, list(memberships.teams)) == (None, False, [OFFICE.name])


@pytest.mark.parametrize(("now", "has_ended"), [(900, True), (999, False), (1999, False), (2000, True)])
def test_a_stopped_node_does_not_trust_a_clock_that_was_set_back(now, has_ended):
    assert Nearby(network(ROUTER), 2000, 1000).has_ended(now) is has_ended


async def test_setting_the_clock_back_does_not_extend_it(monkeypatch):
    clocks = SimpleNamespace(wall=100_000.0, elapsed=0.0)
    monkeypatch.setattr(nearby_module, "time", SimpleNamespace(time=lambda: clocks.wall, monotonic=time.monotonic))
    monkeypatch.setattr(nearby_module, "elapsed_time", lambda: clocks.elapsed)
    watch = NearbyWatch(Nearby(network(ROUTER), clocks.wall + 3600, clocks.wall), "127.0.0.1")
    clocks.wall, clocks.elapsed = 50_000, 3000
    await watch.check()
    assert (watch.remaining(), watch.nearby.until, watch.nearby.has_ended(clocks.wall)) == (600, 50_600, False)
    clocks.elapsed = 3600
    assert watch.is_over()


def test_nothing_is_sent_after_a_sleep(monkeypatch):
    (attachment,) = local_network.read_attachments("127.0.0.1")
    guard = local_network.NetworkGuard(attachment, attachment.network(), lambda: False)
    with ConfinedSocket.take_over(socket.socket(type=socket.SOCK_DGRAM), guard) as sock:
        sock.bind(("127.0.0.1", 0))
        assert sock.sendto(b"x", sock.getsockname()) == 1
        later = local_network.elapsed_time() + 60
        monkeypatch.setattr(local_network, "elapsed_time", lambda: later)
        with pytest.raises(OSError, match="left the network"):
            sock.sendto(b"x", sock.getsockname())
    monkeypatch.undo()
    assert not guard.is_open()
    guard.close()


async def test_it_dials_only_its_address_and_forgets_everything_at_the_end(world):
    async with laptop(world, "organizer") as organizer, laptop(world, peers=["127.0.0.1:9"]) as node:
        assert await organizer.control("POST", "nearby", HOUR) == {"nearby": None, "permanent": True}
        await node.control("POST", "swarms", OFFICE.to_json())
        await start(node, address=organizer.peer)
        await wait_until(lambda: node.node.swarms.nearby()["nearby"]["peers"] == 1)
        peers = {runner.setting.name: list(map(str, runner.config.peers)) for runner in node.node.swarms._runners}
        assert peers["public"] == [organizer.peer]
        assert "127.0.0.1:9" in peers[OFFICE.name]
        assert not (await saved(node)).public
        assert await node.control("DELETE", "nearby") == {"nearby": None, "permanent": False}
        assert [swarm["name"] for swarm in (await node.status())["swarms"]] == [OFFICE.name]
        data, traces = node.node.config.data, [organizer.peer, (await organizer.status())["node_id"]]
    files = [path for path in (*data.glob("*.json"), *data.glob("members/*")) if path.is_file()]
    assert not [path for path in files for trace in traces if trace.encode() in path.read_bytes()]


async def test_it_survives_a_restart_and_ends_by_itself(world, monkeypatch):
    monkeypatch.setattr(nearby_module, "GATEWAY_TIMEOUT", 0)
    async with laptop(world) as node:
        before = (await start(node))["nearby"]
    async with laptop(world) as node:
        await wait_until(lambda: node.node.swarms.nearby()["nearby"]["active"])
        assert (await node.status())["nearby"] == before
        longer = await node.control("POST", "nearby", {"seconds": 3 * 86400})
        assert await node.control("POST", "nearby", {}) == longer
        await node.control("POST", "nearby", {"seconds": 1})
        await wait_until(lambda: node.node.swarms._memberships.nearby is None)
        report = await node.status()
        assert ("nearby" in report, report["peer"], (await saved(node)).nearby) == (False, None, None)


async def test_a_node_that_starts_on_another_network_stays_closed(world):
    async with laptop(world) as node:
        await start(node)
        memberships, data = await saved(node), node.node.config.data
    replace(memberships, nearby=replace(memberships.nearby, network=network(ROUTER))).write(data)
    async with laptop(world) as node:
        report = await node.status()
        assert (report["nearby"]["active"], report["peer"], report["swarms"]) == (False, None, [])
        assert (await node.control("POST", "nearby", HOUR))["nearby"]["active"]


@pytest.mark.parametrize(
    ("settings", "body", "message"),
    [
        ({"mesh": False}, HOUR, "mesh = false"),
        ({"sumdb": "off"}, HOUR, "checksum database is off"),
        ({}, {"seconds": 1e9}, "seconds"),
        ({}, {**HOUR, "address": "http://example.com"}, "not a URL"),
    ],
)
async def test_what_it_refuses(world, settings, body, message):
    async with laptop(world, **settings) as node:
        headers = {"Authorization": f"Bearer {node.secret}"}
        response = await node.http.post("/-/api/v1/nearby", json=body, headers=headers)
        assert response.is_error
        assert message in response.text
        assert (await saved(node)).nearby is None


async def test_it_explains_a_kernel_that_lets_only_root_choose_an_interface(world, monkeypatch):
    def refuse(_sock, _interface):
        raise OSError(errno.EPERM, "Operation not permitted")

    monkeypatch.setattr(local_network, "_restrict", refuse)
    async with laptop(world) as node:
        await node.control("DELETE", "swarms/public")
        headers = {"Authorization": f"Bearer {node.secret}"}
        response = await node.http.post("/-/api/v1/nearby", json=HOUR, headers=headers)
        assert "upgrade to Linux 5.7" in response.text
        assert (await saved(node)).nearby is None


async def test_it_names_an_adapter_of_windows_as_the_user_knows_it(world, monkeypatch):
    adapters = ifaddr.get_adapters()
    for address in (address for adapter in adapters for address in adapter.ips):
        address.nice_name = "Wi-Fi"
    monkeypatch.setattr("p2pmods.mesh.discovery.interfaces.ifaddr", SimpleNamespace(get_adapters=lambda: adapters))
    async with laptop(world) as node:
        assert (await start(node))["nearby"]["interface"] == "Wi-Fi"


@pytest.mark.parametrize(
    ("change", "is_named"),
    [
        ({}, True),
        ({"swarms": [{"name": "office", "members": 0}]}, True),
        ({"swarms": [{"name": "office", "members": 1}]}, False),
        ({"swarms": [{"name": "public", "members": 0}]}, False),
        ({"upstream": {"state": "online"}}, False),
        ({"settings": {"allows_nearby": False}}, False),
        ({"serves_remote": True}, False),
    ],
)
def test_when_status_names_the_command(change, is_named):
    report = {"upstream": {"state": "offline", "unreachable": ["proxy"]}, "settings": {"allows_nearby": True}}
    assert ("p2pmods nearby" in nearby_advice({**report, **change})) is is_named
