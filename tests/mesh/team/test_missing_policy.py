"""A node that loses a team's policy applies the last good one, and says so if it has none."""

from __future__ import annotations

import json
import re

import pytest

from p2pmods.base.problems import Code
from p2pmods.config.state.team_document import document_path, policy_copy_path
from p2pmods.mesh.team import document_sync
from p2pmods.node.control.team_health import missing_policy_problem, saved_policy_problems
from tests.mesh.private_swarms import address
from tests.mesh.team.administration import (
    DENY,
    act,
    create,
    invite,
    join,
    membership,
    remove,
    start,
    sync,
    wait_state,
)
from tests.mesh.team.rotation import saved_team
from tests.polling import wait_until
from tests.world import WIDGET

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_contact_wait", "wait_for_slow_members")]


def edit(**changes):
    return lambda path: path.write_text(json.dumps({**json.loads(path.read_text()), **changes}))


def make_unreadable(path):
    path.unlink()
    path.mkdir()


DAMAGE = {
    "missing": lambda path: path.unlink(),
    "truncated": lambda path: path.write_text(path.read_text()[:99]),
    "another type": lambda path: path.write_text("[]"),
    "unreadable": make_unreadable,
    "another team's": edit(id="00" * 32),
    "damaged entries": edit(entries="AAAA"),
    "no entries": edit(entries=""),
    "nothing left": edit(entries="", policy=""),
}


@pytest.fixture
def waits(monkeypatch):
    """The times that a node has waited for a member."""
    wait = document_sync.DocumentSync.wait_for_contact
    recorded = []

    async def record(sync):
        recorded.append(sync)
        await wait(sync)

    monkeypatch.setattr(document_sync.DocumentSync, "wait_for_contact", record)
    return recorded


async def state(client):
    """Return whether the node is ready, and the reasons that its metric gives."""
    metrics = (await client.http.get("/-/metrics")).text
    reasons = re.findall(r'p2pmods_policy_unknown\{reason="(\w+)"\} 1', metrics)
    return (await client.http.get("/-/readyz")).status_code == 200, reasons


async def is_ready(client):
    return await state(client) == (True, [])


async def denies(client):
    return (await client.file(WIDGET, "zip")).status_code == 403


async def restart(cluster, client, name, **settings):
    await cluster.stop(client)
    return await start(cluster, name, **settings)


async def test_last_good_policy_outlasts_any_damage_to_the_document(world, cluster):
    world.publish()
    ann, _ = await create(cluster)
    await act(ann, "set_policy", text=DENY)
    data, team = ann.node.config.data, saved_team(ann)
    path = document_path(data, "office")
    good = path.read_text()
    for name, damage in DAMAGE.items():
        await cluster.stop(ann)
        if path.is_dir():
            path.rmdir()
        path.write_text(good)
        damage(path)
        assert all(problem.code != Code.POLICY_UNKNOWN for problem in saved_policy_problems(data, [team])), name
        ann = await start(cluster, "ann")
        assert await denies(ann), name
        assert await is_ready(ann), name
        assert "the previous one applies" in missing_policy_problem("office", await membership(ann)).text, name


async def test_damaged_policy_is_derived_again_and_a_lost_copy_is_written_again(world, cluster):
    world.publish()
    ann, _ = await create(cluster)
    await act(ann, "set_policy", text=DENY)
    data = ann.node.config.data
    copy = policy_copy_path(data, "office")
    assert saved_team(ann).secret.hex() not in copy.read_text()
    for damage in (edit(), edit(policy=""), edit(policy="later = 1"), edit(removed=7)):
        await cluster.stop(ann)
        copy.unlink()
        damage(document_path(data, "office"))
        ann = await start(cluster, "ann")
        assert await denies(ann)
        assert missing_policy_problem("office", await membership(ann)) is None
        await wait_until(copy.exists)
    await ann.node.swarms.leave("office")
    assert not copy.exists()


async def test_policy_applies_while_the_list_of_teams_is_damaged(world, cluster):
    world.publish()
    ann, _ = await create(cluster)
    await act(ann, "set_policy", text=DENY)
    await cluster.stop(ann)
    (ann.node.config.data / "swarms.json").write_text("{")
    assert await denies(await start(cluster, "ann"))


async def test_node_without_any_policy_is_not_ready_until_a_member_sends_it(world, cluster):
    world.publish()
    ann, bob, _ = await create(cluster, "bob")
    await act(ann, "set_policy", text=DENY)
    value = await invite(ann, label="ci")
    for client in (ann, bob):
        await cluster.stop(client)
    for path_of in (document_path, policy_copy_path):
        path_of(bob.node.config.data, "office").write_text("{")
    bob = await start(cluster, "bob")
    job = await start(cluster, "job", swarm=value, peers=[await address(bob, "office")])
    assert [await state(client) for client in (bob, job)] == [(False, ["damaged"]), (False, ["not_received"])]
    for client in (bob, job):
        assert missing_policy_problem("office", await membership(client)).code == Code.POLICY_UNKNOWN
        assert (await client.http.get("/-/healthz")).status_code == 200
    await start(cluster, "ann")
    await wait_until(lambda: is_ready(bob), interval=0.05)
    assert await denies(bob)


async def test_policy_from_a_newer_release_is_unknown_only_without_an_earlier_one(world, cluster):
    world.publish()
    ann, bob, text = await create(cluster, "bob")
    await act(ann, "set_policy", text=DENY)
    await ann.node.swarms.administration("office").set_policy("later = 1")
    bob = await restart(cluster, bob, "bob")
    assert await denies(bob)
    assert await is_ready(bob)
    cy = await start(cluster, "cy")
    await join(cy, text)
    await cy.control("GET", "swarms?wait=policy")
    assert await state(cy) == (False, ["unsupported"])
    running = missing_policy_problem("office", await membership(cy))
    [stopped] = saved_policy_problems(cy.node.config.data, [saved_team(cy)])
    for problem in (running, stopped):
        assert problem.code == Code.POLICY_UNKNOWN
        assert "unknown setting later" in problem.text
    await act(ann, "set_policy", text="")
    await wait_until(lambda: is_ready(cy), interval=0.05)


async def test_replica_that_is_added_later_needs_only_an_earlier_replica(world, cluster, waits):
    """This follows the manual's steps for Kubernetes."""
    world.publish()
    ann, eve, text = await create(cluster, "eve")
    await act(ann, "set_policy", text=DENY)
    first = await start(cluster, "first", swarm=text, seed=True)
    await wait_state(first, "member")
    value = await invite(ann, label="cluster")
    await remove(ann, "eve")  # This voids the invite.
    await wait_until(lambda: saved_team(ann).secret == sync(first).document.secret)
    for client in (ann, eve):
        await cluster.stop(client)
    waits.clear()
    first = await restart(cluster, first, "first", swarm=value, seed=True)
    assert (await membership(first))["state"] == "member"
    assert await is_ready(first)
    assert not waits
    settings = {"swarm": value, "seed": True, "peers": [await address(first, "office")]}
    later = await start(cluster, "later", **settings)
    await wait_until(lambda: is_ready(later), interval=0.05)
    await cluster.stop(first)
    waits.clear()
    later = await restart(cluster, later, "later", **settings)
    assert await is_ready(later)
    assert await denies(later)
    assert not waits
