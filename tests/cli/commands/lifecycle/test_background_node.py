"""Without a service manager, the node runs in the background, and the service's commands work all the same."""

from __future__ import annotations

import json
import os
from types import SimpleNamespace
from typing import TYPE_CHECKING

import psutil
import pytest

from p2pmods.base.errors import UserError
from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.installer.rollback import Rollback
from p2pmods.cli.installer.service import lifecycle
from p2pmods.cli.installer.service.lifecycle import remove_service
from p2pmods.cli.installer.service.managers import service_manager
from p2pmods.cli.installer.service.settings import saved_settings, settings_file
from p2pmods.cli.installer.service_plan import plan_service, start_service
from p2pmods.config.state.joined_swarms import PrivateSwarm
from tests.cli.runner import is_one_error, p2pmods_in_process
from tests.config.teams import write_joined_swarms

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("node_processes")]
FLAGS = {"listen": "127.0.0.1:0", "mesh": False, "upstream": "off"}


@pytest.fixture(autouse=True)
def data(home: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    monkeypatch.setattr(type(service_manager()), "is_available", lambda _self: False)
    monkeypatch.setenv("P2PMODS_DATA", str(home / "data"))
    yield home / "data"
    remove_service()


def start(flags: dict[str, object]) -> SimpleNamespace:
    plan = plan_service(flags)
    with Rollback() as rollback:
        return SimpleNamespace(node=start_service(plan, rollback), undo=rollback.run)


def cache_limit() -> int:
    return json.loads(p2pmods_in_process("status", "--json").out)["held"]["limit"]


def test_the_background_node_can_be_stopped_restarted_and_removed(data: Path) -> None:
    started = start({**FLAGS, "disk_limit": "5GB"})
    again = start({})
    again.undo()
    assert again.node == started.node == find_node(data), "a second run changes nothing, and neither does its undo"
    assert (p2pmods_in_process("service", "start").out, find_node(data)) == ("", started.node)

    (data / "config.toml").write_text("no such setting")
    assert p2pmods_in_process("restart").status != 0
    assert find_node(data) == started.node, "an invalid setting does not stop a working node"
    (data / "config.toml").unlink()

    assert p2pmods_in_process("restart").out.startswith("Restarted")
    assert find_node(data) not in (None, started.node)
    assert cache_limit() == 5_000_000_000
    assert p2pmods_in_process("logs").out.count("node started") == 2
    assert p2pmods_in_process("service", "status").status == 0
    assert "p2pmods start" in p2pmods_in_process("stop").out
    assert p2pmods_in_process("service", "status").status == 1
    assert p2pmods_in_process("service", "remove").status == 0
    assert not settings_file().exists()


def test_undo_brings_back_the_earlier_service(data: Path) -> None:
    first = start({**FLAGS, "disk_limit": "5GB"})
    before = saved_settings()
    start({"disk_limit": "6GB"}).undo()
    assert (saved_settings(), cache_limit()) == (before, 5_000_000_000)
    assert find_node(data) is not None
    first.undo()
    assert (saved_settings(), find_node(data)) == (None, None)


def test_a_node_that_fails_to_start_is_explained_and_leaves_no_service(data: Path) -> None:
    data.mkdir()
    (data / "modules").touch()
    with pytest.raises(UserError, match=r"failed to start the node: .*modules is not a directory\nhint: "):
        start(FLAGS)
    assert not settings_file().exists()


def test_ctrl_c_while_the_node_starts_leaves_no_process(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(_settings: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(lifecycle, "wait_for_node", interrupt)
    before = psutil.Process(os.getpid()).children()
    with pytest.raises(KeyboardInterrupt):
        start(FLAGS)
    assert (psutil.Process(os.getpid()).children(), settings_file().exists()) == (before, False)


@pytest.mark.parametrize("command", [("restart",), ("logs",), ("service", "start")])
def test_commands_that_need_a_service_say_how_to_get_one(command: tuple[str, ...]) -> None:
    done = p2pmods_in_process(*command)
    assert (done.status, is_one_error(done.err), "p2pmods on`" in done.err) == (1, True, True)


@pytest.mark.parametrize("has_team", [False, True])
def test_before_set_up_only_a_member_of_a_team_is_told_to_run_init(data: Path, has_team: bool) -> None:
    data.mkdir()
    (data / "config.toml").write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in FLAGS.items()))
    if has_team:
        write_joined_swarms(data, [PrivateSwarm("office", bytes(32))])
    for line in ("logs", "service start", "service status", "start", "on"):
        done = p2pmods_in_process(*line.split())
        text = done.out + done.err
        assert ("p2pmods team setup`" in text, "p2pmods on" in text) == (has_team, not has_team), line
