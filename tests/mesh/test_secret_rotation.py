"""A swarm goes on under another secret: nobody notices but the member that is put out."""

from __future__ import annotations

import socket
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.config.joined_swarms import PrivateSwarm, new_secret, read_joined_swarms
from p2pmods.errors import PeerError, PeerRefused
from p2pmods.gomod.module import ModuleVersion
from p2pmods.mesh.limits import MemberLimits, MeshLimits
from p2pmods.protocol.identity.records import Endpoint
from p2pmods.protocol.membership.messages import NewSecret
from tests.mesh.test_private_swarms import OFFICE, TEAM, get_zip, join, members, wait_members
from tests.mesh.transfer.test_by_hash import command, fill_module_cache, go_sum
from tests.world import WIDGET, Client, Room, World, noise, wait_met

if TYPE_CHECKING:
    from p2pmods.mesh.mesh import Mesh


def mesh_of(client: Client, name: str = OFFICE.name) -> Mesh:
    """The mesh under the newest secret."""
    return [mesh for mesh in client.node.swarms.meshes()[1:] if mesh.swarm.name == name][-1]


def kept(client: Client, name: str = OFFICE.name) -> PrivateSwarm:
    return read_joined_swarms(client.node.config.data)[name]


async def rotate(client: Client, without: str | None = None) -> Any:
    return (await client.control("POST", f"rotate/{OFFICE.name}", {"without": without}))["told"]


async def start_team(world: World, room: Room) -> tuple[Client, Client, Client]:
    """Ann, who has WIDGET, Bob and Eve, in one swarm that shares its path; each alone in that of the settings."""
    world.publish()
    cache = str(fill_module_cache(world, world.directory / "ann-cache"))
    team = []
    for name in ("ann", "bob", "eve"):
        own = {"module_cache": cache} if name == "ann" else {}
        client = await room.start(name, swarm=f"{name}s:{OFFICE.secret.hex()}", offline=True, **own)
        await join(client, *team, swarm=TEAM)
        team.append(client)
    for client in team:
        await wait_members(client, 2)
    ann, bob, eve = team
    return ann, bob, eve


async def test_the_others_go_on_and_who_is_put_out_gets_nothing(world: World, room: Room) -> None:
    ann, bob, eve = await start_team(world, room)
    assert await rotate(bob, eve.node_id[:10]) == {ann.node_id: None}
    assert kept(ann).secret == kept(bob).secret != OFFICE.secret
    assert kept(ann).patterns == TEAM.patterns
    assert await get_zip(eve, world) == 503
    assert await get_zip(bob, world) == 200
    await wait_members(eve, 0)
    for client in (ann, bob):
        await wait_members(client, 1)
        await wait_one_mesh(client)
    again = await room.start("mallory", swarm=f"mallorys:{OFFICE.secret.hex()}", offline=True)
    await join(again, ann, bob, swarm=TEAM)
    assert await get_zip(again, world) == 503, "the old secret opens nothing, whoever has it"


async def wait_one_mesh(client: Client) -> None:
    """Until the membership under the old secret has ended, and left nothing."""
    directories = client.node.config.data / "swarms"
    with trio.fail_after(20):
        while len(list(directories.iterdir())) != 1:  # noqa: ASYNC110 - no event tells
            await trio.sleep(0.02)
    assert len(client.node.swarms.meshes()[1:]) == 1


async def test_a_build_that_runs_meanwhile_passes(world: World, room: Room) -> None:
    modules = [world.publish(ModuleVersion(WIDGET.path, f"v1.0.{i}")) for i in range(1, 40)]
    for module in modules:
        fill_module_cache(world, world.directory / "ann-cache", module)
    ann, bob, eve = await start_team(world, room)
    get = await command(bob, "".join(go_sum(world, module) for module in modules))
    answers = []

    async with trio.open_nursery() as nursery:
        for i, module in enumerate(modules):
            if i == 5:
                nursery.start_soon(rotate, ann, eve.node_id)
            if i == 20:
                await wait_one_mesh(bob)
                nursery.start_soon(rotate, bob)
            answers.append((await get(module, "zip")).status_code)
    assert answers == [200] * len(modules)


async def test_what_is_under_way_is_finished_under_the_old_secret(
    world: World, room: Room, monkeypatch: pytest.MonkeyPatch
) -> None:
    large = world.publish(ModuleVersion(WIDGET.path, "v2.0.0+incompatible"), noise(2_000_000))
    fill_module_cache(world, world.directory / "ann-cache", large)
    ann, bob, _eve = await start_team(world, room)
    old, goes_on = mesh_of(ann), trio.Event()
    take = old.sender.rate_limiter.acquire

    async def stop_half_way(size: int) -> None:
        if old.sender.statistics().bytes:
            await goes_on.wait()
        await take(size)

    monkeypatch.setattr(old.sender.rate_limiter, "acquire", stop_half_way)
    get = await command(bob, go_sum(world, large))
    answers = []

    async def fetch() -> None:
        answers.append((await get(large, "zip")).status_code)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(fetch)
        with trio.fail_after(20):
            while not old.sender.statistics().bytes:  # noqa: ASYNC110 - no event tells
                await trio.sleep(0.01)
            await rotate(ann)
            while old.links.linked():  # noqa: ASYNC110
                await trio.sleep(0.01)
        assert not answers
        goes_on.set()
    assert answers == [200]
    assert old.sender.statistics().bytes == len(world.zips[large]), "once"


async def test_who_is_put_out_by_the_second_change_gets_nothing_under_any_secret(world: World, room: Room) -> None:
    ann, bob, eve = await start_team(world, room)
    assert await rotate(ann) == {bob.node_id: None, eve.node_id: None}
    for client in (ann, bob):
        await wait_members(client, 2)
    assert await rotate(ann, eve.node_id) == {bob.node_id: None}
    assert await get_zip(eve, world) == 503
    assert await get_zip(bob, world) == 200
    await wait_one_mesh(ann)
    await wait_members(ann, 1)


@pytest.mark.limits(mesh=MeshLimits(members=MemberLimits(max_secrets=1)))
async def test_secrets_that_follow_each_other_too_fast_are_refused(world: World, room: Room) -> None:
    """A member could open sockets without end."""
    ann, bob, _eve = await start_team(world, room)
    told = NewSecret(new_secret(OFFICE.secret), None, ())
    with pytest.raises(PeerRefused, match="rate limited"):
        await mesh_of(bob).links.request(ann.node_id, told, deadline=trio.current_time() + 10)
    assert kept(ann).secret == OFFICE.secret


async def test_who_was_away_joins_by_the_new_line(world: World, room: Room) -> None:
    ann, bob, eve = await start_team(world, room)
    await room.stop(bob)
    assert await rotate(ann) == {eve.node_id: None}
    bob = await room.start("bob", swarm=f"bobs:{OFFICE.secret.hex()}", offline=True)
    line = PrivateSwarm.from_json((await ann.control("GET", "swarms/office"))["swarm"])
    assert (await bob.control("POST", "swarms", line.to_json()))["problem"] is None
    await wait_members(bob, 2)
    assert await get_zip(bob, world) == 200
    stranger = replace(line, secret=new_secret())
    answer = await bob.http.post(
        "/-/api/v1/swarms", json=stranger.to_json(), headers={"Authorization": f"Bearer {bob.secret}"}
    )
    assert "cannot join team office" in answer.text


async def test_after_a_crash_a_node_is_in_the_new_swarm(
    world: World, room: Room, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann, bob, _eve = await start_team(world, room)

    written = trio.Event()

    async def hang(*_arguments: object) -> None:
        written.set()
        await trio.sleep_forever()

    monkeypatch.setattr("p2pmods.node.swarms.distribute_secret", hang)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(rotate, ann)
        await written.wait()
        nursery.cancel_scope.cancel()
    await room.stop(ann)
    monkeypatch.undo()
    ann = await room.start("ann", swarm=f"anns:{OFFICE.secret.hex()}", offline=True)
    assert kept(ann).secret != OFFICE.secret
    assert await members(ann) == 0
    line = PrivateSwarm.from_json((await ann.control("GET", "swarms/office"))["swarm"])
    await bob.control("POST", "swarms", line.to_json())
    await wait_members(ann, 1)


async def test_a_member_of_an_earlier_version_stays_and_is_named(world: World, room: Room) -> None:
    ann, bob, eve = await start_team(world, room)
    del mesh_of(eve).links._handlers[NewSecret]
    told = await rotate(ann)
    assert told == {bob.node_id: None, eve.node_id: "its version of p2pmods does not support secret rotation"}
    assert kept(eve).secret == OFFICE.secret


@pytest.mark.parametrize("without", [None, "nobody", "own"])
async def test_what_cannot_be_done_changes_nothing(world: World, room: Room, without: str | None) -> None:
    ann = await room.start("ann")
    await join(ann)
    name = "other" if not without else OFFICE.name
    answer = await ann.http.post(
        f"/-/api/v1/rotate/{name}",
        json={"without": ann.node_id if without == "own" else without},
        headers={"Authorization": f"Bearer {ann.secret}"},
    )
    assert answer.status_code == 409
    problem = answer.text.strip().partition("\nhint: ")[0]
    assert "\n" not in problem
    assert ("not rotated" if without else "cannot rotate") in problem
    assert kept(ann).secret == OFFICE.secret


async def test_a_member_changes_its_own_swarm_only_and_to_nothing_else(world: World, room: Room) -> None:
    """The message names no swarm: it is about that of its link. A secret that does not follow is refused."""
    ann, bob, _eve = await start_team(world, room)
    other = PrivateSwarm("other", b"\xee" * 32)
    await join(ann, swarm=other)
    await join(bob, ann, swarm=other)
    await wait_members(bob, 1, "other")
    links = mesh_of(bob, "other").links

    async def tell(secret: bytes, of: Any = links) -> Any:
        answer = await of.request(ann.node_id, NewSecret(secret, None, ()), deadline=trio.current_time() + 10)
        return answer.message

    for secret in (b"\xff" * 32, new_secret(OFFICE.secret)):
        with pytest.raises(PeerRefused, match="cannot join team other"):
            await tell(secret)
    following = new_secret(other.secret)
    assert await tell(following) == await tell(following), "told again"
    with pytest.raises(PeerError, match="has a different secret"):
        await tell(new_secret(other.secret))
    assert (kept(ann, "other").secret, kept(ann)) == (following, TEAM)


async def test_a_member_that_nobody_reaches_meets_the_others_too(
    world: World, room: Room, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann, bob, eve = await start_team(world, room)
    monkeypatch.setattr("p2pmods.mesh.secret_rotation.own_addresses", lambda _mesh: ())
    await rotate(ann)
    for client in (ann, bob, eve):
        await wait_members(client, 2)


async def test_no_member_makes_another_connect_to_who_is_no_member(world: World, room: Room) -> None:
    ann, bob, _eve = await start_team(world, room)
    with socket.create_server(("127.0.0.1", 0)) as victim:
        victim.setblocking(False)
        told = NewSecret(new_secret(OFFICE.secret), None, (Endpoint(*victim.getsockname()),))
        await mesh_of(bob).links.request(ann.node_id, told, deadline=trio.current_time() + 10)
        await wait_one_mesh(ann)
        with pytest.raises(BlockingIOError):
            victim.accept()


async def test_nobody_changes_the_swarm_of_the_settings(world: World, room: Room) -> None:
    ann = await room.start("ann")
    bob = await room.start("bob", ann)
    await wait_met(ann, bob)
    assert bob.node.mesh is not None
    with pytest.raises(PeerRefused, match="unsupported message"):
        await bob.node.mesh.links.request(
            ann.node_id, NewSecret(new_secret(b"\x5a" * 32), None, ()), deadline=trio.current_time() + 10
        )


async def test_it_also_works_in_the_swarm_that_is_used_for_everything(world: World, room: Room) -> None:
    """See `with_fallback_swarm`."""
    world.publish()
    cache = str(fill_module_cache(world, world.directory / "ann-cache"))
    for name in ("ann", "bob"):
        client = await room.start(name, swarm="public")
        await join(client, swarm=TEAM)
        await room.stop(client)
    ann = await room.start("ann", swarm="public", module_cache=cache, offline=True)
    bob = await room.start("bob", ann, swarm="public", offline=True)
    await wait_met(ann, bob)
    before = bob.node.mesh
    assert await rotate(ann) == {bob.node_id: None}
    assert await get_zip(bob, world) == 200
    with trio.fail_after(20):
        while bob.node.mesh is before or ann.node.mesh is None or not ann.node.mesh.links.linked():  # noqa: ASYNC110
            await trio.sleep(0.02)
    assert await get_zip(bob, world) == 200
    assert [(one["name"], one["members"]) for one in (await bob.status())["swarms"]] == [("office", 1)]
