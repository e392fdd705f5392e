"""Evicting a zip removes only that file, only if it is still a candidate, and leaves no mark."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import pytest

from p2pmods.base.errors import StoreChanged, StoreError
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.limits import StoreLimits
from p2pmods.store.module_cache import ModuleCache
from p2pmods.store.trust.evidence import Source, SourceKind
from tests.disks import Killed
from tests.store.opening import open_store
from tests.store.samples import WIDGET, audit, content_of, key, put, put_all, read, verified

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.store.store import Store
    from p2pmods.store.types import StoredZip
    from tests.clocks import ManualClock

OTHER = ModuleVersion("example.com/other", "v0.1.0")
NEWER = ModuleVersion("example.com/acme/widget", "v1.3.0")
ARRIVED_AT = 1000.0  # the arrival time in tests.store.samples.UPSTREAM


def zips(store: Store) -> dict[ModuleVersion, StoredZip]:
    store.traffic.flush()
    found, after = store.zips_page(None)
    while after is not None:
        page, after = store.zips_page(after)
        found += page
    return {candidate.key.module: candidate for candidate in found}


def in_module_cache(tmp_path: Path, store: Store, *files: FileKey, note: str = "") -> ModuleCache:
    """Create a module cache that contains independent copies of `files`."""
    cache = ModuleCache(tmp_path / "modcache")
    for file in files:
        path = tmp_path / "modcache" / "cache" / "download" / file.url_path
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content_of(file, note))
    return cache


def index_module_cache(store: Store, cache: ModuleCache) -> None:
    scanner = store.scanner(cache)
    scanner.scan()
    scanner.verify()


@pytest.mark.limits(store=StoreLimits(page_size=1))
def test_eviction_candidates_are_the_stored_zips_across_pages(store: Store) -> None:
    assert zips(store) == {}
    for module in (WIDGET, OTHER, NEWER):
        put_all(store, module)
    put(store, key("mod", ModuleVersion("example.com/mod", "v1.0.0")))
    found = zips(store)
    assert set(found) == {WIDGET, OTHER, NEWER}
    stored = store.indexed_copies(key("zip"))[0]
    assert (found[WIDGET].size, found[WIDGET].sha256, found[WIDGET].in_module_cache) == (
        stored.size,
        stored.sha256,
        False,
    )


async def test_unverified_zip_is_not_a_candidate(store: Store, data: Path) -> None:
    put_all(store)
    store.close()
    for name in ("index.sqlite", "audit.jsonl"):
        (data / name).unlink()
    reopened = open_store(data)
    try:
        assert zips(reopened) == {}, "its size is still unknown"
        assert await reopened.get(key("zip")) is not None
        assert set(zips(reopened)) == {WIDGET}
    finally:
        reopened.close()


async def test_last_use_is_the_last_request_or_else_the_arrival(store: Store, clock: ManualClock) -> None:
    for module in (WIDGET, OTHER):
        put_all(store, module)
    assert zips(store)[WIDGET].last_used == ARRIVED_AT
    assert await store.get(key("zip")) is not None
    requested_at, clock.now = clock.now, clock.now + 500
    assert store.indexed_copies(key("zip", OTHER)), "a lookup for a peer does not count as a request"
    assert (zips(store)[WIDGET].last_used, zips(store)[OTHER].last_used) == (requested_at, ARRIVED_AT)


async def test_request_that_triggers_verification_updates_the_last_use(store: Store, clock: ManualClock) -> None:
    os.utime(put(store, key("zip")).path, (1, 1))
    assert await store.get(key("zip")) is not None
    assert zips(store)[WIDGET].last_used == clock.now


def test_request_times_are_saved_after_a_failed_flush(
    store: Store, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    put_all(store)
    store.get_nowait(key("zip"))

    def fail(_requested: object) -> None:
        raise StoreError("the disk is full")

    with monkeypatch.context() as patch:
        patch.setattr(store._core.rows, "touch", fail)
        with pytest.raises(StoreError):
            store.traffic.flush()
    assert zips(store)[WIDGET].last_used == clock.now


def test_request_during_a_flush_is_not_lost(
    store: Store, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    put_all(store)
    touch = store._core.rows.touch

    def request_again(requested: dict[FileKey, float]) -> None:
        touch(requested)
        clock.now += 10
        store.get_nowait(key("zip"))

    store.get_nowait(key("zip"))
    with monkeypatch.context() as patch:
        patch.setattr(store._core.rows, "touch", request_again)
        store.traffic.flush()
    assert zips(store)[WIDGET].last_used == clock.now
    assert store.evict(zips(store)[WIDGET], "") > 0, "after a flush, only the row's time matters"


@pytest.mark.parametrize(("note", "is_cached"), [("", True), ("another", False)])
async def test_only_the_same_zip_in_the_module_cache_counts(
    store: Store, tmp_path: Path, note: str, is_cached: bool
) -> None:
    put_all(store)
    cache = in_module_cache(tmp_path, store, key("zip"), note=note)
    store.scanner(cache).scan()
    assert not zips(store)[WIDGET].in_module_cache, "nothing has verified it yet"
    index_module_cache(store, cache)
    assert zips(store)[WIDGET].in_module_cache is is_cached


async def test_eviction_removes_only_the_zip(store: Store, data: Path) -> None:
    put_all(store, proven=True)
    put_all(store, NEWER)
    before, generation, found = store.counts.statistics(), store.generation, zips(store)[WIDGET]
    assert store.evict(found, "no room") == found.size
    assert await store.get(key("zip")) is None
    assert not (store.modules / key("zip").url_path).exists()
    for kind in ("info", "mod"):
        assert read(store, key(kind)) == content_of(key(kind))
    for kind in FileKind:
        assert read(store, FileKey(NEWER, kind)) == content_of(FileKey(NEWER, kind))
    after = store.counts.statistics()
    assert (after.files, after.bytes) == (before.files - 1, before.bytes - found.size)
    assert store.generation > generation, "cached responses must be invalidated"
    assert store.marks(WIDGET) == (), "no tombstone"
    assert (store.modules / "example.com/acme/widget/@v/list").read_text() == "v1.3.0\n"
    line = audit(data)[-1]
    assert (line["event"], line["path"], line["version"], line["kind"]) == ("evicted", *str(WIDGET).split("@"), "zip")
    assert (line["size"], line["reason"]) == (found.size, "no room")
    assert store.evict(found, "no room") == 0
    assert sum(line["event"] == "evicted" for line in audit(data)) == 1


async def test_evicted_zip_can_be_committed_again(store: Store) -> None:
    put_all(store)
    store.evict(zips(store)[WIDGET], "")
    put(store, key("zip"), note="another")
    assert read(store, key("zip")) == content_of(key("zip"), "another")


def test_open_descriptor_stays_readable_after_eviction(store: Store) -> None:
    put_all(store)
    stored = store.indexed_copies(key("zip"))[0]
    descriptor = store.open_file(stored)
    store.evict(zips(store)[WIDGET], "")
    with os.fdopen(descriptor, "rb") as stream:
        assert stream.read() == content_of(key("zip"))
    with pytest.raises(StoreChanged):
        store.open_file(stored)


@pytest.mark.parametrize("is_flushed", [False, True])
def test_zip_requested_after_listing_is_not_evicted(store: Store, data: Path, is_flushed: bool) -> None:
    put_all(store)
    found = zips(store)[WIDGET]
    store.get_nowait(key("zip"))
    if is_flushed:
        store.traffic.flush()
    assert store.evict(found, "") == 0
    assert read(store, key("zip")) == content_of(key("zip"))
    assert not any(line["event"] == "evicted" for line in audit(data))


def test_zip_replaced_after_listing_is_not_evicted(store: Store) -> None:
    put_all(store)
    found = zips(store)[WIDGET]
    put(store, key("zip"), note="proven", proven=True)
    assert store.evict(found, "") == 0
    assert store.indexed_copies(key("zip"))


async def test_the_module_cache_is_never_touched(store: Store, tmp_path: Path) -> None:
    put_all(store)
    cache = in_module_cache(tmp_path, store, key("zip"), key("zip", OTHER))
    index_module_cache(store, cache)
    assert set(zips(store)) == {WIDGET}, "a zip that only the module cache has is no candidate"
    assert store.evict(zips(store)[WIDGET], "") > 0
    [remaining] = store.indexed_copies(key("zip"))
    assert remaining.in_module_cache
    assert remaining.path.read_bytes() == content_of(key("zip"))


async def test_evicting_a_hard_link_keeps_the_module_cache_copy_valid(store: Store, tmp_path: Path) -> None:
    cache = in_module_cache(tmp_path, store, key("zip"))
    path = cache.find(key("zip"))
    assert path is not None
    index_module_cache(store, cache)
    source = Source(SourceKind.MODULE_CACHE, "", 5.0)
    store.commit(verified(key("zip"), path.read_bytes(), source=source), path)
    if path.stat().st_nlink != 2:
        pytest.skip("no hard links here")
    assert store.evict(zips(store)[WIDGET], "") > 0
    [remaining] = store.indexed_copies(key("zip"))
    os.close(store.open_file(remaining))


def test_evicting_an_externally_deleted_zip_succeeds(store: Store) -> None:
    put_all(store)
    found = zips(store)[WIDGET]
    store.indexed_copies(key("zip"))[0].path.unlink()
    assert store.evict(found, "") == found.size
    assert store.indexed_copies(key("zip")) == []


def test_a_file_that_cannot_be_removed_stays_and_is_served(
    store: Store, data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    put_all(store)
    found = zips(store)[WIDGET]

    def refuse(_path: object) -> None:
        raise PermissionError(13, "in use")

    with monkeypatch.context() as patch:
        patch.setattr("p2pmods.store.datadir.fs.unlink", refuse)
        with pytest.raises(StoreError, match="cannot remove"):
            store.evict(found, "")
    assert read(store, key("zip")) == content_of(key("zip"))
    assert not any(line["event"] == "evicted" for line in audit(data))


def test_nothing_is_evicted_while_the_modules_directory_is_unmounted(store: Store) -> None:
    put_all(store)
    found = zips(store)[WIDGET]
    store.modules.rename(store.modules.with_name("away"))
    store.modules.mkdir()
    assert store.evict(found, "") == 0
    assert store.indexed_copies(key("zip"))


@pytest.mark.parametrize("where", ["audit.evicted", "rows.delete", "update_file_proxy"])
async def test_kill_during_eviction_leaves_a_consistent_store(
    store: Store, data: Path, monkeypatch: pytest.MonkeyPatch, where: str
) -> None:
    put_all(store, proven=True)
    put_all(store, OTHER)
    found = zips(store)[WIDGET]

    def die(*_args: object) -> None:
        raise Killed

    with monkeypatch.context() as patch:
        patch.setattr(store._core, where, die) if "." not in where else patch.setattr(
            getattr(store._core, where.partition(".")[0]), where.partition(".")[2], die
        )
        with pytest.raises(Killed):
            store.evict(found, "")
    store.close()
    reopened = open_store(data)
    try:
        assert await reopened.get(key("zip")) is None
        assert reopened.indexed_copies(key("zip")) == []
        assert await reopened.get(key("mod")) is not None
        assert read(reopened, key("zip", OTHER)) == content_of(key("zip", OTHER))
        put(reopened, key("zip"))
        assert read(reopened, key("zip")) == content_of(key("zip"))
    finally:
        reopened.close()


async def test_rebuilt_index_has_no_evidence_for_an_evicted_zip(store: Store, data: Path) -> None:
    put_all(store, proven=True)
    store.evict(zips(store)[WIDGET], "")
    store.close()
    (data / "index.sqlite").unlink()
    target = data / "modules" / key("zip").url_path
    target.write_bytes(content_of(key("zip")))
    reopened = open_store(data)
    try:
        found = await reopened.get(key("zip"))
        assert found is not None
        assert not found.proven, "the evidence of the evicted zip must not apply to a new file"
    finally:
        reopened.close()


def test_zip_from_version_control_is_flagged(store: Store) -> None:
    put_all(store)
    file = key("zip", OTHER)
    data = content_of(file)
    with store.temp() as temp:
        temp.write(data)
        temp.sync()
        store.commit(verified(file, data, source=Source(SourceKind.VCS, "code.example", ARRIVED_AT)), temp)
    assert {module: candidate.is_from_vcs for module, candidate in zips(store).items()} == {
        WIDGET: False,
        OTHER: True,
    }


def test_published_zip_is_never_a_candidate(store: Store) -> None:
    put_all(store)
    file = key("zip", OTHER)
    store.commit(
        verified(file, content_of(file), source=Source(SourceKind.PUBLISHED, "ann", ARRIVED_AT)), content_of(file)
    )
    assert set(zips(store)) == {WIDGET}
    assert store.evictable_zip(file) is None


@pytest.mark.parametrize("has_row", [True, False], ids=["indexed", "on a full disk"])
def test_roll_back_removes_the_new_files_but_not_an_earlier_one(store: Store, data: Path, has_row: bool) -> None:
    earlier = put(store, key("mod"))
    publisher = Source(SourceKind.UPSTREAM, "publisher.example", 2000.0)
    files = {kind: verified(key(kind), content_of(key(kind)), source=publisher) for kind in ("info", "mod", "zip")}
    new = store.commit(files["info"], content_of(key("info")))
    if not has_row:
        store._core.forget([new])
    store.roll_back(files.values())
    assert (new.path.exists(), store.has(key("info"))) == (False, False)
    assert store.indexed_copies(key("info")) == []
    assert read(store, earlier.key) == content_of(key("mod"))
    assert sum("could not be cached" in str(entry) for entry in audit(data)) == has_row
