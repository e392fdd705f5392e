"""In a swarm that shares private paths, members get a version at first sight by the manifests that others signed."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from p2pmods.config.joined_swarms import OwnSwarm
from p2pmods.errors import PeerRefused
from p2pmods.gomod.module import ModuleVersion
from p2pmods.gomod.patterns import Patterns
from p2pmods.mesh.directory.neighbor_queries import MORE_VOUCHERS
from p2pmods.protocol.transfer.messages import GetManifest, Vouched
from tests.mesh.test_private_swarms import join, wait_members
from tests.mesh.transfer.test_by_hash import command, fill_module_cache, go_sum
from tests.world import Client, Room, World, zip_h1

LIB = ModuleVersion("corp.example/lib", "v1.2.0")
TEAM = OwnSwarm("team", b"\x0e" * 32, patterns=Patterns("corp.example"))


async def start(room: Room, name: str, *others: Client, **settings: Any) -> Client:
    """A member of the team. What is private comes from the company's proxy."""
    settings = {"swarm": f"{name}:{TEAM.secret.hex()}", "no_proxy": "", "no_sumdb": "corp.example", **settings}
    client = await room.start(name, **settings)
    await join(client, *others, swarm=TEAM)
    await wait_members(client, len(others), TEAM.name)
    return client


async def take(client: Client, module: ModuleVersion = LIB) -> set[int]:
    """Get all files of a module as go does; the status codes."""
    return {(await client.file(module, kind)).status_code for kind in ("info", "mod", "zip")}


async def test_the_first_sight_of_a_private_module_needs_one_signature(world: World, room: Room) -> None:
    world.publish(LIB, recorded=False)
    ann = await start(room, "ann")
    bob = await start(room, "bob", ann, offline=True)
    assert await take(bob) != {200}
    assert await take(ann) == {200}
    assert await take(bob) == {200}
    assert (await bob.file(LIB, "zip")).content == world.zips[LIB]
    report = await bob.why(LIB)
    assert {item["kind"]: item.get("signers") for file in report["files"] for item in file["evidence"]} == {
        "peer": None,
        "signed": [ann.node_id],
    }
    assert [one["to"] for one in (await ann.why(LIB))["given"]] == [bob.node_id]


async def test_what_somebody_got_first_goes_on_to_others(world: World, room: Room) -> None:
    """Without the one who signed it."""
    world.publish(LIB, recorded=False)
    ann = await start(room, "ann")
    assert await take(ann) == {200}
    bob = await start(room, "bob", ann, offline=True)
    assert await take(bob) == {200}
    await room.stop(ann)
    cid = await start(room, "cid", bob, offline=True)
    assert await take(cid) == {200}
    assert (await cid.get(f"/{LIB.path}/@v/list")).text == "v1.2.0\n"
    assert (await cid.get(f"/{LIB.path}/@latest")).json()["Version"] == "v1.2.0"


async def test_need_asks_for_so_many_named_signers(world: World, room: Room) -> None:
    world.publish(LIB, recorded=False)
    ann, cid = await start(room, "ann"), await start(room, "cid")
    assert await take(ann) == {200}
    named = {"offline": True, "signers": [ann.node_id, cid.node_id], "need": 2}
    bob = await start(room, "bob", ann, cid, **named)
    answer = await bob.file(LIB, "mod")
    assert answer.status_code == 403
    assert f"1 of 2 required signatures (signed by {ann.node_id[:8]}" in answer.text
    await room.stop(ann)
    assert await take(cid) == {200}  # from the origin, as nobody else has it now
    ann = await start(room, "ann", cid)
    await join(bob, ann, cid, swarm=TEAM)
    await wait_members(bob, 2, TEAM.name)
    assert await take(bob) == {200}
    await room.stop(bob)
    bob = await room.start("bob", no_sumdb="corp.example", offline=True, signers=[cid.node_id])
    assert await take(bob) == {200}
    await room.stop(bob)
    bob = await room.start("bob", no_sumdb="corp.example", offline=True, signers=[bob.node_id])
    assert 200 not in {(await bob.file(LIB, kind)).status_code for kind in ("mod", "zip")}


async def test_two_signed_contents_are_an_alarm_everywhere(world: World, room: Room) -> None:
    world.publish(LIB, recorded=False)
    ann, cid = await start(room, "ann"), await start(room, "cid")
    assert await take(ann) == {200}
    first = zip_h1(LIB, world.zips[LIB])
    world.publish(LIB, b"package lib // changed\n", recorded=False)
    assert await take(cid) == {200}
    second = zip_h1(LIB, world.zips[LIB])
    bob = await start(room, "bob", ann, cid, offline=True)
    answer = await bob.file(LIB, "zip")
    assert answer.status_code == 403
    assert first in answer.text
    assert second in answer.text
    for client in (ann, bob, cid):
        with trio.fail_after(10):
            while not (alarms := (await client.status())["alarms"]):  # noqa: ASYNC110 - HTTP brings no event
                await trio.sleep(0.02)
        assert [alarm["id"] for alarm in alarms] == [f"signed:{LIB}"]
        assert len((await client.why(LIB))["alarms"]) == 1
    get = await command(bob, f"{LIB.path} {LIB.version} {second}\n")
    assert (await get(LIB, "zip")).content == world.zips[LIB]
    await bob.control("POST", "clear", {"alarms": [f"signed:{LIB}"]})
    assert (await bob.file(LIB, "zip")).status_code == 403
    assert (await bob.status())["alarms"] == []


@pytest.mark.parametrize("is_slower", [False, True])
async def test_whose_word_does_not_count_keeps_out_nobody_whose_word_does(
    world: World, room: Room, monkeypatch: pytest.MonkeyPatch, is_slower: bool
) -> None:
    """Not by signing other content, nor by being the first to answer; and what counts goes on to others."""
    world.publish(LIB, recorded=False)
    ann, eve = await start(room, "ann"), await start(room, "eve")
    assert await take(ann) == {200}
    signed = world.zips[LIB]
    world.publish(LIB, b"package lib // changed\n", recorded=False)
    assert await take(eve) == {200}
    if is_slower:
        vouch = ann.node.swarms.meshes()[1].context.peer_files.vouch

        async def late(module: ModuleVersion) -> Vouched | None:
            await trio.sleep(2 * MORE_VOUCHERS)
            return await vouch(module)

        monkeypatch.setattr(ann.node.swarms.meshes()[1].context.peer_files, "vouch", late)
    named = {"offline": True, "signers": [ann.node_id]}
    bob = await start(room, "bob", ann, eve, **named)
    assert await take(bob) == {200}
    await room.stop(ann)
    await room.stop(eve)
    cid = await start(room, "cid", bob, **named)
    assert await take(cid) == {200}
    assert (await cid.file(LIB, "zip")).content == signed
    assert (await cid.status())["alarms"] == []


async def test_versions_that_one_member_makes_up_keep_those_of_others_in_the_list(
    world: World, room: Room, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.publish(LIB, recorded=False)
    ann, eve = await start(room, "ann"), await start(room, "eve")
    assert await take(ann) == {200}
    made_up = [f"v1.9.{number}" for number in range(200)]
    [mesh] = eve.node.swarms.meshes()[1:]
    monkeypatch.setattr(mesh.version_lists, "_deliverable", lambda _path: made_up)
    bob = await start(room, "bob", ann, eve, offline=True)
    assert (await bob.get(f"/{LIB.path}/@v/list")).text == f"{LIB.version}\n"


async def test_what_was_taken_on_a_word_that_does_not_count_any_more_gives_way(world: World, room: Room) -> None:
    world.publish(LIB, recorded=False)
    eve = await start(room, "eve")
    assert await take(eve) == {200}
    bob = await start(room, "bob", eve, offline=True)
    assert await take(bob) == {200}
    await room.stop(bob)
    await room.stop(eve)
    world.publish(LIB, b"package lib // changed\n", recorded=False)
    ann = await start(room, "ann")
    assert await take(ann) == {200}
    for mesh in (True, False):
        bob = await room.start("bob", no_sumdb="corp.example", offline=True, signers=[ann.node_id], mesh=mesh)
        if mesh:
            await join(bob, ann, swarm=TEAM)
            await wait_members(bob, 1, TEAM.name)
        assert await take(bob) == {200}
        assert (await bob.file(LIB, "zip")).content == world.zips[LIB]
        await room.stop(bob)


async def test_a_member_of_another_swarm_cannot_tell_what_exists(world: World, room: Room) -> None:
    world.publish(LIB, recorded=False)
    ann = await start(room, "ann")
    assert await take(ann) == {200}
    other = OwnSwarm("other", b"\x0d" * 32, patterns=Patterns("corp.example"))
    eve = await room.start("eve", offline=True)
    await join(ann, swarm=other)
    await join(eve, ann, swarm=other)
    await wait_members(eve, 1, other.name)
    [mesh] = eve.node.swarms.meshes()[1:]
    said = []
    for version in (LIB.version, "v1.9.9"):
        with pytest.raises(PeerRefused) as refused:
            await mesh.links.request(ann.node_id, GetManifest(LIB.path, version), deadline=trio.current_time() + 5)
        said.append((refused.value.code, refused.value.text))
    assert said[0] == said[1]


async def test_what_nobody_signed_is_had_by_the_hash_in_go_sum_alone(world: World, room: Room) -> None:
    """The module cache of a colleague who got it from another one says nothing of an origin."""
    world.publish(LIB, recorded=False)
    cache = fill_module_cache(world, world.directory / "cache", LIB)
    ann = await start(room, "ann", module_cache=str(cache), offline=True)
    bob = await start(room, "bob", ann)
    get = await command(bob, go_sum(world, LIB))
    answers = [await get(LIB, kind) for kind in ("info", "mod", "zip")]
    assert [answer.status_code for answer in answers] == [200] * 3
    assert world.asked(LIB.path) == 0, "its origin may be down"
