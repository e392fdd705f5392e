"""Tests for ProxyTree on a disk that is full, read-only, unplugged, FAT or untrusted.

Each problem must give one clear error and leave no partial file.
"""

from __future__ import annotations

import errno
import os
import tempfile
from typing import TYPE_CHECKING, NoReturn

import pytest

from p2pmods.base.errors import UserError
from p2pmods.cli.modules.proxy_tree import ProxyTree
from p2pmods.store.datadir import fs
from tests.cli.module_files import contents

if TYPE_CHECKING:
    from pathlib import Path


def failing(code: int) -> object:
    def fail(*_: object) -> NoReturn:
        raise OSError(code, os.strerror(code))

    return fail


def test_missing_directory_is_not_created(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="no such directory\nhint: connect the disk"):
        ProxyTree(tmp_path / "stick")
    assert not (tmp_path / "stick").exists()


@pytest.mark.parametrize("code", [errno.EROFS, errno.EACCES, errno.EIO])
def test_unwritable_disk_is_detected_up_front(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int) -> None:
    monkeypatch.setattr(fs, "create", failing(code))
    with pytest.raises(UserError, match=os.strerror(code)):
        ProxyTree(tmp_path).check_writable()


def test_failed_write_keeps_the_old_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tree = ProxyTree(tmp_path)
    tree.write("a.com/@v/v1.0.0.mod", [b"old"])
    monkeypatch.setattr(fs, "write_all", failing(errno.ENOSPC))
    with pytest.raises(UserError, match=r"No space left on device\nhint: .*resume"):
        tree.write("a.com/@v/v1.0.0.mod", [b"new"])
    assert contents(tmp_path) == {"a.com/@v/v1.0.0.mod": b"old"}


@pytest.mark.skipif(not os.path.isdir("/dev/shm"), reason="needs a second disk")
@pytest.mark.posix("symbolic links")
def test_writing_does_not_continue_on_the_mount_point_of_an_unplugged_disk(tmp_path: Path) -> None:
    with tempfile.TemporaryDirectory(dir="/var/tmp" if tmp_path.is_relative_to("/dev/shm") else "/dev/shm") as disk:
        (tmp_path / "stick").symlink_to(disk)
        tree = ProxyTree(tmp_path / "stick")
        tree.write("a.com/@v/list", [b"v1.0.0"])
        (tmp_path / "stick").unlink()
        for _ in range(2):  # First without the mount point, then with it.
            with pytest.raises(UserError, match=r"disconnected\nhint: .*resume"):
                tree.write("a.com/@v/list", [b"v1.0.1"])
            (tmp_path / "stick").mkdir(exist_ok=True)
    assert contents(tmp_path / "stick") == {}


@pytest.mark.parametrize("code", [errno.EINVAL, errno.ENOENT])
def test_error_blames_fat_for_a_name_that_it_cannot_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    drive = tmp_path / "stick"
    drive.mkdir()
    tree = ProxyTree(drive)
    monkeypatch.setattr(fs, "make_directories", lambda *_, **__: failing(code)())  # type: ignore[operator]
    with pytest.raises(UserError, match=r"FAT .* sumdb/sum" if code == errno.EINVAL else "disconnected"):
        tree.write("sumdb/sum.example:8443/latest", [b"head"])  # The directory is still empty.
    (drive / "HOW-TO-BUILD.txt").touch()
    with pytest.raises(UserError, match=r"FAT .* sumdb/sum"):
        tree.write("sumdb/sum.example:8443/latest", [b"head"])


def test_a_link_is_replaced_and_never_written_through(tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    outside.write_bytes(b"mine")
    (tmp_path / "stick").mkdir()
    (tmp_path / "stick" / "list").symlink_to(outside)
    (tmp_path / "stick" / "list.part").symlink_to(outside)
    tree = ProxyTree(tmp_path / "stick")
    assert not tree.has("list", [b"mine"])
    assert tree.read("list", 10) == b""
    assert tree.put("list", b"new")
    assert outside.read_bytes() == b"mine"
    assert contents(tmp_path / "stick") == {"list": b"new"}


def test_file_behind_a_link_is_not_read(tmp_path: Path) -> None:
    (tmp_path / "here").mkdir()
    (tmp_path / "here" / "list").write_bytes(b"mine")
    (tmp_path / "stick").mkdir()
    (tmp_path / "stick" / "example.com").symlink_to(tmp_path / "here")
    tree = ProxyTree(tmp_path / "stick")
    assert not tree.has("example.com/list", [b"mine"])
    assert tree.read("example.com/list", 10) == b""


@pytest.mark.posix("POSIX permissions")
def test_written_files_are_world_readable(tmp_path: Path) -> None:
    before = os.umask(0o022)
    try:
        ProxyTree(tmp_path).write("a.com/@v/list", [b""])
    finally:
        os.umask(before)
    assert (tmp_path / "a.com/@v/list").stat().st_mode & 0o777 == 0o644
    assert (tmp_path / "a.com/@v").stat().st_mode & 0o777 == 0o755
