"""Tests that teammates can build with a module that one of them has published."""

from __future__ import annotations

from typing import TYPE_CHECKING

import httpx
import pytest

from tests.mesh.private_swarms import TEAM, join, wait_members
from tests.sessions import command, go_sum
from tests.world import WIDGET, Cluster, World, quick_zip

if TYPE_CHECKING:
    from typing import Any

pytestmark = pytest.mark.slow


async def test_teammate_gets_a_published_module(world: World, cluster: Cluster) -> None:
    mod = f"module {WIDGET.path}\n".encode()
    data = world.zips[WIDGET] = quick_zip(WIDGET, {"go.mod": mod, "widget.go": b"package widget\n"})
    ann = await cluster.start("ann", offline=True, swarm=f"anns:{TEAM.secret.hex()}")
    bob = await cluster.start("bob", offline=True, swarm=f"bobs:{TEAM.secret.hex()}")
    await join(ann, swarm=TEAM)
    await join(bob, ann, swarm=TEAM)
    await wait_members(bob)
    url = "/api/packages/-/go/upload"
    published: Any = (await ann.http.put(url, content=data, auth=httpx.BasicAuth("ann", ann.secret))).json()
    assert published["swarms"] == [TEAM.name]
    get = await command(bob, go_sum(world))
    assert (await get(WIDGET, "zip")).content == data
    assert (await get(WIDGET, "mod")).content == mod
    assert {(await bob.file(WIDGET, kind)).status_code for kind in ("info", "mod", "zip")} == {200}, (
        "ann has signed it"
    )
    other = quick_zip(WIDGET, {"go.mod": mod, "widget.go": b"package widget // changed\n"})
    cid = await cluster.start("cid", offline=True, swarm=f"cids:{TEAM.secret.hex()}")
    await join(cid, bob, swarm=TEAM)
    await wait_members(cid)
    refused = await cid.http.put(url, content=other, auth=httpx.BasicAuth("cid", cid.secret))
    assert (refused.status_code, "with different content" in refused.text) == (409, True)
    assert (await cid.file(WIDGET, "zip")).content == data, "the first version is still served"
