"""Tiles are served at every width that a client may request."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from p2pmods.base.errors import NotFound, SumdbError
from p2pmods.sources.sumdb_client.limits import SumdbLimits
from p2pmods.sources.sumdb_client.upstream_source import MAX_DATA_TILE
from tests.sources.sumdb_client.world import LogSource, open_node

if TYPE_CHECKING:
    from pathlib import Path


@pytest.mark.parametrize("width", [1, 200, 255, 256])
async def test_a_tile_is_servable_at_every_narrower_width(data: Path, source: LogSource, width: int) -> None:
    path = "8/0/001" if width == 256 else f"8/0/001.p/{width}"
    async with open_node(data, source) as node:
        assert await node.tile(path) == source.log.respond(f"tile/{path}")[1]


@pytest.mark.parametrize("path", ["8/0/x001/000", "8/3/000.p/1", "8/0/002.p/90", "nonsense", "8/0/../000", "7/0/000"])
async def test_a_tile_that_the_log_does_not_have_is_not_found(data: Path, source: LogSource, path: str) -> None:
    async with open_node(data, source) as node:
        for _ in range(3):
            with pytest.raises(NotFound):
                await node.tile(path)
        assert source.requests.count("latest") <= 2


async def test_data_tiles_are_served_only_if_every_record_verifies(data: Path, source: LogSource) -> None:
    async with open_node(data, source) as node:
        assert await node.tile("8/data/001") == source.log.respond("tile/8/data/001")[1]
        source.log.flip("tile/8/data/", bit=99)
        with pytest.raises(SumdbError):
            await node.tile("8/data/002.p/7")


async def test_oversize_response_is_rejected(data: Path, source: LogSource) -> None:
    source.log.replace("tile/8/data/", bytes(MAX_DATA_TILE + 1))
    async with open_node(data, source) as node:
        with pytest.raises(SumdbError, match=f"limit of {MAX_DATA_TILE}"):
            await node.tile("8/data/001")


async def test_tiles_are_served_after_eviction_from_memory(data: Path, source: LogSource) -> None:
    async with open_node(data, source, limits=SumdbLimits(max_cached_tiles=1)) as node:
        for _ in range(2):
            for path in ("8/0/000", "8/0/001"):
                assert await node.tile(path) == source.log.respond(f"tile/{path}")[1]
