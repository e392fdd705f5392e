"""A team's node finds the members that it has met when they return, at a limited cost."""

from __future__ import annotations

import random
import socket

import pytest
import trio

from p2pmods.config.values.values import Address
from p2pmods.mesh.discovery.discovery import AddressSources, Discovery
from p2pmods.mesh.discovery.interfaces import InterfaceKind, select_addresses
from p2pmods.mesh.discovery.mdns import Hint
from p2pmods.mesh.discovery.redial import RedialRules, accepts_connections, source_host
from p2pmods.protocol.identity.records import Endpoint
from tests.mesh.samples import ANN, BOB, EVE, interface, node

PORT = 4000
JOB = node("job")
OFFICE = interface("wlan0", InterfaceKind.WIFI, "10.0.0.1/24")
HOME = interface("wlan0", InterfaceKind.WIFI, "192.168.1.9/24")
VPN = interface("tun0", InterfaceKind.VPN, "100.64.0.9/24")
CROWD = {f"10.0.0.{n}": node(str(n)) for n in range(10, 210)}


class Laptop:
    """Ann's discovery on a fake network, where `online` has the nodes by host. Eve is revoked."""

    def __init__(self):
        self.online, self.linked, self.contacted = {}, set(), []
        self.hints, hints = trio.open_memory_channel(len(CROWD))
        rules = RedialRules(
            is_member=lambda peer: peer != JOB,
            has_departed=lambda peer: peer == EVE,
            link_host=lambda peer: next((host for host, found in self.online.items() if found == peer), None),
            may_probe_widely=lambda: not self.linked,
            probe=self._probe,
            source_host=lambda _endpoint: "100.64.0.9",
        )
        self.discovery = Discovery(
            ANN,
            self._dial,
            AddressSources(hints=hints),
            needs_no_dial=self.linked.__contains__,
            entropy=random.Random(1),
            redial=rules,
        )

    async def _probe(self, address):
        self.contacted.append(address.host)
        if address.host not in self.online:
            await trio.sleep_forever()
        return True

    async def _dial(self, address, _expect):
        await self._probe(address)
        self.linked.add(self.online[address.host])
        return self.online[address.host]

    def meet(self, members):
        for host, member in members.items():
            self.discovery.met(member, [Endpoint(host, PORT)])

    def hear(self, members):
        for host, member in members.items():
            self.hints.send_nowait(Hint(member, (Address(host, PORT),)))

    def move(self, *interfaces):
        self.contacted.clear()
        self.discovery.on_network_changed(select_addresses(interfaces, "", PORT))


@pytest.fixture
async def ann(nursery):
    laptop = Laptop()
    nursery.start_soon(laptop.discovery.run, select_addresses([OFFICE], "", PORT))
    await trio.sleep(10)
    return laptop


@pytest.mark.parametrize("absence", [0, 1000])
@pytest.mark.parametrize("host", ["10.0.0.2", "10.1.0.2", "fd00::2"])
async def test_member_is_found_at_any_address_where_it_was_met(autojump_clock, ann, host, absence):
    ann.meet(dict.fromkeys(["10.0.0.2", "10.1.0.2", "fd00::2"], BOB))
    await trio.sleep(absence)
    ann.online[host] = BOB
    await trio.sleep(45)
    assert ann.linked == {BOB}
    ann.contacted.clear()
    await trio.sleep(100)
    assert ann.contacted == []


async def test_member_whose_link_ended_is_looked_for_soon(autojump_clock, ann):
    ann.meet({"10.0.0.2": BOB} | CROWD)
    ann.online["10.0.0.2"] = BOB
    ann.discovery.on_unlinked(BOB)
    await trio.sleep(6)
    assert ann.linked == {BOB}


@pytest.mark.parametrize(("interfaces", "seconds"), [((HOME, VPN), 55), ((OFFICE,), 2000)], ids=["VPN", "LAN"])
async def test_longest_absent_member_of_a_large_team_is_found(autojump_clock, ann, interfaces, seconds):
    ann.meet({"10.0.0.2": BOB} | CROWD)
    ann.move(*interfaces)
    await trio.sleep(20)
    ann.online["10.0.0.2"] = BOB
    await trio.sleep(seconds)
    assert ann.linked == {BOB}


@pytest.mark.parametrize("cafe", [OFFICE, HOME], ids=["same subnet", "other subnet"])
async def test_large_team_does_not_sweep_a_foreign_network(autojump_clock, ann, cafe):
    ann.meet(CROWD)
    ann.hear(CROWD)
    await trio.sleep(1)
    ann.move(cafe)
    await trio.sleep(60)
    assert 0 < len(set(ann.contacted)) <= 36
    ann.contacted.clear()
    await trio.sleep(120)
    assert 0 < len(ann.contacted) <= 3 * 28


async def test_node_with_a_link_does_not_probe_everyone_behind_its_vpn(autojump_clock, ann):
    ann.meet(CROWD)
    ann.linked.add(BOB)
    ann.move(HOME, VPN)
    await trio.sleep(60)
    assert 0 < len(set(ann.contacted)) <= 36


async def test_reused_address_is_skipped_only_while_another_member_has_it(autojump_clock, ann):
    cid = node("cid")
    ann.meet({"10.0.0.2": BOB})
    ann.meet({"10.0.0.2": cid})
    ann.online, ann.contacted = {"10.0.0.2": cid}, []
    ann.linked.add(cid)
    await trio.sleep(45)
    assert ann.contacted == []
    ann.online = {"10.0.0.2": BOB, "10.0.0.254": cid}  # Cid has dialed in through a NAT.
    await trio.sleep(45)
    assert ann.linked == {BOB, cid}


async def test_revoked_members_and_ci_jobs_are_not_dialed(autojump_clock, ann):
    ann.meet({"10.0.0.2": BOB, "10.0.0.3": EVE, "10.0.0.4": JOB})
    ann.move(OFFICE)
    ann.hear({"10.0.0.3": EVE})
    await trio.sleep(100)
    assert set(ann.contacted) == {"10.0.0.2"}


async def test_probe_tells_an_open_port_from_a_closed_one():
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        endpoint = Endpoint(*sock.getsockname())
        assert not await accepts_connections(endpoint)
        sock.listen()
        assert await accepts_connections(endpoint)
        assert source_host(endpoint) == "127.0.0.1"
