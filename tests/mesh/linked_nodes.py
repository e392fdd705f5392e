"""Start nodes that are linked to each other, and cache a module on one of them."""

from __future__ import annotations

import itertools
from functools import partial

from p2pmods.go.gomod.module import FileKey, FileKind
from tests.polling import wait_until
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET, Client, Cluster, World, wait_until_connected


async def start_linked(cluster, *names, **settings):
    nodes = []
    for name in names:
        nodes.append(await cluster.start(name, *nodes, **settings))
    await wait_until_connected(*nodes)
    pairs = list(itertools.permutations(nodes, 2))
    await wait_until(lambda: all(one.node.mesh.links.is_linked(other.node_id) for one, other in pairs))
    return nodes


async def download(world, client):
    """Download the zip, and return its source."""
    response = await client.file(WIDGET, "zip")
    assert response.content == world.zips[WIDGET]
    return response.headers["P2pmods-Source"]


async def cache(world, client, *observers):
    await client.file(WIDGET, "mod")
    await download(world, client)
    await client.wait_proven()

    async def is_listed(observer):
        holders = await observer.node.mesh.lookups.locate(FileKey(WIDGET, FileKind.ZIP))
        return client.node_id in {holder.node for holder in holders}

    for observer in observers:
        await wait_until(partial(is_listed, observer))


async def start_nodes(room: Cluster, count: int) -> list[Client]:
    nodes = [await room.start("n0")]
    for number in range(1, count):
        nodes.append(await room.start(f"n{number}", nodes[0]))
    await wait_until_connected(*nodes)
    return nodes


async def start_pair(world: World, room: Cluster) -> tuple[Client, Client]:
    """Start two offline nodes: Ann, whose module cache has WIDGET, and Bob, who has nothing."""
    world.publish()
    cache = fill_module_cache(world, world.directory / "ann-cache")
    ann = await room.start("ann", module_cache=str(cache), offline=True)
    bob = await room.start("bob", ann, offline=True)
    await wait_until_connected(ann, bob)
    return ann, bob
