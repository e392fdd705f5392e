"""Tests that internal errors in handlers and links are contained, and that rarely reached limits hold."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from p2pmods.base.errors import PeerError, PeerRefused
from p2pmods.mesh.links.admission import address_block
from p2pmods.mesh.links.connection import Link
from p2pmods.mesh.links.limits import LinkLimits
from p2pmods.mesh.links.tls_sockets import keep_queue_short, tls_contexts
from p2pmods.protocol.wire.codec import encode
from p2pmods.protocol.wire.events import Code
from p2pmods.protocol.wire.frames import CREDIT, PREFACE, FrameKind, encode_frame
from tests.mesh.link_pools import KEYS, SWARM, Echo, GetBytes, Unhandled, ask, open_link_pools, soon

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.protocol.identity.records import Endpoint

pytestmark = pytest.mark.usefixtures("internal_errors")


@pytest.mark.parametrize(
    ("host", "block"),
    [
        ("192.0.2.7", "192.0.2.7"),
        ("::ffff:192.0.2.7", "192.0.2.7"),
        ("2001:db8:1:2:3:4:5:6", "2001:db8:1:2::/64"),
        ("fe80::1%eth0", "fe80::/64"),
    ],
)
def test_address_blocks(host: str, block: str) -> None:
    assert address_block(host) == block


@pytest.mark.posix("TCP_NOTSENT_LOWAT")
def test_without_notsent_lowat_the_send_buffer_is_small(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket() as sock:
        before = sock.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF)
        keep_queue_short(sock)
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) == before
        monkeypatch.setattr("p2pmods.mesh.links.tls_sockets._NOTSENT_LOWAT", None)
        keep_queue_short(sock)
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) <= 256 << 10


async def test_second_handler_for_a_message_is_an_error(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann = await pools.start()
        with pytest.raises(ValueError, match="Echo already has a handler"):
            ann.on(Echo, ann.handler_for(Echo))  # type: ignore[arg-type]


async def test_canceled_handler_with_failing_tasks_is_contained(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann, bob = await pools.start(), await pools.start()
        started, finished = trio.Event(), trio.Event()

        async def fail_on_cancel() -> None:
            try:
                await trio.sleep_forever()
            finally:
                raise RuntimeError("in the middle of it")

        async def handler(_: PeerRequest) -> None:
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(fail_on_cancel)
                    started.set()
                    await trio.sleep_forever()
            finally:
                finished.set()

        bob.on(Unhandled, handler)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: ann.request(bob.node_id, Unhandled(), deadline=soon()))
            await started.wait()
            nursery.cancel_scope.cancel()
        await finished.wait()
        assert await ask(ann, bob) == Echo("hello")
        assert ann.statistics().dialed == 1


async def test_request_is_refused_if_its_handler_does_not_respond(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann, bob = await pools.start(), await pools.start()

        async def never_respond(_: PeerRequest) -> None:
            await trio.lowlevel.checkpoint()

        bob.on(Unhandled, never_respond)
        with pytest.raises(PeerRefused, match="request failed") as caught:
            await ann.request(bob.node_id, Unhandled(), deadline=soon())
        assert caught.value.code == Code.FAILED


async def test_internal_error_in_one_link_ends_only_that_link(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann, bob, carl = [await pools.start() for _ in range(3)]
        await ask(ann, carl)
        original = Link._dispatch

        def fail(self: Link, events: list[object]) -> None:
            if self.peer == bob.node_id and events:
                raise RuntimeError("a bug")
            original(self, events)  # type: ignore[arg-type]

        monkeypatch.setattr(Link, "_dispatch", fail)
        with pytest.raises(PeerError):
            await ask(ann, bob)
        assert await ask(ann, carl) == Echo("hello")


async def test_internal_error_in_address_lookup_fails_only_the_dial(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann, bob = await pools.start(), await pools.start()
        known = ann.addresses

        def fail(_: str) -> list[Endpoint]:
            raise RuntimeError("a bug")

        ann.addresses = fail
        with pytest.raises(PeerError, match="connection timed out"):
            await ask(ann, bob)
        ann.addresses = known
        assert await ask(ann, bob) == Echo("hello")


async def test_peer_that_stops_reading_loses_the_link(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann = await pools.start(limits=LinkLimits(write_timeout=0.05))
        stream = await trio.open_tcp_stream("127.0.0.1", ann.port)
        stream.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        secure = trio.SSLStream(stream, tls_contexts(SWARM, KEYS[7], tmp_path).client, https_compatible=True)
        want = CREDIT.pack(16 << 20) + encode(GetBytes(16 << 20))
        await secure.send_all(PREFACE + encode_frame(FrameKind.REQUEST, 1, want))
        await wait_all_tasks_blocked()
        (link,) = ann.table
        await link.ended.wait()
        assert link.reason == "write timed out"
        assert ann.linked() == frozenset()
        await trio.aclose_forcefully(secure)


async def test_node_at_its_connection_limit_does_not_dial(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann, bob, carl = await pools.start(limits=LinkLimits(max_links=1)), await pools.start(), await pools.start()
        body = await ann.request(bob.node_id, GetBytes(10_000_000), deadline=soon())
        with pytest.raises(PeerError, match="connection limit"):
            await ask(ann, carl)
        await body.discard()


async def test_stopped_node_cannot_send_requests(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann, bob = await pools.start(), await pools.start()
        ann._nursery = None
        with pytest.raises(PeerError, match="not running"):
            await ask(ann, bob)


async def test_second_link_serves_when_the_first_closes(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann, bob = await pools.start(is_known=False), await pools.start()
        for _ in range(2):  # Bob briefly has both links: Ann dialed them, so she decides which one closes.
            await ann.dial(pools.endpoints[bob.node_id][0], deadline=soon())
        for number in range(20):
            assert await ask(bob, ann, str(number)) == Echo(str(number))
        assert bob.statistics().dialed == 0


@pytest.mark.parametrize("data", [b"\xc1", b"\x91\x01"])
async def test_malformed_notice_is_ignored(tmp_path: Path, data: bytes) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann, bob = await pools.start(), await pools.start()
        await ask(ann, bob)
        (link,) = ann.table
        link.mux.notify(data)
        assert await ask(ann, bob) == Echo("hello")
