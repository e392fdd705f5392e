"""Fixtures for tests that run real nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.mesh.hostile_pair import HostilePair, open_hostile_pair
from tests.world import Cluster, World, open_cluster

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path


@pytest.fixture
async def cluster(world: World) -> AsyncIterator[Cluster]:
    async with open_cluster(world) as opened:
        yield opened


@pytest.fixture
async def pair(world: World, tmp_path: Path) -> AsyncIterator[HostilePair]:
    async with open_hostile_pair(world, tmp_path) as opened:
        yield opened
