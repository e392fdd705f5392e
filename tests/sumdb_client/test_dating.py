"""A node with a cooldown sees a tree head every day, and remembers when it saw how many records."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.store.files.sumdb import ChecksumFiles
from p2pmods.sumdb_client.client import DatabaseChecksums
from p2pmods.testing.sumdb import ForkableLog
from tests.sumdb_client.world import LogSource

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

DAY = 86_400


@pytest.fixture(autouse=True)
def _no_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    """The clock jumps while a thread works."""

    async def run_here(call: Callable[..., Any], *arguments: Any) -> Any:
        await trio.lowlevel.checkpoint()
        return call(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", run_here)


async def ask_for_days(data: Path, source: LogSource, days: int, *, is_dating: bool) -> ChecksumFiles:
    """The files of a node that ran so long from the first moment of 2026 on, while the log grew by a record a day."""
    files = ChecksumFiles(data, source.log.name, clock=lambda: 1_767_225_600 + trio.current_time() - began)
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        checksums = DatabaseChecksums(
            source.log.verifier_key, data=data, source=source, nursery=nursery, files=files, is_dating=is_dating
        )
        await nursery.start(checksums.run)
        for _ in range(days):
            await trio.sleep(DAY)
            source.log.grow(1)
        nursery.cancel_scope.cancel()
    return files


async def test_a_head_is_seen_every_day(tmp_path: Path, autojump_clock: trio.testing.MockClock) -> None:
    log = ForkableLog("sum.example.org")
    log.grow(5)
    source = LogSource(log)
    files = await ask_for_days(tmp_path, source, 3, is_dating=True)
    assert [files.growth.sizes.get(files.today - ago) for ago in (3, 2, 1)] == [5, 6, 7]
    assert source.requests.count("latest") <= 5
    again = ChecksumFiles(tmp_path, log.name)
    assert again.growth == files.growth, "it is on disk"


async def test_without_a_cooldown_nothing_is_asked(tmp_path: Path, autojump_clock: trio.testing.MockClock) -> None:
    source = LogSource(ForkableLog("sum.example.org"))
    await ask_for_days(tmp_path, source, 2, is_dating=False)
    assert source.requests == []


async def test_an_unreachable_database_is_asked_once_an_hour(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    log = ForkableLog("sum.example.org")
    log.fail("latest", 500)
    source = LogSource(log)
    files = await ask_for_days(tmp_path, source, 1, is_dating=True)
    assert 20 <= source.requests.count("latest") <= 25
    assert not files.growth.sizes
