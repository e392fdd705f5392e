"""`rm` leaves no file of a version in the data directory, in whichever state its copy is."""

from __future__ import annotations

import pytest

from p2pmods.go.gomod.module import FileKey, FileKind
from tests.mesh.private_modules import LIB, fetch_statuses, start, team_mesh
from tests.world import zip_h1

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("state", ["pinned", "quarantined", "in flight"])
async def test_rm_leaves_no_file(world, cluster, monkeypatch, state):
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    bob = await start(cluster, "bob", ann, offline=True)
    store, fetcher, key = bob.node.store, bob.node.fetcher, FileKey(LIB, FileKind.ZIP)
    ingest = fetcher._ingester.ingest_pinned

    async def remove():
        assert (await bob.control("POST", "rm", {"modules": [str(LIB)]}))["removed"] == [str(LIB)]

    async def ingest_after_rm(*arguments):
        await remove()
        return await ingest(*arguments)

    if state == "in flight":
        await bob.file(LIB, "mod")
        monkeypatch.setattr(fetcher._ingester, "ingest_pinned", ingest_after_rm)
    if state == "quarantined":
        await bob.file(LIB, "zip")
        await bob.node.commands.wait_written()
        store.poison(key, "two hashes")
    else:
        h1 = zip_h1(LIB, world.zips[LIB])
        await fetcher._peers.private_modules.copy(team_mesh(bob), key, h1, bob.node.foreground.run_yielding)
    if state != "in flight":
        await remove()
    await bob.node.commands.wait_written()
    patterns = ("modules/**/v1.*", "pinned/*", "quarantine/*", "witnesses/*", "tmp/*")
    assert [file for pattern in patterns for file in store.data.glob(pattern)] == []
