"""Wi-Fi clients that cannot connect to each other share through a wired node."""

from __future__ import annotations

import pytest
import trio

from p2pmods.base.errors import PeerError, PeerRefused
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.discovery.bind_peer_port import open_sockets
from p2pmods.mesh.limits import MeshLimits
from p2pmods.mesh.links.pool import Links
from p2pmods.mesh.messages import Clients, ListClients
from p2pmods.protocol.directory.messages import ForwardToHome, Lookup
from p2pmods.protocol.transfer.limits import DownloadLimits
from p2pmods.protocol.transfer.messages import MOD, ZIP, GetFile, GetMetadata, GetVersions, Versions
from p2pmods.protocol.wire.codec import encode
from p2pmods.proxy.fetch.peers.activity import PeerActivity
from simulations import upstream_faults as faults
from tests.go_commands import go, project
from tests.mesh.downloads import FROM_PEERS, download, fetch_all
from tests.mesh.public_swarm import replace_public_swarm
from tests.polling import TIMEOUT, wait_until
from tests.world import WIDGET, noise, wait_offered, wait_until_connected

pytestmark = pytest.mark.slow

WIRELESS = ("bob", "cy", "di")
UNREACHABLE = "http://127.0.0.1:9"


@pytest.fixture(autouse=True)
def isolated_ports(monkeypatch):
    """The ports of the WIRELESS nodes, which cannot dial each other."""
    ports, open_link = set(), Links._open

    def open_and_note(listen, data, *others):
        sockets = open_sockets(listen, data, *others)
        if data.name in WIRELESS:
            ports.add(sockets.port)
        return sockets

    async def open_unless_isolated(links, endpoint, expect):
        if {links.port, endpoint.port} <= ports:
            raise PeerError(expect or "", "no route to host")
        return await open_link(links, endpoint, expect)

    replace_public_swarm(monkeypatch)
    monkeypatch.setattr("p2pmods.mesh.mesh.open_sockets", open_and_note)
    monkeypatch.setattr(Links, "_open", open_unless_isolated)
    return ports


@pytest.fixture(params=[{}, {"swarm": "public"}], ids=["team", "public"])
def swarm(request):
    return request.param


async def wait_settled(hub, *clients):
    """Wait until the clients rely on the hub, and all agree that it is the only director."""
    meshes = [node.node.mesh for node in (hub, *clients)]
    await wait_until(
        lambda: (
            all(mesh.isolation.hubs() for mesh in meshes[1:])
            and all(mesh.roles.machine.view.directors == {hub.node.node_id} for mesh in meshes)
        )
    )


async def start(cluster, swarm, **settings_of_cy):
    hub = await cluster.start("ann", **swarm)
    bob = await cluster.start("bob", hub, **swarm)
    cy = await cluster.start("cy", hub, **swarm, **settings_of_cy)
    await wait_settled(hub, bob, cy)
    return hub, bob, cy


async def cache(client, modules):
    for module in modules:
        await download(client, module)
        await client.wait_proven()
        await wait_offered(client, module)


def publish(world, count, size=100):
    modules = [ModuleVersion(f"example.org/m{number}", "v1.0.0") for number in range(count)]
    return [world.publish(module, text=noise(size)) for module in modules]


async def test_files_and_versions_of_another_client_arrive_in_an_outage(world, cluster, swarm):
    modules = publish(world, 6)
    _, bob, cy = await start(cluster, swarm, upstream=UNREACHABLE)
    await cache(bob, modules)
    world.upstream.fault("", faults.status(503))
    assert await cy.node.mesh.version_lists.ask(modules[0].path) == ["v1.0.0"]
    for module in modules:
        assert await download(cy, module) == FROM_PEERS


@pytest.mark.go
async def test_path_of_the_projects_owner_is_found_by_prefix(world, cluster):
    module = world.publish(ModuleVersion("example.com/lib", "v1.0.0"))  # The project is called example.com/main.
    _, bob, cy = await start(cluster, {"swarm": "public"}, upstream=UNREACHABLE)
    await cache(bob, [module])
    world.upstream.fault("", faults.status(503))
    await go(cy, project(world, [module]), "mod download")


async def test_many_concurrent_zips_are_downloaded_once(world, cluster):
    modules = publish(world, 24, size=20_000)
    _, bob, cy = await start(cluster, {})
    world.upstream.fault(".zip", faults.trickle(len(world.zips[modules[0]]) // 16, 0.25))
    async with trio.open_nursery() as nursery:
        for module in modules:
            nursery.start_soon(fetch_all, [bob, cy], module)
    assert world.request_count(".zip") == len(modules)


@pytest.mark.usefixtures("no_prefetch")
@pytest.mark.limits(mesh=MeshLimits(download=DownloadLimits(metadata_timeout=0.2)))
async def test_hub_with_a_slow_upstream_is_avoided_only_for_metadata(world, cluster):
    stalled, other, shared = publish(world, 3)
    _, bob, cy = await start(cluster, {})
    world.upstream.fault(f"{stalled.path}/@v/", faults.hang())
    for client in bob, cy:
        for module in stalled, other:
            assert await client.node.mesh.lookups.metadata(FileKey(module, FileKind.MOD), TIMEOUT) is None
    await fetch_all([bob, cy], shared)
    assert world.request_count(".zip") == 1


async def test_newcomer_becomes_a_director_only_if_it_is_wired(cluster):
    hub, bob, cy = await start(cluster, {})
    di = await cluster.start("di", hub)
    await wait_settled(hub, bob, cy, di)
    assert di.node.mesh.records.record.record.incarnation < bob.node.mesh.records.record.record.incarnation
    eve = await cluster.start("eve", hub)
    await wait_until(lambda: eve.node.mesh.records.is_director)


async def test_clients_become_directors_again_when_they_connect(cluster, isolated_ports):
    _, bob, cy = await start(cluster, {})
    isolated_ports.clear()
    await bob.node.mesh.links.dial(cy.node.mesh.local_addresses.best, deadline=trio.current_time() + TIMEOUT)
    await wait_until(lambda: bob.node.mesh.records.is_director and cy.node.mesh.records.is_director)


async def ask(client, hub, request):
    return await client.node.mesh.links.ask(hub.node.node_id, request, TIMEOUT)


async def test_hub_forwards_only_cache_queries_between_its_clients(cluster):
    hub, bob, cy = await start(cluster, {"swarm": "public"})
    eve = await cluster.start("eve", hub, swarm="public")
    await wait_until(lambda: eve.node.mesh.records.is_director)
    name, query, target = (WIDGET.path, WIDGET.version), encode(GetVersions(WIDGET.path)), bob.node.node_id
    assert await ask(cy, hub, ListClients()) == Clients((target,))
    assert await ask(cy, hub, ForwardToHome(target, query)) == Versions(())
    assert await ask(eve, hub, ListClients()) == Clients(())
    others = (GetFile(*name, ZIP, 0), GetMetadata(*name, MOD, False, 0, 0), Lookup(()), ForwardToHome(target, query))
    for sender, request in (
        (eve, ForwardToHome(target, query)),
        (cy, ForwardToHome(eve.node.node_id, query)),
        (cy, ForwardToHome("a" * 52, query)),
        *((cy, ForwardToHome(target, encode(other))) for other in others),
    ):
        with pytest.raises(PeerRefused, match="cannot forward"):
            await ask(sender, hub, request)


async def test_hub_limits_the_rate_of_queries(cluster, monkeypatch):
    monkeypatch.setattr("p2pmods.mesh.directory.forwarding.QUERIES_PER_PEER", (0.0, 1.0))
    hub, bob, cy = await start(cluster, {})
    request = ForwardToHome(bob.node.node_id, encode(GetVersions(WIDGET.path)))
    assert await ask(cy, hub, request) == Versions(())
    with pytest.raises(PeerRefused, match="cannot forward"):
        await ask(cy, hub, request)


async def test_ordinary_lan_has_no_hub(cluster):
    ann = await cluster.start("ann")
    nodes = [ann, await cluster.start("eve", ann), await cluster.start("fay", ann)]
    await wait_until_connected(*nodes)
    for node in nodes:
        assert (node.node.mesh.isolation.hubs(), node.node.mesh.isolation.clients()) == ((), [])


async def test_download_continues_upstream_when_the_hub_leaves(world, cluster):
    (module,) = publish(world, 1, size=200_000)
    hub, bob, cy = await start(cluster, {})
    world.upstream.fault(".zip", faults.trickle(len(world.zips[module]) // 12, 0.25))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(fetch_all, [bob, cy], module)
        await wait_until(lambda: any(hub.node.mesh.relay._in_flight))
        await cluster.stop(hub)
    assert world.request_count(".zip") == 2
    assert not cy.node.mesh.isolation.hubs()


def expects_many_downloaders(cluster, client):
    return PeerActivity(lambda: [client.node.mesh], cluster.nursery).has_many_downloaders()


async def test_isolated_client_assumes_that_others_are_downloading(cluster):
    _, _, cy = await start(cluster, {})
    assert expects_many_downloaders(cluster, cy)


async def test_firewalled_pair_does_not_assume_that(cluster, monkeypatch, isolated_ports):
    """With that assumption, a slow peer would get no hedge."""
    open_link = Links._open

    async def open_unless_firewalled(links, endpoint, expect):
        if endpoint.port in isolated_ports:
            raise PeerError(expect or "", "connection refused")
        return await open_link(links, endpoint, expect)

    monkeypatch.setattr(Links, "_open", open_unless_firewalled)
    ann = await cluster.start("ann")
    await cluster.start("eve", ann)
    bob, cy = await cluster.start("bob", ann), await cluster.start("cy", ann)
    await wait_until(lambda: all(len(node.node.mesh.roles.machine.view.directors) == 2 for node in (bob, cy)))
    with pytest.raises(PeerError):
        await ask(cy, bob, GetVersions(WIDGET.path))
    await wait_until(lambda: bob.node.mesh.isolation.hubs() and bob.node.mesh.roles.machine.is_firewalled)
    assert not expects_many_downloaders(cluster, bob)
