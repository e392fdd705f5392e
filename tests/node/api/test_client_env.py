"""A command's environment is used only for its own private modules, and is never disclosed."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import threading
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.builds.projects.limits import SessionLimits
from p2pmods.builds.sessions.session import SessionRegistry
from p2pmods.go.gocmd import project
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment
from simulations.virtual.git_repos import GitHost
from tests.polling import wait_until
from tests.scripts import require_git
from tests.sessions import environments_in_memory

if TYPE_CHECKING:
    from pathlib import Path

    from tests.world import Client, World

SECRET = ModuleVersion("github.com/corp/secret", "v1.0.0")
LISTS = {"private": "github.com/corp", "no_proxy": "github.com/corp", "no_sumdb": "github.com/corp"}


async def open_session(node: Client, environ: Any) -> str:
    session = await node.control("POST", "sessions", {"private": [LISTS], "environ": environ})
    assert session["patterns"] == ""
    return str(session["token"])


@pytest.mark.slow
@pytest.mark.go
async def test_command_with_access_does_not_share_another_commands_failure(world: World, tmp_path: Path) -> None:
    require_git()
    host = GitHost(tmp_path / "host")
    host.commit(SECRET.path, {"go.mod": f"module {SECRET.path}\n"}, SECRET.version)
    environ = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "TOKEN": "t0ken", **host.extra_env}
    statuses: dict[str, int] = {}

    async def request_file(node: Client, token: str, what: str) -> None:
        response = await node.get(f"/{token}/{SECRET.path}/@v/{what}")
        statuses[f"{token} {what}"] = response.status_code

    async with world.node() as node:
        denied = await open_session(node, {**environ, "GIT_CONFIG_KEY_0": "url.file:///nowhere/.insteadOf"})
        allowed = await open_session(node, environ)
        async with trio.open_nursery() as nursery:
            for token in (denied, allowed):
                for what in ("list", "v1.0.0.mod"):
                    nursery.start_soon(request_file, node, token, what)
        assert {statuses[f"{allowed} {what}"] for what in ("list", "v1.0.0.mod")} == {200}
        await request_file(node, denied, "v1.0.0.mod")
        assert statuses[f"{denied} v1.0.0.mod"] == 200  # It is cached now.
        reports = [await node.status(), await node.control("GET", f"sessions/{allowed}"), await node.why(SECRET)]
        assert "t0ken" not in json.dumps(reports)
    assert world.request_count("secret") == 0


@pytest.mark.parametrize("environ", [{"A": "x" * (10 << 20)}, {"A": "x\0"}, {"A=": "x"}, ["x"], "x"])
async def test_invalid_environment_gets_a_one_line_400(world: World, environ: Any) -> None:
    async with world.node() as node:
        headers = {"Authorization": f"Bearer {node.secret}"}
        response = await node.http.post("/-/api/v1/sessions", json={"environ": environ}, headers=headers)
        assert response.status_code == 400
        assert response.text.startswith("environ ")
        assert len(response.text.splitlines()) == 1
        await open_session(node, None)  # Older versions of the command send no environment.


@pytest.mark.slow
@pytest.mark.limits(sessions=SessionLimits(session_poll_interval=0.02))
async def test_the_environment_of_a_killed_command_is_forgotten(world: World) -> None:
    body = {"private": [LISTS], "environ": {"TOKEN": "k1lled"}}
    async with world.node() as node:
        command = await trio.lowlevel.open_process(
            [sys.executable, "-c", COMMAND, node.node.config.data], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        assert command.stdout is not None
        await command.stdout.receive_some()
        await node.control("POST", "sessions", {**body, "process": command.pid})
        for _ in range(10):
            await trio.sleep(0.02)
            assert environments_in_memory() == 1, "the environment is kept while the command runs"
        command.kill()
        await command.wait()
        await wait_until(lambda: not environments_in_memory())


COMMAND = """
import pathlib, sys
from p2pmods.store.datadir.node_leases import NodeLease
lease = NodeLease(pathlib.Path(sys.argv[1]))
print(flush=True)
sys.stdin.read()
"""


def test_environment_of_a_command_without_a_lease_expires_after_an_idle_hour() -> None:
    now = 0.0
    sessions = SessionRegistry(setup=lambda: None, api=None, monotonic=lambda: now, limits=SessionLimits())
    session = sessions.open(None, "", client_env=ClientEnvironment({"TOKEN": "t0ken"}, Patterns("*")))
    now = SessionLimits().session_idle_timeout - 1
    sessions.find(session.token)
    now += SessionLimits().session_idle_timeout - 1
    sessions.open(None, "")
    assert session.client_env is not None
    now += 2
    sessions.open(None, "")
    assert session.client_env is None
    assert sessions.find(session.token), "the token stays valid for programs that the command started"


@pytest.mark.slow
async def test_session_opens_although_its_directory_is_not_responding(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "go.mod").write_text("module example.com/main\n")
    release, read = threading.Event(), project.read_bounded
    async with world.node() as node:
        monkeypatch.setattr(project, "read_bounded", lambda *arguments: release.wait() and read(*arguments))
        try:
            with trio.fail_after(10):
                await open_session(node, {"PWD": str(tmp_path)})
        finally:
            release.set()
