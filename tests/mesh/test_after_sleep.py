"""Tests that a node which has slept during a download gets the zip from its peers, if they have it by then."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.mesh.directory.zip_claim import HOLDER, UPSTREAM_FOR_ALL
from p2pmods.proxy.fetch.peers import after_sleep
from simulations import upstream_faults as faults
from tests.mesh.downloads import publish_large
from tests.mesh.linked_nodes import start_nodes
from tests.polling import wait_until
from tests.world import WIDGET

if TYPE_CHECKING:
    from tests.world import Client, Cluster, World

pytestmark = pytest.mark.slow


def outcomes(client: Client) -> set[str]:
    assert client.node.mesh is not None
    return {outcome for outcome, count in client.node.mesh.zip_claims.outcomes.items() if count}


async def download(world: World, client: Client) -> None:
    assert (await client.file(WIDGET, "zip")).content == world.zips[WIDGET]


async def sleep_during_download(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    mesh = client.node.mesh
    assert mesh is not None
    await wait_until(lambda: len(mesh.incoming_files))
    monkeypatch.setattr(after_sleep, "wall_clock", lambda: time.time() + 3600)
    mesh.zip_claims.on_resume()


async def test_woken_fetcher_switches_to_a_peer_that_has_the_zip(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    size = publish_large(world)
    ann, bob = await start_nodes(cluster, 2)
    world.upstream.fault("v1.0.0.zip", faults.trickle(size // 2000, 0.5), times=1)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(download, world, ann)
        await sleep_during_download(ann, monkeypatch)
        await download(world, bob)
    await wait_until(lambda: outcomes(ann))
    assert outcomes(ann) == {HOLDER}


async def test_woken_fetcher_keeps_a_download_that_no_peer_has(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    size = publish_large(world)
    ann, _ = await start_nodes(cluster, 2)
    world.upstream.fault("v1.0.0.zip", faults.trickle(size // 20, 0.15), times=1)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(download, world, ann)
        await sleep_during_download(ann, monkeypatch)
    await wait_until(lambda: outcomes(ann))
    assert outcomes(ann) == {UPSTREAM_FOR_ALL}
    assert world.request_count("v1.0.0.zip") == 1


async def test_node_that_woke_without_peers_claims_again_once_they_are_back(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann, _ = await start_nodes(cluster, 2)
    mesh = ann.node.mesh
    assert mesh is not None
    await wait_until(mesh.links.linked)
    directories = iter([[], [mesh]])
    watch = after_sleep.AfterSleep(FileKey(WIDGET, FileKind.ZIP), lambda: next(directories))
    woken_at = time.time() + 3600
    monkeypatch.setattr(after_sleep, "wall_clock", lambda: woken_at)
    watch.on_upstream(has_lease=False)
    assert await watch.wait_for_swarm() == [mesh]
