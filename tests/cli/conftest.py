"""Fixtures that give each test its own home directory, so that none reads or writes the developer's settings."""

from __future__ import annotations

import os
import shutil
import sys
from typing import TYPE_CHECKING

import pytest

from p2pmods.cli.installer import listen_port
from p2pmods.cli.installer.service import lingering
from p2pmods.go.gocmd.run_go import find_go
from tests.cli.sandbox import Sandbox
from tests.cli.thread_nodes import let_thread_nodes_stop_themselves, start_nodes_in_threads, stop_thread_nodes
from tests.mac import python_path
from tests.scripts import script
from tests.service_managers import disable_service_managers

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator
    from pathlib import Path


@pytest.fixture(autouse=True)
def home(tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty home directory for this test. Every variable that p2pmods and `go` would read is cleared."""
    home = tmp_path / "home"
    home.mkdir()
    for name in list(os.environ):
        if name.startswith(("P2PMODS_", "GO", "XDG_")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(home))
    monkeypatch.setenv("USERPROFILE", str(home))
    monkeypatch.setenv("LOCALAPPDATA", str(home / "local"))
    monkeypatch.setenv("APPDATA", str(home / "roaming"))
    # Otherwise platformdirs queries Windows.
    monkeypatch.setenv("WIN_PD_OVERRIDE_LOCAL_APPDATA", str(home / "local"))
    # In an empty GOCACHE, `go` would index and compile the standard library again for each test.
    monkeypatch.setenv("GOCACHE", str(tmp_path_factory.getbasetemp() / "go-build"))
    monkeypatch.setenv("PYTHONPATH", python_path())
    if os.name == "nt":  # Keep tests from removing the developer's own scheduled task.
        schtasks = script(tmp_path_factory.getbasetemp() / "system" / "schtasks", "sys.exit(1)")
        monkeypatch.setenv("PATH", str(schtasks.parent), prepend=";")
    if sys.platform == "linux":  # Keep tests from changing whether the developer's own account lingers.
        loginctl = script(tmp_path_factory.getbasetemp() / "system" / "loginctl", "sys.exit(1)")
        monkeypatch.setenv("PATH", str(loginctl.parent), prepend=":")
    if sys.platform == "darwin":  # Keep tests from unloading the developer's own agent.
        programs = tmp_path_factory.getbasetemp() / "system"
        disable_service_managers(programs)
        monkeypatch.setenv("PATH", str(programs), prepend=":")
    monkeypatch.setattr(lingering, "LINGER_DIRECTORY", tmp_path / "linger")
    monkeypatch.setattr(listen_port, "is_only_user", lambda _account: True)
    return home


@pytest.fixture(autouse=True)
def _thread_nodes(request: pytest.FixtureRequest, home: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Run the nodes that commands start in threads, unless the test uses the `node_processes` fixture."""
    let_thread_nodes_stop_themselves(monkeypatch)
    if "node_processes" not in request.fixturenames:
        start_nodes_in_threads(monkeypatch)
    yield
    stop_thread_nodes()


@pytest.fixture
def node_processes() -> None:
    """Let commands start their nodes in new processes, as they do for users."""


@pytest.fixture
async def sandbox(home: Path) -> AsyncIterator[Sandbox]:
    """A sandbox whose upstream is serving."""
    sandbox = Sandbox(home)
    async with sandbox.upstream.running():
        yield sandbox


@pytest.fixture
def go_command() -> Path:
    """The path of the real `go` command."""
    go = find_go({"PATH": os.environ["PATH"]})
    if go is None or shutil.which(str(go)) is None:
        pytest.skip("no go command")
    return go
