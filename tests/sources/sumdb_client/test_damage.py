"""Damaged files are repaired, and a damaged alarm file still freezes the database."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from p2pmods.base.errors import SumdbSecurityError
from p2pmods.go.sumdb.records import lookup_path
from tests.sources.sumdb_client.world import LogSource, file_client, go_client, open_node

if TYPE_CHECKING:
    from pathlib import Path

from tests.sources.sumdb_client.world import H1, TOML


@pytest.mark.slow
async def test_damaged_tiles_and_records_are_refetched(data: Path, source: LogSource) -> None:
    async with open_node(data, source) as node:
        await node.prove(TOML)
    public = data / "modules" / "sumdb" / source.log.name
    files = [path for path in public.rglob("*") if path.is_file() and path.stat().st_size]
    for path in files:
        original = path.read_bytes()
        for damaged in (b"", original[:-1], bytes([original[0] ^ 4]) + original[1:], b"\0" * len(original)):
            path.write_bytes(damaged)
            async with open_node(data, source) as node:
                assert (await node.prove(TOML)).zip_h1 == H1
                assert await go_client(node, source.log.verifier_key).lookup(lookup_path(TOML))
        if path.name != "latest":
            assert path.read_bytes() == original
    assert await file_client(data, source.log).lookup(lookup_path(TOML))


async def test_damaged_heads_file_does_not_move_the_head_back(data: Path, source: LogSource) -> None:
    async with open_node(data, source) as node:
        await node.prove(TOML)
    state = data / "sumdb" / source.log.name / "heads.json"
    for damaged in (b"", b"{", b"[]", b'{"heads": 3}', b'{"heads": [3, "x"]}', b"\xff"):
        state.write_bytes(damaged)
        source.online = False
        async with open_node(data, source) as node:
            assert node.statistics().tree_size == 601
            assert node.cached_proof(TOML)


async def test_a_damaged_alarm_still_freezes(data: Path, source: LogSource) -> None:
    path = data / "sumdb" / source.log.name / "frozen.json"
    path.parent.mkdir(parents=True)
    path.write_bytes(b"\0")
    async with open_node(data, source) as node:
        assert node.statistics().state == "frozen"
        with pytest.raises(SumdbSecurityError):
            await node.prove(TOML)
