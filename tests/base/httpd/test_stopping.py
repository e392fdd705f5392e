"""A stopping server waits for requests that make progress, and a full server can still be told to stop."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
import trio
from structlog.testing import capture_logs

from p2pmods.base.httpd.listening import listen
from p2pmods.base.httpd.message import Request, Response
from p2pmods.base.httpd.parser import ServerLimits
from p2pmods.base.httpd.server import Server
from tests.base.httpd.world import HOST, hello, serving

if TYPE_CHECKING:
    from trio.testing import MockClock

GET = b"GET /slow HTTP/1.1\r\n" + HOST + b"\r\n"
LIMITS = ServerLimits(shutdown_stall_timeout=3)


class Endless:
    """A handler that never responds to /slow."""

    def __init__(self) -> None:
        self.started = trio.Event()

    async def __call__(self, request: Request) -> Response:
        if request.path == "/slow":
            self.started.set()
            await trio.sleep_forever()
        return await hello(request)


@pytest.mark.slow
async def test_a_response_that_the_client_reads_slowly_is_finished(mock_clock: MockClock) -> None:
    async def large(_request: Request) -> Response:
        return Response(200, [], bytes(48 << 20) + b"end")

    async with serving(large, LIMITS) as world, world.client() as client:
        await client.send(GET)
        received = bytearray(await client.stream.receive_some())
        world.stop()
        mock_clock.autojump_threshold = 0.02
        while part := await client.stream.receive_some():
            if (len(received) + len(part)) >> 22 > len(received) >> 22:
                await trio.sleep(1)
            received += part
        assert received[-3:] == b"end"


async def test_a_request_whose_handler_keeps_downloading_is_finished(mock_clock: MockClock) -> None:
    started, downloaded = trio.Event(), 0

    async def slow(request: Request) -> Response:
        nonlocal downloaded
        started.set()
        for _ in range(10):
            await trio.sleep(1)
            downloaded += 1
        return await hello(request)

    async with serving(slow, LIMITS, downloaded=lambda: downloaded) as world, world.client() as client:
        await client.send(GET)
        await started.wait()
        world.stop()
        mock_clock.autojump_threshold = 0.02
        assert (await client.read_response()).status == 200


async def test_a_stalled_request_is_dropped_and_logged(mock_clock: MockClock) -> None:
    handler = Endless()
    async with serving(handler, LIMITS) as world, world.client() as client:
        await client.send(GET)
        await handler.started.wait()
        with capture_logs() as events:
            world.stop()
            mock_clock.autojump_threshold = 0.01
            await world.stopped.wait()
    assert (events[-1]["event"], events[-1]["requests"]) == ("shut down with requests still in progress", 1)


@pytest.mark.parametrize("cause", ["abort", "hang-up"])
async def test_abort_or_disconnect_ends_the_shutdown_wait(cause: str) -> None:
    handler = Endless()
    limits = ServerLimits(shutdown_stall_timeout=300, disconnect_check_delay=300, linger_timeout=0.1)
    async with serving(handler, limits) as world, world.client() as client:
        await client.send(GET)
        await handler.started.wait()
        world.stop()
        if cause == "abort":
            world.server.abort()
        else:
            await client.stream.aclose()
        await world.stopped.wait()
        assert world.server.statistics().open == 0


async def test_full_server_serves_only_urgent_requests() -> None:
    handler = Endless()
    limits = ServerLimits(max_connections=1, shutdown_timeout=0)
    async with serving(handler, limits, is_urgent=lambda head: b"/urgent" in head) as world, world.client() as busy:
        await busy.send(GET)
        await handler.started.wait()
        for path, status in (("/other", 503), ("/urgent", 200)):
            async with world.client() as client:
                response = await client.get(path)
                assert (response.status, response.headers["connection"]) == (status, "close")


@pytest.mark.parametrize("steps", range(4))
async def test_a_server_that_is_canceled_while_it_starts_closes_its_listener(steps: int) -> None:
    [listener] = await listen("127.0.0.1", 0)
    with listener:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Server(hello, limits=LIMITS).run, [listener])
            for _ in range(steps):
                await trio.lowlevel.checkpoint()
            nursery.cancel_scope.cancel()
        assert listener.fileno() == -1
