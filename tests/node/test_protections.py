"""A whole node has the protections that its parts offer. These tests fail if a builder leaves one unconnected."""

from __future__ import annotations

import os
from dataclasses import replace

import pytest

from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.mesh import builders
from p2pmods.sources.sumdb_client.fork_detection import PeerHeadResult
from p2pmods.sources.sumdb_client.limits import SumdbLimits
from simulations import upstream_faults as faults
from tests.node.api.shares import cache
from tests.polling import wait_until
from tests.sources.upstream.vcs.metered_host import LIB, MeteredHost
from tests.world import WIDGET

pytestmark = pytest.mark.slow

OTHER = ModuleVersion("example.org/other", "v1.0.0")


async def wait_frozen(node):
    async def is_frozen():
        status = await node.status()
        return status["alarms"] and status["sumdb"]["state"] == "frozen"

    await wait_until(is_frozen, interval=0.05)


async def test_peers_that_were_shown_different_logs_raise_the_alarm(world):
    fork = world.log.fork(0)
    async with world.node("ann", **world.meshed()) as ann:
        await cache(ann, world.publish())
        world.log, world.upstream._sumdb = fork, fork.respond
        async with world.node("bob") as bob:
            await cache(bob, world.publish(OTHER))
        async with world.node("bob", **world.meshed(ann)):
            await wait_frozen(ann)


@pytest.mark.limits(sumdb=SumdbLimits(retry_interval=0.05))
async def test_peers_log_that_arrived_in_an_outage_is_compared_afterward(world):
    fork = world.log.fork(0)
    fork.grow(1)
    async with world.node(**world.meshed()) as node:
        world.upstream.fault("", faults.status(404))
        assert await node.node.sumdb.check_peer_head(fork.head(), "bob") is PeerHeadResult.LATER
        world.publish()
        world.upstream.clear_faults()
        await node.file(WIDGET, "mod")
        await wait_frozen(node)


async def test_version_with_two_recorded_hashes_is_refused_until_the_alarm_is_cleared(world):
    async with world.node() as node:
        await cache(node, world.publish())
        proof = node.node.sumdb.cached_proof(WIDGET)
        await node.node.prover.attach_proof(WIDGET, replace(proof, zip_h1=proof.mod_h1))
        assert (await node.file(WIDGET, "zip")).status_code == 403
        await node.control("POST", "clear", {"alarms": [f"poisoned:{WIDGET}"]})
        assert (await node.file(WIDGET, "zip")).status_code == 200


async def test_mdns_stays_off_if_the_setting_says_so(world, monkeypatch):
    responders = []
    monkeypatch.setattr(builders, "Mdns", lambda *arguments, **_options: responders.append(arguments))
    async with world.node(**world.meshed() | {"mdns": False}) as node:
        assert responders == []
        assert node.node.mesh is not None


@pytest.mark.go
async def test_public_path_cannot_lead_to_an_internal_git_host(world):
    async with world.node(upstream="direct", sumdb="off", environ={"PATH": os.environ["PATH"]}) as node:
        assert "internal" in (await node.get("/127.0.0.1/lib/@v/list")).text


@pytest.mark.go
@pytest.mark.posix("shell scripts")
@pytest.mark.parametrize("is_allowed", [False, True])
async def test_nodes_git_login_is_used_only_with_vcs_credentials(world, is_allowed):
    host = MeteredHost(world.directory / "host")
    async with world.node(private=LIB, vcs_credentials=is_allowed, environ=host.machine("home")) as node:
        await node.get(f"/{LIB}/@v/list")
    assert bool(host.take_sent()) == is_allowed


async def test_unused_node_sends_nothing_to_its_upstream(world):
    async with world.node(**world.meshed()) as node:
        await node.status()
    assert world.upstream.requests == []
