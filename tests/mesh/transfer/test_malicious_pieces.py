"""Malicious peers tamper with large zips. That costs a piece or a provider, and `go` still gets the right zip."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING

import pytest
import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.base.errors import PeerRefused
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.mesh.limits import MeshLimits
from p2pmods.mesh.transfer.incoming_files import IncomingFile
from p2pmods.mesh.transfer.piece_client import retry_while_busy
from p2pmods.protocol.directory.messages import ActiveDownload, Claim, Providers, Wait
from p2pmods.protocol.transfer.bitfield import first_bits, iter_pieces, pack, unpack
from p2pmods.protocol.transfer.limits import DownloadLimits, UploadLimits
from p2pmods.protocol.transfer.messages import (
    BUSY,
    MAX_PIECES,
    NOT_HELD,
    PIECE_SIZE,
    STOPPED,
    AnnouncementReader,
    Follow,
    FollowAck,
    GetFile,
    GetPieces,
    Have,
    OtherFollowers,
    PieceHashes,
    Pieces,
    ZipName,
    pack_announcement,
    piece_count,
)
from p2pmods.protocol.transfer.super_seeding import MAX_ASSIGNED
from p2pmods.protocol.wire.codec import evolve
from tests.mesh.fakes import InMemory, open_gate
from tests.mesh.hostile_pair import SHORT_TIMEOUTS
from tests.mesh.hostile_peer import (
    TOKEN,
    digest,
    never_responding,
    open_eve,
    refusing,
    replying,
    sending,
    versions_at,
)
from tests.mesh.transfer.fake_piece_server import FakePieceServer
from tests.polling import wait_until
from tests.world import noise

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.mesh.links.incoming_request import Handler, PeerRequest
    from p2pmods.mesh.links.response import PeerResponse
    from tests.mesh.hostile_pair import HostilePair
    from tests.mesh.hostile_peer import Eve

pytestmark = pytest.mark.slow

PIECE_COUNT = 20  # approximate number of pieces in each zip


def publish_large(pair: HostilePair, module: ModuleVersion | None = None) -> ModuleVersion:
    return pair.world.publish(module or pair.versions(), text=noise(2 * PIECE_COUNT * PIECE_SIZE))


def is_banned(pair: HostilePair, eve: Eve) -> bool:
    return pair.mesh.bans.is_banned(eve.node_id)


async def check_from_peer(pair: HostilePair, module: ModuleVersion) -> None:
    with trio.fail_after(15):
        response = await pair.ann.file(module, "zip")
    assert response.status_code == 200, response.text
    assert response.headers["P2pmods-Source"] == "peer"
    assert response.content == pair.world.zips[module]
    await pair.ann.wait_proven()
    await pair.check_store()


def make_eve_provider(pair: HostilePair, module: ModuleVersion) -> bytes:
    """Make Eve a provider of the zip, and return its contents."""
    good = pair.world.zips[module]
    pair.eve.pretend_to_have(good, digest(good))
    return good


async def test_honest_provider_works(pair: HostilePair) -> None:
    module = publish_large(pair)
    server = FakePieceServer(make_eve_provider(pair, module))
    server.install(pair.eve)
    await check_from_peer(pair, module)
    assert sorted(server.requested) == list(range(len(server.data) // PIECE_SIZE + 1))
    assert pair.eve.count(GetFile) == 0


async def test_signer_of_a_wrong_piece_list_is_banned(pair: HostilePair) -> None:
    module = publish_large(pair)
    good = make_eve_provider(pair, module)
    FakePieceServer(good[:100] + b"!" + good[101:]).install(pair.eve)
    await pair.check_served_from_upstream(module)
    assert is_banned(pair, pair.eve)
    requested = pair.eve.count(Follow)
    other = publish_large(pair)
    make_eve_provider(pair, other)
    await pair.check_served_from_upstream(other)
    assert pair.eve.count(Follow) == requested


async def test_sender_of_a_list_with_an_unknown_signer_is_banned(pair: HostilePair) -> None:
    """Banning the signer would be useless, because Eve can make a new key for each list."""
    module = publish_large(pair)
    good = make_eve_provider(pair, module)
    server = FakePieceServer(good[:100] + b"!" + good[101:])
    pair.eve.handlers[Follow] = server.follow_handler(Ed25519PrivateKey.generate())
    pair.eve.handlers[GetPieces] = server.get
    await pair.check_served_from_upstream(module)
    assert is_banned(pair, pair.eve)


async def test_provider_whose_pieces_do_not_match_the_list_is_banned(pair: HostilePair) -> None:
    module = publish_large(pair)
    good = make_eve_provider(pair, module)
    FakePieceServer(bytes(len(good)), listed=good).install(pair.eve)
    await pair.check_served_from_upstream(module)
    assert is_banned(pair, pair.eve)


async def test_one_bad_piece_is_refetched_alone(pair: HostilePair, tmp_path: Path) -> None:
    """Eve and Dan are providers, and one of Eve's pieces is wrong. Her other pieces are kept."""
    async with open_eve(tmp_path / "dan", pair.ann, 2) as dan:
        module = publish_large(
            pair, versions_at(dan.node_id, pair.ann.node.node_id, iter(lambda: pair.versions().version, ""))()
        )
        good = pair.world.zips[module]
        wrong, right = FakePieceServer(good, bodies={3: bytes(PIECE_SIZE)}), FakePieceServer(good)
        wrong.install(pair.eve)
        right.install(dan)
        delay_dan(right, dan, pair.eve)
        holders = (pair.eve.holder(good, digest(good)), dan.holder(good, digest(good)))
        both = replying(Providers(holders, (pair.eve.record, dan.record)))
        for eve in (pair.eve, dan):
            eve.handlers[Claim] = both
        await check_from_peer(pair, module)
        assert is_banned(pair, pair.eve)
        assert not is_banned(pair, dan)
        requested_twice = [piece for piece in wrong.requested if piece in right.requested]
        assert 3 in requested_twice
        assert len(set(right.requested)) < PIECE_COUNT  # Eve's earlier pieces were kept.


def delay_dan(server: FakePieceServer, dan: Eve, eve: Eve) -> None:
    """Make Dan offer nothing until the bad piece has been requested from Eve."""
    follow = server.follow_handler(dan.key)

    get = eve.handlers[GetPieces]
    requested = trio.Event()

    async def note(call: PeerRequest) -> None:
        if call.message.first <= 3 < call.message.first + call.message.count:
            requested.set()
        await get(call)

    async def later(call: PeerRequest) -> None:
        await requested.wait()
        await follow(call)

    eve.handlers[GetPieces] = note
    dan.handlers[Follow] = later


def failing_follow_handlers(eve: Eve, server: FakePieceServer) -> dict[str, Handler]:
    """Return handlers, by name, that make a Follow fail immediately."""

    def news(*announcements: object, end: bool = True) -> Handler:
        async def handler(call: PeerRequest) -> None:
            await call.reply_stream(FollowAck())
            for item in announcements:
                await call.send(item if isinstance(item, bytes) else pack_announcement(item))
            if end:
                await call.end()
            else:
                await trio.sleep_forever()

        return handler

    part = PieceHashes(0, bytes(64), None, b"\2" * 32, b"\2" * 64)
    return {
        "refused": refusing(STOPPED),
        "another head": replying(Pieces()),
        "no news": news(),
        "an end in the middle": news(b"\0\x40abc"),
        "not a message": news(b"\0\3abc"),
        "another message": news(Pieces()),
        "a list that nobody signed": news(part),
        "a list with a gap": news(PieceHashes(5, bytes(64), None, bytes(32), bytes(64))),
        "more pieces than there can be": news(Have(b"\xff" * (MAX_PIECES // 8)), Have(b"\0" * 1000)),
        "records that are none": news(OtherFollowers((b"x",))),
    }


PROTOCOL_VIOLATIONS = {
    "another head",
    "not a message",
    "another message",
    "a list that nobody signed",
    "a list with a gap",
    "records that are none",
}


@SHORT_TIMEOUTS
@pytest.mark.parametrize("role", ["holder", "fetcher"])
@pytest.mark.parametrize("way", list(failing_follow_handlers(None, None)))  # type: ignore[arg-type]
async def test_upstream_is_used_when_following_the_provider_fails(pair: HostilePair, way: str, role: str) -> None:
    module = publish_large(pair)
    server = FakePieceServer(pair.world.zips[module])
    if role == "holder":
        make_eve_provider(pair, module)
    else:
        make_eve_fetcher(pair)
    pair.eve.handlers[Follow] = failing_follow_handlers(pair.eve, server)[way]
    await pair.check_served_from_upstream(module)
    assert pair.eve.count(Follow) >= 1
    if way in PROTOCOL_VIOLATIONS or role == "holder":  # A fetcher that sends nothing is abandoned for other reasons.
        assert is_banned(pair, pair.eve) == (way in PROTOCOL_VIOLATIONS)


def make_eve_fetcher(pair: HostilePair) -> None:
    """Make Eve claim to be the fetcher and to have received many bytes."""
    growing = ActiveDownload(pair.eve.node_id, TOKEN, 4 << 20)
    pair.eve.handlers[Claim] = replying(Wait(growing, limited=False, record=pair.eve.record))


async def drip(call: PeerRequest) -> None:
    await call.reply_stream(Pieces())
    while True:
        await call.send(b"P")
        await trio.sleep(0.05)


def failing_get_handlers() -> dict[str, Handler]:
    async def die(call: PeerRequest) -> None:
        await call.reply_stream(Pieces())
        await call.send(bytes(100))
        await call.refuse(STOPPED, "died")

    return {
        "too short": sending(Pieces(), b"x"),
        "too long": sending(Pieces(), bytes(17 * PIECE_SIZE)),
        "another head": replying(FollowAck()),
        "refused": refusing(STOPPED),
        "dead": die,
        "always busy": refusing(BUSY),
        "silent": never_responding,
        "a head and no more": sending(Pieces()),
        "drip": drip,
    }


@SHORT_TIMEOUTS
@pytest.mark.parametrize("way", list(failing_get_handlers()))
async def test_upstream_is_used_when_the_provider_withholds_pieces(pair: HostilePair, way: str) -> None:
    module = publish_large(pair)
    FakePieceServer(make_eve_provider(pair, module)).install(pair.eve)
    pair.eve.handlers[GetPieces] = failing_get_handlers()[way]
    await pair.check_served_from_upstream(module)
    assert pair.eve.count(GetPieces) >= 1


@SHORT_TIMEOUTS
async def test_stalled_fetcher_is_abandoned(pair: HostilePair) -> None:
    module = publish_large(pair)
    make_eve_provider(pair, module)

    async def nothing(call: PeerRequest) -> None:
        await call.reply_stream(FollowAck())
        await trio.sleep_forever()

    pair.eve.handlers[Follow] = nothing
    await pair.check_served_from_upstream(module)


async def test_fetchers_list_must_be_its_own(pair: HostilePair, tmp_path: Path) -> None:
    """Dan's list is correct, but he is not the fetcher."""
    module = publish_large(pair)
    make_eve_fetcher(pair)
    async with open_eve(tmp_path / "dan", pair.ann, 2) as dan:
        server = FakePieceServer(pair.world.zips[module])
        pair.eve.handlers[Follow], pair.eve.handlers[GetPieces] = server.follow_handler(dan.key), server.get
        await pair.check_served_from_upstream(module)
        assert server.requested == []


@SHORT_TIMEOUTS
async def test_list_of_another_object_is_rejected(pair: HostilePair) -> None:
    """Eve sends a valid zip of the module, but not the object that she advertised."""
    module = publish_large(pair)
    good = pair.world.zips[module]
    pair.eve.pretend_to_have(good, digest(b"another"))
    FakePieceServer(good).install(pair.eve)
    with trio.fail_after(15):
        response = await pair.ann.file(module, "zip")
    assert response.content == good


# Requests that an untrusted peer sends to Ann


async def read_until_whole(response: PeerResponse) -> list[object]:
    """Read the announcements of a Follow until the list is complete and all pieces are available."""
    reader, announcements = AnnouncementReader(), list[object]()
    have, count = 0, None
    while count is None or have != first_bits(count):
        for news in reader.feed(await anext(response)):
            announcements.append(news)
            if isinstance(news, Have):
                have |= unpack(news.pieces, MAX_PIECES)
            elif isinstance(news, PieceHashes) and news.length is not None:
                count = piece_count(news.length)
    return announcements


async def store_large_zip(pair: HostilePair) -> ZipName:
    """Put a large verified zip in Ann's store, and return its object name."""
    module = publish_large(pair)
    await pair.ann.file(module, "zip")
    await pair.ann.wait_proven()
    return ZipName(module.path, module.version, digest(pair.world.zips[module]), None)


async def test_only_followers_get_pieces(pair: HostilePair) -> None:
    name = await store_large_zip(pair)
    with pytest.raises(PeerRefused):
        await pair.eve.ask(pair.ann, GetPieces(name, 0, 1))
    response = await pair.eve.ask(pair.ann, Follow(name, 0, pair.eve.record))
    news = await read_until_whole(response)
    assert sum(isinstance(item, PieceHashes) and item.length is not None for item in news) == 1
    got = await pair.eve.ask(pair.ann, GetPieces(name, 0, 16))
    good = pair.world.zips[next(iter(pair.world.zips))]
    assert b"".join([data async for data in got]) == good[: 16 * PIECE_SIZE]
    for first, count in ((MAX_PIECES - 1, 1), (PIECE_COUNT, 16)):
        with pytest.raises(PeerRefused):
            await pair.eve.ask(pair.ann, GetPieces(name, first, count))
    await response.discard()
    with pytest.raises(PeerRefused):
        await ask_until_refused(pair, GetPieces(name, 0, 1))


async def ask_until_refused(pair: HostilePair, request: GetPieces) -> None:
    """Repeat the request until Ann notices that Eve has stopped following."""
    while True:
        await (await pair.eve.ask(pair.ann, request)).discard()


@contextmanager
def fetched_by_ann(pair: HostilePair) -> Iterator[tuple[ZipName, IncomingFile]]:
    """Simulate a zip that Ann has started to download but has no bytes of yet."""
    module = pair.versions()
    growing = IncomingFile(InMemory(), open_gate())
    with pair.mesh.incoming_files.share(FileKey(module, FileKind.ZIP), TOKEN, growing):
        yield ZipName(module.path, module.version, None, TOKEN), growing


@pytest.mark.parametrize("way", ["not a message", "another message"])
async def test_follower_that_sends_a_malformed_announcement_is_banned(pair: HostilePair, way: str) -> None:
    pair.eve.handlers[Follow] = failing_follow_handlers(pair.eve, FakePieceServer(b""))[way]
    with fetched_by_ann(pair) as (name, _), trio.fail_after(5):
        response = await pair.eve.ask(pair.ann, Follow(name, 0, pair.eve.record))
        await wait_until(lambda: is_banned(pair, pair.eve))
        await response.discard()


@pytest.mark.parametrize("way", ["refused", "no news", "an end in the middle", "more pieces than there can be"])
async def test_silent_follower_gets_all_pieces(pair: HostilePair, way: str) -> None:
    """The follower is offered more pieces each time it has downloaded the previous ones."""
    pair.eve.handlers[Follow] = failing_follow_handlers(pair.eve, FakePieceServer(b""))[way]
    with fetched_by_ann(pair) as (name, growing), trio.fail_after(10):
        response = await pair.eve.ask(pair.ann, Follow(name, 0, pair.eve.record))
        growing.write(bytes(3 * MAX_ASSIGNED * PIECE_SIZE))
        growing.finish()
        reader, have = AnnouncementReader(), 0
        while have != first_bits(3 * MAX_ASSIGNED):
            for news in reader.feed(await anext(response)):
                for piece in iter_pieces(unpack(news.pieces, MAX_PIECES)) if isinstance(news, Have) else ():
                    got = await pair.eve.ask(pair.ann, GetPieces(name, piece, 1))
                    assert b"".join([data async for data in got]) == bytes(PIECE_SIZE)
                    have |= 1 << piece
        await response.discard()


async def test_follower_is_offered_what_it_lacks(pair: HostilePair) -> None:
    """The follower is offered more pieces even though it requests none."""
    announced = trio.Event()

    async def announce(call: PeerRequest) -> None:
        await call.reply_stream(FollowAck())
        await call.send(pack_announcement(Have(pack(first_bits(MAX_ASSIGNED), MAX_ASSIGNED))))
        announced.set()
        await trio.sleep_forever()

    pair.eve.handlers[Follow] = announce
    with fetched_by_ann(pair) as (name, growing), trio.fail_after(10):
        response = await pair.eve.ask(pair.ann, Follow(name, 0, pair.eve.record))
        await announced.wait()
        growing.write(bytes(2 * MAX_ASSIGNED * PIECE_SIZE))
        growing.finish()
        await read_until_whole(response)
        await response.discard()


async def test_piece_offered_to_another_is_refused(pair: HostilePair, tmp_path: Path) -> None:
    """Each of two followers is offered one of two pieces, and gets only that one."""
    with fetched_by_ann(pair) as (name, growing), trio.fail_after(10):
        async with open_eve(tmp_path / "dan", pair.ann, 2) as dan:
            responses = [await eve.ask(pair.ann, Follow(name, 0, eve.record)) for eve in (pair.eve, dan)]
            growing.write(bytes(2 * PIECE_SIZE))
            offered = [await first_pieces(response) for response in responses]
            assert sorted(offered) == [0b01, 0b10]
            mine, others = (piece.bit_length() - 1 for piece in offered)
            with pytest.raises(PeerRefused):
                await pair.eve.ask(pair.ann, GetPieces(name, others, 1))
            got = await pair.eve.ask(pair.ann, GetPieces(name, mine, 1))
            assert b"".join([data async for data in got]) == bytes(PIECE_SIZE)
            for response in responses:
                await response.discard()


async def test_pieces_stop_when_the_link_proves_to_be_a_vpn(pair: HostilePair) -> None:
    """The tunnel and its link came up before this node had refreshed its addresses."""
    with fetched_by_ann(pair) as (name, growing), trio.fail_after(10):
        response = await pair.eve.ask(pair.ann, Follow(name, 0, pair.eve.record))
        growing.write(bytes(2 * PIECE_SIZE))
        await first_pieces(response)
        pair.mesh.policy.vpn_addresses = frozenset({"127.0.0.1"})
        with pytest.raises(PeerRefused) as caught:
            await pair.eve.ask(pair.ann, GetPieces(name, 0, 1))
        assert caught.value.code == NOT_HELD
        await response.discard()


async def first_pieces(response: PeerResponse) -> int:
    """Return the pieces in the first Have announcement."""
    reader = AnnouncementReader()
    while True:
        for news in reader.feed(await anext(response)):
            if isinstance(news, Have):
                return unpack(news.pieces, MAX_PIECES)


async def test_missing_object_cannot_be_followed(pair: HostilePair) -> None:
    name = await store_large_zip(pair)
    for other in (
        evolve(name, sha256=digest(b"other")),
        evolve(name, version="v9.9.9", sha256=None, token=TOKEN),
        evolve(name, path="../etc"),
    ):
        with pytest.raises(PeerRefused):
            await pair.eve.ask(pair.ann, Follow(other, 0, pair.eve.record))


async def test_follow_needs_the_followers_own_record(pair: HostilePair, tmp_path: Path) -> None:
    """With another node's record, a follower could direct peers to any node."""
    name = await store_large_zip(pair)
    async with open_eve(tmp_path / "dan", pair.ann, 2) as dan:
        for record in (dan.record, b"", b"x" * 100):
            with pytest.raises(PeerRefused):
                await pair.eve.ask(pair.ann, Follow(name, 0, record))


@pytest.mark.limits(mesh=MeshLimits(upload=UploadLimits(max_followers=1)))
async def test_extra_followers_only_learn_of_the_others(pair: HostilePair, tmp_path: Path) -> None:
    name = await store_large_zip(pair)
    async with open_eve(tmp_path / "dan", pair.ann, 2) as dan:
        first = await pair.eve.ask(pair.ann, Follow(name, 0, pair.eve.record))
        second = await dan.ask(pair.ann, Follow(name, 0, dan.record))
        reader = AnnouncementReader()
        announcements = [news async for data in second for news in reader.feed(data)]
        assert announcements == [OtherFollowers((pair.eve.record,))]
        with pytest.raises(PeerRefused):
            await dan.ask(pair.ann, GetPieces(name, 0, 1))
        await first.discard()


async def test_second_follow_is_refused_as_busy_until_the_first_ends(pair: HostilePair) -> None:
    """A busy refusal is retried, so a download can start right after another one was canceled."""
    wanted = Follow(await store_large_zip(pair), 0, pair.eve.record)
    first = await pair.eve.ask(pair.ann, wanted)
    with pytest.raises(PeerRefused) as refused:
        await pair.eve.ask(pair.ann, wanted)
    assert refused.value.code == BUSY
    await first.discard()
    second = await retry_while_busy(pair.ann.node_id, lambda: pair.eve.ask(pair.ann, wanted), DownloadLimits())
    assert any(isinstance(news, Have) for news in await read_until_whole(second))
