"""Tests for `p2pmods open`, and for the projects that commands register with the dashboard."""

from __future__ import annotations

import sys
import webbrowser
from functools import partial
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.go.gomod.h1 import hash_go_mod
from tests.cli.runner import CommandResult, p2pmods_in_process
from tests.world import WIDGET, zip_h1

if TYPE_CHECKING:
    from pathlib import Path

    from tests.world import Client, World

DISPLAY_ENV = {"DISPLAY": ":0", "SSH_CONNECTION": "", "WAYLAND_DISPLAY": ""}


@pytest.fixture
def opened(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The links that were opened in a browser."""
    links: list[str] = []
    monkeypatch.setattr(webbrowser, "open", lambda link: links.append(link) or True)
    return links


async def run(node: Client, *arguments: str, **environ: str) -> CommandResult:
    env = {"P2PMODS_DATA": str(node.node.config.data), **DISPLAY_ENV, **environ}
    return await trio.to_thread.run_sync(partial(p2pmods_in_process, "open", *arguments, env=env))


async def redeem(node: Client, link: str) -> int:
    url, _, token = link.strip().partition("#")
    assert url == f"{node.node.url}/"
    return (await node.http.post("/-/api/v1/keys", json={"link": token})).status_code


async def test_browser_gets_a_link_that_opens_the_dashboard(world: World, opened: list[str]) -> None:
    async with world.node() as node:
        result = await run(node)
        assert result.status == 0
        assert "#" not in result.out
        assert await redeem(node, opened[0]) == 200


@pytest.mark.parametrize("environ", [{"SSH_CONNECTION": "10.0.0.1 1 10.0.0.2 22"}, {"DISPLAY": ""}])
@pytest.mark.posix("a machine without a display")
async def test_link_is_printed_without_a_display(world: World, opened: list[str], environ: dict[str, str]) -> None:
    if sys.platform == "darwin" and "DISPLAY" in environ:
        pytest.skip("macOS opens a browser without DISPLAY")
    async with world.node() as node:
        result = await run(node, **environ)
        assert "ssh -L" in result.err
        assert opened == []
        assert await redeem(node, result.out) == 200


async def test_print_flag_prints_only_the_link(world: World, opened: list[str]) -> None:
    async with world.node() as node:
        result = await run(node, "--print")
        assert (result.err, opened) == ("", [])
        assert await redeem(node, result.out) == 200


def test_without_a_node_the_hint_says_how_to_start_one(opened: list[str]) -> None:
    result = p2pmods_in_process("open", env=DISPLAY_ENV)
    assert (result.status, opened) == (1, [])
    assert "p2pmods on" in result.err


@pytest.mark.parametrize(
    "command", [["run", "--", sys.executable, "-c", ""], ["get", "."], ["check", "."]], ids=" ".join
)
async def test_the_node_remembers_the_project_of_a_command(world: World, tmp_path: Path, command: list[str]) -> None:
    world.publish()
    shop = tmp_path / "shop"
    shop.mkdir()
    (shop / "go.mod").write_text(f"module example.org/shop\n\ngo 1.21\n\nrequire {WIDGET.path} {WIDGET.version}\n")
    (shop / "main.go").write_text(f'package main\n\nimport _ "{WIDGET.path}"\n\nfunc main() {{}}\n')
    sums = f"{zip_h1(WIDGET, world.zips[WIDGET])}\n{WIDGET.path} {WIDGET.version}/go.mod "
    mod = hash_go_mod(f"module {WIDGET.path}\n".encode())
    (shop / "go.sum").write_text(f"{WIDGET.path} {WIDGET.version} {sums}{mod}\n")
    async with world.node() as node:
        env = {"P2PMODS_DATA": str(node.node.config.data), "GOTOOLCHAIN": "local", "GOFLAGS": "-mod=mod"}
        await trio.to_thread.run_sync(partial(p2pmods_in_process, *command, env=env, cwd=shop))
        (project,) = (await node.control("GET", "projects"))["projects"]
    assert (project["directory"], project["modules"]) == (str(shop), 1)
    assert project["missing"] == (0 if command[0] == "get" else 2)
