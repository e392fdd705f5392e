"""The scrubber finds corruption that a file's status does not reveal."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store import scrubber
from tests.store.samples import WIDGET, content_of, flip_bit, key, put, put_all

if TYPE_CHECKING:
    from collections.abc import Iterator

    from p2pmods.store.store import Store
    from tests.clocks import ManualClock


async def test_bit_rot_is_detected_and_the_file_removed(
    store: Store, clock: ManualClock, autojump_clock: object
) -> None:
    put_all(store)
    flip_bit(store, key("zip"))
    report = await store.scrub()
    assert (report.files, report.damaged) == (3, 1)
    assert store.get_nowait(key("zip")) is None
    assert store.get_nowait(key("mod")) is not None


async def test_file_is_scrubbed_again_only_after_the_interval(
    store: Store, clock: ManualClock, autojump_clock: object
) -> None:
    put_all(store)
    assert (await store.scrub()).files == 3
    assert (await store.scrub()).files == 0
    clock.now += store.limits.scrub_interval + 1
    assert (await store.scrub()).files == 3


@pytest.mark.slow
async def test_clock_jump_of_ten_years_only_causes_a_reread(
    store: Store, clock: ManualClock, autojump_clock: object
) -> None:
    put_all(store)
    await store.scrub()
    for years in (10, -10):
        clock.now += years * 365 * 86400.0
        report = await store.scrub()
        assert (report.files, report.damaged) == (3, 0)
    assert store.get_nowait(key("zip")) is not None


async def test_files_left_without_a_row_by_a_crash_are_indexed(store: Store, autojump_clock: object) -> None:
    for kind in FileKind:
        path = store.modules / FileKey(WIDGET, kind).url_path
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content_of(FileKey(WIDGET, kind)))
    assert store.versions(WIDGET.path) == []
    await store.scrub()
    assert store.versions(WIDGET.path)[0].zip
    assert (store.modules / "example.com/acme/widget/@v/list").read_text() == "v1.2.3\n"


async def test_a_lost_list_is_written_again(store: Store, autojump_clock: object) -> None:
    put_all(store)
    (store.modules / "example.com/acme/widget/@v/list").unlink()
    await store.scrub()
    assert (store.modules / "example.com/acme/widget/@v/list").read_text() == "v1.2.3\n"


async def test_corrupt_synthesized_info_is_regenerated(
    store: Store, clock: ManualClock, autojump_clock: object
) -> None:
    module = ModuleVersion("example.com/plain", "v0.0.0-20240102030405-0123456789ab")
    put(store, key("mod", module))
    put(store, key("zip", module))
    before = (store.modules / key("info", module).url_path).read_bytes()
    flip_bit(store, key("info", module))
    clock.now += store.limits.scrub_interval + 1
    await store.scrub()
    assert (store.modules / key("info", module).url_path).read_bytes() == before


async def test_canceled_scrub_stops_during_its_walk(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    put_all(store)
    visited = 0

    def walk(_directory: object) -> Iterator[tuple[FileKey, None]]:
        nonlocal visited
        trio.from_thread.run_sync(scope.cancel)
        for _ in range(1000):
            visited += 1
            yield key("zip"), None

    monkeypatch.setattr(scrubber, "walk", walk)
    with trio.CancelScope() as scope:
        await store.scrub()
    assert scope.cancelled_caught
    assert visited == 1
