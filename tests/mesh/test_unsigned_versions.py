"""A private version that `go` fetched by itself is never signed, but reaches teammates and outlasts an outage."""

from __future__ import annotations

import pytest

from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.protocol.transfer.messages import GetUnsigned, GetVersions, UnsignedReply
from tests.mesh.private_modules import LIB, fetch_statuses, start, team_mesh
from tests.sessions import command, go_sum
from tests.store.module_caches import fill_module_cache
from tests.world import zip_h1

pytestmark = pytest.mark.slow

INFO = b'{"Version":"v1.2.0","Time":"2024-01-02T03:04:05Z","Origin":{"VCS":"git","Ref":"refs/tags/v1.2.0"}}'


async def start_author(world, cluster, name, *others):
    """Start a teammate whose `go` has fetched its own variant of LIB from Git."""
    world.publish(LIB, f"package lib // {name}\n".encode(), recorded=False)
    cache = fill_module_cache(world, world.directory / f"cache-{name}", LIB)
    next(cache.rglob("*.info")).write_bytes(INFO)
    return await start(cluster, name, *others, module_cache=str(cache), offline=True)


async def test_copy_outlasts_its_author_without_a_signature(world, cluster):
    ann = await start_author(world, cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    bob = await start(cluster, "bob", ann, offline=True)
    get = await command(bob, go_sum(world, LIB))
    assert (await get(LIB, "info")).content == INFO
    assert (await get(LIB, "zip")).content == world.zips[LIB]
    await cluster.stop(ann)
    cid = await start(cluster, "cid", bob, offline=True)
    for client in (bob, cid):
        assert (await client.get(f"/{LIB.path}/@v/list")).text == "v1.2.0\n"
        assert await fetch_statuses(client) == {200}
        assert (await client.file(LIB, "info")).content == INFO
    assert not [file for client in (ann, bob, cid) for file in client.node.config.data.rglob("*.manifest*")]


async def test_origin_overrules_a_copy_that_was_used_in_an_outage(world, cluster):
    ann = await start_author(world, cluster, "ann")
    bob = await start(cluster, "bob", ann, offline=True)
    assert await fetch_statuses(bob) == {200}
    await cluster.stop(bob)
    world.publish(LIB, b"package lib // pushed\n", recorded=False)
    bob = await start(cluster, "bob", ann)
    assert (await bob.file(LIB, "zip")).content == world.zips[LIB]
    assert (await bob.status())["alarms"] == []


async def test_version_that_the_origin_lacks_needs_a_go_sum(world, cluster):
    ann = await start_author(world, cluster, "ann")
    world.upstream.files.clear()
    bob = await start(cluster, "bob", ann)
    assert await fetch_statuses(bob) == {404}
    assert LIB.version not in (await bob.get(f"/{LIB.path}/@v/list")).text


@pytest.mark.parametrize("obstacle", ["differ", "signers"])
async def test_go_sum_decides_if_copies_cannot(world, cluster, obstacle):
    authors = [await start_author(world, cluster, "ann")]
    if obstacle == "differ":
        authors.append(await start_author(world, cluster, "cid", *authors))
    settings = {"signers": [authors[0].node_id]} if obstacle == "signers" else {}
    bob = await start(cluster, "bob", *authors, offline=True, **settings)
    response = await bob.file(LIB, "zip")
    assert response.status_code == 403
    assert obstacle in response.text
    assert "go.sum" in response.text
    get = await command(bob, go_sum(world, LIB))
    assert (await get(LIB, "zip")).content == world.zips[LIB]


async def test_replicated_copy_has_the_real_info(world, cluster):
    ann = await start_author(world, cluster, "ann")
    bob = await start(cluster, "bob", ann, offline=True)
    private_modules = bob.node.fetcher._peers.private_modules
    key, h1 = FileKey(LIB, FileKind.ZIP), zip_h1(LIB, world.zips[LIB])
    assert await private_modules.copy(team_mesh(bob), key, h1, bob.node.foreground)
    await cluster.stop(ann)
    assert (await bob.file(LIB, "info")).content == INFO


async def test_version_without_any_evidence_fails_with_advice(world, cluster):
    bob = await start(cluster, "bob", upstream=world.upstream.url.replace("http:", "https:"))
    assert "go.sum" in (await bob.file(LIB, "mod")).text


async def test_older_teammate_still_answers_the_other_questions(world, cluster, monkeypatch):
    ann = await start_author(world, cluster, "ann")
    surveys = team_mesh(await start(cluster, "bob", ann))._surveys
    monkeypatch.setattr("p2pmods.mesh.search.survey.Question", GetVersions)
    with surveys.ask(GetUnsigned(LIB.path, LIB.version)), surveys.ask(GetVersions(LIB.path)) as answers:
        assert (await answers.receive()).response.versions == (LIB.version,)


def test_reply_has_only_valid_hashes():
    with pytest.raises(ValueError, match="hashes"):
        UnsignedReply(("h1:../\x1b",), (), b"")
