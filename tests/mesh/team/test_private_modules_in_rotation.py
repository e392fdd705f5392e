"""Private modules stay available while the mesh of a team's old secret still runs, but has lost its members."""

from __future__ import annotations

import pytest
import trio

from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.store.trust.manifest import Manifest
from tests.mesh.private_modules import LIB, TEAM, fetch_statuses, start, start_author, team_mesh
from tests.polling import TIMEOUT, wait_until
from tests.sessions import command, go_sum
from tests.world import zip_h1

pytestmark = pytest.mark.slow


async def start_rotating(cluster, monkeypatch, author):
    """Return a teammate whose old mesh stays in the state in which it waits for a last download to finish."""
    bob = await start(cluster, "bob", author, offline=True)
    links, drained = team_mesh(bob).links, trio.Event()
    drain = links.drain

    async def drain_slowly(reason):
        await drain(reason)
        drained.set()
        await trio.sleep_forever()

    monkeypatch.setattr(links, "drain", drain_slowly)
    await author.control("POST", f"rotate/{TEAM.name}", {})
    await wait_until(lambda: drained.is_set() and bob.node.swarms.meshes()[-1].links.is_linked(author.node_id))
    return bob


async def test_unsigned_version_is_found_without_a_go_sum(world, cluster, monkeypatch):
    bob = await start_rotating(cluster, monkeypatch, await start_author(world, cluster, "ann"))
    other_h1 = "h1:" + "A" * 43 + "="
    found = {
        "conflict": await bob.node.fetcher._peers.private_modules.has_conflict(Manifest(LIB, other_h1, other_h1)),
        "list": (await bob.http.get(f"/{LIB.path}/@v/list")).text.split(),
        "files": await fetch_statuses(bob),
    }
    assert found == {"conflict": True, "list": [LIB.version], "files": {200}}


async def test_unsigned_version_has_its_commit_time_with_a_go_sum(world, cluster, monkeypatch):
    bob = await start_rotating(cluster, monkeypatch, await start_author(world, cluster, "ann"))
    get = await command(bob, go_sum(world, LIB))
    assert (await get(LIB, "zip")).content == world.zips[LIB]
    assert "2024-01-02T03:04:05Z" in (await get(LIB, "info")).text


async def test_search_for_a_manifest_does_not_join_one_in_the_old_mesh(world, cluster, monkeypatch):
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    bob = await start_rotating(cluster, monkeypatch, ann)
    old, new = bob.node.swarms.meshes()[-2:]
    manifests, key = bob.node.fetcher._peers.private_modules._manifests, FileKey(LIB, FileKind.ZIP)
    asked = trio.Event()

    async def ask_forever(*_arguments, **_options):
        asked.set()
        await trio.sleep_forever()

    monkeypatch.setattr(old.manifests, "ask", ask_forever)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(manifests.expected_hash, old, key)
        await asked.wait()
        with trio.fail_after(TIMEOUT):
            assert (await manifests.expected_hash(new, key)).h1 == zip_h1(LIB, world.zips[LIB])
        nursery.cancel_scope.cancel()
