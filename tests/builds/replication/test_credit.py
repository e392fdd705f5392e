"""A file that was downloaded in the background is credited to its origin, once."""

import pytest
import trio

from p2pmods.base.concurrency.request_context import FetchPurpose, working_for
from p2pmods.protocol.replication.needs import Need
from tests.builds.projects.samples import add_project
from tests.builds.replication.replicas import start, wait_kept
from tests.mesh.private_modules import LIB, team_mesh
from tests.polling import wait_until
from tests.sessions import fetch_as_get
from tests.world import WIDGET, zip_h1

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


async def test_a_file_that_a_project_and_the_team_both_want_is_downloaded_once(world, cluster):
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann", replicate="off")
    await ann.file(LIB, "zip")
    bob = await start(cluster, "bob", ann)
    copier = bob.node.commands.projects.team._copier
    need = Need(f"{LIB}.zip", zip_h1(LIB, world.zips[LIB]), len(world.zips[LIB]))
    lost = need._replace(h1=f"h1:{'z' * 42}A=")  # another content of a moved tag
    assert await wait_until(lambda: copier.find_available(team_mesh(bob), [need, lost])) == [[need]]
    with working_for(FetchPurpose.BACKGROUND):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(copier.copy_needs, team_mesh(bob), [need])
            nursery.start_soon(copier.copy_own_private, need.key, need.h1)
        assert await copier.copy_own_private(need.key, need.h1)  # The keeper's plan may be older than the copy.
    assert bob.node.store.savings.last_days(1).background_peers.bytes == need.size


async def test_get_and_the_first_build_replace_only_one_download(world):
    size = len(world.zips[world.publish()])
    async with world.node() as node:
        await fetch_as_get(node, WIDGET)
        for earlier_builds in range(2):
            await node.file(WIDGET, "zip")
            assert (await node.status())["last_30_days"]["saved"]["cache"]["bytes"] == earlier_builds * size
