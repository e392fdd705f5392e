"""A whole node behind a proxy that limits its requests."""

from __future__ import annotations

from dataclasses import replace

import pytest

from p2pmods.sources.upstream.limits import UpstreamLimits
from simulations import upstream_faults as faults
from tests.builds.projects.samples import QUICK, add_project
from tests.polling import wait_until
from tests.sessions import MODULES, Command, sums
from tests.world import WIDGET

pytestmark = pytest.mark.slow


@pytest.mark.limits(upstream=UpstreamLimits(max_retry_after=0, retry_delay=0.001))  # Every wait counts as long.
@pytest.mark.parametrize(
    "path",
    [f"/{WIDGET.path}/@v/v1.0.0.zip", f"/{WIDGET.path}/@v/list", f"/sumdb/sum.example.org/lookup/{WIDGET}"],
)
async def test_command_without_another_source_waits(world, cluster, path):
    world.publish()
    world.upstream.fault(path, faults.status(429, retry_after="1"), times=2)
    node = await cluster.start("ann")
    assert (await node.get(path)).status_code == 200
    assert (await node.status())["failures"] == []


async def test_guesses_and_lookups_stop_after_a_rejection(world):
    rejected, *modules = [world.publish(module) for module in MODULES[:10]]
    async with world.node() as node:
        await node.file(rejected, "mod")
        world.upstream.fault(".zip", faults.status(429, retry_after="600"))
        assert "try again in 10 min" in (await node.file(rejected, "zip")).text
        before = len(world.upstream.requests)
        command = await Command.begin(node, sums(world, modules), modules)
        for module in modules[:3]:
            assert await command.get(module, "mod") == 200
        await command.end()
        assert world.upstream.requests[before:] == [f"/{module.path}/@v/v1.0.0.mod" for module in modules[:3]]


@pytest.mark.limits(upstream=UpstreamLimits(background_rate=0.001, background_burst=2))
async def test_command_overtakes_background_work_that_waits_for_its_turn(world, cluster):
    world.limits = replace(world.limits, projects=replace(QUICK, max_own_in_flight=1))
    modules = [world.publish(module) for module in MODULES[:5]]
    node = await cluster.start("ann", replicate="own")
    await add_project(world, node, *modules)
    await wait_until(lambda: world.request_count("/lookup/"))
    for module in modules:
        assert (await node.file(module, "mod")).status_code == 200
    await node.wait_proven()
    assert world.request_count(".zip") == 0
