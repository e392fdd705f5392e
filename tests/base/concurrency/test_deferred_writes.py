"""Deferred writes stay readable, keep their order and use bounded memory."""

from __future__ import annotations

import random
from functools import partial

import pytest
import trio
import trio.testing

from p2pmods.base.concurrency import deferred_writes
from p2pmods.base.concurrency.deferred_writes import DeferredWrites
from p2pmods.base.errors import StoreError
from p2pmods.store.free_space import using_reserved_space


@pytest.mark.parametrize("seed", range(5))
async def test_reader_always_sees_the_last_write(
    seed: int, nursery: trio.Nursery, mock_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in {"MAX_WRITES": 5, "MAX_BYTES": 12, "BATCH_SIZE": 2}.items():
        monkeypatch.setattr(deferred_writes, name, value)
    rng, delay = random.Random(seed), 1.0
    writes = DeferredWrites(nursery, lambda: delay)
    history: list[tuple[int, bytes]] = []
    disk: list[tuple[int, bytes]] = []
    for step in range(80):
        history.append(item := (rng.randrange(12), bytes([step]) * rng.randint(1, 4)))
        await writes.write(*item, partial(disk.append, item))
        assert {key: writes.get(key) or dict(disk)[key] for key, _ in history} == dict(history)
        unsaved = history[len(disk) :]
        assert len(unsaved) <= 5
        assert sum(len(data) for _, data in unsaved[:-1]) < 12
        if rng.random() < 0.2:
            delay = 1 - delay
            mock_clock.jump(1)
    await writes.wait_empty()
    assert disk == history


async def test_writes_run_after_the_delay_even_if_one_fails(
    nursery: trio.Nursery, mock_clock: trio.testing.MockClock
) -> None:
    def fail() -> None:
        raise StoreError("the disk is full")

    saved, end = trio.Event(), trio.current_time() + 1
    writes = DeferredWrites(nursery, lambda: max(end - trio.current_time(), 0))
    await writes.write("a", b"a", fail)
    await writes.write("b", b"b", partial(trio.from_thread.run_sync, saved.set))
    await trio.testing.wait_all_tasks_blocked()
    assert not saved.is_set()
    mock_clock.jump(1)
    await saved.wait()


async def test_command_that_stores_files_waits_for_its_write_and_the_earlier_ones(nursery: trio.Nursery) -> None:
    disk: list[str] = []
    writes = DeferredWrites(nursery, lambda: 60.0)
    await writes.write("tile", b"", partial(disk.append, "tile"))
    with using_reserved_space():
        await writes.write("record", b"", partial(disk.append, "record"))
    assert disk == ["tile", "record"]
