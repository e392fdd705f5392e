"""Tests that real nodes join, leave and are removed from a team that has an administrator, and apply its policy."""

from __future__ import annotations

import json
import shutil
import time
from dataclasses import replace

import pytest
import trio

from p2pmods.base.errors import PeerError, PeerRefused
from p2pmods.config.state.joined_swarms import new_secret, parse_invite
from p2pmods.config.state.team_document import SavedDocument, document_path
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.protocol.membership.messages import NewSecret
from p2pmods.protocol.team.entries import MAX_DOCUMENT
from p2pmods.protocol.team.messages import EntriesFollow, GetEntries
from p2pmods.protocol.team.rolls import Removal
from p2pmods.store.datadir.layout import Layout
from p2pmods.store.index.audit import read_audit
from tests.builds.projects.samples import add_project, make_quick
from tests.mesh.private_modules import LIB
from tests.mesh.private_swarms import get_zip, wait_members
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
from tests.polling import wait_until
from tests.sessions import command, go_sum
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_contact_wait", "wait_for_slow_members")]


async def test_any_member_redeems_a_ticket_that_it_has_never_seen(cluster):
    ann, bob, _ = await create(cluster, "bob")
    await cluster.stop(bob)
    text = await invite(ann)
    await cluster.stop(ann)
    bob, cy = await start(cluster, "bob"), await start(cluster, "cy")
    await join(cy, text, bob)
    await wait_members(cy)
    assert saved_team(bob).secret.hex() not in json.dumps(parse_invite(text).to_json())
    await wait_whole(await start(cluster, "ann"), bob, cy)
    listed = [(item["name"], item["role"], item["has_policy"]) for item in (await report(cy))["members"]]
    assert listed == [("ann", "administrator", True), ("bob", "member", True), ("cy", "member", True)]


async def test_ticket_waits_for_a_member_and_hides_its_paths_meanwhile(world, cluster):
    ann, text = await create(cluster, patterns=WIDGET.path)
    await cluster.stop(ann)
    bob = await start(cluster, "bob")
    await join(bob, text)
    assert (await membership(bob))["expires"] == parse_invite(text).ticket.expires
    world.publish()
    assert (await bob.file(WIDGET, "info")).status_code != 200
    assert not any(WIDGET.path in path for path in world.upstream.requests)
    ann = await start(cluster, "ann")
    team_mesh(bob).rediscover()
    await wait_whole(ann, bob)


async def test_expired_ticket_is_refused_and_a_new_one_works(cluster):
    ann, _ = await create(cluster)
    text, bob = await invite(ann, lifetime=1), await start(cluster, "bob")
    await wait_until(lambda: time.time() > parse_invite(text).ticket.expires)
    await join(bob, text)
    assert "expired" in (await wait_state(bob, "refused"))["refusal"]
    assert not document_path(bob.node.config.data, "office").exists()
    await join(bob, await invite(ann))
    await wait_whole(ann, bob)


async def offline_names(node):
    [team] = [swarm for swarm in (await node.status())["swarms"] if swarm["name"] == "office"]
    return [member["name"] for member in team["offline"]]


async def test_removed_machine_reaches_an_offline_member_first_and_still_ends_up_outside(cluster):
    ann, bob, cy, eve, text = await create(cluster, "bob", "cy", "eve")
    old = saved_team(eve).secret
    await cluster.stop(cy)
    response = await remove(ann, "eve")
    assert (response["told"], [item["name"] for item in response["offline"]]) == ({bob.node_id: None}, ["cy"])
    await wait_members(ann, 1)
    assert await offline_names(ann) == ["cy"]
    await cluster.stop(ann)
    await cluster.stop(bob)
    cy, mallory = await start(cluster, "cy"), await start(cluster, "mallory")
    await join(mallory, text, cy)
    await wait_members(cy, 2)

    message = NewSecret(new_secret(old), None, ())
    with pytest.raises(PeerRefused):
        await team_mesh(eve).links.request(cy.node_id, message, deadline=trio.current_time() + 10)
    assert "only an administrator" in await refused(eve, "rotate/office", {"without": "ann"})
    forger = sync(eve).editor(sync(eve).document.current)
    forged = [
        forger._sign(body)
        for body in (forger._roll(removals=[Removal(b"", ann.node_id)]), forger._next_term(eve.node_id))
    ]
    sync(eve).document.current.entries.update({signed.id: signed for signed in forged})
    await sync(eve).exchange_with_all()
    assert sync(cy).document.current.admins == {ann.node_id} <= sync(cy).document.current.members

    bob = await start(cluster, "bob")
    await wait_until(lambda: team_mesh(cy).swarm == team_mesh(bob).swarm)
    await wait_whole(await start(cluster, "ann"), bob, cy)
    assert sync(cy).document.saved.removed == {eve.node_id, mallory.node_id}
    for outsider in (eve, mallory):
        await wait_until(lambda: not any(outsider.node_id in mesh.links.linked() for mesh in cy.node.swarms.meshes()))  # noqa: B023
        assert saved_team(outsider).secret == old
        team_mesh(outsider).rediscover()
    assert "removed this machine" in (await wait_state(eve, "refused"))["refusal"]


async def test_removed_machine_cannot_capture_a_newcomer(cluster):
    ann, eve, _ = await create(cluster, "eve")
    await remove(ann, "eve")

    async def allow_anyone(*_):
        await trio.lowlevel.checkpoint()

    sync(eve)._authorize = allow_anyone
    bob, text = await start(cluster, "bob"), await invite(ann)
    await join(bob, text, eve)
    await wait_until(lambda: bob.node_id in sync(eve)._told and not sync(bob)._busy)
    assert (await membership(bob))["state"] == "pending"
    assert saved_team(bob).secret == parse_invite(text).secret


async def test_machine_that_knows_of_its_removal_serves_no_ci_job(cluster):
    ann, eve, _ = await create(cluster, "eve")
    value = await invite(ann, label="ci")
    await remove(ann, "eve")
    await wait_state(eve, "refused")
    await cluster.stop(ann)
    assert not (await membership(await start(cluster, "job", swarm=value)))["is_current"]


async def test_simultaneous_removals_end_with_one_secret_that_neither_machine_has(cluster):
    ann, bob, cy, eve, _ = await create(cluster, "bob", "cy", "eve")
    await act(cy, "appoint", member="bob", code=CODE.lower())
    await wait_whole(ann, bob, cy, eve)
    await cluster.stop(bob)
    await cluster.stop(cy)
    await remove(ann, "cy")
    await cluster.stop(ann)
    await cluster.stop(eve)
    bob, cy = await start(cluster, "bob"), await start(cluster, "cy")
    await remove(bob, "eve")
    ann, eve = await start(cluster, "ann"), await start(cluster, "eve")
    await wait_whole(ann, bob)
    assert len({saved_team(client).secret for client in (ann, cy, eve)}) == 3


async def test_ci_jobs_survive_a_removal_and_are_no_members(world, cluster, monkeypatch):
    monkeypatch.setattr("p2pmods.mesh.team.document_sync.MAX_CONTACT_WAIT", 60)  # The machine may be busy.
    world.publish()
    cache = str(fill_module_cache(world, world.directory / "ann-cache"))
    ann, *_ = await create(cluster, "eve", module_cache=cache, offline=True)
    value = await invite(ann, label="ci")
    assert "already has a CI value" in await refused(ann, "teams/office", {"action": "invite", "label": "ci"})
    for name in ("before", "after"):
        job = await start(cluster, name, swarm=value, offline=True)
        assert [(await membership(job))[key] for key in ("state", "is_current")] == ["ci", True]
        await wait_members(job)
        assert await get_zip(job, world) == 200
        assert not team_mesh(ann).policy.access.may_sign(job.node_id)
        assert job.node_id not in ann.node.swarms.rotation.roster(saved_team(ann)).members
        await remove(ann, "eve" if name == "before" else "ci")
        await cluster.stop(job)
    await wait_whole(ann)
    assert "removed the CI value" in (await membership(await start(cluster, "late", swarm=value)))["refusal"]


async def test_policy_applies_at_once_after_a_return_and_while_the_node_is_stopped(world, cluster):
    world.publish()
    ann, bob, cy, _ = await create(cluster, "bob", "cy")
    assert (await bob.file(WIDGET, "zip")).status_code == 200
    await cluster.stop(cy)
    assert (await act(ann, "set_policy", text=DENY))["told"] == {bob.node_id: None}
    response = await bob.file(WIDGET, "zip")
    assert response.status_code == 403
    assert all(part in response.text for part in ("SEC-1", "deny rule 1", "team office", "set by ann"))
    await cluster.stop(ann)
    cy = await start(cluster, "cy")
    await wait_until(lambda: sync(cy).document.saved.text == DENY and cy.node.swarms._rules.current())
    for client in (bob, cy):
        await cluster.stop(client)
    bob = await start(cluster, "bob")
    assert (await bob.file(WIDGET, "zip")).status_code == 403
    events = read_audit(Layout(bob.node.config.data).audit)
    assert [item["name"] for item in events if item.get("change") == "policy"] == ["ann", "ann"]


async def test_policy_cannot_lift_a_machines_own_rule_or_cooldown(world, cluster):
    other = world.publish(ModuleVersion("example.com/other", "v1.0.0"))
    world.publish()
    ann, _ = await create(cluster, deny=[{"module": WIDGET.path}], cooldown="7d")
    await act(ann, "set_policy", text=f'cooldown = "1d"\n[[allow]]\nmodule = "{WIDGET.path}"\n')
    assert [(await ann.file(module, "zip")).status_code for module in (WIDGET, other)] == [403, 403]
    assert ann.node.swarms._rules.cooldown() == (7, "")
    await act(ann, "set_policy", text='cooldown = "2w"')
    assert ann.node.swarms._rules.cooldown()[0] == 14
    assert (await ann.file(other, "zip")).status_code == 200


async def test_new_private_path_is_only_hidden_and_a_removed_one_stays_private(cluster):
    ann, bob, _ = await create(cluster, "bob", patterns="git.corp.example/a")
    privacy, policy = bob.node.swarms._privacy, team_mesh(bob).policy
    assert policy.is_team_module("git.corp.example/a/lib")
    await act(ann, "set_policy", text='private = "git.corp.example/b"')
    assert (await membership(bob))["unaccepted"] == "git.corp.example/b"
    for path, is_public in (("git.corp.example/a/lib", False), ("git.corp.example/b/lib", True)):
        assert not policy.is_team_module(path)
        assert not privacy.may_tell_peers(path)
        assert privacy.may_ask_sumdb(path) == privacy.counts_as_public(path) == is_public


async def test_policy_from_a_newer_release_leaves_the_previous_one_in_effect(cluster):
    ann, bob, _ = await create(cluster, "bob")
    await act(ann, "set_policy", text=DENY)
    assert "unknown setting" in await refused(ann, "teams/office", {"action": "set_policy", "text": "later = 1"})
    await ann.node.swarms.administration("office").set_policy("later = 1")
    assert "unknown setting later" in (await membership(bob))["policy_problem"]
    assert bob.node.swarms._rules.current().denial(WIDGET)


async def test_recovery_code_replaces_a_lost_administrator(cluster):
    ann, bob, cy, _ = await create(cluster, "bob", "cy")
    await act(ann, "set_policy", text=DENY)
    await cluster.stop(ann)
    shutil.rmtree(ann.node.config.data)
    route, appoint = "teams/office", {"action": "appoint", "member": "bob"}
    assert "ask ann" in await refused(bob, route, {"action": "invite", "lifetime": 9})
    assert "not the recovery code" in await refused(bob, route, {**appoint, "code": "B" + CODE[1:]})
    assert "last administrator" in await refused(bob, route, {"action": "dismiss", "member": "ann", "code": CODE})
    await act(bob, "appoint", member="bob", code=CODE)
    assert "is an administrator" in await refused(bob, "rotate/office", {"without": "ann"})
    assert "itself" in await refused(bob, "rotate/office", {"without": "bob"})
    await act(cy, "dismiss", member="ann", code=CODE)
    await remove(bob, "ann")
    ann = await start(cluster, "ann")
    await join(ann, await invite(bob))
    await wait_whole(ann, bob, cy)
    assert (await report(ann))["policy_text"] == DENY


async def test_two_members_with_one_name_need_an_id(cluster):
    ann, bob, other, _ = await create(cluster, "bob", "other")
    other.node.swarms._parts().names._setting = "Bob"
    await sync(other)._describe_self()
    await wait_until(lambda: sync(ann).document.current.name(other.node_id) == "Bob")
    assert "several teammates" in await refused(ann, "rotate/office", {"without": "bob"})
    await remove(ann, other.node_id[:8])
    await wait_whole(ann, bob)


async def test_member_that_left_needs_a_new_invite_after_the_next_removal(cluster):
    ann, bob, text = await create(cluster, "bob")
    await bob.control("DELETE", "swarms/office")
    assert [item["name"] for item in (await report(ann))["members"]] == ["ann"]
    await wait_members(ann, 0)
    assert await offline_names(ann) == []
    assert not document_path(bob.node.config.data, "office").exists()
    await remove(ann, None)
    await join(bob, text)
    assert "void" in (await wait_state(bob, "refused"))["refusal"]
    await join(bob, await invite(ann))
    await wait_whole(ann, bob)


@pytest.mark.parametrize("damage", ["delete", "truncate", "entries"])
async def test_lost_document_is_replaced_by_a_teammate(cluster, damage):
    ann, bob, _ = await create(cluster, "bob")
    await cluster.stop(ann)
    path = document_path(ann.node.config.data, "office")
    saved = path.read_text()
    path.unlink()
    if damage != "delete":
        path.write_text(saved[:99] if damage == "truncate" else json.dumps({**json.loads(saved), "entries": "AAAA"}))
    await wait_whole(await start(cluster, "ann"), bob)


async def test_full_disk_stops_an_edit_but_not_a_teammates_change(cluster, monkeypatch):
    ann, bob, _ = await create(cluster, "bob")
    write, full = SavedDocument.write, {ann.node.config.data}

    def write_unless_full(saved, data):
        if data in full:
            raise OSError(28, "No space left on device")
        write(saved, data)

    monkeypatch.setattr(SavedDocument, "write", write_unless_full)
    assert "No space left" in await refused(ann, "teams/office", {"action": "set_policy", "text": DENY})
    assert not ann.node.swarms._rules.current()
    full = {bob.node.config.data}
    await act(ann, "set_policy", text=DENY)
    assert bob.node.swarms._rules.current().denial(WIDGET)
    full = set()
    await sync(bob).exchange_with_all()
    assert json.loads(document_path(bob.node.config.data, "office").read_text())["policy"] == DENY


@pytest.mark.parametrize("body", [b"\0\0\0\4junk", None])
async def test_unsigned_or_oversized_document_and_a_wrong_secret_change_nothing(cluster, body):
    ann, eve, _ = await create(cluster, "eve")
    before = sync(ann).document.saved

    async def answer(call):
        await call.reply_stream(EntriesFollow(new_secret(), ()), MAX_DOCUMENT + 1 if body is None else len(body))
        await call.send(body or b"")
        await trio.sleep(0 if body else 60)
        await call.end()

    team_mesh(eve).links._handlers[GetEntries] = answer
    assert ("too large" if body is None else "") in (await sync(ann).exchange_with_all())[eve.node_id]
    assert sync(ann).document.saved == before


async def test_entrance_serves_nothing_without_a_ticket(cluster):
    ann, text = await create(cluster)
    eve, invited = await start(cluster, "eve"), parse_invite(text)
    await eve.control("POST", "swarms", replace(invited, ticket=None).to_json())
    assert "not a member" in (await wait_state(eve, "refused"))["refusal"]
    with pytest.raises(PeerError):
        await sync(eve)._entrance.ask(ann.node_id, NewSecret(new_secret(), None, ()), 10)
    assert (saved_team(eve).secret, sync(eve).document.saved) == (invited.secret, None)


async def test_removed_members_projects_and_signatures_stop_counting(world, cluster):
    make_quick(world)
    world.publish(LIB, recorded=False)
    private = {"no_proxy": "", "no_sumdb": "corp.example", "replicate": "team"}
    ann, text = await create(cluster, patterns="corp.example", **private)
    eve = await start(cluster, "eve", **private)
    await join(eve, text)
    await wait_whole(ann, eve)
    for kind in ("mod", "zip"):
        assert (await eve.file(LIB, kind)).status_code == 200
    world.upstream.remove(LIB)
    await eve.node.commands.wait_written()
    assert (await ann.file(LIB, "zip")).status_code == 200
    await add_project(world, eve, LIB)
    await wait_until(lambda: ann.node.commands.projects.team.announced("office").get(eve.node_id))

    await remove(ann, "eve")
    await wait_until(lambda: eve.node_id not in ann.node.commands.projects.team.announced("office"))
    assert (await ann.file(LIB, "zip")).status_code != 200
    assert (await (await command(ann, go_sum(world, LIB)))(LIB, "zip")).status_code == 200
