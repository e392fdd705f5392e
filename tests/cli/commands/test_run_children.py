"""Each go command under `run` has its own project, `run` tells their sum, and what stays keeps the node."""

from __future__ import annotations

import os
import re

import pytest
import trio

from tests.cli.world import COLOUR, GREET, World, read_until, wait_for

pytestmark = [pytest.mark.go, pytest.mark.posix("sh")]


@pytest.fixture
async def world(home, go_command):
    world = World(home)
    async with world.upstream.running():
        yield world


async def test_a_script_over_two_modules_is_held_against_both_go_sums_and_not_its_own(world):
    for name, module in (("a", GREET), ("b", COLOUR)):
        world.project(module).rename(world.home / name)
    top = world.project(GREET)
    (top / "go.sum").write_text(re.sub("h1:.*", f"h1:{'A' * 43}=", world.sums[GREET]))
    with world.started("up") as node:
        await trio.to_thread.run_sync(read_until, node, "ready ")
        script = "go -C ../a mod download && go -C ../b mod download"
        done = await world.p2pmods("run", "--", "sh", "-c", script, cwd=top)
        assert (done.status, done.err.partition(" (")[0]) == (0, "p2pmods: 2 modules from upstream")
        status = (await world.p2pmods("status")).out
        assert re.findall(r"go mod download +(\S+) .* 1 module from upstream", status) == ["~/b", "~/a"]


async def test_a_program_that_stays_keeps_its_session_and_the_node_until_it_ends(world):
    project = world.project(GREET)
    os.mkfifo(project / "later")
    script = "(read line <later; go mod download && touch done) >log 2>&1 &"
    assert (await world.p2pmods("run", "--", "sh", "-c", script, cwd=project)).status == 0
    await trio.Path(project / "later").write_text("now\n")
    await trio.to_thread.run_sync(wait_for, (project / "done").exists)
    await trio.to_thread.run_sync(wait_for, lambda: not (world.data / "node.json").exists())
