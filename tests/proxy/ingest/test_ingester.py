"""The ingester accepts only the content that it has checked, and a toolchain only with its checksum record."""

from __future__ import annotations

import pytest

from p2pmods.base.errors import Refused, Unavailable
from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.trust.evidence import Source, SourceKind
from tests.store.samples import content_of, key, put

TOOLCHAIN = ModuleVersion("golang.org/toolchain", "v0.0.1-go1.99.1.linux-amd64")
MOD = key("mod")
PEER = Source(SourceKind.PEER, "0" * 64, 1.0)
MODULE_CACHE = Source(SourceKind.MODULE_CACHE, "module cache", 1.0)


@pytest.fixture
async def node(world):
    async with world.node(sumdb="off") as client:
        yield client.node


async def test_peers_file_is_pinned_only_with_the_hash_that_was_requested(node):
    ingester, content = node.fetcher._ingester, content_of(MOD)
    with pytest.raises(Refused, match="checksum mismatch"):
        await ingester.ingest_pinned(MOD, content_of(MOD, "other"), PEER, hash_go_mod(content))
    assert not node.store.kept.hashes(MOD)
    assert (await ingester.ingest_pinned(MOD, content, PEER, hash_go_mod(content))).body == content
    assert set(node.store.kept.hashes(MOD)) == {hash_go_mod(content)}


async def test_hash_in_go_sum_does_not_admit_a_toolchain(node):
    file = FileKey(TOOLCHAIN, FileKind.MOD)
    with pytest.raises(Unavailable, match="cannot verify the toolchain"):
        await node.fetcher._ingester.ingest_pinned(file, content_of(file), PEER, hash_go_mod(content_of(file)))
    assert not node.store.kept.hashes(file)


async def test_file_from_the_module_cache_is_served_from_the_store(node, tmp_path):
    path = tmp_path / "cached.mod"
    path.write_bytes(content_of(MOD))
    result = await node.fetcher._ingester.ingest_from_module_cache(MOD, path, MODULE_CACHE)
    assert (result.body, node.store.has(MOD)) == (content_of(MOD), True)


async def test_file_from_the_module_cache_fails_if_the_store_has_other_content(node, tmp_path):
    path = tmp_path / "cached.mod"
    path.write_bytes(content_of(MOD))
    put(node.store, MOD, note="other")
    with pytest.raises(Unavailable, match="the file changed"):
        await node.fetcher._ingester.ingest_from_module_cache(MOD, path, MODULE_CACHE)
