"""Tests that connections from outside the swarm are refused and do not disturb its members."""

from __future__ import annotations

import contextlib
import os
import socket
import ssl
import sys
from collections import deque
from typing import TYPE_CHECKING

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from p2pmods.base.errors import PeerError
from p2pmods.mesh.links.limits import LinkLimits
from p2pmods.mesh.links.tls_sockets import ALPN, describe_connection_error, tls_contexts
from p2pmods.protocol.identity.certificate import issue_certificate
from p2pmods.protocol.identity.records import Endpoint
from p2pmods.protocol.wire.frames import PREFACE
from tests.mesh.link_pools import (
    KEYS,
    OTHER_SWARM,
    SWARM,
    Echo,
    GetBytes,
    ask,
    endpoint_of,
    listening,
    open_link_pools,
    read_all,
    soon,
)

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.mesh.links.pool import Links

needs_loopback_subnet = pytest.mark.skipif(sys.platform == "darwin", reason="uses a second loopback address")


def client_context(directory: Path, *, alpn: str = ALPN) -> ssl.SSLContext:
    context = tls_contexts(SWARM, KEYS[7], directory).client
    context.set_alpn_protocols([alpn])
    return context


async def tls_to(links: Links, context: ssl.SSLContext) -> trio.SSLStream[trio.SocketStream]:
    stream = await trio.open_tcp_stream("127.0.0.1", links.port)
    return trio.SSLStream(stream, context, https_compatible=True)


async def is_closed_by_peer(stream: trio.abc.Stream) -> bool:
    """Wait until the other side closes the connection, discarding anything that it sends first."""
    try:
        while await stream.receive_some():
            pass
    except trio.BrokenResourceError:
        pass
    await trio.aclose_forcefully(stream)
    return True


async def test_other_swarm_is_refused_on_both_sides(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann, eve = await pools.start(), await pools.start(swarm=OTHER_SWARM)
        for dialer, other in ((ann, eve), (eve, ann)):
            with pytest.raises(PeerError, match="not in this swarm"):
                await dialer.dial(endpoint_of(other), deadline=soon())
        assert ann.linked() == eve.linked() == frozenset()


async def test_refusal_shows_at_the_first_read(tmp_path: Path) -> None:
    """In TLS 1.3 the client's handshake ends before the server has checked its certificate."""
    async with open_link_pools(tmp_path) as pools:
        ann = await pools.start()
        outsider = tls_contexts(OTHER_SWARM, KEYS[7], tmp_path).client
        outsider.check_hostname = False
        outsider.verify_mode = ssl.CERT_NONE
        stream = await tls_to(ann, outsider)
        await stream.do_handshake()
        assert await is_closed_by_peer(stream)
        assert ann.statistics().failed == 1


async def test_without_a_certificate_there_is_no_link(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann = await pools.start()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        context.set_alpn_protocols([ALPN])
        stream = await tls_to(ann, context)
        await stream.do_handshake()
        assert await is_closed_by_peer(stream)
        assert ann.linked() == frozenset()


async def test_tls_1_2_is_refused(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann = await pools.start()
        context = client_context(tmp_path)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        stream = await tls_to(ann, context)
        with pytest.raises(trio.BrokenResourceError):
            await stream.do_handshake()
        await trio.aclose_forcefully(stream)


@pytest.mark.parametrize("alpn", ["h2", "p2pmods/2"])
async def test_member_with_another_protocol_is_refused(tmp_path: Path, alpn: str) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann = await pools.start()
        stream = await tls_to(ann, client_context(tmp_path, alpn=alpn))
        with contextlib.suppress(trio.BrokenResourceError):
            await stream.send_all(PREFACE)
        assert await is_closed_by_peer(stream)
        assert ann.statistics().failed == 1
        assert ann.linked() == frozenset()


@pytest.mark.parametrize(
    "data", [b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", os.urandom(500), b""], ids=["HTTP", "noise", "end"]
)
async def test_non_tls_connection_is_closed(tmp_path: Path, data: bytes) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann, bob = await pools.start(), await pools.start()
        stream = await trio.open_tcp_stream("127.0.0.1", ann.port)
        await stream.send_all(data)
        if not data:
            await stream.send_eof()
        assert await is_closed_by_peer(stream)
        assert await ask(bob, ann) == Echo("hello")


async def test_http_inside_tls_is_refused_with_a_reason(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann = await pools.start()
        stream = await tls_to(ann, client_context(tmp_path))
        await stream.send_all(b"GET / HTTP/1.1\r\n\r\n")
        received = b""
        while data := await stream.receive_some():
            received += data
        await trio.aclose_forcefully(stream)
        assert b"not the p2pmods protocol" in received


@pytest.mark.parametrize("stage", ["tcp", "tls"])
async def test_idle_connection_times_out_during_the_handshake(tmp_path: Path, stage: str) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann = await pools.start(limits=LinkLimits(handshake_timeout=0.05))
        if stage == "tcp":
            assert await is_closed_by_peer(await trio.open_tcp_stream("127.0.0.1", ann.port))
        else:
            stream = await tls_to(ann, client_context(tmp_path))
            with contextlib.suppress(trio.BrokenResourceError):  # A slow machine may time out during the handshake.
                await stream.do_handshake()
            assert await is_closed_by_peer(stream)
        assert ann.linked() == frozenset()


async def test_dial_to_an_unresponsive_host_times_out(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann = await pools.start(limits=LinkLimits(handshake_timeout=0.05))
        with listening() as unresponsive:
            endpoint = Endpoint("127.0.0.1", unresponsive.getsockname()[1])
            with pytest.raises(PeerError, match="timed out"):
                await ann.dial(endpoint, deadline=soon())
            with pytest.raises(PeerError, match="connection timed out"):
                await ann.dial(endpoint, deadline=trio.current_time() + 0.01)


@needs_loopback_subnet
async def test_flood_from_one_address_does_not_lock_out_members(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann, bob = (
            await pools.start(limits=LinkLimits(max_half_open=20, max_half_open_per_address=16)),
            await pools.start(),
        )
        flood = [socket.socket() for _ in range(1200)]
        try:
            for sock in flood:
                sock.bind(("127.0.0.66", 0))
                sock.setblocking(False)
                sock.connect_ex(("127.0.0.1", ann.port))
            await ask(bob, ann)
            assert ann.statistics().half_open <= 16
            assert ann.linked() == {bob.node_id}
        finally:
            for sock in flood:
                sock.close()


@needs_loopback_subnet
async def test_idle_half_open_connections_are_evicted_for_new_ones(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann, bob = await pools.start(limits=LinkLimits(max_half_open=20)), await pools.start()
        flood = [socket.socket() for _ in range(200)]
        try:
            for number, sock in enumerate(flood):
                sock.bind((f"127.0.1.{number + 1}", 0))
                sock.setblocking(False)
                sock.connect_ex(("127.0.0.1", ann.port))
            await wait_all_tasks_blocked()
            await ask(bob, ann)
            assert ann.statistics().half_open <= 20
        finally:
            for sock in flood:
                sock.close()


@pytest.mark.slow
async def test_existing_link_survives_ten_thousand_connections(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann, bob = await pools.start(), await pools.start()
        await ask(bob, ann)
        body = await bob.request(ann.node_id, GetBytes(20_000_000), deadline=soon())
        async with trio.open_nursery() as nursery:
            nursery.start_soon(flood_with, 10_000, ann)
            assert await read_all(body) == 20_000_000
            for _ in range(100):
                assert await ask(bob, ann) == Echo("hello")
        assert ann.statistics().accepted >= 10_000
        assert ann.statistics().rejected > 9_000
        assert await ask(bob, ann) == Echo("hello")


async def flood_with(count: int, links: Links) -> None:
    """Open `count` connections that send nothing, keeping a few hundred open at a time."""
    connections: deque[socket.socket] = deque()
    for number in range(count):
        sock = socket.socket()
        sock.setblocking(False)
        sock.connect_ex(("127.0.0.1", links.port))
        connections.append(sock)
        if len(connections) > 300:
            connections.popleft().close()
        if number % 20 == 0:
            await trio.lowlevel.checkpoint()
    for sock in connections:
        sock.close()


async def test_links_per_address_are_limited(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann = await pools.start(limits=LinkLimits(max_links_per_address=2))
        bob, carl, dora = [await pools.start() for _ in range(3)]
        await ask(bob, ann)
        await ask(carl, ann)
        with pytest.raises(PeerError, match="connection closed"):
            await ask(dora, ann)
        assert ann.statistics().rejected == 1


async def test_full_node_replaces_its_idlest_link(tmp_path: Path) -> None:
    async with open_link_pools(tmp_path) as pools:
        ann = await pools.start(limits=LinkLimits(max_links=2))
        bob, carl, dora = [await pools.start() for _ in range(3)]
        await ask(bob, ann)
        await ask(carl, ann)
        await ask(bob, ann)
        await ask(dora, ann)
        assert ann.linked() == {bob.node_id, dora.node_id}


async def test_accepting_resumes_when_descriptors_are_free(tmp_path: Path) -> None:
    resource = pytest.importorskip("resource")
    async with open_link_pools(tmp_path) as pools:
        ann, bob = await pools.start(limits=LinkLimits(accept_retry_delay=0.001)), await pools.start()
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        client = socket.socket()
        used = [os.dup(0) for _ in range(20)]
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (max(used) + 1, hard))
            client.setblocking(False)
            client.connect_ex(("127.0.0.1", ann.port))
            await wait_all_tasks_blocked()
            assert ann.statistics().accepted == 0
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
            for descriptor in used:
                os.close(descriptor)
            client.close()
        assert await ask(bob, ann) == Echo("hello")


@pytest.mark.posix("permissions")
def test_key_file_is_temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    seen: list[tuple[int, bool]] = []
    load = ssl.SSLContext.load_cert_chain

    def watch(self: ssl.SSLContext, certfile: str) -> None:
        (path,) = tmp_path.iterdir()
        seen.append((path.stat().st_mode & 0o777, b"PRIVATE KEY" in path.read_bytes()))
        load(self, certfile)

    monkeypatch.setattr(ssl.SSLContext, "load_cert_chain", watch)
    left_over = tmp_path / ".link-abc.pem"
    left_over.write_bytes(issue_certificate(SWARM, KEYS[0]).key_pem)
    tls_contexts(SWARM, KEYS[0], tmp_path)
    assert seen == [(0o600, True)] * 2
    assert list(tmp_path.iterdir()) == []


def test_only_the_swarms_ca_is_trusted(tmp_path: Path) -> None:
    both = tls_contexts(SWARM, KEYS[0], tmp_path)
    for context in (both.server, both.client):
        assert len(context.get_ca_certs()) == 1
        assert context.verify_mode is ssl.CERT_REQUIRED
        assert context.minimum_version is ssl.TLSVersion.TLSv1_3
    assert both.server.num_tickets == 0


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (ConnectionResetError(104, "reset"), "connection closed by peer"),
        (ssl.SSLEOFError(8, "eof"), "connection closed by peer"),
        (OSError(113, "No route to host"), "No route to host"),
    ],
)
def test_connection_errors_are_readable(error: OSError, reason: str) -> None:
    assert describe_connection_error(error) == reason
