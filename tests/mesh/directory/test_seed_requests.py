"""A node announces the files that it downloads to seeds, and retries if they do not accept them."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.base.errors import PeerError
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.directory import seed_requests
from p2pmods.mesh.directory.keys import directory_name, key_of_file
from p2pmods.mesh.directory.seed_requests import REQUEST_TIMEOUT, RETRY_DELAY, SEEDS_PER_FILE, SeedRequests
from p2pmods.mesh.sharing_policy import OPEN_ACCESS, SharingPolicy
from p2pmods.protocol.directory.limits import SeedLimits
from p2pmods.protocol.directory.messages import MAX_REPLICATE_FILES, AdvertAck, Replicate, ReplicateAck
from p2pmods.protocol.directory.rendezvous import Rendezvous, View, homes
from p2pmods.protocol.identity.key import node_id
from tests.mesh.fakes import FakeLinks
from tests.mesh.link_pools import KEYS, SWARM
from tests.privacy import FixedPrivacy

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from trio.testing import MockClock

ANN, BOB, EVE, DAN, FAY = (node_id(key) for key in KEYS[:5])
LAN, WAN = "10.0.0.7", "203.0.113.7"


def zip_of(number: int) -> FileKey:
    return FileKey(ModuleVersion("example.org/m", f"v1.0.{number}"), FileKind.ZIP)


@dataclass
class ReplicationHarness:
    """Ann's replication, with fake links. Every node is a director.

    `capacity` is the number of names that each seed accepts.
    """

    nursery: trio.Nursery
    is_public: bool = False
    hosts: dict[str, str] = field(default_factory=dict)
    dials: dict[str, str] = field(default_factory=dict)  # the address that a new link to each node would have
    capacity: dict[str, int] = field(default_factory=dict)
    unresponsive: set[str] = field(default_factory=set)
    slow: dict[str, float] = field(default_factory=dict)  # seconds until each node responds
    requests: list[tuple[str, tuple[str, ...]]] = field(default_factory=list)
    answer: Any = None
    limits: SeedLimits = field(default_factory=SeedLimits)

    def __post_init__(self) -> None:
        self.own_record = SimpleNamespace(seeds=frozenset())
        self.rendezvous = Rendezvous([ANN, BOB, EVE, DAN, FAY])
        self.links: Any = FakeLinks(ANN, self._respond, hosts=self.hosts)
        own_record: Any = self.own_record
        policy = SharingPolicy("sum.example.org", FixedPrivacy(), OPEN_ACCESS, is_public=self.is_public)
        self.replication = SeedRequests(
            SWARM, self.links, own_record, self.rendezvous, lambda host: host == LAN, policy, self.limits
        )

    def begin(self, *seeds: str) -> None:
        self.own_record.seeds = frozenset(seeds)
        self.nursery.start_soon(self.replication.run)

    async def _respond(self, node: str, message: Replicate) -> Any:
        assert self.links.deadlines[-1] > trio.current_time()
        self.requests.append((node, message.files))
        await trio.sleep(self.slow.get(node, 0.0))
        if node in self.unresponsive:
            raise PeerError(node, "does not answer")
        self.hosts.setdefault(node, self.dials.get(node, LAN))
        accepted = min(len(message.files), self.capacity.get(node, MAX_REPLICATE_FILES))
        if node in self.capacity:
            self.capacity[node] -= accepted
        return self.answer or ReplicateAck(accepted)

    def announced_to(self, node: str) -> list[str]:
        return [name for to, names in self.requests if to == node for name in names]


@pytest.fixture
async def case() -> AsyncIterator[ReplicationHarness]:
    async with trio.open_nursery() as nursery:
        yield ReplicationHarness(nursery)
        nursery.cancel_scope.cancel()


async def test_files_are_announced_once_in_bounded_messages(
    autojump_clock: MockClock, case: ReplicationHarness
) -> None:
    for number in range(150):
        case.replication.fetched(zip_of(number))
        case.replication.fetched(zip_of(number))
    case.begin(BOB)
    await trio.sleep(60)
    assert case.announced_to(BOB) == [directory_name(zip_of(number)) for number in range(150)]
    assert [len(names) for _, names in case.requests] == [64, 64, 22]
    case.replication.fetched(zip_of(150))
    case.replication.fetched(zip_of(150))
    await trio.sleep(1)
    assert case.announced_to(BOB)[150:] == [directory_name(zip_of(150))]


async def test_each_file_is_announced_to_two_seeds(autojump_clock: MockClock, case: ReplicationHarness) -> None:
    seeds = [ANN, BOB, EVE, DAN]
    case.begin(*seeds)
    for number in range(40):
        case.replication.fetched(zip_of(number))
    await trio.sleep(60)
    assert case.announced_to(ANN) == case.announced_to(FAY) == []
    for number in range(40):
        key = key_of_file(SWARM, zip_of(number))
        notified = {node for node in seeds if directory_name(zip_of(number)) in case.announced_to(node)}
        assert notified == set(homes(key, [BOB, EVE, DAN], SEEDS_PER_FILE))


async def test_late_seed_learns_of_earlier_files(autojump_clock: MockClock, case: ReplicationHarness) -> None:
    case.begin()
    case.replication.fetched(zip_of(1))
    await trio.sleep(60)
    assert case.requests == []
    case.own_record.seeds = frozenset([BOB])
    await trio.sleep(seed_requests.POLL_INTERVAL + 1)
    assert case.announced_to(BOB) == [directory_name(zip_of(1))]


async def test_seed_must_be_a_director(autojump_clock: MockClock, case: ReplicationHarness) -> None:
    case.rendezvous.set_view(View(frozenset([ANN])))
    case.replication.fetched(zip_of(1))
    case.begin(BOB)
    await trio.sleep(60)
    assert case.requests == []


async def test_only_the_newest_files_are_remembered(autojump_clock: MockClock, case: ReplicationHarness) -> None:
    case = replace(case, limits=SeedLimits(max_remembered_files=100))
    for number in range(250):
        case.replication.fetched(zip_of(number))
    case.begin(BOB)
    await trio.sleep(60)
    assert case.announced_to(BOB) == [directory_name(zip_of(number)) for number in range(150, 250)]


async def test_too_long_names_are_skipped(autojump_clock: MockClock, case: ReplicationHarness) -> None:
    case.replication.fetched(FileKey(ModuleVersion("example.org/" + "m" * 600, "v1.0.0"), FileKind.ZIP))
    case.replication.fetched(zip_of(1))
    case.begin(BOB)
    await trio.sleep(60)
    assert case.announced_to(BOB) == [directory_name(zip_of(1))]


async def test_unresponsive_seed_is_retried_later(autojump_clock: MockClock, case: ReplicationHarness) -> None:
    case.unresponsive.add(BOB)
    case.replication.fetched(zip_of(1))
    case.begin(BOB, EVE)
    await trio.sleep(RETRY_DELAY - 1)
    assert case.announced_to(EVE) == [directory_name(zip_of(1))]
    assert len(case.announced_to(BOB)) == 1
    case.unresponsive.clear()
    await trio.sleep(RETRY_DELAY)
    assert len(case.announced_to(BOB)) == 2
    await trio.sleep(10 * RETRY_DELAY)
    assert len(case.announced_to(BOB)) == 2


async def test_slow_seed_delays_no_other(autojump_clock: MockClock, case: ReplicationHarness) -> None:
    case.slow[BOB] = REQUEST_TIMEOUT
    case.replication.fetched(zip_of(1))
    case.begin(BOB, EVE)
    await trio.sleep(1)
    case.replication.fetched(zip_of(2))
    await trio.sleep(1)
    assert case.announced_to(EVE) == [directory_name(zip_of(1)), directory_name(zip_of(2))]
    assert case.announced_to(BOB) == [directory_name(zip_of(1))]
    await trio.sleep(2 * REQUEST_TIMEOUT)
    assert case.announced_to(BOB) == [directory_name(zip_of(1)), directory_name(zip_of(2))]


async def test_full_seed_gets_the_rest_later(autojump_clock: MockClock, case: ReplicationHarness) -> None:
    case.capacity[BOB] = 10
    for number in range(20):
        case.replication.fetched(zip_of(number))
    case.begin(BOB)
    await trio.sleep(RETRY_DELAY - 1)
    assert case.announced_to(BOB) == [directory_name(zip_of(number)) for number in range(20)]
    case.capacity[BOB] = 100
    await trio.sleep(RETRY_DELAY)
    assert case.announced_to(BOB)[20:] == [directory_name(zip_of(number)) for number in range(10, 20)]
    await trio.sleep(10 * RETRY_DELAY)
    assert len(case.announced_to(BOB)) == 30


@pytest.mark.parametrize("answer", [ReplicateAck(2), AdvertAck(bytes(8), None)], ids=["too-many", "another"])
async def test_malformed_response_delays_the_next_try(
    autojump_clock: MockClock, case: ReplicationHarness, answer: object
) -> None:
    case.answer = answer
    case.replication.fetched(zip_of(1))
    case.begin(BOB)
    await trio.sleep(RETRY_DELAY - 1)
    assert len(case.requests) == 1
    case.answer = None
    await trio.sleep(RETRY_DELAY)
    assert len(case.requests) == 2


@pytest.mark.parametrize("is_linked", [True, False])
async def test_public_swarm_announces_nothing_to_remote_seeds(autojump_clock: MockClock, is_linked: bool) -> None:
    async with trio.open_nursery() as nursery:
        case = ReplicationHarness(nursery, is_public=True)
        case.dials[EVE] = WAN
        if is_linked:
            case.hosts.update({EVE: WAN, BOB: LAN})
        case.replication.fetched(zip_of(1))
        case.begin(BOB, EVE)
        await trio.sleep(10 * RETRY_DELAY)
        assert case.announced_to(BOB) == [directory_name(zip_of(1))]
        assert case.announced_to(EVE) == []
        nursery.cancel_scope.cancel()


async def test_remote_seeds_are_not_ranked_in_the_public_swarm(
    autojump_clock: MockClock,
) -> None:
    async with trio.open_nursery() as nursery:
        case = ReplicationHarness(nursery, is_public=True, hosts={BOB: LAN, EVE: WAN, DAN: WAN, FAY: WAN})
        files = [zip_of(number) for number in range(40)]
        for key in files:
            case.replication.fetched(key)
        case.begin(BOB, EVE, DAN, FAY)
        await trio.sleep(10 * RETRY_DELAY)
        assert case.announced_to(BOB) == [directory_name(key) for key in files]
        nursery.cancel_scope.cancel()


async def test_moved_seed_is_dropped_on_the_public_swarm(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        case = ReplicationHarness(nursery, is_public=True, hosts={BOB: LAN})
        case.replication.fetched(zip_of(1))
        case.begin(BOB, EVE)
        await trio.sleep(RETRY_DELAY)
        case.hosts[BOB] = WAN
        case.replication.fetched(zip_of(2))
        await trio.sleep(10 * RETRY_DELAY)
        assert case.announced_to(BOB) == [directory_name(zip_of(1))]
        assert case.announced_to(EVE) == [directory_name(zip_of(1)), directory_name(zip_of(2))]
        nursery.cancel_scope.cancel()
