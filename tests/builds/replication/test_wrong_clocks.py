"""Teammates keep working together after their clocks were wrong, and after the world has moved on."""

from __future__ import annotations

import time
from contextvars import ContextVar

import pytest

from p2pmods.go.gomod.module import ModuleVersion
from simulations import upstream_faults
from tests.builds.projects.samples import add_project
from tests.builds.replication.replicas import AGREED, GADGET, announced, catalogs_of, start, wait_copies, wait_kept
from tests.go_commands import go, project
from tests.polling import wait_until
from tests.world import WIDGET

pytestmark = pytest.mark.slow

YEAR = 365 * 86400
MACHINE = ContextVar("machine", default="")


@pytest.fixture
def clock_errors(monkeypatch):
    """The seconds by which each clock is ahead. A node belongs to the MACHINE that was set when it started."""
    errors, real_time = {}, time.time
    monkeypatch.setattr(time, "time", lambda: real_time() + errors.get(MACHINE.get(), 0))
    return errors


@pytest.mark.first_variant
@pytest.mark.parametrize("wrong", [["bob"], ["ann", "bob"]], ids=["one", "all"])
async def test_catalogs_are_exchanged_again_once_the_clocks_are_back(world, cluster, clock_errors, wrong):
    MACHINE.set("ann")
    ann = await start(cluster, "ann")
    MACHINE.set("bob")
    bob = await start(cluster, "bob", ann)
    await add_project(world, ann, world.publish())
    await wait_copies(ann, 2)

    clock_errors.update(dict.fromkeys(wrong, YEAR))
    await add_project(world, ann, world.publish(GADGET), name="meanwhile")
    await wait_kept(ann, GADGET)
    await wait_until(lambda: f"{GADGET}.zip" in announced(ann))
    team = bob.node.commands.projects.team._exchange.teams[AGREED.name]
    await wait_until(lambda: team.neighbors[ann.node_id].cursor == catalogs_of(ann).cursor)

    clock_errors.clear()
    await wait_kept(bob, GADGET)
    later = world.publish(ModuleVersion("example.org/later", "v1.0.0"))
    await add_project(world, ann, later, name="later")
    await wait_kept(bob, later)


@pytest.mark.go
@pytest.mark.parametrize("gone", ["all", "zip"])
async def test_newcomer_verifies_an_old_record_that_the_database_no_longer_serves(world, cluster, gone):
    ann = await start(cluster, "ann")
    await add_project(world, ann, world.publish())
    await wait_kept(ann, WIDGET)
    await ann.wait_proven()
    world.log.grow(1000)
    for part in [WIDGET.path] if gone == "all" else [f"lookup/{WIDGET.path}", "widget/@v/v1.0.0.zip"]:
        world.upstream.fault(part, upstream_faults.status(410))
    bob = await start(cluster, "bob", ann, replicate="off")
    directory = project(world, [])
    await go(bob, directory, f"mod download {world.publish(GADGET)}")  # Now its tree head is the newer one.
    await go(bob, directory, f"mod download {WIDGET}")
