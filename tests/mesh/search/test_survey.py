"""Real nodes find what a teammate has although it is not among their neighbors, as in a large team."""

from __future__ import annotations

import httpx
import pytest
import trio

from p2pmods.base.errors import PeerRefused
from p2pmods.mesh.search import survey
from p2pmods.protocol.transfer.messages import (
    GetManifest,
    GetVersions,
    ManifestReply,
    Versions,
    WhichByHash,
    pack_announcement,
)
from p2pmods.protocol.transfer.survey_messages import Survey, SurveyAck, SurveyAnswer
from p2pmods.protocol.wire.codec import encode
from p2pmods.sources.upstream.goproxy_list import UpstreamState
from tests.builds.projects.samples import add_project, make_quick
from tests.builds.replication import replicas
from tests.mesh.hostile_peer import never_responding
from tests.mesh.private_modules import LIB, fetch_statuses, start, start_behind, team_mesh
from tests.mesh.samples import BOB
from tests.polling import wait_until
from tests.sessions import check, command, go_sum
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET, open_cluster, quick_zip

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("leaves_refuse_connections")]


@pytest.fixture(autouse=True)
def _nobody_has_neighbors(monkeypatch):
    monkeypatch.setattr("p2pmods.mesh.membership.fallback_peers.MAX_NEIGHBORS", 0)


@pytest.mark.parametrize("is_old", [False, True], ids=["current holder", "holder without surveys"])
@pytest.mark.parametrize(("holder_name", "requester_name"), [("bob", "cid"), ("leo", "cid"), ("leo", "mia")])
@pytest.mark.first_variant
async def test_version_is_found_right_after_it_was_missing(world, cluster, holder_name, requester_name, is_old):
    ann = await start(cluster, "ann", offline=True)
    holder = await start_behind(cluster, holder_name, ann, offline=True)
    requester = await start_behind(cluster, requester_name, ann, offline=True)
    if is_old:
        del team_mesh(holder).links._handlers[Survey]
    assert 200 not in await fetch_statuses(requester)
    data = quick_zip(LIB, {"go.mod": f"module {LIB.path}\n".encode()})
    await holder.http.put("/api/packages/-/go/upload", content=data, auth=httpx.BasicAuth("x", holder.secret))
    assert (await requester.get(f"/{LIB.path}/@v/list")).text == f"{LIB.version}\n"
    assert await fetch_statuses(requester) == {200}
    assert (await requester.file(LIB, "zip")).content == data


async def test_teammates_are_checked_when_an_outage_begins(world, cluster):
    ann = await start(cluster, "ann")
    bob = await start_behind(cluster, "bob", ann)
    team_mesh(ann).links._handlers[WhichByHash] = never_responding
    bob.node.upstream.reachability.mark_unresponsive("route git.example.com:22", started=trio.current_time())
    await wait_until(lambda: ann.node_id not in team_mesh(bob).holders.online())


async def test_info_request_goes_to_no_home_first_during_an_outage(world, cluster, monkeypatch):
    world.publish()
    ann = await start(cluster, "ann")
    bob = await start_behind(cluster, "bob", ann)
    asked = []

    async def ask_home(_fetcher, key, *_args, **_options):
        asked.append(key)

    monkeypatch.setattr("p2pmods.proxy.fetch.peers.client.PeerFetcher.metadata", ask_home)
    monkeypatch.setattr(type(bob.node.upstream), "state", UpstreamState.UNREACHABLE)
    assert (await bob.file(WIDGET, "info")).status_code == 200
    assert not asked


async def test_file_in_go_sum_is_located_and_downloaded_from_another_directors_leaf(world, cluster):
    world.publish()
    cache = str(fill_module_cache(world, world.directory / "cache"))
    ann = await start(cluster, "ann", offline=True)
    leo = await start_behind(cluster, "leo", ann, offline=True, module_cache=cache)
    mia = await start_behind(cluster, "mia", ann, offline=True)
    assert [file[-1] for file in (await check(mia, go_sum(world)))["peer"]] == [[leo.node_id]] * 2
    assert (await (await command(mia, go_sum(world)))(WIDGET, "zip")).content == world.zips[WIDGET]


async def test_manifest_without_the_zip_does_not_end_the_search_for_the_zip(world, cluster):
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann")
    assert (await ann.file(LIB, "mod")).status_code == 200
    cid = await start_behind(cluster, "cid", ann, offline=True)
    assert (await cid.file(LIB, "mod")).status_code == 200
    leo = await start_behind(cluster, "leo", ann)
    assert await fetch_statuses(leo) == {200}
    response = await cid.file(LIB, "zip")
    assert response.content == world.zips[LIB], response.text


async def test_catalogs_reach_members_that_are_nobodys_neighbor_and_have_none_of_their_own(world):
    make_quick(world)
    world.publish(LIB, recorded=False)
    async with open_cluster(world) as cluster:
        ann = await replicas.start(cluster, "ann")
        others = [await replicas.start(cluster, name, ann, replicate="own") for name in ("bob", "leo")]
        assert await fetch_statuses(ann) == {200}
        await add_project(world, ann, LIB)
        await wait_until(lambda: all(ann.node_id in team_mesh(other).holders.announced(LIB) for other in others))


@pytest.mark.parametrize(
    "requests", [(), (b"\xc1",), (encode(Survey((), True)),), (encode(GetVersions("a.b/c")), encode(SurveyAck()))]
)
async def test_survey_of_other_messages_is_refused(pair, requests):
    with pytest.raises(PeerRefused):
        await pair.eve.ask(pair.ann, Survey(requests, True))


async def test_public_swarm_has_no_surveys(pair):
    pair.mesh.policy.is_public = True
    with pytest.raises(PeerRefused):
        await pair.eve.ask(pair.ann, Survey((encode(GetVersions(WIDGET.path)),), True))
    assert [answer async for answer in pair.mesh._surveys.ask(WhichByHash(()))] == []


def answer(response, index=0):
    return pack_announcement(SurveyAnswer(index, BOB, response))


@pytest.mark.parametrize(
    "body",
    [
        answer(encode(Versions(("v1.0.0",))), index=31),
        answer(b"\xc1"),
        answer(encode(GetManifest("a.b/c", "v1.0.0"))),
        answer(encode(ManifestReply(b"not a manifest", b""))),
        pack_announcement(SurveyAck()),
        b"\xff" * 100,
    ],
    ids=["no such request", "undecodable", "no response", "in another's name", "no answer", "garbage"],
)
async def test_endless_malformed_answers_yield_nothing(pair, monkeypatch, body):
    async def respond(call):
        await call.reply_stream(SurveyAck())
        while True:
            await call.send(body)

    monkeypatch.setattr(survey, "MAX_ANSWERS_SIZE", 1000)
    monkeypatch.setattr(survey, "SURVEY_TIMEOUT", 1000)
    pair.eve.links.on(Survey, respond)
    senders = []
    with trio.fail_after(100):
        await pair.mesh.manifests.ask(LIB, lambda node, _reply: bool(senders.append(node)))
    assert senders == []
    assert await pair.mesh.version_lists.ask(LIB.path) == []
