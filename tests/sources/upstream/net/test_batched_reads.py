"""A large body is read in few, large chunks, and that never delays its end or hides a slow sender's bytes."""

from __future__ import annotations

import socket
import ssl
import sys
from typing import TYPE_CHECKING

import pytest
import trio
import trustme
from trio.testing import wait_all_tasks_blocked

from p2pmods.sources.upstream.net.streams import BATCH_TIMEOUT, ConnectionLost, TcpStream, TlsStream
from p2pmods.sources.upstream.proxy.http1 import UpstreamConnection

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from trio.testing import MockClock

HEAD = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n"


class Link:
    """A client's connection, and the server's end of it, over TLS."""

    def __init__(self, client: UpstreamConnection, server: trio.SSLStream[trio.SocketStream]) -> None:
        self.client, self.server = client, server
        self.chunks: list[bytes] = []

    async def start_response(self, length: int) -> None:
        await self.server.send_all(HEAD % length)
        await self.client.send_request(b"GET / HTTP/1.1\r\n\r\n")

    async def read_body(self) -> None:
        while chunk := await self.client.read():
            self.chunks.append(chunk)


@pytest.fixture
async def link(mock_clock: MockClock) -> AsyncIterator[Link]:
    """The clock stands still, so a read that needs BATCH_TIMEOUT hangs unless the test advances it."""
    authority = trustme.CA()
    serving, trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.issue_cert("localhost").configure_cert(serving)
    authority.configure_trust(trusting)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        stream = TlsStream(TcpStream(socket.create_connection(listener.getsockname())), trusting, "localhost")
        accepted = trio.socket.from_stdlib_socket(listener.accept()[0])
    with accepted:
        server = trio.SSLStream(trio.SocketStream(accepted), serving, server_side=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stream.handshake)
            nursery.start_soon(server.do_handshake)
        yield Link(UpstreamConnection(stream), server)
        stream.close()


@pytest.mark.parametrize("length", [1, 20_000, 40_000, 300_000, 3_000_001])
async def test_body_completes_without_waiting_for_a_timeout(link: Link, length: int) -> None:
    for _ in range(2):  # The connection is as good as new afterward.
        link.chunks.clear()
        await link.start_response(length)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(link.read_body)
            for at in range(0, length, 15_000):
                await link.server.send_all(bytes(min(15_000, length - at)))
        assert sum(map(len, link.chunks)) == length


@pytest.mark.skipif(sys.platform != "linux", reason="reads are batched only on Linux")
async def test_trickle_is_delivered_in_one_chunk_after_the_timeout(link: Link, mock_clock: MockClock) -> None:
    await link.start_response(1 << 20)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.read_body)
        for _ in range(5):
            await wait_all_tasks_blocked()
            await link.server.send_all(b"x")
        mock_clock.jump(BATCH_TIMEOUT)
        await wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert link.chunks == [b"xxxxx"]


async def test_cut_connection_is_noticed_at_once_and_keeps_what_arrived(link: Link) -> None:
    await link.start_response(1 << 20)
    await link.server.send_all(b"start")
    await link.server.transport_stream.send_eof()
    with pytest.raises(ConnectionLost):
        await link.read_body()
    assert link.chunks == [b"start"]
