"""In a room whose uplink swallows packets, what a colleague holds comes about as soon as in any other room."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from tests.mesh.test_two_nodes import FROM_PEERS, download
from tests.unresponsive_host import on_linux, swallowing, url_of
from tests.world import WIDGET, wait_met, wait_offered

if TYPE_CHECKING:
    from tests.world import Room, World


@on_linux
async def test_what_a_colleague_holds_is_not_waited_for(world: World, room: Room) -> None:
    """Also when the local go has seen a newer tree head, which only the network could connect."""
    world.publish()
    ann = await room.start("ann")
    await download(ann)
    await ann.wait_proven()
    world.log.grow(300)
    latest = world.directory / "go" / "pkg" / "sumdb" / world.log.name / "latest"
    latest.parent.mkdir(parents=True)
    latest.write_bytes(world.log.answer(f"/sumdb/{world.log.name}/latest")[1])
    with swallowing() as dead:
        bob = await room.start("bob", ann, upstream=url_of(dead), gopath=str(world.directory / "go"))
        await wait_met(ann, bob)
        await wait_offered(bob)
        with trio.fail_after(5):
            assert await download(bob) == FROM_PEERS
        with trio.fail_after(7):
            assert (await bob.get(f"/{WIDGET.path}/@v/list")).text == f"{WIDGET.version}\n"
        assert (await bob.status())["upstream"]["state"] == "offline"
