"""A running node never leaks a private module path, even one that has only just become private."""

from __future__ import annotations

from functools import partial

import pytest

from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.mesh.limits import MeshLimits, SwarmLimits
from p2pmods.sources.upstream.errors import Withheld
from tests.polling import wait_until
from tests.world import WIDGET, open_world

pytestmark = pytest.mark.slow

SECRET = ModuleVersion("git.corp.example/team/secret", "v1.0.0")
LISTS = {"private": "git.corp.example", "no_proxy": "git.corp.example", "no_sumdb": "git.corp.example"}


@pytest.fixture
def environ(tmp_path, monkeypatch):
    """The environment of a system service, which has no `go` command to query."""
    monkeypatch.setattr("p2pmods.go.gocmd.run_go._packaged_go", lambda: None)
    return {"GOENV": str(tmp_path / "env"), "PATH": str(tmp_path / "empty")}


async def request_secret(node, prefix=""):
    """Request the private module in every way that `go` can, and check that each file request fails."""
    path = f"{prefix}/{SECRET.path}"
    for what in ("@v/list", "@latest", "@v/main.info", "@v/v1.0.0.info", "@v/v1.0.0.mod", "@v/v1.0.0.zip"):
        assert (await node.get(f"{path}/{what}")).status_code != 200
    await node.get(f"{prefix}/sumdb/sum.example.org/lookup/{SECRET}")


async def test_path_made_private_by_go_env_w_at_runtime_is_not_leaked(tmp_path, environ):
    async with open_world(tmp_path) as world, world.node(private=None, environ=environ) as node:
        world.publish(SECRET)
        world.publish()
        assert (await node.file(WIDGET, "zip")).status_code == 200
        (tmp_path / "env").write_text("GOPRIVATE=git.corp.example\n")
        await request_secret(node)
        assert (await node.status())["private"]["patterns"] == "git.corp.example"
        assert world.request_count("widget") > 0
        assert world.request_count("secret") == 0


async def test_path_that_is_private_for_one_command_is_not_leaked(tmp_path, environ):
    async with open_world(tmp_path) as world, world.node(environ=environ) as node:
        world.publish(SECRET)
        session = await node.control("POST", "sessions", {"private": [LISTS]})
        await request_secret(node, f"/{session['token']}")
        await request_secret(node)
        assert world.request_count("secret") == 0


async def cache_unverified(node):
    """Cache a private module through a corporate proxy, without looking it up in the checksum database."""
    session = await node.control("POST", "sessions", {"private": [LISTS | {"no_proxy": ""}]})
    for kind in ("info", "mod", "zip"):
        assert (await node.get(f"/{session['token']}/{SECRET.path}/@v/v1.0.0.{kind}")).status_code == 200
    report = await node.control("DELETE", f"sessions/{session['token']}")
    assert report["modules"] == 1


async def test_module_cached_while_private_is_not_looked_up_later(tmp_path, environ):
    async with open_world(tmp_path) as world:
        world.publish(SECRET)
        for i in range(2):  # the verification queue is rebuilt at the next start
            async with world.node(environ=environ) as node:
                if not i:
                    await cache_unverified(node)
                other = world.publish(ModuleVersion(WIDGET.path, f"v1.{i}.0"))
                await node.file(other, "zip")
                await node.wait_proven()
        assert world.request_count("lookup/example.org") == 2
        assert world.request_count("lookup/git.corp") == 0


async def test_formerly_private_module_is_verified_once_it_is_requested_as_public(tmp_path, environ):
    async with open_world(tmp_path) as world, world.node(environ=environ) as node:
        world.publish(SECRET)
        await cache_unverified(node)
        await node.get(f"/{SECRET.path}/@v/list")  # The patterns of this client are unknown.
        await node.control("POST", "prove", {"modules": [str(SECRET)]})
        assert world.request_count("lookup/git.corp") == 0
        session = await node.control("POST", "sessions", {})
        await node.get(f"/{session['token']}/{SECRET.path}/@v/list")
        assert (await node.control("POST", "prove", {"modules": [str(SECRET)]}))["unproven"] == 0
        assert world.request_count("lookup/git.corp") == 1


async def test_newly_private_path_is_hidden_from_peers_and_the_checksum_database(tmp_path, environ):
    async with open_world(tmp_path) as world:
        async with world.node(private=None, environ=environ, **world.meshed()) as node:
            world.publish(SECRET)
            assert node.node.mesh.policy.may_ask(SECRET.path)
            (tmp_path / "env").write_text("GOPRIVATE=git.corp.example\n")
            await node.status()  # any command takes at least this long
            assert not node.node.mesh.policy.may_ask(SECRET.path)
            with pytest.raises(Withheld, match="is private"):
                await node.node.prover.start(SECRET).wait()
        assert world.request_count("secret") == 0


async def has_offers(node, count):
    return len((await node.control("GET", "offered"))["files"]) == count


async def test_module_is_not_advertised_while_its_path_is_private(tmp_path, environ):
    limits = MeshLimits(swarms=SwarmLimits(private_poll_interval=0.05))
    async with (
        open_world(tmp_path, mesh=limits) as world,
        world.node(private=None, environ=environ, **world.meshed()) as node,
    ):
        world.publish()
        await node.file(WIDGET, "mod")
        for text, offered in (("", 1), (f"GOPRIVATE={WIDGET.path}\n", 0), ("", 1)):
            (tmp_path / "env").write_text(text)
            await wait_until(partial(has_offers, node, offered))


@pytest.mark.parametrize("pattern", ["*", f"{WIDGET.path},{SECRET.path}"])
async def test_patterns_of_a_running_command_do_not_fail_another(tmp_path, environ, pattern):
    async with open_world(tmp_path) as world, world.node(environ=environ) as node:
        world.publish()
        world.publish(SECRET)
        first = await node.control("POST", "sessions", {"private": [dict.fromkeys(LISTS, pattern)]})
        second = await node.control("POST", "sessions", {})
        files = [f"{WIDGET.path}/@v/{name}" for name in ("list", "v1.0.0.info", "v1.0.0.mod", "v1.0.0.zip")]
        for path in (*files, f"sumdb/sum.example.org/lookup/{WIDGET}"):
            assert (await node.get(f"/{second['token']}/{path}")).status_code == 200
        await request_secret(node, f"/{first['token']}")
        assert world.request_count("secret") == 0


async def test_a_command_that_hides_everything_does_not_end_the_sharing_of_public_modules(tmp_path, environ):
    limits = MeshLimits(swarms=SwarmLimits(private_poll_interval=0.05))
    async with open_world(tmp_path, mesh=limits) as world:
        world.publish()
        world.publish(SECRET)
        async with world.node(environ=environ, **world.meshed()) as node:
            for module, private in ((WIDGET, []), (SECRET, [{"private": "*", "no_sumdb": "*"}])):
                session = await node.control("POST", "sessions", {"private": private})
                assert (await node.get(f"/{session['token']}/{module.path}/@v/v1.0.0.mod")).status_code == 200
            assert node.node.mesh.policy.may_ask(WIDGET.path)
            assert not node.node.mesh.policy.may_ask(SECRET.path)
            await wait_until(partial(has_offers, node, 1))
        async with world.node(environ=environ, **world.meshed()) as node:
            await wait_until(partial(has_offers, node, 1))
            assert not node.node.mesh.policy.may_ask(SECRET.path)
        assert world.request_count("lookup/git.corp") == 0


async def test_the_index_reports_a_path_that_was_verified_after_an_earlier_query(world):
    world.publish()
    async with world.node() as node:
        is_verified = partial(node.node.store.file_rows.has_proven_mod, WIDGET.path)
        assert not is_verified()
        await node.file(WIDGET, "mod")
        await wait_until(is_verified)
