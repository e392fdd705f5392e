"""The generator and the oracle of the lab's `commute` scenario, and a short week."""

from __future__ import annotations

import shutil
import socket
from contextlib import ExitStack, closing
from itertools import permutations
from pathlib import Path

import pytest

from simulations.lab.commute.itinerary import FOUNDING, RECONNECTION, random_itinerary
from simulations.lab.commute.network import Adapter, open_networks
from simulations.lab.commute.oracle import Lan, Oracle, Pair, Position, Socket, Vpn
from simulations.lab.commute.runner import make_plan, run_week
from simulations.lab.netns import in_namespace, open_lab
from simulations.lab.ssh_host import SSHD
from simulations.lab.workstation import Workstation
from tests.simulations.lab.requirements import GO, skip_reason

SHORT_WEEK = (
    FOUNDING,
    RECONNECTION,
    {"ada": Position(Lan.COTTAGE, 33, Vpn.ROUTED, 31), "cy": Position(Lan.HOTSPOT, 33)},
    {"bob": Position(Lan.COTTAGE, 32), "cy": Position(Lan.OFFICE, 31)},
)
BOB_AND_CY = Pair(("bob", "cy"))
# cy has dialed bob through the VPN's NAT.
SOCKETS = {
    "ada": [],
    "bob": [Socket("10.77.0.32", 3072, "10.77.0.1", 40000)],
    "cy": [Socket("10.9.0.33", 40000, "10.77.0.32", 3072)],
}


def founded() -> Oracle:
    oracle = Oracle()
    oracle.move(FOUNDING)
    return oracle


@pytest.mark.parametrize("seed", range(1, 6))
def test_a_week_visits_every_network_and_never_assigns_an_address_twice(seed: int) -> None:
    steps, oracle, visited = random_itinerary(seed), Oracle(), set()
    assert steps == random_itinerary(seed)
    for moves in steps:
        oracle.move(moves)
        leases = [(it.lan, it.lease) for it in oracle.positions.values()]
        leases += [(it.vpn, it.vpn_lease) for it in oracle.positions.values() if it.vpn]
        assert len(set(leases)) == len(leases)
        visited |= {network for network, _ in leases}
    assert visited == {*Lan, *Vpn}


@pytest.mark.parametrize(
    ("bob", "cy", "is_owed"),
    [
        (Position(Lan.OFFICE, 32), Position(Lan.HOTSPOT, 31, Vpn.NAT, 36), True),
        (Position(Lan.OFFICE, 34), FOUNDING["cy"], False),
        (Position(Lan.OFFICE, 32), Position(Lan.HOME, 33), False),
        (None, FOUNDING["cy"], False),
        (Position(Lan.HOME, 32), Position(Lan.HOME, 33), True),
        (Position(Lan.COTTAGE, 32), Position(Lan.HOME, 33), False),
        (Position(Lan.HOTSPOT, 32), Position(Lan.HOTSPOT, 33), False),
    ],
)
def test_members_must_connect_on_one_lan_or_where_they_have_met(
    bob: Position | None, cy: Position, is_owed: bool
) -> None:
    oracle = founded()
    assert BOB_AND_CY not in oracle.owed()
    assert oracle.observe(SOCKETS) == {BOB_AND_CY}
    oracle.move({"bob": bob, "cy": cy})
    assert (BOB_AND_CY in oracle.owed()) == is_owed


def test_a_leftover_socket_is_not_a_connection() -> None:
    oracle = founded()
    assert not oracle.observe({**SOCKETS, "bob": []})
    oracle.move(RECONNECTION)
    assert not oracle.observe(SOCKETS)


def test_a_metered_member_is_served_but_need_not_serve() -> None:
    oracle = founded()
    oracle.move({"cy": Position(Lan.HOTSPOT, 33, Vpn.NAT, 33)})
    assert oracle.sources("cy", {BOB_AND_CY}) == ["bob"]
    assert oracle.sources("bob", {BOB_AND_CY}) == []


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.go
@pytest.mark.timeout(1200)
@pytest.mark.skipif(bool(skip_reason()), reason=skip_reason())
@pytest.mark.skipif(shutil.which("nft") is None, reason="no nft command")
@pytest.mark.skipif(not Path("/dev/net/tun").exists(), reason="no /dev/net/tun")
class TestInNamespaces:
    @pytest.mark.skipif(not SSHD.exists(), reason="no OpenSSH server")
    def test_nodes_follow_their_laptops_through_a_short_week(self, tmp_path: Path) -> None:
        assert GO is not None
        week = run_week(make_plan(tmp_path / "programs", GO), tmp_path, 1, SHORT_WEEK)
        assert not week.faults, week.describe()
        assert all(week.passed.values())

    def test_packets_arrive_exactly_where_the_oracle_says(self, tmp_path: Path) -> None:
        assert GO is not None
        places = [(lan, vpn) for lan in Lan for vpn in ((None, None) if lan is Lan.OFFICE else (None, *Vpn))]
        positions = [Position(lan, lease, vpn, lease) for lease, (lan, vpn) in enumerate(places, start=31)]
        with ExitStack() as stack:
            lab = stack.enter_context(open_lab(len(positions), uplink_mbit=100))
            stack.enter_context(open_networks(lab, office_refuses=False))
            senders, receivers = {}, {}
            for host, position in zip(lab.hosts, positions, strict=True):
                adapter = stack.enter_context(
                    closing(Adapter(lab, Workstation(host, tmp_path / host.address, GO, {})))
                )
                adapter.leave_for(position)
                adapter.arrive(position)
                with in_namespace(host.namespace):
                    senders[position] = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
                    receivers[position] = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
                receivers[position].bind(("", 9))
            for here, there in [*permutations(positions, 2)] * 6:  # Some links lose packets.
                for address in filter(None, (there.address, there.vpn_address)):
                    senders[here].sendto(f"{here} to {address}".encode(), (address, 9))
            for there, receiver in receivers.items():
                others = set(positions) - {there}
                expected = {f"{here} to {address}" for here in others for address in here.reachable_addresses(there)}
                assert receive_all(receiver) == expected


def receive_all(receiver: socket.socket) -> set[str]:
    receiver.settimeout(3)
    messages = set()
    try:
        while True:
            messages.add(receiver.recv(200).decode())
    except TimeoutError:
        return messages
