"""The conditions under which peers may stream a zip that is still downloading."""

from __future__ import annotations

import ipaddress

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from p2pmods.go.gomod.patterns import Patterns
from p2pmods.mesh.discovery.interfaces import Interface, InterfaceKind, select_addresses
from p2pmods.mesh.sharing_policy import OPEN_ACCESS, SharingPolicy
from p2pmods.mesh.transfer.streaming_gate import StreamingGate, is_internet_address, is_open_to_swarm
from p2pmods.store.trust.evidence import Pin, SumdbProof
from p2pmods.store.trust.file_verification import ExpectedHash
from tests.privacy import FixedPrivacy

DATABASE, PATH, H1 = "sum.example.org", "example.org/a", "h1:a"
PUBLIC, INTERNAL = "public", "inside"
RECORD = ExpectedHash(H1, SumdbProof(DATABASE, 0, 1))


def new_gate(privacy: FixedPrivacy | None = None) -> StreamingGate:
    policy = SharingPolicy(DATABASE, privacy or FixedPrivacy(), OPEN_ACCESS, is_public=False)
    return StreamingGate(PATH, policy, lambda server: server == PUBLIC)


def test_gate_opens_with_record_and_public_source() -> None:
    gate = new_gate()
    gate.comes_from([PUBLIC])
    assert not gate.is_open
    gate.set_expected_hash(RECORD)
    assert gate.is_open
    gate = new_gate()
    gate.set_expected_hash(RECORD)
    assert not gate.is_open  # The source is not known yet.


@pytest.mark.parametrize("servers", [None, [], [INTERNAL], [PUBLIC, INTERNAL], [INTERNAL, PUBLIC]])
def test_other_sources_open_it_once_the_zip_is_verified(servers: list[str] | None) -> None:
    gate = new_gate()
    gate.set_expected_hash(RECORD)
    gate.comes_from(servers)
    assert not gate.is_open
    gate.set_computed_hash(H1)
    assert gate.is_open


def test_one_private_part_closes_it_until_a_restart() -> None:
    gate = new_gate()
    gate.set_expected_hash(RECORD)
    for servers in ([PUBLIC], [INTERNAL], [PUBLIC]):
        gate.comes_from(servers)
    assert not gate.is_open
    gate.begin()
    gate.comes_from([PUBLIC])
    assert gate.is_open


@pytest.mark.parametrize(
    "statement", [None, ExpectedHash(H1, SumdbProof("sum.other.example", 0, 1)), ExpectedHash(H1, Pin("go.sum"))]
)
def test_only_the_swarms_database_opens_it(statement: ExpectedHash | None) -> None:
    gate = new_gate()
    gate.comes_from_peer()
    gate.set_expected_hash(statement)
    gate.set_computed_hash(H1)
    assert not gate.is_open
    assert gate.refusal is not None


def test_wrong_hash_closes_it() -> None:
    gate = new_gate()
    gate.comes_from([PUBLIC])
    gate.set_expected_hash(RECORD)
    gate.set_computed_hash("h1:b")
    assert not gate.is_open
    assert gate.refusal is not None


def test_private_pattern_closes_it_at_any_time() -> None:
    privacy = FixedPrivacy()
    gates = [
        new_gate(privacy),
        StreamingGate.for_verified_file(PATH, SharingPolicy(DATABASE, privacy, OPEN_ACCESS, is_public=True)),
    ]
    gates[0].comes_from([PUBLIC])
    gates[0].set_expected_hash(RECORD)
    assert all(gate.is_open for gate in gates)
    privacy.private = Patterns(PATH)
    assert not any(gate.is_open for gate in gates)
    assert all(gate.refusal for gate in gates)


async def test_waiters_wake_when_it_opens_or_closes_for_good() -> None:
    for end, is_open in (("set_expected_hash", True), ("close", False)):
        gate, decisions = new_gate(), []
        gate.comes_from([PUBLIC])

        async def wait(gate: StreamingGate = gate, decisions: list[bool] = decisions) -> None:
            decisions.append(await gate.wait_decided())

        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait)
            await wait_all_tasks_blocked()
            assert decisions == []
            getattr(gate, end)(RECORD if is_open else "gone")
        assert decisions == [is_open]


@pytest.mark.parametrize(
    ("server", "team", "public"),
    [
        ("8.8.8.8", True, True),
        ("10.1.2.3", True, False),
        ("192.168.7.7", True, False),
        ("100.64.0.1", True, False),
        ("fd00::1", True, False),
        ("::ffff:10.1.2.3", True, False),
        ("9.9.9.7", True, False),
        ("127.0.0.1", False, False),
        ("::1", False, False),
        ("::ffff:127.0.0.1", False, False),
        ("fe80::1", False, False),
        ("169.254.1.1", False, False),
        ("198.18.0.7", False, False),  # a fake address from a local proxy
        ("0.0.0.0", False, False),
        ("", False, False),
    ],
)
def test_internal_servers_count_as_shared_only_within_a_team(server: str, *, team: bool, public: bool) -> None:
    address = ipaddress.ip_interface("9.9.9.9/24")
    addresses = select_addresses([Interface("eth0", 1, InterfaceKind.WIRED, (address,), True)], "", 4000)
    policies = [
        SharingPolicy("sum.example", FixedPrivacy(), OPEN_ACCESS, is_public=is_public) for is_public in (False, True)
    ]
    assert [is_open_to_swarm(server, addresses, policy) for policy in policies] == [team, public]


@pytest.mark.parametrize(
    ("server", "is_internet"),
    [
        ("8.8.8.8", True),
        ("2606:4700::1", True),
        ("", False),
        ("127.0.0.1", False),
        ("10.1.2.3", False),
        ("100.64.0.1", False),
        ("::1", False),
        ("fd00::1", False),
        ("fe80::1%eth0", False),
        ("::ffff:10.1.2.3", False),
        ("9.9.9.7", False),  # on the local subnet, although the address is public
    ],
)
def test_internet_server_is_in_neither_a_local_nor_a_private_network(server: str, *, is_internet: bool) -> None:
    address = ipaddress.ip_interface("9.9.9.9/24")
    addresses = select_addresses([Interface("eth0", 1, InterfaceKind.WIRED, (address,), True)], "", 4000)
    assert is_internet_address(server, addresses) == is_internet


@pytest.mark.parametrize("server", [PUBLIC, INTERNAL])
@pytest.mark.parametrize("has_record", [True, False])
@pytest.mark.parametrize("is_closed", [True, False])
def test_it_opens_later_if_only_the_computed_hash_is_missing(server: str, has_record: bool, is_closed: bool) -> None:
    gate = new_gate()
    gate.comes_from([server])
    if has_record:
        gate.set_expected_hash(RECORD)
    if is_closed:
        gate.close("the download has failed")
    assert gate.opens_later == (server == INTERNAL and has_record and not is_closed)
    gate.set_computed_hash(H1)
    assert not gate.opens_later
