"""The manual, `doctor` and the warning about an outdated node name the same way to complete an upgrade."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import pytest

from p2pmods import __version__

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.posix("a shell script as the service manager")]

PAGE = Path(__file__).parents[4] / "docs/reference/upgrading.md"


async def test_the_command_in_the_manual_is_the_one_that_doctor_suggests(machine: Any) -> None:
    (command,) = re.findall(r"pipx install .*\n *p2pmods (\w+)", PAGE.read_text("utf-8"))
    ann = machine()
    await ann.set_up("team", "create", "office")
    node_file = ann.data / "node.json"
    outdated = json.loads(node_file.read_text()) | {"version": "0.1.20261231155429+ga8b44ade00"}
    node_file.write_text(json.dumps(outdated))

    assert f"p2pmods {command}`" in (await ann.run("status")).err
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("p2pmods.node.status.__version__", outdated["version"])
        checks = json.loads((await ann.run("doctor", "--json")).out)["checks"]
    (cure,) = {check["cure"] for check in checks if check["name"] in ("node", "setup") and check["cure"]}
    assert f"p2pmods {command}`" in cure

    result = await ann.run(command)
    assert result.status == 0
    assert "older" not in result.err
    assert json.loads(node_file.read_text())["version"] == __version__


async def test_an_outdated_node_is_restarted_only_for_its_first_swarm(machine: Any) -> None:
    ann = machine()
    await ann.set_up("on")
    node_file = ann.data / "node.json"
    outdated = "0.1.20261231155429+ga8b44ade00"
    for team in ("first", "second"):
        node_file.write_text(json.dumps(json.loads(node_file.read_text()) | {"version": outdated}))
        before = json.loads(node_file.read_text())["token"]
        assert (await ann.run("swarm", "create", team)).status == 0
        has_restarted = json.loads(node_file.read_text())["token"] != before
        assert has_restarted is (team == "first")
