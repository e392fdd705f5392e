"""Fixtures for tests of real nodes that replicate without delay."""

from __future__ import annotations

from functools import cache

import pytest

from p2pmods.builds.projects import follower
from p2pmods.builds.projects.requirements.required_files import installed_go
from tests.builds.projects.samples import make_quick
from tests.world import open_cluster


@cache
def _installed_go(variables):
    return installed_go(dict(variables))


@pytest.fixture
async def cluster(world, monkeypatch):
    # A node reads a project again at every check until its files are two seconds old, and runs `go env` each time.
    monkeypatch.setattr(follower, "installed_go", lambda environ: _installed_go(frozenset(environ.items())))
    make_quick(world)
    async with open_cluster(world) as opened:
        yield opened
