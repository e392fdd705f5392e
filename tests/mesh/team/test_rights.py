"""A CI job has no member's rights, an invite expires, and a removed machine loses its links."""

from __future__ import annotations

import time
from types import SimpleNamespace

import pytest
import trio

from p2pmods.base.errors import PeerError, PeerRefused, UserError
from p2pmods.config.state.joined_swarms import parse_invite
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.mesh.messages import GetRoute
from p2pmods.mesh.team import document_sync
from p2pmods.protocol.replication.messages import GetCatalog
from p2pmods.protocol.transfer.messages import GetVersions, UnsignedReply
from p2pmods.protocol.wire.codec import evolve
from tests.builds.projects.samples import add_project, make_quick
from tests.mesh.conflict_reports import report_conflicts, wait_alarms
from tests.mesh.private_modules import LIB, fetch_statuses
from tests.mesh.private_swarms import wait_members
from tests.mesh.team.administration import create, invite, join, membership, remove, start, sync
from tests.mesh.team.rotation import team_mesh
from tests.polling import TIMEOUT, wait_until
from tests.sessions import command, go_sum
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET, zip_h1

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_contact_wait", "wait_for_slow_members")]

PRIVATE = {"no_proxy": "", "no_sumdb": "corp.example"}
NO_COPIES = UnsignedReply((), (), b"")


def cache_from_git(world):
    """Return a module cache into which `go` has fetched LIB by itself."""
    cache = fill_module_cache(world, world.directory / "cache", LIB)
    next(cache.rglob("*.info")).write_text('{"Version":"v1.2.0","Origin":{"VCS":"git","Ref":"refs/tags/v1.2.0"}}')
    return str(cache)


@pytest.mark.parametrize("copy", ["signed", "unsigned"])
async def test_private_module_of_a_ci_job_needs_a_go_sum_hash(world, cluster, copy):
    world.publish(LIB, recorded=False)
    cache = "off" if copy == "signed" else cache_from_git(world)
    ann, _ = await create(cluster, patterns="corp.example", offline=True, **PRIVATE)
    job = await start(cluster, "job", swarm=await invite(ann, label="ci"), module_cache=cache, **PRIVATE)
    await wait_members(job)
    assert await fetch_statuses(job) == {200}
    await job.node.commands.wait_written()

    assert (await ann.file(LIB, "zip")).status_code != 200
    get = await command(ann, go_sum(world, LIB))
    assert (await get(LIB, "zip")).content == world.zips[LIB]
    await ann.node.commands.wait_written()
    assert (await ann.file(LIB, "zip")).status_code != 200, "the copy is only for commands that have its hash"
    assert not (await team_mesh(ann).context.peer_files.describe_unsigned(LIB) or NO_COPIES).zip_hashes


@pytest.mark.parametrize(("holder", "relay"), [("job", "bob"), ("bob", "job"), ("bob", "bob")])
async def test_unsigned_hash_counts_only_if_members_have_reported_and_relayed_it(
    world, cluster, monkeypatch, holder, relay
):
    world.publish(LIB, recorded=False)
    ann, bob, _ = await create(cluster, "bob", patterns="corp.example", **PRIVATE)
    ids, manifests, replies = {"bob": bob.node_id, "job": "j" * 52}, team_mesh(ann).manifests, []

    async def survey(_request, on_answer):
        on_answer(ids[holder], ids[relay], UnsignedReply((), (zip_h1(LIB, world.zips[LIB]),), b""))
        await trio.lowlevel.checkpoint()

    monkeypatch.setattr(manifests, "_ask", survey)
    await manifests.ask_unsigned(LIB, lambda _node, reply: replies.append(reply))
    assert bool(replies) == (holder == relay)


async def test_ci_job_and_members_do_not_tell_each_other_their_routes(cluster):
    ann, _ = await create(cluster)
    job = await start(cluster, "job", swarm=await invite(ann, label="ci"))
    await wait_members(job)
    with pytest.raises(PeerRefused):
        await job.node.mesh.links.ask(ann.node_id, GetRoute(), TIMEOUT)
    assert list(await team_mesh(ann).teammates.ask_routes([job.node_id])) == [ann.node_id]


async def test_projects_of_a_ci_job_are_neither_announced_nor_read(world, cluster):
    make_quick(world)
    world.publish()
    ann, _ = await create(cluster, replicate="team")
    job = await start(cluster, "job", swarm=await invite(ann, label="ci"), replicate="team")
    await wait_members(job)
    await add_project(world, job, WIDGET)
    replicator, mesh = job.node.commands.projects.team, job.node.mesh
    await wait_until(lambda: replicator.plan.announced.get("office"))
    catalogs = replicator._exchange.teams["office"].catalogs
    assert job.node_id not in catalogs.members

    requested, respond = [], mesh.links.handler_for(GetCatalog)

    async def record(call):
        requested.append(call.message.node)
        await respond(call)

    mesh.links._handlers[GetCatalog] = record
    catalogs.expire = lambda *_, **__: None
    catalogs.announce(job.node.key.private, "", "", replicator.plan.announced["office"], (), now=time.time())
    position, exchange = catalogs.cursor.position, ann.node.commands.projects.team._exchange

    def has_read_the_log():
        neighbor = exchange.teams and exchange.teams["office"].neighbors.get(job.node_id)
        return neighbor and neighbor.cursor and neighbor.cursor.position >= position

    await wait_until(has_read_the_log)
    assert job.node_id not in requested


async def test_members_clock_decides_whether_an_invite_has_expired(cluster, monkeypatch):
    ann, text = await create(cluster)
    ticket, eve = parse_invite(text).ticket, await start(cluster, "eve")
    request = document_sync.DocumentSync._request

    async def backdate(self, links, node, message):
        return await request(self, links, node, evolve(message, clock=ticket.issued))

    monkeypatch.setattr(document_sync.DocumentSync, "_request", backdate)
    monkeypatch.setattr(document_sync, "time", SimpleNamespace(time=lambda: ticket.issued + 3600))
    await join(eve, text)
    await wait_until(lambda: sync(eve).refusals or sync(eve).is_current)
    assert sync(ann).document.current.members == {ann.node_id}
    assert sync(eve).document.secret is None
    assert "expired" in (await membership(eve))["refusal"]


async def test_removed_machine_cannot_use_its_open_links_even_to_a_member_with_the_old_secret(cluster, monkeypatch):
    ann, bob, eve, _ = await create(cluster, "bob", "eve", patterns="corp.example")
    links = team_mesh(eve).links

    async def fail_to_save(*_arguments):
        raise UserError("cannot write swarms.json: no space left on device")

    async def list_versions(member):
        response = await links.request(member.node_id, GetVersions(LIB.path), deadline=trio.current_time() + TIMEOUT)
        response.discard_nowait()

    for member in (ann, bob):
        await list_versions(member)
    monkeypatch.setattr(bob.node.swarms.rotation, "follow", fail_to_save)
    await remove(ann, "eve")
    await wait_until(lambda: eve.node_id in sync(bob).document.saved.removed)
    for member in (ann, bob):
        with pytest.raises(PeerError):
            await list_versions(member)


async def test_removed_machine_cannot_return_as_a_ci_job_with_the_new_secret(cluster):
    ann, eve, _ = await create(cluster, "eve")
    await remove(ann, "eve")
    await invite(ann, label="ci")
    document, secret = sync(ann).document.current, team_mesh(ann).swarm.secret
    [ticket] = [signed.body.id for signed in document.invitations if signed.body.label]
    assert document.may_link("another machine", secret, ticket)
    assert not document.may_link(eve.node_id, secret, ticket)


@pytest.mark.parametrize("text", ['sumdb = "off"', 'no_sumdb = "*"', 'private = "example.org"'])
async def test_no_policy_turns_off_verification(world, cluster, text):
    world.publish()
    world.publish(WIDGET, b"package tampered\n", recorded=False)
    ann, bob, _ = await create(cluster, "bob")
    before = await membership(bob)
    await ann.node.swarms.administration("office").set_policy(text)
    after = await membership(bob)
    assert any(after[key] != before[key] for key in ("policy_problem", "unaccepted"))
    assert (await bob.file(WIDGET, "zip")).status_code == 403


async def test_conflict_report_of_a_ci_job_raises_no_alarm(world, cluster):
    other = ModuleVersion(LIB.path, "v1.3.0")
    ann, bob, _ = await create(cluster, "bob", patterns="corp.example", **PRIVATE)
    job = await start(cluster, "job", swarm=await invite(ann, label="ci"), **PRIVATE)
    await wait_members(job, 2)
    for reporter, module in ((job, other), (bob, LIB)):
        world.publish(module, recorded=False)
        assert (await ann.file(module, "zip")).status_code == 200
        await ann.node.commands.wait_written()
        await report_conflicts(reporter, ann, [module])
    assert await wait_alarms(ann, 1) == [f"signed:{LIB}"]
