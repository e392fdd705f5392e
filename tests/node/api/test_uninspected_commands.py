"""A `go` command that the node cannot inspect keeps private paths private, and its user is told the cause."""

from __future__ import annotations

import os
import sys
from functools import partial
from types import SimpleNamespace

import psutil
import pytest
import trio

from p2pmods.builds.sessions import client_process
from p2pmods.cli.doctor import running_programs
from tests.cli.runner import p2pmods
from tests.go_commands import HIDDEN_GO, go, hidden_go, link_to_go, project
from tests.world import WIDGET

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.skipif(sys.platform != "linux", reason="/proc")]

SECRET = "secret.invalid"
STRICT = {"GOPRIVATE": SECRET, "GONOPROXY": "p2pmods"}
# The node must not look up the made-up host when it asks version control.
NO_NETWORK = {"HTTPS_PROXY": "http://127.0.0.1:9", "HTTP_PROXY": "http://127.0.0.1:9", "NO_PROXY": "127.0.0.1"}


async def run_status(data, **variables):
    await trio.to_thread.run_sync(partial(p2pmods, "status", "--data", data, env=variables))


@pytest.mark.parametrize("how", HIDDEN_GO)
async def test_a_pattern_that_the_node_has_seen_applies_and_public_downloads_work(world, monkeypatch, how):
    directory = project(world, [world.publish()])
    async with world.node(environ=NO_NETWORK) as node:
        if how == "group":  # The node reads the patterns of the other two itself.
            shell = {**NO_NETWORK, **STRICT, "GOPRIVATE": f"*,{SECRET}"}
            await go(node, directory, f"list -m {WIDGET}", check=False, **shell)
        assert (await node.status())["uninspected"] is None
        run = partial(go, node, directory, program=hidden_go(how, world.directory, monkeypatch), **STRICT)
        failed = await run(f"mod download {SECRET}/lib@v1.0.0", check=False)
        await run("build .")
        problems = (await node.status())["verdict"]["attention"]
    assert not world.request_count(SECRET)
    assert HIDDEN_GO[how] in failed.stderr.decode()
    assert any(HIDDEN_GO[how] in problem["text"] for problem in problems)


@pytest.mark.parametrize("how", ["name", "sandbox"])
async def test_a_pattern_that_matches_everything_applies_only_while_its_command_runs(world, monkeypatch, how):
    directory = project(world, [world.publish()])
    async with world.node(environ=NO_NETWORK) as node:
        run = partial(go, node, directory, program=hidden_go(how, world.directory, monkeypatch), GONOPROXY="p2pmods")
        await run(f"mod download {SECRET}/lib@v1.0.0", check=False, GOPRIVATE="*")
        await run("build .")
    assert not world.request_count(SECRET)


@pytest.mark.parametrize("is_running", [True, False], ids=["running", "stopped"])
async def test_the_patterns_of_a_shell_that_ran_p2pmods_apply(world, is_running):
    data = world.directory / "node"
    async with world.node(environ=NO_NETWORK) as node:
        if is_running:
            await run_status(data, GOPRIVATE=f"*,{SECRET}")
            await node.get(f"/{SECRET}/lib/@v/v1.0.0.mod")
    if not is_running:
        await run_status(data, GOPRIVATE=f"*,{SECRET}")
    async with world.node(environ=NO_NETWORK) as node:
        await node.get(f"/{SECRET}/lib/@v/v1.0.0.mod")
        assert (await node.status())["private"]["shells"] == [SECRET]
    assert not world.request_count(SECRET)


@pytest.fixture
def no_socket_table(monkeypatch):
    """Identify clients as on macOS and Windows."""
    monkeypatch.setattr(client_process, "client_socket", lambda _: (None, None))


async def cause_after_download(world, program="go"):
    directory = project(world, [world.publish()])
    async with world.node(environ=NO_NETWORK) as node:
        await go(node, directory, "mod download", program=[program])
        report = (await node.status())["uninspected"]
    return report and client_process.Obstacle(report["cause"]).name


@pytest.mark.usefixtures("no_socket_table")
@pytest.mark.parametrize(("name", "cause"), [("go", None), ("golang", "NAME"), ("com.docker.backend", "SANDBOX")])
async def test_other_systems_report_a_client_with_another_name(world, name, cause):
    assert await cause_after_download(world, link_to_go(world.directory / name)) == cause


@pytest.mark.usefixtures("no_socket_table")
@pytest.mark.parametrize(
    ("method", "is_own"), [("net_connections", True), ("cwd", True), ("environ", True), ("net_connections", False)]
)
async def test_other_systems_report_the_users_own_hidden_command(world, monkeypatch, method, is_own):
    read = getattr(psutil.Process, method)

    def read_only_self(process, *arguments):
        if process.pid != os.getpid():
            raise psutil.AccessDenied
        return read(process, *arguments)

    monkeypatch.setattr(psutil.Process, method, read_only_self)
    monkeypatch.setattr(psutil.Process, "username", lambda process: "ann" if is_own else str(process.pid))
    assert await cause_after_download(world) == ("HIDDEN" if is_own else None)


async def test_a_client_that_is_not_written_in_go_is_not_reported(world):
    world.publish()
    async with world.node() as node:
        assert (await node.get(f"/{WIDGET.path}/@v/v1.0.0.mod")).status_code == 200
        assert (await node.status())["uninspected"] is None


async def test_a_shell_with_another_group_is_reported_before_it_runs_go(world, monkeypatch):
    node_process = SimpleNamespace(stat=lambda: SimpleNamespace(st_uid=1000, st_gid=1000))
    monkeypatch.setattr(running_programs, "Path", lambda _: node_process)

    def findings(user, group):
        shell = SimpleNamespace(geteuid=lambda: user, getegid=lambda: group)
        monkeypatch.setattr(running_programs, "os", shell)
        return [finding.text for finding in running_programs.check_group(world.directory / "node")]

    async with world.node():
        [text] = findings(1000, 999)
        assert "newgrp" in text
        assert findings(1000, 1000) == findings(0, 0) == []
