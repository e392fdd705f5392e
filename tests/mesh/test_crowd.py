"""A crowd of real nodes, with so few seats that six make one."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
import trio

from p2pmods.errors import PeerRefused
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.limits import MeshLimits
from p2pmods.mesh.links.limits import LinkLimits
from p2pmods.protocol.directory.messages import AdvertThrough, AskHome, Entrust, Lookup
from p2pmods.protocol.directory.rendezvous import homes
from p2pmods.protocol.membership.seats import Seats
from p2pmods.protocol.roles.machine import CROWD_REFRESH
from p2pmods.protocol.transfer.messages import GetSmall
from p2pmods.protocol.wire.codec import encode
from tests.mesh.test_two_nodes import download
from tests.world import WIDGET

DIRECTORS = 5
pytestmark = pytest.mark.limits(
    mesh=MeshLimits(seats=Seats(crowd=DIRECTORS, enough=DIRECTORS), links=LinkLimits(idle_of_leaf=0.0, tick=1000))
)


async def until(is_so):
    with trio.fail_after(30):
        while not is_so():  # noqa: ASYNC110 - the mesh has no event for it
            await trio.sleep(0.02)


def view(client):
    return client.node.mesh.roles.machine.view


@pytest.fixture
async def directors(room):
    first = await room.start("d0")
    started = [first, *[await room.start(f"d{number}", first) for number in range(1, DIRECTORS)]]
    await until(lambda: all(len(view(one).directors) == DIRECTORS for one in started))
    return started


async def leaf(room, name, directors, **settings):
    """It has no other link than to its three directors."""
    client = await room.start(name, directors[0], **settings)
    links, best = client.node.mesh.links, homes(client.node_id.encode(), [one.node_id for one in directors])

    def is_settled():
        links.tidy()
        return view(client).through == best and links.linked() == set(best)

    await until(lambda: view(client).through == best)  # or a new link would be ended before its first question
    await until(is_settled)
    return client


def at_far_home(client, kind):
    """Versions whose first home is no director of this leaf."""
    mesh = client.node.mesh
    for number in range(1000):
        module = ModuleVersion(WIDGET.path, f"v1.{number}.0")
        key = mesh.swarm.object_key(module) if kind is FileKind.ZIP else mesh.peers._mod_key(module)
        if mesh._rendezvous.homes(key)[0] not in view(client).through:
            yield module


async def holders(client, module):
    return [one.node for one in await client.node.mesh.peers.locate(FileKey(module, FileKind.ZIP))]


async def wait_held(client, module, nodes):
    with trio.fail_after(30):
        while await holders(client, module) != nodes:  # noqa: ASYNC110
            await trio.sleep(0.05)


async def test_who_comes_when_the_seats_are_taken_is_a_leaf_and_says_so(room, directors):
    leo = await leaf(room, "leo", directors)
    mesh = (await leo.status())["mesh"]
    assert (mesh["role"], mesh["crowded"]) == ("leaf", True)
    assert view(leo).directors == {one.node_id for one in directors}
    assert all(len(view(one).directors) == DIRECTORS for one in directors)


async def test_a_leaf_gets_what_another_leaf_had_before_it_came_though_the_upstream_is_gone(world, room, directors):
    mia = await leaf(room, "mia", directors, offline=True)
    module = world.publish(next(at_far_home(mia, FileKind.ZIP)))
    async with world.node("leo") as alone:
        await download(alone, module)
        await alone.wait_proven()
    leo = await leaf(room, "leo", directors, offline=True)
    await wait_held(mia, module, [leo.node_id])
    answer = await mia.file(module, "zip")
    assert (answer.content, answer.headers["P2pmods-Source"]) == (world.zips[module], "peer")


async def test_a_leaf_that_fetches_for_all_learns_at_once_who_the_homes_are(world, room, directors):
    world.publish()
    leo = await leaf(room, "leo", directors)
    gone, *staying = sorted(directors, key=lambda one: one.node_id in view(leo).through)
    await room.stop(gone)
    await until(lambda: all(gone.node_id not in view(one).directors for one in staying))
    await download(leo)
    with trio.fail_after(CROWD_REFRESH / 10):  # the soonest that it would ask otherwise
        await until(lambda: gone.node_id not in view(leo).directors)


async def test_homes_forget_a_leaf_that_has_gone(world, room, directors):
    world.publish()
    async with world.node("leo") as alone:
        await download(alone)
        await alone.wait_proven()
    leo = await leaf(room, "leo", directors)
    await wait_held(directors[0], WIDGET, [leo.node_id])
    await room.stop(leo)
    await wait_held(directors[0], WIDGET, [])


async def test_a_leaf_stays_known_when_its_directors_go(world, room, directors):
    world.publish()
    async with world.node("leo") as alone:
        await download(alone)
        await alone.wait_proven()
    leo = await leaf(room, "leo", directors, offline=True)
    gone = view(leo).through[:2]
    for director in directors:
        if director.node_id in gone:
            await room.stop(director)
    staying = next(one for one in directors if one.node_id not in gone)
    await until(lambda: view(staying).directors.isdisjoint(gone))
    await wait_held(staying, WIDGET, [leo.node_id])


async def test_small_files_come_from_their_home_without_a_link_to_it(world, room, directors, monkeypatch):
    leo = await leaf(room, "leo", directors)
    module = world.publish(next(at_far_home(leo, FileKind.MOD)))
    monkeypatch.setattr(leo.node.mesh.links, "is_linked", view(leo).through.__contains__)
    asked = Mock(wraps=leo.node.mesh.links.request)
    monkeypatch.setattr(leo.node.mesh.links, "request", asked)
    home, small = await leo.node.mesh.peers.small(FileKey(module, FileKind.MOD), 20)
    assert small.files.mod == f"module {module.path}\n".encode()
    sent = [call.args[1] for call in asked.call_args_list]
    assert [one.home for one in sent if isinstance(one, AskHome)] == [home]
    assert not any(isinstance(one, GetSmall) for one in sent)


async def test_a_director_passes_on_nothing_but_questions_for_homes(room, directors):
    leo = await leaf(room, "leo", directors)
    via, home = view(leo).through[:2]
    for question in (b"", b"\xc1", encode(Entrust(())), encode(AskHome("a" * 52, b""))):
        with pytest.raises(PeerRefused, match="not a directory request"):
            await leo.node.mesh.links.request(via, AskHome(home, question), deadline=trio.current_time() + 20)


async def test_a_leaf_is_neither_asked_as_a_home_nor_speaks_for_others(room, directors):
    leo, mia = await leaf(room, "leo", directors), await leaf(room, "mia", directors)
    links, via, lookup = leo.node.mesh.links, view(leo).through[0], encode(Lookup((str(WIDGET),)))
    deadline = trio.current_time() + 20
    await links.dial(mia.node.mesh.presence.best, deadline=deadline)
    advert = AdvertThrough(bytes(8), 0, True, leo.node.mesh.own_record.record.raw, (), ())
    for node, message in (
        (via, AskHome(mia.node_id, lookup)),
        (mia.node_id, AskHome(via, lookup)),
        (mia.node_id, advert),
    ):
        with pytest.raises(PeerRefused, match="director"):
            await links.request(node, message, deadline=deadline)
