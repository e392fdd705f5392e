"""What a node took of a private version first stays: no other content is mixed in, and an alarm tells of it."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.gomod.h1 import hash_go_mod
from p2pmods.gomod.module import FileKey, FileKind
from p2pmods.testing import upstream_faults as faults
from tests.api.test_publishing import put
from tests.mesh.test_manifests import LIB, TEAM, start, take
from tests.mesh.test_private_swarms import join, wait_members
from tests.mesh.transfer.test_by_hash import command, fill_module_cache
from tests.world import zip_h1

if TYPE_CHECKING:
    from pathlib import Path

    from tests.world import Client, Room, World

MOVED = f"module {LIB.path}\n\n// moved\n".encode()


def move_tag(world: World) -> None:
    """The origin has other content under the same version now, with another go.mod."""
    world.publish(LIB, b"package lib // moved\n", mod=MOVED, recorded=False)


async def alarms(client: Client) -> list[str]:
    return [alarm["id"] for alarm in (await client.status())["alarms"]]


async def wait_signed(client: Client) -> None:
    """Until the node keeps its own word on what it got from the origin, which no request waits for."""
    with trio.fail_after(20):
        while not client.node.store.manifests.has(LIB):  # noqa: ASYNC110 - it is written in the background
            await trio.sleep(0.02)


async def take_alone(room: Room, name: str, bob: Client) -> None:
    """A new member gets the version from its origin, and then meets Bob."""
    client = await start(room, name)
    assert await take(client) == {200}
    await join(bob, client, swarm=TEAM)
    await wait_members(bob, 1, TEAM.name)


def fill_cache(world: World, directory: Path) -> None:
    """go took the moved tag by itself."""
    fill_module_cache(world, directory, LIB)
    (directory / "cache" / "download" / FileKey(LIB, FileKind.MOD).url_path).write_bytes(MOVED)


@pytest.mark.parametrize(
    ("first", "then", "source", "names_ann"),
    [
        ("mod", "zip", "origin", False),
        ("zip", "mod", "origin", True),
        ("mod", "zip", "module cache", True),
        ("zip", "mod", "module cache", False),
        ("mod", "zip", "member", False),
        ("zip", "mod", "member", True),
    ],
)
async def test_a_moved_tag_is_not_mixed_with_what_a_colleague_signed(
    world: World, room: Room, first: str, then: str, source: str, names_ann: bool
) -> None:
    world.publish(LIB, recorded=False)
    ann = await start(room, "ann")
    assert await take(ann) == {200}
    cache = world.directory / "bob-cache"
    bob = await start(room, "bob", ann, module_cache=str(cache), **({"signers": [ann.node_id]} if names_ann else {}))
    assert (await bob.file(LIB, first)).headers["P2pmods-Source"] == "peer"
    await room.stop(ann)
    move_tag(world)
    if source == "module cache":
        fill_cache(world, cache)
    if source == "member":
        await take_alone(room, "cid", bob)
    answer = await bob.file(LIB, then)
    assert answer.status_code == 403
    assert "was first cached as" in answer.text
    assert await alarms(bob) == [f"signed:{LIB}"]
    lines = f"{LIB.path} {LIB.version} {zip_h1(LIB, world.zips[LIB])}\n"
    if source == "module cache":
        world.upstream.fault("", faults.status(500))
    get = await command(bob, f"{lines}{LIB.path} {LIB.version}/go.mod {hash_go_mod(MOVED)}\n")
    assert [(await get(LIB, kind)).status_code for kind in (first, then)] == [200, 200], "its go.sum decides"
    assert (await bob.file(LIB, then)).status_code != 200, "for its command alone"


async def test_a_go_mod_that_somebody_signed_alone_is_that_of_the_zip(world: World, room: Room) -> None:
    world.publish(LIB, recorded=False)
    ann = await start(room, "ann")
    assert (await ann.file(LIB, "mod")).status_code == 200
    bob = await start(room, "bob", ann)
    assert (await bob.file(LIB, "mod")).headers["P2pmods-Source"] == "peer"
    await room.stop(ann)
    first = world.zips[LIB]
    move_tag(world)
    assert (await bob.file(LIB, "zip")).status_code == 403
    assert await alarms(bob) == [f"signed:{LIB}"]
    world.publish(LIB, recorded=False)
    assert (await bob.file(LIB, "zip")).content == first


@pytest.mark.parametrize(("first", "then"), [("mod", "zip"), ("zip", "mod")])
async def test_what_came_from_the_origin_first_is_not_mixed_with_what_is_signed_later(
    world: World, room: Room, first: str, then: str
) -> None:
    """Nor with what the origin has later."""
    world.publish(LIB, recorded=False)
    bob = await start(room, "bob")
    assert (await bob.file(LIB, first)).status_code == 200
    await wait_signed(bob)
    move_tag(world)
    answer = await bob.file(LIB, then)
    assert answer.status_code == 403
    assert "signed by this node" in answer.text
    await take_alone(room, "ann", bob)
    assert (await bob.file(LIB, then)).status_code == 403
    assert await alarms(bob) == [f"signed:{LIB}"]


async def test_what_go_has_already_is_not_mixed_with_what_is_signed(world: World, room: Room) -> None:
    world.publish(LIB, recorded=False)
    cache = fill_module_cache(world, world.directory / "cache", LIB)
    next(cache.rglob("*.zip")).unlink()
    move_tag(world)
    ann = await start(room, "ann")
    assert await take(ann) == {200}
    bob = await start(room, "bob", ann, module_cache=str(cache), offline=True)
    assert (await bob.file(LIB, "mod")).headers["P2pmods-Source"] == "module-cache"
    answer = await bob.file(LIB, "zip")
    assert (answer.status_code, "differs from the one signed by" in answer.text) == (403, True)
    assert await alarms(bob) == [f"signed:{LIB}"]


async def test_a_version_that_a_colleague_signed_is_not_published_with_other_content(
    world: World, room: Room
) -> None:
    world.publish(LIB, recorded=False)
    ann = await start(room, "ann")
    assert await take(ann) == {200}
    bob = await start(room, "bob", ann)
    assert (await bob.file(LIB, "mod")).status_code == 200
    await room.stop(ann)
    world.publish(LIB, b"package lib // other\n", recorded=False)
    assert (await put(bob, world.zips[LIB])).status_code == 409


async def test_whose_word_does_not_count_keeps_no_version_from_being_published(world: World, room: Room) -> None:
    world.publish(LIB, recorded=False)
    eve = await start(room, "eve")
    assert await take(eve) == {200}
    bob = await start(room, "bob", eve, signers=[eve.node_id[::-1]])
    world.publish(LIB, b"package lib // other\n", recorded=False)
    assert (await put(bob, world.zips[LIB])).status_code == 201


async def test_after_rm_the_other_content_is_taken(world: World, room: Room) -> None:
    world.publish(LIB, recorded=False)
    ann = await start(room, "ann")
    assert await take(ann) == {200}
    bob = await start(room, "bob", ann)
    assert (await bob.file(LIB, "mod")).status_code == 200
    await room.stop(ann)
    move_tag(world)
    assert (await bob.file(LIB, "zip")).status_code == 403
    await bob.control("POST", "rm", {"modules": [str(LIB)]})
    await bob.control("POST", "allow", {"modules": [str(LIB)]})
    assert await take(bob) == {200}
    assert (await bob.file(LIB, "mod")).content == MOVED
