"""Fixtures for tests of teams of real nodes."""

import pytest

from tests.world import open_cluster


@pytest.fixture
async def cluster(world):
    async with open_cluster(world) as opened:
        yield opened
