"""A laptop that runs `p2pmods nearby` wakes: it recognizes the network, and its downloads go back to its peers."""

from __future__ import annotations

import ipaddress
from contextlib import asynccontextmanager
from types import SimpleNamespace

import ifaddr
import pytest

from p2pmods.base.errors import PeerError
from p2pmods.base.system.gateways import Gateway
from p2pmods.config.state.nearby import Nearby
from p2pmods.mesh.directory import metadata_and_lookups
from p2pmods.mesh.discovery import local_network, network_watch
from p2pmods.mesh.discovery.local_network import Attachment, LinkState
from p2pmods.node import nearby
from p2pmods.proxy.fetch.peers.client import PeerFetcher
from simulations import upstream_faults as faults
from tests.mesh.public_swarm import replace_public_swarm
from tests.polling import TIMEOUT, wait_until
from tests.world import WIDGET, wait_offered

VENUE, AIRPORT = "a0:00:00:00:00:01", "a0:00:00:00:00:02"


@pytest.fixture
def machine(monkeypatch):
    """The clocks and the link of a laptop at the venue."""
    state = SimpleNamespace(awake=0.0, asleep=0.0, gateway=VENUE, age=0.0, carrier_changes=0)
    addresses = [ipaddress.ip_interface("192.168.1.7/24")]
    interface = SimpleNamespace(name="wlan0", index=2, addresses=addresses)

    def attachment():
        gateway = Gateway(2, "192.168.1.1", state.gateway, state.age)
        return Attachment(interface, (gateway,), LinkState(frozenset(addresses), 2, state.carrier_changes))

    def elapsed():
        return state.awake + state.asleep

    def guard(_attachment, network, _is_over):
        opened_at = elapsed()
        return SimpleNamespace(network=network, is_open=lambda: elapsed() - opened_at < 8, close=lambda: None)

    monkeypatch.setattr(nearby, "time", SimpleNamespace(time=elapsed, monotonic=lambda: state.awake))
    monkeypatch.setattr(nearby, "elapsed_time", elapsed)
    monkeypatch.setattr(nearby, "read_attachments", lambda _host: [attachment()])
    monkeypatch.setattr(nearby, "NetworkGuard", guard)
    monkeypatch.setattr(Attachment, "resolve_gateways", lambda _self: None)
    state.watch = nearby.NearbyWatch(Nearby(attachment().network(), 3600, 0), "")
    state.watch.open(attachment())
    return state


@pytest.mark.parametrize(
    ("change", "is_open"),
    [
        pytest.param({"awake": 30, "carrier_changes": 2, "age": 0.5}, True, id="the link was back before the node"),
        pytest.param({"asleep": 30, "awake": 4, "carrier_changes": 2, "age": 2}, True, id="the node woke late"),
        pytest.param({"awake": 30, "age": 0.5}, False, id="the link may have moved unnoticed"),
        pytest.param({"asleep": 30, "awake": 1, "age": 0.5}, False, id="a response before the suspension"),
        pytest.param({"asleep": 30, "awake": 1, "carrier_changes": 2, "age": 0.5}, False, id="the kernel kept it"),
        pytest.param({"awake": 30, "carrier_changes": 2, "gateway": AIRPORT}, False, id="another gateway"),
    ],
)
async def test_which_response_of_the_gateway_counts_after_a_sleep(machine, change, is_open):
    vars(machine).update(change)
    await machine.watch.check()
    await machine.watch.check()
    assert (machine.watch.guard is not None) is is_open


async def test_downloads_wait_only_while_the_network_is_unknown(machine):
    watch = machine.watch
    assert not watch.may_resume_soon()
    machine.asleep, machine.gateway = 30, ""
    assert watch.may_resume_soon()
    await watch.check()
    await watch.check()
    assert watch.may_resume_soon()
    machine.gateway = AIRPORT
    await watch.check()
    assert not watch.may_resume_soon()


async def test_downloads_do_not_wait_long_for_a_network(machine):
    machine.asleep, machine.gateway = 30, ""
    await machine.watch.check()
    machine.awake += nearby.RESUME_TIMEOUT
    assert not machine.watch.may_resume_soon()


@asynccontextmanager
async def attendee(world, monkeypatch):
    """Yield a node whose peer has WIDGET, and a function that lets it sleep."""
    slept, clock = [], local_network.elapsed_time
    replace_public_swarm(monkeypatch)
    monkeypatch.setattr(network_watch, "ifaddr", ifaddr)
    monkeypatch.setattr(nearby, "nearby_refusal", lambda _config: None)  # The tests have their own database.
    monkeypatch.setattr(nearby, "GATEWAY_TIMEOUT", 0)
    monkeypatch.setattr(nearby, "RESUME_TIMEOUT", TIMEOUT)
    monkeypatch.setattr(metadata_and_lookups, "ADVERT_TIMEOUT", TIMEOUT)
    for module in (nearby, local_network):
        monkeypatch.setattr(module, "elapsed_time", lambda: clock() + sum(slept))
    world.publish()
    settings = {**world.meshed(), "swarm": None}
    async with world.node("peer", **{**settings, "swarm": "public"}) as peer, world.node(**settings) as node:
        await peer.file(WIDGET, "zip")
        await peer.wait_proven()
        await node.control("DELETE", "swarms/public")
        await node.control("POST", "nearby", {"seconds": 3600, "address": peer.peer})
        await wait_until(lambda: node.node.swarms.nearby()["nearby"]["peers"])
        await wait_offered(peer, WIDGET)
        yield node, lambda: slept.append(30)


@pytest.mark.slow
async def test_a_node_without_an_upstream_serves_a_request_right_after_waking(world, monkeypatch):
    async with attendee(world, monkeypatch) as (node, sleep):
        world.upstream.fault("", faults.reset())
        sleep()
        assert (await node.file(WIDGET, "zip")).content == world.zips[WIDGET]


@pytest.mark.slow
async def test_an_interrupted_download_goes_back_to_peers(world, monkeypatch):
    async with attendee(world, monkeypatch) as (node, sleep):
        receive_zip = PeerFetcher.receive_zip

        async def interrupted(*_):
            monkeypatch.setattr(PeerFetcher, "receive_zip", receive_zip)
            sleep()
            raise PeerError("", "this machine has left the network")

        monkeypatch.setattr(PeerFetcher, "receive_zip", interrupted)
        assert (await node.file(WIDGET, "zip")).headers["P2pmods-Source"] == "peer"
        assert world.request_count("v1.0.0.zip") == 1
