"""Downloading an object in pieces from several providers."""

from __future__ import annotations

import hashlib
import math
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.base.errors import PeerError, PeerRefused
from p2pmods.mesh.transfer.piece_buffer import PieceBuffer
from p2pmods.mesh.transfer.piece_client import PieceClient
from p2pmods.mesh.transfer.uploadable_zips import PieceSources
from p2pmods.protocol.identity.key import node_id, public_bytes
from p2pmods.protocol.identity.records import NodeRecord, sign_record
from p2pmods.protocol.transfer.bitfield import first_bits, pack
from p2pmods.protocol.transfer.limits import DownloadLimits
from p2pmods.protocol.transfer.messages import (
    BUSY,
    MAX_OTHER_FOLLOWERS,
    PIECE_SIZE,
    Follow,
    FollowAck,
    Have,
    OtherFollowers,
    Pieces,
    ZipName,
    pack_announcement,
    piece_count,
)
from p2pmods.protocol.transfer.piece_list import PieceList
from p2pmods.protocol.transfer.piece_picker import ENDGAME_HEDGE_DELAY
from p2pmods.proxy.ingest.spool import Spool
from p2pmods.store.files.temp import TempFile
from tests.mesh.fakes import FakeLinks, FakeResponse, open_gate
from tests.mesh.link_pools import KEYS
from tests.mesh.transfer.fake_piece_server import FakePieceServer

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from trio.testing import MockClock

ME, *PROVIDERS = KEYS[:3]
DATA = Random(1).randbytes(PIECE_SIZE)
NAME = ZipName("example.org/acme/widget", "v1.0.0", hashlib.sha256(DATA).digest(), None)


async def respond_just_too_late(node: str, message: Any) -> FakeResponse:
    """Respond as a provider that has the only piece, and sends it just as it is requested from another."""
    await trio.lowlevel.checkpoint()
    if isinstance(message, Follow):
        key = next(key for key in PROVIDERS if node_id(key) == node)
        announcements = FakePieceServer(DATA).announcements(message.name, key)
        return FakeResponse(node, FollowAck(), [announcements], linger=math.inf)
    return FakeResponse(node, Pieces(), [DATA], delay=ENDGAME_HEDGE_DELAY)


@pytest.mark.parametrize("_round", range(16))
async def test_piece_arrives_while_another_request_starts(
    _round: int, tmp_path: Path, autojump_clock: MockClock
) -> None:
    links: Any = FakeLinks(node_id(ME), respond_just_too_late)
    own_record: Any = SimpleNamespace(learn=None, record=SimpleNamespace(raw=b"record"))
    banned: list[str] = []
    piece_client = PieceClient(
        links, PieceSources(), own_record, Random(_round), banned.append, limits=DownloadLimits()
    )
    spool = Spool(lambda: TempFile(tmp_path))
    try:
        received: list[int] = []
        with trio.fail_after(10):
            await piece_client.download(
                NAME, [node_id(key) for key in PROVIDERS], PieceBuffer(spool, open_gate()), received.append
            )
        assert spool.read(0, PIECE_SIZE) == DATA
        assert received == [PIECE_SIZE]
        assert any(not isinstance(message, Follow) for _, message in links.requests)
        assert banned == []
    finally:
        piece_client.piece_sources.close()
        spool.discard()


LARGE = Random(2).randbytes(20 * PIECE_SIZE)
TOKEN = b"t" * 16


class ScriptedPeers:
    """Fake links to providers with scripted announcements and scripted responses to piece requests."""

    def __init__(self, data: bytes, **named: bytes | None) -> None:
        self.node_id = node_id(ME)
        self.name = ZipName("example.org/acme/widget", "v1.0.0", named.get("sha256"), named.get("token"))
        self.honest = FakePieceServer(data)
        self.news: dict[str, bytes] = {}
        self.busy: dict[str, int] = {}  # how many requests each provider refuses as busy before it serves
        self.gone: dict[str, float] = {}  # seconds after which each provider's announcements end
        self.late: dict[str, float] = {}  # seconds before each provider's first announcement
        self.followed: list[str] = []
        self.requested: list[str] = []
        self.blamed_first = ""

    async def request(self, node: str, message: Any, *, deadline: float) -> Any:
        await trio.lowlevel.checkpoint()
        if isinstance(message, Follow):
            self.followed.append(node)
            if node not in self.news:
                raise PeerError(node, "not there")
            duration, delay = self.gone.get(node, math.inf), self.late.get(node, 0.0)
            return FakeResponse(node, FollowAck(), [self.news[node]], delay, linger=duration)
        self.requested.append(node)
        if self.busy.get(node, 0):
            self.busy[node] -= 1
            raise PeerRefused(node, BUSY, "too many uploads in progress")
        start = message.first * PIECE_SIZE
        return FakeResponse(
            node, Pieces(), [self.honest.data[start : start + message.count * PIECE_SIZE]], delay=0.01
        )

    def announce(self, key: Ed25519PrivateKey, server: FakePieceServer | None = None) -> None:
        self.news[node_id(key)] = (server or self.honest).announcements(self.name, key)

    async def gather(
        self, directory: Path, *sources: Ed25519PrivateKey, signer: Ed25519PrivateKey | None = None
    ) -> tuple[bytes, list[str]]:
        """Download the object, and return its contents and the peers that were banned."""
        links, own_record = (
            self,
            SimpleNamespace(record=SimpleNamespace(raw=b"record"), learn=lambda _record: None),
        )
        banned: list[str] = []
        piece_client = PieceClient(
            links, PieceSources(), own_record, Random(1), banned.append, limits=DownloadLimits()
        )  # type: ignore[arg-type]
        spool = Spool(lambda: TempFile(directory))
        try:
            signer_key = None if signer is None else public_bytes(signer)
            nodes = [node_id(key) for key in sources]
            with trio.fail_after(60):
                self.blamed_first = (
                    await piece_client.download(
                        self.name, nodes, PieceBuffer(spool, open_gate()), lambda _count: None, signer=signer_key
                    )
                )[0]
            return spool.read(0, len(self.honest.data) + 1), banned
        finally:
            piece_client.piece_sources.close()
            spool.discard()


async def test_busy_provider_is_asked_again(tmp_path: Path, autojump_clock: MockClock) -> None:
    peers = ScriptedPeers(LARGE, sha256=hashlib.sha256(LARGE).digest())
    peers.announce(PROVIDERS[0])
    peers.busy = {node_id(PROVIDERS[0]): 9}
    assert await peers.gather(tmp_path, PROVIDERS[0]) == (LARGE, [])


async def test_provider_with_a_different_list_is_not_banned(tmp_path: Path, autojump_clock: MockClock) -> None:
    """Both may be honest, but pieces of two lists cannot be mixed."""
    peers = ScriptedPeers(LARGE, sha256=hashlib.sha256(LARGE).digest())
    peers.announce(PROVIDERS[0])
    peers.announce(PROVIDERS[1], FakePieceServer(bytes(len(LARGE))))
    peers.late = {node_id(PROVIDERS[1]): 0.005}
    assert await peers.gather(tmp_path, *PROVIDERS[:2]) == (LARGE, [])
    assert set(peers.requested) == {node_id(PROVIDERS[0])}


async def test_follower_that_has_finished_and_made_its_own_list_is_not_banned(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    fetcher, other = PROVIDERS[:2]
    peers = ScriptedPeers(LARGE, token=TOKEN)
    record = sign_record(NodeRecord(public_bytes(other), bytes(8), 1, (), 0), other).raw
    peers.announce(fetcher)
    peers.announce(other)
    peers.news[node_id(fetcher)] += pack_announcement(OtherFollowers((record,)))
    assert await peers.gather(tmp_path, fetcher, signer=fetcher) == (LARGE, [])
    assert node_id(other) in peers.followed
    assert set(peers.requested) == {node_id(fetcher)}


async def test_followed_peers_are_limited(tmp_path: Path, autojump_clock: MockClock) -> None:
    keys = [Ed25519PrivateKey.from_private_bytes(bytes([number]) * 32) for number in range(100, 140)]
    peers = ScriptedPeers(LARGE, sha256=hashlib.sha256(LARGE).digest())
    for key in keys:
        peers.announce(key)
    records = [sign_record(NodeRecord(public_bytes(key), bytes(8), 1, (), 0), key).raw for key in keys[1:]]
    named = b"".join(
        pack_announcement(OtherFollowers(tuple(records[at : at + MAX_OTHER_FOLLOWERS])))
        for at in range(0, len(records), MAX_OTHER_FOLLOWERS)
    )
    peers.news[node_id(keys[0])] = named + peers.news[node_id(keys[0])]
    assert await peers.gather(tmp_path, keys[0]) == (LARGE, [])
    assert len(peers.followed) == len(set(peers.followed)) == 1 + DownloadLimits().max_neighbors


async def test_download_fails_when_fetcher_and_progress_stop(tmp_path: Path, autojump_clock: MockClock) -> None:
    """The other provider also follows the fetcher, and has half of the zip."""
    fetcher, other = PROVIDERS[:2]
    peers = ScriptedPeers(LARGE, token=TOKEN)
    whole = FakePieceServer(LARGE)
    part = whole.list(peers.name, fetcher).part(0, fetcher)
    record = sign_record(NodeRecord(public_bytes(other), bytes(8), 1, (), 0), other).raw
    assert part is not None
    half = pack_announcement(Have(pack(first_bits(10), 10)))
    peers.news[node_id(fetcher)] = pack_announcement(part) + half + pack_announcement(OtherFollowers((record,)))
    peers.news[node_id(other)] = pack_announcement(part) + half
    peers.gone = {node_id(fetcher): 2.0}
    started = trio.current_time()
    with pytest.raises(PeerError, match="no remaining peer"):
        await peers.gather(tmp_path, fetcher, signer=fetcher)
    assert 1 <= (trio.current_time() - started - 2.0) / DownloadLimits().last_pieces_timeout < 2
    assert set(peers.followed) == {node_id(fetcher), node_id(other)}


async def test_fetcher_without_free_slots_is_not_treated_as_gone(tmp_path: Path, autojump_clock: MockClock) -> None:
    """The fetcher has no free slot and only names a follower, and its upstream is slow."""
    fetcher, other = PROVIDERS[:2]
    peers = ScriptedPeers(LARGE, token=TOKEN)
    record = sign_record(NodeRecord(public_bytes(other), bytes(8), 1, (), 0), other).raw
    peers.news = {
        node_id(fetcher): pack_announcement(OtherFollowers((record,))),
        node_id(other): peers.honest.announcements(peers.name, fetcher),
    }
    peers.gone, peers.late = {node_id(fetcher): 0.0}, {node_id(other): 5.0}
    assert await peers.gather(tmp_path, fetcher, signer=fetcher) == (LARGE, [])


async def test_wrong_list_end_is_blamed_on_its_sender(tmp_path: Path, autojump_clock: MockClock) -> None:
    """The honest provider has sent only the start of its list when the other sends the end of one."""
    honest, malicious = PROVIDERS[:2]
    unknown_key = Ed25519PrivateKey.generate()
    half = 10 * PIECE_SIZE
    wrong = LARGE[:half] + bytes(len(LARGE) - half)
    peers = ScriptedPeers(wrong, sha256=hashlib.sha256(LARGE).digest())
    begun = PieceList(peers.name, public_bytes(honest))
    for at in range(0, half, PIECE_SIZE):
        begun.append(hashlib.sha256(LARGE[at : at + PIECE_SIZE]).digest())
    beginning, end = begun.part(0, honest), peers.honest.list(peers.name, unknown_key).part(10, unknown_key)
    assert beginning is not None
    assert end is not None
    peers.news[node_id(honest)] = pack_announcement(beginning) + pack_announcement(Have(pack(first_bits(10), 10)))
    peers.news[node_id(malicious)] = pack_announcement(end) + pack_announcement(Have(pack(first_bits(20), 20)))
    peers.late = {node_id(malicious): 0.005}
    assert await peers.gather(tmp_path, honest, malicious) == (wrong, [])
    assert peers.blamed_first == node_id(malicious)


class SharedDownloads:
    """Runs several downloads of one object through one client. Each deletes its file as soon as it ends."""

    def __init__(self, directory: Path, data: bytes) -> None:
        self.peers = ScriptedPeers(data, sha256=hashlib.sha256(data).digest())
        self.results: dict[str, tuple[bytes, list[str]]] = {}
        self.progress: dict[str, list[float]] = {}  # the time at which each piece was reported
        self.last_piece_arrived = trio.Event()
        self._directory = directory
        records: Any = SimpleNamespace(record=SimpleNamespace(raw=b"record"), learn=None)
        self.client = PieceClient(self.peers, PieceSources(), records, Random(1), pytest.fail, DownloadLimits())

    async def run(self, label: str, provider, *, after=0.0, timeout=60.0, stale=b"", signer=None) -> None:
        if after:
            await trio.sleep(after)
        spool, times = Spool(lambda: TempFile(self._directory)), self.progress.setdefault(label, [])
        spool.write(stale)

        def received(_count: int) -> None:
            times.append(trio.current_time())
            if len(times) == piece_count(len(self.peers.honest.data)):
                self.last_piece_arrived.set()

        try:
            with trio.move_on_after(timeout):
                nodes = await self.client.download(
                    self.peers.name,
                    [node_id(provider)],
                    PieceBuffer(spool, open_gate()),
                    received,
                    signer=signer,
                )
                self.results[label] = spool.read(0, spool.size), nodes
        finally:
            spool.discard()


HUGE = Random(3).randbytes(200 * PIECE_SIZE + 5)
ANN, BOB = PROVIDERS[:2]


@pytest.fixture
def shared(tmp_path: Path) -> Iterator[SharedDownloads]:
    downloads = SharedDownloads(tmp_path, HUGE)
    downloads.peers.announce(ANN)
    yield downloads
    downloads.client.piece_sources.close()


@pytest.mark.parametrize("after", [0.001, 0.025, 0.045])
async def test_concurrent_downloads_share_one_transfer(
    shared: SharedDownloads, autojump_clock: MockClock, after: float
) -> None:
    """Each buffer starts with the remains of a longer download."""
    async with trio.open_nursery() as nursery:
        for label, delay in (("first", 0.0), ("second", after), ("third", after)):
            nursery.start_soon(partial(shared.run, label, ANN, after=delay, stale=bytes(len(HUGE) + 9)))
    assert shared.results == dict.fromkeys(("first", "second", "third"), (HUGE, [node_id(ANN)] * 2))
    assert shared.peers.followed == [node_id(ANN)]
    # Progress is reported as it happens. Otherwise, the second caller would give up on a long transfer.
    assert shared.progress["second"] == [max(at, after) for at in shared.progress["first"]]


async def test_first_download_keeps_its_file_until_a_late_one_has_copied_it(
    shared: SharedDownloads, autojump_clock: MockClock
) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(shared.run, "first", ANN)
        await shared.last_piece_arrived.wait()
        await shared.run("second", ANN)
    assert shared.results["second"][0] == HUGE
    assert shared.peers.followed == [node_id(ANN)]


async def test_second_download_adds_its_providers_to_a_stalled_transfer(
    shared: SharedDownloads, autojump_clock: MockClock
) -> None:
    shared.peers.news[node_id(BOB)] = b""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(shared.run, "first", BOB)
        nursery.start_soon(partial(shared.run, "second", ANN, after=1.0, timeout=1.0))
    assert shared.results["first"][0] == shared.results["second"][0] == HUGE


@pytest.mark.parametrize(("canceled", "other"), [("first", "second"), ("second", "first")])
async def test_download_continues_when_the_other_is_canceled(
    shared: SharedDownloads, autojump_clock: MockClock, canceled: str, other: str
) -> None:
    timeouts = {canceled: 0.025, other: 60.0}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(shared.run, "first", ANN, timeout=timeouts["first"]))
        nursery.start_soon(partial(shared.run, "second", ANN, after=0.001, timeout=timeouts["second"]))
    assert shared.progress[canceled]
    assert {label: content for label, (content, _) in shared.results.items()} == {other: HUGE}


async def test_download_does_not_share_a_transfer_with_the_wrong_signer(
    shared: SharedDownloads, autojump_clock: MockClock
) -> None:
    shared.client.ban = lambda _node: None
    shared.peers.name = ZipName(NAME.path, NAME.version, None, TOKEN)
    shared.peers.announce(ANN)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(shared.run, "first", ANN, signer=public_bytes(ANN)))
        with pytest.raises(PeerError):
            await shared.run("second", ANN, after=0.001, signer=public_bytes(BOB))
    assert shared.progress["second"] == []
