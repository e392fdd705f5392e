"""A large cluster of real nodes, simulated with so few director seats that the sixth node becomes a leaf."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
import trio

from p2pmods.base.errors import PeerRefused
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.limits import MeshLimits
from p2pmods.mesh.links.clearance import passing_on
from p2pmods.mesh.links.limits import LinkLimits
from p2pmods.protocol.directory.messages import ForwardToHome, LeafAdvert, Lookup, Replicate
from p2pmods.protocol.directory.rendezvous import homes
from p2pmods.protocol.membership.director_seats import Seats
from p2pmods.protocol.roles.machine import CROWD_POLL_INTERVAL
from p2pmods.protocol.transfer.messages import GetMetadata
from p2pmods.protocol.wire.codec import encode
from tests.mesh.downloads import download
from tests.polling import wait_until
from tests.world import WIDGET

DIRECTORS = 5
pytestmark = [
    pytest.mark.slow,
    pytest.mark.limits(
        mesh=MeshLimits(
            seats=Seats(crowd_threshold=DIRECTORS, target=DIRECTORS),
            links=LinkLimits(leaf_idle_timeout=0.0, idle_check_interval=1000),
        )
    ),
]


def view(client):
    return client.node.mesh.roles.machine.view


@pytest.fixture
async def directors(cluster):
    first = await cluster.start("d0")
    started = [first, *[await cluster.start(f"d{number}", first) for number in range(1, DIRECTORS)]]
    await wait_until(lambda: all(len(view(item).directors) == DIRECTORS for item in started))
    return started


async def start_leaf(room, name, directors, **settings):
    """Start a leaf, and wait until its only links are to its three directors."""
    client = await room.start(name, directors[0], **settings)
    links, best = client.node.mesh.links, homes(client.node_id.encode(), [item.node_id for item in directors])

    def is_settled():
        links.close_idle()
        return view(client).via_directors == best and links.linked() == set(best)

    # Otherwise a new link would be closed before its first request.
    await wait_until(lambda: view(client).via_directors == best)
    await wait_until(is_settled)
    return client


def versions_with_other_home(client, kind):
    """Yield versions whose first home is not one of this leaf's directors."""
    mesh = client.node.mesh
    for number in range(1000):
        module = ModuleVersion(WIDGET.path, f"v1.{number}.0")
        key = mesh.swarm.object_key(module) if kind is FileKind.ZIP else mesh.lookups._mod_key(module)
        if mesh.directory._rendezvous.homes(key)[0] not in view(client).via_directors:
            yield module


async def holders(client, module):
    return [item.node for item in await client.node.mesh.lookups.locate(FileKey(module, FileKind.ZIP))]


async def wait_for_providers(client, module, nodes):
    async def matches():
        return await holders(client, module) == nodes

    await wait_until(matches, interval=0.05)


@pytest.mark.long
async def test_node_that_joins_when_all_seats_are_taken_becomes_a_leaf(cluster, directors):
    leo = await start_leaf(cluster, "leo", directors)
    mesh = (await leo.status())["mesh"]
    assert (mesh["role"], mesh["crowded"]) == ("leaf", True)
    assert view(leo).directors == {item.node_id for item in directors}
    assert all(len(view(item).directors) == DIRECTORS for item in directors)


async def test_leaf_downloads_a_zip_that_another_leaf_cached_before_joining(world, cluster, directors):
    mia = await start_leaf(cluster, "mia", directors, offline=True)
    module = world.publish(next(versions_with_other_home(mia, FileKind.ZIP)))
    async with world.node("leo") as alone:
        await download(alone, module)
        await alone.wait_proven()
    leo = await start_leaf(cluster, "leo", directors, offline=True)
    await wait_for_providers(mia, module, [leo.node_id])
    response = await mia.file(module, "zip")
    assert (response.content, response.headers["P2pmods-Source"]) == (world.zips[module], "peer")


@pytest.mark.long
async def test_leaf_with_a_lease_learns_the_current_homes_immediately(world, cluster, directors):
    world.publish()
    leo = await start_leaf(cluster, "leo", directors)
    gone, *staying = sorted(directors, key=lambda item: item.node_id in view(leo).via_directors)
    await cluster.stop(gone)
    await wait_until(lambda: all(gone.node_id not in view(item).directors for item in staying))
    await download(leo)
    with trio.fail_after(CROWD_POLL_INTERVAL / 10):  # sooner than its next periodic refresh
        await wait_until(lambda: gone.node_id not in view(leo).directors)


@pytest.mark.long
async def test_homes_forget_a_leaf_that_has_left(world, cluster, directors):
    world.publish()
    async with world.node("leo") as alone:
        await download(alone)
        await alone.wait_proven()
    leo = await start_leaf(cluster, "leo", directors)
    await wait_for_providers(directors[0], WIDGET, [leo.node_id])
    await cluster.stop(leo)
    await wait_for_providers(directors[0], WIDGET, [])


@pytest.mark.long
async def test_leaf_stays_advertised_when_its_directors_leave(world, cluster, directors):
    world.publish()
    async with world.node("leo") as alone:
        await download(alone)
        await alone.wait_proven()
    leo = await start_leaf(cluster, "leo", directors, offline=True)
    gone = view(leo).via_directors[:2]
    for director in directors:
        if director.node_id in gone:
            await cluster.stop(director)
    staying = next(item for item in directors if item.node_id not in gone)
    await wait_until(lambda: view(staying).directors.isdisjoint(gone))
    await wait_for_providers(staying, WIDGET, [leo.node_id])


@pytest.mark.long
async def test_metadata_comes_from_its_home_without_a_direct_link(world, cluster, directors, monkeypatch):
    leo = await start_leaf(cluster, "leo", directors)
    module = world.publish(next(versions_with_other_home(leo, FileKind.MOD)))
    monkeypatch.setattr(leo.node.mesh.links, "is_linked", view(leo).via_directors.__contains__)
    request_spy = Mock(wraps=leo.node.mesh.links.request)
    monkeypatch.setattr(leo.node.mesh.links, "request", request_spy)
    home, metadata = await leo.node.mesh.lookups.metadata(FileKey(module, FileKind.MOD), 20)
    assert metadata.files.mod == f"module {module.path}\n".encode()
    sent = [call.args[1] for call in request_spy.call_args_list]
    assert [item.home for item in sent if isinstance(item, ForwardToHome)] == [home]
    assert not any(isinstance(item, GetMetadata) for item in sent)


async def test_director_forwards_only_directory_requests(cluster, directors):
    leo = await start_leaf(cluster, "leo", directors)
    via, home = view(leo).via_directors[:2]
    for request in (b"", b"\xc1", encode(Replicate(())), encode(ForwardToHome("a" * 52, b""))):
        with passing_on(), pytest.raises(PeerRefused, match="not a directory request"):
            await leo.node.mesh.links.request(via, ForwardToHome(home, request), deadline=trio.current_time() + 20)


async def test_leaf_neither_acts_as_a_home_nor_forwards_for_others(cluster, directors):
    leo, mia = await start_leaf(cluster, "leo", directors), await start_leaf(cluster, "mia", directors)
    links, via, lookup = leo.node.mesh.links, view(leo).via_directors[0], encode(Lookup((str(WIDGET),)))
    deadline = trio.current_time() + 20
    await links.dial(mia.node.mesh.local_addresses.best, deadline=deadline)
    advert = LeafAdvert(bytes(8), 0, True, leo.node.mesh.records.record.raw, (), ())
    for node, message in (
        (via, ForwardToHome(mia.node_id, lookup)),
        (mia.node_id, ForwardToHome(via, lookup)),
        (mia.node_id, advert),
    ):
        with pytest.raises(PeerRefused, match="director"):
            await links.request(node, message, deadline=deadline)
