"""A teammate's announcement is untrusted: it causes no download of a module from the upstream, and fills no disk."""

from __future__ import annotations

import time

import pytest
import trio

from p2pmods.base.errors import PeerRefused
from p2pmods.builds.replication import exchange
from p2pmods.builds.replication.replicator import Replicator
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.protocol.replication.catalogs import ProjectSet
from p2pmods.protocol.replication.messages import GetNeeds
from p2pmods.protocol.replication.needs import Need
from tests.builds.replication.replicas import GADGET, announced, catalogs_of, has, start, wait_kept
from tests.mesh.private_modules import LIB, TEAM, fetch_statuses
from tests.polling import wait_until
from tests.world import WIDGET, noise, zip_h1

pytestmark = pytest.mark.slow


@pytest.fixture
async def eve(world, cluster, monkeypatch):
    """A teammate that has WIDGET, and whose catalog the test writes."""
    world.publish()
    with monkeypatch.context() as patch:
        patch.setattr(Replicator, "announce", staticmethod(trio.sleep_forever))
        node = await start(cluster, "eve")
    assert await fetch_statuses(node, WIDGET) == {200}
    await node.wait_proven()
    return node


async def announce(eve, *sets):
    """Announce `sets`, and an honest one with WIDGET."""
    await wait_until(lambda: catalogs_of(eve))
    honest = [Need(f"{WIDGET}.mod", size=100), Need(f"{WIDGET}.zip", size=1000)]
    named = {bytes([1, number]) * 4: ProjectSet.of(needs) for number, needs in enumerate((*sets, honest))}
    catalogs_of(eve).announce(eve.node.key.private, "", "", named, named.values(), now=time.time())


async def test_versions_that_nobody_has_cause_no_request_to_the_upstream(world, cluster, eve):
    world.publish(GADGET)
    invented = [Need(f"example.org/invented@v1.{number}.0.zip", size=1) for number in range(2000)]
    await announce(eve, invented, [Need(f"{GADGET}.zip", size=1000), Need(f"{GADGET}.mod", size=100)])
    bob = await start(cluster, "bob", eve)
    await wait_kept(bob, WIDGET)
    await wait_until(lambda: len(bob.node.commands.projects.team._attempts) >= 2)
    assert (world.request_count("invented"), world.request_count("gadget")) == (0, 0)


async def test_paths_that_the_team_does_not_share_are_not_copied(world, cluster, eve):
    hidden, public = ModuleVersion("other.example/lib", "v1.0.0"), GADGET
    for module in (hidden, public):
        assert await fetch_statuses(eve, world.publish(module)) == {200}
    await eve.wait_proven()
    needs = [Need(f"{module}.zip", zip_h1(module, world.zips[module]), 1000) for module in (hidden, public)]
    await announce(eve, needs, [Need(f"{hidden}.zip", size=1000), Need(f"{LIB}.zip", size=1000)])
    bob = await start(cluster, "bob", eve, no_sumdb="corp.example,other.example")
    await wait_kept(bob, WIDGET)
    plan = bob.node.commands.projects.team.plan
    assert set(plan.demand) == {f"{WIDGET}.zip"}


@pytest.mark.parametrize("module", [GADGET, LIB])
async def test_file_that_is_larger_than_announced_is_not_kept(world, cluster, eve, module):
    world.publish(module, noise(50_000), recorded=module is GADGET)
    assert await fetch_statuses(eve, module) == {200}
    await eve.wait_proven()
    await announce(eve, [Need(f"{module}.zip", zip_h1(LIB, world.zips[LIB]) if module is LIB else "", 1000)])
    bob = await start(cluster, "bob", eve)
    attempts = lambda: bob.node.commands.projects.team._attempts.values()  # noqa: E731
    await wait_kept(bob, WIDGET)
    await wait_until(lambda: any(tried.count > 2 for tried in attempts()))
    assert (has(bob, module), bob.node.store.pinned.files_for(module)) == (False, [])


@pytest.mark.parametrize("fault", ["invalid name", "other contents", "too long"])
async def test_last_good_catalog_stays(cluster, eve, monkeypatch, fault):
    await announce(eve)
    bob = await start(cluster, "bob", eve)
    await wait_kept(bob, WIDGET)
    encode, requests = exchange._encode_set, []
    lines = {
        "invalid name": b"../../x@v1.0.0.zip 1 \n",
        "other contents": Need(f"{LIB}.zip", size=1).line,
        "too long": b"x" * 100_000,
    }

    def tamper(found, request):
        requests.append(request)
        return lines[fault] if isinstance(request, GetNeeds) else encode(found, request)

    monkeypatch.setattr(exchange, "_encode_set", tamper)
    for number in range(2):  # The second request shows that the first response has been handled.
        requests.clear()
        await announce(eve, [Need(f"{GADGET}.zip", size=1000 + number)])
        await wait_until(lambda: any(isinstance(request, GetNeeds) for request in requests))
    assert announced(bob) == {f"{WIDGET}.mod", f"{WIDGET}.zip"}


async def test_set_with_another_hash_is_rejected_for_that_reason(cluster, eve, monkeypatch):
    monkeypatch.setattr(exchange, "_parse_lines", lambda _body, _count: {})
    reasons = []
    monkeypatch.setattr(exchange.FailureLog, "failed", lambda _log, reason, **_fields: reasons.append(reason))
    await announce(eve)
    bob = await start(cluster, "bob", eve)
    await wait_until(lambda: any("does not have the hash that its member signed" in reason for reason in reasons))
    assert announced(bob) == set()


async def test_request_for_files_beyond_a_set_is_refused(cluster, eve):
    await announce(eve)
    bob = await start(cluster, "bob", eve)
    mesh = bob.node.swarms.find_mesh(TEAM.setting)
    (digest,) = catalogs_of(eve).sets
    with pytest.raises(PeerRefused):
        await mesh.links.request(eve.node_id, GetNeeds(digest, b"\xff" * 100), deadline=trio.current_time() + 30)
