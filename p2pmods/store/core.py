"""What the parts of the store share: tables, audit log, locks, and operations such as quarantine."""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from p2pmods.errors import StoreError
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.datadir import fs, prepare
from p2pmods.store.files import quarantine
from p2pmods.store.files.file_proxy import FileProxy
from p2pmods.store.index import recovery
from p2pmods.store.index.audit import Audit
from p2pmods.store.index.counters import TrafficCounters
from p2pmods.store.index.database import Database
from p2pmods.store.index.files_table import FileRows
from p2pmods.store.index.side_tables import Mark, Marks, Notes
from p2pmods.store.index.version_lists import UpstreamLists
from p2pmods.trust.manifest import EVERYBODY

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from pathlib import Path

    from p2pmods.store.datadir.layout import Layout
    from p2pmods.store.limits import StoreLimits
    from p2pmods.store.types import StoredFile

_STRIPES: Final = 64
ROOM: Final = 16 << 10  # bytes written to test whether the disk has room
QUARANTINED: Final = "quarantined"  # the counter's name


class StoreCore:
    """The shared state of one open store. May be used from any thread."""

    def __init__(self, layout: Layout, clock: Callable[[], float], limits: StoreLimits) -> None:
        """Raises StoreError."""
        self.limits: Final = limits
        self.layout: Final = layout
        self.clock: Final = clock
        self.audit: Final = Audit(layout.audit, clock)
        self.database: Final = Database(
            layout.index, lambda connection: recovery.rebuild(connection, layout, clock(), limits)
        )
        self.rows: Final = FileRows(self.database, layout)
        self.upstream_lists: Final = UpstreamLists(self.database, limits.answers)
        self.notes: Final = Notes(self.database, limits)
        try:
            self.marks: Final = Marks(self.database)
            self.counters: Final = TrafficCounters(self.database)
        except BaseException:
            self.database.close()
            raise
        self.file_proxy: Final = FileProxy(layout, self.rows, self.upstream_lists, clock)
        self.generation = 0
        self.trouble: str | None = self.database.trouble
        self.signers = EVERYBODY  # whose signatures on private modules count
        self._stripes = tuple(threading.RLock() for _ in range(_STRIPES))
        self._root = _inode(layout.modules)
        self.look_at_disk()
        self._catch_up()

    def stripe(self, path: str) -> threading.RLock:
        """The lock for adding, moving and removing files of module path `path`."""
        return self._stripes[hash(path) % _STRIPES]

    def is_there(self) -> bool:
        """False when modules/ was deleted, replaced or unmounted meanwhile: then a missing file is no reason to drop
        its row."""
        found = _inode(self.layout.modules)
        self._root = self._root or found  # at the start a full disk may have had no room for the directory
        return found is not None and found == self._root

    def add_mark_late(self, mark: Mark, *, is_noted: bool) -> bool:
        """Retry writing a mark to the index; else rely on the audit log (`is_noted`: it has the mark).

        False when the mark is in neither.
        """
        try:
            self.marks.add(mark)
            self.drop_rows(mark.module)
        except StoreError:
            try:
                self.layout.index_is_behind.touch(mode=0o600)
            except OSError:
                return False
            return is_noted
        return True

    def _catch_up(self) -> None:
        """Add marks to the index that only the audit log has. Raises StoreError."""
        if not self.layout.index_is_behind.exists():
            return
        try:
            marks = recovery.marks_in_log(self.layout)
        except OSError as error:
            raise fs.store_error("read", self.layout.audit, error) from error
        try:
            for mark in marks:
                if mark not in self.marks.of(mark.module):
                    self.marks.add(mark)
                self.drop_rows(mark.module)
        except StoreError as error:  # the marks are in force, and writing them is retried at the next start
            self.trouble = str(error)
        else:
            fs.remove(self.layout.index_is_behind)

    def drop_rows(self, module: ModuleVersion) -> None:
        """Delete the rows of the store and the module cache: a withdrawn module needs no proof in either."""
        keys = [key for kind in FileKind if self.marks.of(key := FileKey(module, kind))]
        rows = [self.rows.get(key, in_module_cache=place) for key in keys for place in (False, True)]
        self.rows.delete([row for row in rows if row is not None])

    def link_changed(self, cached: Path, row: StoredFile) -> None:
        """A hard link to the file of `row` in the module cache came or went, which changed its ctime: store its new
        fingerprint. If that fails, the next read verifies it again."""
        with suppress(OSError, StoreError):
            fingerprint = fs.fingerprint(os.lstat(cached))
            self.rows.update(
                row.key,
                lambda now: replace(now, fingerprint=fingerprint) if now.sha256 == row.sha256 else now,
                in_module_cache=True,
            )

    def look_at_disk(self) -> None:
        """Blocks a little: update `trouble` by writing ROOM bytes and reopening an index that was read-only."""
        try:
            prepare.prepare(self.layout)
            fs.write_whole(self.layout.tmp / "room", bytes(ROOM), is_synced=False)
            fs.remove(self.layout.tmp / "room")
            self.database.open_to_write()
        except OSError as error:
            self.trouble = str(fs.store_error("write to", self.layout.data, error))
        except StoreError as error:
            self.trouble = str(error).partition("\nhint: ")[0]  # reports show it on one line
        else:
            self.trouble = None

    def publish(self, path: str) -> None:
        """Update `list` and synthesised `.info`s for file:// readers; a failure only sets `trouble`."""
        try:
            self.file_proxy.update(path)
        except OSError as error:
            self.trouble = str(fs.store_error("write the version list", self.layout.list_file(path), error))
        except StoreError as error:
            self.trouble = str(error)

    def forget(self, stored: Iterable[StoredFile]) -> None:
        """Drop the rows of files that are gone, if the index can be written. The caller holds the path's lock."""
        gone = list(stored)
        if not gone or not self.is_there():
            return
        self.generation += 1
        with suppress(StoreError):
            self.rows.delete(gone)
        self.publish(gone[0].key.module.path)

    def quarantine(self, stored: StoredFile, reason: str) -> None:
        """Move the file into quarantine. The caller holds the path's lock. Raises StoreError when that fails."""
        self.generation += 1
        try:
            kept_as = quarantine.set_aside(self.layout, stored.key, stored.path, self.clock(), self.limits)
        except FileNotFoundError:
            kept_as = None
        except OSError as error:
            raise fs.store_error("quarantine", stored.path, error) from error
        self.audit.quarantined(stored.key, reason, kept_as)
        self.counters.add(QUARANTINED, 1, stored.size)
        self.forget([stored])


def _inode(path: Path) -> int | None:
    try:
        return path.lstat().st_ino
    except OSError:
        return None
