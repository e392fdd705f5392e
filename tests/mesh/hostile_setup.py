"""Ann, a real node, with Eve, a hostile member, as her only peer."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.mesh.limits import MeshLimits
from p2pmods.protocol.directory.slow_peer import PatienceLimits
from p2pmods.protocol.roles.messages import WhoDirects
from p2pmods.protocol.transfer.limits import ReceivingLimits
from tests.mesh.hostile_peer import Eve, open_eve, versions_at
from tests.world import Client, World, open_room

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from pathlib import Path

    from p2pmods.gomod.module import ModuleVersion
    from p2pmods.mesh.mesh import Mesh

HASTY = pytest.mark.limits(  # time-outs are ten times as short
    mesh=MeshLimits(
        patience=PatienceLimits(grace=0.3, renewal=0.2, excuse=0.5, still=1.5),
        receiving=ReceivingLimits(busy_pause=0.01, last_pieces=0.1, size=1 << 20, small=0.5),
    )
)


@dataclass
class Scene:
    """`ann` is the tested node. `next_version` publishes a module version whose first home is Eve."""

    world: World
    ann: Client
    eve: Eve
    versions: Callable[[], ModuleVersion]

    def next_version(self) -> ModuleVersion:
        return self.world.publish(self.versions())

    async def check_served_from_upstream(self, module: ModuleVersion) -> None:
        """Ann's go gets the right zip from upstream, Ann stores only right zips, and there is no alarm."""
        with trio.fail_after(15):
            answer = await self.ann.file(module, "zip")
        assert answer.status_code == 200, answer.text
        assert answer.content == self.world.zips[module]
        assert answer.headers["P2pmods-Source"] == "upstream"
        await self.ann.wait_proven()
        await self.check_kept()
        assert (await self.ann.status())["alarms"] == []

    @property
    def mesh(self) -> Mesh:
        """Ann's mesh."""
        assert self.ann.node.mesh is not None
        return self.ann.node.mesh

    async def ask_for_directors_again(self) -> None:
        """Ann asks Eve, as she does in a new network."""
        asked = self.eve.count(WhoDirects)
        self.mesh._moved(0, lambda _here: True)
        with trio.fail_after(10):
            while self.eve.count(WhoDirects) == asked:  # noqa: ASYNC110
                await trio.sleep(0.01)

    async def check_kept(self) -> None:
        data = self.ann.node.config.data
        kept = {path.read_bytes() for path in (data / "modules").rglob("*.zip")}
        assert kept <= set(self.world.zips.values())
        assert not list((data / "evidence").glob("*/refused.*"))
        with trio.fail_after(5):
            while list((data / "tmp").rglob("*.part")):  # noqa: ASYNC110 - of what is fetched ahead
                await trio.sleep(0.01)


@asynccontextmanager
async def open_scene(world: World, directory: Path) -> AsyncIterator[Scene]:
    async with open_room(world) as room:
        ann = await room.start("ann")
        async with open_eve(directory / "eve", ann) as eve:
            yield Scene(world, ann, eve, versions_at(eve.node_id, ann.node.node_id))
