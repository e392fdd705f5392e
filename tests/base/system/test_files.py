"""File operations behave on every operating system as they do on Linux."""

from __future__ import annotations

import errno
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest

from p2pmods.base.system import files
from p2pmods.base.system.files import open_file, open_for_reading, pread, pwrite, rename, unlink, write_atomic

if TYPE_CHECKING:
    from pathlib import Path

NEW = os.O_RDWR | os.O_CREAT | os.O_EXCL
FAR = 5 << 30  # an offset that needs more than 32 bits


@pytest.fixture
def path(tmp_path: Path) -> Path:
    (tmp_path / "file").write_bytes(b"0123456789")
    return tmp_path / "file"


def test_an_open_file_can_be_renamed_and_removed(path: Path) -> None:
    with ExitStack() as opened:
        descriptors = [open_file(path, flags) for flags in (os.O_RDONLY, os.O_RDWR, os.O_WRONLY | os.O_APPEND)]
        for descriptor in descriptors:
            opened.callback(os.close, descriptor)
        moved = path.replace(path.with_name("moved"))
        assert pread(descriptors[0], 0, 99) == b"0123456789"
        moved.unlink()
        assert pread(descriptors[0], 8, 99) == b"89"
    assert not moved.exists()


def test_reads_do_not_affect_the_write_offset(tmp_path: Path) -> None:
    descriptor = open_file(tmp_path / "new", NEW)
    other = os.dup(descriptor)  # The duplicate shares the file position.
    try:
        pwrite(descriptor, 0, b"one ")
        assert pread(other, 1, 2) == b"ne"
        pwrite(descriptor, 4, b"two")
        assert pread(descriptor, 0, 99) == b"one two"
        pwrite(descriptor, FAR, b"far")
        assert pread(other, FAR + 1, 99) == b"ar"
        assert pread(other, FAR + 3, 99) == b""
    finally:
        os.close(descriptor)
        os.close(other)


def test_append_does_not_translate_line_endings(path: Path) -> None:
    for line in (b"a\n", b"b\r\n"):
        descriptor = open_file(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        os.write(descriptor, line)
        os.close(descriptor)
    assert path.read_bytes() == b"0123456789a\nb\r\n"


def test_errors_match_those_of_the_os_module(path: Path) -> None:
    with pytest.raises(FileExistsError):
        open_file(path, NEW)
    with pytest.raises(FileNotFoundError, match="nowhere"):
        open_file(path.with_name("nowhere"), os.O_RDONLY)
    descriptor = open_file(path, os.O_RDONLY)
    with pytest.raises(OSError):
        pwrite(descriptor, 0, b"x")
    os.close(descriptor)


def test_threads_that_share_a_descriptor_each_read_their_own_bytes(path: Path) -> None:
    with open_for_reading(path) as file, ThreadPoolExecutor(4) as pool:
        seen = pool.map(lambda offset: {pread(file.fileno(), offset, 1) for _ in range(1000)}, range(4))
        assert list(seen) == [{b"0"}, {b"1"}, {b"2"}, {b"3"}]


def test_the_name_of_a_removed_file_is_free_while_it_is_still_read(path: Path) -> None:
    with open_for_reading(path) as file:
        unlink(path)
        assert not path.exists()
        write_atomic(path, b"new")
        assert (file.read(), path.read_bytes()) == (b"0123456789", b"new")


@pytest.mark.xfail("WINEPREFIX" in os.environ and os.name == "nt", reason="Wine replaces no open file", strict=True)
def test_a_file_is_replaced_while_it_is_read(path: Path) -> None:
    with open_for_reading(path) as file:
        write_atomic(path, b"new")
        assert (file.read(), path.read_bytes()) == (b"0123456789", b"new")
    assert list(path.parent.iterdir()) == [path]


@pytest.mark.windows("a program that has a file open can keep others from it")
@pytest.mark.parametrize(
    "change", [unlink, lambda path: rename(path, path.with_name("moved")), lambda path: write_atomic(path, b"new")]
)
def test_file_in_use_by_a_virus_scanner_is_retried_until_a_timeout(path: Path, monkeypatch, change) -> None:
    with path.open("rb") as scanner:
        with monkeypatch.context() as patch:
            patch.setattr(files, "FILE_IN_USE_TIMEOUT", 0.05)
            with pytest.raises(PermissionError):
                change(path)
        assert list(path.parent.iterdir()) == [path]
        monkeypatch.setattr(time, "sleep", lambda _: scanner.close())
        change(path)
    assert not path.exists() or path.read_bytes() == b"new"


@pytest.mark.parametrize(
    ("error_number", "expected_calls"), [(0, ["full"]), (errno.ENOTSUP, ["full", "plain"]), (errno.EIO, ["full"])]
)
def test_sync_uses_full_fsync_on_macos(monkeypatch, error_number, expected_calls) -> None:
    calls = []

    def fcntl(_descriptor, command):
        calls.append(command)
        if error_number:
            raise OSError(error_number, "no")

    monkeypatch.setattr(files, "sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setitem(sys.modules, "fcntl", SimpleNamespace(fcntl=fcntl, F_FULLFSYNC="full"))
    monkeypatch.setattr(os, "fsync", lambda _: calls.append("plain"))
    with pytest.raises(OSError) if error_number == errno.EIO else nullcontext():
        files.sync(3)
    assert calls == expected_calls
