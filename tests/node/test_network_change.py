"""After sleep or an address change, the node drops its upstream connections, with or without a mesh."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from p2pmods.mesh.discovery.network_watch import MachineWatch
from tests.world import WIDGET

if TYPE_CHECKING:
    from tests.world import World


@pytest.mark.parametrize("has_mesh", [False, True])
@pytest.mark.parametrize("event", ["_on_wake", "_on_change"])
async def test_connections_are_not_reused_after_a_network_change(
    world: World, monkeypatch: pytest.MonkeyPatch, event: str, *, has_mesh: bool
) -> None:
    watches = []
    run = MachineWatch.run

    async def recording_run(self: MachineWatch, **started: object) -> None:
        watches.append(self)
        await run(self, **started)  # type: ignore[arg-type]

    monkeypatch.setattr(MachineWatch, "run", recording_run)
    world.publish()
    async with world.node(**(world.meshed() if has_mesh else {})) as node:
        assert (await node.file(WIDGET, "mod")).status_code == 200
        await node.wait_proven()
        before = world.upstream.connections
        for watch in watches:
            getattr(watch, event)()
        assert (await node.file(WIDGET, "info")).status_code == 200
        assert world.upstream.connections > before
