"""Fixtures for tests of real nodes that replicate without delay."""

from __future__ import annotations

import pytest

from tests.builds.projects.samples import make_quick
from tests.world import open_cluster


@pytest.fixture
async def cluster(world):
    make_quick(world)
    async with open_cluster(world) as opened:
        yield opened
