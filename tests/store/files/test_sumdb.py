"""The checksum database's files stay consistent after a crash, and a full disk loses no verified data."""

from __future__ import annotations

import errno
import os
import shutil
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from p2pmods.base.errors import StoreError, SumdbSecurityError
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.sumdb.note import parse_verifier
from p2pmods.go.sumdb.records import lookup_path
from p2pmods.go.sumdb.tiles import Tile, right_edge
from p2pmods.go.sumdb.tlog import open_head
from p2pmods.store.files import sumdb
from p2pmods.store.files.sumdb import SumdbDirectory, SumdbFiles
from simulations.forkable_log import ForkableLog
from tests.disks import Killed
from tests.sources.sumdb_client.world import LogSource, file_client, go_client, open_node

if TYPE_CHECKING:
    from collections.abc import Callable

LOG = ForkableLog(seed="files")
LOG.grow(700)
VERIFIER = parse_verifier(LOG.verifier_key)
OLD = ModuleVersion("example.com/filler", "v0.3.0")
NEW = ModuleVersion("example.com/filler", "v0.699.0")


def fail_after(monkeypatch: pytest.MonkeyPatch, number: int, error: BaseException) -> list[str]:
    """Raise `error` from every file operation after the first `number`. Return the list of completed operations."""
    done: list[str] = []

    def wrap(name: str, original: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any, **kwargs: Any) -> Any:
            if name == "open" and "xb" not in args:
                return original(*args, **kwargs)
            if len(done) >= number:
                raise error
            done.append(name)
            return original(*args, **kwargs)

        return call

    for owner, name in ((Path, "open"), (os, "mkdir"), (Path, "replace"), (os, "fsync")):
        monkeypatch.setattr(owner, name, wrap(name, getattr(owner, name)))
    return done


async def advance(data: Path, log: ForkableLog) -> None:
    async with open_node(data, LogSource(log)) as node:
        await node.prove(NEW)


@pytest.mark.slow
async def test_a_kill_between_any_two_writes_leaves_the_old_state_or_the_new(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = LOG.fork(300)
    async with open_node(tmp_path / "before", LogSource(log)) as node:
        await node.prove(OLD)
    log = LOG.fork(700)
    sizes = []
    for number in range(200):
        data = tmp_path / str(number)
        shutil.copytree(tmp_path / "before", data)
        with monkeypatch.context() as patch:
            done = fail_after(patch, number, Killed())
            try:
                await advance(data, log)
            except BaseExceptionGroup as group:
                assert group.split(Killed)[1] is None  # noqa: PT017
        offline = LogSource(log, online=False)
        async with open_node(data, offline) as node:
            sizes.append(node.statistics().tree_size)
            assert await go_client(node, log.verifier_key).lookup(lookup_path(OLD))
            assert await file_client(data, log).lookup(lookup_path(OLD))
            if node.cached_proof(NEW):
                assert await file_client(data, log).lookup(lookup_path(NEW))
        if len(done) < number:
            break
    else:
        pytest.fail("the advance never ended")
    assert sizes == sorted(sizes, key=lambda size: size or 0)
    assert set(sizes) == {300, 700}
    assert len(sizes) > 10


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT, errno.EIO, errno.EROFS])
@pytest.mark.parametrize("number", [0, 1, 2, 3, 7])
async def test_files_that_fail_to_save_are_served_from_memory_and_written_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int, number: int
) -> None:
    log = LOG.fork(700)
    async with open_node(tmp_path, LogSource(log)) as node:
        with monkeypatch.context() as patch:
            fail_after(patch, number, OSError(code, os.strerror(code), "tile"))
            assert await node.prove(NEW) is not None
            assert await go_client(node, log.verifier_key).lookup(lookup_path(NEW))
            assert os.strerror(code) in str(node.statistics().problem)
        await node.prove(OLD)
        assert node.statistics().problem is None
    assert await file_client(tmp_path, log).lookup(lookup_path(NEW))
    assert not list((tmp_path / "tmp").iterdir())


@pytest.mark.slow
def test_unsaved_files_in_memory_are_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = SumdbFiles(tmp_path, LOG.name)
    fail_after(monkeypatch, 0, OSError(errno.ENOSPC, "no space left on device"))
    for number in range(2):
        files.save_tiles({Tile(0, number, 256): LOG.tile(Tile(0, number, 256))})
    with pytest.raises(StoreError, match="no space left on device"):
        files.save_tiles(
            {Tile(0, number, 256): bytes(8192) for number in range(2, sumdb.MAX_UNSAVED_BYTES // 8192 + 1)}
        )


def test_a_deleted_data_directory_is_not_created_again(tmp_path: Path) -> None:
    data = tmp_path / "data"
    files = SumdbFiles(data, LOG.name)
    files.save_tiles({Tile(0, 0, 256): LOG.tile(Tile(0, 0, 256))})
    assert not data.exists()
    data.mkdir()
    files.save_tiles({Tile(0, 1, 256): LOG.tile(Tile(0, 1, 256))})
    assert sorted(path.name for path in (files.root / "tile" / "8" / "0").iterdir()) == ["000", "001"]


@pytest.mark.slow
def test_only_the_newest_heads_are_listed_but_all_tiles_stay(tmp_path: Path) -> None:
    files = SumdbFiles(tmp_path, LOG.name)
    log = LOG.fork(700)
    log.grow(sumdb.MAX_HEADS)
    heads = [open_head(log.head(10 + number), VERIFIER) for number in range(sumdb.MAX_HEADS + 1)]
    for count in (1, len(heads)):
        files.save_tiles({tile: log.tile(tile) for tile in right_edge(heads[count - 1].size)})
        files.save_heads(heads[:count])
    reopened = SumdbFiles(tmp_path, LOG.name)
    assert [head.size for head in reopened.load_heads(VERIFIER)] == [head.size for head in heads[1:]]
    assert (reopened.root / "tile" / "8" / "0" / "000.p" / "10").read_bytes() == LOG.tile(Tile(0, 0, 10))


async def test_full_tiles_replace_partial_tiles_and_old_records_still_verify(tmp_path: Path) -> None:
    log = LOG.fork(700)
    tiles = SumdbFiles(tmp_path, LOG.name).root / "tile" / "8" / "0"
    async with open_node(tmp_path, LogSource(log)) as node:
        await node.prove(NEW)
        assert (tiles / "002.p").is_dir()
        log.grow(100)
        await node.prove(OLD)
        assert not (tiles / "002.p").exists()
        assert (tiles / "003.p").is_dir()
    async with open_node(tmp_path, LogSource(log)) as node:
        assert await go_client(node, log.verifier_key).lookup(lookup_path(NEW))
    assert await file_client(tmp_path, log).lookup(lookup_path(NEW))


@pytest.mark.parametrize("is_intact", [True, False])
def test_partial_tiles_of_an_earlier_run_are_removed_if_the_full_tile_is_intact(
    tmp_path: Path, is_intact: bool
) -> None:
    files, partial, full = SumdbFiles(tmp_path, LOG.name), Tile(0, 0, 10), Tile(0, 0, 256)
    files.save_tiles({partial: LOG.tile(partial)})
    files.tile_path(full).write_bytes(LOG.tile(full) if is_intact else b"")
    files.remove_replaced_tiles()
    assert files.tile_path(partial).exists() != is_intact


def test_heads_signed_by_another_key_are_not_loaded(tmp_path: Path) -> None:
    files = SumdbFiles(tmp_path, LOG.name)
    files.save_heads([open_head(LOG.head(10), VERIFIER)])
    assert not files.load_heads(parse_verifier(ForkableLog(LOG.name, seed="another").verifier_key))


def test_evidence_is_append_only(tmp_path: Path) -> None:
    files = SumdbFiles(tmp_path, LOG.name, clock=lambda: 5.0)
    error = SumdbSecurityError(LOG.name, b"ours\n", b"theirs\n", "a contradiction")
    alarm = files.freeze(error, {Tile(0, 0, 1): b"\1" * 32})
    assert files.load_alarm() == alarm
    assert (alarm.reason, alarm.at) == ("a contradiction", 5.0)
    saved = {path: path.read_bytes() for path in (tmp_path / "evidence").iterdir()}
    assert {path.name for path in saved} == set(alarm.evidence)
    assert files.freeze(SumdbSecurityError(LOG.name, b"ours\n", b"theirs\n", "seen again"), {}) == alarm
    assert {path: path.read_bytes() for path in (tmp_path / "evidence").iterdir()} == saved
    files.freeze(SumdbSecurityError(LOG.name, b"ours\n", b"others\n", "another one"), {})
    assert len(list((tmp_path / "evidence").iterdir())) == 2 * len(saved)


@pytest.mark.parametrize(
    "name", ["", ".", "..", "../x", "a/../b", "/a", "a//b", "a/", "a\\b", "a\0", "a b", "C:\\x", "C:/x", "c:8"]
)
def test_name_that_escapes_the_directory_is_rejected(tmp_path: Path, name: str) -> None:
    with pytest.raises(StoreError):
        SumdbFiles(tmp_path, name)


def test_database_name_may_include_a_path(tmp_path: Path) -> None:
    assert SumdbFiles(tmp_path, "db.example.org/sub").root == tmp_path / "modules/sumdb/db.example.org/sub"


def test_the_supported_file_is_empty_and_comes_with_the_first_head(tmp_path: Path) -> None:
    files = SumdbFiles(tmp_path, LOG.name)
    assert not (files.root / "supported").exists()
    files.save_heads([open_head(LOG.head(10), VERIFIER)])
    assert (files.root / "supported").read_bytes() == b""
    assert (files.root / "latest").read_bytes() == LOG.head(10)


@pytest.mark.posix("POSIX modes")
def test_every_file_can_be_read_by_go(tmp_path: Path) -> None:
    files = SumdbFiles(tmp_path, LOG.name)
    files.save_tiles({Tile(0, 0, 10): LOG.tile(Tile(0, 0, 10))})
    files.save_heads([open_head(LOG.head(10), VERIFIER)])
    for path in (tmp_path / "modules").rglob("*"):
        assert path.stat().st_mode & 0o400
        assert not path.stat().st_mode & 0o022


@pytest.mark.posix("POSIX pipes")
def test_fifo_is_treated_as_missing_without_blocking(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "latest")
    assert SumdbDirectory(tmp_path).read(tmp_path / "latest", 100) is None


@pytest.mark.parametrize("size", [0, 1, 16_384, 16_385, 16_386, 60_000])
def test_a_file_is_read_whole_or_not_at_all(tmp_path: Path, size: int) -> None:
    content = os.urandom(size)
    (tmp_path / "file").write_bytes(content)
    for limit in (0, 16_384, 16_385, 60_000):
        assert SumdbDirectory(tmp_path).read(tmp_path / "file", limit) == (content if size <= limit else None)
