"""A node in the public swarm and in two teams tells each swarm only what that swarm may know, however it is asked."""

from __future__ import annotations

import json
from dataclasses import dataclass, replace

import pytest
import trio

from p2pmods.base.errors import PeerRefused
from p2pmods.config.state.joined_swarms import PrivateSwarm
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.mesh.messages import GetRoute
from p2pmods.mesh.transfer import streaming_gate
from p2pmods.proxy.ingest.write_behind import WriteBehind
from tests.mesh.git_login import download_with_login
from tests.mesh.link_traffic import record_link_traffic
from tests.mesh.private_modules import LIB, fetch_statuses
from tests.mesh.private_swarms import OFFICE, join
from tests.mesh.probing import BY_HASH, BY_NAME, TEAM_BY_HASH, answered
from tests.mesh.public_swarm import replace_public_swarm
from tests.polling import TIMEOUT, wait_until
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET, Client, Cluster, noise

pytestmark = pytest.mark.slow

LAB = PrivateSwarm("lab", b"\xee" * 32)
NOTHING = {"public": set(), "office": set(), "lab": set()}
PUBLIC = {"public": BY_NAME | BY_HASH, "office": BY_NAME | TEAM_BY_HASH, "lab": BY_NAME | TEAM_BY_HASH}
CORPORATE_PROXY = {"no_proxy": "", "no_sumdb": "corp.example"}


@dataclass
class Neighbors:
    """Ann, who shares `corp.example` with the team `office`, and Eve, who is in the same swarms without patterns."""

    cluster: Cluster
    ann: Client
    eve: Client | None = None

    async def meet(self):
        """Start Eve. Until then, Ann's downloads involve no peer."""
        self.eve = await self.cluster.start("eve", self.ann, swarm="public", upstream="off")
        for team in (OFFICE, LAB):
            await join(self.eve, self.ann, swarm=team)
        meshes = [*self.ann.node.swarms.meshes(), *self.eve.node.swarms.meshes()]
        await wait_until(lambda: all(mesh.lookups.other_directors for mesh in meshes))

    async def answers(self, module):
        """Return the kinds of request that Ann answers in each swarm."""
        meshes = self.eve.node.swarms.meshes()
        return {mesh.swarm.name: await answered(self.cluster.world, mesh, self.ann, module) for mesh in meshes}


@pytest.fixture
def start(cluster, monkeypatch):
    replace_public_swarm(monkeypatch)

    async def start_ann(lab_patterns="lab.example", **settings):
        ann = await cluster.start("ann", swarm="public", **settings)
        for team, patterns in ((OFFICE, "corp.example"), (LAB, lab_patterns)):
            await join(ann, swarm=replace(team, patterns=Patterns(patterns)))
        return Neighbors(cluster, ann)

    return start_ann


def info_with_password(module):
    origin = {"VCS": "git", "URL": "https://ann:s3cret@corp.example/lib", "Hash": "c0ffee" * 6 + "c0ff"}
    return json.dumps({"Version": module.version, "Time": "2024-01-02T03:04:05Z", "Origin": origin}).encode()


@pytest.mark.parametrize("lab_patterns", ["lab.example", "corp.example"])
async def test_signed_private_module_goes_only_to_its_team(world, start, monkeypatch, lab_patterns):
    traffic = record_link_traffic(monkeypatch)
    world.publish(LIB, recorded=False)
    world.upstream.files[f"/{FileKey(LIB, FileKind.INFO).url_path}"] = info_with_password(LIB)
    room = await start(lab_patterns, **CORPORATE_PROXY)
    assert await fetch_statuses(room.ann) == {200}
    await room.meet()
    requests = world.request_count(LIB.path)
    office = {*TEAM_BY_HASH, "GetVersions", "GetManifest", "GetCopiedManifest", "GetUnsigned"}
    assert await room.answers(LIB) == NOTHING | {"office": office}
    assert world.request_count(LIB.path) == requests
    assert (b"c0ffee" in traffic, b"s3cret" in traffic) == (True, False)


async def test_private_module_in_gos_module_cache_goes_only_to_its_team(world, start, monkeypatch):
    traffic = record_link_traffic(monkeypatch)
    cache = fill_module_cache(world, world.directory / "cache", world.publish(LIB, recorded=False))
    (cache / "cache" / "download" / FileKey(LIB, FileKind.INFO).url_path).write_bytes(info_with_password(LIB))
    room = await start(module_cache=str(cache), **CORPORATE_PROXY)
    await room.meet()
    assert await room.answers(LIB) == NOTHING | {"office": {*TEAM_BY_HASH, "GetVersions", "GetUnsigned"}}
    assert (b"c0ffee" in traffic, b"s3cret" in traffic) == (True, False)


async def test_module_whose_pattern_was_forgotten_goes_only_to_teammates_who_know_its_hash(world, start):
    room = await start()
    assert await fetch_statuses(room.ann, world.publish(recorded=False)) == {200}
    await room.meet()
    assert await room.answers(WIDGET) == {"public": set(), "office": TEAM_BY_HASH, "lab": TEAM_BY_HASH}


@pytest.mark.parametrize("how", ["command", "team"])
async def test_verified_module_is_withheld_as_soon_as_its_path_is_private(world, start, how):
    room = await start()
    assert await fetch_statuses(room.ann, world.publish()) == {200}
    await room.ann.wait_proven()
    await room.meet()
    assert await room.answers(WIDGET) == PUBLIC
    if how == "command":
        await room.ann.control("POST", "sessions", {"private": [{"private": WIDGET.path}]})
    else:
        await join(room.ann, swarm=PrivateSwarm("other", b"\xdd" * 32, patterns=Patterns(WIDGET.path)))
    assert await room.answers(WIDGET) == NOTHING


@pytest.mark.parametrize("is_recorded", [False, True])
async def test_module_from_a_git_login_is_shared_only_if_the_database_records_it(
    world, start, monkeypatch, is_recorded
):
    room = await start()
    download_with_login(monkeypatch, room.ann)
    await room.meet()
    may_commit, commit = trio.Event(), WriteBehind._commit_items

    async def commit_later(*arguments):
        await may_commit.wait()
        await commit(*arguments)

    monkeypatch.setattr(WriteBehind, "_commit_items", commit_later)
    try:
        assert await fetch_statuses(room.ann, world.publish(recorded=is_recorded)) == {200}
        if not is_recorded:
            assert await room.answers(WIDGET) == NOTHING
    finally:
        may_commit.set()
    await wait_until(
        lambda: not any(room.ann.node.fetcher.get_uncommitted(FileKey(WIDGET, kind)) for kind in FileKind)
    )
    if is_recorded:
        await room.ann.wait_proven()
    assert await room.answers(WIDGET) == (PUBLIC if is_recorded else NOTHING)


async def test_team_learns_only_its_own_private_patterns(world, start):
    (file := world.directory / "env").write_text("GOPRIVATE=corp.example,lab.example,hobby.example\n")
    room = await start(environ={"GOENV": str(file)})
    await room.meet()
    public, office, lab = (mesh.links for mesh in room.eve.node.swarms.meshes())
    assert (await office.ask(room.ann.node_id, GetRoute(), TIMEOUT)).via_git == "corp.example"
    assert (await lab.ask(room.ann.node_id, GetRoute(), TIMEOUT)).via_git == "lab.example"
    with pytest.raises(PeerRefused):
        await public.ask(room.ann.node_id, GetRoute(), TIMEOUT)


async def test_zip_from_an_internal_server_is_not_streamed_if_the_public_swarm_could_read_it(
    world, start, monkeypatch
):
    world.internet.clear()
    monkeypatch.setattr(streaming_gate, "is_machine_local_address", lambda _server: False)
    room = await start()
    await room.meet()
    world.publish(text=noise(200_000))
    public = room.ann.node.mesh
    readable = []

    async def pause_halfway(exchange):
        body = exchange.response.body
        await exchange.send_head(exchange.response)
        await exchange.stream.send_all(body[: len(body) // 2])
        (incoming,) = public.incoming_files._files.values()
        incoming.gate.note_waiter()
        await wait_until(lambda: incoming.size and (incoming.gate.is_open or incoming.gate.opens_later))
        readable.append(incoming.gate.is_open)
        await exchange.stream.send_all(body[len(body) // 2 :])

    world.upstream.fault(".zip", pause_halfway, times=1)
    assert (await room.ann.file(WIDGET, "zip")).status_code == 200
    assert readable == [False]
