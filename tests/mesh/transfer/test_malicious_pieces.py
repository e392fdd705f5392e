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
from tests.mesh.hostile_setup import SHORT_TIMEOUTS
from tests.mesh.transfer.fake_piece_server import FakePieceServer
from tests.polling import wait_until
from tests.world import noise

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.mesh.links.incoming_request import Handler, PeerRequest
    from p2pmods.mesh.links.response import PeerResponse
    from tests.mesh.hostile_peer import Eve
    from tests.mesh.hostile_setup import Scene

PIECE_COUNT = 20  # approximate number of pieces in each zip


def publish_large(scene: Scene, module: ModuleVersion | None = None) -> ModuleVersion:
    return scene.world.publish(module or scene.versions(), text=noise(2 * PIECE_COUNT * PIECE_SIZE))


def is_banned(scene: Scene, eve: Eve) -> bool:
    return scene.mesh.bans.is_banned(eve.node_id)


async def check_from_peer(scene: Scene, module: ModuleVersion) -> None:
    with trio.fail_after(15):
        response = await scene.ann.file(module, "zip")
    assert response.status_code == 200, response.text
    assert response.headers["P2pmods-Source"] == "peer"
    assert response.content == scene.world.zips[module]
    await scene.ann.wait_proven()
    await scene.check_store()


def make_eve_provider(scene: Scene, module: ModuleVersion) -> bytes:
    """Make Eve a provider of the zip, and return its contents."""
    good = scene.world.zips[module]
    scene.eve.pretend_to_have(good, digest(good))
    return good


async def test_honest_provider_works(scene: Scene) -> None:
    module = publish_large(scene)
    server = FakePieceServer(make_eve_provider(scene, module))
    server.install(scene.eve)
    await check_from_peer(scene, module)
    assert sorted(server.requested) == list(range(len(server.data) // PIECE_SIZE + 1))
    assert scene.eve.count(GetFile) == 0


async def test_signer_of_a_wrong_piece_list_is_banned(scene: Scene) -> None:
    module = publish_large(scene)
    good = make_eve_provider(scene, module)
    FakePieceServer(good[:100] + b"!" + good[101:]).install(scene.eve)
    await scene.check_served_from_upstream(module)
    assert is_banned(scene, scene.eve)
    requested = scene.eve.count(Follow)
    other = publish_large(scene)
    make_eve_provider(scene, other)
    await scene.check_served_from_upstream(other)
    assert scene.eve.count(Follow) == requested


async def test_sender_of_a_list_with_an_unknown_signer_is_banned(scene: Scene) -> None:
    """Banning the signer would be useless, because Eve can make a new key for each list."""
    module = publish_large(scene)
    good = make_eve_provider(scene, module)
    server = FakePieceServer(good[:100] + b"!" + good[101:])
    scene.eve.handlers[Follow] = server.follow_handler(Ed25519PrivateKey.generate())
    scene.eve.handlers[GetPieces] = server.get
    await scene.check_served_from_upstream(module)
    assert is_banned(scene, scene.eve)


async def test_provider_whose_pieces_do_not_match_the_list_is_banned(scene: Scene) -> None:
    module = publish_large(scene)
    good = make_eve_provider(scene, module)
    FakePieceServer(bytes(len(good)), listed=good).install(scene.eve)
    await scene.check_served_from_upstream(module)
    assert is_banned(scene, scene.eve)


async def test_one_bad_piece_is_refetched_alone(scene: Scene, tmp_path: Path) -> None:
    """Eve and Dan are providers, and one of Eve's pieces is wrong. Her other pieces are kept."""
    async with open_eve(tmp_path / "dan", scene.ann, 2) as dan:
        module = publish_large(
            scene, versions_at(dan.node_id, scene.ann.node.node_id, iter(lambda: scene.versions().version, ""))()
        )
        good = scene.world.zips[module]
        wrong, right = FakePieceServer(good, bodies={3: bytes(PIECE_SIZE)}), FakePieceServer(good)
        wrong.install(scene.eve)
        right.install(dan)
        delay_dan(right, dan, scene.eve)
        holders = (scene.eve.holder(good, digest(good)), dan.holder(good, digest(good)))
        both = replying(Providers(holders, (scene.eve.record, dan.record)))
        for eve in (scene.eve, dan):
            eve.handlers[Claim] = both
        await check_from_peer(scene, module)
        assert is_banned(scene, scene.eve)
        assert not is_banned(scene, dan)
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
async def test_upstream_is_used_when_following_the_provider_fails(scene: Scene, way: str, role: str) -> None:
    module = publish_large(scene)
    server = FakePieceServer(scene.world.zips[module])
    if role == "holder":
        make_eve_provider(scene, module)
    else:
        make_eve_fetcher(scene)
    scene.eve.handlers[Follow] = failing_follow_handlers(scene.eve, server)[way]
    await scene.check_served_from_upstream(module)
    assert scene.eve.count(Follow) >= 1
    if way in PROTOCOL_VIOLATIONS or role == "holder":  # A fetcher that sends nothing is abandoned for other reasons.
        assert is_banned(scene, scene.eve) == (way in PROTOCOL_VIOLATIONS)


def make_eve_fetcher(scene: Scene) -> None:
    """Make Eve claim to be the fetcher and to have received many bytes."""
    growing = ActiveDownload(scene.eve.node_id, TOKEN, 4 << 20)
    scene.eve.handlers[Claim] = replying(Wait(growing, limited=False, record=scene.eve.record))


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
async def test_upstream_is_used_when_the_provider_withholds_pieces(scene: Scene, way: str) -> None:
    module = publish_large(scene)
    FakePieceServer(make_eve_provider(scene, module)).install(scene.eve)
    scene.eve.handlers[GetPieces] = failing_get_handlers()[way]
    await scene.check_served_from_upstream(module)
    assert scene.eve.count(GetPieces) >= 1


@SHORT_TIMEOUTS
async def test_stalled_fetcher_is_abandoned(scene: Scene) -> None:
    module = publish_large(scene)
    make_eve_provider(scene, module)

    async def nothing(call: PeerRequest) -> None:
        await call.reply_stream(FollowAck())
        await trio.sleep_forever()

    scene.eve.handlers[Follow] = nothing
    await scene.check_served_from_upstream(module)


async def test_fetchers_list_must_be_its_own(scene: Scene, tmp_path: Path) -> None:
    """Dan's list is correct, but he is not the fetcher."""
    module = publish_large(scene)
    make_eve_fetcher(scene)
    async with open_eve(tmp_path / "dan", scene.ann, 2) as dan:
        server = FakePieceServer(scene.world.zips[module])
        scene.eve.handlers[Follow], scene.eve.handlers[GetPieces] = server.follow_handler(dan.key), server.get
        await scene.check_served_from_upstream(module)
        assert server.requested == []


@SHORT_TIMEOUTS
async def test_list_of_another_object_is_rejected(scene: Scene) -> None:
    """Eve sends a valid zip of the module, but not the object that she advertised."""
    module = publish_large(scene)
    good = scene.world.zips[module]
    scene.eve.pretend_to_have(good, digest(b"another"))
    FakePieceServer(good).install(scene.eve)
    with trio.fail_after(15):
        response = await scene.ann.file(module, "zip")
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


async def store_large_zip(scene: Scene) -> ZipName:
    """Put a large verified zip in Ann's store, and return its object name."""
    module = publish_large(scene)
    await scene.ann.file(module, "zip")
    await scene.ann.wait_proven()
    return ZipName(module.path, module.version, digest(scene.world.zips[module]), None)


async def test_only_followers_get_pieces(scene: Scene) -> None:
    name = await store_large_zip(scene)
    with pytest.raises(PeerRefused):
        await scene.eve.ask(scene.ann, GetPieces(name, 0, 1))
    response = await scene.eve.ask(scene.ann, Follow(name, 0, scene.eve.record))
    news = await read_until_whole(response)
    assert sum(isinstance(item, PieceHashes) and item.length is not None for item in news) == 1
    got = await scene.eve.ask(scene.ann, GetPieces(name, 0, 16))
    good = scene.world.zips[next(iter(scene.world.zips))]
    assert b"".join([data async for data in got]) == good[: 16 * PIECE_SIZE]
    for first, count in ((MAX_PIECES - 1, 1), (PIECE_COUNT, 16)):
        with pytest.raises(PeerRefused):
            await scene.eve.ask(scene.ann, GetPieces(name, first, count))
    await response.discard()
    with pytest.raises(PeerRefused):
        await ask_until_refused(scene, GetPieces(name, 0, 1))


async def ask_until_refused(scene: Scene, request: GetPieces) -> None:
    """Repeat the request until Ann notices that Eve has stopped following."""
    while True:
        await (await scene.eve.ask(scene.ann, request)).discard()


@contextmanager
def fetched_by_ann(scene: Scene) -> Iterator[tuple[ZipName, IncomingFile]]:
    """Simulate a zip that Ann has started to download but has no bytes of yet."""
    module = scene.versions()
    growing = IncomingFile(InMemory(), open_gate())
    with scene.mesh.incoming_files.share(FileKey(module, FileKind.ZIP), TOKEN, growing):
        yield ZipName(module.path, module.version, None, TOKEN), growing


@pytest.mark.parametrize("way", ["not a message", "another message"])
async def test_follower_that_sends_a_malformed_announcement_is_banned(scene: Scene, way: str) -> None:
    scene.eve.handlers[Follow] = failing_follow_handlers(scene.eve, FakePieceServer(b""))[way]
    with fetched_by_ann(scene) as (name, _), trio.fail_after(5):
        response = await scene.eve.ask(scene.ann, Follow(name, 0, scene.eve.record))
        await wait_until(lambda: is_banned(scene, scene.eve))
        await response.discard()


@pytest.mark.parametrize("way", ["refused", "no news", "an end in the middle", "more pieces than there can be"])
async def test_silent_follower_gets_all_pieces(scene: Scene, way: str) -> None:
    """The follower is offered more pieces each time it has downloaded the previous ones."""
    scene.eve.handlers[Follow] = failing_follow_handlers(scene.eve, FakePieceServer(b""))[way]
    with fetched_by_ann(scene) as (name, growing), trio.fail_after(10):
        response = await scene.eve.ask(scene.ann, Follow(name, 0, scene.eve.record))
        growing.write(bytes(3 * MAX_ASSIGNED * PIECE_SIZE))
        growing.finish()
        reader, have = AnnouncementReader(), 0
        while have != first_bits(3 * MAX_ASSIGNED):
            for news in reader.feed(await anext(response)):
                for piece in iter_pieces(unpack(news.pieces, MAX_PIECES)) if isinstance(news, Have) else ():
                    got = await scene.eve.ask(scene.ann, GetPieces(name, piece, 1))
                    assert b"".join([data async for data in got]) == bytes(PIECE_SIZE)
                    have |= 1 << piece
        await response.discard()


async def test_follower_is_offered_what_it_lacks(scene: Scene) -> None:
    """The follower is offered more pieces even though it requests none."""
    announced = trio.Event()

    async def announce(call: PeerRequest) -> None:
        await call.reply_stream(FollowAck())
        await call.send(pack_announcement(Have(pack(first_bits(MAX_ASSIGNED), MAX_ASSIGNED))))
        announced.set()
        await trio.sleep_forever()

    scene.eve.handlers[Follow] = announce
    with fetched_by_ann(scene) as (name, growing), trio.fail_after(10):
        response = await scene.eve.ask(scene.ann, Follow(name, 0, scene.eve.record))
        await announced.wait()
        growing.write(bytes(2 * MAX_ASSIGNED * PIECE_SIZE))
        growing.finish()
        await read_until_whole(response)
        await response.discard()


async def test_piece_offered_to_another_is_refused(scene: Scene, tmp_path: Path) -> None:
    """Each of two followers is offered one of two pieces, and gets only that one."""
    with fetched_by_ann(scene) as (name, growing), trio.fail_after(10):
        async with open_eve(tmp_path / "dan", scene.ann, 2) as dan:
            responses = [await eve.ask(scene.ann, Follow(name, 0, eve.record)) for eve in (scene.eve, dan)]
            growing.write(bytes(2 * PIECE_SIZE))
            offered = [await first_pieces(response) for response in responses]
            assert sorted(offered) == [0b01, 0b10]
            mine, others = (piece.bit_length() - 1 for piece in offered)
            with pytest.raises(PeerRefused):
                await scene.eve.ask(scene.ann, GetPieces(name, others, 1))
            got = await scene.eve.ask(scene.ann, GetPieces(name, mine, 1))
            assert b"".join([data async for data in got]) == bytes(PIECE_SIZE)
            for response in responses:
                await response.discard()


async def test_pieces_stop_when_the_link_proves_to_be_a_vpn(scene: Scene) -> None:
    """The tunnel and its link came up before this node had refreshed its addresses."""
    with fetched_by_ann(scene) as (name, growing), trio.fail_after(10):
        response = await scene.eve.ask(scene.ann, Follow(name, 0, scene.eve.record))
        growing.write(bytes(2 * PIECE_SIZE))
        await first_pieces(response)
        scene.mesh.policy.vpn_addresses = frozenset({"127.0.0.1"})
        with pytest.raises(PeerRefused) as caught:
            await scene.eve.ask(scene.ann, GetPieces(name, 0, 1))
        assert caught.value.code == NOT_HELD
        await response.discard()


async def first_pieces(response: PeerResponse) -> int:
    """Return the pieces in the first Have announcement."""
    reader = AnnouncementReader()
    while True:
        for news in reader.feed(await anext(response)):
            if isinstance(news, Have):
                return unpack(news.pieces, MAX_PIECES)


async def test_missing_object_cannot_be_followed(scene: Scene) -> None:
    name = await store_large_zip(scene)
    for other in (
        evolve(name, sha256=digest(b"other")),
        evolve(name, version="v9.9.9", sha256=None, token=TOKEN),
        evolve(name, path="../etc"),
    ):
        with pytest.raises(PeerRefused):
            await scene.eve.ask(scene.ann, Follow(other, 0, scene.eve.record))


async def test_follow_needs_the_followers_own_record(scene: Scene, tmp_path: Path) -> None:
    """With another node's record, a follower could direct peers to any node."""
    name = await store_large_zip(scene)
    async with open_eve(tmp_path / "dan", scene.ann, 2) as dan:
        for record in (dan.record, b"", b"x" * 100):
            with pytest.raises(PeerRefused):
                await scene.eve.ask(scene.ann, Follow(name, 0, record))


@pytest.mark.limits(mesh=MeshLimits(upload=UploadLimits(max_followers=1)))
async def test_extra_followers_only_learn_of_the_others(scene: Scene, tmp_path: Path) -> None:
    name = await store_large_zip(scene)
    async with open_eve(tmp_path / "dan", scene.ann, 2) as dan:
        first = await scene.eve.ask(scene.ann, Follow(name, 0, scene.eve.record))
        second = await dan.ask(scene.ann, Follow(name, 0, dan.record))
        reader = AnnouncementReader()
        announcements = [news async for data in second for news in reader.feed(data)]
        assert announcements == [OtherFollowers((scene.eve.record,))]
        with pytest.raises(PeerRefused):
            await dan.ask(scene.ann, GetPieces(name, 0, 1))
        await first.discard()


async def test_second_follow_is_refused_as_busy_until_the_first_ends(scene: Scene) -> None:
    """A busy refusal is retried, so a download can start right after another one was canceled."""
    wanted = Follow(await store_large_zip(scene), 0, scene.eve.record)
    first = await scene.eve.ask(scene.ann, wanted)
    with pytest.raises(PeerRefused) as refused:
        await scene.eve.ask(scene.ann, wanted)
    assert refused.value.code == BUSY
    await first.discard()
    second = await retry_while_busy(scene.ann.node_id, lambda: scene.eve.ask(scene.ann, wanted), DownloadLimits())
    assert any(isinstance(news, Have) for news in await read_until_whole(second))
