"""A node saves each private pattern that it learns, and applies it to clients that it cannot inspect."""

from __future__ import annotations

import pytest

from p2pmods.go.gomod.module import ModuleVersion
from tests.builds.projects.samples import add_project
from tests.go_commands import go, project
from tests.node.api.tokens import API_TOKEN, bearer, create

pytestmark = pytest.mark.slow

SECRET = ModuleVersion("secret.invalid/lib", "v1.0.0")
LISTS = dict.fromkeys(("private", "no_proxy", "no_sumdb"), "secret.invalid")


@pytest.fixture
def environ(tmp_path, monkeypatch):
    """The environment of a node that has no `go` command, and so cannot ask version control."""
    monkeypatch.setattr("p2pmods.go.gocmd.run_go._packaged_go", lambda: None)
    return {"GOENV": str(tmp_path / "env"), "PATH": str(tmp_path / "empty")}


async def run_go(world, node):
    await go(node, project(world, [world.publish()]), "mod download", GOPRIVATE="secret.invalid")


async def open_session(_world, node):
    await node.control("POST", "sessions", {"private": [LISTS]})


async def add_private_project(world, node):
    await add_project(world, node, private=[LISTS])


@pytest.mark.parametrize("teach", [pytest.param(run_go, marks=pytest.mark.go), open_session, add_private_project])
async def test_pattern_survives_a_restart(world, environ, teach):
    world.publish(SECRET)
    async with world.node(environ=environ) as node:
        await teach(world, node)
    async with world.node(environ=environ) as node:
        for name in ("list", "v1.0.0.info", "v1.0.0.mod", "v1.0.0.zip"):
            await node.get(f"/{SECRET.path}/@v/{name}")
    assert not world.request_count("secret")


@pytest.mark.parametrize("pattern", ["secret.invalid", "*"])
async def test_lookup_by_a_remote_client_does_not_lift_a_saved_pattern(world, environ, pattern):
    world.publish(SECRET)
    async with world.node(environ=environ) as node:
        await node.control("POST", "sessions", {"private": [dict.fromkeys(LISTS, pattern)]})
    token = bearer(create(world, "laptop", "private"))
    async with world.node(environ=environ, api_token=API_TOKEN) as node:
        assert (await node.get(f"/sumdb/{world.log.name}/lookup/{SECRET}", **token)).status_code == 403
        await node.file(SECRET, "mod", **token)
    assert not world.request_count("secret")


async def test_lookup_by_an_uninspected_client_is_forwarded_but_lifts_no_pattern(world, environ):
    """`go` alone would send that lookup too."""
    world.publish(SECRET)
    async with world.node(environ=environ) as node:
        await open_session(world, node)
    sumdb = f"{world.log.verifier_key} {world.upstream.url}/sumdb/{world.log.name}"
    async with world.node(environ=environ, sumdb=sumdb) as node:
        assert (await node.get(f"/sumdb/{world.log.name}/lookup/{SECRET}")).status_code == 200
        await node.file(SECRET, "mod")
    assert world.request_count("secret") == world.request_count(f"lookup/{SECRET}") == 1
