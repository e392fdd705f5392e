"""Tests with peers that violate the protocol: only their own request fails, and its resources are freed."""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.base.errors import PeerError
from p2pmods.mesh.links.tls_sockets import tls_contexts
from p2pmods.protocol.identity.key import node_id
from p2pmods.protocol.identity.records import Endpoint
from p2pmods.protocol.wire.codec import encode
from p2pmods.protocol.wire.frames import LENGTH, PREFACE, FrameDecoder, FrameKind, encode_frame, encode_header
from tests.mesh.link_pools import KEYS, SWARM, Echo, GetBytes, ask, open_link_pools, soon

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable
    from pathlib import Path

    from tests.mesh.link_pools import LinkPools

EVE = KEYS[7]
HEAD = encode(GetBytes(100))


class Wire:
    """Sends and receives individual frames on one connection."""

    def __init__(self, stream: trio.SSLStream[trio.SocketStream]) -> None:
        self.stream = stream
        self._decoder = FrameDecoder()

    async def receive(self, kind: FrameKind) -> int:
        """Wait for the next frame of this kind and return its ID. Ignore other frames."""
        while data := await self.stream.receive_some():
            for frame in self._decoder.receive(bytes(data)):
                if frame.kind is kind:
                    return frame.id
        raise AssertionError("the node hung up")

    async def send(self, *frames: bytes) -> None:
        await self.stream.send_all(b"".join(frames))


@asynccontextmanager
async def scripted_eve(pools: LinkPools, script: Callable[[Wire], Awaitable[None]]) -> AsyncIterator[str]:
    """Run Eve and yield her node ID. Each connection to her is passed to `script`, and closed when that returns."""
    context = tls_contexts(SWARM, EVE, pools.directory).server

    async def serve(stream: trio.SocketStream) -> None:
        secure = trio.SSLStream(stream, context, server_side=True, https_compatible=True)
        try:
            await secure.do_handshake()
            wire = Wire(secure)
            await wire.send(PREFACE)
            await script(wire)
        finally:
            await trio.aclose_forcefully(secure)

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    name = node_id(EVE)
    pools.endpoints[name] = [Endpoint("127.0.0.1", listener.socket.getsockname()[1])]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, serve, [listener])
        yield name
        nursery.cancel_scope.cancel()


async def test_peer_dies_at_99_percent_of_a_body(tmp_path: Path) -> None:
    async def die(wire: Wire) -> None:
        request = await wire.receive(FrameKind.REQUEST)
        await wire.send(
            encode_frame(FrameKind.STREAM, request, LENGTH.pack(100) + HEAD),
            encode_frame(FrameKind.DATA, request, bytes(99)),
        )

    async with open_link_pools(tmp_path) as pools, scripted_eve(pools, die) as eve:
        ann = await pools.start()
        response = await ann.request(eve, GetBytes(100), deadline=soon())
        assert await anext(response) == bytes(99)
        with pytest.raises(PeerError, match="connection closed"):
            await anext(response)
        assert ann.statistics().reserved_bytes == 0
        assert ann.linked() == frozenset()


@pytest.mark.parametrize(
    ("frames", "reason"),
    [
        (encode_header(FrameKind.DATA, 1, 1 << 20), "frame has 1048576 bytes"),
        (encode_frame(FrameKind.ANSWER, 5, b"x"), "not in progress"),
        (encode_header(99, 1, 4), "kind 99"),  # type: ignore[arg-type]
        (
            encode_frame(FrameKind.STREAM, 1, LENGTH.pack(9) + HEAD) + encode_frame(FrameKind.END, 1),
            "of the declared 9",
        ),
    ],
)
async def test_protocol_violation_closes_the_link_with_a_reason(tmp_path: Path, frames: bytes, reason: str) -> None:
    received = bytearray()
    done = trio.Event()

    async def violate_protocol(wire: Wire) -> None:
        await wire.receive(FrameKind.REQUEST)
        await wire.send(frames)
        try:
            while data := await wire.stream.receive_some():
                received.extend(data)
        except trio.BrokenResourceError:
            pass
        done.set()

    async with open_link_pools(tmp_path) as pools, scripted_eve(pools, violate_protocol) as eve:
        ann, bob = await pools.start(), await pools.start()
        with pytest.raises(PeerError, match=reason):
            async for _ in await ann.request(eve, GetBytes(100), deadline=soon()):
                pass
        await done.wait()
        assert reason.encode() in received
        assert ann.statistics().reserved_bytes == 0
        assert await ask(ann, bob) == Echo("hello")


@pytest.mark.parametrize("response", [b"\xc1", b"\x91\xcd\x03\xe7", bytes([0x91] * 1000), b"\xdd\xff\xff\xff\xff"])
async def test_malformed_response_fails_only_its_request(tmp_path: Path, response: bytes) -> None:
    async def send_garbage(wire: Wire) -> None:
        for _ in range(2):
            request = await wire.receive(FrameKind.REQUEST)
            await wire.send(encode_frame(FrameKind.ANSWER, request, response))

    async with open_link_pools(tmp_path) as pools, scripted_eve(pools, send_garbage) as eve:
        ann = await pools.start()
        for _ in range(2):
            with pytest.raises(PeerError, match="malformed message"):
                await ann.request(eve, GetBytes(100), deadline=soon())
        assert ann.statistics().dialed == 1


async def test_retries_on_closing_links_are_limited(tmp_path: Path) -> None:
    async def leave(wire: Wire) -> None:
        await wire.receive(FrameKind.REQUEST)
        await wire.send(encode_frame(FrameKind.GOAWAY, 0, bytes(4) + b"bye"))
        while await wire.stream.receive_some():
            pass

    async with open_link_pools(tmp_path) as pools, scripted_eve(pools, leave) as eve:
        ann = await pools.start()
        with pytest.raises(PeerError, match="connection keeps closing"):
            await ann.request(eve, GetBytes(100), deadline=soon())
        assert ann.statistics().reserved_bytes == 0


async def test_goaway_during_a_response_is_a_peer_error(tmp_path: Path) -> None:
    async def leave(wire: Wire) -> None:
        request = await wire.receive(FrameKind.REQUEST)
        await wire.send(
            encode_frame(FrameKind.STREAM, request, LENGTH.pack(100) + HEAD),
            encode_frame(FrameKind.GOAWAY, 0, bytes(4) + b"bye"),
        )
        while await wire.stream.receive_some():
            pass

    async with open_link_pools(tmp_path) as pools, scripted_eve(pools, leave) as eve:
        ann = await pools.start()
        response = await ann.request(eve, GetBytes(100), deadline=soon())
        with pytest.raises(PeerError, match="closed in the middle of the response"):
            await anext(response)


async def test_disconnect_before_the_response_is_a_peer_error(tmp_path: Path) -> None:
    async def die(wire: Wire) -> None:
        await wire.receive(FrameKind.REQUEST)

    async with open_link_pools(tmp_path) as pools, scripted_eve(pools, die) as eve:
        ann = await pools.start()
        with pytest.raises(PeerError, match="connection closed"):
            await ann.request(eve, GetBytes(100), deadline=soon())
