"""A file while it is received: written, synced, verified from disk, then committed or discarded."""

from __future__ import annotations

import errno
import os
import sys
import tempfile
import uuid
from contextlib import suppress
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Final, Self, cast

from p2pmods.errors import StoreError
from p2pmods.store.datadir import fs
from p2pmods.store.space import is_low_on_space

if TYPE_CHECKING:
    from types import TracebackType

MAX_IN_MEMORY: Final = 128 << 20  # bytes of one file that are kept in memory only to save disk space


class TempFile:
    """A sink in DATA/tmp, written in order or at any offset.

    When that disk is full, the file moves (spills) to the system's temporary directory, and if that is full too, to
    memory (Linux only). Then `trouble` says why; the bytes can still be verified and passed on through `pread` or
    `open`, but not committed. Leaving the `with` block discards a file that was not committed. Not thread-safe.

    `shortage` is the reason why the disk should not be used although it is not full yet. The file then starts in the
    system's temporary directory if that has plenty of space, or else in memory. It only uses a disk that is low on
    space if it is too large for memory, or if the system has no in-memory files.
    """

    __slots__ = ("_closed", "_descriptor", "_max_size", "_spill", "_spills", "path", "size", "synced", "trouble")

    def __init__(self, directory: Path, shortage: str | None = None) -> None:
        self.path: Path = _name_in(directory)
        self.size = 0
        self.synced = False
        self.trouble: StoreError | None = None
        self._spill: IO[bytes] | None = None
        self._spills = [_on_disk, _in_memory]  # places not tried yet
        self._descriptor = -1
        self._closed = False
        self._max_size = sys.maxsize  # beyond which the file moves to the next place
        if shortage is not None:
            if not _has_room_in_system_temp():
                self._spills.insert(0, _in_memory)
                self._max_size = MAX_IN_MEMORY
            with suppress(StoreError):  # Use the reserve if there is no other place.
                self._go_elsewhere(StoreError(shortage))
                return
        try:
            self._descriptor = fs.create(self.path)
        except OSError as error:
            self._go_elsewhere(fs.store_error("create", self.path, error))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.discard()

    def write(self, data: bytes) -> None:
        """Append. Raises StoreError when no disk of this machine takes the bytes."""
        self.write_at(self.size, data)

    def write_at(self, offset: int, data: bytes) -> None:
        """Write at `offset`; a gap before it reads as zeros. Raises StoreError as `write` does."""
        self.synced = False
        if self.trouble is not None and offset + len(data) > self._max_size:
            self._max_size = sys.maxsize
            with suppress(StoreError):  # The file stays where it is.
                self._go_elsewhere(self.trouble)
        while True:
            try:
                fs.pwrite(self._descriptor, offset, data)
                break
            except OSError as error:
                self._go_elsewhere(fs.store_error("write", self.path, error))
        self.size = max(self.size, offset + len(data))

    def cut(self, size: int) -> None:
        """Truncate to `size` bytes if longer. Raises StoreError."""
        if size < self.size:
            try:
                os.ftruncate(self._descriptor, size)
            except OSError as error:
                raise fs.store_error("truncate", self.path, error) from error
            self.size, self.synced = size, False

    def restart(self) -> None:
        """Truncate to zero, for another source. Raises StoreError.

        A file with another hard link (kept as evidence) is left intact, and a new one is created.
        """
        try:
            if self._spill is None and os.fstat(self._descriptor).st_nlink > 1:
                self._create_new_file()
            os.ftruncate(self._descriptor, 0)
        except OSError as error:
            raise fs.store_error("truncate", self.path, error) from error
        self.size = 0
        self.synced = False

    def _create_new_file(self) -> None:
        """By another name, as Windows may keep the old one while somebody reads the file. Raises OSError."""
        old, fresh = self.path, _name_in(self.path.parent)
        descriptor = fs.create(fresh)
        os.close(self._descriptor)
        self._descriptor, self.path = descriptor, fresh
        fs.remove(old)

    def pread(self, offset: int, length: int) -> bytes:
        """Up to `length` bytes from `offset`, fewer only at the end. Raises StoreError."""
        if self._closed:
            raise StoreError(f"{self.path} is already closed")
        try:
            return fs.pread(self._descriptor, offset, length)
        except OSError as error:
            raise fs.store_error("read", self.path, error) from error

    def sync(self) -> None:
        """fsync before the bytes are verified. Raises StoreError, also when the file has the wrong length.

        After an error only `discard` is allowed. Does nothing for a spilled file.
        """
        if self.synced or self._spill is not None:
            return
        try:
            length = os.fstat(self._descriptor).st_size
            if length != self.size:
                raise StoreError(f"{self.path}: size on disk is {length} bytes, but {self.size} bytes were written")
            fs.sync(self._descriptor)
        except OSError as error:
            self.discard()
            raise fs.store_error("sync", self.path, error) from error
        self.synced = True

    def open(self) -> int:
        """A duplicate descriptor, at any file position; it outlives `discard`. Raises StoreError."""
        if self._closed:  # the descriptor's number may be reused by now
            raise StoreError(f"{self.path} is already closed")
        try:
            return os.dup(self._descriptor)
        except OSError as error:
            raise fs.store_error("open", self.path, error) from error

    def check_identity(self) -> None:
        """Raises StoreError unless `path` is still the open file, with the length that was written."""
        try:
            ours, named = os.fstat(self._descriptor), os.lstat(self.path)
        except OSError as error:
            raise fs.store_error("stat", self.path, error) from error
        if (ours.st_ino, ours.st_dev) != (named.st_ino, named.st_dev) or ours.st_size != self.size:
            raise StoreError(f"{self.path} was modified by another process during the download")

    def move_to(self, target: Path) -> None:
        """Rename to `target` and close. On OSError nothing has changed."""
        fs.rename(self.path, target)
        self._close()

    def discard(self) -> None:
        """Close and remove the file. Does nothing after a commit or when called again."""
        if not self._closed:
            self._close()
            if self._spill is None:
                fs.remove(self.path)

    def _close(self) -> None:
        self._closed = True
        if self._spill is not None:
            self._spill.close()
        elif self._descriptor >= 0:
            os.close(self._descriptor)

    def _go_elsewhere(self, failure: StoreError) -> None:
        """Copy the bytes to the next place with room for them. Raises `failure` when there is none."""
        self.trouble = self.trouble or failure
        while self._spills:
            try:
                spill = self._spills.pop(0)()
            except OSError:
                continue
            try:
                self._copy_to(spill.fileno())
            except OSError:
                spill.close()
                continue
            if self._spill is not None:
                self._spill.close()
            elif self._descriptor >= 0:
                os.close(self._descriptor)
                fs.remove(self.path)
            self._descriptor, self._spill = spill.fileno(), spill
            return
        raise failure

    def _copy_to(self, descriptor: int) -> None:
        """Raises OSError."""
        offset = 0
        while offset < self.size and (part := fs.pread(self._descriptor, offset, min(fs.WINDOW, self.size - offset))):
            fs.write_all(descriptor, part)
            offset += len(part)


def _name_in(directory: Path) -> Path:
    return directory / f"{uuid.uuid4().hex}.part"


def _has_room_in_system_temp() -> bool:
    try:
        return not is_low_on_space(Path(tempfile.gettempdir()))
    except OSError:  # No temporary directory is writable.
        return False


def _on_disk() -> IO[bytes]:
    """Raises OSError."""
    spill: Any = tempfile.TemporaryFile(buffering=0, prefix="p2pmods-")  # noqa: SIM115 - the caller's to close
    return cast("IO[bytes]", spill)


def _in_memory() -> IO[bytes]:
    """Raises OSError."""
    if sys.platform != "linux":
        raise OSError(errno.ENOSYS, "in-memory files are not supported")
    return os.fdopen(os.memfd_create("p2pmods"), "r+b", buffering=0)
