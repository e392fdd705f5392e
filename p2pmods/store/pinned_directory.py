"""Track the files in DATA/pinned by name: their sizes, and which of them are safely on disk.

A file is *confirmed* once it has been verified and synced. The table `pinned_checks` records its size and the time,
so a file that a crash caught before its sync, or whose size has changed since, does not count as a copy. The table is
separate from `pinned`, because older releases cannot write to that one if it has more columns.
"""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.base.errors import StoreError

if TYPE_CHECKING:
    import sqlite3
    from pathlib import Path

    from p2pmods.store.index.database import Database

_CREATE_TABLE: Final = """CREATE TABLE pinned_checks (
        name TEXT PRIMARY KEY, size INTEGER NOT NULL, last_read REAL NOT NULL
    ) WITHOUT ROWID"""
_INSERT: Final = "INSERT OR REPLACE INTO pinned_checks VALUES (?, ?, ?)"


class Entry(NamedTuple):
    """A file as it was last seen on disk.

    An expendable file has a modification time of 0. Any other time in whole seconds is its `last_used`.
    """

    size: int
    is_expendable: bool
    last_used: int


class _Check(NamedTuple):
    """The size of a confirmed file, and the Unix time at which it was last read in full."""

    size: int
    last_read: float


class PinnedDirectory:
    """The state of the directory `path`, in memory. Thread-safe.

    `is_new` says that the index had no checks, because it was rebuilt or comes from an older release. The files that
    are not empty then count as confirmed, and are due for a scrub. The constructor raises StoreError.
    """

    def __init__(self, path: Path, database: Database) -> None:
        self._path = path
        self._database = database
        self._lock = threading.Lock()
        self._entries: dict[str, Entry] = {}
        self.used_bytes = 0
        self.changes = 0
        with suppress(OSError):  # The next scrub tries again.
            self.scan()
        self.is_new = not database.has_table("pinned_checks")
        if self.is_new:
            self._checks = {name: _Check(entry.size, 0) for name, entry in self._entries.items() if entry.size}
        else:
            self._checks = dict(database.read_as(_parse_check, "SELECT * FROM pinned_checks"))

    def scan(self) -> set[str]:
        """Look at every file, and return their names. Blocks. Raises OSError."""
        names = set(os.listdir(self._path))  # noqa: PTH208  # A Path would cost more than the lstat.
        for name in names.union(self._entries.copy()):
            self.look(name)
        return names

    def look(self, name: str) -> None:
        """Read the status of one file from the disk. A file whose status cannot be read counts as missing."""
        with self._lock:
            before = self._entries.get(name)
            try:
                status = os.lstat(f"{self._path}/{name}")
            except OSError:
                entry = None
                self._entries.pop(name, None)
            else:
                seconds, fraction = divmod(status.st_mtime_ns, 10**9)
                entry = self._entries[name] = Entry(status.st_size, status.st_mtime == 0, 0 if fraction else seconds)
            if entry != before:
                self.used_bytes += (entry.size if entry else 0) - (before.size if before else 0)
                self.changes += 1

    def set_time(self, name: str, at: int) -> None:
        """Set a file's modification time, unless it is a hard link, whose time also belongs to Go's module cache."""
        path = self._path / name
        with suppress(OSError):
            if path.lstat().st_nlink == 1:
                os.utime(path, (at, at))
        self.look(name)

    def names(self) -> list[str]:
        with self._lock:
            return list(self._entries)

    def entry(self, name: str) -> Entry | None:
        return self._entries.get(name)

    def is_whole(self, name: str) -> bool:
        """Return whether the file was there at the last look, with a size that does not show damage."""
        entry, check = self._entries.get(name), self._checks.get(name)
        return entry is not None and entry.size > 0 and (check is None or check.size == entry.size)

    def confirmed_size(self, name: str) -> int | None:
        """Return the size of the file if it is whole and confirmed."""
        check = self._checks.get(name)
        return check.size if check is not None and self.is_whole(name) else None

    def is_due(self, name: str, before: float, after: float) -> bool:
        """Return whether the file is in doubt, or was not last read between these two Unix times."""
        return self.confirmed_size(name) is None or not before <= self.last_read(name) <= after

    def last_read(self, name: str) -> float:
        check = self._checks.get(name)
        return 0 if check is None else check.last_read

    def confirm(self, name: str, size: int, now: float) -> None:
        """Record that the file has been verified and synced."""
        with self._lock:
            has_changed = self.confirmed_size(name) != size
            self._checks[name] = _Check(size, now)
            self.changes += has_changed
        self._write(_INSERT, (name, size, now))

    def revoke(self, name: str) -> None:
        """Undo `confirm`."""
        with self._lock:
            if self._checks.pop(name, None) is None:
                return
            self.changes += 1
        self._write("DELETE FROM pinned_checks WHERE name = ?", (name,))

    def save(self) -> None:
        """Write all checks if the index has none. Raises StoreError."""
        if not self._database.has_table("pinned_checks"):
            self._database.write(self._create_table)

    def _write(self, sql: str, values: tuple[object, ...]) -> None:
        def write(connection: sqlite3.Connection) -> None:
            self._create_table(connection)
            connection.execute(sql, values)

        with suppress(StoreError):  # The first scrub after a restart makes up for it.
            self._database.write(write)

    def _create_table(self, connection: sqlite3.Connection) -> None:
        if not connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'pinned_checks'").fetchall():
            connection.execute(_CREATE_TABLE)
            connection.executemany(_INSERT, [(name, *check) for name, check in self._checks.copy().items()])


def _parse_check(row: tuple[str, int, float]) -> tuple[str, _Check]:
    name, size, last_read = row
    return name, _Check(int(size), float(last_read))
