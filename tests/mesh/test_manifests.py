"""Teammates get a private module version without a go.sum entry by trusting manifests that others signed."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.base.errors import PeerRefused
from p2pmods.config.state.joined_swarms import PrivateSwarm
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.mesh.directory.neighbor_queries import EXTRA_MANIFESTS_TIMEOUT
from p2pmods.protocol.transfer.messages import GetManifest, ManifestReply
from tests.mesh.private_modules import INFO, LIB, TEAM, fetch_statuses, start
from tests.mesh.private_swarms import join, wait_members
from tests.polling import wait_until
from tests.sessions import command, go_sum
from tests.store.module_caches import fill_module_cache
from tests.world import Client, Cluster, World, zip_h1

if TYPE_CHECKING:
    from p2pmods.go.gomod.module import ModuleVersion

pytestmark = pytest.mark.slow


async def test_first_download_of_a_private_module_needs_one_signature(world: World, cluster: Cluster) -> None:
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann")
    bob = await start(cluster, "bob", ann, offline=True)
    assert await fetch_statuses(bob) != {200}
    assert await fetch_statuses(ann) == {200}
    assert await fetch_statuses(bob) == {200}
    assert (await bob.file(LIB, "zip")).content == world.zips[LIB]
    report = await bob.why(LIB)
    assert {item["kind"]: item.get("signers") for file in report["files"] for item in file["evidence"]} == {
        "peer": None,
        "signed": [ann.node_id],
    }
    assert [upload["to"] for upload in (await ann.why(LIB))["given"]] == [bob.node_id]


async def test_signed_module_is_passed_on_by_a_teammate_who_received_it(world: World, cluster: Cluster) -> None:
    """The signer does not have to be online."""
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    bob = await start(cluster, "bob", ann, offline=True)
    assert await fetch_statuses(bob) == {200}
    await cluster.stop(ann)
    cid = await start(cluster, "cid", bob, offline=True)
    assert await fetch_statuses(cid) == {200}
    assert (await cid.get(f"/{LIB.path}/@v/list")).text == "v1.2.0\n"
    assert (await cid.get(f"/{LIB.path}/@latest")).json()["Version"] == "v1.2.0"


async def test_need_setting_requires_that_many_listed_signers(world: World, cluster: Cluster) -> None:
    world.publish(LIB, recorded=False)
    ann, cid = await start(cluster, "ann"), await start(cluster, "cid")
    assert await fetch_statuses(ann) == {200}
    named = {"offline": True, "signers": [ann.node_id, cid.node_id], "need": 2}
    bob = await start(cluster, "bob", ann, cid, **named)
    response = await bob.file(LIB, "mod")
    assert response.status_code == 403
    assert f"1 of 2 required signatures (signed by {ann.node_id[:8]}" in response.text
    await cluster.stop(ann)
    assert await fetch_statuses(cid) == {200}  # It comes from the origin, because no online teammate has it.
    ann = await start(cluster, "ann", cid)
    await join(bob, ann, cid, swarm=TEAM)
    await wait_members(bob, 2, TEAM.name)
    assert await fetch_statuses(bob) == {200}
    await cluster.stop(bob)
    bob = await cluster.start("bob", no_sumdb="corp.example", offline=True, signers=[cid.node_id])
    assert await fetch_statuses(bob) == {200}
    await cluster.stop(bob)
    bob = await cluster.start("bob", no_sumdb="corp.example", offline=True, signers=[bob.node_id])
    assert 200 not in {(await bob.file(LIB, kind)).status_code for kind in ("mod", "zip")}


async def test_conflicting_manifests_raise_an_alarm_on_every_node(world: World, cluster: Cluster) -> None:
    world.publish(LIB, recorded=False)
    ann, cid = await start(cluster, "ann"), await start(cluster, "cid")
    assert await fetch_statuses(ann) == {200}
    first = zip_h1(LIB, world.zips[LIB])
    world.publish(LIB, b"package lib // changed\n", recorded=False)
    assert await fetch_statuses(cid) == {200}
    second = zip_h1(LIB, world.zips[LIB])
    bob = await start(cluster, "bob", ann, cid, offline=True)
    response = await bob.file(LIB, "zip")
    assert response.status_code == 403
    assert first in response.text
    assert second in response.text

    async def alarms_of(client: Client) -> Any:
        return (await client.status())["alarms"]

    for client in (ann, bob, cid):
        alarms = await wait_until(partial(alarms_of, client))
        assert [alarm["id"] for alarm in alarms] == [f"signed:{LIB}"]
        assert len((await client.why(LIB))["alarms"]) == 1
    get = await command(bob, f"{LIB.path} {LIB.version} {second}\n")
    assert (await get(LIB, "zip")).content == world.zips[LIB]
    await bob.control("POST", "clear", {"alarms": [f"signed:{LIB}"]})
    assert (await bob.file(LIB, "zip")).status_code == 403
    assert (await bob.status())["alarms"] == []


@pytest.mark.parametrize("is_slower", [False, True])
async def test_untrusted_signer_cannot_shut_out_a_trusted_one(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch, is_slower: bool
) -> None:
    """Neither by signing different contents nor by responding first. The trusted version is still passed on."""
    world.publish(LIB, recorded=False)
    ann, eve = await start(cluster, "ann"), await start(cluster, "eve")
    assert await fetch_statuses(ann) == {200}
    signed = world.zips[LIB]
    world.publish(LIB, b"package lib // changed\n", recorded=False)
    assert await fetch_statuses(eve) == {200}
    if is_slower:
        signed_manifest = ann.node.swarms.meshes()[1].context.peer_files.signed_manifest

        async def late(module: ModuleVersion, *, or_copy: bool) -> ManifestReply | None:
            await trio.sleep(2 * EXTRA_MANIFESTS_TIMEOUT)
            return await signed_manifest(module, or_copy=or_copy)

        monkeypatch.setattr(ann.node.swarms.meshes()[1].context.peer_files, "signed_manifest", late)
    named = {"offline": True, "signers": [ann.node_id]}
    bob = await start(cluster, "bob", ann, eve, **named)
    assert await fetch_statuses(bob) == {200}
    await cluster.stop(ann)
    await cluster.stop(eve)
    cid = await start(cluster, "cid", bob, **named)
    assert await fetch_statuses(cid) == {200}
    assert (await cid.file(LIB, "zip")).content == signed
    assert (await cid.status())["alarms"] == []


async def test_invented_versions_do_not_displace_real_ones_from_the_list(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.publish(LIB, recorded=False)
    ann, eve = await start(cluster, "ann"), await start(cluster, "eve")
    assert await fetch_statuses(ann) == {200}
    invented = [f"v1.9.{number}" for number in range(200)]
    [mesh] = eve.node.swarms.meshes()[1:]
    monkeypatch.setattr(mesh.version_lists, "_shareable_versions", lambda _path: invented)
    bob = await start(cluster, "bob", ann, eve, offline=True)
    assert (await bob.get(f"/{LIB.path}/@v/list")).text == f"{LIB.version}\n"


async def test_file_from_a_signer_who_is_no_longer_trusted_is_replaced(world: World, cluster: Cluster) -> None:
    world.publish(LIB, recorded=False)
    eve = await start(cluster, "eve")
    assert await fetch_statuses(eve) == {200}
    bob = await start(cluster, "bob", eve, offline=True)
    assert await fetch_statuses(bob) == {200}
    await cluster.stop(bob)
    await cluster.stop(eve)
    world.publish(LIB, b"package lib // changed\n", recorded=False)
    ann = await start(cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    for mesh in (True, False):
        bob = await cluster.start("bob", no_sumdb="corp.example", offline=True, signers=[ann.node_id], mesh=mesh)
        if mesh:
            await join(bob, ann, swarm=TEAM)
            await wait_members(bob, 1, TEAM.name)
        assert await fetch_statuses(bob) == {200}
        assert (await bob.file(LIB, "zip")).content == world.zips[LIB]
        await cluster.stop(bob)


async def test_member_of_another_team_cannot_learn_which_versions_exist(world: World, cluster: Cluster) -> None:
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    other = PrivateSwarm("other", b"\x0d" * 32, patterns=Patterns("corp.example"))
    eve = await cluster.start("eve", offline=True)
    await join(ann, swarm=other)
    await join(eve, ann, swarm=other)
    await wait_members(eve, 1, other.name)
    [mesh] = eve.node.swarms.meshes()[1:]
    refusals = []
    for version in (LIB.version, "v1.9.9"):
        with pytest.raises(PeerRefused) as refused:
            await mesh.links.request(ann.node_id, GetManifest(LIB.path, version), deadline=trio.current_time() + 5)
        refusals.append((refused.value.code, refused.value.text))
    assert refusals[0] == refusals[1]


async def test_unsigned_module_is_fetched_by_its_go_sum_hash(world: World, cluster: Cluster) -> None:
    """A file in a teammate's module cache may have come from anywhere, so the teammate does not sign it."""
    world.publish(LIB, recorded=False)
    cache = fill_module_cache(world, world.directory / "cache", LIB)
    next(cache.rglob("*.info")).write_bytes(INFO)
    ann = await start(cluster, "ann", module_cache=str(cache), offline=True)
    bob = await start(cluster, "bob", ann)
    get = await command(bob, go_sum(world, LIB))
    responses = [await get(LIB, kind) for kind in ("info", "mod", "zip")]
    assert [response.status_code for response in responses] == [200] * 3
    assert world.request_count(LIB.path) == 0, "the origin must not be contacted"


async def test_a_teammates_origin_is_kept_but_is_no_reason_to_sign(world: World, cluster: Cluster) -> None:
    world.publish(LIB, recorded=False)
    info = b'{"Version":"v1.2.0","Time":"2024-01-02T03:04:05Z","Origin":{"VCS":"git","Ref":"refs/tags/v1.2.0"}}'
    world.upstream.files[f"/{LIB.path}/@v/v1.2.0.info"] = info
    ann = await start(cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    bob = await start(cluster, "bob", ann, offline=True)
    assert (await bob.file(LIB, "info")).content == info
    await cluster.stop(bob)
    await cluster.stop(ann)
    cache = fill_module_cache(world, world.directory / "cache", LIB)  # Bob's `go` has saved what it received.
    next(cache.rglob("*.info")).write_bytes(info)
    bob = await start(cluster, "bob", offline=True, module_cache=str(cache))
    cid = await start(cluster, "cid", bob, offline=True, need=2, signers=[ann.node_id, bob.node_id])
    assert "1 of 2 required signatures" in (await cid.file(LIB, "zip")).text


@pytest.mark.parametrize(("offline", "time"), [(False, "2024-01-02T03:04:05Z"), (True, "0001-01-01T00:00:01Z")])
async def test_a_signers_placeholder_is_used_only_if_the_origin_fails(
    world: World, cluster: Cluster, offline: bool, time: str
) -> None:
    world.publish(LIB, recorded=False)
    name = f"/{LIB.path}/@v/{LIB.version}.info"
    real = world.upstream.files.pop(name)
    ann = await start(cluster, "ann")
    for kind in ("mod", "zip", "info"):
        assert (await ann.file(LIB, kind)).status_code == 200
    bob = await start(cluster, "bob", ann, offline=offline)
    world.upstream.files[name] = real
    assert (await bob.file(LIB, "info")).json()["Time"] == time
