"""Tests that a user whose default port is in use gets another port and keeps it."""

from __future__ import annotations

import json
import socket
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.cli.go.editor import read_env_file
from p2pmods.config.setup_record import strict_token
from tests.cli.world import World, read_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

pytestmark = pytest.mark.go


@pytest.fixture
def env(home: Path) -> dict[str, str]:
    (home / "goenv").write_text("GOPROXY=https://mirror.example\n")
    return {"P2PMODS_LISTEN": "", "GOPROXY": "", "GOENV": str(home / "goenv")}


@pytest.fixture
async def world(home: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[World]:
    """A world in which commands that run in this process find their default port in use."""
    world = World(home)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        monkeypatch.setattr("p2pmods.cli.listen_port.DEFAULT_PORT", taken.getsockname()[1])
        async with world.upstream.running():
            yield world


def goproxy(world: World) -> str:
    return read_env_file(world.home / "goenv")["GOPROXY"]


async def test_setup_and_up_agree_on_a_free_port(world: World, env: dict[str, str]) -> None:
    planned = json.loads((await world.p2pmods("setup", "--print", "--json", **env)).out)["would_be"]
    assert not world.data.exists()
    assert "is in use by another user or program" in (await world.p2pmods("setup", **env)).err
    assert goproxy(world) == planned
    with world.started("up", **env) as process:
        ready = (await trio.to_thread.run_sync(read_until, process, "ready "))[-1]
        assert planned == f"{ready.split()[1]}/with-fallback|https://mirror.example"
        again = await world.p2pmods("setup", **env)
        assert ("already set up" in again.out, again.err) == (True, "")
    assert (await world.p2pmods("uninstall", "--yes", **env)).status == 0


@pytest.mark.parametrize("is_edited", [False, True])
async def test_goproxy_follows_a_node_that_has_to_move(world: World, env: dict[str, str], is_edited: bool) -> None:
    await world.p2pmods("setup", "--strict", **env)
    old_port, token = int((world.data / "listen.port").read_text()), goproxy(world).rpartition("/")[2]
    if is_edited:
        (world.home / "goenv").write_text("GOPROXY=off\n")
    with socket.create_server(("127.0.0.1", old_port)):
        checks = json.loads((await world.p2pmods("doctor", "--json", **env)).out)["checks"]
        assert [check["name"] for check in checks if not check["ok"]] == ["GOPROXY"]
        with world.started("up", **env) as process:
            ready = (await trio.to_thread.run_sync(read_until, process, "ready "))[-1]
    new_token = strict_token(world.data)
    assert goproxy(world) == ("off" if is_edited else f"{ready.split()[1]}/{new_token}")
    assert is_edited or new_token != token, "the program on the old port may have received the token"
    await world.p2pmods("setup", "--undo", **env)
    assert goproxy(world) == ("off" if is_edited else "https://mirror.example")


async def test_setup_adopts_the_port_of_a_node_that_was_started_with_listen(
    world: World, env: dict[str, str]
) -> None:
    with world.started("up", "--listen", "127.0.0.1:0", **env) as process:
        ready = (await trio.to_thread.run_sync(read_until, process, "ready "))[-1]
        await world.p2pmods("setup", **env)
    assert goproxy(world) == f"{ready.split()[1]}/with-fallback|https://mirror.example"


async def test_a_configured_port_is_never_replaced(world: World, env: dict[str, str]) -> None:
    await world.p2pmods("setup", "--listen", "127.0.0.1:4444", **env)
    assert goproxy(world).startswith("http://127.0.0.1:4444/with-fallback|")
    assert not (world.data / "listen.port").exists()


async def test_an_error_of_a_node_that_run_starts_keeps_its_hint_line(world: World) -> None:
    try:
        world.data.symlink_to(world.home / "unmounted")
    except OSError:
        pytest.skip("needs symbolic links")
    for command in (["up"], ["run", "--", "go", "version"]):
        problem, hint = (await world.p2pmods(*command)).err.splitlines()
        assert "which does not exist" in problem
        assert hint.startswith("hint: mount the disk")
