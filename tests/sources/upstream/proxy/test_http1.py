"""The client parses a response as the `go` command does or reports an error. It never waits forever."""

from __future__ import annotations

import ssl
from functools import partial
from typing import TYPE_CHECKING

import pytest
import trio
import trustme

from p2pmods.base.errors import Unavailable
from p2pmods.sources.upstream.limits import ResourceKind
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.proxy.client import ProxyClient
from p2pmods.sources.upstream.proxy.http1 import MAX_HEAD_SIZE
from tests.privacy import allow_all
from tests.sources.upstream.raw_server import RawServer
from tests.sources.upstream.world import QUICK

if TYPE_CHECKING:
    from pathlib import Path

OK = b"HTTP/1.1 200 OK\r\n"
PLAIN = OK + b"Content-Length: 9\r\n\r\nmodule x\n"


async def fetch(server: RawServer, *, times: int = 1) -> tuple[list[bytes], ProxyClient]:
    client = ProxyClient(HostReachability(), clearance=allow_all, limits=QUICK, environ={}, netrc={})
    try:
        return [await client.get(server.url, "x/@v/v1.0.0.mod", ResourceKind.MOD) for _ in range(times)], client
    finally:
        client.close()


@pytest.mark.parametrize(
    ("answer", "end"),
    [
        (PLAIN, False),
        (OK + b"Transfer-Encoding: chunked\r\n\r\n4\r\nmodu\r\n5;ext=1\r\nle x\n\r\n0\r\nTrailer: 1\r\n\r\n", False),
        (OK + b"\r\nmodule x\n", True),
        (b"HTTP/1.0 200 OK\r\n\r\nmodule x\n", True),
        (b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: y\r\n\r\n" + PLAIN, False),
        (OK + b"Connection: close\r\nContent-Length: 9\r\n\r\nmodule x\n", True),
    ],
)
async def test_every_body_framing_is_supported(answer: bytes, end: bool) -> None:
    async with RawServer(answer, answer, close=end).running() as server:
        bodies, client = await fetch(server, times=2)
    assert bodies == [b"module x\n"] * 2
    assert server.connections == (2 if end else 1)
    assert client.statistics()[0].retries == 0


CHUNK = b"9\r\nmodule x\n\r\n0\r\n\r\n"


@pytest.mark.parametrize(
    "answer",
    [
        OK + b"Content-Length: 9\r\nContent-Length: 9\r\n\r\nmodule x\n",
        OK + b"Content-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n" + CHUNK,
        OK + b"Transfer-Encoding: chunked\r\n\r\n" + CHUNK.replace(b"9", b"9  "),
        PLAIN.replace(b"\r", b""),
        PLAIN.replace(b"OK\r\n", b"OK\r\nX-A : a\r\n"),
        PLAIN.replace(b"OK\r\n", b"OK\r\nX-A: a\r\n b\r\n"),
        PLAIN.replace(b"OK\r\n", b"OK\r\nContent-Security-Policy: %b\r\n" % (b"x" * 100_000)),
        PLAIN.replace(b"OK\r\n", b"OK\r\nContent-Encoding: aws-chunked\r\n"),
    ],
    ids=[
        "duplicate length",
        "length and chunked",
        "space after chunk size",
        "bare LF",
        "space before colon",
        "folded header",
        "long header",
        "aws-chunked",
    ],
)
async def test_malformed_responses_that_net_http_accepts_are_accepted(answer: bytes) -> None:
    async with RawServer(answer, close=True).running() as server:
        assert (await fetch(server))[0] == [b"module x\n"]


async def test_connection_is_not_reused_after_content_length_with_chunked() -> None:
    answer = OK + b"Content-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n" + CHUNK
    async with RawServer(answer, answer).running() as server:
        assert (await fetch(server, times=2))[0] == [b"module x\n"] * 2
    assert server.connections == 2


@pytest.mark.parametrize(
    "answer",
    [
        pytest.param(b"", id="nothing"),
        pytest.param(b"HTTP/1.1 200 OK\r\nContent-Le", id="truncated header"),
        pytest.param(OK + b"Content-Length: 10\r\n\r\nmodule x\n", id="truncated body"),
        pytest.param(OK + b"Transfer-Encoding: chunked\r\n\r\n9\r\nmodule x\n\r\n", id="no last chunk"),
        pytest.param(OK + b"Content-Length: 9\r\nContent-Length: 8\r\n\r\nmodule x\n", id="conflicting lengths"),
        pytest.param(OK + b"Content-Length: -9\r\n\r\nmodule x\n", id="negative length"),
        pytest.param(OK + b"Transfer-Encoding: chunked\r\n\r\nx\r\nmodule x\n\r\n0\r\n\r\n", id="invalid chunk size"),
        pytest.param(b"SSH-2.0-OpenSSH_9.2\r\n", id="another protocol"),
        pytest.param(
            b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: h2c\r\nConnection: Upgrade\r\n\r\n", id="upgrade"
        ),
        pytest.param(OK + b"X: " + b"x" * MAX_HEAD_SIZE + b"\r\n\r\n", id="huge header"),
        pytest.param(b"HTTP/1.1 100 Continue\r\n\r\n" * (MAX_HEAD_SIZE // 20), id="endless interim responses"),
    ],
)
async def test_truncated_or_invalid_response_fails_on_every_attempt(answer: bytes) -> None:
    server = RawServer(*[answer] * QUICK.max_attempts, close=True)
    async with server.running():
        with pytest.raises(Unavailable, match="connection lost"):
            await fetch(server)
    assert server.connections == QUICK.max_attempts


async def test_connection_with_extra_bytes_is_not_reused() -> None:
    async with RawServer(PLAIN + PLAIN, PLAIN).running() as server:
        assert (await fetch(server, times=2))[0] == [b"module x\n"] * 2
    assert server.connections == 2


async def test_connection_is_not_reused_after_connection_close() -> None:
    answer = PLAIN.replace(b"OK\r\n", b"OK\r\nConnection: close\r\n")
    async with RawServer(answer, answer).running() as server:  # the server leaves it to the client to close
        assert (await fetch(server, times=2))[0] == [b"module x\n"] * 2
    assert server.connections == 2


CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n9\r\nmodule x\n\r\n"


@pytest.mark.parametrize(
    "answer",
    [
        OK + b"X: x\r\n" * MAX_HEAD_SIZE,
        CHUNKED + b"0\r\n" + b"X: x\r\n" * MAX_HEAD_SIZE,
        CHUNKED + b"0\r\nX: " + b"x" * (MAX_HEAD_SIZE * 8),
        CHUNKED + b"1;x=" + b"x" * (MAX_HEAD_SIZE * 8),
    ],
    ids=["headers", "trailers", "one trailer", "a chunk's extension"],
)
async def test_endless_headers_are_rejected(answer: bytes) -> None:
    server = RawServer(*[answer] * QUICK.max_attempts)  # the connection stays open
    async with server.running():
        with pytest.raises(Unavailable, match="headers exceed"):
            await fetch(server)


@pytest.mark.parametrize("sends_close_notify", [False, True])
async def test_tls_body_without_a_length_requires_close_notify(tmp_path: Path, *, sends_close_notify: bool) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(str(tmp_path / "ca.pem"))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)

    async def serve(tcp: trio.SocketStream) -> None:
        stream = trio.SSLStream(tcp, context, server_side=True)
        await stream.receive_some()
        await stream.send_all(OK + b"\r\nmodule x\n")
        await (stream.unwrap() if sends_close_notify else tcp.aclose())

    async with trio.open_nursery() as nursery:
        listeners = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
        url = f"https://127.0.0.1:{listeners[0].socket.getsockname()[1]}"
        environ = {"SSL_CERT_FILE": str(tmp_path / "ca.pem")}
        client = ProxyClient(HostReachability(), clearance=allow_all, limits=QUICK, environ=environ, netrc={})
        if sends_close_notify:
            assert await client.get(url, "x/@v/v1.0.0.mod", ResourceKind.MOD) == b"module x\n"
        else:
            with pytest.raises(Unavailable, match="connection lost"):
                await client.get(url, "x/@v/v1.0.0.mod", ResourceKind.MOD)
        client.close()
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("headers", "error"),
    [
        (b"Date: Tue, 01 Dec 2026 10:00:00 GMT\r\n", 3600.0),
        (b"Date: Tue, 01 Dec 2026 09:00:00 GMT\r\nAge: 7200\r\n", 0.0),
        (b"Date: yesterday\r\n", None),
        (b"", None),
    ],
)
async def test_date_header_reveals_clock_error(headers: bytes, error: float | None) -> None:
    now = 1_796_122_800.0  # 11:00 UTC on the same day
    async with RawServer(OK + headers + b"Content-Length: 9\r\n\r\nmodule x\n").running() as server:
        client = ProxyClient(
            HostReachability(), clearance=allow_all, limits=QUICK, environ={}, netrc={}, clock=lambda: now
        )
        await client.get(server.url, "x/@v/v1.0.0.mod", ResourceKind.MOD)
        client.close()
    assert [host.clock_error for host in client.statistics()] == [error]
