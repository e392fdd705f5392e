"""File operations of the store, and `store_error`, which turns an OSError into a StoreError.

Every disk operation of a commit goes through this module, so that a test can make each step fail.
"""

from __future__ import annotations

import errno
import hashlib
import os
import shutil
import stat
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final

from p2pmods.errors import StoreError, printable
from p2pmods.system.files import open_file
from p2pmods.system.files import pread as pread
from p2pmods.system.files import pwrite as pwrite
from p2pmods.system.files import rename as rename
from p2pmods.system.files import sync as sync
from p2pmods.system.files import sync_directory as sync_directory
from p2pmods.system.files import unlink as unlink
from p2pmods.system.files import write_whole as write_whole

if TYPE_CHECKING:
    from collections.abc import Iterator

WINDOW: Final = 1 << 20  # bytes read at once when a whole file is read
HAS_CTIME: Final = os.name != "nt"  # fstat and lstat give different ones there from Python 3.12 on
_NONBLOCK: Final = getattr(os, "O_NONBLOCK", 0)  # opening a FIFO must not block
_READ_FLAGS: Final = os.O_RDONLY | _NONBLOCK
_NO_LINK: Final = getattr(os, "O_NOFOLLOW", 0)
_APPEND_FLAGS: Final = os.O_WRONLY | os.O_APPEND | os.O_CREAT | _NO_LINK | _NONBLOCK
_CREATE_FLAGS: Final = os.O_RDWR | os.O_CREAT | os.O_EXCL | _NO_LINK
_CAUSES: Final = {
    errno.ENOSPC: "the disk is full (no space or inodes left on device)",
    errno.EDQUOT: "disk quota exceeded",
    errno.EROFS: "read-only file system",
    errno.EACCES: "permission denied",
    errno.EPERM: "operation not permitted",
    errno.EIO: "disk I/O error",
    errno.EMFILE: "too many open files (see `ulimit -n`)",
    errno.ENFILE: "too many open files in system",
    errno.ENAMETOOLONG: "file name too long",
}


_TAKES_NO_WRITES: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EACCES, errno.EPERM, errno.EIO})


def takes_no_writes(error: OSError) -> bool:
    """Whether a disk with this `error` (full, over quota, read-only, no permission) may still be readable."""
    return error.errno in _TAKES_NO_WRITES


def store_error(doing: str, path: Path, error: OSError) -> StoreError:
    """One line: what could not be done with `path`, and why."""
    cause = _CAUSES.get(error.errno or 0) or error.strerror or str(error)
    return StoreError(f"cannot {doing} {printable(str(path))}: {cause}")


def fingerprint(status: os.stat_result) -> str:
    """Inode, size, mtime and ctime: while they are unchanged, a verified file need not be read again.

    Text, because an inode number may exceed SQLite's 64-bit signed integers.
    """
    return kept_fingerprint(f"{status.st_ino}:{status.st_size}:{status.st_mtime_ns}:{status.st_ctime_ns}")


def kept_fingerprint(text: str) -> str:
    """The part of a fingerprint, also of one kept earlier, that tells something here."""
    return text if HAS_CTIME else ":".join(text.split(":")[:3])


def is_regular(status: os.stat_result) -> bool:
    return stat.S_ISREG(status.st_mode)


def create(path: Path) -> int:
    """Create a file that must not exist; a descriptor to write and read it. Raises OSError."""
    return open_file(path, _CREATE_FLAGS, 0o600)


def open_to_append(path: Path) -> int:
    """A descriptor to append to a file, created if missing. Raises OSError."""
    return open_file(path, _APPEND_FLAGS, 0o600)


def open_regular(path: Path | str, *, follow_links: bool = False) -> tuple[int, os.stat_result]:
    """A descriptor to read `path`, and its status. Raises OSError; ELOOP when it is not a regular file."""
    descriptor = open_file(path, _READ_FLAGS if follow_links else _READ_FLAGS | _NO_LINK)
    try:
        status = os.fstat(descriptor)
        if not is_regular(status):
            raise OSError(errno.ELOOP, "not a regular file", str(path))
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor, status


def stream_regular(path: Path | str) -> BinaryIO:
    """Open the regular file at `path` for reading, following links. Raises OSError."""
    return os.fdopen(open_regular(path, follow_links=True)[0], "rb")


def is_inside(root: Path, path: Path) -> bool:
    """Whether `path` is a regular file below `root`, and no link leads there from `root` on."""
    level = root
    try:
        for name in path.parent.relative_to(root).parts:
            level /= name
            if not stat.S_ISDIR(os.lstat(level).st_mode):
                return False
        return is_regular(os.lstat(path))
    except (OSError, ValueError):
        return False


def write_all(descriptor: int, data: bytes) -> None:
    """Write all of `data`, repeating short writes. Raises OSError."""
    view = memoryview(data)
    while view:
        written = os.write(descriptor, view)
        if written <= 0:
            raise OSError(errno.EIO, "short write")
        view = view[written:]


def windows(descriptor: int) -> Iterator[bytes]:
    """The whole file behind `descriptor`, in order, in pieces of at most WINDOW bytes. Raises OSError."""
    offset = 0
    while part := pread(descriptor, offset, WINDOW):
        offset += len(part)
        yield part


def elsewhere(data: Path) -> Path:
    """This user's directory in /dev/shm or the system's temporary directory, for when the disk of `data` is full.

    Check `is_ours` before reading from it.
    """
    user = os.getuid() if hasattr(os, "getuid") else "me"
    name = hashlib.sha256(os.path.realpath(data).encode(errors="surrogateescape")).hexdigest()[:16]
    shared = Path("/dev/shm")  # noqa: S108 - others may write there, so owner and mode are checked
    root = shared if shared.is_dir() and os.access(shared, os.W_OK) else Path(tempfile.gettempdir())
    return root / f"p2pmods-{user}-{name}"


def is_ours(directory: Path) -> bool:
    """Whether `directory` is a real directory, not a link, that only this user can access."""
    try:
        status = os.lstat(directory)
    except OSError:
        return False
    if sys.platform != "win32" and (status.st_uid != os.geteuid() or status.st_mode & 0o077):
        return False
    return stat.S_ISDIR(status.st_mode)


def remove(path: Path) -> bool:
    """Remove the file; False when it did not exist or could not be removed."""
    try:
        unlink(path)
    except OSError:
        return False
    return True


def remove_tree(directory: Path) -> None:
    """Remove a directory tree, read-only entries too. What cannot be removed stays."""
    for parent, names, files in os.walk(directory):
        for name in (*names, *(files if os.name == "nt" else ())):  # only Windows refuses to remove read-only files
            entry = Path(parent, name)
            with suppress(OSError):  # somebody else may remove it at the same time
                if not entry.is_symlink():
                    entry.chmod(entry.stat().st_mode | stat.S_IRWXU)
    shutil.rmtree(directory, ignore_errors=True)


def make_directories(root: Path, directory: Path, *, mode: int = 0o700, is_synced: bool = True) -> None:
    """Create `directory` below `root`, syncing each new level. Raises OSError; ELOOP when a level is a link."""
    level = root
    for name in directory.relative_to(root).parts:
        parent, level = level, level / name
        try:
            os.mkdir(level, mode)  # noqa: PTH102
        except FileExistsError:
            if not stat.S_ISDIR(os.lstat(level).st_mode):
                raise OSError(errno.ELOOP, "expected a directory, found a file or symbolic link") from None
        else:
            if is_synced:
                sync_directory(parent)


class SharedDescriptor:
    """A file descriptor that closes when the last reference to this object is gone."""

    __slots__ = ("_number",)

    def __init__(self, number: int) -> None:
        self._number = number

    def __del__(self) -> None:
        os.close(self._number)

    def again(self) -> int:
        """A duplicate, which the caller closes. Raises StoreError."""
        try:
            return os.dup(self._number)
        except OSError as error:
            raise StoreError(f"cannot open file for upload: {error.strerror}") from error

    def read(self, offset: int, length: int) -> bytes:
        """Raises OSError."""
        return pread(self._number, offset, length)
