"""A private copy that is passed on is trusted exactly as far as the member that it first came from."""

from __future__ import annotations

import shutil

import pytest

from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.protocol.transfer.witness_messages import GetWitnesses, Witness, Witnesses
from p2pmods.protocol.wire.codec import evolve
from tests.mesh import private_modules
from tests.mesh.private_modules import INFO, LIB, fetch_statuses, start_author
from tests.mesh.team.administration import create, join, remove, start, wait_whole
from tests.mesh.team.rotation import team_mesh
from tests.sessions import command, go_sum
from tests.store.module_caches import fill_module_cache
from tests.world import zip_h1

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_contact_wait", "wait_for_slow_members")]

OFFLINE = {"no_proxy": "", "no_sumdb": "corp.example", "offline": True}
ZIP = FileKey(LIB, FileKind.ZIP)


def fetch_from_git(world, name):
    cache = fill_module_cache(world, world.directory / f"cache-{name}", LIB)
    next(cache.rglob("*.info")).write_bytes(INFO)
    return str(cache)


async def start_team(cluster, **members):
    """Return Ann, the administrator, and the `members`, each of which has its settings."""
    ann, invite = await create(cluster, patterns="corp.example", **OFFLINE)
    team = [ann]
    for name, settings in members.items():
        team.append(await start(cluster, name, **(OFFLINE | settings)))
        await join(team[-1], invite)
    await wait_whole(*team)
    return team


async def copy(world, client):
    """Copy the zip over the team's newest mesh, as replication does. After a rotation, the old one is closing."""
    fetcher = client.node.fetcher._peers.private_modules
    [name] = client.node.swarms.teams_sharing(LIB.path)
    assert await fetcher.copy(
        team_mesh(client, name), ZIP, zip_h1(LIB, world.zips[LIB]), client.node.foreground.run_yielding
    )


async def works_without_go_sum(client):
    return (await client.file(LIB, "zip")).status_code == 200


@pytest.mark.parametrize(("kind", "removed"), [("unsigned", "eve"), ("unsigned", "bob"), ("signed", "eve")])
async def test_copy_counts_as_long_as_its_author_does(world, cluster, kind, removed):
    world.publish(LIB, recorded=False)
    author = {"offline": False} if kind == "signed" else {"module_cache": fetch_from_git(world, "eve")}
    ann, bob, eve = await start_team(cluster, bob={}, eve=author)
    assert await fetch_statuses(eve) == {200}
    await copy(world, bob)
    bob.node.store.copied_manifests.remove(LIB)
    await cluster.stop(eve)
    await copy(world, ann)
    await cluster.stop(bob)
    assert await works_without_go_sum(ann) == (kind == "unsigned")

    await remove(ann, removed)
    assert await works_without_go_sum(ann) == (removed == "bob")
    get = await command(ann, go_sum(world, LIB))
    assert (await get(LIB, "zip")).content == world.zips[LIB]


async def test_holder_does_not_vouch_for_a_copy_in_gos_module_cache(world, cluster):
    world.publish(LIB, recorded=False)
    ann, bob, eve = await start_team(
        cluster,
        bob={"module_cache": str(world.directory / "cache-bob")},
        eve={"module_cache": fetch_from_git(world, "eve")},
    )
    await copy(world, bob)
    fetch_from_git(world, "bob")  # A build leaves the same files, with Eve's `.info`.
    bob.node.store.pinned.remove(LIB)
    await cluster.stop(eve)
    await remove(ann, "eve")
    await wait_whole(ann, bob)
    await copy(world, ann)
    assert not await works_without_go_sum(ann)


async def test_sender_cannot_name_another_witness(world, cluster, monkeypatch):
    world.publish(LIB, recorded=False)
    ann, eve = await start_team(cluster, eve={"module_cache": fetch_from_git(world, "eve")})

    async def invent(key, h1):
        bare = Witness(ann.node_id)
        by_eve = bare.signed(key, h1, eve.node.key.private)
        replayed = bare.signed(FileKey(LIB, FileKind.MOD), h1, ann.node.key.private)
        return Witnesses((bare, by_eve, evolve(by_eve, signer=ann.node_id), replayed))

    monkeypatch.setattr(team_mesh(eve).context.peer_files, "witnesses", invent)
    await copy(world, ann)
    await cluster.stop(eve)
    await remove(ann, "eve")
    assert not await works_without_go_sum(ann)


@pytest.mark.parametrize("release", ["older", "current"])
async def test_content_that_its_holder_does_not_vouch_for_needs_a_go_sum(world, cluster, release):
    world.publish(LIB, recorded=False)
    cache = fill_module_cache(world, world.directory / "cache", LIB)  # Its `.info` has no Origin.
    ann = await private_modules.start(cluster, "ann", module_cache=str(cache), offline=True)
    if release == "older":
        del private_modules.team_mesh(ann).links._handlers[GetWitnesses]
    bob = await private_modules.start(cluster, "bob", ann, offline=True)
    await copy(world, bob)
    assert not await works_without_go_sum(bob)


@pytest.mark.parametrize("older", ["author", "data"])
async def test_copy_from_an_older_release_is_passed_on(world, cluster, older):
    ann = await start_author(world, cluster, "ann")
    if older == "author":
        del private_modules.team_mesh(ann).links._handlers[GetWitnesses]
    bob = await private_modules.start(cluster, "bob", ann, offline=True)
    await copy(world, bob)
    assert not private_modules.team_mesh(bob).outdated()
    await cluster.stop(ann)
    if older == "data":
        await cluster.stop(bob)
        shutil.rmtree(bob.node.config.data / "witnesses")
        bob = await private_modules.start(cluster, "bob", offline=True)
    cid = await private_modules.start(cluster, "cid", bob, offline=True)
    await copy(world, cid)
    await cluster.stop(bob)
    assert await works_without_go_sum(cid)
    [witness] = cid.node.store.witnesses.read(ZIP, zip_h1(LIB, world.zips[LIB]))
    assert (witness.node, witness.signer) == (ann.node_id, bob.node_id)
