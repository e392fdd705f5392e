"""Machines cloned from one image share a key. Each detects this and generates a new one."""

from __future__ import annotations

import json
import os

import pytest

from p2pmods.base.errors import StoreError
from p2pmods.mesh.discovery.bind_peer_port import CannotListenForPeers
from p2pmods.mesh.limits import MeshLimits, SwarmLimits
from p2pmods.mesh.mesh import Mesh
from p2pmods.node import mesh_parts, swarm_runner
from p2pmods.protocol.identity.key import format_key, node_id, parse_key
from tests.mesh.downloads import download
from tests.polling import wait_until
from tests.world import Client, Cluster, World, wait_offered, wait_until_connected

SEED = (6974).to_bytes(32, "big")  # gives a low node ID, so that Ann hears from both clones immediately
CLONED = node_id(parse_key(format_key(SEED)))


async def start_from_image(world: World, room: Cluster, name: str, *others: Client) -> Client:
    data = world.directory / name
    data.mkdir(mode=0o700)
    (data / "identity.key").write_bytes(format_key(SEED))
    client = await room.start(name, *others)
    assert client.node.node_id == CLONED
    return client


@pytest.mark.slow
async def test_cloned_nodes_get_different_keys_and_work(world: World, cluster: Cluster) -> None:
    world.publish()
    ann = await cluster.start("ann")
    await download(ann)
    await ann.wait_proven()
    bob = await start_from_image(world, cluster, "bob", ann)
    copy = await start_from_image(world, cluster, "copy", ann)
    await wait_until(lambda: len({ann.node.node_id, bob.node.node_id, copy.node.node_id}) == 3)
    await wait_until_connected(ann, bob, copy)
    for client in (bob, copy):
        await wait_offered(client)
        assert (await download(client))["zip"] == "peer"  # through the same API client as before


async def test_new_key_is_saved_and_reported(world: World, cluster: Cluster) -> None:
    bob = await start_from_image(world, cluster, "bob")
    assert bob.node.mesh is not None
    data = bob.node.config.data
    bob.node.mesh.key_cloned.set()
    await wait_until(lambda: json.loads((data / "node.json").read_text())["node_id"] != CLONED)
    assert json.loads((data / "node.json").read_text())["node_id"] == bob.node.node_id
    assert node_id(parse_key((data / "identity.key").read_bytes())) == bob.node.node_id
    assert os.name == "nt" or (data / "identity.key").stat().st_mode & 0o777 == 0o600
    assert (await bob.status())["node_id"] == bob.node.node_id
    assert bob.peer == bob.node.mesh.address  # The port is unchanged.


async def test_new_key_is_used_even_if_it_cannot_be_saved(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object) -> None:
        raise StoreError("no space left")

    monkeypatch.setattr(mesh_parts, "replace", full)
    bob = await start_from_image(world, cluster, "bob")
    assert bob.node.mesh is not None
    bob.node.mesh.key_cloned.set()
    await wait_until(lambda: bob.node.node_id != CLONED)
    assert node_id(parse_key((bob.node.config.data / "identity.key").read_bytes())) == CLONED


@pytest.mark.limits(mesh=MeshLimits(swarms=SwarmLimits(restart_delay=0.1)))
async def test_busy_port_is_retried_while_the_api_works(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    bob = await start_from_image(world, cluster, "bob")
    before = bob.node.mesh
    assert before is not None
    tries = []

    def fail_twice(*arguments: object) -> object:
        tries.append(arguments)
        if len(tries) < 3:
            raise CannotListenForPeers("peers: cannot listen")
        return Mesh(*arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(swarm_runner, "Mesh", fail_twice)
    before.key_cloned.set()
    await wait_until(lambda: bob.node.mesh is not before)
    assert len(tries) == 3
    assert (await bob.status())["node_id"] == bob.node.node_id != CLONED
