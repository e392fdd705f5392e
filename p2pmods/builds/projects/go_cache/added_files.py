"""Tells the files that p2pmods has added to Go's module cache unasked from all others, and deletes them.

Such a file gets a modification time that was recorded before the file was written. So a crash loses no record, and a
file that `go` has written, before or afterward, does not match one.

`go` creates VERSION.lock before it downloads or unpacks a zip, and `p2pmods get` touches that file. A version whose
lock file has changed since the record was made is therefore the user's. Everything here blocks.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from p2pmods.base.system.files import modified_at, read_regular, unlink
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.protocol.replication.needs import Need

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from p2pmods.builds.projects.go_cache.cache_writer import CacheWriter
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.store.module_cache import ModuleCache

_TIME_RESOLUTION: Final = 2 * 10**9  # nanoseconds; the coarsest modification times, those of FAT
_MAX_LIST_SIZE: Final = 1 << 20  # bytes


class Addition(NamedTuple):
    """A file's hash, which is "" for an `.info`, its modification time, and that of its lock file or else 0."""

    h1: str
    modified: int
    lock_modified: int

    def is_at(self, path: Path) -> bool:
        return modified_at(path) == self.modified


def new_addition(cache: ModuleCache, key: FileKey, h1: str | None) -> Addition:
    """Return the record for a file that is about to be added. Its time is in the past, and any disk can store it."""
    modified = (time.time_ns() // _TIME_RESOLUTION - 1) * _TIME_RESOLUTION
    return Addition(h1 or "", modified, modified_at(_lock_file(cache, key.module)))


def additions_to_json(additions: Mapping[FileKey, Addition]) -> dict[str, Addition]:
    return {str(key): addition for key, addition in additions.items()}


def parse_additions(saved: Any) -> dict[FileKey, Addition]:
    """Decode `additions_to_json`. Raises the errors that `read_json` takes for damage."""
    return {Need(name).key: Addition(str(h1), int(at), int(lock)) for name, (h1, at, lock) in saved.items()}


def claim(cache: ModuleCache, writer: CacheWriter, module: ModuleVersion) -> None:
    """Keep the node from removing the files that a version has now. Raises CacheBeingCleaned."""
    lock = _lock_file(cache, module)
    with suppress(OSError):  # The node cannot remove anything from a read-only cache either.
        writer.add_at(lock, b"")
        os.utime(lock)


def is_claimed(cache: ModuleCache, key: FileKey, additions: Mapping[FileKey, Addition]) -> bool:
    """Return whether `go` or `p2pmods get` has taken over the version of the file `key`, one of `additions`."""
    if modified_at(_lock_file(cache, key.module)) != additions[key].lock_modified:
        return True
    if os.path.lexists(cache.unpacked(key.module)):
        return True
    zip_key = FileKey(key.module, FileKind.ZIP)
    zip_file = cache.download / zip_key.url_path
    is_added_zip = zip_key in additions and additions[zip_key].is_at(zip_file)
    return os.path.lexists(zip_file) and not is_added_zip


def added_paths(cache: ModuleCache, key: FileKey, addition: Addition) -> list[Path]:
    """Return the files of an addition that are still there. `go` can use a zip without the `.ziphash` before it."""
    path = cache.download / key.url_path
    paths = [path.with_suffix(".ziphash"), path] if key.kind is FileKind.ZIP else [path]
    return list(filter(addition.is_at, paths))


def delete_addition(cache: ModuleCache, key: FileKey, addition: Addition) -> None:
    """Delete an added file and its traces. No `go` command may be using the cache. Raises OSError."""
    for path in added_paths(cache, key, addition):
        unlink(path)
    file = cache.download / key.url_path
    if key.kind is FileKind.MOD:
        with suppress(OSError):
            _unlist(file.with_name("list"), key.module.version)
    with suppress(OSError):  # It stops at the first directory that is not empty.
        for directory in file.parents:
            if directory == cache.download:
                break
            directory.rmdir()


def _unlist(listing: Path, version: str) -> None:
    """`go` lists every go.mod that it finds, for those who use the cache as a proxy. It writes the list in place."""
    content = read_regular(listing, _MAX_LIST_SIZE)
    lines = content.splitlines(keepends=True)
    others = [line for line in lines if line.strip() != version.encode()]
    if others != lines and len(content) < _MAX_LIST_SIZE:
        with listing.open("r+b") as file:  # This creates nothing in a cache that is being deleted.
            file.writelines(others)
            file.truncate()


def _lock_file(cache: ModuleCache, module: ModuleVersion) -> Path:
    return (cache.download / FileKey(module, FileKind.ZIP).url_path).with_suffix(".lock")
