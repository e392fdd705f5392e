"""Remembers which private files each of Go's module caches has had, in DATA/cache-history.json.

People delete a version to get rid of it, usually because its tag has moved. A missing file looks the same whether it
was deleted or never downloaded, so only this history keeps the node from putting the old content back.

The node does not see everything. It may be stopped, or a file may come and go between two looks. So it also notes one
file of each cache, the *sentinel*. If that is gone or has been written again, the cache was cleaned, and may have had
any file that the working trees need. A missing or damaged history is replaced on similar assumptions.

The history also has the files that the node has added, and may remove again; see `added_files.py`.
"""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from p2pmods.base.errors import InvalidPath
from p2pmods.base.system.files import modified_at
from p2pmods.builds.projects.go_cache.added_files import additions_to_json, parse_additions
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.state_file import StateFile
from p2pmods.go.gomod.module import FileKind
from p2pmods.store.module_cache import ModuleCache

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from p2pmods.builds.projects.go_cache.added_files import Addition
    from p2pmods.go.gomod.module import FileKey

MAX_CACHES: Final = 256  # Beyond this, the files of the oldest cache count for every cache.
_SENTINEL_KEY: Final = "witness"  # in the saved history


class _Sentinel(NamedTuple):
    """A file in a cache, and its modification time in nanoseconds."""

    path: str
    modified: int

    def is_intact(self) -> bool:
        return modified_at(self.path) == self.modified


@dataclass(slots=True)
class CacheRecord:
    """The names of the files that one cache has had, and its sentinel unless it was empty. The methods block.

    `added` has the files that the node has added or is about to add, for as long as it may remove them.
    """

    files: set[str] = field(default_factory=set)
    sentinel: _Sentinel | None = None
    added: dict[FileKey, Addition] = field(default_factory=dict)

    def was_cleaned(self) -> bool:
        """Return whether the cache has been cleaned since the last call of `update`."""
        return self.sentinel is not None and not self.sentinel.is_intact()

    def update(self, cache: ModuleCache, present: Collection[FileKey]) -> bool:
        """Record the private files that are `present`, choose a new sentinel, and return `was_cleaned` up to now."""
        self.files.update(map(str, present))
        sentinel = _choose_sentinel(cache, present)
        was_cleaned = self.was_cleaned()  # In this order, one of the two sentinels sees every clean.
        self.sentinel = sentinel
        return was_cleaned

    def prepare_removal(self, cache: ModuleCache, leaving: Collection[FileKey]) -> None:
        """Forget that the cache has had the files that the node is about to delete, because that is no clean."""
        self.files.difference_update(map(str, leaving))
        paths = {os.path.realpath(cache.download / key.url_path) for key in leaving}
        if self.sentinel is not None and os.path.realpath(self.sentinel.path) in paths:
            sentinel = _choose_sentinel(cache, (), leaving)
            if not self.was_cleaned():
                self.sentinel = sentinel


def _choose_sentinel(
    cache: ModuleCache, private: Collection[FileKey], leaving: Collection[FileKey] = ()
) -> _Sentinel | None:
    """Return a go.mod, which `go` never rewrites. A private one is best, because users may delete only those."""
    for key in chain(sorted(private), (key for key, _ in cache.scan())):
        path = str(cache.download / key.url_path)
        if key.kind is FileKind.MOD and key not in leaving and (modified := modified_at(path)):
            return _Sentinel(path, modified)
    return None


class CacheHistory:
    """The records of all caches. Not thread-safe. The constructor and the methods block.

    If no history was saved, `assumed` returns the names of the files that any cache may have had.
    """

    def __init__(self, data: Path, assumed: Callable[[], Iterable[str]]) -> None:
        self._file = StateFile(data, DeclaredFile.CACHE_HISTORY, reads_again=True)
        saved = self._file.load(_parse)
        self._file.log_damage()
        self._anywhere, self._records = saved or (set(assumed()), {})
        self._saved_state = self._state() if saved else None

    def record(self, cache: ModuleCache) -> CacheRecord:
        """Return the record of a cache, under any of its names. Call `save` after changing it."""
        record = self._records.setdefault(os.path.realpath(cache.directory), CacheRecord())
        if len(self._records) > MAX_CACHES:
            self._anywhere |= self._records.pop(next(iter(self._records))).files
        return record

    def with_additions(self) -> list[tuple[ModuleCache, CacheRecord]]:
        """Return the caches that have added files, even if no project uses them any longer."""
        found = []
        for directory, record in self._records.items():
            if record.added:
                with suppress(InvalidPath):
                    found.append((ModuleCache(Path(directory)), record))
        return found

    def has_had(self, record: CacheRecord, key: FileKey) -> bool:
        return str(key) in record.files or str(key) in self._anywhere

    def save(self) -> None:
        """Write the history if it has changed. Raises OSError."""
        if self._file.is_held and (saved := self._file.load(_parse)):
            anywhere, records = saved
            self._anywhere.update(anywhere, *(record.files for record in records.values()))
            for directory, record in records.items():
                self._records.setdefault(directory, CacheRecord()).added |= record.added
        state = self._state()
        if state == self._saved_state:
            return
        caches = {
            directory: {
                "files": sorted(record.files),
                _SENTINEL_KEY: record.sentinel,
                "added": additions_to_json(record.added),
            }
            for directory, record in self._records.items()
        }
        if problem := self._file.save({"anywhere": sorted(self._anywhere), "caches": caches}):
            raise OSError(problem)
        self._saved_state = state

    def _state(self) -> object:
        """Return a value that changes with the history."""
        return [
            (directory, record.files.copy(), record.sentinel, record.added.copy())
            for directory, record in self._records.items()
        ]


def _parse(saved: Any) -> tuple[set[str], dict[str, CacheRecord]]:
    records = {directory: _parse_record(item) for directory, item in saved["caches"].items()}
    return _parse_names(saved["anywhere"]), records


def _parse_record(saved: Any) -> CacheRecord:
    added = parse_additions(saved.get("added", {}))  # Earlier releases save none.
    return CacheRecord(_parse_names(saved["files"]), _parse_sentinel(saved[_SENTINEL_KEY]), added)


def _parse_names(saved: Any) -> set[str]:
    if not isinstance(saved, list):
        raise TypeError("expected a list of file names")
    return set(map(str, saved))


def _parse_sentinel(saved: Any) -> _Sentinel | None:
    if saved is None:
        return None
    path, modified = saved
    if b"\0" in os.fsencode(path):
        raise ValueError("invalid path")
    return _Sentinel(path, int(modified))
