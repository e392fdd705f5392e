"""A reader of a file that is still downloading gets all the bytes from one source, or an error."""

from __future__ import annotations

import math
import os
from typing import TYPE_CHECKING

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.mesh.transfer.incoming_files import CHUNK_SIZE, FetchStopped, IncomingFile, IncomingFiles
from p2pmods.mesh.upload_rate import UploadRateLimiter
from p2pmods.protocol.directory.lease import PROGRESS_TTL
from p2pmods.protocol.directory.messages import PIECE_THRESHOLD
from p2pmods.proxy.ingest.spool import MAX_IN_MEMORY, Spool
from p2pmods.store.files.temp import TempFile
from tests.mesh.fakes import open_gate
from tests.world import WIDGET

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from trio.testing import MockClock

KEY = FileKey(WIDGET, FileKind.ZIP)
SERVER = "192.0.2.1"


@pytest.fixture
def receiver(tmp_path: Path) -> Iterator[Spool]:
    spool = Spool(lambda: TempFile(tmp_path))
    yield spool
    spool.discard()


class ReaderTask:
    """A reader in its own task, which records the bytes that it got and how it ended."""

    def __init__(self, nursery: trio.Nursery, incoming: IncomingFile, offset: int = 0) -> None:
        self.data = b""
        self.end = ""
        nursery.start_soon(self._read, incoming, offset)

    async def _read(self, incoming: IncomingFile, offset: int) -> None:
        try:
            with incoming.reader(offset) as reader:
                async for piece in reader:
                    assert 0 < len(piece) <= CHUNK_SIZE
                    self.data += piece
                self.end = "complete"
        except FetchStopped as error:
            self.end = str(error)


def incoming_file(receiver: Spool, sizes: list[int] | None = None) -> IncomingFile:
    reports = sizes if sizes is not None else []
    return IncomingFile(receiver, open_gate(), lambda size, _shown, _limited: reports.append(size))


async def test_readers_can_start_at_any_offset(receiver: Spool) -> None:
    sizes: list[int] = []
    incoming = incoming_file(receiver, sizes)
    async with trio.open_nursery() as nursery:
        early = ReaderTask(nursery, incoming)
        await wait_all_tasks_blocked()
        incoming.write(b"abc")
        await wait_all_tasks_blocked()
        assert early.data == b"abc"
        middle, ahead = ReaderTask(nursery, incoming, 1), ReaderTask(nursery, incoming, 4)
        incoming.write(b"def")
        incoming.finish()
        late = ReaderTask(nursery, incoming)
    assert (early.data, middle.data, ahead.data, late.data) == (b"abcdef", b"bcdef", b"ef", b"abcdef")
    assert {reading.end for reading in (early, middle, ahead, late)} == {"complete"}
    assert sizes == [3, 6, 6]  # The last report is for completion.


async def test_readers_continue_when_memory_moves_to_a_file(receiver: Spool) -> None:
    incoming = incoming_file(receiver)
    pieces = [os.urandom(MAX_IN_MEMORY // 2) for _ in range(7)]
    async with trio.open_nursery() as nursery:
        slow = incoming.reader(0)
        first = ReaderTask(nursery, incoming)
        incoming.write(pieces[0])
        beginning = await anext(slow)
        for piece in pieces[1:]:
            incoming.write(piece)
            await wait_all_tasks_blocked()
        last = ReaderTask(nursery, incoming, MAX_IN_MEMORY)
        incoming.finish()
    with slow:
        rest = b"".join([piece async for piece in slow])
    assert beginning + rest == first.data == b"".join(pieces)
    assert last.data == b"".join(pieces)[MAX_IN_MEMORY:]


async def test_reader_survives_moving_the_file(receiver: Spool) -> None:
    incoming = incoming_file(receiver)
    data = os.urandom(MAX_IN_MEMORY * 3)
    incoming.write(data)
    incoming.finish()
    with incoming.reader(0) as reader:
        beginning = await anext(reader)
        receiver.discard()  # as after a commit
        assert beginning + b"".join([piece async for piece in reader]) == data


async def test_reader_without_bytes_survives_a_restart(receiver: Spool) -> None:
    incoming = incoming_file(receiver)
    async with trio.open_nursery() as nursery:
        reading = ReaderTask(nursery, incoming)
        await wait_all_tasks_blocked()
        incoming.restart()
        incoming.on_servers([SERVER])
        incoming.write(b"new")
        incoming.finish()
    assert (reading.data, reading.end) == (b"new", "complete")


async def test_record_does_not_end_a_rate_limit_pause(receiver: Spool) -> None:
    reports: list[float] = []
    gate = open_gate()
    incoming = IncomingFile(receiver, gate, lambda _size, _shown, limited: reports.append(limited))
    incoming.on_rate_limited()
    gate.comes_from_peer()
    incoming.write(b"PK")
    assert reports == [math.inf, math.inf, 0]


async def test_peers_wait_for_a_delta_and_never_see_a_wrong_candidate(receiver: Spool) -> None:
    reports: list[tuple[int, float]] = []
    gate = open_gate()
    incoming = IncomingFile(receiver, gate, lambda _size, shown, limited: reports.append((shown, limited)))
    async with trio.open_nursery() as nursery:
        reading = ReaderTask(nursery, incoming)
        incoming.on_delta_progress()
        receiver.write_at(0, b"wrong candidate")
        incoming.on_delta_progress()
        assert reports == [(0, PROGRESS_TTL)] * 2
        incoming.finish()
        await wait_all_tasks_blocked()
        assert (reading.data, reading.end) == (b"", "")
        receiver.restart()
        incoming.restart()
        incoming.on_servers([SERVER])
        incoming.write(b"whole zip")
        incoming.finish()
    assert (reading.data, reading.end) == (b"whole zip", "complete")


async def test_other_downloads_excuse_a_queued_download_but_not_a_stalled_stream(receiver: Spool) -> None:
    reports: list[float] = []
    incoming = IncomingFile(receiver, open_gate(), lambda _size, _shown, limited: reports.append(limited))
    incoming.on_other_progress()
    incoming.write(b"PK")
    incoming.on_other_progress()
    assert reports == [PROGRESS_TTL, 0]


async def test_unnamed_source_does_not_inherit_trust(receiver: Spool) -> None:
    """An example is a directory or version control, used after a proxy on the internet failed."""
    incoming = incoming_file(receiver)
    incoming.write(b"public")
    assert incoming.visible_size == 6
    incoming.restart()
    incoming.write(b"secret")
    async with trio.open_nursery() as nursery:
        reading = ReaderTask(nursery, incoming)
        await wait_all_tasks_blocked()
        assert (incoming.visible_size, reading.data) == (0, b"")
        incoming.stop("download failed")


async def test_reader_with_bytes_fails_after_a_restart(receiver: Spool) -> None:
    incoming = incoming_file(receiver)
    async with trio.open_nursery() as nursery:
        reading = ReaderTask(nursery, incoming)
        incoming.write(b"old")
        await wait_all_tasks_blocked()
        incoming.restart()
        incoming.on_servers([SERVER])
        assert incoming.size == 0
        incoming.write(b"newer")
        incoming.finish()
        late = ReaderTask(nursery, incoming)
    assert (reading.data, reading.end) == (b"old", "download restarted from another source")
    assert (late.data, late.end) == (b"newer", "complete")


@pytest.mark.parametrize("again", [b"", b"n", b"newer and longer"])
async def test_restart_during_a_read_is_detected(
    receiver: Spool, again: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    incoming = incoming_file(receiver)
    incoming.write(b"old")

    async def restart() -> None:
        incoming.restart()
        incoming.on_servers([SERVER])
        incoming.write(again)

    with incoming.reader(0) as reader:
        monkeypatch.setattr(trio.lowlevel, "checkpoint", restart)  # Other tasks run while the reader waits.
        with pytest.raises(FetchStopped, match="restarted"):
            await anext(reader)


async def test_readers_fail_when_the_file_stops(receiver: Spool) -> None:
    incoming = incoming_file(receiver)
    async with trio.open_nursery() as nursery:
        reading = ReaderTask(nursery, incoming)
        incoming.write(b"abc")
        await wait_all_tasks_blocked()
        incoming.stop("the upstream is gone")
        late = ReaderTask(nursery, incoming)
    assert (reading.data, reading.end) == (b"abc", "the upstream is gone")
    assert (late.data, late.end) == (b"", "the upstream is gone")


async def test_stop_after_finish_does_nothing(receiver: Spool) -> None:
    incoming = incoming_file(receiver)
    incoming.write(b"abc")
    incoming.finish()
    incoming.stop("late")
    async with trio.open_nursery() as nursery:
        reading = ReaderTask(nursery, incoming)
    assert (reading.data, reading.end) == (b"abc", "complete")


async def test_truncated_file_is_detected(receiver: Spool, tmp_path: Path) -> None:
    incoming = incoming_file(receiver)
    incoming.write(bytes(MAX_IN_MEMORY + 1))
    (path,) = tmp_path.iterdir()
    os.truncate(path, 0)
    with incoming.reader(0) as reader, pytest.raises(FetchStopped, match="truncated"):
        await anext(reader)


async def test_shared_file_is_found_by_key_and_token(receiver: Spool, autojump_clock: MockClock) -> None:
    files = IncomingFiles()
    incoming = incoming_file(receiver)
    with files.share(KEY, b"token", incoming):
        assert await files.find(KEY, b"token") is incoming
        assert await files.find(KEY, b"other") is None
        assert await files.find(FileKey(WIDGET, FileKind.MOD), b"token") is None
    assert await files.find(KEY, b"token") is None
    assert len(files) == 0
    with incoming.reader(0) as reader, pytest.raises(FetchStopped, match="download failed"):
        await anext(reader)


async def test_early_request_waits_for_the_file(receiver: Spool, autojump_clock: MockClock) -> None:
    files = IncomingFiles()
    incoming = incoming_file(receiver)
    found: list[IncomingFile | None] = []

    async def find() -> None:
        found.append(await files.find(KEY, b"token"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(find)
        await wait_all_tasks_blocked()
        with files.share(KEY, b"other", incoming), files.share(KEY, b"token", incoming):
            await wait_all_tasks_blocked()
    assert found == [incoming]


async def test_upload_cap_allows_a_burst_of_one_second(autojump_clock: MockClock) -> None:
    rate_cap = UploadRateLimiter(1000.0)
    start = trio.current_time()
    await rate_cap.acquire(1000)
    assert trio.current_time() == start
    await rate_cap.acquire(500)
    assert trio.current_time() - start == pytest.approx(0.5)
    await trio.sleep(60)
    start = trio.current_time()
    await rate_cap.acquire(1000)  # An idle period earns at most one second of burst.
    assert trio.current_time() == start
    await rate_cap.acquire(2000)
    assert trio.current_time() - start == pytest.approx(2.0)


async def test_without_upload_cap_nothing_waits(autojump_clock: MockClock) -> None:
    start = trio.current_time()
    await UploadRateLimiter(None).acquire(1 << 40)
    assert trio.current_time() == start


@pytest.mark.parametrize(
    ("length", "is_large"), [(PIECE_THRESHOLD, True), (PIECE_THRESHOLD - 1, False), (None, False)]
)
async def test_size_is_known_from_the_response_head(receiver: Spool, length: int | None, is_large: bool) -> None:
    incoming = incoming_file(receiver)
    incoming.on_response(length)
    incoming.write(b"PK")
    assert await incoming.is_large() == is_large


async def test_is_large_waits_for_the_size(receiver: Spool) -> None:
    incoming = incoming_file(receiver)
    known: list[bool] = []

    async def ask() -> None:
        known.append(await incoming.is_large())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask)
        await wait_all_tasks_blocked()
        assert known == []
        incoming.on_response(PIECE_THRESHOLD)
    assert known == [True]


async def test_is_large_fails_when_the_file_stops(receiver: Spool) -> None:
    incoming = incoming_file(receiver)
    incoming.stop("download failed")
    with pytest.raises(FetchStopped):
        await incoming.is_large()
