"""Commands warn when the running node is not the installed version."""

from __future__ import annotations

import json
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from p2pmods import __version__
from p2pmods.cli.client import version_check
from tests.cli.sandbox import Sandbox

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.slow


async def test_commands_warn_once_about_an_outdated_node(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sandbox = Sandbox(home)
    async with sandbox.upstream.running():
        with sandbox.node():
            assert (await sandbox.p2pmods("status")).err == ""
            node_file = json.loads((sandbox.data / "node.json").read_text())
            del node_file["version"]  # Version 0.1.0 did not record it.
            (sandbox.data / "node.json").write_text(json.dumps(node_file))
            monkeypatch.setattr(version_check, "installed_version", lambda: "0.1.20300101000000+g0123456789")
            for command in (["status", "--json"], ["alarms", "--json"], ["config", "--json"]):
                result = await sandbox.p2pmods(*command)
                warning, hint = result.err.splitlines()
                assert "the running node (0.1.0) is older than the installed program" in warning
                assert hint.startswith("hint: ")
                assert "p2pmods stop`" in hint
                json.loads(result.out)
            assert "older" in (await sandbox.p2pmods("service", "status")).err
            assert (await sandbox.p2pmods("stop")).err == ""
    (sandbox.data / "node.json").write_text(json.dumps(node_file))
    assert (await sandbox.p2pmods("status")).err == "", "A node that has exited needs no restart."


def test_current_node_causes_no_slow_imports(tmp_path: Path) -> None:
    (tmp_path / "node.json").write_text(json.dumps({"version": __version__}))
    code = (
        "import pathlib, sys; from p2pmods.cli.client.version_check import warn_if_node_differs;"
        "warn_if_node_differs(pathlib.Path(sys.argv[1])); "
        "sys.exit('http.client' in sys.modules or 'p2pmods.store' in sys.modules)"
    )
    assert subprocess.run([sys.executable, "-c", code, str(tmp_path)], check=False).returncode == 0


@pytest.mark.parametrize(
    ("running", "relation"),
    [("0.1.20310101000000+gabcdef0123", "newer than"), ("0.1.0+src0123456789ab", "a different version from")],
)
def test_mismatch_describes_newer_and_unrelated_versions(
    monkeypatch: pytest.MonkeyPatch, running: str, relation: str
) -> None:
    monkeypatch.setattr(version_check, "installed_version", lambda: "0.1.20300101000000+g0123456789")
    assert relation in version_check.describe_mismatch(running)
