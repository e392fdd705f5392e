"""A command does not wait behind a background lookup whose connection has died."""

import pytest
import trio

from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.sources.upstream.limits import UpstreamLimits
from simulations import upstream_faults
from tests.polling import wait_until

pytestmark = pytest.mark.slow


@pytest.mark.limits(upstream=UpstreamLimits(abandon_timeout=0, hedge_delay=600, unresponsive_timeout=600))
async def test_a_lookup_restarts_the_stalled_tile_that_it_waits_for(world):
    first, second = (world.publish(ModuleVersion(f"example.org/{name}", "v1.0.0")) for name in "ab")
    world.upstream.fault(f"/sumdb/{world.log.name}/tile/", upstream_faults.hang(), times=1)
    async with world.node() as node:
        await node.file(first, "mod")
        await wait_until(lambda: world.request_count("/tile/"))
        with trio.fail_after(20):  # The stalled request has a longer deadline.
            assert (await node.get(f"/sumdb/{world.log.name}/lookup/{second}")).status_code == 200
