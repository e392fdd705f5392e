"""Nodes that can only dial out download and upload through directors."""

from __future__ import annotations

import pytest

from p2pmods.go.gomod.h1 import hash_go_mod
from simulations import upstream_faults as faults
from tests.mesh.downloads import FROM_PEERS, download, fetch_all
from tests.mesh.limits import QUICK_FAILURE
from tests.polling import wait_until
from tests.sessions import command, go_sum
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET, Client, Cluster, World, noise, wait_offered, zip_h1

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("leaves_refuse_connections")]


async def wait_linked(leaf: Client, director: Client) -> None:
    """Wait until the leaf knows the director and has a link to it."""
    assert leaf.node.mesh is not None
    await wait_until(
        lambda: director.node.node_id in leaf.node.mesh.lookups.other_directors & leaf.node.mesh.links.linked()
    )


async def start_leaves(room: Cluster) -> tuple[Client, Client, Client]:
    """Start the director Ann and the leaves Leo and Mia, whose dial-backs confirmed that she is reachable."""
    ann = await room.start("ann")
    leo = await room.start("leo", ann)
    mia = await room.start("mia", ann)
    for leaf in (leo, mia):
        await wait_linked(leaf, ann)
    return ann, leo, mia


def is_director(client: Client) -> bool:
    assert client.node.mesh is not None
    return client.node.mesh.records.is_director


async def test_leaf_stays_a_leaf_and_makes_a_director(cluster: Cluster) -> None:
    ann, leo, mia = await start_leaves(cluster)
    assert [is_director(client) for client in (ann, leo, mia)] == [True, False, False]


async def test_director_downloads_from_a_leaf(world: World, cluster: Cluster) -> None:
    world.publish()
    ann, leo, _ = await start_leaves(cluster)
    await download(leo)
    await leo.wait_proven()
    await wait_offered(ann)
    world.upstream.fault("", faults.status(503))
    assert (await download(ann))["zip"] == "peer"


@pytest.mark.parametrize("size", [1000, 2_500_000], ids=["whole", "what others would get in pieces"])
async def test_director_relays_between_leaves_and_keeps_the_zip(world: World, cluster: Cluster, size: int) -> None:
    world.publish(text=noise(size))
    ann, leo, mia = await start_leaves(cluster)
    await download(leo)
    await leo.wait_proven()
    await wait_offered(mia)
    world.upstream.fault("", faults.status(503))
    assert await download(mia) == FROM_PEERS
    assert (await mia.file(WIDGET, "zip")).content == world.zips[WIDGET]
    zip_file = next(file for file in (await mia.why(WIDGET))["files"] if file["name"] == "zip")
    assert zip_file["source"]["id"] == ann.node.node_id
    await cluster.stop(leo)
    assert await download(ann) == dict.fromkeys(FROM_PEERS, "store")


@pytest.mark.parametrize("size", [400_000, 2_500_000])
async def test_leaf_downloads_while_another_leaf_fetches(world: World, cluster: Cluster, size: int) -> None:
    world.publish(text=noise(size))
    size = len(world.zips[WIDGET])
    _, leo, mia = await start_leaves(cluster)
    world.upstream.fault("v1.0.0.zip", faults.trickle(size // 20, 0.1))
    assert sorted(await fetch_all([leo, mia])) == ["peer", "upstream"]
    assert world.request_count("v1.0.0.zip") == 1


@QUICK_FAILURE
async def test_a_leaf_gets_by_hash_what_only_another_leaf_has(world: World, cluster: Cluster) -> None:
    world.publish()
    cache = str(fill_module_cache(world, world.directory / "cache"))
    ann = await cluster.start("ann", offline=True)
    await cluster.start("leo", ann, offline=True, module_cache=cache)
    mia = await cluster.start("mia", ann, offline=True)
    await wait_linked(mia, ann)
    get = await command(mia, go_sum(world))
    for kind in ("mod", "zip"):
        assert (await get(WIDGET, kind)).headers["P2pmods-Source"] == "peer"
    assert (await get(WIDGET, "zip")).content == world.zips[WIDGET]
    wrong = go_sum(world).replace(zip_h1(WIDGET, world.zips[WIDGET]), hash_go_mod(b"other"))
    assert (await (await command(mia, wrong))(WIDGET, "zip")).status_code == 503
    assert (await ann.file(WIDGET, "zip")).status_code != 200, "the relay must not serve it to its own clients"
