"""Tests for the roles of director and leaf: dial-backs and lists of directors."""

from __future__ import annotations

from functools import partial
from random import Random
from typing import TYPE_CHECKING
from unittest.mock import AsyncMock

import pytest
import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from trio.testing import wait_all_tasks_blocked

from p2pmods.base.errors import PeerRefused
from p2pmods.mesh.membership.roles_driver import RoleDriver
from p2pmods.protocol.directory.rendezvous import homes
from p2pmods.protocol.identity.key import node_id, public_bytes
from p2pmods.protocol.identity.records import (
    DIRECTOR,
    LONG_UP,
    SERVES_LEAVES,
    Endpoint,
    NodeRecord,
    SignedRecord,
    sign_record,
)
from p2pmods.protocol.membership.director_seats import Seats
from p2pmods.protocol.membership.machine import Membership
from p2pmods.protocol.roles.machine import (
    FIRST_POLL_INTERVAL,
    LIST_TTL,
    LONG_UP_AFTER,
    MAX_CONCURRENT_ASKS,
    MAX_CONTACTS,
    MAX_POLL_INTERVAL,
    PROBATION_DURATION,
    Roles,
)
from p2pmods.protocol.roles.messages import (
    DialBack,
    DialBackReply,
    Directors,
    LegacyListDirectors,
    ListDirectors,
    ListDirectorsReply,
)
from p2pmods.protocol.wire.events import Code
from simulations.virtual.directory_cluster import member
from tests.mesh.fakes import FakeLinks
from tests.mesh.link_pools import KEYS

if TYPE_CHECKING:
    from trio.testing import MockClock

ANN, BOB, EVE = (node_id(key) for key in KEYS[:3])


def signed_record(key: Ed25519PrivateKey, flags: int = DIRECTOR, number: int = 1) -> SignedRecord:
    record = NodeRecord(public_bytes(key), bytes(8), number, (Endpoint("10.9.0.1", 7000),), flags)
    return sign_record(record, key)


class RolesHarness:
    """Ann's role machine and driver, with fake links."""

    def __init__(self) -> None:
        self.links = FakeLinks(ANN, self._respond_by_default, trusts_addresses=True)
        self.learned: list[SignedRecord] = []
        self.membership = Membership(
            KEYS[0], bytes(32), Random(1), now=trio.current_time(), distrust_accusations=False
        )
        self.listen(7000)

    async def _respond_by_default(self, node: str, message: object) -> PeerRefused | None:
        """A node that responds to LegacyListDirectors is an older one, which does not know ListDirectors."""
        await trio.lowlevel.checkpoint()
        if isinstance(message, ListDirectors) and (node, LegacyListDirectors) in self.links.responses:
            return PeerRefused(node, Code.UNKNOWN, "a number that is not known here")
        return None

    def listen(self, port: int) -> None:
        self.machine = Roles(ANN, port, self.membership, Random(1), self.links.linked, self.learned.append)
        self.machine.network_changed((Endpoint("10.9.0.1", 7000),), 0, now=trio.current_time())
        self.roles = RoleDriver(self.machine, self.links, lambda: None, AsyncMock())

    def link(self, *nodes: str) -> None:
        for node in nodes:
            self.links.link(node)
            self.machine.on_connected(node, now=trio.current_time())
        self.roles.wake()

    async def become_director(self, *records: SignedRecord) -> None:
        """Make Ann a director alongside the nodes with these records."""
        self.links.responses[BOB, LegacyListDirectors] = Directors(tuple(record.raw for record in records))
        self.links.responses[BOB, DialBack] = DialBackReply(Endpoint("10.9.0.1", 7000))
        self.link(BOB)
        await run(self)
        assert self.machine.is_director

    async def ask(self, message: object, peer: str = BOB, host: str = "10.9.0.2") -> object:
        return (await self.links.receive(peer, message, host)).answer


@pytest.fixture
async def case() -> RolesHarness:
    return RolesHarness()


@pytest.mark.parametrize("host", ["10.9.0.2", "fd00::2"])
async def test_dial_back_goes_to_the_observed_address(case: RolesHarness, host: str) -> None:
    """The dial-back opens a new connection, and one of two links between the same nodes is always closed."""
    endpoint = Endpoint(host, 7001)
    assert await case.ask(DialBack(7001), host=host) == DialBackReply(endpoint)
    assert case.links.dialed == [(endpoint, BOB)]  # The node at that address must be Bob.


@pytest.mark.parametrize(("host", "port"), [("10.9.0.2", 1), ("fe80::2", 7001), ("nonsense", 7001)])
async def test_failed_dial_back_is_reported(case: RolesHarness, host: str, port: int) -> None:
    case.links.is_reachable = port != 1
    assert await case.ask(DialBack(port), host=host) == DialBackReply(None)


async def test_own_record_is_first_in_the_list_for_older_nodes(autojump_clock: MockClock, case: RolesHarness) -> None:
    records = [signed_record(key) for key in KEYS[1:]]
    await case.become_director(*records)
    response = await case.ask(LegacyListDirectors(signed_record(KEYS[1], 0).raw))
    assert isinstance(response, Directors)
    assert response.records[0] == case.machine.record.raw
    assert set(response.records[1:]) == {record.raw for record in records}


async def test_requesters_record_is_learned(case: RolesHarness) -> None:
    own = signed_record(KEYS[1], 0)
    await case.ask(LegacyListDirectors(own.raw))
    assert case.learned == [own]


async def test_record_of_a_third_node_is_not_learned(case: RolesHarness) -> None:
    assert isinstance(await case.ask(LegacyListDirectors(signed_record(KEYS[2]).raw)), Directors)
    assert case.learned == []


@pytest.mark.parametrize("raw", [b"", b"\xc1", b"x" * 600])
async def test_malformed_record_is_refused(case: RolesHarness, raw: bytes) -> None:
    assert await case.ask(LegacyListDirectors(raw)) == 64
    assert await case.ask(ListDirectors(raw, b"", b"")) == 64
    assert case.learned == []


async def run(case: RolesHarness) -> None:
    with trio.move_on_after(0.5):
        await case.roles.run()


async def test_successful_dial_back_makes_a_director(autojump_clock: MockClock, case: RolesHarness) -> None:
    case.link(BOB, EVE)
    endpoint = Endpoint("10.9.0.1", 7000)
    respond_with_empty_lists(case, BOB, EVE)
    for node in (BOB, EVE):
        case.links.responses[node, DialBack] = DialBackReply(endpoint)
    await run(case)
    assert case.machine.is_director
    assert [message for _, message in case.links.requests if isinstance(message, DialBack)] == [DialBack(7000)]


@pytest.mark.parametrize("response", [DialBackReply(None), DialBackReply(Endpoint("10.9.0.66", 80)), Directors(())])
async def test_other_responses_do_not_make_a_director(
    autojump_clock: MockClock, case: RolesHarness, response: object
) -> None:
    case.link(BOB)
    respond_with_empty_lists(case, BOB)
    case.links.responses[BOB, DialBack] = response
    await run(case)
    assert not case.machine.is_director


async def test_node_without_listener_requests_no_dial_back(autojump_clock: MockClock, case: RolesHarness) -> None:
    case.listen(0)
    case.link(BOB)
    respond_with_empty_lists(case, BOB)
    await run(case)
    assert not [message for _, message in case.links.requests if isinstance(message, DialBack)]


async def test_only_signed_director_records_are_learned(autojump_clock: MockClock, case: RolesHarness) -> None:
    good, leaf = signed_record(KEYS[3]), signed_record(KEYS[4], 0)
    forged = good.raw[:-1] + bytes([good.raw[-1] ^ 1])
    case.link(BOB)
    case.links.responses[BOB, LegacyListDirectors] = Directors((b"", b"\xc1", forged, leaf.raw, good.raw))
    await run(case)
    assert case.learned == [good]


async def test_wrong_response_type_is_ignored(autojump_clock: MockClock, case: RolesHarness) -> None:
    case.link(BOB)
    case.links.responses[BOB, LegacyListDirectors] = DialBackReply(None)
    await run(case)
    assert case.learned == []


def list_requests(case: RolesHarness) -> int:
    return sum(isinstance(message, ListDirectors) for _, message in case.links.requests)


async def fail_after(event: trio.Event, _node: str, _request: DialBack) -> DialBackReply:
    await event.wait()
    return DialBackReply(None)


def respond_with_empty_lists(case: RolesHarness, *nodes: str) -> None:
    for node in nodes:
        case.links.responses[node, ListDirectors] = ListDirectorsReply(b"", ())


async def test_leaf_refreshes_from_three_nodes_less_and_less_often(
    autojump_clock: MockClock, case: RolesHarness
) -> None:
    nodes = [node_id(key) for key in KEYS[1:7]]
    respond_with_empty_lists(case, *nodes)
    case.link(*nodes)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(case.roles.run)
        await wait_all_tasks_blocked()
        assert list_requests(case) == 6  # Each node might know different directors.
        await trio.sleep(FIRST_POLL_INTERVAL + 0.2)
        assert list_requests(case) == 9
        await trio.sleep(60)
        count_before = list_requests(case)
        await trio.sleep(10 * MAX_POLL_INTERVAL)
        assert 3 * 9 <= list_requests(case) - count_before <= 3 * 11
        nursery.cancel_scope.cancel()


async def test_failed_dial_back_is_retried_in_a_second(autojump_clock: MockClock, case: RolesHarness) -> None:
    case.link(BOB)
    respond_with_empty_lists(case, BOB)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(case.roles.run)
        await wait_all_tasks_blocked()
        endpoint = Endpoint("10.9.0.1", 7000)
        case.links.responses[BOB, DialBack] = DialBackReply(endpoint)
        await trio.sleep(FIRST_POLL_INTERVAL + 0.2)
        assert case.machine.is_director
        nursery.cancel_scope.cancel()


async def test_slow_dial_back_does_not_delay_the_list(autojump_clock: MockClock, case: RolesHarness) -> None:
    case.link(BOB, EVE)
    respond_with_empty_lists(case, BOB, EVE)
    lost = trio.Event()

    case.links.responses[BOB, DialBack] = case.links.responses[EVE, DialBack] = partial(fail_after, lost)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(case.roles.run)
        await wait_all_tasks_blocked()
        assert set(case.machine.required_links) == {BOB, EVE}
        await trio.sleep(FIRST_POLL_INTERVAL + 0.2)
        assert list_requests(case) == 4
        assert sum(isinstance(message, DialBack) for _, message in case.links.requests) == 1
        lost.set()
        await wait_all_tasks_blocked()
        asked = [node for node, message in case.links.requests if isinstance(message, DialBack)]
        assert sorted(asked) == [BOB, EVE]
        nursery.cancel_scope.cancel()


async def test_leaf_pins_links_by_rendezvous(autojump_clock: MockClock, case: RolesHarness) -> None:
    records = {node_id(key): signed_record(key) for key in KEYS[1:]}
    preferred = homes(ANN.encode(), records, 4)
    for node in preferred[1:]:  # The first one is unreachable.
        case.links.responses[node, LegacyListDirectors] = Directors(tuple(record.raw for record in records.values()))
    case.link(preferred[3])
    await run(case)
    assert set(case.machine.required_links) == set(preferred[1:])


async def test_director_pins_no_links_and_becomes_a_leaf_after_a_network_change(
    autojump_clock: MockClock, case: RolesHarness
) -> None:
    await case.become_director(signed_record(KEYS[1]))
    assert set(case.machine.required_links) == set()
    case.machine.network_changed((), 0, now=trio.current_time())
    assert not case.machine.is_director
    assert case.machine.view.directors == set()


async def test_candidate_opens_no_link_for_a_list_until_its_dial_back_fails(
    autojump_clock: MockClock, case: RolesHarness
) -> None:
    records = {node_id(key): signed_record(key) for key in (Ed25519PrivateKey.generate() for _ in range(6))}
    preferred, failing = homes(ANN.encode(), records, 6), trio.Event()
    for node in preferred:
        case.links.responses[node, LegacyListDirectors] = Directors(tuple(record.raw for record in records.values()))
        case.links.responses[node, DialBack] = partial(fail_after, failing)
    case.link(*preferred[3:])
    async with trio.open_nursery() as nursery:
        nursery.start_soon(case.roles.run)
        await wait_all_tasks_blocked()
        assert case.machine.required_links == preferred[3:]
        failing.set()
        await wait_all_tasks_blocked()
        assert case.machine.required_links == preferred[:3]
        nursery.cancel_scope.cancel()


async def test_many_new_peers_are_all_queried_with_limited_concurrency(case: RolesHarness) -> None:
    peers = {node_id(Ed25519PrivateKey.generate()) for _ in range(3 * MAX_CONCURRENT_ASKS)}
    case.link(*peers)
    asked: set[str] = set()
    asks = case.machine.asks()
    assert len(asks) == MAX_CONCURRENT_ASKS
    while asks:
        for ask in asks:
            asked.add(ask.node)
            case.machine.answered(ask.ask_id, None, now=trio.current_time())
        asks = case.machine.asks()
    assert asked == peers


async def test_leaf_forgets_directors_that_no_peer_lists(autojump_clock: MockClock, case: RolesHarness) -> None:
    case.links.responses[BOB, LegacyListDirectors] = Directors(
        (signed_record(KEYS[1]).raw, signed_record(KEYS[0]).raw)
    )
    case.link(BOB)
    await run(case)
    assert case.machine.view.directors == {BOB}  # Ann's own old record does not count.
    case.links.responses.clear()
    with trio.move_on_after(LIST_TTL + 1):
        await case.roles.run()
    assert case.machine.view.directors == set()


async def test_leaf_does_not_forward_directors_learned_from_another_leaf(
    autojump_clock: MockClock, case: RolesHarness
) -> None:
    case.links.responses[BOB, LegacyListDirectors] = Directors((signed_record(KEYS[3]).raw,))
    case.link(BOB)
    await run(case)
    assert case.machine.view.directors == {node_id(KEYS[3])}
    assert await case.ask(LegacyListDirectors(signed_record(KEYS[1], 0).raw)) == Directors(())


async def test_long_uptime_flag_is_set_after_an_hour_on_one_network(autojump_clock, case: RolesHarness) -> None:
    with trio.move_on_after(LONG_UP_AFTER + 1):
        await case.roles.run()
    assert case.machine.record.record.flags & LONG_UP
    case.machine.network_changed((), 0, now=trio.current_time())
    assert not case.machine.record.record.flags & LONG_UP


@pytest.mark.parametrize(("after", "stays"), [(0, False), (PROBATION_DURATION, True)])
async def test_only_a_new_director_steps_down_when_all_seats_are_taken(
    autojump_clock, case: RolesHarness, after, stays
):
    case.membership.seats = Seats(target=2)
    case.listen(7000)
    await case.become_director(signed_record(KEYS[1]))
    await trio.sleep(after)
    records = [signed_record(key, DIRECTOR | SERVES_LEAVES).raw for key in KEYS[2:4]]
    case.links.responses[EVE, LegacyListDirectors] = Directors(tuple(records))
    case.link(EVE)
    await run(case)
    assert case.machine.is_director is stays


async def test_leaf_can_lose_its_director_after_meeting_very_many_nodes(autojump_clock, case: RolesHarness) -> None:
    respond_with_empty_lists(case, BOB)
    case.link(BOB)
    await run(case)
    case.link(*(member(number).id for number in range(2 * MAX_CONTACTS)))
    case.machine.lost(BOB, now=trio.current_time())
    await run(case)
    assert set(case.machine.required_links) <= {BOB}
