"""An unusable data directory is rejected with a hint, and a usable one is locked and private."""

from __future__ import annotations

import errno
import os
import re
import shutil
import sqlite3
import stat
import subprocess
import sys
import tempfile
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.base.errors import StoreError
from p2pmods.config.policy.marks import VersionRefused
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.publish_token import ensure_publish_token
from p2pmods.store.datadir import fs, lifecycle
from p2pmods.store.datadir.node_leases import NodeLease
from p2pmods.store.index.database import application_id
from tests.disks import as_ordinary_user, make_read_only, make_writable
from tests.store.opening import open_store
from tests.store.samples import WIDGET, content_of, key, put, put_all, verified

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.store.store import Store

__all__ = ["as_ordinary_user"]
posix = pytest.mark.posix("POSIX permissions and links")
LOCK_HOLDER_SCRIPT = """
import sys
from pathlib import Path
from p2pmods.store.limits import StoreLimits
from p2pmods.store.store import Store
store = Store.open(Path(sys.argv[1]), limits=StoreLimits(), rules=object, signers=object)
print("open", flush=True)
sys.stdin.read()
"""


def start_lock_holder(data: Path) -> subprocess.Popen[str]:
    """Start a process that keeps the store open until its stdin is closed."""
    process = subprocess.Popen(
        [sys.executable, "-c", LOCK_HOLDER_SCRIPT, str(data)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert process.stdout is not None
    assert process.stdout.readline() == "open\n"
    return process


@pytest.mark.slow
def test_second_node_cannot_open_a_locked_store_and_learns_the_owner(data: Path) -> None:
    with start_lock_holder(data) as process:
        with pytest.raises(StoreError, match=f"in use by p2pmods process {process.pid}\nhint: stop"):
            open_store(data)
        process.communicate()
    open_store(data).close()


@pytest.mark.slow
def test_killed_node_releases_its_lock(data: Path) -> None:
    with start_lock_holder(data) as process:
        process.kill()
        process.wait()
    assert (data / "lock").exists()
    open_store(data).close()


def test_one_process_cannot_open_a_store_twice(store: Store, data: Path) -> None:
    with pytest.raises(StoreError, match=str(os.getpid())):
        open_store(data)
    store.close()
    store.close()
    open_store(data).close()


def test_owner_pid_falls_back_to_node_json(store: Store, data: Path) -> None:
    (data / "lock.pid").unlink()
    (data / "node.json").write_text('{"pid": 4711}')
    with pytest.raises(StoreError, match="4711"):
        open_store(data)
    for damaged in ("[]", '{"pid": 1e999}', "[" * 10_000):
        (data / "node.json").write_text(damaged)
        with pytest.raises(StoreError, match="another p2pmods process"):
            open_store(data)


def test_leftover_temp_files_are_removed_on_open(data: Path) -> None:
    open_store(data).close()
    (data / "tmp" / "x.part").write_bytes(b"half")
    (data / "tmp" / "y.evidence").mkdir()
    (data / "tmp" / "y.evidence" / "z").write_bytes(b"half")
    open_store(data).close()
    assert not list((data / "tmp").iterdir())


@posix
def test_data_directory_is_private_to_its_owner(data: Path) -> None:
    data.mkdir(mode=0o755)
    data.chmod(0o755)
    store = open_store(data)
    put_all(store)
    store.close()
    assert stat.S_IMODE(data.stat().st_mode) == 0o700
    for path in data.iterdir():
        if path.is_dir():
            assert stat.S_IMODE(path.stat().st_mode) == 0o700, path


@posix
@pytest.mark.parametrize("permission", [1 << bit for bit in range(6)], ids=oct)
def test_any_permission_of_other_users_is_removed(data: Path, permission: int) -> None:
    data.mkdir()
    data.chmod(0o700 | permission)
    open_store(data).close()
    assert stat.S_IMODE(data.stat().st_mode) == 0o700


@posix
@pytest.mark.parametrize("has_lock_file", [True, False])
def test_lock_on_a_read_only_disk_lasts_until_its_first_release(as_ordinary_user: Path, has_lock_file: bool) -> None:
    data = as_ordinary_user / "data"
    data.mkdir()
    if has_lock_file:
        (data / lifecycle.FILE_NAME).touch()
    make_read_only(data)
    lock = lifecycle.acquire_lock(data)
    assert (lock.is_locked, lifecycle.is_locked(data)) == (True, True)
    for _ in range(2):
        lock.release()
        assert (lock.is_locked, lifecycle.is_locked(data)) == (False, False)


@posix
def test_directory_with_unrelated_files_keeps_its_mode(data: Path) -> None:
    data.mkdir()
    data.chmod(0o755)
    (data / "holiday.jpg").write_bytes(b"")
    for _ in range(2):
        open_store(data).close()
        assert stat.S_IMODE(data.stat().st_mode) == 0o755


@pytest.mark.skipif(shutil.which("git") is None, reason="no git command")
@pytest.mark.parametrize("make", [lambda data: open_store(data).close(), ensure_publish_token, NodeLease])
def test_git_ignores_a_data_directory_in_a_repository(tmp_path: Path, make: Callable[[Path], object]) -> None:
    subprocess.run(["git", "init", "--quiet"], cwd=tmp_path, check=True)
    make(tmp_path / "data")
    assert subprocess.check_output(["git", "status", "--porcelain"], cwd=tmp_path) == b""


def test_existing_gitignore_is_preserved(data: Path) -> None:
    open_store(data).close()
    (data / ".gitignore").write_text("!config.toml\n")
    open_store(data).close()
    assert (data / ".gitignore").read_text() == "!config.toml\n"


def test_directory_with_unrelated_files_gets_no_gitignore(tmp_path: Path) -> None:
    (tmp_path / "main.go").touch()
    open_store(tmp_path).close()
    assert not (tmp_path / ".gitignore").exists()


def test_store_from_a_newer_release_is_rejected_unmodified(data: Path) -> None:
    store = open_store(data)
    put_all(store)
    store.close()
    with sqlite3.connect(data / "index.sqlite") as connection:
        connection.execute("PRAGMA user_version = 99")
        connection.execute(f"PRAGMA application_id = {application_id(99)}")
    connection.close()
    before = (data / "index.sqlite").read_bytes()
    with pytest.raises(StoreError, match=r"written by a newer p2pmods .*\nhint: upgrade p2pmods"):
        open_store(data)
    assert (data / "index.sqlite").read_bytes() == before
    with pytest.raises(StoreError, match="newer"):  # The lock was released.
        open_store(data)


@posix
@pytest.mark.parametrize("name", ["modules", "tmp", "quarantine", "evidence"])
def test_a_symbolic_link_is_not_followed(data: Path, tmp_path: Path, name: str) -> None:
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    data.mkdir()
    (data / name).symlink_to(elsewhere)
    with pytest.raises(StoreError, match="is a symbolic link, which is not allowed inside"):
        open_store(data)
    assert not list(elsewhere.iterdir())


@posix
def test_the_data_directory_may_be_a_symbolic_link(data: Path, tmp_path: Path) -> None:
    disk = tmp_path / "disk"
    data.symlink_to(disk)
    with pytest.raises(StoreError, match="which does not exist"):
        open_store(data)
    disk.mkdir()
    assert not lifecycle.is_locked(data)
    store = open_store(data)
    try:
        assert put(store, key("mod")).path.resolve().is_relative_to(disk)
        with pytest.raises(StoreError, match="is in use"):
            open_store(disk)
    finally:
        store.close()


@pytest.mark.skipif(not hasattr(os, "geteuid") or os.geteuid() != 0, reason="needs another user")
@pytest.mark.parametrize("foreign", ["link", "target"])
def test_a_linked_data_directory_of_another_user_is_refused(data: Path, tmp_path: Path, foreign: str) -> None:
    disk = tmp_path / "disk"
    disk.mkdir()
    data.symlink_to(disk)
    os.lchown(data if foreign == "link" else disk, 65534, -1)
    with pytest.raises(StoreError, match="user 65534"):
        open_store(data)
    assert not list(disk.iterdir())


@posix
def test_commit_does_not_follow_a_symlink_under_modules(store: Store, tmp_path: Path) -> None:
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    (store.modules / "example.com").symlink_to(elsewhere)
    with pytest.raises(StoreError, match="symbolic link"):
        put(store, key("mod"))
    assert not list(elsewhere.iterdir())


@posix
@pytest.mark.parametrize("name", ["audit.jsonl", "index.sqlite", "node.json"])
def test_fifo_in_place_of_a_file_does_not_block(data: Path, name: str) -> None:
    store = open_store(data)
    store.close()
    (data / name).unlink(missing_ok=True)
    os.mkfifo(data / name)
    with suppress(StoreError), closing(open_store(data)) as store:
        put_all(store)


def test_regular_file_is_rejected_as_data_directory(data: Path) -> None:
    data.write_bytes(b"")
    with pytest.raises(StoreError, match="choose another"):
        open_store(data)


@posix
@pytest.mark.skipif(not hasattr(os, "geteuid") or os.geteuid() != 0, reason="only root can give files away")
def test_directory_owned_by_another_user_is_rejected(data: Path) -> None:
    data.mkdir()
    os.chown(data, 12345, 12345)
    with pytest.raises(StoreError, match="owned by user 12345, not by you"):
        open_store(data)


@posix
@pytest.mark.parametrize("missing", ["", "lock", "index.sqlite", "audit.jsonl"])
def test_read_only_store_serves_files_and_recovers_when_writable(as_ordinary_user: Path, missing: str) -> None:
    data = as_ordinary_user / "data"
    store = open_store(data)
    put(store, key("mod"), proven=True)
    store.close()
    if missing:
        (data / missing).unlink()
    make_read_only(data)
    store = open_store(data)
    stored = trio.run(store.get, key("mod"))
    assert stored is not None
    descriptor = store.open_file(stored)
    assert fs.pread(descriptor, 0, 999) == content_of(key("mod"))
    os.close(descriptor)
    with pytest.raises(StoreError, match="permission denied"):
        put(store, key("info"))
    assert "permission denied" in (store.counts.statistics().disk_error or "")
    with pytest.raises(StoreError, match="is in use by"):
        open_store(data)
    make_writable(data)
    assert store.check_disk() is None
    put(store, key("info"))
    with pytest.raises(StoreError, match="is in use by"):
        open_store(data)
    store.close()
    reopened = open_store(data)
    assert {file.key.kind.value for page in reopened.pages() for file in page} == {"info", "mod"}
    reopened.close()


@posix
def test_removal_persists_although_the_index_is_read_only(as_ordinary_user: Path) -> None:
    data = as_ordinary_user / "data"
    store = open_store(data)
    put(store, key("mod"))
    store.close()
    (data / "index.sqlite").chmod(0o400)
    store = open_store(data)
    assert store.remove(WIDGET).files
    store.close()
    (data / "index.sqlite").chmod(0o600)
    reopened = open_store(data)
    with pytest.raises(VersionRefused, match="p2pmods rm"):
        reopened.get_nowait(key("mod"))
    assert not list(reopened.pages())
    reopened.close()
    assert not (data / "index.behind").exists()


@posix
def test_a_store_that_becomes_read_only_still_serves(as_ordinary_user: Path) -> None:
    data = as_ordinary_user / "data"
    store = open_store(data)
    put(store, key("mod"))
    for path in (data / "modules", data / "tmp", (data / "modules" / key("mod").url_path).parent):
        path.chmod(0o500)
    assert store.get_nowait(key("mod")) is not None
    with store.temp() as temp:
        temp.write(content_of(key("zip")))
        with pytest.raises(StoreError, match="permission denied"):
            store.commit(verified(key("zip"), content_of(key("zip"))), temp)
        assert temp.pread(0, 1 << 20) == content_of(key("zip"))  # A verified file can still be served.
    assert "permission denied" in str(store.counts.statistics().disk_error)
    store.close()


@pytest.mark.posix("removes an index that SQLite has open")
async def test_store_deleted_while_open_serves_nothing_and_reports_an_error(data: Path) -> None:
    store = open_store(data)
    put_all(store)
    shutil.rmtree(data)
    assert await store.get(key("mod")) is None
    assert store.versions(WIDGET.path) is not None
    with store.temp() as temp:
        temp.write(content_of(key("zip")))
        with pytest.raises(StoreError, match="cannot"):
            store.commit(verified(key("zip"), content_of(key("zip"))), temp)
        assert temp.pread(0, 1 << 20) == content_of(key("zip"))
    assert store.counts.statistics().disk_error is not None
    store.close()


async def test_rows_are_kept_while_the_modules_directory_is_unmounted(store: Store, tmp_path: Path) -> None:
    put_all(store)
    store.modules.rename(tmp_path / "away")
    store.modules.mkdir()
    assert await store.get(key("mod")) is None
    store.modules.rmdir()
    (tmp_path / "away").rename(store.modules)
    assert await store.get(key("mod")) is not None


@pytest.mark.skipif(sys.platform != "linux", reason="files in memory")
def test_temp_file_spills_to_memory_when_all_disks_are_full(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_args: object, **_options: object) -> None:
        raise OSError(errno.ENOSPC, "full")

    with store.temp() as temp:
        temp.write(b"half ")
        monkeypatch.setattr(tempfile, "TemporaryFile", full)
        temp._spill_to_next(StoreError("the disk is full"))
        temp.write(b"and half")
        assert temp.pread(0, 99) == b"half and half"
        assert "full" in str(temp.spill_error)


def test_a_directory_with_every_state_file_in_the_source_can_be_deleted(tmp_path: Path) -> None:
    for source in Path(lifecycle.__file__).parents[2].rglob("*.py"):
        for name in re.findall(r'FILE_NAME: Final = "([a-z.-]+)"', source.read_text("utf-8")):
            (tmp_path / name).touch()
    for declared in DeclaredFile:
        (tmp_path / declared.top_name).touch()
    assert lifecycle.reason_not_to_delete(tmp_path) is None


@pytest.mark.parametrize("exists", [True, False])
@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EROFS, errno.ENAMETOOLONG])
def test_only_an_unwritable_disk_may_refuse_a_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int, exists: bool
) -> None:
    def refuse(*_args: object, **_options: object) -> None:
        raise OSError(code, "refused")

    directory = tmp_path if exists else tmp_path / "missing"
    monkeypatch.setattr(Path, "mkdir", refuse)
    if code == errno.ENAMETOOLONG:
        with pytest.raises(OSError, match="refused"):
            lifecycle._make_directory(directory)
    else:
        assert lifecycle._make_directory(directory) == exists


def test_directory_is_locked_only_while_its_store_is_open(data: Path) -> None:
    assert not lifecycle.is_locked(data)
    with closing(open_store(data)):
        assert lifecycle.is_locked(data)
    assert not lifecycle.is_locked(data)
