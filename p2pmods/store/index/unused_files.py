"""Remember the origin of each downloaded file until a build first uses it.

Every cache hit looks here, so the rows are kept in memory, and written along with the traffic counters.
"""

from __future__ import annotations

import os
import sys
import threading
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.store.trust.evidence import Delta, SourceKind

if TYPE_CHECKING:
    import sqlite3

    from p2pmods.go.gomod.module import FileKey
    from p2pmods.store.index.database import Database, Row

MAX_UNUSED_FILES: Final = 50_000  # Beyond this, the oldest are forgotten.
# The table is created with its first row. Older releases ignore it.
_CREATE_TABLE: Final = """CREATE TABLE IF NOT EXISTS unused_files (
        name TEXT PRIMARY KEY, source TEXT NOT NULL, size INTEGER NOT NULL, provider TEXT NOT NULL,
        delta_base TEXT NOT NULL, delta_saved INTEGER NOT NULL, unpacks_to BLOB NOT NULL
    )"""


class Origin(NamedTuple):
    """How a file came to this machine."""

    source: SourceKind
    size: int
    provider: str = ""  # the ID of the peer that sent it
    delta: Delta | None = None
    unpacks_to: str = ""  # for a zip that the node has put into Go's module cache, the directory that `go` creates


class UnusedFiles:
    """The origins of the unused files. Thread-safe. The constructor raises StoreError."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._lock = threading.Lock()
        self._origins: dict[str, Origin] = {}
        self._unsaved: dict[str, Origin | None] = {}  # None deletes a row
        if database.has_table("unused_files"):
            self._origins.update(database.read_as(_from_row, "SELECT * FROM unused_files ORDER BY rowid"))

    def get(self, key: FileKey) -> Origin | None:
        return self._origins.get(str(key))

    def put(self, key: FileKey, origin: Origin) -> None:
        name = str(key)
        with self._lock:
            self._origins[name] = self._unsaved[name] = origin
            if len(self._origins) > MAX_UNUSED_FILES:
                self._remove(next(iter(self._origins)))

    def pop(self, key: FileKey) -> Origin | None:
        name = str(key)
        if name not in self._origins:
            return None
        with self._lock:
            return self._remove(name)

    def _remove(self, name: str) -> Origin | None:
        self._unsaved[name] = None
        return self._origins.pop(name, None)

    @property
    def has_unsaved(self) -> bool:
        return bool(self._unsaved)

    def flush(self) -> None:
        """Save the changes. Raises StoreError, in which case the next flush retries."""
        if not self._unsaved:
            return
        saved = self._database.write(self._write)
        with self._lock:
            self._unsaved = {
                name: origin
                for name, origin in self._unsaved.items()
                if name not in saved or saved[name] is not origin
            }

    def _write(self, connection: sqlite3.Connection) -> dict[str, Origin | None]:
        changes = self._unsaved.copy()
        added = [_to_row(name, origin) for name, origin in changes.items() if origin is not None]
        connection.execute(_CREATE_TABLE)
        connection.executemany("DELETE FROM unused_files WHERE name = ?", [(name,) for name in changes])
        connection.executemany("INSERT INTO unused_files VALUES (?, ?, ?, ?, ?, ?, ?)", added)
        return changes


def _to_row(name: str, origin: Origin) -> Row:
    delta = origin.delta or Delta("", 0)
    return (
        name,
        origin.source.value,
        origin.size,
        origin.provider,
        delta.base,
        delta.saved,
        os.fsencode(origin.unpacks_to),
    )


def _from_row(row: Row) -> tuple[str, Origin]:
    name, source, size, provider, base, saved, unpacks_to = row
    delta = Delta(str(base), int(saved)) if base else None
    return name, Origin(SourceKind(source), int(size), sys.intern(provider), delta, os.fsdecode(unpacks_to))
