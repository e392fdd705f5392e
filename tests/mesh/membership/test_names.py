"""A machine's name reaches colleagues and its own network, and nobody else; a hostile one does no harm."""

from __future__ import annotations

import socket
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods import __version__
from p2pmods.errors import MalformedData
from p2pmods.mesh.membership.names import Identification, MachineNames
from p2pmods.mesh.messages import Identify
from p2pmods.protocol.roles import discovery_effort
from p2pmods.protocol.wire.codec import decode, encode
from tests.mesh.samples import ANN, BOB, EVE
from tests.mesh.test_crowd import until
from tests.mesh.test_private_swarms import join, wait_members
from tests.mesh.world import world as links_world

if TYPE_CHECKING:
    from tests.world import Client, Room, World

NOWHERE = Path("/nowhere")

HOSTILE = (
    "<script>alert(1)</script>",
    "ada\x1b[31m",
    "ada\u202egnp.exe",  # turns the text after it round
    "ada\nALARM",
    "ada\u200b",
    " ada",
    "ada  9 ms",
    "a" * 64,
    "ada\ud800",
)


def told(**names: str | None) -> MachineNames:
    known = MachineNames(NOWHERE, "laptop")
    for node, name in zip((ANN, BOB, EVE), names.values(), strict=False):
        known.learn(node, Identify("1.0", name))
    return known


async def peers_of(client: Client, condition: Any) -> Any:
    """The peers of the node, once they are as wanted."""
    with trio.fail_after(20):
        while not condition(found := (await client.control("GET", "peers"))["peers"]):  # noqa: ASYNC110
            await trio.sleep(0.02)
    return found


async def test_colleagues_see_each_others_names_and_versions(world: World, room: Room) -> None:
    ann = await room.start("ann", name="Ada's laptop")
    bob = await room.start("bob", ann)
    [seen] = await peers_of(bob, lambda found: found and found[0]["name"])
    assert (seen["name"], seen["version"]) == ("Ada's laptop", __version__)
    [seen] = await peers_of(ann, lambda found: found and found[0]["version"])
    assert seen["name"] == (MachineNames(NOWHERE, None).own or None), "its host name by default"
    assert (await ann.status())["name"] == "Ada's laptop"


@pytest.mark.parametrize(
    ("changes", "name"), [({}, "ada"), ({"subnets": ()}, None), ({"tunnels": frozenset({"127.0.0.1"})}, None)]
)
async def test_in_the_public_swarm_only_this_network_is_told_a_name(
    world: World, room: Room, changes: dict[str, Any], name: str | None
) -> None:
    ann = await room.start("ann", name="ada")
    assert ann.node.mesh is not None
    ann.node.mesh.policy.is_public = True
    ann.node.mesh.presence = replace(ann.node.mesh.presence, **changes)
    bob = await room.start("bob", ann, name="ada" if name is None else "bob")
    [seen] = await peers_of(bob, lambda found: found and found[0]["version"])
    assert seen["name"] == name
    [seen] = await peers_of(ann, lambda found: found and found[0]["version"])
    assert seen["name"] == (name and "bob"), "nor may a stranger call itself as a colleague"


async def test_a_colleague_keeps_its_name_where_it_tells_none(world: World, room: Room) -> None:
    """The two also meet in a swarm in which the name is not told."""
    ann = await room.start("ann", name="ada")
    assert ann.node.mesh is not None
    ann.node.mesh.policy.is_public = True
    ann.node.mesh.presence = replace(ann.node.mesh.presence, subnets=())
    bob = await room.start("bob", ann)
    await peers_of(bob, lambda found: found and found[0]["version"])
    await join(ann)
    await join(bob, ann)
    await wait_members(bob)
    assert [peer["name"] for peer in await peers_of(bob, lambda found: found[0]["name"])] == ["ada"]
    [office] = [swarm for swarm in (await bob.status())["swarms"] if swarm["name"] == "office"]
    assert [node["name"] for node in office["nodes"]] == ["ada"]


async def test_with_enough_links_all_members_are_still_listed_and_get_their_names(
    world: World, room: Room, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(discovery_effort, "ENOUGH_LINKS", 1)
    ann = await room.start("ann", name="ada")
    bob, eve = await room.start("bob", ann), await room.start("eve", ann, name="eve")
    mesh, names = bob.node.mesh, bob.node.mesh.context.names
    await until(lambda: len(mesh.peers.known) == 2)

    def is_apart() -> bool:
        if (link := mesh.links.table.find(eve.node_id)) is not None:
            link.end("idle")
        return link is None

    await until(is_apart)
    for table in (names._names, names._versions):
        table.pop(eve.node_id, None)
    [swarm] = (await bob.status())["swarms"]
    assert {node["node_id"]: node["address"] for node in swarm["nodes"]} == dict.fromkeys(
        mesh.peers.known, "127.0.0.1"
    )
    nursery.start_soon(mesh._identification.meet_the_rest, 0.01, 0.01)
    await until(lambda: names.shown([eve.node_id]) == {eve.node_id: "eve"})


async def test_a_new_host_name_is_told_while_the_node_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "old.example.org")
    async with links_world(tmp_path) as w, trio.open_nursery() as nursery:
        ann, bob = await w.start(), await w.start()
        known = MachineNames(tmp_path, "")
        Identification(bob, known, lambda _here, _host: True)
        of_ann = Identification(ann, MachineNames(tmp_path, None), lambda _here, _host: True)
        await ann.dial(w.places[bob.node_id][0], deadline=trio.current_time() + 5)
        of_ann.tell(bob.node_id)
        nursery.start_soon(of_ann.run, 0.01)
        for name in ("old", "new"):
            monkeypatch.setattr(socket, "gethostname", lambda name=name: f"{name}.example.org")
            with trio.fail_after(10):
                while known.shown([ann.node_id]) != {ann.node_id: name}:  # noqa: ASYNC110 - no event tells
                    await trio.sleep(0.01)
        nursery.cancel_scope.cancel()


def test_the_id_stands_beside_a_name_that_could_mean_another() -> None:
    everybody = (ANN, BOB, EVE)
    assert told(ann="ada", bob="bob", eve="").shown(everybody) == {ANN: "ada", BOB: "bob"}
    assert told(ann="ada", bob="Ada").shown(everybody) == {ANN: f"ada ({ANN[:8]})", BOB: f"Ada ({BOB[:8]})"}
    assert told(ann="ada", bob="Ada").shown([ANN]) == {ANN: "ada"}
    for name in ("laptop", "outside", "This machine", "localhost", BOB[:8]):
        assert told(ann=name).shown(everybody) == {ANN: f"{name} ({ANN[:8]})"}


def test_a_machine_that_tells_no_name_any_more_has_none() -> None:
    known = told(ann="ada")
    known.learn(ANN, Identify("1.1", None))
    assert (known.shown([ANN]), known.version(ANN)) == ({ANN: "ada"}, "1.1")
    known.learn(ANN, Identify("1.1", ""))
    assert known.shown([ANN]) == {}


@pytest.mark.parametrize("name", HOSTILE)
def test_a_name_that_is_no_plain_line_is_refused(name: str) -> None:
    with pytest.raises(ValueError):
        Identify("1.0", name)
    good = encode(Identify("1.0", "ada"))
    bad = good[:-4] + b"\xa4a\x1b[m"
    assert decode(good) == Identify("1.0", "ada")
    with pytest.raises(MalformedData):
        decode(bad)


@pytest.mark.parametrize("version", ["", "1.0 <b>", "1" * 33, "\x1b[m"])
def test_a_version_that_is_none_is_refused(version: str) -> None:
    with pytest.raises(ValueError):
        Identify(version, None)
