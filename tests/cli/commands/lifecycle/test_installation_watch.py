"""The service's node restarts after an upgrade, but only if the new installation works and nobody is interrupted."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.commands.lifecycle import installation_watch
from p2pmods.cli.commands.lifecycle.installation_watch import InstallationWatch, trial_problem
from tests.polling import wait_until_sync
from tests.product_source import ROOT


@pytest.fixture
async def node(tmp_path, monkeypatch, nursery):
    node = SimpleNamespace(file=tmp_path / "program", trial=AsyncMock(return_value=None), busy=False, leased=False)
    node.file.write_text("old")
    node.watch = InstallationWatch([node.file], tmp_path)
    monkeypatch.setattr(installation_watch, "trial_problem", node.trial)
    monkeypatch.setattr(trio.to_thread, "run_sync", AsyncMock(side_effect=lambda *_: node.leased))
    nursery.start_soon(node.watch.wait, lambda: not node.busy)
    return node


async def restarts_within(node, seconds):
    await trio.sleep(seconds)
    return node.watch.is_replaced


async def test_a_link_from_another_environment_is_no_change(node, tmp_path, autojump_clock):
    os.link(node.file, tmp_path / "link")
    assert not await restarts_within(node, 60)


@pytest.mark.parametrize("use", ["busy", "leased"])
async def test_the_restart_waits_until_the_node_is_unused(node, use, autojump_clock):
    setattr(node, use, True)
    node.file.unlink()
    assert not await restarts_within(node, 60)
    setattr(node, use, False)
    assert await restarts_within(node, 5)


async def test_a_broken_installation_is_tried_rarely_until_it_changes_again(node, autojump_clock):
    node.trial.return_value = "broken"
    node.file.unlink()
    assert not await restarts_within(node, 1000)
    assert 1 < node.trial.call_count < 10
    node.trial.return_value = None
    node.file.write_text("fixed")
    assert await restarts_within(node, 15)


async def test_a_change_during_the_trial_needs_another_trial(node, autojump_clock):
    node.trial.side_effect = lambda _data: os.truncate(node.file, 10 + node.trial.call_count)
    node.file.write_text("newer")
    assert not await restarts_within(node, 60)


@pytest.mark.slow
async def test_the_trial_fails_if_the_settings_are_rejected_or_python_is_gone(home, monkeypatch):
    (home / "config.toml").write_text("no_such_setting = 1")
    assert "no_such_setting" in await trial_problem(home)
    monkeypatch.setattr(sys, "executable", str(home / "python"))
    assert await trial_problem(home)


@pytest.mark.slow
@pytest.mark.waits
@pytest.mark.usefixtures("node_processes")
def test_the_background_node_outlasts_a_broken_upgrade_and_follows_a_working_one(home):
    package, data = home / "site" / "p2pmods", home / "data"
    shutil.copytree(ROOT, package)
    data.mkdir()
    (data / "config.toml").write_text('listen = "127.0.0.1:0"\nmesh = false\nupstream = "off"\n')
    environ = {**os.environ, "PYTHONPATH": str(package.parent), "P2PMODS_DATA": str(data)}

    def run(command):
        return subprocess.check_output([sys.executable, "-P", "-m", "p2pmods", command], env=environ, text=True)

    def wait_for_log(text):
        wait_until_sync(lambda: any(text in log.read_text("utf-8") for log in data.glob("*.log")), timeout=120)

    run("start")
    try:
        first = find_node(data)
        (package / "node" / "run.py").unlink()
        (package / "VERSION").write_text("8.0.0")
        wait_for_log("No module named")
        assert find_node(data) == first
        shutil.copy(ROOT / "node" / "run.py", package / "node")
        (package / "VERSION").write_text("9.0.0")
        wait_for_log("9.0.0")
        assert find_node(data) not in (None, first)
    finally:
        run("stop")
