"""A test setup in which Ann, a real node, has the malicious Eve as her only peer."""

from __future__ import annotations

import math
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.mesh.limits import MeshLimits
from p2pmods.protocol.directory.slow_peer import SlowPeerLimits
from p2pmods.protocol.roles.messages import LegacyListDirectors
from p2pmods.protocol.transfer.limits import DownloadLimits
from tests.mesh.hostile_peer import Eve, open_eve, versions_at
from tests.polling import wait_until
from tests.world import Client, World, open_cluster

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from pathlib import Path

    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.mesh.mesh import Mesh

SHORT_TIMEOUTS = pytest.mark.limits(  # a tenth of the usual timeouts
    mesh=MeshLimits(
        slow_peer=SlowPeerLimits(budget=0.3, first_extension=0.2, extension=0.5, max_stall=1.5),
        download=DownloadLimits(
            busy_retry_delay=0.01, last_pieces_timeout=0.1, max_size=1 << 20, metadata_timeout=0.5
        ),
    )
)


@dataclass
class HostilePair:
    """Ann, the node under test, and Eve. `next_version` publishes a module version whose first home is Eve."""

    world: World
    ann: Client
    eve: Eve
    versions: Callable[[], ModuleVersion]

    def next_version(self) -> ModuleVersion:
        return self.world.publish(self.versions())

    async def check_served_from_upstream(self, module: ModuleVersion) -> None:
        """Check that Ann serves the correct zip from the upstream, stores no wrong zip and raises no alarm."""
        with trio.fail_after(15):
            response = await self.ann.file(module, "zip")
        assert response.status_code == 200, response.text
        assert response.content == self.world.zips[module]
        assert response.headers["P2pmods-Source"] == "upstream"
        await self.ann.wait_proven()
        await self.check_store()
        assert (await self.ann.status())["alarms"] == []

    @property
    def mesh(self) -> Mesh:
        """Ann's mesh."""
        assert self.ann.node.mesh is not None
        return self.ann.node.mesh

    async def ask_for_directors_again(self) -> None:
        """Make Ann request the list of directors from Eve again, as she does on a new network."""
        count_before = self.eve.count(LegacyListDirectors)
        self.mesh._rejoin(0, lambda _here: True)
        await wait_until(lambda: self.eve.count(LegacyListDirectors) != count_before)

    async def check_store(self) -> None:
        """Check that Ann has stored only correct zips, and has left no evidence or temporary files."""
        data = self.ann.node.config.data
        stored = {path.read_bytes() for path in (data / "modules").rglob("*.zip")}
        assert stored <= set(self.world.zips.values())
        assert not list((data / "evidence").glob("*/refused.*"))
        # Prefetches may still be writing. The short timeout tells them from files that were left behind.
        await wait_until(lambda: not list((data / "tmp").rglob("*.part")), timeout=5)


@asynccontextmanager
async def open_hostile_pair(world: World, directory: Path) -> AsyncIterator[HostilePair]:
    async with open_cluster(world) as cluster:
        ann = await cluster.start("ann")
        async with open_eve(directory / "eve", ann) as eve:
            pair = HostilePair(world, ann, eve, versions_at(eve.node_id, ann.node.node_id))
            # Ann need not wait half a second for more peers.
            pair.mesh._coordinator.claims.cold_start._quiet_since = -math.inf
            yield pair
