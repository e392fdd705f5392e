"""A running node names a private path to nobody, also when it became private a moment ago."""

from __future__ import annotations

import pytest
import trio

from p2pmods.errors import Refused
from p2pmods.gomod.module import ModuleVersion
from p2pmods.mesh.limits import MeshLimits, SwarmLimits
from tests.world import WIDGET, open_world

SECRET = ModuleVersion("git.corp.example/team/secret", "v1.0.0")
LISTS = {"private": "git.corp.example", "no_proxy": "git.corp.example", "no_sumdb": "git.corp.example"}


@pytest.fixture
def environ(tmp_path, monkeypatch):
    """Of a service: there is no go command that it could ask."""
    monkeypatch.setattr("p2pmods.gocmd.env._packaged_go", lambda: None)
    return {"GOENV": str(tmp_path / "env"), "PATH": str(tmp_path / "empty")}


async def ask_for_secret(node, before=""):
    """In every way that go has; none may bring anything."""
    path = f"{before}/{SECRET.path}"
    for what in ("@v/list", "@latest", "@v/main.info", "@v/v1.0.0.info", "@v/v1.0.0.mod", "@v/v1.0.0.zip"):
        assert (await node.get(f"{path}/{what}")).status_code != 200
    await node.get(f"{before}/sumdb/sum.example.org/lookup/{SECRET}")


async def test_what_go_env_w_hides_while_the_node_runs_is_named_to_nobody(tmp_path, environ):
    async with open_world(tmp_path) as world, world.node(private=None, environ=environ) as node:
        world.publish(SECRET)
        world.publish()
        assert (await node.file(WIDGET, "zip")).status_code == 200
        (tmp_path / "env").write_text("GOPRIVATE=git.corp.example\n")
        await ask_for_secret(node)
        assert (await node.status())["private"]["patterns"] == "git.corp.example"
        assert world.asked("widget") > 0
        assert world.asked("secret") == 0


async def test_what_a_commands_shell_hides_is_named_to_nobody(tmp_path, environ):
    async with open_world(tmp_path) as world, world.node(environ=environ) as node:
        world.publish(SECRET)
        session = await node.control("POST", "sessions", {"private": [LISTS]})
        await ask_for_secret(node, f"/{session['token']}")
        await ask_for_secret(node)
        assert world.asked("secret") == 0


async def hold_unproven(node):
    """A private module that a company's proxy may bring, and no database hears of."""
    session = await node.control("POST", "sessions", {"private": [LISTS | {"no_proxy": ""}]})
    for kind in ("info", "mod", "zip"):
        assert (await node.get(f"/{session['token']}/{SECRET.path}/@v/v1.0.0.{kind}")).status_code == 200
    report = await node.control("DELETE", f"sessions/{session['token']}")
    assert report["modules"] == 1


async def test_what_came_while_it_was_private_is_not_named_to_be_proven_later(tmp_path, environ):
    async with open_world(tmp_path) as world:
        world.publish(SECRET)
        for i in range(2):  # the queue begins anew at the next start
            async with world.node(environ=environ) as node:
                if not i:
                    await hold_unproven(node)
                other = world.publish(ModuleVersion(WIDGET.path, f"v1.{i}.0"))
                await node.file(other, "zip")
                await node.wait_proven()
        assert world.asked("lookup/example.org") == 2
        assert world.asked("lookup/git.corp") == 0


async def test_it_is_proven_once_somebody_asks_for_it_as_for_any_other(tmp_path, environ):
    async with open_world(tmp_path) as world, world.node(environ=environ) as node:
        world.publish(SECRET)
        await hold_unproven(node)
        await node.control("POST", "prove", {"modules": [str(SECRET)]})
        assert world.asked("lookup/git.corp") == 0
        await node.get(f"/{SECRET.path}/@v/list")
        assert (await node.control("POST", "prove", {"modules": [str(SECRET)]}))["unproven"] == 0
        assert world.asked("lookup/git.corp") == 1


async def test_it_is_hidden_from_peers_and_from_whoever_waits_to_have_it_proven(tmp_path, environ):
    async with open_world(tmp_path) as world:
        async with world.node(private=None, environ=environ, **world.meshed()) as node:
            world.publish(SECRET)
            assert node.node.mesh.policy.may_ask(SECRET.path)
            (tmp_path / "env").write_text("GOPRIVATE=git.corp.example\n")
            await node.status()  # as long as any command takes
            assert not node.node.mesh.policy.may_ask(SECRET.path)
            with pytest.raises(Refused, match="is private"):
                await node.node.proofs.start(SECRET).wait()
        assert world.asked("secret") == 0


async def test_what_becomes_private_is_offered_to_nobody_any_more(tmp_path, environ):
    limits = MeshLimits(swarms=SwarmLimits(private_look=0.05))
    async with (
        open_world(tmp_path, mesh=limits) as world,
        world.node(private=None, environ=environ, **world.meshed()) as node,
    ):
        world.publish()
        await node.file(WIDGET, "mod")
        for text, offered in (("", 1), (f"GOPRIVATE={WIDGET.path}\n", 0), ("", 1)):
            (tmp_path / "env").write_text(text)
            with trio.fail_after(20):
                while len((await node.control("GET", "offered"))["files"]) != offered:  # noqa: ASYNC110
                    await trio.sleep(0.02)
