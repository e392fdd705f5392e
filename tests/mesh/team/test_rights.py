"""A CI job cannot vouch for a private module, and a removed machine loses its links."""

from __future__ import annotations

import pytest
import trio

from p2pmods.base.errors import PeerError, UserError
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.protocol.transfer.messages import GetVersions
from tests.mesh.conflict_reports import report_conflicts, wait_alarms
from tests.mesh.private_modules import LIB, fetch_statuses
from tests.mesh.private_swarms import wait_members
from tests.mesh.team.administration import create, invite, membership, remove, start, sync
from tests.mesh.team.rotation import team_mesh
from tests.polling import TIMEOUT, wait_until
from tests.sessions import command, go_sum
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_contact_wait", "wait_for_slow_members")]

PRIVATE = {"no_proxy": "", "no_sumdb": "corp.example"}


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
