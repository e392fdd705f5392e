"""Adds files to Go's module cache, for the modules that `go` does not request from the node.

Modules go only to `cache/download`. The `go` command compares those files with go.sum and unpacks a zip when it first
needs it, with its own flags. Running `go mod download` instead would unpack for seconds, during which a
`go clean -modcache` fails, and it cannot add a go.mod file alone.

A file appears complete or not at all, and never replaces another, so none of Go's locks is needed. It is synced
first, because `go` does not recover from a file that a power loss has emptied.

A program that is deleting the cache fails if a name appears there, and some also fail if a name vanishes. So
background work first makes sure that no deletion is under way, and on Linux a file has no name until it is complete.
"""

from __future__ import annotations

import errno
import math
import os
import secrets
import stat
import sys
import time
from contextlib import contextmanager, suppress
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final

from p2pmods.base.concurrency.supervision import stop_if_cancelled
from p2pmods.base.errors import UserError
from p2pmods.base.system.deletion_watch import BeingDeleted, DeletionWatch, Front
from p2pmods.base.system.files import open_file, open_for_reading, rename, sync, sync_directory, unlink
from p2pmods.go.gomod.module import FileKind
from p2pmods.store.corruption_checks import check_file
from p2pmods.store.datadir.fs import CHUNK_SIZE

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from p2pmods.go.gomod.module import FileKey
    from p2pmods.store.module_cache import ModuleCache

_GO_START_DURATION: Final = 0.002  # seconds; a new `go clean` takes longer than this to delete its first file
_MAX_WATCHED_CACHES: Final = 16
_OPEN_FILES: Final = Path("/proc/self/fd")


class CacheBeingCleaned(UserError):
    """Nothing may be added now, because another program is deleting the cache or a part of it."""

    def __init__(self) -> None:
        super().__init__("`go clean -modcache` is running", hint="run this again when it has finished")


class CacheWriter:
    """Writes to `cache`, unless `is_cleaning` returns that a `go clean -modcache` is running.

    Background work passes `may_create=False`. The cache's own directory must then exist, and the writer also gives
    way to any other program that deletes it. All methods block, and raise OSError or CacheBeingCleaned.
    """

    def __init__(self, cache: ModuleCache, is_cleaning: Callable[[], bool], *, may_create: bool = True) -> None:
        self._cache = cache
        self._is_cleaning = is_cleaning
        self._may_create = may_create
        self._safe_until = -math.inf
        self._front = Front()

    def add(self, key: FileKey, content: Iterable[bytes], h1: str | None, *, modified: int | None = None) -> bool:
        """Add a module file, or return False if its hash is not `h1`. Also raises MalformedData or ZipRefused.

        The file and a zip's `.ziphash` get the modification time `modified`, in nanoseconds.
        """
        target = self._cache.download / key.url_path
        with self._staged(target, content) as staged:
            actual = check_file(key, staged.tell(), staged.fileno()).h1
            if h1 not in (None, actual) or self._cache.recorded_h1(key) not in (None, actual):
                return False
            # A `.ziphash` would make `go` trust a leftover directory. Without one, `go` unpacks the zip again.
            if key.kind is FileKind.ZIP and actual and not self._cache.unpacked(key.module).exists():
                self.add_at(target.with_suffix(".ziphash"), actual.encode(), modified=modified)
            self._publish(staged, target, modified)
        _sync_names(target.parent)
        return True

    def add_bytes(self, name: str, content: bytes) -> None:
        """Add the file `name` below `cache/download`, without checking it."""
        self.add_at(self._cache.download / name, content)

    def add_at(self, target: Path, content: bytes, *, mode: int | None = None, modified: int | None = None) -> None:
        """Like `add_bytes`, for any path inside the cache. A `mode` overrides the umask."""
        if not target.exists():
            with self._staged(target, [content]) as staged:
                if mode is not None and sys.platform != "win32":
                    os.fchmod(staged.fileno(), mode)
                self._publish(staged, target, modified)

    def prepare_change(self, directory: Path) -> None:
        """Raise an error unless `directory` may be changed now. This may wait for a fraction of a second."""
        if not _is_own(self._cache.download):
            raise PermissionError("it belongs to another user")
        if not self._may_create:
            existing = _nearest_existing(directory)
            if not existing.is_relative_to(self._cache.directory):
                raise FileNotFoundError(errno.ENOENT, "there is no module cache", str(self._cache.directory))
            with _as_clean():
                self._front = _deletion_watch(self._cache.directory).require_quiet(existing)
        self._require_no_clean()

    @contextmanager
    def _staged(self, target: Path, content: Iterable[bytes]) -> Iterator[BinaryIO]:
        self.prepare_change(target.parent)
        self._make_directory(target.parent)
        self._require_no_clean()
        try:
            with _open_unnamed(target.parent) or _open_temporary(target) as file:
                self._record_change(target.parent)
                file.writelines(content)
                file.flush()
                sync(file.fileno(), is_replaceable=True)
                yield file
        finally:
            self._record_change(target.parent)

    def _make_directory(self, directory: Path) -> None:
        for parent in (*reversed(directory.parents), directory):
            is_allowed = self._may_create or self._cache.directory in parent.parents
            if is_allowed and not parent.exists():
                self._require_no_clean()
                parent.mkdir(exist_ok=True)
                self._record_change(parent.parent)
                _sync_names(parent.parent)

    def _record_change(self, directory: Path) -> None:
        _deletion_watch(self._cache.directory).record_own_change(directory)

    def _publish(self, staged: BinaryIO, target: Path, modified: int | None) -> None:
        if modified is not None:
            with suppress(OSError):  # Some file systems cannot set the time.
                os.utime(staged.name, ns=(time.time_ns(), modified))
        self._require_no_clean()
        if isinstance(staged.name, int):
            with suppress(FileExistsError):
                # Python follows the link to the open file only if it is given a directory, which Linux ignores here.
                os.link(_OPEN_FILES / str(staged.name), target, src_dir_fd=staged.name)
            return
        try:
            os.link(staged.name, target)
        except OSError:
            if not os.path.lexists(target):  # The file system has no hard links.
                rename(Path(staged.name), target)

    def _require_no_clean(self) -> None:
        if time.monotonic() >= self._safe_until:
            started = time.thread_time()
            if self._is_cleaning():
                raise CacheBeingCleaned
            # Where listing the processes is slow, it may take at most half of the time.
            self._safe_until = time.monotonic() + max(_GO_START_DURATION, time.thread_time() - started)
        with _as_clean():
            self._front.require_ends()


@lru_cache(_MAX_WATCHED_CACHES)
def _deletion_watch(cache: Path) -> DeletionWatch:
    """All writers share a cache's watch, so that none waits because of another's change.

    Listing the clones looks like a use of Git to the build watcher.
    """
    return DeletionWatch(cache, unlisted=[cache / "cache" / "vcs"])


@contextmanager
def _as_clean() -> Iterator[None]:
    try:
        yield
    except BeingDeleted:
        raise CacheBeingCleaned from None


def _open_unnamed(directory: Path) -> BinaryIO | None:
    """Open a new file that has no name yet, if the file system allows that."""
    if sys.platform == "linux" and _OPEN_FILES.exists():
        with suppress(OSError):
            return os.fdopen(os.open(directory, os.O_TMPFILE | os.O_RDWR, 0o666), "r+b")
    return None


@contextmanager
def _open_temporary(target: Path) -> Iterator[BinaryIO]:
    path = target.with_name(f"{target.name}{secrets.token_hex(4)}.tmp")  # like Go's own temporary files
    try:
        with open(path, "x+b", opener=lambda name, flags: open_file(name, flags, 0o666)) as file:
            yield file
    finally:
        with suppress(FileNotFoundError):
            unlink(path)


def read_chunks(path: Path) -> Iterator[bytes]:
    """Yield the content of a file, in a worker thread that can be canceled. Raises OSError."""
    with open_for_reading(path) as file:
        while chunk := file.read(CHUNK_SIZE):
            stop_if_cancelled()
            yield chunk


def _sync_names(directory: Path) -> None:
    with suppress(OSError):  # Some shared folders cannot do this, and a missing file is only a cache miss.
        sync_directory(directory, is_replaceable=True)


def _is_own(directory: Path) -> bool:
    """Return whether `directory` belongs to this user, or would be created in a place that is no one else's."""
    if sys.platform == "win32":
        return True
    status = _nearest_existing(directory).stat()
    return status.st_uid == os.geteuid() or bool(status.st_mode & stat.S_ISVTX)


def _nearest_existing(directory: Path) -> Path:
    return next((parent for parent in (directory, *directory.parents) if parent.exists()), directory)
