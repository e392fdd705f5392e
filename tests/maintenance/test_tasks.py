"""What a node does for its files while nobody asks for them."""

from __future__ import annotations

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.gomod.module import FileKey, ModuleVersion
from p2pmods.maintenance import tasks
from p2pmods.maintenance.limits import UpkeepLimits
from p2pmods.store.module_cache import ModuleCache
from p2pmods.store.store import Store
from tests.store.samples import key, put_all
from tests.store.test_module_cache import place
from tests.store.test_scrub import rot

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.store.verification import ScrubReport

LATER = ModuleVersion("example.com/later", "v0.1.0")


async def test_a_running_node_reads_its_files_again_and_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = Store.open(tmp_path / "data")
    put_all(store)
    rot(store, key("zip"))
    told, rounds = trio.open_memory_channel[int](1)
    scrub = store.scrub

    async def scrub_and_tell() -> ScrubReport:
        report = await scrub()
        await told.send(report.damaged)
        return report

    monkeypatch.setattr(store, "scrub", scrub_and_tell)
    idle: Any = SimpleNamespace(run=trio.sleep_forever)
    async with trio.open_nursery() as nursery:
        await nursery.start(tasks.Upkeep(store, None, idle, idle, UpkeepLimits(first_scrub=0, rescrub=0)).run)
        with trio.fail_after(20):
            assert [await rounds.receive() for _ in range(2)] == [1, 0]
        nursery.cancel_scope.cancel()
    assert store.get_nowait(key("zip")) is None
    store.close()


async def test_a_module_cache_that_was_turned_off_is_forgotten(tmp_path: Path) -> None:
    store = Store.open(tmp_path / "data")
    put_all(store)
    cache = ModuleCache(tmp_path / "cache")
    place(cache, key("zip", LATER))
    store.scanner(cache).scan()
    told, changes = trio.open_memory_channel[tuple[FileKey, ...]](1)
    token = trio.lowlevel.current_trio_token()
    store.watch(lambda keys: token.run_sync_soon(told.send_nowait, tuple(keys)))
    idle: Any = SimpleNamespace(run=trio.sleep_forever)
    async with trio.open_nursery() as nursery:
        await nursery.start(tasks.Upkeep(store, None, idle, idle).run)
        with trio.fail_after(20):
            assert await changes.receive() == (key("zip", LATER),)
        nursery.cancel_scope.cancel()
    assert store.held(key("zip", LATER)) == []
    assert store.held(key("zip"))
    store.close()


@pytest.mark.parametrize(("after", "rested"), [(0.0, 18.0), (99.0, 0.0)], ids=["later", "at once"])
async def test_who_reads_the_module_cache_rests_nine_tenths_of_the_time(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: object, after: float, rested: float
) -> None:
    monkeypatch.setattr(tasks, "time", SimpleNamespace(monotonic=lambda: 50.0))
    worked = iter([1.0, 3.0, 3.0])  # two seconds
    rest = tasks._resting(lambda: next(worked), UpkeepLimits().share, after=after)
    await trio.to_thread.run_sync(rest)
    began = trio.current_time()
    await trio.to_thread.run_sync(rest)
    assert trio.current_time() - began == pytest.approx(rested)


async def test_a_node_that_stops_does_not_wait_for_the_module_cache(tmp_path: Path) -> None:
    store = Store.open(tmp_path / "data")
    cache = ModuleCache(tmp_path / "cache")
    for kind in ("info", "mod", "zip"):
        place(cache, key(kind, LATER))
    idle: Any = SimpleNamespace(run=trio.sleep_forever)
    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            await nursery.start(tasks.Upkeep(store, cache, idle, idle, UpkeepLimits(unrested=0, share=1e-12)).run)
            while not store.held(key("zip", LATER)):  # noqa: ASYNC110 - a row of an unverified file is no news
                await trio.sleep(0.01)
            nursery.cancel_scope.cancel()
    store.close()
