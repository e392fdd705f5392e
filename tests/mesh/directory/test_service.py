"""The directory's client and server."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING, Any

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from p2pmods.mesh.directory.forwarding import DirectorForwarding
from p2pmods.mesh.directory.keys import key_of_name
from p2pmods.mesh.directory.service import REFUSED, DirectoryClient, DirectoryServer
from p2pmods.mesh.sharing_policy import OPEN_ACCESS, SharingPolicy
from p2pmods.protocol.directory.actions import Ask, Tell
from p2pmods.protocol.directory.advertiser import Advertiser
from p2pmods.protocol.directory.bans import SHORT_BAN_DURATION, BanList
from p2pmods.protocol.directory.home import LeaseHome
from p2pmods.protocol.directory.leaf_index import LeafIndex
from p2pmods.protocol.directory.lease import sign_lease
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.messages import (
    FAILED,
    HAS_SUMDB,
    PROXY,
    UPLOADS,
    ActiveDownload,
    Advert,
    AdvertAck,
    Capabilities,
    Claim,
    Grant,
    Holding,
    Location,
    Lookup,
    LookupReply,
    Providers,
    Release,
    Renew,
    Stop,
    Wait,
)
from p2pmods.protocol.directory.providers import ProviderRecords
from p2pmods.protocol.directory.rendezvous import Rendezvous, View
from p2pmods.protocol.directory.slow_peer import ReceiveRate, SlowPeerLimits
from p2pmods.protocol.identity.key import node_id, public_bytes
from p2pmods.protocol.identity.records import DIRECTOR, Endpoint, NodeRecord, sign_record
from p2pmods.protocol.transfer.limits import DownloadLimits
from tests.mesh.fakes import SILENCE, FakeLinks, no_isolation
from tests.mesh.link_pools import KEYS, SWARM
from tests.privacy import FixedPrivacy

if TYPE_CHECKING:
    from trio.testing import MockClock

ANN, BOB, EVE = (node_id(key) for key in KEYS[:3])
MODULE = "example.org/acme/widget@v1.0.0"
KEY = SWARM.directory_key(MODULE)
CAPABILITIES = Capabilities(PROXY, HAS_SUMDB | UPLOADS, 0)


def record_of(number: int) -> bytes:
    key = KEYS[number]
    return sign_record(NodeRecord(public_bytes(key), bytes(8), 1, (Endpoint("10.9.0.1", 7000),), DIRECTOR), key).raw


class DirectoryHarness:
    """Ann's directory client and server, with fake links."""

    def __init__(self, directors: tuple[str, ...] = (ANN,), limits: DirectoryLimits | None = None) -> None:
        self.links = FakeLinks(ANN)
        self.links.link(BOB, EVE)
        self.stops: list[tuple[str, Stop]] = []
        self.policy = SharingPolicy("sum.example.org", FixedPrivacy(), OPEN_ACCESS, is_public=False)
        rendezvous, holdings = Rendezvous(directors), ProviderRecords(Random(1), limits=DirectoryLimits())
        self.table, self.rendezvous = holdings.table, rendezvous
        home = LeaseHome(
            ANN,
            KEYS[0],
            rendezvous,
            holdings,
            Random(2),
            lambda name: key_of_name(SWARM, name),
            ReceiveRate(SlowPeerLimits()).is_uplink_slow,
            BanList(duration=SHORT_BAN_DURATION),
            limits=DirectoryLimits(),
        )
        self.advertiser = Advertiser(bytes(8), record_of(0), rendezvous, limits=DirectoryLimits())
        self.server = DirectoryServer(
            ANN,
            self.links,  # type: ignore[arg-type]
            home,
            holdings,
            lambda name: key_of_name(SWARM, name),
            self.policy,
            LeafIndex(self.advertiser, holdings.book, Random(3), DirectoryLimits()),
            limits or DirectoryLimits(),
        )
        self.client = DirectoryClient(
            ANN,
            self.links,  # type: ignore[arg-type]
            self.server,
            rendezvous,
            self.advertiser,
            self.policy,
            lambda node, stop: self.stops.append((node, stop)),
            DirectorForwarding(
                self.links, rendezvous, no_isolation(), self.policy, lambda _node: None, DownloadLimits()
            ),
        )

    async def ask(self, message: object, peer: str = EVE) -> Any:
        """Deliver `message` from `peer`, and return Ann's response, or the code and the text of her refusal."""
        call = await self.links.receive(peer, message)
        return (call.answer, call.reason) if call.reason else call.answer


@pytest.fixture
async def case(nursery: trio.Nursery) -> DirectoryHarness:
    harness = DirectoryHarness()
    await nursery.start(harness.client.run)
    return harness


def claim(number: int = 2, **more: Any) -> Claim:
    return Claim(MODULE, CAPABILITIES, record_of(number), **more)


async def test_first_claimant_gets_the_lease_and_the_next_waits(
    autojump_clock: MockClock, case: DirectoryHarness
) -> None:
    first = await case.ask(claim())
    assert isinstance(first, Grant)
    assert first.terms.fetcher == EVE
    second = await case.ask(claim(1), BOB)
    assert second == Wait(ActiveDownload(EVE, first.terms.token, 0), limited=False, record=record_of(2))


async def test_invalid_claim_is_refused(autojump_clock: MockClock, case: DirectoryHarness) -> None:
    code, reason = await case.ask(Claim("../etc@v1", CAPABILITIES, record_of(2)))
    assert code == REFUSED
    assert "malformed" in reason
    assert (await case.ask(Claim(MODULE, CAPABILITIES, record_of(1))))[0] == REFUSED  # The record is another node's.
    assert (await case.ask(claim(1, claimant=BOB)))[0] == REFUSED  # Eve is not a home.
    assert not case.server._pending


async def test_waiting_claims_are_limited(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    case = DirectoryHarness((ANN, BOB), DirectoryLimits(max_pending_claims=2))
    case.links.response = SILENCE  # Bob never says whether Ann may grant the lease.
    await nursery.start(case.client.run)
    modules = [f"example.org/acme/widget@v1.0.{number}" for number in range(3)]
    answers: list[Any] = []

    async def ask(module: str) -> None:
        answers.append(await case.ask(Claim(module, CAPABILITIES, record_of(2), avoid=(BOB,))))

    async with trio.open_nursery() as asking:
        for module in modules:
            asking.start_soon(ask, module)
    assert [answer[1] for answer in answers if isinstance(answer, tuple)] == ["too many concurrent claims"]
    assert sum(isinstance(answer, Grant) for answer in answers) == 2
    assert not case.server._pending


async def test_lookup_finds_advertised_files(autojump_clock: MockClock, case: DirectoryHarness) -> None:
    holding = Holding(KEY, bytes(32), 3)
    answer = await case.ask(Advert(b"\1" * 8, 0, True, record_of(2), (holding,), ()))
    assert answer == AdvertAck(b"\1" * 8, 1)
    found = await case.ask(Lookup((MODULE, "nonsense", "example.org/none@v1.0.0")), BOB)
    assert isinstance(found, LookupReply)
    assert [holder.node for holder in found.locations[0].holders] == [EVE]
    assert found.locations[1:] == (Location((), None), Location((), None))
    assert found.records == (record_of(2),)
    assert isinstance(await case.ask(claim(1), BOB), Providers)
    assert [holder.node for holder in case.server.holders(KEY)] == [EVE]


async def test_advert_with_another_nodes_record_is_refused(autojump_clock: MockClock, case: DirectoryHarness) -> None:
    answer = await case.ask(Advert(b"\1" * 8, 0, True, record_of(1), (), ()))
    assert answer[0] == REFUSED


async def test_lookup_names_the_fetcher_during_its_lease(autojump_clock: MockClock, case: DirectoryHarness) -> None:
    grant = await case.ask(claim())
    await case.ask(Renew(KEY, grant.terms, 100, False, record_of(2)))
    found = await case.ask(Lookup((MODULE,)), BOB)
    assert found.locations[0].download == ActiveDownload(EVE, grant.terms.token, 100)
    await trio.sleep(60)
    assert (await case.ask(Lookup((MODULE,)), BOB)).locations[0].download is None


async def test_release_by_another_node_is_ignored(autojump_clock: MockClock, case: DirectoryHarness) -> None:
    grant = await case.ask(claim())
    await case.ask(Renew(KEY, grant.terms, 100, False, record_of(2)))
    await case.ask(Release(KEY, grant.terms.token, FAILED), BOB)
    await case.ask(Renew(KEY, sign_lease(KEYS[5], KEY, BOB, bytes(16)), 1 << 20, False, record_of(1)), BOB)
    await case.ask(Renew(KEY, grant.terms, 1 << 20, False, b"\xc1"))  # an invalid record
    found = await case.ask(Lookup((MODULE,)), BOB)
    assert found.locations[0].download == ActiveDownload(EVE, grant.terms.token, 100)
    assert case.server._home._renewals.forged == 1


async def test_stop_is_passed_on_with_its_sender(autojump_clock: MockClock, case: DirectoryHarness) -> None:
    stop = Stop(KEY, bytes(16), None, None)
    await case.ask(stop, BOB)
    assert case.stops == [(BOB, stop)]


async def test_requests_to_itself_need_no_link(autojump_clock: MockClock, case: DirectoryHarness) -> None:
    holding = Holding(KEY, bytes(32), 3)
    advert = Advert(b"\1" * 8, 0, True, record_of(0), (holding,), ())
    assert await case.client.ask(Ask(1, ANN, advert, 1.0)) == AdvertAck(b"\1" * 8, 1)
    found = await case.client.ask(Ask(2, ANN, Lookup((MODULE,)), 1.0))
    assert [holder.node for holder in found.locations[0].holders] == [ANN]
    await case.client.tell(Tell(ANN, Stop(KEY, bytes(16), None, None)))
    assert [node for node, _ in case.stops] == [ANN]
    assert case.links.requests == []
    assert case.links.notices == []


async def test_missing_response_is_none(autojump_clock: MockClock, case: DirectoryHarness) -> None:
    assert await case.client.ask(Ask(1, BOB, Lookup((MODULE,)), 1.0)) is None
    case.links.response = SILENCE
    start = trio.current_time()
    assert await case.client.ask(Ask(1, BOB, Lookup((MODULE,)), 1.0)) is None
    assert trio.current_time() - start == pytest.approx(2.0)  # One extra second is allowed for the link.
    case.links.response = "an answer"
    assert await case.client.ask(Ask(1, BOB, Lookup((MODULE,)), 1.0)) == "an answer"


async def test_rejected_advert_is_repeated(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    case = DirectoryHarness((ANN, BOB))
    await nursery.start(case.client.run)
    case.advertiser.advertise(Holding(KEY, bytes(32), 3))
    case.client.wake()
    await wait_all_tasks_blocked()
    assert [type(message) for _, message in case.links.requests] == [Advert]
    case.links.response = AdvertAck(bytes(8), 1)
    await trio.sleep(10)
    assert [node for node, _ in case.links.requests] == [BOB, BOB]
    assert [holder.node for holder in case.server.holders(KEY)] == [ANN]  # Advertising to itself needs no link.


async def test_new_home_gets_adverts_when_directors_change(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    case = DirectoryHarness()
    case.links.response = AdvertAck(bytes(8), 1)
    await nursery.start(case.client.run)
    case.advertiser.advertise(Holding(KEY, bytes(32), 3))
    case.client.wake()
    await wait_all_tasks_blocked()
    assert case.links.requests == []
    case.rendezvous.set_view(View(frozenset([ANN, BOB])))
    case.advertiser.directors_changed()
    case.client.wake()
    await wait_all_tasks_blocked()
    assert [node for node, _ in case.links.requests] == [BOB]


async def test_waiting_claims_end_after_a_sleep(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    case = DirectoryHarness((ANN, BOB))
    case.links.response = SILENCE
    await nursery.start(case.client.run)
    answers: list[Any] = []

    async def ask() -> None:
        answers.append(await case.ask(claim(avoid=(ANN,))))  # This makes Ann forward it to Bob.

    async with trio.open_nursery() as asking:
        asking.start_soon(ask)
        await wait_all_tasks_blocked()
        case.server.on_resume()
    assert answers == [(REFUSED, "slept")]


async def test_stopped_directory_sends_nothing(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        case = DirectoryHarness()
        await nursery.start(case.client.run)
        nursery.cancel_scope.cancel()
    case.client.tell_soon([Tell(BOB, "late")])
    assert case.links.notices == []


async def test_dead_provider_is_forgotten_after_a_minute(autojump_clock: MockClock, case: DirectoryHarness) -> None:
    case.table.add(BOB, Holding(KEY, bytes(32), 1), now=trio.current_time())
    case.table.mark_dead(BOB, now=trio.current_time())
    case.server.wake()
    await trio.sleep(DirectoryLimits().dead_provider_ttl - 1)
    assert len(case.server._provider_records.table) == 1
    await trio.sleep(2)
    assert len(case.server._provider_records.table) == 0
