"""A node without a swarm loads the code for meshes when it joins one."""

from __future__ import annotations

import json
import sys
import threading
from unittest.mock import Mock

import pytest
import trio

from p2pmods.node import mesh_loader
from p2pmods.version import installed_version
from tests.cli.sandbox import GREET, Sandbox, User, read_until

# The sandbox's checksum database keeps the node out of the public swarm.
LONE = {"P2PMODS_MESH": "on", "P2PMODS_PEER_LISTEN": "127.0.0.1:0"}

pytestmark = pytest.mark.slow


async def status_of(user: User) -> dict:
    return json.loads((await user.run("status", "--json")).out)


async def test_teammate_connects_to_a_process_that_started_alone(sandbox: Sandbox) -> None:
    ann = User(sandbox, LONE)
    bob = User(sandbox, {**LONE, "P2PMODS_DATA": str(sandbox.home / "bob")})
    with sandbox.started("up", **LONE) as process, sandbox.node(**bob.env):
        await trio.to_thread.run_sync(read_until, process, "ready ")
        assert (await status_of(ann))["mesh"]["state"] == "off"
        invite = (await ann.run("swarm", "create", "office")).out.splitlines()[-1]
        joined = await bob.run("swarm", "join", invite)
        assert "1 teammate online" in joined.out, joined


@pytest.mark.parametrize("fault", ["upgraded", "dependency removed"])
async def test_node_whose_files_have_changed_asks_for_a_restart_and_keeps_serving(
    sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    ann = User(sandbox, LONE)
    load = Mock(side_effect=ImportError("No module named 'cryptography.x509'"))
    with sandbox.node(**LONE):
        with monkeypatch.context() as patch:
            patch.delitem(sys.modules, "p2pmods.node.swarm_runner")
            patch.setattr(mesh_loader, "load_runner", load)
            patch.setattr(
                mesh_loader, "find_version", lambda _: "9.0.0" if fault == "upgraded" else installed_version()
            )
            refused = await ann.run("swarm", "create", "office")
        assert refused.status == 1
        assert "start it again" in refused.err
        assert load.called is (fault != "upgraded")
        assert (await status_of(ann))["swarms"] == []
        assert (await ann.run("get", str(GREET))).status == 0
        assert (await ann.run("swarm", "create", "office")).status == 0


async def test_loading_leaves_the_event_loop_free(monkeypatch: pytest.MonkeyPatch) -> None:
    threads = []
    monkeypatch.delitem(sys.modules, "p2pmods.node.swarm_runner")
    monkeypatch.setattr(mesh_loader, "find_version", lambda _: installed_version())
    monkeypatch.setattr(mesh_loader, "load_runner", lambda: threads.append(threading.current_thread()))
    await mesh_loader.load_in_thread()
    [thread] = threads
    assert thread is not threading.current_thread()
