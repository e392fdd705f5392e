"""Fixtures for tests of the projects that a node follows."""

from __future__ import annotations

import pytest

from p2pmods.builds.projects import follower
from p2pmods.go.gocmd.toolchain_selection import LocalGo
from tests.builds.projects.desk import Desk
from tests.scripts import require_git


@pytest.fixture
def desk(tmp_path, monkeypatch):
    require_git()
    monkeypatch.setattr(follower, "installed_go", lambda _environ: LocalGo("1.25.0", "linux", "amd64"))
    # Read only what has changed, but allow for a kernel whose file times advance in ticks.
    monkeypatch.setattr(follower, "_TIME_RESOLUTION", 20_000_000)
    return Desk(tmp_path)
