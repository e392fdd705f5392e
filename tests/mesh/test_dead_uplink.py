"""On a LAN whose uplink drops all packets, files from peers arrive about as quickly as usual."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
import trio

from tests.mesh.downloads import FROM_PEERS, download
from tests.unresponsive_host import on_linux, unresponsive_listener, url_of
from tests.world import WIDGET, wait_offered, wait_until_connected

if TYPE_CHECKING:
    from tests.world import Cluster, World

pytestmark = pytest.mark.slow


@on_linux
async def test_download_from_a_peer_does_not_wait_for_a_dead_uplink(world: World, cluster: Cluster) -> None:
    """This holds even if the local `go` command has seen a newer tree head that cannot be checked offline."""
    world.publish()
    ann = await cluster.start("ann")
    await download(ann)
    await ann.wait_proven()
    world.log.grow(300)
    latest = world.directory / "go" / "pkg" / "sumdb" / world.log.name / "latest"
    latest.parent.mkdir(parents=True)
    latest.write_bytes(world.log.respond(f"/sumdb/{world.log.name}/latest")[1])
    with unresponsive_listener() as dead:
        bob = await cluster.start("bob", ann, upstream=url_of(dead), gopath=str(world.directory / "go"))
        await wait_until_connected(ann, bob)
        await wait_offered(bob)
        with trio.fail_after(5):
            assert await download(bob) == FROM_PEERS
        with trio.fail_after(14):  # The first request for the newest version gives the upstream 10 s.
            assert (await bob.get(f"/{WIDGET.path}/@v/list")).text == f"{WIDGET.version}\n"
        assert (await bob.status())["upstream"]["state"] == "offline"
