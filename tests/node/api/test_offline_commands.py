"""An offline command causes no upstream requests, even on a node that is online for other commands."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from p2pmods.base.concurrency.request_context import is_command_offline, offline_command
from p2pmods.base.concurrency.singleflight import Singleflight
from p2pmods.go.gomod.module import FileKey, FileKind
from tests.world import WIDGET, wait_offered, wait_until_connected

if TYPE_CHECKING:
    import trio

    from tests.world import Client, World

FILES = [FileKey(WIDGET, kind).url_path for kind in FileKind]


async def statuses(node: Client, *, offline: bool) -> list[int]:
    """Request WIDGET's files, version list, latest version and record in a new session. Return the statuses."""
    session = await node.control("POST", "sessions", {"offline": offline})
    paths = [*FILES, f"{WIDGET.path}/@v/list", f"{WIDGET.path}/@latest", f"sumdb/sum.example.org/lookup/{WIDGET}"]
    results = [(await node.get(f"/{session['token']}/{path}")).status_code for path in paths]
    await node.control("DELETE", f"sessions/{session['token']}")
    return results


async def test_offline_command_causes_no_upstream_requests(world: World) -> None:
    world.publish()
    async with world.node() as node:
        assert await statuses(node, offline=True) == [503] * 6
        assert world.upstream.requests == []
        assert await statuses(node, offline=False) == [200] * 6
        request_count = len(world.upstream.requests)
        assert await statuses(node, offline=True) == [200] * 6
        assert len(world.upstream.requests) == request_count


async def test_offline_command_is_not_sent_to_another_database(world: World) -> None:
    async with world.node() as node:
        for offline, status in ((False, 404), (True, 503)):
            session = await node.control("POST", "sessions", {"offline": offline})
            response = await node.get(f"/{session['token']}/sumdb/sum.another.example/supported")
            assert response.status_code == status


@pytest.mark.slow
async def test_offline_command_gets_files_from_peers(world: World) -> None:
    world.publish()
    async with world.node("ann", **world.meshed()) as ann, world.node("bob", **world.meshed(ann)) as bob:
        await wait_until_connected(ann, bob)
        assert await statuses(ann, offline=False) == [200] * 6
        await ann.wait_proven()
        await wait_offered(bob)
        request_count = len(world.upstream.requests)
        assert await statuses(bob, offline=True) == [200] * 6
        assert len(world.upstream.requests) == request_count


async def test_offline_and_online_commands_do_not_share_a_fetch(nursery: trio.Nursery) -> None:
    singleflight: Singleflight[bool] = Singleflight(nursery, OSError)

    async def make() -> bool:
        return is_command_offline()

    flights = []
    for offline in (True, False, True):
        with offline_command(offline):
            flights.append(singleflight.start("key", make))
    assert flights[0] is flights[2]
    assert [await flight.wait() for flight in flights] == [True, False, True]
