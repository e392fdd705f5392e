"""A machine in two teams announces to each only what that team may know."""

from __future__ import annotations

import pytest

from p2pmods.config.state.joined_swarms import PrivateSwarm
from p2pmods.go.gomod.module import ModuleVersion
from tests.builds.projects.samples import add_project
from tests.builds.replication.replicas import GADGET, announced, start
from tests.mesh.private_modules import LIB, fetch_statuses
from tests.mesh.private_swarms import join
from tests.polling import wait_until
from tests.world import WIDGET

pytestmark = pytest.mark.slow

LAB = PrivateSwarm("lab", b"\xee" * 32, replicates=True)
PUBLISHED = ModuleVersion("corp.example/published", "v1.0.0")


def paths(names):
    return {name.partition("@")[0] for name in names}


async def test_private_paths_are_announced_only_to_the_team_that_shares_them(world, cluster):
    """GADGET was verified before its path became private."""
    world.publish(LIB, recorded=False), world.publish(PUBLISHED, recorded=False)
    ann = await start(cluster, "ann")
    for module in (world.publish(), world.publish(GADGET)):
        assert await fetch_statuses(ann, module) == {200}
    await ann.wait_proven()
    await ann.control("POST", "sessions", {"private": [{"private": GADGET.path}]})
    upload = await ann.http.put("/api/packages/-/go/upload", content=world.zips[PUBLISHED], auth=("ann", ann.secret))
    assert upload.status_code == 201
    await add_project(world, ann, WIDGET, GADGET, LIB)
    await wait_until(lambda: paths(announced(ann)) >= {WIDGET.path, LIB.path, PUBLISHED.path})
    assert GADGET.path not in paths(announced(ann))

    await join(ann, swarm=LAB)
    eve = await cluster.start("eve", replicate="auto")
    await join(eve, ann, swarm=LAB)
    assert paths(await wait_until(lambda: announced(eve, LAB))) == {WIDGET.path}
