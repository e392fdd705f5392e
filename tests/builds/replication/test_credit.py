"""A file that was downloaded in the background is credited to its origin, once."""

import pytest

from tests.builds.projects.samples import add_project
from tests.builds.replication.replicas import start, wait_kept
from tests.world import WIDGET

pytestmark = pytest.mark.slow


async def test_the_first_use_after_a_restart_is_credited_to_the_origin(world, cluster):
    size = len(world.zips[world.publish()])
    ann = await start(cluster, "ann")
    await add_project(world, ann, WIDGET)
    await wait_kept(ann, WIDGET)
    bob = await start(cluster, "bob", ann)
    await wait_kept(bob, WIDGET)
    await cluster.stop(bob)
    bob = await start(cluster, "bob", ann)
    for node, origin, from_peers in ((ann, "upstream", 0), (bob, "peers", size)):
        for earlier_uses in range(2):
            await node.file(WIDGET, "zip")
            status = await node.status()
            saved = status["last_30_days"]["saved"]
            assert saved["peers"]["bytes"] == status["traffic"]["peer"]["bytes"] == from_peers
            assert saved["cache"]["bytes"] == earlier_uses * size
            assert status["last_30_days"]["background"][origin]["files"] == 2
