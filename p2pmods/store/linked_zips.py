"""Tracks which zips are hard links into Go's module cache, so that deleting them would free nothing.

Link counts on the disk are the only record, because `go clean -modcache` may run while the node is stopped. The first
count looks at every zip, and later ones only at those that were linked or have changed.
"""

from __future__ import annotations

import os
import threading
from collections import Counter
from contextlib import suppress
from typing import TYPE_CHECKING

from p2pmods.base.util.listeners import Listeners
from p2pmods.go.gomod.module import FileKey, FileKind

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.store.core import StoreCore
    from p2pmods.store.kept import KeptFiles
    from p2pmods.store.pinned import PinnedFiles
    from p2pmods.store.types import StoredFile


class LinkedZips:
    """The linked zips, both stored and pinned. `files` and `bytes` are as of the last `count`. Thread-safe."""

    def __init__(self, core: StoreCore, pinned: PinnedFiles, kept: KeptFiles) -> None:
        self.files = self.bytes = 0
        self.on_unlinked: Listeners[[Iterable[FileKey]]] = Listeners()
        self.copies = kept.copies
        self._core = core
        self._pinned = pinned
        self._lock = threading.Lock()
        self._linked: dict[str, FileKey] | None = None  # by file name; None if all zips must be counted
        self._changed: set[FileKey] = set()
        kept.on_change.append(self.record_change)

    def record_change(self, keys: Iterable[FileKey]) -> None:
        self._changed.update([key for key in keys if key.kind is FileKind.ZIP])

    def includes(self, file: StoredFile) -> bool:
        """Return whether the file is linked, which it may have become since the last count. Blocks."""
        if self._linked is None or file.key in self._changed:
            self.count()
        with self._lock:
            return str(file.path) in (self._linked or ())

    def all_zips(self) -> dict[str, FileKey]:
        """Return the node's zips by file name, whether or not they are linked. Blocks. Raises StoreError."""
        stored = {str(self._core.layout.file(key)): key for key in self._core.rows.zip_keys()}
        pinned = {str(file.path): file.key for file in self._pinned.all_files() if file.key.kind is FileKind.ZIP}
        return stored | pinned

    def count(self) -> None:
        """Look at the disk again. Blocks. Raises StoreError."""
        with self._lock:
            before, self._linked = self._linked, None  # After an error, the next count starts over.
            changed = {self._changed.pop() for _ in range(len(self._changed))}
            if before is None:
                zips = self.all_zips()
            else:
                zips = {name: key for name, key in before.items() if key not in changed}
                zips.update((str(file.path), key) for key in changed for file in self.copies(key))
            sizes = self._linked_sizes(zips)
            self._linked = {name: zips[name] for name in sizes}
            self.files, self.bytes = len(sizes), sum(sizes.values())
        self.on_unlinked.notify([key for name, key in (before or {}).items() if name not in sizes])

    def _linked_sizes(self, names: Iterable[str]) -> dict[str, int]:
        """Return the sizes of the files that also have a name outside the data directory."""
        zips = _with_several_names(names)
        quarantined = _with_several_names(map(str, self._core.layout.quarantine.glob("*"))) if zips else {}
        own_names = Counter(status.st_ino for status in (zips | quarantined).values())
        return {name: status.st_size for name, status in zips.items() if status.st_nlink > own_names[status.st_ino]}


def _with_several_names(names: Iterable[str]) -> dict[str, os.stat_result]:
    found = {}
    for name in names:
        with suppress(OSError):
            if (status := os.lstat(name)).st_nlink > 1:
                found[name] = status
    return found
