"""Fixtures for tests that run real nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.mesh.hostile_setup import Scene, open_scene
from tests.world import Cluster, World, open_cluster

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path


@pytest.fixture
async def cluster(world: World) -> AsyncIterator[Cluster]:
    async with open_cluster(world) as opened:
        yield opened


@pytest.fixture
async def scene(world: World, tmp_path: Path) -> AsyncIterator[Scene]:
    async with open_scene(world, tmp_path) as opened:
        yield opened
