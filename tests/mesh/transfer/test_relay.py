"""Directors relay zips between nodes that cannot reach each other, within policy and limits."""

from __future__ import annotations

from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from p2pmods.base.errors import MalformedData, PeerError, PeerNotReached, PeerRefused
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.messages import FetchFor, FindFor
from p2pmods.mesh.sharing_policy import OPEN_ACCESS, SharingPolicy
from p2pmods.mesh.transfer.byte_counts import ByteCounts
from p2pmods.mesh.transfer.piece_buffer import PieceBuffer
from p2pmods.mesh.transfer.receiver import ZipReceiver
from p2pmods.mesh.transfer.relay import RelayJob, ZipRelay
from p2pmods.protocol.directory.messages import ActiveDownload, Provider
from p2pmods.protocol.directory.slow_peer import ReceiveRate, SlowPeerLimits
from p2pmods.protocol.identity.key import node_id
from p2pmods.protocol.transfer.limits import DownloadLimits, UploadLimits
from p2pmods.protocol.transfer.messages import BUSY, NOT_HELD, ZIP, FileHead, GetFile
from p2pmods.protocol.wire.codec import decode, encode
from p2pmods.proxy.ingest.limits import PeerFetchLimits
from p2pmods.proxy.ingest.spool import Spool
from p2pmods.sources.upstream.sink import BytesSink
from simulations.modzips import make_module_zip
from tests.config.config_files import configure, deny
from tests.mesh.fakes import FakeLinks, FakeResponse, open_gate
from tests.mesh.hostile_peer import digest, sending
from tests.mesh.link_pools import KEYS
from tests.privacy import FixedPrivacy
from tests.world import WIDGET

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from tests.mesh.hostile_pair import HostilePair

ANN, BOB, EVE, DAN = (node_id(key) for key in KEYS[:4])
KEY = FileKey(WIDGET, FileKind.ZIP)
SHA, TOKEN = b"\1" * 32, b"\2" * 16


def relay_request(*, token: bytes | None = None, module: ModuleVersion = WIDGET, node: str = BOB) -> FetchFor:
    return FetchFor(node, module.path, module.version, 0, SHA if token is None else None, token)


@dataclass
class RelayHarness:
    """The relay of Dan, a director with a link to Bob.

    Downloads finish when `download_done` is set, or fail with `failure`.
    """

    nursery: trio.Nursery
    links: Any = field(default_factory=FakeLinks)
    stored: set[str] = field(default_factory=set)
    clients: set[str] = field(default_factory=set)  # the isolated nodes whose hub is Dan
    private: str = "example.org/private"
    downloads: list[Provider | ActiveDownload] = field(default_factory=list)
    jobs: list[RelayJob] = field(default_factory=list)
    uploads: list[tuple[str, GetFile]] = field(default_factory=list)
    found: list[FileKey] = field(default_factory=list)
    download_done: trio.Event = field(default_factory=trio.Event)
    failure: PeerError | None = None

    def __post_init__(self) -> None:
        policy = SharingPolicy("sum.example.org", FixedPrivacy(self.private), OPEN_ACCESS, is_public=True)
        peer_files: Any = SimpleNamespace(open_file=self._open, has_by_hash=lambda key, _h1: key in self.found)
        sender: Any = SimpleNamespace(
            send_file=self._upload, send_by_hash=self._upload, is_hub_link=self.clients.__contains__
        )
        self.links.link(BOB)
        introductions: Any = SimpleNamespace(directors_for=lambda _node: (ANN, DAN))
        self.policy = policy
        self.relay = ZipRelay(
            self.links, introductions, policy, peer_files, sender, UploadLimits(), self._download, self._find
        )

    def _open(self, _key: FileKey, sha256: str) -> Any:
        return trio.CancelScope() if sha256 in self.stored else None  # any context manager

    async def _upload(self, call: Any) -> None:
        await trio.lowlevel.checkpoint()
        self.uploads.append((call.peer, call.message))

    async def _download(self, key: FileKey, source: Provider | ActiveDownload, job: RelayJob) -> None:
        assert key.kind is FileKind.ZIP
        self.downloads.append(source)
        self.jobs.append(job)
        if self.failure is not None:
            raise self.failure
        job.started.set()
        await self.download_done.wait()

    async def _find(self, key: FileKey, _h1: str) -> None:
        await trio.lowlevel.checkpoint()
        self.found.append(key)

    async def receive(self, message: FetchFor | FindFor, *, peer: str = EVE) -> int | None:
        return (await self.links.receive(peer, message)).answer


@pytest.fixture
async def case() -> AsyncIterator[RelayHarness]:
    async with trio.open_nursery() as nursery:
        case = RelayHarness(nursery)
        await nursery.start(case.relay.run)
        yield case
        nursery.cancel_scope.cancel()


async def test_zip_is_relayed_while_it_arrives(case: RelayHarness) -> None:
    assert await case.receive(relay_request()) is None
    assert case.downloads == [Provider(BOB, SHA, 0, 0)]
    [(peer, wanted)] = case.uploads
    assert (peer, wanted.key, wanted.offset, wanted.sha256) == (EVE, KEY, 0, None)
    assert [wanted.token] == [job.token for job in case.jobs]


async def test_incoming_zip_is_relayed_under_a_new_token(case: RelayHarness) -> None:
    assert await case.receive(relay_request(token=TOKEN)) is None
    assert case.downloads == [ActiveDownload(BOB, TOKEN, 0)]
    assert case.uploads[0][1].token not in (None, TOKEN)


async def test_stored_zip_is_sent_directly(case: RelayHarness) -> None:
    case.stored.add(SHA.hex())
    assert await case.receive(relay_request()) is None
    assert case.downloads == []
    assert case.uploads == [(EVE, GetFile(WIDGET.path, WIDGET.version, ZIP, 0, SHA))]


async def test_requests_for_one_zip_share_a_job(case: RelayHarness) -> None:
    for peer in (ANN, EVE):
        assert await case.receive(relay_request(), peer=peer) is None
    assert len(case.downloads) == 1
    assert len({wanted.token for _, wanted in case.uploads}) == 1


@pytest.mark.parametrize(
    ("message", "peer"),
    [
        (relay_request(node=ANN), EVE),  # There is no link to Ann.
        (relay_request(), BOB),  # The requester names itself.
        (relay_request(module=ModuleVersion("example.org/private/thing", "v1.0.0")), EVE),
        (FetchFor(BOB, "../etc", "v1.0.0", 0, SHA, None), EVE),
    ],
    ids=["no link", "itself", "private", "no path"],
)
async def test_private_paths_and_unlinked_nodes_are_refused(case: RelayHarness, message: FetchFor, peer: str) -> None:
    assert await case.receive(message, peer=peer) == NOT_HELD
    assert case.downloads == []
    assert case.uploads == []


async def test_paused_node_does_not_relay(case: RelayHarness) -> None:
    case.policy.network.is_paused = True
    assert await case.receive(relay_request()) == BUSY
    assert case.downloads == []


def numbered(number: int) -> FetchFor:
    return relay_request(token=bytes([number]) * 16)


async def test_jobs_per_peer_are_limited(case: RelayHarness) -> None:
    codes = [await case.receive(numbered(number)) for number in range(UploadLimits().max_relayed_per_peer + 2)]
    assert codes == [None] * UploadLimits().max_relayed_per_peer + [BUSY] * 2
    assert await case.receive(numbered(100), peer=ANN) is None


async def test_isolated_client_has_a_higher_limit_on_jobs(case: RelayHarness) -> None:
    case.clients.add(EVE)
    limit = UploadLimits().max_hub_relayed_per_peer
    assert [await case.receive(numbered(number)) for number in range(limit + 1)] == [None] * limit + [BUSY]


async def test_jobs_are_limited_and_freed(case: RelayHarness) -> None:
    peers = [f"{number:052}" for number in range(UploadLimits().max_relayed + 1)]
    codes = [await case.receive(numbered(number), peer=peer) for number, peer in enumerate(peers)]
    assert codes == [None] * UploadLimits().max_relayed + [BUSY]
    case.download_done.set()
    await wait_all_tasks_blocked()
    assert await case.receive(numbered(50), peer=peers[0]) is None
    assert case.relay._jobs_per_peer.total() <= 1


async def test_failed_job_can_be_started_again(case: RelayHarness) -> None:
    case.failure = PeerError(BOB, "has it no more")
    for _ in range(UploadLimits().max_relayed_per_peer + 1):
        assert await case.receive(relay_request()) is None
    assert len(case.downloads) == UploadLimits().max_relayed_per_peer + 1


@pytest.mark.parametrize(("sha256", "token"), [(None, None), (SHA, TOKEN)])
def test_request_needs_exactly_one_object_name(sha256: bytes | None, token: bytes | None) -> None:
    with pytest.raises(ValueError, match="exactly one of"):
        FetchFor(BOB, WIDGET.path, WIDGET.version, 0, sha256, token)
    good = encode(relay_request())
    with pytest.raises(MalformedData):
        decode(good.replace(b"\xc4\x20" + SHA, b"\xc0"))


# The requesting side

WANTED = GetFile(WIDGET.path, WIDGET.version, ZIP, 7, SHA)


async def test_directors_are_asked_in_turn(case: RelayHarness) -> None:
    answer = FakeResponse(DAN, FileHead(None, None))
    case.links.responses = {ANN: PeerRefused(ANN, NOT_HELD, ""), DAN: answer}
    assert await case.relay.ask(BOB, WANTED, deadline=0) is answer  # type: ignore[comparison-overlap]
    message = FetchFor(BOB, WIDGET.path, WIDGET.version, 7, SHA, None)
    assert case.links.requests == [(ANN, message), (DAN, message)]


async def test_busy_director_may_be_retried(case: RelayHarness) -> None:
    case.links.responses = {ANN: PeerRefused(ANN, BUSY, ""), DAN: PeerError(DAN, "gone")}
    with pytest.raises(PeerRefused) as caught:
        await case.relay.ask(BOB, WANTED, deadline=0)
    assert caught.value.code == BUSY


@dataclass
class FakeRoutes:
    """Fake links and a fake relay: Bob is unreachable, and Dan relays for him."""

    direct: Any = field(default_factory=lambda: PeerNotReached(BOB, "unreachable"))
    through: Any = field(default_factory=lambda: FakeResponse(DAN, FileHead(None, None), [b"zip"]))
    is_known: bool = False
    tried: list[str] = field(default_factory=list)

    async def request(self, node: str, message: object, *, deadline: float) -> Any:
        return await self._answer("direct", self.direct)

    async def ask(self, node: str, wanted: GetFile, *, deadline: float) -> Any:
        return await self._answer("through", self.through)

    def is_needed(self, _node: str) -> bool:
        return self.is_known

    async def _answer(self, name: str, answer: Any) -> Any:
        await trio.lowlevel.checkpoint()
        self.tried.append(name)
        if isinstance(answer, PeerError):
            raise answer
        return answer

    @property
    def receiving(self) -> ZipReceiver:
        piece_client: Any = SimpleNamespace(by_peer=ByteCounts(), limits=DownloadLimits())
        return ZipReceiver(self, piece_client, self, ReceiveRate(SlowPeerLimits()))  # type: ignore[arg-type]

    async def receive(self) -> list[str]:
        partial = PieceBuffer(Spool(_no_temp), open_gate())
        return await self.receiving.from_holders(KEY, [Provider(BOB, SHA, 3, 0)], partial, lambda _count: None)


def _no_temp() -> Any:
    raise AssertionError("three bytes fit in memory")


async def test_relaying_director_counts_as_the_sender() -> None:
    routes = FakeRoutes()
    assert await routes.receive() == [DAN]
    assert routes.tried == ["direct", "through"]


async def test_unreachable_node_is_not_dialed_again() -> None:
    routes = FakeRoutes(is_known=True)
    assert await routes.receive() == [DAN]
    assert routes.tried == ["through"]


async def test_direct_download_uses_no_relay() -> None:
    routes = FakeRoutes(is_known=True)
    with pytest.raises(PeerNotReached):
        await routes.receiving.download_whole(KEY, Provider(BOB, SHA, 3, 0), BytesSink())
    assert routes.tried == ["direct"]


async def test_trickling_provider_times_out_for_relays_and_seeds(autojump_clock: MockClock) -> None:
    trickle = FakeResponse(BOB, FileHead(1000, SHA), [b"P"] * 1000, delay=1)
    receiving = FakeRoutes(direct=trickle).receiving
    holder = Provider(BOB, SHA, 1000, 0)
    with trio.fail_after(16), pytest.raises(PeerError, match="too slow"):
        await receiving.download_whole(KEY, holder, BytesSink())
    with trio.fail_after(16), pytest.raises(PeerError, match="too slow"):
        await receiving.from_holders(KEY, [holder], PieceBuffer(Spool(_no_temp), open_gate()), None)


async def test_relay_waits_for_a_fetcher_that_pauses(autojump_clock: MockClock) -> None:
    receiving, sink = (
        FakeRoutes(direct=FakeResponse(BOB, FileHead(None, None), [b"zip"], delay=60)).receiving,
        BytesSink(),
    )
    await receiving.download_whole(KEY, ActiveDownload(BOB, TOKEN, 0), sink)
    assert sink.getvalue() == b"zip"


async def test_provider_must_name_the_object() -> None:
    routes = FakeRoutes(direct=FakeResponse(BOB, FileHead(None, None), [b"zip"]))
    with pytest.raises(PeerError, match="different file"):
        await routes.receive()


async def test_director_must_not_name_another_object() -> None:
    routes = FakeRoutes(through=FakeResponse(DAN, FileHead(3, bytes(32)), [b"zip"]))
    with pytest.raises(PeerError, match="different file"):
        await routes.receive()


# A real node, and a peer that sends a tampered zip


async def test_relayed_zip_is_verified_before_it_is_stored(pair: HostilePair) -> None:
    module = pair.next_version()
    bad = make_module_zip(module, {"go.mod": b"module example.org/acme/widget\n", "widget.go": b"package evil\n"})
    pair.eve.handlers[GetFile] = sending(FileHead(len(bad), digest(bad)), bad, length=len(bad))
    download, key, job = pair.mesh.relay.download, FileKey(module, FileKind.ZIP), RelayJob(bytes(16))
    holder = pair.eve.holder(bad, digest(bad))
    seen: list[Any] = []

    async def find() -> None:
        seen.append(await pair.mesh.incoming_files.find(key, job.token))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(find)
        with pytest.raises(PeerError):
            await download(key, holder, job)
    assert seen[0].size == len(bad)  # The requester could read it, and does its own verification.
    assert len(pair.mesh.incoming_files) == 0
    assert pair.mesh.bans.is_banned(pair.eve.node_id)
    await pair.check_store()


@pytest.mark.limits(for_peers=PeerFetchLimits(max_relayed_bytes=1000))
async def test_endless_zip_is_not_relayed_beyond_the_limit_on_bytes(pair: HostilePair) -> None:
    async def send_forever(call: Any) -> None:
        await call.reply_stream(FileHead(None, None))
        while True:
            await call.send(bytes(400))

    pair.eve.handlers[GetFile] = send_forever
    key, source = FileKey(pair.next_version(), FileKind.ZIP), ActiveDownload(pair.eve.node_id, TOKEN, 0)
    with pytest.raises(PeerError, match="limit for relayed bytes"):
        await pair.mesh.relay.download(key, source, RelayJob(bytes(16)))
    assert len(pair.mesh.incoming_files) == 0


@pytest.mark.usefixtures("reload_at_once")
async def test_denied_zip_is_not_relayed(pair: HostilePair) -> None:
    module = pair.next_version()
    data = pair.world.zips[module]
    configure(pair.world, deny(module=module.path), "ann")
    pair.eve.handlers[GetFile] = sending(FileHead(len(data), digest(data)), data, length=len(data))
    download, job = pair.mesh.relay.download, RelayJob(bytes(16))
    with pytest.raises(PeerError):
        await download(FileKey(module, FileKind.ZIP), pair.eve.holder(data, digest(data)), job)
    assert pair.eve.count(GetFile) == 0


async def test_concurrent_requests_by_hash_share_one_download(case: RelayHarness) -> None:
    case.policy.is_public = False
    wanted = FindFor(WIDGET.path, WIDGET.version, ZIP, SHA)
    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(case.receive, wanted)
    assert (case.found, len(case.uploads)) == ([KEY], 5)


@pytest.mark.parametrize("why", ["public", "private", "paused", "no name"])
async def test_request_by_hash_is_not_forwarded_for_unshared_files(case: RelayHarness, why: str) -> None:
    case.policy.is_public, case.policy.network.is_paused = why == "public", why == "paused"
    path = {"private": case.private, "no name": "../etc"}.get(why, WIDGET.path)
    await case.receive(FindFor(path, WIDGET.version, ZIP, SHA))
    assert (case.found, len(case.uploads)) == ([], 1), "it is handled as a GetByHash, which is refused"
