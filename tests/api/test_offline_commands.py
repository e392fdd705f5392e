"""A command that wants nothing from outside, at a node that serves others from there."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.concurrency.request_context import is_command_offline, offline_command
from p2pmods.concurrency.singleflight import Singleflight
from p2pmods.gomod.module import FileKey, FileKind
from tests.world import WIDGET, wait_met, wait_offered

if TYPE_CHECKING:
    import trio

    from tests.world import Client, World

FILES = [FileKey(WIDGET, kind).url_path for kind in FileKind]


async def statuses(node: Client, *, offline: bool) -> list[int]:
    """Of the files of WIDGET, and of what is asked about it, for a command of its own."""
    session = await node.control("POST", "sessions", {"offline": offline})
    asked = [*FILES, f"{WIDGET.path}/@v/list", f"{WIDGET.path}/@latest", f"sumdb/sum.example.org/lookup/{WIDGET}"]
    answers = [(await node.get(f"/{session['token']}/{path}")).status_code for path in asked]
    await node.control("DELETE", f"sessions/{session['token']}")
    return answers


async def test_an_offline_command_has_nothing_fetched(world: World) -> None:
    world.publish()
    async with world.node() as node:
        assert await statuses(node, offline=True) == [503] * 6
        assert world.upstream.requests == []
        assert await statuses(node, offline=False) == [200] * 6
        asked = len(world.upstream.requests)
        assert await statuses(node, offline=True) == [200] * 6
        assert len(world.upstream.requests) == asked


async def test_go_is_not_sent_to_a_database_for_an_offline_command(world: World) -> None:
    async with world.node() as node:
        for offline, status in ((False, 404), (True, 503)):
            session = await node.control("POST", "sessions", {"offline": offline})
            answer = await node.get(f"/{session['token']}/sumdb/sum.another.example/supported")
            assert answer.status_code == status


async def test_an_offline_command_gets_what_peers_hold(world: World) -> None:
    world.publish()
    async with world.node("one", **world.meshed()) as one, world.node("two", **world.meshed(one)) as two:
        await wait_met(one, two)
        assert await statuses(one, offline=False) == [200] * 6
        await one.wait_proven()
        await wait_offered(two)
        asked = len(world.upstream.requests)
        assert await statuses(two, offline=True) == [200] * 6
        assert len(world.upstream.requests) == asked


async def test_no_offline_command_shares_the_work_of_another(nursery: trio.Nursery) -> None:
    sharing: Singleflight[bool] = Singleflight(nursery, OSError)

    async def make() -> bool:
        return is_command_offline()

    works = []
    for offline in (True, False, True):
        with offline_command(offline):
            works.append(sharing.start("key", make))
    assert works[0] is works[2]
    assert [await work.wait() for work in works] == [True, False, True]
