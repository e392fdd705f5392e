"""A whole node runs version control with a command's login only for that command's own modules."""

from __future__ import annotations

import sys

import pytest
import trio

from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.sources.upstream.proxy.client_env import vcs_env_for
from p2pmods.sources.upstream.vcs.client import VersionControl
from tests.go_commands import CLIENT, go, on_linux, project
from tests.sessions import go_sum

pytestmark = pytest.mark.slow

PRIVATE, OF_ANOTHER_COMMAND, OTHER = (f"{name}.invalid/lib" for name in ("private", "another", "other"))
LISTED = ModuleVersion("listed.invalid/lib", "v1.0.0")
EXPECTED = {PRIVATE: "t0ken", LISTED.path: "t0ken", OF_ANOTHER_COMMAND: None, OTHER: None}


@pytest.fixture
def logins(monkeypatch):
    """The $TOKEN with which version control would have listed each module. Nothing is run."""
    found = {}

    async def versions(_vcs, path):
        await trio.lowlevel.checkpoint()
        client_env = vcs_env_for(path)
        found[path] = client_env and client_env.environ["TOKEN"]
        return b""

    monkeypatch.setattr(VersionControl, "versions", versions)
    return found


@pytest.fixture
async def node(world, monkeypatch, tmp_path, no_prefetch):
    """A node without a proxy, at which another command is running."""
    monkeypatch.setattr("p2pmods.go.gocmd.run_go._packaged_go", lambda: None)
    world.publish(LISTED)
    environ = {"GOENV": "off", "PATH": str(tmp_path / "empty"), "HTTPS_PROXY": "http://127.0.0.1:9"}
    async with world.node(upstream="direct", sumdb="off", environ=environ) as client:
        await client.control("POST", "sessions", {"private": [{"private": OF_ANOTHER_COMMAND}]})
        yield client


async def test_session_lends_its_login_only_for_its_private_modules_and_its_go_sum(world, node, logins):
    environ = {"TOKEN": "t0ken", "GOENV": "off"}
    body = {"private": [{"private": PRIVATE}], "environ": environ, "go_sum": go_sum(world, LISTED)}
    session = await node.control("POST", "sessions", body)
    for path in EXPECTED:
        await node.get(f"/{session['token']}/{path}/@v/list")
    assert logins == EXPECTED


@on_linux
async def test_program_that_calls_itself_go_gets_the_login_for_no_other_modules(world, node, logins):
    directory = project(world, [LISTED])
    for path in EXPECTED:
        client = sys.executable, "-ISc", CLIENT
        await go(node, directory, f"go 0 {path}/@v/list plain", program=client, GOPRIVATE=PRIVATE, TOKEN="t0ken")
    assert logins == EXPECTED
