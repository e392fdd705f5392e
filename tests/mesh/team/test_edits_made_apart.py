"""Tests that real nodes keep the decisions that they made apart, and that access follows membership."""

from __future__ import annotations

import shutil
from dataclasses import replace

import pytest
import trio

from p2pmods.base.errors import PeerError
from p2pmods.config.state.joined_swarms import parse_invite
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.node.control.team_health import membership_problems
from p2pmods.protocol.membership.messages import GetRoster
from p2pmods.protocol.team.messages import REJECTED, GetEntries
from tests.mesh.private_swarms import address, get_zip, wait_members
from tests.mesh.team.administration import (
    CODE,
    DENY,
    act,
    create,
    invite,
    join,
    membership,
    refused,
    remove,
    report,
    start,
    sync,
    wait_state,
    wait_whole,
)
from tests.mesh.team.rotation import saved_team, team_mesh
from tests.polling import TIMEOUT, wait_until
from tests.protocol.team.older_release import OlderView
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_contact_wait", "wait_for_slow_members")]

OTHER = ModuleVersion("example.com/other", "v1.0.0")


async def problems(client):
    return "\n".join(map(str, membership_problems("office", await membership(client))))


async def wait_problem(client, text):
    async def has_problem():
        return found if text in (found := await problems(client)) else None

    return await wait_until(has_problem, interval=0.05)


async def stop(cluster, *clients):
    for client in clients:
        await cluster.stop(client)


async def test_machine_that_joined_during_a_removal_waits_until_it_is_approved(cluster):
    ann, bob, eve, text = await create(cluster, "bob", "eve")
    await stop(cluster, ann, eve)
    cy = await start(cluster, "cy")
    await join(cy, text, bob)
    await wait_members(cy)
    await wait_until(lambda: sync(bob).document.current.name(cy.node_id) == "cy")
    await stop(cluster, bob, cy)
    ann = await start(cluster, "ann")
    await remove(ann, "eve")
    bob, cy = await start(cluster, "bob"), await start(cluster, "cy")
    await wait_whole(ann, bob)
    assert f"cy ({cy.node_id[:8]})" in await wait_problem(ann, "wait for approval")
    await wait_problem(cy, f"team approve {cy.node_id[:8]}")
    assert (await problems(bob), saved_team(cy).secret != saved_team(ann).secret) == ("", True)
    assert "only an administrator" in await refused(bob, "teams/office", {"action": "approve", "members": ["cy"]})
    await act(ann, "approve", members=["cy"])
    await wait_whole(ann, bob, cy)
    assert [await problems(client) for client in (ann, cy)] == ["", ""]


@pytest.mark.parametrize("members", [[], [1], "cy", ["nobody"], ["ann"]])
async def test_invalid_approval_changes_nothing(cluster, members):
    ann, _ = await create(cluster)
    before = sync(ann).document.current.state
    await refused(ann, "teams/office", {"action": "approve", "members": members})
    assert sync(ann).document.current.state == before


async def test_recovery_on_a_member_that_is_behind_keeps_the_removals_and_the_rules(world, cluster):
    world.publish()
    ann, bob, cy, eve, _ = await create(cluster, "bob", "cy", "eve")
    value = await invite(ann, label="runners")
    await cluster.stop(bob)
    for name in ("eve", "runners"):
        await remove(ann, name)
    await act(ann, "set_policy", text=DENY)
    await wait_until(lambda: sync(cy).document.saved.text == DENY)
    await stop(cluster, ann, cy, eve)
    bob = await start(cluster, "bob")
    await act(bob, "appoint", member="bob", code=CODE)
    await act(bob, "dismiss", member="ann", code=CODE)
    await remove(bob, "ann")
    cy = await start(cluster, "cy")
    await wait_until(lambda: eve.node_id not in sync(bob).document.current.members)
    await wait_whole(bob, cy)
    await wait_until(lambda: not sync(cy).document.current.policies.needs_merge)
    assert [(await client.file(WIDGET, "zip")).status_code for client in (bob, cy)] == [403, 403]
    assert "removed this machine" in (await wait_state(await start(cluster, "eve"), "refused"))["refusal"]
    job = await start(cluster, "job", swarm=value, peers=[await address(cy, "office")])
    assert "removed the CI value" in (await wait_state(job, "refused"))["refusal"]

    document = sync(cy).document.current
    older = OlderView(document.team_id, document.entries.values())
    assert (older.members, older.secret, "SEC-1" in older.policy) == (document.members, document.secret, True)
    assert "a former administrator has removed these machines from team office: eve" in await problems(bob)
    await remove(bob, "eve")
    assert "former administrator" not in await problems(bob)


async def test_concurrent_policies_both_apply_until_the_next_one(world, cluster):
    world.publish()
    world.publish(OTHER)
    ann, bob, _ = await create(cluster, "bob")
    await act(ann, "appoint", member="bob", code=CODE)
    await cluster.stop(ann)
    await act(bob, "set_policy", text=DENY.replace(WIDGET.path, OTHER.path))
    await cluster.stop(bob)
    ann = await start(cluster, "ann")
    await act(ann, "set_policy", text=DENY)
    bob = await start(cluster, "bob")
    for client in (ann, bob):
        await wait_problem(client, "conflicting policies")
    await wait_whole(ann, bob)
    await wait_until(lambda: bob.node.swarms._rules.current().denial(WIDGET))
    assert [(await bob.file(module, "zip")).status_code for module in (WIDGET, OTHER)] == [403, 403]
    outdated = {"action": "set_policy", "text": DENY, "replaced": DENY}
    assert "has just changed" in await refused(ann, "teams/office", outdated)
    await act(ann, "set_policy", text=DENY, replaced=(await report(ann))["policy_text"])
    assert [(await bob.file(module, "zip")).status_code for module in (WIDGET, OTHER)] == [403, 200]
    assert [await problems(client) for client in (ann, bob)] == ["", ""]


async def test_secret_without_a_membership_gets_no_request_answered(cluster):
    ann, text = await create(cluster)
    eve = await start(cluster, "eve")
    plain = replace(parse_invite(text), ticket=None, team_id=b"", secret=saved_team(ann).secret)
    await eve.control("POST", "swarms", plain.to_json())
    calls = []

    async def record(call):
        calls.append(call)
        await trio.lowlevel.checkpoint()

    async def prolong_trial(call):
        await wait_until(lambda: team_mesh(ann).links.senders_of([GetRoster], since=0))
        await call.refuse(REJECTED, "it has no document")

    team_mesh(ann).links.on(GetRoster, record)
    team_mesh(eve).links.on(GetEntries, prolong_trial)
    links, deadline = team_mesh(eve).links, trio.current_time() + TIMEOUT
    links.addresses = lambda _node: list(team_mesh(ann).local_addresses.team_endpoints)
    with pytest.raises(PeerError):
        await links.request(ann.node_id, GetRoster(), deadline=deadline)
    assert (calls, team_mesh(ann).links.linked()) == ([], frozenset())
    assert team_mesh(ann).links.statistics().failed


async def test_ci_jobs_link_to_each_other_and_to_a_member_that_has_forgotten_their_claims(world, cluster):
    world.publish()
    settings = {"module_cache": str(fill_module_cache(world, world.directory / "ann-cache")), "offline": True}
    ann, _ = await create(cluster, **settings)
    value = await invite(ann, label="ci")
    jobs = [await start(cluster, name, swarm=value, offline=True) for name in ("one", "two")]
    await wait_until(lambda: all(len(job.node.swarms.meshes()[-1].links.linked()) == 2 for job in jobs))
    sync(ann).document.jobs.clear()
    team_mesh(ann).links.close_unwelcome()
    await wait_until(lambda: len(sync(ann).document.jobs) == 2 and len(team_mesh(ann).links.linked()) == 2)
    assert await get_zip(jobs[0], world) == 200


async def test_machine_that_has_left_returns_with_an_invite_and_not_with_a_backup(world, cluster):
    ann, bob, _ = await create(cluster, "bob")
    await act(ann, "appoint", member="bob", code=CODE)
    await cluster.stop(bob)
    data, backup = bob.node.config.data, world.directory / "backup"
    shutil.copytree(data, backup)
    bob = await start(cluster, "bob")
    await wait_whole(ann, bob)
    for _ in range(3):
        await bob.control("DELETE", "swarms/office")
        assert [(item["name"], item["state"]) for item in (await report(ann))["non_members"]] == [("bob", "left")]
        await join(bob, await invite(ann))
        await wait_whole(ann, bob)
        assert sync(bob).document.current.admins == {ann.node_id}
    await bob.control("DELETE", "swarms/office")
    await remove(ann, "bob")
    await cluster.stop(bob)
    shutil.rmtree(data)
    backup.rename(data)
    assert "removed this machine" in (await wait_state(await start(cluster, "bob"), "refused"))["refusal"]


async def test_recovery_code_appoints_an_administrator_that_has_left_and_returned(cluster):
    ann, bob, _ = await create(cluster, "bob")
    await act(ann, "appoint", member="bob", code=CODE)
    await act(bob, "set_policy", text=DENY)
    await bob.control("DELETE", "swarms/office")
    await join(bob, await invite(ann))
    await wait_whole(ann, bob)
    assert "only an administrator" in await refused(bob, "teams/office", {"action": "invite", "lifetime": 9})
    await act(bob, "appoint", member="bob", code=CODE)
    assert (sync(ann).document.current.admins, (await report(ann))["policy_text"]) == (
        {ann.node_id, bob.node_id},
        DENY,
    )
