"""Tests for a node's background tasks on its files."""

from __future__ import annotations

from collections import Counter
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.go.gomod.module import FileKey, ModuleVersion
from p2pmods.proxy.maintenance import tasks
from p2pmods.proxy.maintenance.limits import MaintenanceLimits
from p2pmods.store.counts import StoreCounts
from p2pmods.store.limits import StoreLimits
from p2pmods.store.module_cache import ModuleCache
from p2pmods.store.module_cache import ModuleCacheScanner as Scanner
from p2pmods.store.store import Store
from p2pmods.store.trust.evidence import SourceKind
from tests.polling import wait_until
from tests.store.module_caches import add_file, backdate
from tests.store.opening import open_store
from tests.store.samples import flip_bit, key, put_all

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.store.scrubber import ScrubReport

LATER = ModuleVersion("example.com/later", "v0.1.0")


async def test_scrub_runs_repeatedly(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = open_store(tmp_path / "data")
    put_all(store)
    flip_bit(store, key("zip"))
    sender, rounds = trio.open_memory_channel[int](1)
    scrub = store.scrub

    async def scrub_and_report() -> ScrubReport:
        report = await scrub()
        await sender.send(report.damaged)
        return report

    monkeypatch.setattr(store, "scrub", scrub_and_report)
    idle: Any = SimpleNamespace(run=trio.sleep_forever)
    async with trio.open_nursery() as nursery:
        await nursery.start(
            tasks.Maintenance(store, None, idle, idle, MaintenanceLimits(first_scrub_delay=0, scrub_interval=0)).run
        )
        with trio.fail_after(20):
            assert [await rounds.receive() for _ in range(2)] == [1, 0]
        nursery.cancel_scope.cancel()
    assert store.get_nowait(key("zip")) is None
    store.close()


async def test_disabled_module_cache_is_removed_from_the_index(tmp_path: Path) -> None:
    store = open_store(tmp_path / "data")
    put_all(store)
    cache = ModuleCache(tmp_path / "cache")
    add_file(cache, key("zip", LATER))
    store.scanner(cache).scan()
    sender, changes = trio.open_memory_channel[tuple[FileKey, ...]](1)
    token = trio.lowlevel.current_trio_token()
    store.file_rows.on_change.append(lambda keys: token.run_sync_soon(sender.send_nowait, tuple(keys)))
    idle: Any = SimpleNamespace(run=trio.sleep_forever)
    async with trio.open_nursery() as nursery:
        await nursery.start(tasks.Maintenance(store, None, idle, idle, MaintenanceLimits()).run)
        with trio.fail_after(20):
            assert await changes.receive() == (key("zip", LATER),)
        nursery.cancel_scope.cancel()
    assert store.indexed_copies(key("zip", LATER)) == []
    assert store.indexed_copies(key("zip"))
    store.close()


@pytest.mark.parametrize(("after", "expected_pause"), [(0.0, 18.0), (99.0, 0.0)], ids=["throttled", "unthrottled"])
async def test_module_cache_scan_pauses_nine_tenths_of_the_time(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: object, after: float, expected_pause: float
) -> None:
    monkeypatch.setattr(tasks, "time", SimpleNamespace(monotonic=lambda: 50.0))
    clock_readings = iter([1.0, 3.0, 3.0])  # Two seconds of work.
    throttle = tasks._make_throttle(lambda: next(clock_readings), MaintenanceLimits().scan_duty_cycle, after=after)
    await trio.to_thread.run_sync(throttle)
    started_at = trio.current_time()
    await trio.to_thread.run_sync(throttle)
    assert trio.current_time() - started_at == pytest.approx(expected_pause)


async def test_shutdown_does_not_wait_for_the_module_cache_scan(tmp_path: Path) -> None:
    store = open_store(tmp_path / "data")
    cache = ModuleCache(tmp_path / "cache")
    for kind in ("info", "mod", "zip"):
        add_file(cache, key(kind, LATER))
    idle: Any = SimpleNamespace(run=trio.sleep_forever)
    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            await nursery.start(
                tasks.Maintenance(
                    store, cache, idle, idle, MaintenanceLimits(unthrottled_duration=0, scan_duty_cycle=1e-12)
                ).run
            )
            await wait_until(lambda: store.indexed_copies(key("zip", LATER)))
            nursery.cancel_scope.cancel()
    store.close()


async def test_idle_tasks_neither_write_nor_scan_and_still_notice_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store(tmp_path / "data")
    cache = ModuleCache(tmp_path / "cache")
    add_file(cache, key("mod"))
    backdate(cache)
    store.remove(key("mod").module)
    calls = Counter[str]()

    def count(owner: type, name: str) -> None:
        method = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *arguments: (calls.update([name]), method(*arguments))[1])

    for owner, name in (Scanner, "scan"), (Scanner, "is_current"), (Store, "check_disk"), (StoreCounts, "statistics"):
        count(owner, name)
    idle: Any = SimpleNamespace(run=trio.sleep_forever, wake=lambda: None)
    limits = MaintenanceLimits(scan_interval=0.01, check_interval=0.01)
    async with trio.open_nursery() as nursery:
        await nursery.start(tasks.Maintenance(store, cache, idle, idle, limits).run)
        await wait_until(lambda: calls["is_current"] > 2 and calls["statistics"] > 2)
        assert (calls["scan"], calls["check_disk"]) == (1, 1)
        store.lift_tombstone(key("mod").module)
        await wait_until(lambda: store.indexed_copies(key("mod")))
        add_file(cache, key("zip", LATER))
        await wait_until(lambda: store.indexed_copies(key("zip", LATER)))
        (tmp_path / "data" / "tmp").rmdir()
        await wait_until((tmp_path / "data" / "tmp").is_dir)
        nursery.cancel_scope.cancel()
    store.close()


async def test_module_cache_is_indexed_soon_after_a_build(tmp_path: Path) -> None:
    store = open_store(tmp_path / "data", limits=StoreLimits(flush_interval=0.01))
    cache = ModuleCache(tmp_path / "cache")
    idle: Any = SimpleNamespace(run=trio.sleep_forever, wake=lambda: None)
    maintenance = tasks.Maintenance(store, cache, idle, idle, MaintenanceLimits(scan_delay=0))
    async with trio.open_nursery() as nursery:
        await nursery.start(maintenance.run)
        await wait_until(lambda: maintenance.is_scanned)
        add_file(cache, key("zip"))
        store.traffic.count_served(SourceKind.UPSTREAM, 1)
        await wait_until(lambda: not store.traffic.has_unsaved_counts)
        await wait_until(lambda: store.indexed_copies(key("zip")))
        nursery.cancel_scope.cancel()
    store.close()
