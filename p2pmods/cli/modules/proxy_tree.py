"""A directory laid out as a Go module proxy, on a disk of which nothing is assumed.

It may be full, read-only, pulled out, or FAT, which has neither links nor a difference between `A` and `a`. The names
of module files suit FAT: their capitals are escaped, and go allows none of its reserved names. Whoever wrote the
disk before may have left forged files, links to elsewhere, and a million photos.
"""

from __future__ import annotations

import errno
import os
import re
import shutil
from contextlib import suppress
from typing import TYPE_CHECKING, Final, TypeVar

from p2pmods.errors import UserError, printable, words
from p2pmods.store.datadir import fs
from p2pmods.store.datadir.layout import VERSIONS, parse_names
from p2pmods.system.files import open_file

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from pathlib import Path

    from p2pmods.gomod.module import FileKey

MAX_ENTRIES: Final = 3_000_000  # names that are looked at to find the modules
PART: Final = ".part"  # what the name of a file ends with until it is whole
UNSYNCED: Final = 16 << 20  # bytes that the system may keep before the disk has them
T = TypeVar("T")
_ELEMENT: Final = re.compile(r"[a-z0-9_~!-][a-z0-9._~!-]*")  # of an escaped module path


class ProxyTree:
    """The tree at `root`, which exists. Names are relative, with slashes. All methods block."""

    def __init__(self, root: Path) -> None:
        """UserError when there is no such directory: a stick that is not plugged in, most likely."""
        if not root.is_dir():
            raise UserError(
                f"{printable(str(root))}: no such directory\nhint: connect the disk, or create the directory"
            )
        self.root = root.absolute()
        self._device = root.stat().st_dev
        self._unsynced: list[Path] = []
        self._unsynced_bytes = 0

    def check_writable(self) -> None:
        """UserError when it takes no files."""
        name = f"p2pmods{PART}"
        try:
            os.close(self._create(self.root / name))
        except OSError as error:
            raise UserError(f"cannot write to {self._shown}: {words(error)}") from error
        fs.remove(self.root / name)

    def check_room(self, files: Iterable[tuple[str, int]]) -> None:
        """UserError unless there is room for these files, by name and size, that are not there in this size."""
        block = self._doing("", lambda: os.statvfs(self.root).f_frsize) if hasattr(os, "statvfs") else 4096
        missing = sum(-(-length // block) * block for name, length in files if self._size(name) != length)
        free = self._doing("", lambda: shutil.disk_usage(self.root).free)
        if missing > free:
            from p2pmods.cli.terminal.output import size

            raise UserError(
                f"not enough space in {self._shown}: {size(missing)} needed, {size(free)} free"
                "\nhint: free up some space, or use a larger disk"
            )

    def read(self, name: str, limit: int) -> bytes:
        """The file's bytes; none when it is missing, a link, unreadable or longer than `limit`."""
        if not fs.is_inside(self.root, self.root / name):
            return b""
        try:
            descriptor, status = fs.open_regular(self.root / name)
        except OSError:
            return b""
        with os.fdopen(descriptor, "rb") as file, suppress(OSError):
            return file.read(limit) if status.st_size <= limit else b""
        return b""

    def has(self, name: str, pieces: Iterable[bytes]) -> bool:
        """Whether the file is there with exactly this content, and not behind a link to elsewhere."""
        if not fs.is_inside(self.root, self.root / name):
            return False
        try:
            descriptor, _ = fs.open_regular(self.root / name)
        except OSError:
            return False
        with os.fdopen(descriptor, "rb") as file, suppress(OSError):
            return all(file.read(len(piece)) == piece for piece in pieces) and not file.read(1)
        return False

    def write(self, name: str, pieces: Iterable[bytes]) -> None:
        """Put the file there, whole or not at all. UserError when the disk does not take it."""
        self._doing(name, lambda: self._write(self.root / name, pieces))

    def put(self, name: str, data: bytes) -> bool:
        """Write a small file, unless it is there already. Returns whether it was written."""
        if self.has(name, [data]):
            return False
        self.write(name, [data])
        return True

    def sync(self) -> None:
        """Return once the disk has all that was written. UserError when it does not take it.

        Many small files are synced together, as each alone would take a stick some ten milliseconds.
        """
        self._doing("", self._sync)

    def module_files(self, most: int = MAX_ENTRIES) -> list[FileKey]:
        """The module files below it, among `most` names. Links, and all that can be no module, are passed over."""
        found: list[FileKey] = []
        seen, left = 0, [""]
        while left:
            path = left.pop()
            names = []
            with suppress(OSError), os.scandir(self.root / path) as entries:  # one damaged directory hides no other
                for entry in entries:
                    seen += 1
                    if seen > most:
                        raise UserError(
                            f"cannot search {self._shown}: too many files"
                            "\nhint: specify the directory that contains the modules"
                        )
                    if path.endswith(f"/{VERSIONS}"):
                        names += [entry.name] if entry.is_file(follow_symlinks=False) else []
                    elif _may_lead_to_modules(path, entry.name) and entry.is_dir(follow_symlinks=False):
                        left.append(f"{path}/{entry.name}".lstrip("/"))
            found += [key for key, _ in parse_names(path.removesuffix(f"/{VERSIONS}"), names)]
        return sorted(found)

    def is_there(self) -> bool:
        """Whether the disk can still be read."""
        with suppress(OSError), os.scandir(self.root) as entries:
            return next(entries, None) is not None
        return False

    @property
    def _shown(self) -> str:
        return printable(str(self.root), 500)

    def _size(self, name: str) -> int | None:
        try:
            status = os.lstat(self.root / name)
        except OSError:
            return None
        return status.st_size if fs.is_regular(status) else None

    def _write(self, path: Path, pieces: Iterable[bytes]) -> None:
        if self.root.stat().st_dev != self._device:  # where the disk was, a directory of the system's disk is left
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))
        fs.make_directories(self.root, path.parent, mode=0o755, is_synced=False)
        part = path.with_name(path.name + PART)
        descriptor = self._create(part)
        try:
            try:
                for piece in pieces:
                    fs.write_all(descriptor, piece)
                    self._unsynced_bytes += len(piece)
            finally:
                os.close(descriptor)
            fs.rename(part, path)
        except BaseException:
            fs.remove(part)
            raise
        self._unsynced.append(path)
        if self._unsynced_bytes > UNSYNCED:
            self._sync()

    def _sync(self) -> None:
        for path in self._unsynced:
            descriptor = open_file(path, os.O_RDWR | getattr(os, "O_NOFOLLOW", 0))
            try:
                fs.sync(descriptor)
            finally:
                os.close(descriptor)
        self._unsynced, self._unsynced_bytes = [], 0

    def _create(self, part: Path) -> int:
        """A new file that everybody may read: on the other machine this user is somebody else."""
        fs.remove(part)  # of an export that was interrupted
        descriptor = fs.create(part)
        with suppress(OSError):  # FAT knows no modes
            part.chmod(0o644)
        return descriptor

    def _doing(self, name: str, action: Callable[[], T]) -> T:
        try:
            return action()
        except OSError as error:
            is_missing = error.errno == errno.ENOENT  # exFAT by FUSE says this too of a name that it cannot hold
            if ":" in name and (error.errno == errno.EINVAL or (is_missing and self.is_there())):
                why = f"FAT and exFAT do not allow the file name {printable(name)}"
                advice = "use a disk with another file system"
            else:
                why = "the disk was disconnected" if is_missing else words(error)
                advice = "check the disk, then run the command again to resume the export"
            raise UserError(f"cannot write to {self._shown}: {why}\nhint: {advice}") from error


def _may_lead_to_modules(path: str, name: str) -> bool:
    """Whether `name` in directory `path` may be part of a module path, whose first element has a dot, or `@v`."""
    return (path != "" and name == VERSIONS) or (_ELEMENT.fullmatch(name) is not None and (path != "" or "." in name))
