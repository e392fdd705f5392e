"""Connection lifetimes: slow and disconnecting clients, connection limits, descriptor exhaustion and shutdown."""

from __future__ import annotations

import errno
import os
import socket
import struct
import sys
from functools import partial
from typing import TYPE_CHECKING

import pytest
import trio
import trio.testing
from structlog.testing import capture_logs

from p2pmods.base.httpd import server as server_module
from p2pmods.base.httpd.listening import CannotListen, listen, listener_url
from p2pmods.base.httpd.message import FileBody, Request, Response, prerender, text
from p2pmods.base.httpd.parser import ServerLimits
from p2pmods.base.httpd.server import Server
from tests.base.httpd.world import HOST, Client, hello, serving

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

SHORT = 0.05


async def test_trickled_headers_time_out() -> None:
    async with serving(hello, ServerLimits(head_timeout=SHORT)) as world, world.client() as client:
        answered = trio.Event()

        async def drip() -> None:
            await client.send(b"GET / HTTP/1.1\r\nX: ")
            while not answered.is_set():
                await client.send(b"x")
                await trio.sleep(SHORT / 10)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(drip)
            assert (await client.read_response()).status == 408
            answered.set()
            nursery.cancel_scope.cancel()


async def test_slow_client_can_read_the_408_before_the_connection_closes() -> None:
    async with serving(hello, ServerLimits(head_timeout=SHORT, linger_timeout=60)) as world, world.client() as client:
        await client.send(b"GET / HTTP/1.1\r\nX: ")
        await trio.lowlevel.wait_readable(client.stream.socket)
        await client.send(bytes(12_000_000))
        assert (await client.read_response()).status == 408


async def test_slow_body_times_out() -> None:
    limits = ServerLimits(body_timeout=SHORT)
    async with serving(hello, limits, body_limit=lambda _m, _p, _h: 10) as world, world.client() as client:
        await client.send(b"POST / HTTP/1.1\r\n" + HOST + b"Content-Length: 10\r\n\r\nabc")
        assert (await client.read_response()).status == 408
        assert await client.read_to_eof() == b""


async def test_client_timeouts_do_not_apply_to_the_handler() -> None:
    async def slow(request: Request) -> Response:
        await trio.sleep(5 * SHORT)
        return await hello(request)

    limits = ServerLimits(head_timeout=SHORT, idle_timeout=SHORT, body_timeout=SHORT, stall_timeout=SHORT)
    async with serving(slow, limits) as world, world.client() as client:
        assert (await client.get("/")).status == 200


async def test_idle_connection_is_closed_without_a_response() -> None:
    async with serving(hello, ServerLimits(idle_timeout=SHORT)) as world, world.client() as client:
        assert (await client.get("/")).status == 200
        assert await client.read_to_eof() == b""
        assert await world.is_alive()


@pytest.mark.parametrize("kind", ["bytes", "ready", "sendfile", "read", "stream"])
async def test_a_client_that_does_not_read_is_dropped(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A 12 MB body is larger than the socket buffers of both ends."""
    monkeypatch.setattr(
        "p2pmods.base.httpd.response_writer.CAN_SENDFILE", kind == "sendfile" and hasattr(os, "sendfile")
    )
    (tmp_path / "file").write_bytes(bytes(12_000_000))
    bodies: list[FileBody] = []

    async def large(request: Request) -> Response:
        if request.path == "/alive":
            return text(200, "alive")
        if kind == "stream":
            return Response(200, [], stream())
        if kind == "bytes":
            return Response(200, [], bytes(12_000_000))
        bodies.append(FileBody.open(tmp_path / "file"))
        return Response(200, [], bodies[0])

    async def stream() -> AsyncIterator[bytes]:
        for _ in range(12):
            yield bytes(1_000_000)

    def fast(*args: object) -> bytes | None:
        return prerender(Response(200, [], bytes(12_000_000))) if kind == "ready" and b"/" in args else None

    async with serving(large, ServerLimits(stall_timeout=SHORT, linger_timeout=SHORT), fast=fast) as world:
        async with world.client() as client:
            await client.send(b"GET / HTTP/1.1\r\n" + HOST + b"\r\n")
            await world.server.wait_no_connections()
        for body in bodies:
            with pytest.raises(ValueError, match="closed"):
                _ = body.fd
        assert await world.is_alive()
        assert world.errors == []


async def test_refused_client_is_disconnected_after_the_linger_timeout() -> None:
    async with serving(hello, ServerLimits(linger_timeout=SHORT)) as world, world.client() as client:
        await client.send(b"nonsense\r\n\r\n")
        assert (await client.read_response()).status == 400
        await world.server.wait_no_connections()


async def test_disconnect_does_not_cancel_a_short_handler(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(bytes(100_000))
    requested, gone, finished = trio.Event(), trio.Event(), trio.Event()
    body = FileBody.open(tmp_path / "file")

    async def slow(request: Request) -> Response:
        if request.path == "/alive":
            return text(200, "alive")
        requested.set()
        await gone.wait()
        finished.set()
        return Response(200, [], body)

    async with serving(slow) as world:
        async with world.client() as client:
            await client.send(b"GET / HTTP/1.1\r\n" + HOST + b"\r\n")
            await requested.wait()
            reset(client)
        gone.set()
        await finished.wait()
        await world.server.wait_no_connections()
        with pytest.raises(ValueError, match="closed"):
            _ = body.fd
        assert await world.is_alive()


def reset(client: Client) -> None:
    """Make the next close send a TCP reset, as when the process is killed."""
    client.stream.setsockopt(
        socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("hh" if sys.platform == "win32" else "ii", 1, 0)
    )


async def test_truncated_file_closes_only_its_connection(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(bytes(100_000))

    async def cut(request: Request) -> Response:
        if request.path == "/alive":
            return text(200, "alive")
        body = FileBody.open(tmp_path / "file")
        os.truncate(tmp_path / "file", 50_000)
        return Response(200, [], body)

    async with serving(cut) as world:
        async with world.client() as client:
            with pytest.raises(EOFError):
                await client.get("/")
        assert await world.is_alive()
        assert len(world.errors) == 1


async def test_failing_stream_closes_only_its_connection() -> None:
    async def broken() -> AsyncIterator[bytes]:
        yield b"first\n"
        raise ValueError("broken")

    async def handler(request: Request) -> Response:
        return text(200, "alive") if request.path == "/alive" else Response(200, [], broken())

    async with serving(handler) as world:
        async with world.client() as client:
            with pytest.raises(EOFError):
                await client.get("/")
        assert await world.is_alive()
        assert [str(error) for error in world.errors] == ["broken"]


async def test_full_server_evicts_the_longest_idle_connection() -> None:
    async with (
        serving(hello, ServerLimits(max_connections=2)) as world,
        world.client() as first,
        world.client() as second,
    ):
        for client in (first, second):
            assert (await client.get("/")).status == 200
        await trio.testing.wait_all_tasks_blocked()
        assert await world.is_alive()
        assert world.server.statistics().rejected == 0
        assert await first.read_to_eof() == b""
        assert (await second.get("/")).status == 200


async def test_server_full_of_busy_connections_rejects_new_ones() -> None:
    requested, release = trio.Event(), trio.Event()

    async def slow(request: Request) -> Response:
        requested.set()
        await release.wait()
        return await hello(request)

    async with serving(slow, ServerLimits(max_connections=1)) as world, world.client() as busy:
        await busy.send(b"GET / HTTP/1.1\r\n" + HOST + b"\r\n")
        await requested.wait()
        async with world.client() as client:
            assert (await client.read_response()).status == 503
        release.set()
        assert (await busy.read_response()).status == 200
        assert world.server.statistics().rejected == 1


async def test_one_address_cannot_take_all_connections() -> None:
    async with serving(hello, ServerLimits(max_connections_per_client=1)) as world, world.client() as first:
        assert (await first.get("/")).status == 200
        async with world.client() as second:
            assert (await second.read_response()).status == 503
        assert (await first.get("/")).status == 200


async def test_connection_with_an_unread_request_is_not_idle() -> None:
    async with serving(hello, ServerLimits(max_connections=1)) as world, world.client() as first:
        await trio.testing.wait_all_tasks_blocked()
        (connection,) = world.server._connections
        assert connection.is_idle
        # Send synchronously, so that no task runs before the next line.
        first.stream.socket._sock.send(b"GET / HTTP/1.1\r\n" + HOST + b"\r\n")
        assert not connection.is_idle
        assert (await first.read_response()).status == 200


async def test_connection_evicted_before_its_first_request_gets_503() -> None:
    async with serving(hello, ServerLimits(max_connections=1)) as world, world.client() as first:
        await trio.testing.wait_all_tasks_blocked()
        assert await world.is_alive()
        await first.send(b"GET / HTTP/1.1\r\n" + HOST + b"\r\n")
        assert (await first.read_response()).status == 503


async def test_every_client_in_a_burst_gets_a_response() -> None:
    statuses: list[int] = []
    async with serving(hello, ServerLimits(max_connections=4)) as world:

        async def request() -> None:
            async with world.client() as client:
                await client.send(b"GET / HTTP/1.1\r\n" + HOST + b"\r\n")
                statuses.append((await client.read_response()).status)

        async with trio.open_nursery() as nursery:
            for _ in range(100):
                nursery.start_soon(request)
        assert len(statuses) == 100
        assert set(statuses) <= {200, 503}
        assert 200 in statuses


class Exhausted(socket.socket):
    """A listener whose first few `accept` calls fail because the process is out of file descriptors."""

    failures = 3

    def accept(self) -> tuple[socket.socket, tuple[str, int]]:
        if self.failures:
            self.failures -= 1
            raise OSError(errno.EMFILE, "Too many open files")
        return super().accept()


async def test_accept_is_retried_after_running_out_of_descriptors() -> None:
    (plain,) = await listen("127.0.0.1", 0)
    listener = Exhausted(fileno=plain.detach())
    listener.setblocking(False)
    server = Server(hello, limits=ServerLimits(accept_retry_delay=0.001))
    with trio.fail_after(10), capture_logs() as events:
        async with trio.open_nursery() as nursery:
            await nursery.start(partial(server.run, [listener]))
            async with await trio.open_tcp_stream(*listener.getsockname()) as stream:
                assert (await Client(stream).get("/")).status == 200
            assert listener.failures == 0
            nursery.cancel_scope.cancel()
    assert [event["event"] for event in events] == ["failed to accept a connection; will retry"]


async def test_failure_to_set_up_a_connection_affects_only_that_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    def out_of_memory(*_: object, **__: object) -> None:
        raise MemoryError

    async with serving(hello) as world:
        with monkeypatch.context() as broken:
            broken.setattr(server_module, "Connection", out_of_memory)
            async with world.client() as client:
                assert await client.stream.receive_some() == b""
        assert [type(error) for error in world.errors] == [MemoryError]
        assert await world.is_alive()


async def test_shutdown_finishes_requests_in_progress_and_closes_idle_connections() -> None:
    requested, release = trio.Event(), trio.Event()

    async def slow(request: Request) -> Response:
        if request.path == "/slow":
            requested.set()
            await release.wait()
        return await hello(request)

    limits = ServerLimits(linger_timeout=SHORT)
    async with serving(slow, limits) as world, world.client() as busy, world.client() as idle:
        assert (await idle.get("/")).status == 200
        await busy.send(b"GET /slow HTTP/1.1\r\n" + HOST + b"\r\nGET /second HTTP/1.1\r\n" + HOST + b"\r\n")
        await requested.wait()
        world.stop()
        assert await idle.read_to_eof() == b""
        with pytest.raises(OSError, match="connect"):
            await trio.open_tcp_stream(*world.address)
        release.set()
        response = await busy.read_response()
        assert (response.status, response.headers["connection"]) == (200, "close")
        assert await busy.read_to_eof() == b""
        await world.stopped.wait()


async def test_shutdown_waits_no_longer_than_its_timeout() -> None:
    requested = trio.Event()

    async def endless(_request: Request) -> Response:
        requested.set()
        await trio.sleep_forever()
        raise AssertionError

    async with serving(endless, ServerLimits(shutdown_timeout=SHORT)) as world, world.client() as client:
        await client.send(b"GET / HTTP/1.1\r\n" + HOST + b"\r\n")
        await requested.wait()
        world.stop()
        await world.stopped.wait()
        assert await client.read_to_eof() == b""


async def test_error_during_shutdown_does_not_swallow_the_cancellation() -> None:
    requested = trio.Event()

    async def fails_when_cancelled() -> None:
        try:
            await trio.sleep_forever()
        finally:
            raise ValueError("on the way out")

    async def handler(_request: Request) -> Response:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fails_when_cancelled)
            nursery.start_soon(trio.sleep_forever)
            requested.set()
        raise AssertionError

    async with serving(handler, ServerLimits(shutdown_timeout=SHORT)) as world, world.client() as client:
        await client.send(b"GET / HTTP/1.1\r\n" + HOST + b"\r\n")
        await requested.wait()
        world.stop()
        await world.stopped.wait()
        assert world.errors != []


async def test_broken_listener_stops_the_server() -> None:
    (plain,) = await listen("127.0.0.1", 0)
    listener = BrokenListener(fileno=plain.detach())
    listener.setblocking(False)
    with pytest.RaisesGroup(OSError, flatten_subgroups=True), trio.fail_after(10):
        async with trio.open_nursery() as nursery:
            await nursery.start(partial(Server(hello, limits=ServerLimits()).run, [listener]))
            async with await trio.open_tcp_stream(*listener.getsockname()):
                await trio.sleep_forever()


class BrokenListener(socket.socket):
    """A listener whose network interface has disappeared."""

    def accept(self) -> tuple[socket.socket, tuple[str, int]]:
        raise OSError(errno.EBADF, "Bad file descriptor")


async def test_port_in_use_is_reported_with_its_address() -> None:
    (taken,) = await listen("127.0.0.1", 0)
    with taken:
        port = taken.getsockname()[1]
        with pytest.raises(CannotListen, match=f"127.0.0.1:{port}: address already in use") as caught:
            await listen("127.0.0.1", port)
        assert caught.value.errno == errno.EADDRINUSE


async def test_an_address_of_another_machine_and_an_unknown_name_are_refused() -> None:
    with pytest.raises(CannotListen, match="not available"):
        await listen("192.0.2.1", 0)
    with pytest.raises(CannotListen, match="unknown host"):
        await listen("name.invalid", 0)


async def test_localhost_listens_on_one_port_for_each_family() -> None:
    listeners = await listen("localhost", 0)
    assert len({listener.getsockname()[1] for listener in listeners}) == 1
    for listener in listeners:
        listener.close()


async def test_ipv6_loopback_serves() -> None:
    try:
        (listener,) = await listen("::1", 0)
    except CannotListen:
        pytest.skip("no IPv6 here")
    assert listener_url(listener) == f"http://[::1]:{listener.getsockname()[1]}"
    with trio.fail_after(10):
        async with trio.open_nursery() as nursery:
            await nursery.start(partial(Server(hello, limits=ServerLimits()).run, [listener]))
            async with await trio.open_tcp_stream("::1", listener.getsockname()[1]) as stream:
                assert (await Client(stream).get("/")).status == 200
            nursery.cancel_scope.cancel()


async def test_disconnect_cancels_a_long_running_handler() -> None:
    started, cancelled = trio.Event(), trio.Event()

    async def handler(request: Request) -> Response:
        if request.path == "/alive":
            return text(200, "alive")
        started.set()
        try:
            await trio.sleep_forever()
        finally:
            cancelled.set()

    async with serving(handler, ServerLimits(disconnect_check_delay=0.0, linger_timeout=0.04)) as world:
        async with world.client() as client:
            await client.stream.send_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
            await started.wait()
            assert await world.is_alive()
            assert not cancelled.is_set()
        await cancelled.wait()
        assert await world.is_alive()
        assert world.errors == []
