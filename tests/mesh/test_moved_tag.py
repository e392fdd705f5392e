"""After a tag is moved, a command gets the contents that its go.sum lists, and other clients get the cached ones."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from simulations import upstream_faults as faults
from tests.mesh.private_modules import LIB, TEAM, fetch_statuses, start
from tests.mesh.private_swarms import join, wait_members
from tests.proxy.fetch.malware import let_a_day_pass
from tests.sessions import command, go_sum
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET, Client, Cluster, World, zip_h1

if TYPE_CHECKING:
    from p2pmods.go.gomod.module import ModuleVersion

pytestmark = pytest.mark.slow

MOVED = b"package lib // the tag was moved\n"


async def connect(client: Client, *others: Client) -> None:
    await join(client, *others, swarm=TEAM)
    await wait_members(client, len(others), TEAM.name)


def move_tag(world: World, module: ModuleVersion = LIB) -> tuple[bytes, str]:
    """Move the tag. Return the previous zip and a go.sum that lists it."""
    before = world.zips[module], go_sum(world, module)
    world.publish(module, MOVED, recorded=False)
    return before


@pytest.mark.parametrize("place", ["store", "module cache"])
async def test_teammate_serves_the_go_sum_version_although_another_is_cached(
    world: World, cluster: Cluster, place: str
) -> None:
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    first, sums = move_tag(world)
    cache = fill_module_cache(world, world.directory / "cache", LIB) if place == "module cache" else "off"
    bob = await start(cluster, "bob", module_cache=str(cache))
    assert await fetch_statuses(bob) == {200}
    await connect(bob, ann)
    get = await command(bob, sums)
    assert [(await get(LIB, kind)).status_code for kind in ("info", "mod", "zip")] == [200] * 3
    for _ in range(2):
        assert (await get(LIB, "zip")).content == first
        assert (await bob.file(LIB, "zip")).content == world.zips[LIB], (
            "a client without a go.sum gets the cached zip"
        )
    await cluster.stop(ann)
    assert (await get(LIB, "zip")).content == first, "the pinned file is stored"


async def test_version_blocked_by_the_corporate_proxy_is_not_fetched_from_teammates(
    world: World, cluster: Cluster
) -> None:
    world.internet.clear()
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    _, sums = move_tag(world)
    bob = await start(cluster, "bob")
    assert await fetch_statuses(bob) == {200}
    await connect(bob, ann)
    get = await command(bob, sums)
    let_a_day_pass(bob)  # Until then, Bob's own download counts as the upstream's approval.
    world.upstream.fault(f"{LIB.path}/@v/", faults.status(403))
    assert (await get(LIB, "zip")).status_code == 403
    world.upstream.clear_faults()
    assert (await get(LIB, "zip")).status_code == 200


async def test_metadata_pinned_by_one_go_sum_is_not_served_to_other_clients(world: World, cluster: Cluster) -> None:
    """Metadata responses are cached in memory, so they could leak between clients."""
    mods = [f"module {LIB.path}\n\ngo 1.{minor}\n".encode() for minor in (20, 21)]
    world.publish(LIB, mod=mods[0], recorded=False)
    ann = await start(cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    [named] = [file["h1"] for file in (await ann.why(LIB))["files"] if file["name"] == "mod"]
    world.publish(LIB, mod=mods[1], recorded=False)
    bob = await start(cluster, "bob")
    assert await fetch_statuses(bob) == {200}
    await connect(bob, ann)
    get = await command(bob, f"{LIB.path} {LIB.version}/go.mod {named}\n")
    for _ in range(3):
        assert (await get(LIB, "mod")).content == mods[0]
        assert (await bob.file(LIB, "mod")).content == mods[1]


async def test_origin_serves_the_go_sum_version_although_another_is_cached(world: World, cluster: Cluster) -> None:
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    first, _ = move_tag(world)
    assert (await (await command(ann, go_sum(world, LIB)))(LIB, "zip")).content == world.zips[LIB]
    assert (await ann.file(LIB, "zip")).content == first
    [pinned] = (await ann.why(LIB))["pinned"]
    assert (pinned["source"]["kind"], pinned["h1"]) == ("upstream", zip_h1(LIB, world.zips[LIB]))


async def test_unavailable_go_sum_version_is_refused_with_both_hashes(world: World, cluster: Cluster) -> None:
    world.publish(LIB, recorded=False)
    _, sums = move_tag(world)
    ann = await start(cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    response = await (await command(ann, sums))(LIB, "zip")
    assert response.status_code == 403
    assert zip_h1(LIB, world.zips[LIB]) in response.text
    assert sums.split()[2] in response.text


async def test_go_sum_that_contradicts_the_checksum_database_is_refused(world: World, cluster: Cluster) -> None:
    """The node does not even request the other contents."""
    world.publish()
    ann = await cluster.start("ann")
    assert await fetch_statuses(ann, WIDGET) == {200}
    await ann.wait_proven()
    genuine, _ = move_tag(world, WIDGET)
    request_count = len(world.upstream.requests)
    assert (await (await command(ann, go_sum(world)))(WIDGET, "zip")).status_code == 403
    assert len(world.upstream.requests) == request_count
    assert (await ann.file(WIDGET, "zip")).content == genuine
