"""Tests that a team continues under a new secret without disruption, except for the member that is revoked."""

from __future__ import annotations

import socket
from dataclasses import replace
from typing import Any

import pytest
import trio

from p2pmods.base.errors import PeerError, PeerRefused
from p2pmods.config.state.joined_swarms import PrivateSwarm, new_secret
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.mesh.limits import MemberLimits, MeshLimits
from p2pmods.protocol.identity.records import Endpoint
from p2pmods.protocol.membership.messages import NewSecret
from tests.mesh.private_swarms import OFFICE, TEAM, get_zip, join, wait_members
from tests.mesh.team.rotation import make_older, rotate, saved_team, start_team, team_mesh
from tests.polling import wait_until
from tests.sessions import command, go_sum
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET, Client, Cluster, World, noise, wait_until_connected

pytestmark = pytest.mark.slow


async def test_team_continues_and_the_revoked_member_gets_nothing(world: World, cluster: Cluster) -> None:
    ann, bob, eve = await start_team(world, cluster)
    assert await rotate(bob, eve.node_id[:10]) == {ann.node_id: None}
    assert saved_team(ann).secret == saved_team(bob).secret != OFFICE.secret
    assert saved_team(ann).patterns == TEAM.patterns
    assert await get_zip(eve, world) == 503
    assert await get_zip(bob, world) == 200
    await wait_members(eve, 0)
    for client in (ann, bob):
        await wait_members(client, 1)
        await wait_one_mesh(client)
    again = await cluster.start("mallory", swarm=f"mallorys:{OFFICE.secret.hex()}", offline=True)
    await join(again, ann, bob, swarm=TEAM)
    assert await get_zip(again, world) == 503, "the old secret no longer works for anyone"


async def wait_one_mesh(client: Client) -> None:
    """Wait until the mesh under the old secret has stopped and its directory is gone."""
    directories = client.node.config.data / "swarms"
    await wait_until(lambda: len(list(directories.iterdir())) == 1)
    assert len(client.node.swarms.meshes()[1:]) == 1


async def test_build_succeeds_during_rotations(world: World, cluster: Cluster) -> None:
    modules = [world.publish(ModuleVersion(WIDGET.path, f"v1.0.{i}")) for i in range(1, 40)]
    for module in modules:
        fill_module_cache(world, world.directory / "ann-cache", module)
    ann, bob, eve = await start_team(world, cluster)
    get = await command(bob, "".join(go_sum(world, module) for module in modules))
    statuses = []

    async with trio.open_nursery() as nursery:
        for i, module in enumerate(modules):
            if i == 5:
                nursery.start_soon(rotate, ann, eve.node_id)
            if i == 20:
                await wait_one_mesh(bob)
                nursery.start_soon(rotate, bob)
            statuses.append((await get(module, "zip")).status_code)
    assert statuses == [200] * len(modules)


async def test_transfer_in_flight_finishes_under_the_old_secret(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    large = world.publish(ModuleVersion(WIDGET.path, "v2.0.0+incompatible"), noise(2_000_000))
    fill_module_cache(world, world.directory / "ann-cache", large)
    ann, bob, _eve = await start_team(world, cluster)
    old, resume = team_mesh(ann), trio.Event()
    acquire = old.sender.rate_limiter.acquire

    async def stop_half_way(size: int) -> None:
        if old.sender.statistics().bytes:
            await resume.wait()
        await acquire(size)

    monkeypatch.setattr(old.sender.rate_limiter, "acquire", stop_half_way)
    get = await command(bob, go_sum(world, large))
    statuses = []

    async def fetch() -> None:
        statuses.append((await get(large, "zip")).status_code)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(fetch)
        with trio.fail_after(20):
            await wait_until(lambda: old.sender.statistics().bytes)
            await rotate(ann)
            await wait_until(lambda: not old.links.linked())
        assert not statuses
        resume.set()
    assert statuses == [200]
    assert old.sender.statistics().bytes == len(world.zips[large]), "once"


async def test_member_revoked_by_a_second_rotation_gets_nothing_under_any_secret(
    world: World, cluster: Cluster
) -> None:
    ann, bob, eve = await start_team(world, cluster)
    assert await rotate(ann) == {bob.node_id: None, eve.node_id: None}
    for client in (ann, bob):
        await wait_members(client, 2)
    assert await rotate(ann, eve.node_id) == {bob.node_id: None}
    assert await get_zip(eve, world) == 503
    assert await get_zip(bob, world) == 200
    await wait_one_mesh(ann)
    await wait_members(ann, 1)


@pytest.mark.limits(mesh=MeshLimits(members=MemberLimits(max_active_secrets=1)))
async def test_rotations_are_rate_limited(world: World, cluster: Cluster) -> None:
    """Otherwise a member could make the node open sockets without limit."""
    ann, bob, _eve = await start_team(world, cluster)
    message = NewSecret(new_secret(OFFICE.secret), None, ())
    with pytest.raises(PeerRefused, match="rate limited"):
        await team_mesh(bob).links.request(ann.node_id, message, deadline=trio.current_time() + 10)
    assert saved_team(ann).secret == OFFICE.secret


async def test_offline_member_rejoins_with_the_new_invite(world: World, cluster: Cluster) -> None:
    ann, bob, eve = await start_team(world, cluster)
    await cluster.stop(bob)
    assert await rotate(ann, online_only=True) == {eve.node_id: None}
    bob = await cluster.start("bob", swarm=f"bobs:{OFFICE.secret.hex()}", offline=True)
    invite = PrivateSwarm.from_json((await ann.control("GET", "swarms/office"))["swarm"])
    assert (await bob.control("POST", "swarms", invite.to_json()))["problem"] is None
    await wait_members(bob, 2)
    assert await get_zip(bob, world) == 200
    unrelated = replace(invite, secret=new_secret())
    response = await bob.http.post(
        "/-/api/v1/swarms", json=unrelated.to_json(), headers={"Authorization": f"Bearer {bob.secret}"}
    )
    assert "cannot join team office" in response.text


async def test_node_that_crashes_during_rotation_restarts_with_the_new_secret(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann, bob, _eve = await start_team(world, cluster)

    written = trio.Event()

    async def hang(*_arguments: object) -> None:
        written.set()
        await trio.sleep_forever()

    monkeypatch.setattr("p2pmods.mesh.team.rotation.distribute_secret", hang)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(rotate, ann)
        await written.wait()
        nursery.cancel_scope.cancel()
    await cluster.stop(ann)
    monkeypatch.undo()
    ann = await cluster.start("ann", swarm=f"anns:{OFFICE.secret.hex()}", offline=True)
    assert saved_team(ann).secret != OFFICE.secret
    await wait_until(lambda: saved_team(bob).secret == saved_team(ann).secret)
    await wait_members(ann, 1)


async def test_older_member_keeps_the_old_secret_and_is_reported(world: World, cluster: Cluster) -> None:
    ann, bob, eve = await start_team(world, cluster)
    make_older(eve)
    del team_mesh(eve).links._handlers[NewSecret]
    outcomes = await rotate(ann)
    assert outcomes == {bob.node_id: None, eve.node_id: "its version of p2pmods is too old"}
    assert saved_team(eve).secret == OFFICE.secret


@pytest.mark.parametrize("without", [None, "nobody", "own"])
async def test_rejected_rotation_changes_nothing(world: World, cluster: Cluster, without: str | None) -> None:
    ann = await cluster.start("ann")
    await join(ann)
    name = "other" if not without else OFFICE.name
    response = await ann.http.post(
        f"/-/api/v1/rotate/{name}",
        json={"without": ann.node_id if without == "own" else without},
        headers={"Authorization": f"Bearer {ann.secret}"},
    )
    assert response.status_code == 409
    problem = response.text.strip().partition("\nhint: ")[0]
    assert "\n" not in problem
    assert ("no teammate has" if without else "cannot rotate") in problem
    assert saved_team(ann).secret == OFFICE.secret


async def test_member_can_rotate_only_its_own_team_and_only_to_a_successor_secret(
    world: World, cluster: Cluster
) -> None:
    """The message names no team, so it applies to that of its link. A secret that is not a successor is refused."""
    ann, bob, _eve = await start_team(world, cluster)
    other = PrivateSwarm("other", b"\xee" * 32)
    await join(ann, swarm=other)
    await join(bob, ann, swarm=other)
    await wait_members(bob, 1, "other")
    links = team_mesh(bob, "other").links

    async def send_secret(secret: bytes, of: Any = links) -> Any:
        response = await of.request(ann.node_id, NewSecret(secret, None, ()), deadline=trio.current_time() + 10)
        return response.message

    for secret in (b"\xff" * 32, new_secret(OFFICE.secret)):
        with pytest.raises(PeerRefused, match="cannot join team other"):
            await send_secret(secret)
    following = new_secret(other.secret)
    assert await send_secret(following) == await send_secret(following), "repeating it is harmless"
    with pytest.raises(PeerError, match="has a different secret"):
        await send_secret(new_secret(other.secret))
    assert (saved_team(ann, "other").secret, saved_team(ann)) == (following, TEAM)


async def test_unreachable_member_reconnects_after_rotation(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann, bob, eve = await start_team(world, cluster)
    monkeypatch.setattr("p2pmods.mesh.team.secret_rotation.own_addresses", lambda _mesh: ())
    await rotate(ann)
    for client in (ann, bob, eve):
        await wait_members(client, 2)


async def test_rotation_cannot_make_a_node_connect_to_a_non_member(world: World, cluster: Cluster) -> None:
    ann, bob, _eve = await start_team(world, cluster)
    with socket.create_server(("127.0.0.1", 0)) as victim:
        victim.setblocking(False)
        message = NewSecret(new_secret(OFFICE.secret), None, (Endpoint(*victim.getsockname()),))
        await team_mesh(bob).links.request(ann.node_id, message, deadline=trio.current_time() + 10)
        await wait_one_mesh(ann)
        with pytest.raises(BlockingIOError):
            victim.accept()


async def test_rotation_works_in_a_team_that_is_the_first_swarm(world: World, cluster: Cluster) -> None:
    """See `with_fallback_swarm`."""
    world.publish()
    cache = str(fill_module_cache(world, world.directory / "ann-cache"))
    for name in ("ann", "bob"):
        client = await cluster.start(name, swarm="public")
        await join(client, swarm=TEAM)
        await cluster.stop(client)
    ann = await cluster.start("ann", swarm="public", module_cache=cache, offline=True)
    bob = await cluster.start("bob", ann, swarm="public", offline=True)
    await wait_until_connected(ann, bob)
    before = bob.node.mesh
    assert await rotate(ann) == {bob.node_id: None}
    assert await get_zip(bob, world) == 200
    await wait_until(
        lambda: bob.node.mesh is not before and ann.node.mesh is not None and ann.node.mesh.links.linked()
    )
    assert await get_zip(bob, world) == 200
    assert [(entry["name"], entry["members"]) for entry in (await bob.status())["swarms"]] == [("office", 1)]


async def test_member_is_revoked_by_name(world: World, cluster: Cluster) -> None:
    ann, bob, eve = await start_team(world, cluster)
    await wait_until(lambda: team_mesh(ann).context.names.of(eve.node_id))
    assert await rotate(ann, "Eves-Laptop") == {bob.node_id: None}
    assert saved_team(eve).secret == OFFICE.secret != saved_team(bob).secret


async def test_member_that_left_does_not_get_the_next_secret(world: World, cluster: Cluster) -> None:
    """Only Bob hears that Eve is leaving, and Ann rotates."""
    ann, bob, eve = await start_team(world, cluster)
    await cluster.stop(ann)
    await eve.control("DELETE", "swarms/office")
    ann = await cluster.start("ann", swarm=f"anns:{OFFICE.secret.hex()}", offline=True)
    await wait_members(ann)
    report = await ann.control("POST", "rotate/office", {})
    assert (report["told"], report["offline"]) == ({bob.node_id: None}, [])
    listed = (await ann.control("GET", "teams/office"))["members"]
    assert {member["node_id"] for member in listed} == {ann.node_id, bob.node_id}
