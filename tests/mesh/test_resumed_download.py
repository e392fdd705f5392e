"""A node that takes over a download requests only what it lacks, and gets the correct zip whatever it was sent."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.mesh.transfer.piece_buffer import PieceBuffer
from p2pmods.protocol.transfer.messages import PIECE_SIZE
from p2pmods.proxy.ingest.spool import Spool
from p2pmods.sources.upstream.limits import UpstreamLimits
from simulations import upstream_faults as faults
from simulations.fake_upstream import FIRST_BYTE
from tests.mesh.downloads import publish_large, received, request_until_stopped
from tests.mesh.linked_nodes import start_nodes
from tests.polling import wait_until
from tests.world import WIDGET

if TYPE_CHECKING:
    from simulations.upstream_exchange import UpstreamExchange
    from tests.world import Cluster, World

pytestmark = [pytest.mark.slow, pytest.mark.limits(upstream=UpstreamLimits(abandon_timeout=600))]
SENT = 3 << 20  # bytes that the first fetcher gets


async def take_over(
    world: World, cluster: Cluster, *, is_damaged: bool = False, has_ranges: bool = True
) -> list[str]:
    """Stop a fetcher halfway, check that its follower serves the zip, and return the follower's Range headers."""

    async def half(exchange: UpstreamExchange) -> None:
        body = bytearray(exchange.response.body)
        body[SENT // 4] ^= is_damaged
        await faults.stall(SENT)(replace(exchange, response=replace(exchange.response, body=bytes(body))))

    async def follow() -> None:
        assert (await bob.file(WIDGET, "zip")).content == world.zips[WIDGET]

    publish_large(world)
    mesh = world.limits.mesh
    world.limits = replace(world.limits, mesh=replace(mesh, swarms=replace(mesh.swarms, upload_drain_timeout=0)))
    ann, bob = await start_nodes(cluster, 2)
    world.upstream.fault("v1.0.0.zip", half, times=1)
    if not has_ranges:
        world.upstream.fault("v1.0.0.zip", faults.ignore_range())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(request_until_stopped, ann)
        await wait_until(lambda: world.request_count("v1.0.0.zip"))
        nursery.start_soon(follow)
        await wait_until(lambda: received(bob) >= SENT)
        await cluster.stop(ann)
    assert (await bob.status())["alarms"] == []
    ranges = [request.headers.get("range", "") for request in world.upstream.log if "v1.0.0.zip" in request.path]
    return [header for header in ranges if header != FIRST_BYTE][1:]


async def test_only_the_rest_is_downloaded(world: World, cluster: Cluster) -> None:
    tail, *rest = await take_over(world, cluster)
    bounds = [header.removeprefix("bytes=").split("-") for header in rest]
    assert tail == "bytes=-1"
    assert sum(int(last) - int(first) for first, last in bounds) < len(world.zips[WIDGET]) - SENT // 2


async def test_wrong_bytes_from_the_peer_cause_a_whole_download(world: World, cluster: Cluster) -> None:
    ranges = await take_over(world, cluster, is_damaged=True)
    assert (ranges[0], ranges[-1]) == ("bytes=-1", "")


async def test_an_upstream_without_ranges_gets_one_request(world: World, cluster: Cluster) -> None:
    assert await take_over(world, cluster, has_ranges=False) == ["bytes=-1"]


async def test_the_ranges_of_a_buffer(world: World) -> None:
    async with world.node() as node:
        buffer = PieceBuffer(Spool(node.node.store.temp), None)
        assert buffer.ranges() == []
        buffer.write(bytes(PIECE_SIZE + 5))
        for piece, size in ((6, 7), (1, PIECE_SIZE), (3, PIECE_SIZE)):
            buffer.write_piece(piece, bytes(size), b"")
        bounds = [(divmod(part.start, PIECE_SIZE), divmod(part.stop, PIECE_SIZE)) for part in buffer.ranges()]
        assert bounds == [((0, 0), (2, 0)), ((3, 0), (4, 0)), ((6, 0), (6, 7))]
        buffer.discard()
