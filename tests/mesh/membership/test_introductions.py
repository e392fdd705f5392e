"""Tests that directors can make an unreachable node dial a requester, but nobody else."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.base.errors import PeerError, PeerNotReached
from p2pmods.base.util.token_bucket import MAX_PEERS
from p2pmods.mesh.limits import MemberLimits
from p2pmods.mesh.membership.bans import UNKNOWN_NODE_BAN_DURATION, PeerBans
from p2pmods.mesh.membership.introductions import (
    MAX_ADDRESSES_DIALED,
    MAX_DIRECTORS_TRIED,
    REFUSED,
    IntroductionLimits,
    Introductions,
    dialable_endpoints,
)
from p2pmods.mesh.messages import LINKED, NOT_CONNECTED, UNREACHABLE, DialFor, Introduce, Introduced
from p2pmods.protocol.directory.bans import MAX_BANS, SHORT_BAN_DURATION
from p2pmods.protocol.directory.rendezvous import homes
from p2pmods.protocol.identity.key import node_id, public_bytes
from p2pmods.protocol.identity.records import Endpoint, NodeRecord, sign_record
from tests.mesh.fakes import FakeLinks, no_isolation
from tests.mesh.link_pools import KEYS, Echo, ask, endpoint_of, open_link_pools
from tests.polling import wait_until

if TYPE_CHECKING:
    from pathlib import Path

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
    from trio.testing import MockClock

    from p2pmods.mesh.links.pool import Links
    from tests.mesh.link_pools import LinkPools

ANN, BOB, EVE, DAN = (node_id(key) for key in KEYS[:4])
ENDPOINT = Endpoint("10.9.0.5", 7000)


def signed_record(key: Ed25519PrivateKey, *endpoints: Endpoint) -> bytes:
    return sign_record(NodeRecord(public_bytes(key), bytes(8), 1, endpoints, 0), key).raw


# With real links


async def start_one(pools: LinkPools, key: Ed25519PrivateKey, *, is_reachable=True, is_known=True) -> Links:
    links = await pools.start(key=key, is_known=is_known, introduce=lambda node: introductions.ask(node))
    raw = signed_record(key, endpoint_of(links) if is_reachable else Endpoint("127.0.0.1", 1))
    introductions = Introductions(
        links,
        PeerBans("", links.linked),
        no_isolation(),
        directors=lambda: frozenset({DAN}),
        record=lambda: raw,
        record_of=lambda _node: None,
        limits=MemberLimits(),
    )
    return links


async def start_three(pools: LinkPools, *, is_reachable: bool = True) -> tuple[Links, Links, Links]:
    """Start Ann, Dan and Bob. Dan is a director, and Bob, whose address is unknown, has dialed him."""
    ann = await start_one(pools, KEYS[0], is_reachable=is_reachable)
    dan = await start_one(pools, KEYS[3])
    bob = await start_one(pools, KEYS[1], is_known=False)
    await ask(bob, dan)
    return ann, dan, bob


async def test_undialable_node_dials_the_requester(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann, _, bob = await start_three(pools)
        assert await ask(ann, bob) == Echo("hello")
        assert [(link.peer, link.is_dialer) for link in bob.table if link.is_usable and link.peer == ANN] == [
            (ANN, True)
        ]


async def test_unlinked_director_is_dialed(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann, dan, bob = await start_three(pools)
        assert dan.node_id not in ann.linked()
        assert await ask(ann, bob) == Echo("hello")
        assert dan.node_id in ann.linked()


async def test_unresponsive_address_delays_only_briefly(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann, _, bob = await start_three(pools)
        unresponsive = await trio.open_tcp_listeners(0, host="127.0.0.1")  # accepts connections but never responds
        pools.endpoints[bob.node_id] = [Endpoint("127.0.0.1", unresponsive[0].socket.getsockname()[1])]
        with trio.fail_after(3):
            assert await ask(ann, bob) == Echo("hello")
        await unresponsive[0].aclose()


async def test_mutually_unreachable_nodes_fail_fast(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann, _, bob = await start_three(pools, is_reachable=False)
        unresponsive = await trio.open_tcp_listeners(0, host="127.0.0.1")
        pools.endpoints[bob.node_id] = [Endpoint("127.0.0.1", unresponsive[0].socket.getsockname()[1])]
        with trio.fail_after(ann.limits.handshake_timeout - 1), pytest.raises(PeerNotReached):
            await ask(ann, bob)
        await unresponsive[0].aclose()


async def test_node_unknown_to_all_directors_is_not_found(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann, dan, bob = await start_three(pools)
        bob.reset("it went away")
        await wait_until(lambda: bob.node_id not in dan.linked())
        with pytest.raises(PeerError):
            await ask(ann, bob)


# As the requester


class IntroductionsHarness:
    """Ann's `Introductions` with fake links. Every key in KEYS belongs to a director."""

    def __init__(self) -> None:
        self.links = FakeLinks(ANN)
        self.directors = {node_id(key) for key in KEYS}
        self.record = signed_record(KEYS[0], ENDPOINT)
        self.bans = PeerBans("", self.links.linked)
        self.introductions = Introductions(
            self.links,
            self.bans,  # type: ignore[arg-type]
            no_isolation(),
            directors=lambda: frozenset(self.directors),
            record_of=lambda _node: None,
            record=lambda: self.record,
            limits=MemberLimits(),
        )

    def link_directors(self, node: str = BOB) -> tuple[str, ...]:
        """Return the directors that Ann would ask about `node`, and mark them as linked."""
        found = homes(node.encode(), self.directors - {ANN, node}, MAX_DIRECTORS_TRIED)
        self.links.link(*found)
        return found

    async def ask(self) -> None:
        await self.introductions.ask(BOB)

    async def receive(self, message: object, *, peer: str = BOB, host: str = ENDPOINT.host) -> Any:
        return (await self.links.receive(peer, message, host)).answer


@pytest.fixture
async def case() -> IntroductionsHarness:
    return IntroductionsHarness()


async def test_directors_are_asked_in_rendezvous_order(case: IntroductionsHarness) -> None:
    first, second, *_ = case.link_directors()
    case.links.responses = {first: Introduced(NOT_CONNECTED), second: Introduced(LINKED)}
    await case.ask()
    request = Introduce(BOB, case.record)
    assert case.links.requests == [(first, request), (second, request)]


async def test_failing_directors_are_skipped(case: IntroductionsHarness) -> None:
    _, second, third, *_ = case.link_directors()
    case.links.responses = {second: Introduce(BOB, b""), third: Introduced(LINKED)}
    await case.ask()
    assert len(case.links.requests) == 3


async def test_at_most_six_directors_are_asked(case: IntroductionsHarness) -> None:
    case.directors |= {f"{number:052}" for number in range(20)}
    case.link_directors()
    with pytest.raises(PeerError):
        await case.ask()
    assert len(case.links.requests) == MAX_DIRECTORS_TRIED


async def test_unlinked_director_is_dialed_by_address(case: IntroductionsHarness) -> None:
    first, *_ = case.link_directors()
    case.links.hosts.clear()
    case.links.endpoints[first] = [ENDPOINT]
    case.links.responses[first] = Introduced(LINKED)
    await case.ask()
    assert case.links.dialed == [(ENDPOINT, first)]


async def test_neither_end_is_asked_as_director(case: IntroductionsHarness) -> None:
    assert not {ANN, BOB} & set(case.introductions.directors_for(BOB))


async def test_failed_introduction_is_not_repeated_at_once(
    autojump_clock: MockClock, case: IntroductionsHarness
) -> None:
    first, *_ = case.link_directors()
    case.links.responses[first] = Introduced(UNREACHABLE)
    with pytest.raises(PeerNotReached):
        await case.ask()
    assert case.introductions.needs_relay(BOB)
    with pytest.raises(PeerError):
        await case.ask()
    assert len(case.links.requests) == 1  # No other director is asked to retry.
    await trio.sleep(SHORT_BAN_DURATION + 1)
    assert not case.introductions.needs_relay(BOB)
    case.links.responses[first] = Introduced(LINKED)
    await case.ask()


async def test_network_change_forgets_failed_introductions(case: IntroductionsHarness) -> None:
    first, *_ = case.link_directors()
    case.links.responses[first] = Introduced(UNREACHABLE)
    with pytest.raises(PeerNotReached):
        await case.ask()
    case.bans.unban_all()
    case.links.responses[first] = Introduced(LINKED)
    await case.ask()


async def test_unknown_node_is_soon_retried(autojump_clock: MockClock, case: IntroductionsHarness) -> None:
    for node in case.link_directors():
        case.links.responses[node] = Introduced(NOT_CONNECTED)
    with pytest.raises(PeerError):
        await case.ask()
    count = len(case.links.requests)
    await trio.sleep(UNKNOWN_NODE_BAN_DURATION + 0.1)
    with pytest.raises(PeerError):
        await case.ask()
    assert len(case.links.requests) == 2 * count


async def test_remembered_failures_are_limited(case: IntroductionsHarness) -> None:
    case.directors = set()
    for number in range(MAX_BANS + 10):
        with pytest.raises(PeerError):
            await case.introductions.ask(f"{number:052}")
    assert len(case.bans.unknown.banned(now=trio.current_time())) == MAX_BANS


# As a director


async def test_director_forwards_over_an_existing_link(case: IntroductionsHarness) -> None:
    case.links.link(EVE)
    case.links.responses = {EVE: Introduced(LINKED)}
    record = signed_record(KEYS[1], ENDPOINT)
    assert await case.receive(Introduce(EVE, record)) == Introduced(LINKED)
    assert case.links.requests == [(EVE, DialFor(record, (ENDPOINT,)))]


@pytest.mark.parametrize("node", [EVE, BOB, ANN])
async def test_director_makes_no_link_to_forward(case: IntroductionsHarness, node: str) -> None:
    case.links.link(BOB, DAN)
    assert await case.receive(Introduce(node, signed_record(KEYS[1], ENDPOINT))) == Introduced(NOT_CONNECTED)
    assert case.links.requests == []


async def test_unresponsive_target_is_reported_as_not_connected(case: IntroductionsHarness) -> None:
    case.links.link(EVE)
    assert await case.receive(Introduce(EVE, signed_record(KEYS[1], ENDPOINT))) == Introduced(NOT_CONNECTED)


async def test_record_must_be_the_requesters_own(case: IntroductionsHarness) -> None:
    case.links.link(EVE)
    assert await case.receive(Introduce(EVE, signed_record(KEYS[3], ENDPOINT))) == REFUSED
    forged = signed_record(KEYS[1], ENDPOINT)
    assert await case.receive(Introduce(EVE, forged[:-1] + bytes([forged[-1] ^ 1]))) == REFUSED
    assert await case.receive(Introduce(EVE, b"\xc1")) == REFUSED
    assert case.links.requests == []


async def test_public_address_must_match_the_link(case: IntroductionsHarness) -> None:
    case.links.link(EVE)
    case.links.responses = {EVE: Introduced(LINKED)}
    third_parties = [Endpoint("198.41.0.4", 443), Endpoint("127.0.0.1", 22), Endpoint("2001:500:200::b", 443)]
    assert await case.receive(Introduce(EVE, signed_record(KEYS[1], *third_parties))) == Introduced(UNREACHABLE)
    assert case.links.requests == []


async def test_peer_over_its_rate_limit_is_refused(case: IntroductionsHarness) -> None:
    case.links.link(EVE)
    case.links.responses = {EVE: Introduced(UNREACHABLE)}
    record = signed_record(KEYS[1], ENDPOINT)
    responses = [
        await case.receive(Introduce(EVE, record)) for _ in range(int(MemberLimits().dials_burst_per_peer) + 3)
    ]
    assert responses.count(Introduced(UNREACHABLE)) == MemberLimits().dials_burst_per_peer
    assert responses[-1] == REFUSED
    assert len(case.links.requests) == MemberLimits().dials_burst_per_peer


@pytest.mark.parametrize(
    ("endpoints", "host", "expected"),
    [
        ([ENDPOINT], "10.9.0.5", [ENDPOINT]),
        ([ENDPOINT], "10.9.7.7", [ENDPOINT]),  # another of its interfaces
        ([Endpoint("fd00::5", 7000)], "10.9.0.5", [Endpoint("fd00::5", 7000)]),
        ([Endpoint("198.41.0.4", 7000)], "198.41.0.4", [Endpoint("198.41.0.4", 7000)]),
        ([Endpoint("198.41.0.4", 7000), ENDPOINT], "10.9.0.5", [ENDPOINT]),
        ([Endpoint("127.0.0.1", 7000)], "10.9.0.5", []),
        ([Endpoint("127.0.0.1", 7000)], "127.0.0.1", [Endpoint("127.0.0.1", 7000)]),
        ([Endpoint("10.9.0.5", port) for port in range(1, 9)], "10.9.0.5", MAX_ADDRESSES_DIALED),
        ([], "10.9.0.5", []),
    ],
)
def test_only_private_or_observed_addresses_are_dialable(
    endpoints: list[Endpoint], host: str, expected: list[Endpoint] | int
) -> None:
    found = dialable_endpoints(NodeRecord(public_bytes(KEYS[1]), bytes(8), 1, tuple(endpoints), 0), host)
    assert list(found) == (endpoints[:expected] if isinstance(expected, int) else expected)


def test_introductions_have_a_common_rate_limit() -> None:
    limiter = IntroductionLimits(MemberLimits())
    admitted = sum(limiter.allow(f"peer {number}", now=0.0) for number in range(1000))
    assert admitted == MemberLimits().dials_burst


def test_rate_limiter_tracks_a_bounded_number_of_peers() -> None:
    limiter = IntroductionLimits(MemberLimits())
    for number in range(MAX_PEERS + 10):
        limiter.allow(f"peer {number}", now=0.0)
    assert len(limiter._peer_buckets) == MAX_PEERS


# As the node that dials back


async def dial_for(case: IntroductionsHarness, *endpoints: Endpoint, peer: str = DAN, host: str = "10.9.0.9") -> Any:
    record = signed_record(KEYS[1], ENDPOINT, Endpoint("127.0.0.1", 7000))
    return await case.receive(DialFor(record, endpoints), peer=peer, host=host)


@pytest.mark.parametrize(("is_reachable", "outcome"), [(True, LINKED), (False, UNREACHABLE)])
async def test_node_dials_for_a_director_and_reports(
    case: IntroductionsHarness, *, is_reachable: bool, outcome: int
) -> None:
    case.links.is_reachable = is_reachable
    assert await dial_for(case, ENDPOINT) == Introduced(outcome)
    assert case.links.dialed == [(ENDPOINT, BOB)]  # The node at that address must be Bob.


async def test_only_directors_can_request_a_dial_back(case: IntroductionsHarness) -> None:
    case.directors.remove(DAN)
    assert await dial_for(case, ENDPOINT) == REFUSED
    assert case.links.dialed == []


async def test_dialed_endpoint_must_be_in_the_record(case: IntroductionsHarness) -> None:
    assert await dial_for(case, Endpoint("10.9.0.66", 80), Endpoint(ENDPOINT.host, 22)) == REFUSED
    assert await dial_for(case) == REFUSED
    assert await dial_for(case, Endpoint("127.0.0.1", 7000)) == REFUSED  # That address is this machine.
    assert case.links.dialed == []


async def test_local_director_may_request_a_loopback_address(case: IntroductionsHarness) -> None:
    assert await dial_for(case, Endpoint("127.0.0.1", 7000), host="127.0.0.1") == Introduced(LINKED)


async def test_malformed_record_is_not_dialed(case: IntroductionsHarness) -> None:
    assert await case.receive(DialFor(b"\xc1", (ENDPOINT,)), peer=DAN) == REFUSED


async def test_director_over_its_rate_limit_is_refused(case: IntroductionsHarness, mock_clock: MockClock) -> None:
    assert mock_clock.rate == 0  # On a busy machine, real time would refill the rate limiter.
    responses = [await dial_for(case, ENDPOINT) for _ in range(int(MemberLimits().dials_burst_per_peer) + 3)]
    assert responses[-1] == REFUSED
    assert len(case.links.dialed) == MemberLimits().dials_burst_per_peer
