"""Tests that the first content that a node gets for a private version stays.

Other content is never mixed with it, and raises an alarm.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.node.api.limits import ApiLimits
from p2pmods.proxy.ingest.write_behind import WriteBehind
from p2pmods.proxy.sharing.manifest_signer import ManifestSigner
from simulations import upstream_faults as faults
from tests.mesh.private_modules import LIB, TEAM, fetch_statuses, start
from tests.mesh.private_swarms import join, wait_members
from tests.node.api.clients import put
from tests.polling import wait_until
from tests.sessions import command
from tests.store.module_caches import fill_module_cache
from tests.world import zip_h1

if TYPE_CHECKING:
    from pathlib import Path

    from tests.world import Client, Cluster, World

pytestmark = pytest.mark.slow

MOVED = f"module {LIB.path}\n\n// moved\n".encode()


def move_tag(world: World) -> None:
    """Make the origin serve different content, including another go.mod, under the same version."""
    world.publish(LIB, b"package lib // moved\n", mod=MOVED, recorded=False)


async def alarms(client: Client) -> list[str]:
    return [alarm["id"] for alarm in (await client.status())["alarms"]]


async def wait_signed(client: Client) -> None:
    """Wait until the node has stored its own manifest for what it got from the origin. No request waits for that."""
    await wait_until(lambda: client.node.store.manifests.has(LIB))


async def download_then_join(room: Cluster, name: str, bob: Client) -> None:
    """Start a new member that downloads the version from its origin and then connects to Bob."""
    client = await start(room, name)
    assert await fetch_statuses(client) == {200}
    await join(bob, client, swarm=TEAM)
    await wait_members(bob, 1, TEAM.name)


def fill_cache(world: World, directory: Path) -> None:
    """Put the moved tag in a module cache, as if `go` had downloaded it directly."""
    fill_module_cache(world, directory, LIB)
    (directory / "cache" / "download" / FileKey(LIB, FileKind.MOD).url_path).write_bytes(MOVED)


@pytest.mark.parametrize(
    ("first", "second", "source", "trusts_ann"),
    [
        ("mod", "zip", "origin", False),
        pytest.param("zip", "mod", "origin", True, marks=pytest.mark.long),
        ("mod", "zip", "module cache", True),
        pytest.param("zip", "mod", "module cache", False, marks=pytest.mark.long),
        pytest.param("mod", "zip", "member", False, marks=pytest.mark.long),
        ("zip", "mod", "member", True),
    ],
)
async def test_moved_tag_is_not_mixed_with_what_a_teammate_signed(
    world: World, cluster: Cluster, first: str, second: str, source: str, trusts_ann: bool
) -> None:
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    cache = world.directory / "bob-cache"
    bob = await start(
        cluster, "bob", ann, module_cache=str(cache), **({"signers": [ann.node_id]} if trusts_ann else {})
    )
    assert (await bob.file(LIB, first)).headers["P2pmods-Source"] == "peer"
    await cluster.stop(ann)
    move_tag(world)
    if source == "module cache":
        fill_cache(world, cache)
    if source == "member":
        await download_then_join(cluster, "cid", bob)
    response = await bob.file(LIB, second)
    assert response.status_code == 403
    assert "was first cached as" in response.text
    assert await alarms(bob) == [f"signed:{LIB}"]
    lines = f"{LIB.path} {LIB.version} {zip_h1(LIB, world.zips[LIB])}\n"
    if source == "module cache":
        world.upstream.fault("", faults.status(500))
    get = await command(bob, f"{lines}{LIB.path} {LIB.version}/go.mod {hash_go_mod(MOVED)}\n")
    assert [(await get(LIB, kind)).status_code for kind in (first, second)] == [200, 200], "go.sum decides"
    assert (await bob.file(LIB, second)).status_code != 200, "only for that command"


async def test_signed_go_mod_alone_determines_which_zip_is_accepted(world: World, cluster: Cluster) -> None:
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann")
    assert (await ann.file(LIB, "mod")).status_code == 200
    bob = await start(cluster, "bob", ann)
    assert (await bob.file(LIB, "mod")).headers["P2pmods-Source"] == "peer"
    await cluster.stop(ann)
    first = world.zips[LIB]
    move_tag(world)
    assert (await bob.file(LIB, "zip")).status_code == 403
    assert await alarms(bob) == [f"signed:{LIB}"]
    world.publish(LIB, recorded=False)
    assert (await bob.file(LIB, "zip")).content == first


@pytest.mark.parametrize(("first", "second"), [("mod", "zip"), ("zip", "mod")])
async def test_content_from_the_origin_is_not_mixed_with_content_signed_later(
    world: World, cluster: Cluster, first: str, second: str
) -> None:
    """It is not mixed with what the origin serves later, either."""
    world.publish(LIB, recorded=False)
    bob = await start(cluster, "bob")
    assert (await bob.file(LIB, first)).status_code == 200
    await wait_signed(bob)
    move_tag(world)
    response = await bob.file(LIB, second)
    assert response.status_code == 403
    assert "signed by this node" in response.text
    await download_then_join(cluster, "ann", bob)
    assert (await bob.file(LIB, second)).status_code == 403
    assert await alarms(bob) == [f"signed:{LIB}"]


async def test_content_in_the_module_cache_is_not_mixed_with_signed_content(world: World, cluster: Cluster) -> None:
    world.publish(LIB, recorded=False)
    cache = fill_module_cache(world, world.directory / "cache", LIB)
    next(cache.rglob("*.zip")).unlink()
    move_tag(world)
    ann = await start(cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    bob = await start(cluster, "bob", ann, module_cache=str(cache), offline=True)
    assert (await bob.file(LIB, "mod")).headers["P2pmods-Source"] == "module-cache"
    response = await bob.file(LIB, "zip")
    assert (response.status_code, "differs from the one signed by" in response.text) == (403, True)
    assert await alarms(bob) == [f"signed:{LIB}"]


async def test_version_signed_by_a_teammate_cannot_be_published_with_other_content(
    world: World, cluster: Cluster
) -> None:
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    bob = await start(cluster, "bob", ann)
    assert (await bob.file(LIB, "mod")).status_code == 200
    await cluster.stop(ann)
    world.publish(LIB, b"package lib // other\n", recorded=False)
    assert (await put(bob, world.zips[LIB])).status_code == 409


async def test_untrusted_signer_cannot_block_publishing(world: World, cluster: Cluster) -> None:
    world.publish(LIB, recorded=False)
    eve = await start(cluster, "eve")
    assert await fetch_statuses(eve) == {200}
    bob = await start(cluster, "bob", eve, signers=[eve.node_id[::-1]])
    world.publish(LIB, b"package lib // other\n", recorded=False)
    assert (await put(bob, world.zips[LIB])).status_code == 201


async def test_other_content_is_accepted_after_rm(world: World, cluster: Cluster) -> None:
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    bob = await start(cluster, "bob", ann)
    assert (await bob.file(LIB, "mod")).status_code == 200
    await cluster.stop(ann)
    move_tag(world)
    assert (await bob.file(LIB, "zip")).status_code == 403
    await bob.control("POST", "rm", {"modules": [str(LIB)]})
    await bob.control("POST", "allow", {"modules": [str(LIB)]})
    assert await fetch_statuses(bob) == {200}
    assert (await bob.file(LIB, "mod")).content == MOVED


@pytest.mark.limits(api=ApiLimits(write_behind_timeout=0))
async def test_content_that_is_not_on_disk_yet_is_not_mixed_with_signed_content(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    move_tag(world)
    ann = await start(cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    await ann.node.commands.wait_written()
    world.publish(LIB, recorded=False)
    may_write = trio.Event()
    monkeypatch.setattr(WriteBehind, "_wait_commit_due", lambda _self: may_write.wait())
    monkeypatch.setattr(ManifestSigner, "_start_signing", lambda *_: None)  # Signing is background work too.
    bob = await start(cluster, "bob")
    assert (await bob.file(LIB, "mod")).status_code == 200
    await join(bob, ann, swarm=TEAM)
    await wait_members(bob, 1, TEAM.name)
    response = await bob.file(LIB, "zip")
    may_write.set()
    assert response.content == world.zips[LIB]
    assert await alarms(bob) == [f"signed:{LIB}"]
