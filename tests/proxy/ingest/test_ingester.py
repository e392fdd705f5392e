"""The ingester accepts only the content that it has checked, and a toolchain only with its checksum record."""

from __future__ import annotations

import threading
from unittest.mock import Mock

import pytest
import trio
import trio.testing

from p2pmods.base.errors import PeerError, Refused, SourceError, StoreError, Unavailable
from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.proxy.ingest.ingester import ingest_peer_zip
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


@pytest.mark.parametrize(("kind", "content"), [("info", b'{"Time":"soon"}'), ("zip", b"no zip"), ("mod", None)])
async def test_damaged_or_missing_file_in_the_module_cache_fails_only_that_source(node, tmp_path, kind, content):
    path = tmp_path / f"cached.{kind}"
    if content is not None:
        path.write_bytes(content)
    with pytest.raises(SourceError):
        await node.fetcher._ingester.ingest_from_module_cache(key(kind), path, MODULE_CACHE)
    assert not node.store.has(key(kind))


@pytest.mark.parametrize("error", [StoreError("the disk is full"), OSError("the disk has failed")])
async def test_file_that_cannot_be_pinned_is_still_served(node, monkeypatch, error):
    for method in "save", "place":
        monkeypatch.setattr(node.store.pinned, method, Mock(side_effect=error))
    result = await node.fetcher._ingester.ingest_pinned(MOD, content_of(MOD), PEER)
    assert (result.body, result.cacheable) == (content_of(MOD), False)


@pytest.mark.parametrize(
    ("content", "error", "banned"),
    [(b"no zip", PeerError, ["culprit"]), (content_of(key("zip")), Unavailable, [])],
    ids=["invalid", "without a record"],
)
async def test_only_an_invalid_zip_gets_its_sender_banned(node, content, error, banned):
    bans, ingester = Mock(), node.fetcher._ingester
    with pytest.raises(error):
        await ingest_peer_zip(ingester, bans, key("zip"), content, provider=PEER.id, culprit="culprit", at=1.0)
    assert [call.args[0] for call in bans.ban.call_args_list] == banned
    assert not node.store.has(key("zip"))


async def test_two_zips_are_hashed_at_a_time(node, monkeypatch):
    ingester, content, may_finish = node.fetcher._ingester, content_of(key("zip")), threading.Event()
    monkeypatch.setattr("p2pmods.proxy.ingest.ingester._check_received", lambda *_: may_finish.wait())
    async with trio.open_nursery() as nursery:
        for _ in range(4):
            nursery.start_soon(ingester.check_candidate, key("zip"), content)
        try:
            await trio.testing.wait_all_tasks_blocked()
            assert ingester._hashing_limiter.statistics().tasks_waiting == 2
        finally:
            may_finish.set()
