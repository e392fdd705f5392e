"""A node's periodic work does not disturb the deletion of its data directory, and is not held back otherwise."""

from __future__ import annotations

import math
import os
from contextlib import suppress
from itertools import count
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.system import deletion_watch
from p2pmods.cli.commands.lifecycle import standstill


@pytest.mark.parametrize("is_all", [True, False])
async def test_a_file_is_restored_unless_all_are_deleted(tmp_path, monkeypatch, nursery, autojump_clock, is_all):
    data = tmp_path / "data"
    data.mkdir()
    for name in ("lock", "projects.json", "private.json", "identity.key", "index.sqlite"):
        (data / name).touch()
    first, *others = (data / name for name in os.listdir(data))
    steps = [*(path.unlink for path in others), data.rmdir] if is_all else []
    clock = SimpleNamespace(time=float, monotonic=count(step=0.1).__next__, sleep=lambda _: steps and steps.pop(0)())
    monkeypatch.setattr(deletion_watch, "time", clock)
    monkeypatch.setattr(standstill, "_POLL_INTERVAL", 0)
    beats = []
    nursery.start_soon(standstill.stand_still_during_deletion, data, lambda: beats.append(None))
    await trio.sleep_until(next_tick(standstill.CHECK_INTERVAL))
    first.unlink()
    await trio.sleep_until(next_tick(standstill.CHECK_INTERVAL))
    with suppress(FileNotFoundError):
        first.touch()
    assert data.exists() == first.exists() == (not is_all)
    assert bool(beats) == is_all
    assert len(beats) <= len(others) + 1, "The node goes on as soon as the directory is gone."


async def test_an_idle_node_is_not_woken(tmp_path, nursery):
    nursery.start_soon(standstill.stand_still_during_deletion, tmp_path, list)
    await trio.testing.wait_all_tasks_blocked()
    assert trio.lowlevel.current_statistics().seconds_to_next_deadline == math.inf
