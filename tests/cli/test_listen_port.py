"""Tests that a user whose default port is in use gets another port and keeps it."""

from __future__ import annotations

import json
import socket
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.cli.installer.go.editor import read_env_file
from p2pmods.config.state.setup_record import strict_token
from tests.cli.sandbox import Sandbox, read_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

pytestmark = [pytest.mark.slow, pytest.mark.go]


@pytest.fixture
def env(home: Path) -> dict[str, str]:
    (home / "goenv").write_text("GOPROXY=https://mirror.example\n")
    return {"P2PMODS_LISTEN": "", "GOPROXY": "", "GOENV": str(home / "goenv")}


@pytest.fixture
async def sandbox(home: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Sandbox]:
    """A sandbox in which commands that run in this process find their default port in use."""
    sandbox = Sandbox(home)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        monkeypatch.setattr("p2pmods.cli.installer.listen_port.DEFAULT_PORT", taken.getsockname()[1])
        async with sandbox.upstream.running():
            yield sandbox


def goproxy(sandbox: Sandbox) -> str:
    return read_env_file(sandbox.home / "goenv")["GOPROXY"]


async def test_setup_and_up_agree_on_a_free_port(sandbox: Sandbox, env: dict[str, str]) -> None:
    planned = json.loads((await sandbox.p2pmods("setup", "--print", "--json", **env)).out)["would_be"]
    assert not sandbox.data.exists()
    assert "is in use by another user or program" in (await sandbox.p2pmods("setup", **env)).err
    assert goproxy(sandbox) == planned
    with sandbox.started("up", **env) as process:
        ready = (await trio.to_thread.run_sync(read_until, process, "ready "))[-1]
        assert planned == f"{ready.split()[1]}/with-fallback|https://mirror.example"
        again = await sandbox.p2pmods("setup", **env)
        assert ("already set up" in again.out, again.err) == (True, "")
    assert (await sandbox.p2pmods("uninstall", "--yes", **env)).status == 0


@pytest.mark.parametrize("is_edited", [False, True])
async def test_goproxy_follows_a_node_that_has_to_move(
    sandbox: Sandbox, env: dict[str, str], is_edited: bool
) -> None:
    await sandbox.p2pmods("setup", "--strict", **env)
    old_port, token = int((sandbox.data / "listen.port").read_text()), goproxy(sandbox).rpartition("/")[2]
    if is_edited:
        (sandbox.home / "goenv").write_text("GOPROXY=off\n")
    with socket.create_server(("127.0.0.1", old_port)):
        checks = json.loads((await sandbox.p2pmods("doctor", "--json", **env)).out)["checks"]
        assert [check["name"] for check in checks if not check["ok"]] == ["GOPROXY"]
        with sandbox.started("up", **env) as process:
            ready = (await trio.to_thread.run_sync(read_until, process, "ready "))[-1]
    new_token = strict_token(sandbox.data)
    assert goproxy(sandbox) == ("off" if is_edited else f"{ready.split()[1]}/{new_token}")
    assert is_edited or new_token != token, "the program on the old port may have received the token"
    await sandbox.p2pmods("setup", "--undo", **env)
    assert goproxy(sandbox) == ("off" if is_edited else "https://mirror.example")


async def test_setup_adopts_the_port_of_a_node_that_was_started_with_listen(
    sandbox: Sandbox, env: dict[str, str]
) -> None:
    with sandbox.started("up", "--listen", "127.0.0.1:0", **env) as process:
        ready = (await trio.to_thread.run_sync(read_until, process, "ready "))[-1]
        await sandbox.p2pmods("setup", **env)
    assert goproxy(sandbox) == f"{ready.split()[1]}/with-fallback|https://mirror.example"


async def test_a_configured_port_is_never_replaced(sandbox: Sandbox, env: dict[str, str]) -> None:
    await sandbox.p2pmods("setup", "--listen", "127.0.0.1:4444", **env)
    assert goproxy(sandbox).startswith("http://127.0.0.1:4444/with-fallback|")
    assert not (sandbox.data / "listen.port").exists()


async def test_an_error_of_a_node_that_run_starts_keeps_its_hint_line(sandbox: Sandbox) -> None:
    try:
        sandbox.data.symlink_to(sandbox.home / "unmounted")
    except OSError:
        pytest.skip("needs symbolic links")
    for command in (["up"], ["run", "--", "go", "version"]):
        problem, hint = (await sandbox.p2pmods_process(*command)).err.splitlines()
        assert "which does not exist" in problem
        assert hint.startswith("hint: mount the disk")
