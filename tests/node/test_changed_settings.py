"""A running node reports the settings that have changed but that it has not applied."""

from __future__ import annotations

import itertools
import json
from functools import partial
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.config import load_config
from p2pmods.config.settings.changed_settings import ChangedSettings
from p2pmods.config.settings.rule_reloading import LiveRules
from p2pmods.go.gocmd.settings import GoSettings
from tests.cli.runner import p2pmods_in_process
from tests.config.config_files import configure, deny

if TYPE_CHECKING:
    from pathlib import Path

    from tests.world import World

SECRET = "a-long-secret"

pytestmark = pytest.mark.usefixtures("reload_at_once")


async def test_status_config_and_doctor_ask_for_a_restart_until_the_change_is_undone(world: World) -> None:
    async with world.node() as node:
        data = configure(world, f'cooldown = "14d"\napi_token = "{SECRET}"\n{deny()}').parent
        for command in ("status", "config", "doctor"):
            result = await trio.to_thread.run_sync(partial(p2pmods_in_process, command, "--data", data))
            shown = " ".join((result.out + result.err).split())
            assert "restart to apply the changed settings api_token, cooldown" in shown
            assert SECRET not in shown
        assert SECRET not in json.dumps(await node.control("GET", "status"))
        configure(world, 'cooldown = "off"')
        assert (await node.control("GET", "status"))["config"]["restart_needed"] == []


async def test_config_shows_the_upstream_that_is_in_effect(world: World, tmp_path: Path) -> None:
    (env := tmp_path / "env").write_text("GOPROXY=http://127.0.0.1:8\n")
    async with world.node(upstream=None, environ={"GOENV": str(env)}) as node:
        env.write_text("GOPROXY=http://127.0.0.1:9\n")
        for variable, is_different in (("", False), ("http://127.0.0.1:7", True)):
            shell = {"GOENV": str(env), "GOPROXY": variable, "HOME": str(tmp_path)}
            command = partial(p2pmods_in_process, "config", "--data", node.node.config.data, env=shell)
            shown = (await trio.to_thread.run_sync(command)).out
            [line] = [line for line in shown.splitlines() if line.startswith("upstream")]
            assert ("http://127.0.0.1:9" in line, "but" in line) == (True, is_different), line


async def test_every_command_reports_that_no_proxy_did_not_follow_goproxy(world: World, tmp_path: Path) -> None:
    (env := tmp_path / "env").write_text("GOPROXY=http://127.0.0.1:8\n")
    async with world.node(upstream=None, private="a.example", no_proxy="none", environ={"GOENV": str(env)}) as node:
        env.write_text("GOPROXY=http://127.0.0.1:9\n")
        for command in ("status", "config", "doctor"):
            run = partial(p2pmods_in_process, command, "--data", node.node.config.data)
            result = await trio.to_thread.run_sync(run)
            assert "GOPROXY has changed" in " ".join((result.out + result.err).split())


def test_only_changes_that_a_restart_would_apply_are_listed(tmp_path: Path) -> None:
    file, env = tmp_path / "config.toml", tmp_path / "env"
    file.write_text('cooldown = "14d"\nseed = true')
    environ = {"GOENV": str(env), "P2PMODS_OFFLINE": "1"}
    config = load_config({"data": str(tmp_path), "listen": "127.0.0.1:1"}, environ, lambda: None)
    go = GoSettings(environ, monotonic=itertools.count().__next__)
    changed = ChangedSettings(config, LiveRules(config).file_settings, go)
    file.write_text('cooldown = "2w"\noffline = false\nneed = "many"\nlisten = "127.0.0.1:2"')
    env.write_text("GOSUMDB=off\nGOPRIVATE=corp.example\n")
    report = changed.report()
    assert report["restart_needed"] == ["listen", "sumdb", "seed"]
    assert "for need" in str(report["problem"])
    assert report["overrides"]["offline"] == {"value": "true", "origin": "environment P2PMODS_OFFLINE"}
