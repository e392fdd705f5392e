"""A node explains in one line why the upstream is unreachable."""

from __future__ import annotations

from typing import TYPE_CHECKING

from simulations import upstream_faults as faults
from tests.world import WIDGET

if TYPE_CHECKING:
    from tests.world import World


async def test_captive_portal_is_reported_until_the_upstream_is_back(world: World) -> None:
    world.publish()
    async with world.node() as client:
        world.upstream.fault("", faults.login_page())
        await client.file(WIDGET, "mod")
        assert "captive portal" in client.node.commands.outage()
        world.upstream.clear_faults()
        client.node.upstream.network_changed()
        await client.file(WIDGET, "mod")
        assert client.node.commands.outage() == ""
