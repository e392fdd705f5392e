"""Tests for the processes under `p2pmods run`.

Each `go` command has its own project, the summary covers all of them, and a background process keeps the node alive.
"""

from __future__ import annotations

import os
import re

import pytest
import trio

from tests.cli.sandbox import COLOR, GREET
from tests.polling import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.posix("sh"), pytest.mark.usefixtures("go_command")]


async def test_each_go_command_in_a_script_is_checked_against_its_own_go_sum(sandbox):
    for name, module in (("a", GREET), ("b", COLOR)):
        sandbox.project(module).rename(sandbox.home / name)
    top = sandbox.project(GREET)
    (top / "go.sum").write_text(re.sub("h1:.*", f"h1:{'A' * 43}=", sandbox.sums[GREET]))
    with sandbox.node():
        script = "go -C ../a mod download && go -C ../b mod download"
        done = await sandbox.p2pmods_process("run", "--", "sh", "-c", script, cwd=top)
        assert (done.status, done.err.partition(" (")[0]) == (0, "p2pmods: 2 modules from upstream")
        status = (await sandbox.p2pmods("status", "--verbose")).out
        assert re.findall(r"go mod download +(\S+) .* 1 module from upstream", status) == ["~/b", "~/a"]


async def test_background_process_keeps_its_session_and_the_node_until_it_exits(sandbox):
    project = sandbox.project(GREET)
    os.mkfifo(project / "later")
    script = "(read line <later; go mod download && touch done) >log 2>&1 &"
    assert (await sandbox.p2pmods_process("run", "--", "sh", "-c", script, cwd=project)).status == 0
    await trio.Path(project / "later").write_text("now\n")
    await wait_until((project / "done").exists)
    await wait_until(lambda: not (sandbox.data / "node.json").exists())
