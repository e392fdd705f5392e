"""What a teammate can achieve with a private module: nothing against a go.sum, and only its own one signature."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from p2pmods.cli.client.stopped_node import opened_store
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.node.api.limits import ApiLimits
from p2pmods.proxy.ingest.write_behind import WriteBehind
from tests.mesh.conflict_reports import signed
from tests.mesh.private_modules import LIB, fetch_statuses, start, start_author, team_mesh
from tests.sessions import command, go_sum
from tests.world import quick_zip, zip_h1

pytestmark = pytest.mark.slow

ZIP = FileKey(LIB, FileKind.ZIP)
FORGED = b"package lib // forged\n"


async def start_signer(world, cluster, name, text=b"package lib\n"):
    world.publish(LIB, text, recorded=False)
    client = await start(cluster, name)
    assert await fetch_statuses(client) == {200}
    await client.node.commands.wait_written()
    return client


async def copy_zip(world, client):
    """Store the zip and its manifest as replication does, and return whether the zip arrived."""
    private_modules = client.node.fetcher._peers.private_modules
    return await private_modules.copy(
        team_mesh(client), ZIP, zip_h1(LIB, world.zips[LIB]), client.node.foreground.run_yielding
    )


async def test_go_sum_wins_against_a_signature(world, cluster):
    eve = await start_signer(world, cluster, "eve", FORGED)
    world.publish(LIB, recorded=False)
    bob = await start(cluster, "bob", eve)
    get = await command(bob, go_sum(world, LIB))
    assert (await get(LIB, "zip")).content == world.zips[LIB]
    assert (await bob.file(LIB, "zip")).content == world.zips[LIB], "the forged zip was not cached on the way"


@pytest.mark.parametrize("evidence", ["go.sum", "manifest", "copy's manifest", "unsigned copies", "catalog"])
async def test_other_content_than_the_requested_hash_is_never_stored(world, cluster, monkeypatch, evidence):
    is_signed = "manifest" in evidence
    eve = await (start_signer if is_signed else start_author)(world, cluster, "eve")
    if evidence == "copy's manifest":
        signer, eve = eve, await start(cluster, "cid", eve, offline=True)
        assert await copy_zip(world, eve)
        await cluster.stop(signer)
    bob = await start(cluster, "bob", eve, offline=True)
    forged, senders = quick_zip(LIB, {"go.mod": f"module {LIB.path}\n".encode(), "lib.go": FORGED}), []
    fetch = team_mesh(bob).by_hash.fetch

    async def fetch_and_forge(key, digest, spool, **options):
        senders.append(await fetch(key, digest, spool, **options))
        spool.restart()
        spool.write(forged)
        return senders[-1]

    monkeypatch.setattr(team_mesh(bob).by_hash, "fetch", fetch_and_forge)
    if evidence == "catalog":
        assert not await copy_zip(world, bob)
    else:
        get = await command(bob, go_sum(world, LIB)) if evidence == "go.sum" else bob.file
        assert (await get(LIB, "zip")).status_code != 200
    await bob.node.commands.wait_written()
    assert (bob.node.store.rows_for(ZIP), bob.node.store.pinned.files_for(LIB)) == ([], [])
    assert senders == [eve.node_id]


@pytest.mark.limits(api=ApiLimits(write_behind_timeout=0))
@pytest.mark.parametrize("is_written", [False, True])
async def test_file_from_a_teammate_gets_no_second_signature(world, cluster, monkeypatch, is_written):
    ann = await start_signer(world, cluster, "ann")
    may_write = trio.Event()
    monkeypatch.setattr(WriteBehind, "_wait_commit_due", lambda _self: may_write.wait())
    bob = await start(cluster, "bob", ann, offline=True)
    assert await fetch_statuses(bob) == {200}
    if is_written:
        may_write.set()
        await bob.node.commands.wait_written()
    cid = await start(cluster, "cid", bob, offline=True, need=2, signers=[ann.node_id, bob.node_id])
    responses = [await cid.file(LIB, kind) for kind in ("mod", "zip")]
    may_write.set()
    assert all(b"1 of 2 required signatures" in response.content for response in responses)


async def test_copy_from_an_unlisted_signer_is_only_for_a_go_sum(world, cluster):
    eve = await start_signer(world, cluster, "eve")
    bob = await start(cluster, "bob", eve, offline=True)
    assert await copy_zip(world, bob)
    assert bob.node.store.signed_h1(ZIP)
    await cluster.stop(bob)
    bob = await start(cluster, "bob", eve, offline=True, signers=[eve.node_id[::-1]])
    assert bob.node.store.signed_h1(ZIP) is None
    assert (await bob.file(LIB, "zip")).status_code == 403
    assert (await (await command(bob, go_sum(world, LIB)))(LIB, "zip")).status_code == 200
    assert not bob.node.store.manifests.has(LIB)


@pytest.mark.parametrize(("listed", "need", "is_trusted"), [(1, 1, False), (2, 2, False), (2, 1, True)])
async def test_stopped_node_applies_signers_and_need(world, cluster, listed, need, is_trusted):
    eve = await start_signer(world, cluster, "eve")
    bob = await start(cluster, "bob", eve, offline=True)
    assert await fetch_statuses(bob) == {200}
    await bob.node.commands.wait_written()
    await cluster.stop(bob)
    config = replace(bob.node.config, signers=(eve.node_id[::-1], eve.node_id)[:listed], need=need)
    with opened_store(config.data, config) as store:
        assert store.has(ZIP) == is_trusted


async def test_conflict_between_unlisted_signers_raises_no_alarm(world, cluster):
    world.publish(LIB, recorded=False)
    eve = await start(cluster, "eve")
    bob = await start(cluster, "bob", eve, signers=[eve.node_id[::-1]])
    assert await fetch_statuses(bob) == {200}
    await bob.node.commands.wait_written()
    assert not await team_mesh(bob).context.peer_files.handle_conflict(
        eve.node_id, LIB, signed(LIB, 1), signed(LIB, 2)
    )
    assert (await bob.status())["alarms"] == []
