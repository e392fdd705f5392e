"""Store pinned files: files that match a go.sum hash but have no checksum database proof.

A pinned file may be served only to a client that asks for the same hash. It is therefore kept outside `modules/`,
which any `go` command may read. Each file is named after its hash, so it can be found without the index, which
records only its source. It is verified when this process first uses it.

A pinned file is not protected from eviction: the oldest are removed when the directory exceeds its limit.
"""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData, StoreError, ZipRefused, detached
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.corruption_checks import check_file
from p2pmods.store.datadir import fs
from p2pmods.store.datadir.layout import pinned_path
from p2pmods.store.files.temp import TempFile
from p2pmods.store.free_space import low_space_message
from p2pmods.store.trust.evidence import Pin, Source, SourceKind
from p2pmods.store.types import StoredFile

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.store.datadir.layout import Layout
    from p2pmods.store.index.marks_refusals_alarms import SideTables
    from p2pmods.store.trust.file_verification import CheckedFile, VerifiedFile

_MAX_CACHED_CHECKS: Final = 20_000  # files whose check results are cached
_LOCK_STRIPES: Final = 16  # number of locks that file paths are hashed onto


class PinnedFiles:
    """The directory of pinned files, limited to `max_bytes`.

    Methods other than `has` may block while they read or write whole files, so call them in a worker thread.
    """

    def __init__(self, layout: Layout, side_tables: SideTables, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self.max_copy_bytes = max_bytes // 2  # Copies for teammates leave the other half to local builds.
        self._directory = layout.pinned
        self._tmp = layout.tmp
        self._side_tables = side_tables
        self.hashes = side_tables.all_pinned  # It also lists files that have been evicted.
        # For each path: the key and fingerprint at the time of the check, and its result or error.
        self._check_results: BoundedDict[Path, tuple[FileKey, str, CheckedFile | MalformedData | ZipRefused]]
        self._check_results = BoundedDict(_MAX_CACHED_CHECKS)
        self._check_locks = tuple(threading.Lock() for _ in range(_LOCK_STRIPES))
        self._bytes: int | None = None  # total size of the files, once counted
        self.changes = 0  # how often files have been added or removed

    def has(self, key: FileKey, h1: str) -> bool:
        """Return whether a file is stored under this hash, without verifying it."""
        path = self._path(key, h1)
        return path is not None and os.path.lexists(path)

    def size(self, key: FileKey, h1: str) -> int | None:
        """Return the size of the file that is stored under this hash, or None if there is none."""
        with suppress(OSError):
            return None if (path := self._path(key, h1)) is None else path.lstat().st_size
        return None

    def has_room_for_copy(self, size: int) -> bool:
        """Return whether one more file may be kept for teammates."""
        return self.used_bytes() + size <= self.max_copy_bytes

    def used_bytes(self) -> int:
        if self._bytes is None:
            with suppress(OSError):
                self._bytes = sum(status.st_size for _, status in self._statuses())
        return self._bytes or 0

    def find(self, key: FileKey, h1: str) -> StoredFile | None:
        """Return the file with this hash, or None. A corrupt file stays on disk until `save` replaces it."""
        path = self._path(key, h1)
        return None if path is None else self.verify(key, h1, path)

    def verify(self, key: FileKey, h1: str, path: Path) -> StoredFile | None:
        """Return the file at `path`, which is pinned or in the module cache, or None unless it has this hash."""
        try:
            checked, fingerprint = self.check(key, path)
            at = path.lstat().st_mtime
        except (MalformedData, ZipRefused, OSError):
            return None
        if checked.h1 != h1:
            return None
        source = Source(SourceKind.PEER, "", at)
        return StoredFile(key, path, checked.size, checked.sha256, h1, source, (Pin("go.sum"),), fingerprint)

    def check(self, key: FileKey, path: Path) -> tuple[CheckedFile, str]:
        """Check the file at `path`, which is pinned or in the module cache. Return the result and its fingerprint.

        Results and rejections are cached, so an unchanged file is read only once however often it is requested.
        Raises MalformedData, ZipRefused or OSError.
        """
        with self._check_locks[hash(path) % _LOCK_STRIPES]:
            descriptor, status = fs.open_regular(path)
            try:
                entry, fingerprint = self._check_results.get(path), fs.fingerprint(status)
                if entry is None or entry[:2] != (key, fingerprint):  # Two forks may share a go.mod.
                    entry = key, fingerprint, _check_or_error(key, status.st_size, descriptor)
                    self._check_results[path] = entry
            finally:
                os.close(descriptor)
        if isinstance(entry[2], Exception):
            raise detached(entry[2])
        return entry[2], fingerprint

    def find_damage(self, file: StoredFile) -> str | None:
        """Read one of `files_for` again. If it is corrupt, delete it. Return why it is corrupt or cannot be read."""
        self._check_results.pop(file.path, None)
        try:
            with suppress(MalformedData, ZipRefused):
                if self.check(file.key, file.path)[0].h1 == file.h1:
                    return None
        except OSError as error:
            return None if isinstance(error, FileNotFoundError) else f"cannot be read: {error.strerror}"
        fs.remove(file.path)
        self._forget_size()
        return "corrupt; it was deleted, so download or import it again"

    def save(self, verified: VerifiedFile, content: TempFile | bytes) -> None:
        """Store a file that was admitted because of its go.sum hash.

        If this raises StoreError or OSError, the caller still owns a TempFile.
        """
        checked = verified.file
        path = None if checked.h1 is None else self._path(checked.key, checked.h1)
        if path is None or checked.h1 is None:
            raise ValueError("only a file with a hash can be pinned")
        if shortage := low_space_message(self._directory.parent):
            raise StoreError(shortage)
        self._evict_to_fit(checked.size)
        if isinstance(content, bytes):
            with TempFile(self._tmp) as temp:
                temp.write(content)
                temp.move_to(path)
        else:
            content.move_to(path)
        self.changes += 1
        with suppress(StoreError):  # The file is usable without this record.
            self._side_tables.add_pinned(checked.key, checked.h1, verified.source)

    def mark_expendable(self, key: FileKey, h1: str) -> None:
        """Mark a file that no local client has requested yet, so that it is evicted first."""
        path = self._path(key, h1)
        if path is not None:
            with suppress(OSError):
                os.utime(path, (0, 0))

    def mark_used(self, key: FileKey, h1: str) -> None:
        """Undo `mark_expendable`, because a local client has requested the file."""
        if (path := self._path(key, h1)) is not None and self.is_expendable(path):
            with suppress(OSError):
                os.utime(path)

    def drop_expendable(self, key: FileKey, h1: str) -> bool:
        """Delete a file if it is marked with `mark_expendable`, and return whether it was deleted."""
        path = self._path(key, h1)
        if is_dropped := path is not None and self.is_expendable(path) and fs.remove(path):
            self._forget_size()
        return is_dropped

    def _forget_size(self) -> None:
        self._bytes = None
        self.changes += 1

    def files_for(self, module: ModuleVersion) -> list[StoredFile]:
        """Return the pinned files of `module` as they were recorded, without reading them. Raises StoreError."""
        found = []
        for kind, h1, source in self._side_tables.pinned(module):
            key = FileKey(module, kind)
            path = self._path(key, h1)
            if path is not None and (size := self.size(key, h1)) is not None:  # It may be moved at any time.
                found.append(StoredFile(key, path, size, "", h1, source, (Pin("go.sum"),), ""))
        return found

    def files_of_path(self, path: str) -> list[StoredFile]:
        """Return `files_for` all versions of the module `path`. Raises StoreError."""
        versions = self._side_tables.pinned_versions(path)
        return [file for version in versions for file in self.files_for(ModuleVersion(path, version))]

    def remove(self, module: ModuleVersion) -> None:
        """Delete the files of a version that has been marked, as far as the index allows.

        A go.mod stays if another version shares the file; see `pinned_path`.
        """
        with suppress(StoreError, OSError):
            if files := self.files_for(module):
                hashes = {file.h1 for file in files}
                shared = {self._path(key, h1) for key, h1 in self.hashes() if h1 in hashes and key.module != module}
                for file in files:
                    if file.path not in shared:
                        fs.remove(file.path)
                self._forget_size()
                self._side_tables.drop_pinned(module)

    def is_expendable(self, path: Path) -> bool:
        """Return whether the file at `path` was marked with `mark_expendable`, or is gone."""
        try:
            return path.lstat().st_mtime == 0
        except OSError:
            return True

    def modules(self, kind: FileKind | None = None) -> set[ModuleVersion]:
        """Return the versions that have a pinned file that a local build requested. Raises StoreError.

        If `kind` is given, only files of that kind count.
        """
        try:
            names = {path.name for path in self._directory.iterdir() if not self.is_expendable(path)}
        except OSError:
            return set()
        recorded = self.hashes() if names else []
        return {
            key.module
            for key, h1 in recorded
            if kind in (None, key.kind) and (path := self._path(key, h1)) is not None and path.name in names
        }

    def _path(self, key: FileKey, h1: str) -> Path | None:
        return pinned_path(self._directory, key, h1)

    def _evict_to_fit(self, size: int) -> None:
        """Account for `size` new bytes, and remove the oldest files if the total exceeds the limit."""
        if self._bytes is not None and self._bytes + size <= self._max_bytes:
            self._bytes += size
            return
        files = sorted((status.st_mtime, status.st_size, path) for path, status in self._statuses())
        self._bytes = sum(length for _, length, _ in files) + size
        for _, length, path in files:
            if self._bytes <= self._max_bytes:
                break
            if fs.remove(path):
                self._bytes -= length

    def _statuses(self) -> list[tuple[Path, os.stat_result]]:
        return [(path, path.lstat()) for path in self._directory.iterdir()]


def _check_or_error(key: FileKey, size: int, descriptor: int) -> CheckedFile | MalformedData | ZipRefused:
    try:
        return check_file(key, size, descriptor)
    except (MalformedData, ZipRefused) as error:
        return detached(error)
