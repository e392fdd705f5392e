"""A private version that `go` fetched by itself is never signed, but reaches teammates and outlasts an outage."""

from __future__ import annotations

import shutil

import pytest

from p2pmods.base.concurrency.request_context import FetchPurpose
from p2pmods.base.concurrency.waiting_clients import client_waits
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.mesh.directory import neighbor_queries
from p2pmods.protocol.transfer.messages import GetUnsigned, GetVersions, UnsignedReply
from p2pmods.proxy.fetch.request import FetchRequest
from p2pmods.proxy.ingest.fetch_result import FetchFailed
from p2pmods.store.trust.evidence import Source, SourceKind
from p2pmods.store.trust.manifest import open_manifest
from tests.mesh.conflict_reports import signed
from tests.mesh.private_modules import INFO, LIB, fetch_statuses, start, start_author, team_mesh
from tests.node.api.clients import put
from tests.polling import TIMEOUT
from tests.sessions import command, go_sum
from tests.store.module_caches import fill_module_cache
from tests.world import zip_h1

pytestmark = pytest.mark.slow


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


async def test_request_that_may_not_ask_the_git_host_gets_no_unsigned_copy(world, cluster):
    ann = await start_author(world, cluster, "ann")
    bob = await start(cluster, "bob", ann, no_proxy="corp.example")
    with client_waits(started_at=0), pytest.raises(FetchFailed):
        await bob.node.fetcher.get(FetchRequest(FileKey(LIB, FileKind.ZIP), purpose=FetchPurpose.UNSOLICITED))


@pytest.mark.parametrize("holder", ["ann", "bob", "module cache"])
async def test_second_content_of_a_moved_tag_is_a_disagreement(world, cluster, holder):
    ann = await start_author(world, cluster, "ann")
    bob = await start(cluster, "bob", ann, offline=True)
    assert await fetch_statuses(ann) == {200}
    await ann.node.fetcher.wait_committed({LIB.path})
    world.publish(LIB, b"package lib // moved\n", recorded=False)
    if holder == "module cache":
        shutil.rmtree(world.directory / "cache-ann")
        fill_module_cache(world, world.directory / "cache-ann", LIB)
    else:
        ingester = {"ann": ann, "bob": bob}[holder].node.fetcher._ingester
        source = Source(SourceKind.MODULE_CACHE, str(world.directory), 0.0)
        await ingester.ingest_pinned(FileKey(LIB, FileKind.ZIP), world.zips[LIB], source)
    response = await bob.file(LIB, "zip")
    assert response.status_code == 403
    assert "differ" in response.text


async def test_latest_has_the_commit_time_although_an_older_member_sends_none(world, cluster, monkeypatch):
    ann = await start_author(world, cluster, "ann")
    bob = await start(cluster, "bob", ann, offline=True)
    manifests = team_mesh(bob).manifests
    ask = manifests.ask_unsigned

    async def ask_older_member_first(module, on_reply, **options):
        on_reply(ann.node_id, UnsignedReply((), (), b'{"Version":"v1.2.0","Time":"0001-01-01T00:00:00Z"}'))
        await ask(module, on_reply, **options)

    monkeypatch.setattr(manifests, "ask_unsigned", ask_older_member_first)
    assert (await bob.get(f"/{LIB.path}/@latest")).content == INFO


async def test_commit_time_that_no_member_has_comes_from_the_origin(world, cluster):
    ann = await start_author(world, cluster, "ann")
    next((world.directory / "cache-ann").rglob("*.info")).unlink()
    bob = await start(cluster, "bob", ann)
    get = await command(bob, go_sum(world, LIB))
    assert "Time" in (await get(LIB, "info")).json()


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


async def test_own_copy_counts_among_those_that_must_agree(world, cluster, monkeypatch):
    monkeypatch.setattr(neighbor_queries, "EXTRA_MANIFESTS_TIMEOUT", TIMEOUT)
    ann = await start_author(world, cluster, "ann")
    bob = await start(cluster, "bob", ann, offline=True)
    assert (await bob.file(LIB, "zip")).status_code == 200
    await cluster.stop(ann)
    await start_author(world, cluster, "cid", bob)
    response = await bob.file(LIB, "zip")
    assert (response.status_code, "differ" in response.text) == (403, True)


@pytest.mark.parametrize(
    ("holder", "files"), [("ann", "manifests"), ("bob", "manifests"), ("bob", "copied_manifests")]
)
async def test_file_that_a_manifest_lists_is_never_an_unsigned_copy(world, cluster, holder, files):
    """Otherwise the files of a removed signer would return as unsigned copies."""
    ann = await start_author(world, cluster, "ann")
    bob = await start(cluster, "bob", ann, offline=True)
    unsigned, key = bob.node.fetcher._peers.private_modules._unsigned, FileKey(LIB, FileKind.ZIP)
    assert await unsigned.agreed_hash(team_mesh(bob), key)
    getattr({"ann": ann, "bob": bob}[holder].node.store, files).save(open_manifest(signed(LIB, 1), LIB))
    assert await unsigned.agreed_hash(team_mesh(bob), key) is None


async def test_file_that_go_got_from_a_proxy_is_no_unsigned_copy(world, cluster):
    world.publish(LIB, recorded=False)
    cache = fill_module_cache(world, world.directory / "cache", LIB)  # Its `.info` has no Origin.
    ann = await start(cluster, "ann", module_cache=str(cache), offline=True)
    bob = await start(cluster, "bob", ann, offline=True)
    assert (await bob.file(LIB, "zip")).status_code != 200


async def test_info_of_an_unlisted_member_is_not_used(world, cluster):
    ann = await start_author(world, cluster, "ann")
    bob = await start(cluster, "bob", ann, offline=True, signers=[ann.node_id[::-1]])
    response = await (await command(bob, go_sum(world, LIB)))(LIB, "info")
    assert (response.status_code, "Origin" in response.json()) == (200, False)


async def test_replicated_copy_has_the_real_info(world, cluster):
    ann = await start_author(world, cluster, "ann")
    bob = await start(cluster, "bob", ann, offline=True)
    private_modules = bob.node.fetcher._peers.private_modules
    key, h1 = FileKey(LIB, FileKind.ZIP), zip_h1(LIB, world.zips[LIB])
    assert await private_modules.copy(team_mesh(bob), key, h1, bob.node.foreground.run_yielding)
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


async def test_copies_that_differ_raise_an_alarm_when_the_version_is_requested(world, cluster, monkeypatch):
    monkeypatch.setattr(neighbor_queries, "EXTRA_MANIFESTS_TIMEOUT", TIMEOUT)
    authors, claims = [], []
    for name in ("ann", "cid"):
        authors.append(await start_author(world, cluster, name, *authors))
        claims.append(f"{zip_h1(LIB, world.zips[LIB])} from {authors[-1].node_id}")
    bob = await start(cluster, "bob", *authors, offline=True)
    assert await bob.node.fetcher._peers.private_modules.versions(LIB.path, FileKind.ZIP, None) == []
    assert (await bob.status())["alarms"] == []
    assert (await bob.file(LIB, "zip")).status_code == 403
    [alarm] = (await bob.status())["alarms"]
    assert all(claim in alarm["text"] for claim in claims)


@pytest.mark.parametrize("holder", ["teammate", "publisher"])
async def test_only_the_same_content_can_be_published_over_a_copy(world, cluster, holder):
    ann = await start_author(world, cluster, "ann")
    bob = await start(cluster, "bob", ann, offline=True)
    original = world.zips[LIB]
    if holder == "publisher":
        assert await fetch_statuses(bob) == {200}
        await cluster.stop(ann)
    world.publish(LIB, b"package lib // draft\n", recorded=False)
    assert (await put(bob, world.zips[LIB])).status_code == 409
    assert (await put(bob, original)).status_code == 201


async def test_search_shows_the_zip_of_a_copy(world, cluster):
    bob = await start(cluster, "bob", await start_author(world, cluster, "ann"), offline=True)
    assert await fetch_statuses(bob) == {200}
    [found] = (await bob.control("GET", f"held?text={LIB.path}"))["modules"]
    assert (found["zip"], found["bytes"]) == (True, len(world.zips[LIB]))
