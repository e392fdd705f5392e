"""Create, check, lock and delete the data directory. Error messages include a hint for the user.

An existing directory on a read-only or full disk is accepted and locked, because its files can still be served.
"""

from __future__ import annotations

import os
import re
import shutil
import stat
import sys
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final, Protocol

import filelock

from p2pmods.base.errors import StoreError, StoreInUse, UserError, printable
from p2pmods.base.suggested_commands import command_line
from p2pmods.base.system.files import hand_over
from p2pmods.config.state.data_directory import ensure_directory, hide_from_git, read_node_json
from p2pmods.config.state.declared_files import DeclaredFile, known_names
from p2pmods.store.datadir import fs
from p2pmods.store.datadir.layout import Layout
from p2pmods.store.datadir.parallel import parallel_directories

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


FILE_NAME: Final = DeclaredFile.LOCK.file_name


class LockTaken(Exception):
    """Another process holds the lock."""


class Lock(Protocol):
    """An acquired lock. This is the subset of `filelock`'s interface that the store uses."""

    @property
    def is_locked(self) -> bool: ...

    def release(self) -> None: ...


def acquire_lock(data: Path) -> Lock:
    """Lock `data` until the lock is released or this process exits.

    The lock is normally on the file `lock`. If the disk is not writable, that file is locked through a read-only
    descriptor, or the directory itself is locked if the file does not exist. Every process therefore also checks that
    the directory is not locked.

    Raises LockTaken, OSError or NotImplementedError.
    """
    acquired = filelock.FileLock(data / FILE_NAME, timeout=0, mode=0o600, thread_local=False)
    try:
        acquired.acquire()
    except filelock.Timeout:
        raise LockTaken from None
    except OSError as error:
        if sys.platform == "win32" or not fs.is_unwritable_error(error):
            raise
        return _lock_without_writing(data)
    try:
        with suppress(OSError):  # Some file systems cannot lock directories.
            _DescriptorLock(data.resolve()).release()
    except LockTaken:
        acquired.release()
        raise
    return acquired


def is_locked(data: Path) -> bool:
    """Return whether a process has the store in `data` open. An error while checking counts as yes.

    This creates no file, but it briefly takes the lock, so a concurrent attempt to open the store fails.
    """
    if not data.is_dir():
        return False
    try:
        if sys.platform != "win32":
            _lock_without_writing(data).release()
        elif (data / FILE_NAME).exists():
            acquire_lock(data).release()
    except (LockTaken, OSError, NotImplementedError):
        return True
    return False


def _lock_without_writing(data: Path) -> Lock:
    try:
        return _DescriptorLock(data / FILE_NAME)
    except FileNotFoundError:
        return _DescriptorLock(data.resolve())


class _DescriptorLock:
    """A lock on an existing file or directory, taken through a read-only descriptor.

    It uses flock, as `filelock` does. The constructor raises LockTaken or OSError.
    """

    def __init__(self, path: Path) -> None:
        self._descriptor = os.open(path, os.O_RDONLY | getattr(os, "O_NOFOLLOW", 0) | getattr(os, "O_NONBLOCK", 0))
        if sys.platform != "win32":
            import fcntl

            try:
                fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                os.close(self._descriptor)
                raise LockTaken from None
            except OSError:
                os.close(self._descriptor)
                raise

    @property
    def is_locked(self) -> bool:
        return self._descriptor >= 0

    def release(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


# It is separate from the lock file, because Windows does not allow reading a locked file.
_PID_FILE: Final = DeclaredFile.LOCK_OWNER.file_name
_KNOWN_NAMES: Final = known_names()
_OPENED_STORE_NAMES: Final = (DeclaredFile.LOCK.file_name, DeclaredFile.INDEX.file_name, DeclaredFile.AUDIT.file_name)
# Names that file managers, file systems, backup tools and editors of config.toml leave in any directory.
_CLUTTER: Final = re.compile(
    r"\.DS_Store|\._.+|\.localized|Icon\r|\.directory|(?i:(eh)?thumbs\.db|desktop\.ini)|\.(nfs|fuse_hidden)[0-9a-f]+"
    r"|CACHEDIR\.TAG|(?i:\.nobackup)|\.deja-dup-ignore|\.metadata_never_index"
    r"|[.#]{0,2}config\.toml(~|#|\.sw[a-p]|\.un~|\.bak|\.orig|\.save)?"
)
# Names that only p2pmods would create. A directory that has one of these, and nothing outside _KNOWN_NAMES, is a data
# directory.
_DISTINCTIVE_NAMES: Final = re.compile(
    r"leases|identity\.key|index\.sqlite|audit\.jsonl|(peer|listen)\.port"
    r"|(build-cache|go-private|off|setup|swarms|tokens)\.json"
)


def prepare(layout: Layout) -> None:
    """Create the data directory and its subdirectories, and check their type and owner. Raises StoreError."""
    try:
        ensure_directory(layout.data)
        _check_directory(layout.data.resolve())
        # If the directory has unrelated files, other users may need them, so only our subdirectories are made
        # private.
        if not unrelated_names(layout.data):
            _make_private(layout.data)
            hide_from_git(layout.data)
        elif _has_unrelated_tmp(layout):
            raise StoreError(
                f"cannot use {layout.data} as the data directory: the files in {layout.tmp} would be deleted"
                "\nhint: choose an empty directory with `--data`"
            )
        persistent = (layout.modules, layout.pinned, layout.quarantine, layout.evidence, layout.sumdb)
        for directory in (*persistent, layout.tmp):
            if _make_directory(directory):
                _check_directory(directory)
        for path in (layout.sumdb, layout.index):  # An older release may have left these accessible to other users.
            with suppress(FileNotFoundError):
                _make_private(path)
        if len({path.stat().st_dev for path in (layout.tmp, layout.modules) if path.exists()}) > 1:
            raise StoreError(f"{layout.tmp} and {layout.modules} must be on the same file system")
    except OSError as error:
        hint = "\nhint: fix the problem, or choose another directory with `--data`"
        raise StoreError(f"{fs.store_error('use the data directory', layout.data, error)}{hint}") from error


def _has_unrelated_tmp(layout: Layout) -> bool:
    """Return whether `tmp/` has files although no store has ever been opened here. Raises OSError."""
    has_files = layout.tmp.is_dir() and bool(significant_names(layout.tmp))
    return has_files and not any((layout.data / name).exists() for name in _OPENED_STORE_NAMES)


@contextmanager
def handing_over(data: Path) -> Iterator[None]:
    """Give the owner of `data` whatever root creates there during the block, as in a command run with `sudo`."""
    before = set(significant_names(data))
    try:
        yield
    finally:
        with suppress(FileNotFoundError):  # The command may have deleted the directory.
            for name in filter(_KNOWN_NAMES.fullmatch, set(significant_names(data)) - before):
                _hand_over_tree(data / name, data)


def _hand_over_tree(path: Path, data: Path) -> None:
    """Hand over a directory after its contents, because its new owner could replace them with links."""
    with suppress(FileNotFoundError):
        status = path.lstat()
        is_directory = stat.S_ISDIR(status.st_mode)
        if status.st_uid == 0 and (is_directory or status.st_nlink == 1):  # A hard link may lead to any file.
            for child in path.iterdir() if is_directory else ():
                _hand_over_tree(child, data)
            hand_over(path, data)


def significant_names(directory: Path) -> list[str]:
    """Return the sorted names in `directory`, except those that other programs leave everywhere. Raises OSError."""
    names = sorted(os.listdir(directory))  # noqa: PTH208
    return [name for name in names if _KNOWN_NAMES.fullmatch(name) or not _CLUTTER.fullmatch(name)]


def unrelated_names(directory: Path) -> list[str]:
    """Return the significant names in `directory` that p2pmods never creates. Raises OSError."""
    return [name for name in significant_names(directory) if not _KNOWN_NAMES.fullmatch(name)]


def _make_directory(directory: Path) -> bool:
    """Create `directory`. Return False if it is missing and the disk is not writable. Raises OSError."""
    try:
        directory.mkdir(mode=0o700)
    except FileExistsError:
        return True
    except OSError as error:
        if not fs.is_unwritable_error(error):
            raise
        return os.path.lexists(directory)
    return True


def _check_directory(path: Path) -> None:
    status = os.lstat(path)
    if stat.S_ISLNK(status.st_mode):
        raise StoreError(
            f"{path} is a symbolic link, which is not allowed inside the data directory"
            f"\nhint: remove the link; to use another disk, make {path.parent} itself a link"
        )
    if not stat.S_ISDIR(status.st_mode):
        raise StoreError(f"{path} is not a directory\nhint: remove it, or choose another directory with `--data`")
    if hasattr(os, "geteuid") and status.st_uid != os.geteuid():
        raise StoreError(
            f"{path} is owned by user {status.st_uid}, not by you (user {os.geteuid()})"
            "\nhint: run as that user, or choose another directory with `--data`"
        )


def _make_private(path: Path) -> None:
    """Remove group and other permissions from `path`, unless the disk is not writable. Raises OSError."""
    mode = stat.S_IMODE(path.stat().st_mode)
    if os.name != "nt" and mode & 0o077:
        try:
            path.chmod(mode & 0o700)
        except OSError as error:
            if not fs.is_unwritable_error(error):
                raise


def lock(layout: Layout) -> Lock:
    """Lock the store so that no second node opens it. Raises StoreInUse, which names the owner, or StoreError.

    The operating system releases the lock however the process exits, so a stale lock file is harmless.
    """
    try:
        acquired = acquire_lock(layout.data)
    except LockTaken:
        owner = _describe_owner(layout)
        raise StoreInUse(
            f"{layout.data} is in use by {owner}\nhint: stop that process, or choose another directory with `--data`"
        ) from None
    except OSError as error:
        raise fs.store_error("lock", layout.data, error) from error
    except NotImplementedError as error:
        raise StoreError(
            f"cannot lock {layout.data}: {error}\nhint: choose a directory on a local disk with `--data`"
        ) from error
    try:
        fs.write_atomic(layout.data / _PID_FILE, f"{os.getpid()}\n".encode(), scratch=layout.tmp, is_synced=False)
    except OSError:
        fs.remove(layout.data / _PID_FILE)  # Naming no owner is better than naming a process that has exited.
    return acquired


def _describe_owner(layout: Layout) -> str:
    pid = recorded_owner(layout.data)
    return f"p2pmods process {pid}" if pid else "another p2pmods process"


def recorded_owner(data: Path) -> int | None:
    """Return the ID of the process that last locked `data`, if it is known. That process may have exited."""
    with suppress(OSError, ValueError):
        return int((data / _PID_FILE).read_bytes()[:20])
    with suppress(UserError):
        return read_node_json(data, lambda fields: int(fields["pid"]))
    return None


def reason_not_to_delete(data: Path) -> str | None:
    """Return why `data` must not be deleted, or None if it is a data directory that only p2pmods uses."""
    if data.is_symlink():
        command = command_line("p2pmods", "uninstall", "--data", os.path.realpath(data))
        return f"because it is a symbolic link\nhint: to delete its target, run `{command}`"
    names = significant_names(data)
    is_used = any(map(_DISTINCTIVE_NAMES.fullmatch, names))
    if foreign := unrelated_names(data):
        more = f" and {len(foreign) - 3} more" if len(foreign) > 3 else ""
        known_names_note = (
            f"; p2pmods created only {', '.join(filter(_KNOWN_NAMES.fullmatch, names))}" if is_used else ""
        )
        return (
            f"because it contains unrelated files: {', '.join(map(printable, foreign[:3]))}{more}{known_names_note}"
        )
    return None if is_used else "because no node has ever used it"


def delete(data: Path, *, keep: str | None = None) -> None:
    """Delete a data directory, except for the file named `keep`.

    Raises StoreInUse if the directory is locked. If some entries cannot be deleted, deletes all the others and raises
    OSError for the first.
    """
    if is_locked(data):
        raise StoreInUse(f"{data} is in use by {_describe_owner(Layout(data))}")
    if any(map(is_locked, parallel_directories(data))):
        raise StoreInUse(f"{data} is in use by another p2pmods command")
    for path in data.iterdir():
        if path.name != keep and not fs.remove(path):
            fs.remove_tree(path)
    fallback = fs.fallback_directory(data)
    if fs.is_private_directory(fallback):
        fs.remove_tree(fallback)
    for path in data.iterdir():
        if path.name != keep:
            shutil.rmtree(path) if path.is_dir() else path.unlink()
    with suppress(OSError):  # This fails if a file was kept, or if the directory is a mount point.
        data.rmdir()


def clear_tmp(layout: Layout) -> None:
    """Remove the files that a crash left in `tmp/`. The caller must hold the lock."""
    for path in list(layout.tmp.iterdir()) if layout.tmp.is_dir() else ():
        if not fs.remove(path):
            shutil.rmtree(path, ignore_errors=True)
