"""Replication searches the team only when that can succeed, and leaves the network to a waiting command."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from p2pmods.base.concurrency.request_context import current_context, is_fail_fast
from p2pmods.base.concurrency.waiting_clients import has_waiting_client
from p2pmods.builds.replication import keeper
from p2pmods.builds.replication.replicator import Replicator
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.protocol.directory.messages import PIECE_THRESHOLD
from p2pmods.sources.upstream.errors import Unresponsive
from tests.builds.projects.samples import add_project
from tests.builds.replication.releases import NEW_LIB, WITH_GIT, release
from tests.builds.replication.replicas import GADGET, has, start, wait_offered, wait_private_copy
from tests.mesh.private_modules import LIB, TEAM, fetch_statuses
from tests.mesh.team.rotation import team_mesh
from tests.polling import wait_until
from tests.proxy.fetch.malware import MALWARE, WIDGET_PREFIX, open_alarms
from tests.world import WIDGET, noise

pytestmark = pytest.mark.slow


def record_ended(monkeypatch, owner, name):
    """Return a list that receives the first argument of each call of an async method when it ends."""
    ended = []
    method = getattr(owner, name)

    async def record(first, *arguments, **options):
        try:
            return await method(first, *arguments, **options)
        finally:
            ended.append(first)

    monkeypatch.setattr(owner, name, record)
    return ended


async def test_team_is_searched_again_only_for_what_a_teammate_has(world, cluster, monkeypatch):
    monkeypatch.setattr(keeper, "Backoff", lambda *_: SimpleNamespace(delay=lambda _count: 3600))
    monkeypatch.setattr(Replicator, "copy", staticmethod(trio.sleep_forever))
    absent = replace(LIB, version="v1.8.0")
    for module in (LIB, NEW_LIB, absent):
        world.publish(module, recorded=False)
    ann = await start(cluster, "ann", offline=True, environ=WITH_GIT)
    searched = record_ended(monkeypatch, team_mesh(ann, TEAM.name).by_hash, "fetch")
    attempted = record_ended(monkeypatch, ann.node.fetcher, "get")
    await add_project(world, ann, LIB, name=release(world, NEW_LIB, LIB))
    await add_project(world, ann, absent)
    files = {FileKey(module, kind) for module in (LIB, NEW_LIB, absent) for kind in FileKind}
    await wait_until(lambda: files <= {request.key for request in attempted})
    assert {key.module for key in searched} == {LIB, absent}

    searched.clear()
    await ann.control("POST", "pause", {"paused": True})
    bob = await start(cluster, "bob", ann)
    assert await fetch_statuses(bob) == {200}
    await ann.control("POST", "pause", {"paused": False})
    await wait_private_copy(ann)
    assert {key.module for key in searched} == {LIB}

    assert await fetch_statuses(bob, NEW_LIB) == {200}
    await add_project(world, bob, NEW_LIB, name="branch")
    await wait_until(lambda: len(ann.node.store.pinned.files_for(NEW_LIB)) == 2)
    assert {key.module for key in searched} == {LIB, NEW_LIB}


@pytest.mark.parametrize("is_same_file", [False, True])
@pytest.mark.parametrize("module", [WIDGET, LIB], ids=["public", "private"])
async def test_copy_in_flight_stops_for_a_command_and_resumes(world, cluster, monkeypatch, module, is_same_file):
    world.publish(module, noise(2 * PIECE_THRESHOLD), recorded=module is WIDGET)
    world.publish(GADGET)
    ann = await start(cluster, "ann", replicate="off")
    bob = await start(cluster, "bob", ann, replicate="own", offline=True)
    for cached in (module, GADGET):
        assert await fetch_statuses(ann, cached) == {200}
    for public in {module, GADGET} - {LIB}:
        await wait_offered(bob, public)
    mesh = team_mesh(bob, TEAM.name)
    transfer = (mesh.receiver, "from_holders") if module is WIDGET else (mesh.by_hash, "fetch")
    ended = record_ended(monkeypatch, *transfer)
    is_sending = trio.Event()

    async def stall_until_the_copy_stops(count):
        if count > 10_000 or is_sending.is_set():
            is_sending.set()
            await wait_until(lambda: f"{module}.zip" in map(str, ended))

    ann.node.mesh.sender.rate_limiter.acquire = stall_until_the_copy_stops
    await add_project(world, bob, module)
    await wait_until(is_sending.is_set)
    wanted = module if is_same_file else GADGET
    assert (await bob.file(wanted, "zip")).content == world.zips[wanted]
    await wait_until(lambda: has(bob, module) or len(bob.node.store.pinned.files_for(module)) == 2)


async def test_command_that_joins_a_background_fetch_makes_its_own_patient_attempt(world, cluster, monkeypatch):
    world.publish()
    ann = await cluster.start("ann", replicate="own")
    fetch_file = ann.node.upstream.fetch_file
    restricted = []

    async def fail_if_restricted(key, *arguments, **options):
        if str(key).endswith(".zip") and not current_context().purpose.may_use_vcs:
            restricted.append((has_waiting_client(), is_fail_fast()))
            await wait_until(has_waiting_client)
            raise Unresponsive("upstream", "no response yet")
        return await fetch_file(key, *arguments, **options)

    monkeypatch.setattr(ann.node.upstream, "fetch_file", fail_if_restricted)
    await add_project(world, ann, WIDGET)
    await wait_until(lambda: restricted)
    assert (await ann.file(WIDGET, "zip")).content == world.zips[WIDGET]
    assert set(restricted) == {(False, True)}


async def test_copy_for_an_own_project_is_checked_against_the_upstream(world, cluster):
    world.publish()
    ann = await start(cluster, "ann", replicate="off")
    bob = await start(cluster, "bob", ann, replicate="own")
    assert await fetch_statuses(ann, WIDGET) == {200}
    await wait_offered(bob, WIDGET)
    world.upstream.fault(f"{WIDGET_PREFIX}zip", MALWARE)
    await add_project(world, bob, WIDGET)
    await wait_until(lambda: open_alarms(bob))
    await wait_until(lambda: not has(bob, WIDGET))


async def test_returning_teammate_that_does_not_answer_at_first_is_asked_again(world, cluster, monkeypatch):
    async def no_answer(*_):
        return {}

    backoff = SimpleNamespace(delay=lambda count: 0.2 if count < 2 else 3600)
    monkeypatch.setattr(keeper, "Backoff", lambda *_: backoff)
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann", offline=True, replicate="own")
    attempted = record_ended(monkeypatch, ann.node.fetcher, "get")
    await add_project(world, ann, LIB)
    await wait_until(lambda: len(attempted) == 6)  # two attempts at each of its files
    await ann.control("POST", "pause", {"paused": True})
    bob = await start(cluster, "bob", ann)
    assert await fetch_statuses(bob) == {200}
    monkeypatch.setattr(team_mesh(ann, TEAM.name).by_hash, "locate", no_answer)
    await ann.control("POST", "pause", {"paused": False})
    await wait_private_copy(ann)
