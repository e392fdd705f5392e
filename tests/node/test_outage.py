"""A node says in one line why nothing comes from outside."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.testing import upstream_faults as faults
from tests.world import WIDGET

if TYPE_CHECKING:
    from tests.world import World


async def test_a_login_page_is_called_one_and_not_a_missing_network(world: World) -> None:
    world.publish()
    async with world.node() as client:
        world.upstream.fault("", faults.login_page())
        await client.file(WIDGET, "mod")
        assert "captive portal" in client.node.commands.outage()
        world.upstream.behave()
        client.node.upstream.network_changed()
        await client.file(WIDGET, "mod")
        assert client.node.commands.outage() == ""
