"""Tests for the processes under `p2pmods run`.

Each `go` command has its own project, the summary covers all of them, and a background process keeps the node alive.
"""

from __future__ import annotations

import os
import re

import pytest
import trio

from tests.cli.world import COLOR, GREET, World, read_until
from tests.polling import wait_until

pytestmark = [pytest.mark.go, pytest.mark.posix("sh")]


@pytest.fixture
async def world(home, go_command):
    world = World(home)
    async with world.upstream.running():
        yield world


async def test_each_go_command_in_a_script_is_checked_against_its_own_go_sum(world):
    for name, module in (("a", GREET), ("b", COLOR)):
        world.project(module).rename(world.home / name)
    top = world.project(GREET)
    (top / "go.sum").write_text(re.sub("h1:.*", f"h1:{'A' * 43}=", world.sums[GREET]))
    with world.started("up") as node:
        await trio.to_thread.run_sync(read_until, node, "ready ")
        script = "go -C ../a mod download && go -C ../b mod download"
        done = await world.p2pmods("run", "--", "sh", "-c", script, cwd=top)
        assert (done.status, done.err.partition(" (")[0]) == (0, "p2pmods: 2 modules from upstream")
        status = (await world.p2pmods("status", "--verbose")).out
        assert re.findall(r"go mod download +(\S+) .* 1 module from upstream", status) == ["~/b", "~/a"]


async def test_background_process_keeps_its_session_and_the_node_until_it_exits(world):
    project = world.project(GREET)
    os.mkfifo(project / "later")
    script = "(read line <later; go mod download && touch done) >log 2>&1 &"
    assert (await world.p2pmods("run", "--", "sh", "-c", script, cwd=project)).status == 0
    await trio.Path(project / "later").write_text("now\n")
    await wait_until((project / "done").exists)
    await wait_until(lambda: not (world.data / "node.json").exists())
