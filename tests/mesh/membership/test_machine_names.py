"""Tests that a machine's name reaches only teammates and its own network, and that hostile names are rejected."""

from __future__ import annotations

import socket
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods import __version__
from p2pmods.base.errors import MalformedData
from p2pmods.mesh.membership.machine_names import Identification, MachineNames
from p2pmods.mesh.messages import Identify
from p2pmods.protocol.roles import discovery_effort
from p2pmods.protocol.wire.codec import decode, encode
from tests.mesh.link_pools import open_link_pools
from tests.mesh.private_swarms import join, wait_members
from tests.mesh.samples import ANN, BOB, EVE
from tests.polling import wait_until

if TYPE_CHECKING:
    from tests.world import Client, Cluster, World

NOWHERE = Path("/nowhere")

HOSTILE_NAMES = (
    "<script>alert(1)</script>",
    "ada\x1b[31m",
    "ada\u202egnp.exe",  # reverses the text that follows it
    "ada\nALARM",
    "ada\u200b",
    " ada",
    "ada  9 ms",
    "a" * 64,
    "ada\ud800",
)


def learned_names(**names: str | None) -> MachineNames:
    known = MachineNames(NOWHERE, "laptop")
    for node, name in zip((ANN, BOB, EVE), names.values(), strict=False):
        known.learn(node, Identify("1.0", name))
    return known


async def wait_peers(client: Client, condition: Any) -> Any:
    """Wait until the node's list of peers satisfies `condition`, and return the list."""

    async def matching_peers() -> Any:
        found = (await client.control("GET", "peers"))["peers"]
        return found if condition(found) else None

    return await wait_until(matching_peers)


@pytest.mark.slow
async def test_teammates_see_each_others_names_and_versions(world: World, cluster: Cluster) -> None:
    ann = await cluster.start("ann", name="Ada's laptop")
    bob = await cluster.start("bob", ann)
    [seen] = await wait_peers(bob, lambda found: found and found[0]["name"])
    assert (seen["name"], seen["version"]) == ("Ada's laptop", __version__)
    [seen] = await wait_peers(ann, lambda found: found and found[0]["version"])
    assert seen["name"] == (MachineNames(NOWHERE, None).own_name or None), "its host name by default"
    assert (await ann.status())["name"] == "Ada's laptop"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "name"), [({}, "ada"), ({"subnets": ()}, None), ({"vpn_addresses": frozenset({"127.0.0.1"})}, None)]
)
async def test_public_swarm_exchanges_names_only_on_the_local_network(
    world: World, cluster: Cluster, changes: dict[str, Any], name: str | None
) -> None:
    ann = await cluster.start("ann", name="ada")
    assert ann.node.mesh is not None
    ann.node.mesh.policy.is_public = True
    ann.node.mesh.local_addresses = replace(ann.node.mesh.local_addresses, **changes)
    bob = await cluster.start("bob", ann, name="ada" if name is None else "bob")
    [seen] = await wait_peers(bob, lambda found: found and found[0]["version"])
    assert seen["name"] == name
    [seen] = await wait_peers(ann, lambda found: found and found[0]["version"])
    assert seen["name"] == (name and "bob"), "a remote peer may not impersonate a nearby one"


@pytest.mark.slow
async def test_only_a_team_gets_the_host_name(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "adas-laptop")
    ann = await cluster.start("ann")
    assert ann.node.mesh is not None
    ann.node.mesh.policy.is_public = True
    bob = await cluster.start("bob", ann, name="bob")
    [seen] = await wait_peers(bob, lambda found: found and found[0]["version"])
    assert seen["name"] is None
    assert bob.node.mesh.context.names.is_neighbor(ann.node_id), "it is still known to be on this network"
    await join(ann)
    await join(bob, ann)
    assert [peer["name"] for peer in await wait_peers(bob, lambda found: found[0]["name"])] == ["adas-laptop"]


@pytest.mark.slow
async def test_teammate_keeps_its_name_in_a_swarm_where_it_withholds_it(world: World, cluster: Cluster) -> None:
    """The two nodes also share a swarm in which the name is withheld."""
    ann = await cluster.start("ann", name="ada")
    assert ann.node.mesh is not None
    ann.node.mesh.policy.is_public = True
    ann.node.mesh.local_addresses = replace(ann.node.mesh.local_addresses, subnets=())
    bob = await cluster.start("bob", ann)
    await wait_peers(bob, lambda found: found and found[0]["version"])
    await join(ann)
    await join(bob, ann)
    await wait_members(bob)
    assert [peer["name"] for peer in await wait_peers(bob, lambda found: found[0]["name"])] == ["ada"]
    [office] = [swarm for swarm in (await bob.status())["swarms"] if swarm["name"] == "office"]
    assert [node["name"] for node in office["nodes"]] == ["ada"]


@pytest.mark.slow
async def test_unlinked_members_are_listed_and_identified(
    world: World, cluster: Cluster, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(discovery_effort, "ENOUGH_LINKS", 1)
    ann = await cluster.start("ann", name="ada")
    bob, eve = await cluster.start("bob", ann), await cluster.start("eve", ann, name="eve")
    mesh, names = bob.node.mesh, bob.node.mesh.context.names
    await wait_until(lambda: len(mesh.lookups.other_directors) == 2)

    def is_unlinked() -> bool:
        if (link := mesh.links.table.find(eve.node_id)) is not None:
            link.end("idle")
        return link is None

    await wait_until(is_unlinked)
    for table in (names._names, names._versions):
        table.pop(eve.node_id, None)
    [swarm] = (await bob.status())["swarms"]
    assert {node["node_id"]: node["address"] for node in swarm["nodes"]} == dict.fromkeys(
        mesh.lookups.other_directors, "127.0.0.1"
    )
    nursery.start_soon(mesh._identification.identify_unlinked_members, 0.01, 0.01)
    await wait_until(lambda: names.display_names([eve.node_id]) == {eve.node_id: "eve"})


async def test_changed_host_name_is_sent_while_the_node_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "old.example.org")
    async with open_link_pools(tmp_path) as pools, trio.open_nursery() as nursery:
        ann, bob = await pools.start(), await pools.start()
        known = MachineNames(tmp_path, "")
        Identification(bob, known, lambda _here, _host: True)
        identification = Identification(ann, MachineNames(tmp_path, None), lambda _here, _host: True)
        await ann.dial(pools.endpoints[bob.node_id][0], deadline=trio.current_time() + 5)
        identification.identify_to(bob.node_id)
        nursery.start_soon(identification.run, 0.01)
        for name in ("old", "new"):
            monkeypatch.setattr(socket, "gethostname", lambda name=name: f"{name}.example.org")
            await wait_until(lambda name=name: known.display_names([ann.node_id]) == {ann.node_id: name})
        nursery.cancel_scope.cancel()


def test_ambiguous_name_is_shown_with_the_node_id() -> None:
    everybody = (ANN, BOB, EVE)
    assert learned_names(ann="ada", bob="bob", eve="").display_names(everybody) == {ANN: "ada", BOB: "bob"}
    assert learned_names(ann="ada", bob="Ada").display_names(everybody) == {
        ANN: f"ada ({ANN[:8]})",
        BOB: f"Ada ({BOB[:8]})",
    }
    assert learned_names(ann="ada", bob="Ada").display_names([ANN]) == {ANN: "ada"}
    for name in ("laptop", "outside", "This machine", "localhost", BOB[:8]):
        assert learned_names(ann=name).display_names(everybody) == {ANN: f"{name} ({ANN[:8]})"}


def test_empty_name_clears_the_known_name_but_a_withheld_one_does_not() -> None:
    known = learned_names(ann="ada")
    known.learn(ANN, Identify("1.1", None))
    assert (known.display_names([ANN]), known.version(ANN)) == ({ANN: "ada"}, "1.1")
    known.learn(ANN, Identify("1.1", ""))
    assert known.display_names([ANN]) == {}


@pytest.mark.parametrize("name", HOSTILE_NAMES)
def test_name_that_is_not_plain_text_is_rejected(name: str) -> None:
    with pytest.raises(ValueError):
        Identify("1.0", name)
    good = encode(Identify("1.0", "ada"))
    bad = good[:-4] + b"\xa4a\x1b[m"
    assert decode(good) == Identify("1.0", "ada")
    with pytest.raises(MalformedData):
        decode(bad)


@pytest.mark.parametrize("version", ["", "1.0 <b>", "1" * 33, "\x1b[m"])
def test_invalid_version_is_rejected(version: str) -> None:
    with pytest.raises(ValueError):
        Identify(version, None)
