"""A copy for a teammate that is interrupted does not pass for a file that a local build has used."""

from __future__ import annotations

import pytest
import trio

from p2pmods.protocol.replication.needs import Need
from p2pmods.proxy.fetch.peers.private_modules import PrivateModuleFetcher
from tests.mesh.private_modules import LIB, start, team_mesh
from tests.world import zip_h1


@pytest.mark.slow
async def test_copy_is_marked_as_unused_before_its_manifest_is_requested(world, cluster, monkeypatch):
    async def interrupt(*_):
        scope.cancel()
        await trio.sleep_forever()

    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann")
    data = (await ann.file(LIB, "zip")).content
    await ann.node.commands.wait_written()
    bob = await start(cluster, "bob", ann, replicate="auto")
    monkeypatch.setattr(PrivateModuleFetcher, "copy_evidence", interrupt)
    need = Need(f"{LIB}.zip", zip_h1(LIB, data), len(data))
    with trio.CancelScope() as scope:
        await bob.node.commands.projects.team._copier._copy_private(team_mesh(bob), need)

    assert scope.cancelled_caught
    copies = (bob.node.config.data / "pinned").iterdir()
    assert list(map(bob.node.store.pinned.is_expendable, copies)) == [True]
