"""Tests that members who miss a rotation get the new secret when they return, and that nobody else does."""

from __future__ import annotations

import json
import time
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.base.errors import PeerRefused
from p2pmods.config.state.joined_swarms import new_secret
from p2pmods.mesh.team.catch_up import CatchUpServer
from p2pmods.mesh.team.roster import (
    FORMER_SECRET_TTL,
    MEMBER_TTL,
    Roster,
    read_roster,
    roster_file,
    roster_path,
    write_roster,
)
from p2pmods.protocol.identity.key import id_from_public_key
from p2pmods.protocol.identity.records import Endpoint
from p2pmods.protocol.identity.swarm import Swarm
from p2pmods.protocol.membership.messages import (
    MAX_ABSENCE,
    MAX_ADDRESSES,
    MAX_FORMER_SECRETS,
    MAX_REVOKED,
    MAX_ROSTER,
    CatchUp,
    NewSecret,
    RosterEntry,
    Rotate,
)
from p2pmods.protocol.wire.codec import decode, encode
from tests.mesh.private_swarms import OFFICE, TEAM, get_zip, join, members, wait_members
from tests.mesh.team.rotation import make_older, rotate, saved_team, start_team, team_mesh
from tests.polling import wait_until

if TYPE_CHECKING:
    from pathlib import Path

    from tests.world import Client, Cluster, World

pytestmark = pytest.mark.slow

SWARM = Swarm(OFFICE.name, OFFICE.secret)
NODES = [id_from_public_key(i.to_bytes(32)) for i in range(MAX_ROSTER + 1)]


async def start(cluster: Cluster, name: str) -> Client:
    return await cluster.start(name, swarm=f"{name}s:{OFFICE.secret.hex()}", offline=True)


async def wait_caught_up(client: Client, teammate: Client) -> None:
    await wait_until(lambda: team_mesh(client).swarm == team_mesh(teammate).swarm)
    await wait_until(lambda: teammate.node_id in team_mesh(client).links.linked())


async def wait_refused(client: Client) -> None:
    """Wait until a teammate has told the node that its secret is stale, and check that it got no other."""

    async def is_stale() -> bool:
        swarms = (await client.control("GET", "swarms"))["swarms"]
        return bool(next(swarm for swarm in swarms if swarm["name"] == OFFICE.name)["is_secret_stale"])

    await wait_until(is_stale, interval=0.05)
    assert saved_team(client).secret == OFFICE.secret


async def test_member_catches_up_after_several_rotations_and_a_restart(world: World, cluster: Cluster) -> None:
    ann, bob, eve = await start_team(world, cluster)
    await cluster.stop(bob)
    await cluster.stop(eve)
    report = await ann.control("POST", "rotate/office", {"without": [eve.node_id[:8]]})
    assert (report["revoked"], [member["node_id"] for member in report["offline"]]) == ([eve.node_id], [bob.node_id])
    await rotate(ann)
    await cluster.stop(ann)
    ann = await cluster.start(
        "ann", swarm=f"anns:{OFFICE.secret.hex()}", module_cache=str(world.directory / "ann-cache"), offline=True
    )
    bob = await start(cluster, "bob")
    await wait_caught_up(bob, ann)
    assert await get_zip(bob, world) == 200
    eve = await start(cluster, "eve")
    await wait_refused(eve)

    async def is_alone() -> bool:  # Bob's mesh with the old secret may still have been running when Eve started.
        return await members(eve) == 0

    await wait_until(is_alone, interval=0.05)
    assert await get_zip(eve, world) == 503


async def test_late_member_drops_the_revoked_machine_under_any_key(world: World, cluster: Cluster) -> None:
    """Bob meets the thief first, and learns of the rotation only when Ann is back."""
    ann, bob, eve = await start_team(world, cluster)
    await cluster.stop(bob)
    await rotate(ann, eve.node_id)
    await cluster.stop(ann)
    bob, mallory = await start(cluster, "bob"), await start(cluster, "mallory")
    await join(mallory, bob, swarm=TEAM)
    await wait_members(bob, 2)
    ann = await start(cluster, "ann")
    await wait_caught_up(bob, ann)
    assert await rotate(bob) == {ann.node_id: None}
    assert not any({eve.node_id, mallory.node_id} & mesh.links.linked() for mesh in bob.node.swarms.meshes())
    await wait_refused(mallory)
    assert saved_team(eve).secret == OFFICE.secret


async def test_member_that_only_a_teammate_knows_catches_up_from_that_teammate(cluster: Cluster) -> None:
    ann, bob, cat = [await start(cluster, name) for name in ("ann", "bob", "cat")]
    await join(bob)
    await join(cat, bob)
    await wait_members(bob)
    await cluster.stop(cat)
    await join(ann, bob)
    await wait_members(ann)
    await rotate(ann)
    await cluster.stop(ann)
    await wait_caught_up(await start(cluster, "cat"), bob)


async def test_revoked_member_cannot_add_members_to_the_roster(world: World, cluster: Cluster) -> None:
    ann, bob, eve = await start_team(world, cluster)
    accomplice = NODES[0]
    eve.node.swarms.rotation._team(team_mesh(eve).swarm).roster.seen(accomplice, "", (), now=time.time())
    report = await ann.control("POST", "rotate/office", {"without": [eve.node_id]})
    assert (report["told"], report["offline"]) == ({bob.node_id: None}, [])
    assert accomplice not in ann.node.swarms.rotation._team(team_mesh(ann).swarm).roster.members


async def test_member_that_is_revoked_while_it_connects_gets_no_secret(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann, bob, eve = await start_team(world, cluster)
    await cluster.stop(bob)
    await cluster.stop(eve)
    await rotate(ann)
    offer, offered = CatchUpServer._offer, trio.Event()

    async def revoke_and_offer(server: CatchUpServer, node: str) -> None:
        server._roster.members.pop(node, None)  # As a rotation does. The member may have two connections.
        await offer(server, node)
        offered.set()

    monkeypatch.setattr(CatchUpServer, "_offer", revoke_and_offer)
    eve = await start(cluster, "eve")
    await wait_until(offered.is_set)
    assert saved_team(eve).secret == OFFICE.secret


async def test_member_from_the_swarm_setting_catches_up_and_keeps_the_secret(cluster: Cluster) -> None:
    setting = f"{OFFICE.name}:{OFFICE.secret.hex()}"
    ann = await cluster.start("ann", swarm=setting)
    bob = await cluster.start("bob", ann, swarm=setting)
    await wait_members(ann)
    await cluster.stop(bob)
    await rotate(ann)
    await rotate(ann)
    current = ann.node.swarms.team(OFFICE.name)
    assert current is not None
    bob = await cluster.start("bob", ann, swarm=setting)
    await wait_until(lambda: (mesh := bob.node.swarms.find_mesh(current.setting)) and mesh.links.linked())
    await cluster.stop(bob)
    bob = await cluster.start("bob", swarm=setting)
    assert [mesh.swarm.secret for mesh in bob.node.swarms.meshes()] == [current.secret]
    await wait_members(bob)


@pytest.mark.parametrize("is_older_release", [False, True])
async def test_online_only_rotation_excludes_offline_members_for_good(
    world: World, cluster: Cluster, is_older_release: bool
) -> None:
    ann, bob, eve = await start_team(world, cluster)
    await cluster.stop(eve)
    if is_older_release:
        message = NewSecret(new_secret(OFFICE.secret), None, ())
        await team_mesh(bob).links.request(ann.node_id, message, deadline=trio.current_time() + 10)
    else:
        await rotate(bob, online_only=True)
    await cluster.stop(bob)
    report = await ann.control("POST", "rotate/office", {})
    assert eve.node_id not in [member["node_id"] for member in report["offline"]]
    await wait_refused(await start(cluster, "eve"))


async def test_older_member_gets_no_secret_that_it_could_pass_to_a_revoked_one(
    world: World, cluster: Cluster
) -> None:
    ann, bob, eve = await start_team(world, cluster)
    mallory = await start(cluster, "mallory")
    await join(mallory, ann, swarm=TEAM)
    await wait_members(ann, 3)
    make_older(bob)
    report = await ann.control("POST", "rotate/office", {"without": [eve.node_id, mallory.node_id]})
    assert "too old" in report["told"][bob.node_id]
    assert saved_team(bob).secret == OFFICE.secret


async def test_former_secret_cannot_be_used_to_move_an_updated_member(world: World, cluster: Cluster) -> None:
    """Eve is still on Ann's roster, but has followed a different rotation."""
    ann, bob, eve = await start_team(world, cluster)
    await cluster.stop(bob)
    del team_mesh(eve).links._handlers[Rotate], team_mesh(eve).links._handlers[NewSecret]
    links, answers = team_mesh(eve).links, list[str]()

    async def counter(call: Any) -> None:
        other = new_secret(OFFICE.secret)
        for message in (CatchUp((other,), (), ()), Rotate(other, (), (), True, ()), NewSecret(other, None, ())):
            with pytest.raises(PeerRefused) as refused:
                await links.request(call.peer, message, deadline=trio.current_time() + 10)
            answers.append(refused.value.text)

    links._handlers[CatchUp] = counter
    await rotate(ann)
    secret = saved_team(ann).secret
    team_mesh(eve).links.reset("reconnect")
    await wait_until(lambda: len(answers) >= 3)
    assert "different new secret" in answers[0]
    assert saved_team(ann).secret == secret


@pytest.mark.parametrize("body", [{"without": ["a"] * (MAX_REVOKED + 1)}, {"without": [""]}, {"online_only": "no"}])
async def test_invalid_request_changes_nothing(cluster: Cluster, body: object) -> None:
    ann = await cluster.start("ann")
    await join(ann)
    response = await ann.http.post(
        "/-/api/v1/rotate/office", json=body, headers={"Authorization": f"Bearer {ann.secret}"}
    )
    assert (response.status_code, saved_team(ann).secret) == (400, OFFICE.secret)


def test_largest_roster_fits_in_a_message_and_in_its_file(tmp_path: Path) -> None:
    roster = Roster(SWARM)
    addresses = (Endpoint("2001:db80:1111:2222:3333:4444:5555:6666", 65535),) * MAX_ADDRESSES
    for i, node in enumerate(NODES):
        roster.seen(node, "\U0001f4bb" * 60 + "abc", addresses, now=i)
    assert list(roster.members) == NODES[:0:-1], "the member that was seen longest ago is dropped"
    write_roster(roster_file(tmp_path, roster.swarm), roster)
    assert read_roster(tmp_path, SWARM) == roster
    entries = tuple(RosterEntry(node, b"x" * 63, MAX_ABSENCE) for node in roster.members)
    for message in (
        Rotate(SWARM.secret, entries, tuple(NODES[:MAX_REVOKED]), True, addresses),
        CatchUp((SWARM.secret,) * MAX_FORMER_SECRETS, entries, addresses),
    ):
        assert decode(encode(message)) == message


def test_former_secrets_and_members_expire() -> None:
    roster = Roster(SWARM)
    roster.seen(NODES[0], "ann", (), now=0)
    roster.rotate([b"1" * 32], NODES, now=0)
    roster.expire(now=FORMER_SECRET_TTL - 1)
    assert roster.successors(SWARM) == (b"1" * 32,)
    roster.expire(now=FORMER_SECRET_TTL)
    assert (roster.successors(SWARM), list(roster.members)) == ((), NODES[:1])
    roster.expire(now=MEMBER_TTL)
    assert not roster.members
    roster.rotate([bytes([i]) * 32 for i in range(20)], (), now=0)
    assert len(roster.former) == MAX_FORMER_SECRETS


def test_hostile_name_is_dropped() -> None:
    roster = Roster(SWARM)
    roster.merge([RosterEntry(NODES[0], b"\x1b]0;x\x07\xff", 1)], now=5)
    assert roster.members[NODES[0]].name == ""


@pytest.mark.parametrize(
    "damage",
    [{"tag": "other"}, {"members": [[]]}, {"members": None}, {"former": [{"secret": "00", "replaced_at": 0}]}],
)
def test_damaged_or_outdated_roster_admits_nobody(tmp_path: Path, damage: dict[str, object]) -> None:
    roster = Roster(SWARM)
    roster.seen(NODES[0], "ann", (), now=0)
    write_roster(roster_file(tmp_path, roster.swarm), roster)
    path = roster_path(tmp_path, SWARM.name)
    path.write_text(json.dumps(json.loads(path.read_text()) | damage))
    assert read_roster(tmp_path, SWARM) == Roster(SWARM)


def test_expired_member_that_returns_keeps_its_name() -> None:
    roster = Roster(SWARM)
    roster.seen(NODES[0], "ann", (), now=0)
    roster.expire(now=MEMBER_TTL)
    roster.seen(NODES[0], "", (), now=MEMBER_TTL)
    assert roster.members[NODES[0]].name == "ann"
