"""Open, read, write, sync, rename and remove files with the same behavior on every operating system.

With these functions, an open file can be renamed, replaced and removed, and several threads can read it at once.
Windows supports that, but not through the `os` module. This module hides that difference from the rest of the code.

On macOS, `os.fsync` only hands data to the drive, which may lose or reorder it in a power failure. A full flush takes
about 20 ms, so *replaceable* files, which can be downloaded again, do without. Any later full flush on the same drive
makes them durable too. See F_FULLFSYNC and F_BARRIERFSYNC in macOS's fcntl(2).
"""

from __future__ import annotations

import errno
import os
import re
import stat
import sys
import time
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final

from p2pmods.base.system.paths import true_path

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

# Seconds to wait for a virus scanner or indexer to release a file, as in Go's robustio.
FILE_IN_USE_TIMEOUT: Final = 2.0
_FILE_IN_USE_ERRORS: Final = (5, 32)  # ERROR_ACCESS_DENIED, ERROR_SHARING_VIOLATION
_NETWORK_FILE_SYSTEMS: Final = re.compile(
    r"nfs\d*|cifs|smb\w*|9p|afs|afpfs|webdav|ceph|lustre|beegfs|fuse\.(sshfs|s3fs|rclone|glusterfs)"
)
_F_BARRIERFSYNC: Final = 85  # macOS; Python has no name for it
_UNSUPPORTED: Final = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL)  # The first two differ on macOS.
_OCTAL: Final = re.compile(r"\\([0-7]{3})")

if sys.platform == "win32":
    import ctypes
    import msvcrt
    import struct
    from ctypes import wintypes

    # https://learn.microsoft.com/windows/win32/api/fileapi/nf-fileapi-createfilew
    _READ, _WRITE, _APPEND = 0x80000000, 0x40000000, 0x4  # GENERIC_READ, GENERIC_WRITE, FILE_APPEND_DATA
    _SHARED: Final = 0x7  # FILE_SHARE_READ, FILE_SHARE_WRITE, and FILE_SHARE_DELETE, which allows renaming too
    _CREATE_NEW, _CREATE_ALWAYS, _OPEN_EXISTING, _OPEN_ALWAYS, _TRUNCATE_EXISTING = range(1, 6)
    _DELETE: Final = 0x10000  # the right to rename or remove
    _OPEN_REPARSE_POINT: Final = 0x200000  # FILE_FLAG_OPEN_REPARSE_POINT
    _DISPOSITION_EX, _RENAME_EX = 21, 22  # FILE_INFO_BY_HANDLE_CLASS
    # flags for both classes: act with POSIX semantics, which frees the name even if the file is open
    _POSIX_SEMANTICS: Final = 0x3
    _NORMAL: Final = 0x80  # FILE_ATTRIBUTE_NORMAL
    _INVALID: Final = wintypes.HANDLE(-1).value
    _END_OF_FILE: Final = 38  # ERROR_HANDLE_EOF
    _MAX_IO_SIZE: Final = 1 << 30  # bytes per call, because the counts have 32 bits

    class _Overlapped(ctypes.Structure):
        """The Win32 OVERLAPPED structure, used here only for its file offset."""

        _fields_ = (
            ("internal", ctypes.c_void_p),
            ("internal_high", ctypes.c_void_p),
            ("low", wintypes.DWORD),
            ("high", wintypes.DWORD),
            ("event", wintypes.HANDLE),
        )

    _kernel = ctypes.WinDLL("kernel32", use_last_error=True)
    _kernel.CreateFileW.restype = wintypes.HANDLE
    _kernel.CreateFileW.argtypes = (
        wintypes.LPCWSTR,
        wintypes.DWORD,
        wintypes.DWORD,
        wintypes.LPVOID,
        wintypes.DWORD,
        wintypes.DWORD,
        wintypes.HANDLE,
    )
    _kernel.CloseHandle.argtypes = (wintypes.HANDLE,)
    _kernel.SetFileInformationByHandle.argtypes = (wintypes.HANDLE, ctypes.c_int, wintypes.LPVOID, wintypes.DWORD)
    for _function in (_kernel.ReadFile, _kernel.WriteFile):
        _function.argtypes = (
            wintypes.HANDLE,
            wintypes.LPVOID,
            wintypes.DWORD,
            wintypes.LPDWORD,
            ctypes.POINTER(_Overlapped),
        )

    def open_file(path: Path | str, flags: int, _mode: int = 0o777) -> int:
        """Open a file like `os.open`, but allow it to be renamed or removed while it is open."""
        access = _WRITE if flags & os.O_WRONLY else _READ | _WRITE if flags & os.O_RDWR else _READ
        if flags & os.O_APPEND:
            access = _APPEND
        disposition = _TRUNCATE_EXISTING if flags & os.O_TRUNC else _OPEN_EXISTING
        if flags & os.O_CREAT:
            disposition = _CREATE_ALWAYS if flags & os.O_TRUNC else _OPEN_ALWAYS
            disposition = _CREATE_NEW if flags & os.O_EXCL else disposition
        handle = _kernel.CreateFileW(str(path), access, _SHARED, None, disposition, _NORMAL, None)
        if handle == _INVALID:
            raise _last_error(path)
        try:
            return msvcrt.open_osfhandle(handle, flags & os.O_APPEND | os.O_NOINHERIT)
        except BaseException:
            _kernel.CloseHandle(handle)
            raise

    def _read_at(descriptor: int, offset: int, length: int) -> bytes:
        buffer, count = ctypes.create_string_buffer(min(length, _MAX_IO_SIZE)), wintypes.DWORD()
        overlapped = _Overlapped(low=offset & 0xFFFFFFFF, high=offset >> 32)
        succeeded = _kernel.ReadFile(msvcrt.get_osfhandle(descriptor), buffer, len(buffer), count, overlapped)
        if not succeeded and ctypes.get_last_error() != _END_OF_FILE:
            raise _last_error()
        return ctypes.string_at(buffer, count.value)

    def _write_at(descriptor: int, offset: int, data: memoryview) -> int:
        part, count = bytes(data[:_MAX_IO_SIZE]), wintypes.DWORD()
        overlapped = _Overlapped(low=offset & 0xFFFFFFFF, high=offset >> 32)
        if not _kernel.WriteFile(msvcrt.get_osfhandle(descriptor), part, len(part), count, overlapped):
            raise _last_error()
        return count.value

    def _replace(source: Path, target: Path) -> None:
        try:
            os.replace(source, target)  # noqa: PTH105
        except PermissionError:  # MoveFileEx cannot replace an open file.
            name = str(target.absolute()).encode("utf-16-le", "surrogatepass")
            if not _set_file_information(
                source, _RENAME_EX, struct.pack("IPI", _POSIX_SEMANTICS, 0, len(name)) + name + bytes(2)
            ):
                raise

    def _unlink(path: Path) -> None:
        if not _set_file_information(path, _DISPOSITION_EX, struct.pack("I", _POSIX_SEMANTICS)):
            os.unlink(path)  # noqa: PTH108

    def _set_file_information(path: Path, kind: int, information: bytes) -> bool:
        """Call SetFileInformationByHandle and return whether it succeeded.

        NTFS supports the two information classes used here, but FAT and most network shares do not.
        """
        handle = _kernel.CreateFileW(str(path), _DELETE, _SHARED, None, _OPEN_EXISTING, _OPEN_REPARSE_POINT, None)
        if handle == _INVALID:
            return False
        succeeded = _kernel.SetFileInformationByHandle(handle, kind, information, len(information))
        _kernel.CloseHandle(handle)
        return bool(succeeded)

    def _last_error(path: Path | str | None = None) -> OSError:
        code = ctypes.get_last_error()
        return OSError(None, ctypes.FormatError(code), None if path is None else str(path), code)

else:

    def open_file(path: Path | str, flags: int, mode: int = 0o777) -> int:
        """Open a file like `os.open`."""
        return os.open(path, flags, mode)

    def _read_at(descriptor: int, offset: int, length: int) -> bytes:
        return os.pread(descriptor, length, offset)

    def _write_at(descriptor: int, offset: int, data: memoryview) -> int:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.write(descriptor, data)

    def _replace(source: Path, target: Path) -> None:
        os.replace(source, target)  # noqa: PTH105

    def _unlink(path: Path) -> None:
        os.unlink(path)  # noqa: PTH108


def open_for_reading(path: Path) -> BinaryIO:
    """Like `path.open("rb")`, but allow the file to be replaced or removed while it is open. Raises OSError."""
    return open(path, "rb", opener=open_file)


class NotRegularFile(OSError):
    """A directory, a socket or a pipe, which would block, is in the place of a file."""


def read_regular(path: Path, size: int) -> bytes:
    """Return the first `size` bytes of a regular file, or of a device such as /dev/null. Raises OSError."""
    if stat.S_IFMT(path.stat().st_mode) not in (stat.S_IFREG, stat.S_IFCHR):
        raise NotRegularFile(errno.EINVAL, "not a regular file", str(path))
    with open_for_reading(path) as file:
        return file.read(size)


def rename(source: Path, target: Path) -> None:
    """Like `os.replace`, but also work on Windows while the file is open."""
    _retry_while_in_use(lambda: _replace(source, target))


def unlink(path: Path) -> None:
    """Like `os.unlink`, but also work on Windows while the file is open."""
    _retry_while_in_use(lambda: _unlink(path))


def _retry_while_in_use(attempt: Callable[[], None]) -> None:
    """Call `attempt`, retrying with backoff while Windows reports that another program is using the file."""
    deadline, pause = time.monotonic() + FILE_IN_USE_TIMEOUT, 0.001
    while True:
        try:
            return attempt()
        except OSError as error:
            if getattr(error, "winerror", None) not in _FILE_IN_USE_ERRORS or time.monotonic() > deadline:
                raise
        time.sleep(pause)
        pause = min(2 * pause, FILE_IN_USE_TIMEOUT / 10)


def sync(descriptor: int, *, is_replaceable: bool = False) -> None:
    """Flush the file so that it survives a power loss. If it `is_replaceable`, it need only precede later writes.

    If this raises OSError, discard the file, because a retry may falsely report success.
    """
    if sys.platform == "darwin":
        import fcntl

        try:
            fcntl.fcntl(descriptor, _F_BARRIERFSYNC if is_replaceable else fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:  # A network share may not support it.
                raise
        else:
            return
    os.fsync(descriptor)


def sync_directory(path: Path, *, is_replaceable: bool = False) -> None:
    """Flush renames in the directory `path`, except on Windows, which cannot do so. Raises OSError."""
    if sys.platform != "win32":
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            if is_replaceable:  # No later write depends on the order.
                os.fsync(descriptor)
            else:
                sync(descriptor)
        finally:
            os.close(descriptor)


def other_owner(directory: Path) -> tuple[int, int] | None:
    """Return the user and group IDs of `directory` if this process is root and another user owns it."""
    if sys.platform != "win32" and os.geteuid() == 0:
        with suppress(OSError):
            if (status := directory.stat()).st_uid != 0:
                return status.st_uid, status.st_gid
    return None


def hand_over(file: Path | int, directory: Path) -> None:
    """Give a file that root has created, or its descriptor, to the owner of `directory`. Links are not followed."""
    if sys.platform != "win32" and (owner := other_owner(directory)):
        with suppress(PermissionError):  # The file system has no owners, or does not trust root.
            os.chown(file, *owner, follow_symlinks=isinstance(file, int))


def copy_access(source: Path, descriptor: int, mode: int) -> None:
    """Give a new file `mode` and, if permitted, the owner, group and ACL of `source`. Raises OSError."""
    if sys.platform == "linux":
        with suppress(OSError):  # The file system may not have extended attributes.
            for name in os.listxattr(source):
                with suppress(PermissionError):
                    os.setxattr(descriptor, name, os.getxattr(source, name))
    if sys.platform != "win32":
        status = source.stat()
        with suppress(PermissionError):  # Only root may name another user, or a group that it is not in.
            os.fchown(descriptor, status.st_uid, status.st_gid)
        os.fchmod(descriptor, mode)


@contextmanager
def edit_lock(path: Path, timeout: float) -> Iterator[None]:
    """Keep other commands from editing `path`, with a lock file that exists only meanwhile. Raises OSError."""
    import filelock

    lock = path.with_name(f"{path.name}.lock")
    with filelock.FileLock(lock, timeout=timeout, mode=0o600):
        try:
            hand_over(lock, lock.parent)
            yield
        finally:
            with suppress(OSError):
                lock.unlink()  # A waiting process notices this, and locks a new file.


def write_atomic(
    path: Path,
    data: bytes,
    *,
    scratch: Path | None = None,
    is_synced: bool = True,
    is_replaceable: bool = False,
    finish: Callable[[int], None] | None = None,
) -> None:
    """Atomically replace `path` with `data`, readable only by its owner. Raises OSError.

    The temporary file is created in the directory `scratch`, or else next to `path`. Pass `is_synced=False` for a
    file that can be regenerated, and see `sync` for `is_replaceable`. `finish` gets the descriptor just before the
    file takes the place of `path`. A file that root writes belongs to the owner of its directory.
    """
    temporary = (scratch or path.parent) / f".{path.name[:100]}.{os.urandom(8).hex()}"
    descriptor = open_file(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        try:
            hand_over(descriptor, path.parent)
            pwrite(descriptor, 0, data)
            if is_synced:
                sync(descriptor, is_replaceable=is_replaceable)
            if finish is not None:
                finish(descriptor)
        finally:
            os.close(descriptor)
        rename(temporary, path)
    except BaseException:
        with suppress(OSError):
            unlink(temporary)
        raise


def modified_at(path: Path | str) -> int:
    """Return the modification time in nanoseconds, or 0 if `path` is missing."""
    try:
        return os.stat(path).st_mtime_ns  # noqa: PTH116  # A hot path, and Path.stat is slower.
    except OSError:
        return 0


def pread(descriptor: int, offset: int, length: int) -> bytes:
    """Read `length` bytes at `offset`, or fewer at the end of the file. Raises OSError."""
    parts = []
    while length > 0:
        part = _read_at(descriptor, offset, length)
        if not part:
            break
        parts.append(part)
        offset += len(part)
        length -= len(part)
    return parts[0] if len(parts) == 1 else b"".join(parts)


def pwrite(descriptor: int, offset: int, data: bytes) -> None:
    """Write all of `data` at `offset`, repeating short writes. Concurrent reads are safe. Raises OSError."""
    view = memoryview(data)
    while view:
        written = _write_at(descriptor, offset, view)
        if written <= 0:
            raise OSError(errno.EIO, "short write")
        view = view[written:]
        offset += written


def fallback_directory(data: Path) -> Path:
    """Return the directory to use when the disk of the data directory `data` is full.

    It is specific to this user, and is in /dev/shm or the system's temporary directory. Check it with
    `is_private_directory` before reading from it.
    """
    import hashlib  # Imported late, because they are slow to load.
    import tempfile

    user = os.getuid() if hasattr(os, "getuid") else "me"
    name = hashlib.sha256(str(true_path(data)).encode(errors="surrogateescape")).hexdigest()[:16]
    shared = Path("/dev/shm")  # noqa: S108  # World-writable, so callers check the owner and mode.
    root = shared if shared.is_dir() and os.access(shared, os.W_OK) else Path(tempfile.gettempdir())
    return root / f"p2pmods-{user}-{name}"


def is_private_directory(directory: Path) -> bool:
    """Return whether `directory` is a real directory, not a link, that only this user can access."""
    try:
        status = os.lstat(directory)
    except OSError:
        return False
    if sys.platform != "win32" and (status.st_uid != os.geteuid() or status.st_mode & 0o077):
        return False
    return stat.S_ISDIR(status.st_mode)


def network_file_system_type(directory: Path, mounts: Path = Path("/proc/self/mountinfo")) -> str | None:
    """Return the type of network file system that `directory` is on, or None if it is local or unknown."""
    path = true_path(directory)
    if str(path).startswith("\\\\"):
        return "a Windows share"
    deepest, kind = Path(), ""
    for point, point_kind in _mount_points(mounts):
        if path.is_relative_to(point) and len(point.parts) >= len(deepest.parts):
            deepest, kind = point, point_kind
    return kind if _NETWORK_FILE_SYSTEMS.fullmatch(kind) else None


def _mount_points(mounts: Path) -> Iterator[tuple[Path, str]]:
    """Yield each mount point with its file system type: from the table `mounts` on Linux, else from psutil."""
    try:
        lines = mounts.read_text("utf-8", "surrogateescape").splitlines()
    except OSError:
        import psutil

        with suppress(OSError):
            # On Windows, psutil queries every drive, and `resolve` has already turned a mapped drive into its share.
            for partition in () if psutil.WINDOWS else psutil.disk_partitions(all=True):
                # macOS mounts a share at /home or /Users/x below the data volume, and links to it from the root.
                point = re.sub(r"^/System/Volumes/Data(?=/)", "", partition.mountpoint)
                yield from ((Path(name), partition.fstype) for name in {partition.mountpoint, point})
        return
    for line in lines:  # proc(5): ID, parent, device, root, mount point, options, …, -, type, source, options
        fields, _, rest = line.partition(" - ")
        yield Path(_OCTAL.sub(lambda match: chr(int(match[1], 8)), fields.split(" ")[4])), rest.split(" ")[0]


def read_sysfs_value(path: Path) -> str:
    """Return the first 64 characters of a small file, stripped, or "" if it cannot be read."""
    try:
        return path.read_text("ascii", "replace")[:64].strip()
    except OSError:
        return ""
