"""No message from a peer crashes a node, its link or its mesh, or causes it to log an internal error."""

from __future__ import annotations

import os
from contextlib import suppress
from random import Random
from typing import TYPE_CHECKING, Any, Final

import pytest
import trio

from p2pmods.base.errors import PeerError
from p2pmods.go.gomod.h1 import h1_digest
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.mesh.directory.keys import key_of_file
from p2pmods.protocol.identity.records import Endpoint
from p2pmods.protocol.transfer.messages import pack_announcement
from p2pmods.protocol.wire.codec import encode
from p2pmods.protocol.wire.datagram_encryption import MAX_PLAIN, seal
from tests.fuzz_messages import MESSAGES, MessageFuzzer
from tests.mesh.downloads import download
from tests.mesh.hostile_peer import TOKEN, digest, open_eve, versions_at
from tests.world import SWARM, WIDGET, open_cluster, wait_offered, wait_until_connected, zip_h1

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.mesh.links.incoming_request import Handler, PeerRequest
    from tests.mesh.hostile_peer import Eve
    from tests.world import Client, World

pytestmark = [pytest.mark.slow, pytest.mark.first_variant]

COUNT: Final = int(os.environ.get("ODD_MESSAGES", "900"))
SEED: Final = int(os.environ.get("ODD_SEED", "1"))
SENDERS: Final = 8
RESPONSE_TIMEOUT: Final = 0.3  # seconds; some requests are answered late by design

# The response types that a node expects for each request.
RESPONSE_TYPES: Final = {
    "Claim": ("Providers", "Wait", "Grant", "FetchYourself"),
    "Lookup": ("LookupReply",),
    "Advert": ("AdvertAck",),
    "GetFile": ("FileHead",),
    "GetMetadata": ("MetadataHead",),
    "Follow": ("FollowAck",),
    "GetPieces": ("Pieces",),
    "LegacyListDirectors": ("Directors",),
    "DialBack": ("DialBackReply",),
    "AskRecord": ("RecordBundle", "NotHeld"),
    "AskTile": ("TileBytes", "NotHeld"),
    "AskHead": ("HeadBundle", "NotHeld"),
}
ANNOUNCEMENT_TYPES: Final = ("PieceHashes", "Have", "OtherFollowers", "MetadataFiles")


def fuzzer(world: World, eve: Eve, *nodes: Client) -> MessageFuzzer:
    """Return a generator of fuzzed messages from Eve that refer to these nodes and their files."""
    endpoints = [Endpoint("127.0.0.1", int(node.peer.rpartition(":")[2])) for node in nodes]
    meshes = [node.node.mesh for node in nodes if node.node.mesh is not None]
    records = [eve.record, *(mesh.records.record.raw for mesh in meshes)]
    keys = [key_of_file(SWARM, FileKey(WIDGET, kind)) for kind in (FileKind.MOD, FileKind.ZIP)]
    data = world.zips[WIDGET]
    hashes = [digest(data), h1_digest(zip_h1(WIDGET, data)) or b""]
    return MessageFuzzer(
        SEED, [eve.node_id, *(node.node_id for node in nodes)], records, endpoints, [TOKEN, *keys, *hashes]
    )


async def send(eve: Eve, node: Client, source: MessageFuzzer, count: int) -> None:
    """Send `count` messages: half as requests, and the rest as notifications and datagrams."""
    mesh, random = node.node.mesh, Random(SEED)
    assert mesh is not None
    remaining = iter(range(count))
    handled = [name for name, kind in MESSAGES.items() if mesh.links.handler_for(kind) is not None]
    address = ("127.0.0.1", int(node.peer.rpartition(":")[2]))

    async def send_some(udp: trio.socket.SocketType) -> None:
        for number in remaining:
            message = source.next(random.choice(handled) if random.random() < 0.9 else None)
            with suppress(PeerError), trio.move_on_after(RESPONSE_TIMEOUT):
                if number % 2:
                    await (await eve.ask(node, message)).discard()
                elif number % 4:
                    await eve.tell(node, message)
                elif len(data := encode(message)) <= MAX_PLAIN:
                    await udp.sendto(seal(SWARM.datagram_key, data, random.randbytes(12)), address)

    with trio.socket.socket(trio.socket.AF_INET, trio.socket.SOCK_DGRAM) as udp:
        await udp.bind(("127.0.0.1", 0))
        async with trio.open_nursery() as nursery:
            for _ in range(SENDERS):
                nursery.start_soon(send_some, udp)


async def test_fuzzed_requests_do_not_crash_a_node(world: World, tmp_path: Path) -> None:
    world.publish()
    async with open_cluster(world) as room:
        ann = await room.start("ann", replicate="team")
        await download(ann)
        bob = await room.start("bob", ann, replicate="team")
        await wait_until_connected(ann, bob)
        async with open_eve(tmp_path / "eve", ann) as eve:
            source = fuzzer(world, eve, ann, bob)
            await send(eve, ann, source, COUNT)
            assert eve.links.statistics().dialed < COUNT / 20  # The links stay open.
        assert ann.node.mesh is not None
        await wait_until_connected(ann, bob)
        await wait_offered(bob)
        # In a slow run, Bob has already replicated the zip from Ann.
        assert (await download(bob))["zip"] in ("peer", "upstream", "store")


async def test_fuzzed_responses_do_not_crash_a_node(world: World, tmp_path: Path) -> None:
    world.publish()
    async with world.node("ann", **world.meshed()) as ann, open_eve(tmp_path / "eve", ann) as eve:
        source, random = fuzzer(world, eve, ann), Random(SEED)

        def answering(names: tuple[str, ...]) -> Handler:
            async def answer(call: PeerRequest) -> None:
                head = source.next(random.choice(names) if random.random() < 0.9 else None)
                if random.random() < 0.5:
                    await call.reply(head)
                    return
                await call.reply_stream(head, random.choice((None, None, 0, 500)))
                with suppress(ValueError):
                    for _ in range(random.randrange(4)):
                        news: Any = source.next(random.choice(ANNOUNCEMENT_TYPES))
                        await call.send(random.choice((pack_announcement(news), encode(news), random.randbytes(99))))
                    await call.end()  # Eve's links enforce the length that she announced.

            return answer

        eve.handlers = {MESSAGES[name]: answering(answers) for name, answers in RESPONSE_TYPES.items()}
        next_version = versions_at(eve.node_id, ann.node_id)
        modules = [world.publish(next_version()) for _ in range(min(COUNT // 60, 400))]
        for module in modules:
            with trio.fail_after(60):
                for kind in ("info", "mod", "zip"):
                    assert (await ann.file(module, kind)).status_code == 200
        assert len(eve.received) > len(modules)
