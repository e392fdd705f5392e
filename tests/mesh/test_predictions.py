"""Predictions do not send a node to the upstream for what its teammates have."""

from __future__ import annotations

import pytest

from tests.builds.replication.replicas import start, wait_offered
from tests.go_commands import go, project
from tests.proxy.fetch.module_graph import ROOT, USED, publish

pytestmark = [pytest.mark.slow, pytest.mark.go]


async def test_records_come_from_the_teammate(world, cluster):
    publish(world, ROOT, [publish(world, USED)], [USED])
    ann = await start(cluster, "ann", replicate="off")
    bob = await start(cluster, "bob", ann, replicate="off")
    await go(ann, project(world, [], "first"), f"get {ROOT.path}")
    for module in (ROOT, USED):
        await wait_offered(bob, module)
    world.upstream.log.clear()
    await go(bob, project(world, [], "second"), f"get {ROOT.path}")
    assert not world.request_count("lookup/")
