"""A tag was moved: a command gets the content that its go.sum names, wherever that is, and others what they had."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from p2pmods.testing import upstream_faults as faults
from tests.fetch.test_policy_check import let_a_day_pass
from tests.mesh.test_manifests import LIB, TEAM, start, take
from tests.mesh.test_private_swarms import join, wait_members
from tests.mesh.transfer.test_by_hash import command, fill_module_cache, go_sum
from tests.world import WIDGET, Client, Room, World, zip_h1

if TYPE_CHECKING:
    from p2pmods.gomod.module import ModuleVersion

MOVED = b"package lib // the tag was moved\n"


async def connect(client: Client, *others: Client) -> None:
    await join(client, *others, swarm=TEAM)
    await wait_members(client, len(others), TEAM.name)


def move(world: World, module: ModuleVersion = LIB) -> tuple[bytes, str]:
    """Move the tag; the zip that it was before, and a go.sum that lists that."""
    before = world.zips[module], go_sum(world, module)
    world.publish(module, MOVED, recorded=False)
    return before


@pytest.mark.parametrize("place", ["store", "module cache"])
async def test_a_colleague_gives_what_go_sum_names_though_other_content_is_here(
    world: World, room: Room, place: str
) -> None:
    world.publish(LIB, recorded=False)
    ann = await start(room, "ann")
    assert await take(ann) == {200}
    first, sums = move(world)
    cache = fill_module_cache(world, world.directory / "cache", LIB) if place == "module cache" else "off"
    bob = await start(room, "bob", module_cache=str(cache))
    assert await take(bob) == {200}
    await connect(bob, ann)
    get = await command(bob, sums)
    assert [(await get(LIB, kind)).status_code for kind in ("info", "mod", "zip")] == [200] * 3
    for _ in range(2):
        assert (await get(LIB, "zip")).content == first
        assert (await bob.file(LIB, "zip")).content == world.zips[LIB], "for whoever names no hash"
    await room.stop(ann)
    assert (await get(LIB, "zip")).content == first, "it is kept"


async def test_what_the_company_refuses_comes_from_no_colleague_for_a_go_sum_either(world: World, room: Room) -> None:
    world.internet.clear()
    world.publish(LIB, recorded=False)
    ann = await start(room, "ann")
    assert await take(ann) == {200}
    _, sums = move(world)
    bob = await start(room, "bob")
    assert await take(bob) == {200}
    await connect(bob, ann)
    get = await command(bob, sums)
    let_a_day_pass(bob)  # Its own download is a verdict until then.
    world.upstream.fault(f"{LIB.path}/@v/", faults.status(403))
    assert (await get(LIB, "zip")).status_code == 403
    world.upstream.behave()
    assert (await get(LIB, "zip")).status_code == 200


async def test_no_small_file_for_one_go_sum_reaches_others(world: World, room: Room) -> None:
    """Small answers are remembered."""
    mods = [f"module {LIB.path}\n\ngo 1.{minor}\n".encode() for minor in (20, 21)]
    world.publish(LIB, mod=mods[0], recorded=False)
    ann = await start(room, "ann")
    assert await take(ann) == {200}
    [named] = [one["h1"] for one in (await ann.why(LIB))["files"] if one["name"] == "mod"]
    world.publish(LIB, mod=mods[1], recorded=False)
    bob = await start(room, "bob")
    assert await take(bob) == {200}
    await connect(bob, ann)
    get = await command(bob, f"{LIB.path} {LIB.version}/go.mod {named}\n")
    for _ in range(3):
        assert (await get(LIB, "mod")).content == mods[0]
        assert (await bob.file(LIB, "mod")).content == mods[1]


async def test_the_origin_gives_what_go_sum_names_though_other_content_is_here(world: World, room: Room) -> None:
    world.publish(LIB, recorded=False)
    ann = await start(room, "ann")
    assert await take(ann) == {200}
    first, _ = move(world)
    assert (await (await command(ann, go_sum(world, LIB)))(LIB, "zip")).content == world.zips[LIB]
    assert (await ann.file(LIB, "zip")).content == first
    [kept] = (await ann.why(LIB))["pinned"]
    assert (kept["source"]["kind"], kept["h1"]) == ("upstream", zip_h1(LIB, world.zips[LIB]))


async def test_what_nobody_has_is_refused_with_both_hashes(world: World, room: Room) -> None:
    world.publish(LIB, recorded=False)
    _, sums = move(world)
    ann = await start(room, "ann")
    assert await take(ann) == {200}
    answer = await (await command(ann, sums))(LIB, "zip")
    assert answer.status_code == 403
    assert zip_h1(LIB, world.zips[LIB]) in answer.text
    assert sums.split()[2] in answer.text


async def test_against_the_checksum_database_no_go_sum_is_served(world: World, room: Room) -> None:
    """Nobody is asked for the other content then."""
    world.publish()
    ann = await room.start("ann")
    assert await take(ann, WIDGET) == {200}
    await ann.wait_proven()
    right, _ = move(world, WIDGET)
    asked = len(world.upstream.requests)
    assert (await (await command(ann, go_sum(world)))(WIDGET, "zip")).status_code == 403
    assert len(world.upstream.requests) == asked
    assert (await ann.file(WIDGET, "zip")).content == right
