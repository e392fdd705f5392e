"""Off the VPN, the public swarm serves the public modules of a project's owner, and sees no private path."""

from __future__ import annotations

import pytest
import trio

from p2pmods.base.errors import SourceError
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.mesh.links.pool import Links
from p2pmods.mesh.search.holders import Holders
from p2pmods.protocol.transfer.messages import MOD, GetMetadata
from p2pmods.protocol.wire.sumdb_messages import AskRecordByPrefix
from p2pmods.proxy.fetch.limits import SearchLimits
from p2pmods.proxy.fetch.peers import blind_lookup
from p2pmods.proxy.ingest.peer_sumdb import PeerSumdbClient
from tests.go_commands import go, project
from tests.mesh.hostile_peer import never_responding
from tests.mesh.link_traffic import record_link_traffic
from tests.mesh.private_swarms import join
from tests.mesh.public_swarm import replace_public_swarm
from tests.polling import wait_until
from tests.world import wait_offered, wait_until_connected

pytestmark = [pytest.mark.slow, pytest.mark.go]

PUBLIC = ModuleVersion("example.com/lib", "v1.0.0")  # The projects are called example.com/main.
PRIVATE = ModuleVersion("example.com/merger", "v1.0.0")
UNREACHABLE = "http://127.0.0.1:9"


@pytest.fixture
def requests(monkeypatch):
    """The requests that all nodes have tried to send to their peers."""
    replace_public_swarm(monkeypatch)
    sent, request = [], Links.request
    monkeypatch.setattr(Links, "request", lambda *args, **named: sent.append(args[2]) or request(*args, **named))
    return sent


def blind(requests):
    return [request for request in requests if isinstance(request, AskRecordByPrefix)]


async def start(cluster, **settings):
    peer = await cluster.start("peer", swarm="public")
    fay = await cluster.start("fay", peer, swarm="public", **settings)
    await wait_until_connected(fay, peer)
    return fay, peer


async def offer(peer):
    for kind in ("mod", "zip"):
        await peer.file(PUBLIC, kind)
    await peer.wait_proven()
    await wait_offered(peer, PUBLIC)


@pytest.mark.limits(search=SearchLimits(peer_download_wait=0.1))
async def test_only_the_public_path_reaches_a_peer_that_serves_it(world, cluster, requests, monkeypatch):
    traffic = record_link_traffic(monkeypatch)
    fay, peer = await start(cluster, upstream=UNREACHABLE)
    world.publish(PUBLIC)
    await offer(peer)
    shop = project(world, [world.publish(PRIVATE, recorded=False)], name="shop")
    assert (await go(fay, shop, "mod download", check=False)).returncode != 0
    assert blind(requests)

    await go(fay, project(world, [PUBLIC]), "mod download")
    assert PUBLIC.path.encode() in traffic
    assert b"merger" not in traffic


@pytest.mark.parametrize("line", ["get {}", "get {}@v1.0.0", "mod tidy"])
async def test_new_module_of_the_projects_owner_is_sent_only_if_public(world, cluster, requests, monkeypatch, line):
    traffic = record_link_traffic(monkeypatch)
    fay, peer = await start(cluster, upstream=UNREACHABLE)
    world.publish(PUBLIC)
    await offer(peer)
    shop = project(world, [])
    (shop / "go.sum").unlink()
    for module in PRIVATE, PUBLIC:
        (shop / "a.go").write_text(f'package a\nimport _ "{module.path}"\n')
        result = await go(fay, shop, line.format(module.path), check=False)
        assert (result.returncode == 0) == (module is PUBLIC), result.stderr
    assert b"merger" not in traffic


@pytest.mark.limits(search=SearchLimits(peer_download_wait=8))
async def test_command_waits_for_a_peer_that_gets_the_module_a_moment_later(world, cluster, requests, monkeypatch):
    monkeypatch.setattr(blind_lookup, "INDEX_TTL", 0)
    fay, peer = await start(cluster, upstream=UNREACHABLE)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(go, fay, project(world, [world.publish(PUBLIC)]), "mod download")
        await wait_until(lambda: blind(requests))
        await offer(peer)


@pytest.mark.limits(search=SearchLimits(upstream_head_start=0.1))
@pytest.mark.parametrize("is_neighbor", [True, False])
async def test_zip_comes_from_a_peer_while_the_proxy_is_silent(world, cluster, requests, monkeypatch, is_neighbor):
    fay, peer = await start(cluster)
    world.publish(PUBLIC)
    await offer(peer)
    world.upstream.fault("/", never_responding)
    if not is_neighbor:
        monkeypatch.setattr(Holders, "neighbors", lambda _self: [])
    shop = project(world, [PUBLIC])
    await go(fay, shop, "list -deps .")  # It requests the zip before the `.mod`.
    assert blind(requests)


async def test_no_prefix_is_sent_while_the_proxy_works(world, cluster, requests):
    fay, _ = await start(cluster)
    await go(fay, project(world, [world.publish(PRIVATE, recorded=False)]), "mod download")
    await go(fay, project(world, [], name="new"), f"get {world.publish(PUBLIC).path}")
    assert not blind(requests)


async def test_no_prefix_is_sent_for_a_path_that_a_pattern_matches(world, cluster, requests):
    fay, _ = await start(cluster, upstream=UNREACHABLE)
    shop = project(world, [world.publish(PRIVATE, recorded=False)])
    assert (await go(fay, shop, "mod download", check=False, GONOSUMDB=PRIVATE.path)).returncode != 0
    assert not blind(requests)


@pytest.mark.parametrize("is_for_teammate", [True, False])
async def test_home_sends_the_public_swarm_no_path_of_a_teammate(cluster, requests, monkeypatch, is_for_teammate):
    traffic = record_link_traffic(monkeypatch)
    lookups, look_up = [], PeerSumdbClient.start
    monkeypatch.setattr(PeerSumdbClient, "start", lambda *args: lookups.append(look_up(*args)) or lookups[-1])
    home, _ = await start(cluster, upstream=UNREACHABLE)
    await join(home)
    mesh = next(mesh for mesh in home.node.swarms.meshes() if mesh.policy.is_public != is_for_teammate)
    request = GetMetadata(PRIVATE.path, PRIVATE.version, MOD, cached_only=False, tree=0, levels=0)
    assert await mesh.sender.peer_files.fetch_metadata(request) is None
    with pytest.raises(SourceError):
        await lookups[0].wait()
    assert (b"merger" in traffic) != is_for_teammate
