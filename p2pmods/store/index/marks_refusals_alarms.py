"""The index's smaller tables: marks on versions that must not be served, refused files, pinned files and alarms."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from p2pmods.config.policy.marks import Mark, Marks, MarkState
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.index.database import CREATE_PINNED_TABLE, CorruptIndex, Database, row_checksum
from p2pmods.store.trust.evidence import Source, SourceKind
from p2pmods.store.types import Alarm, RefusedFile

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Callable, Sequence

    from p2pmods.config.policy.rules import Rules
    from p2pmods.store.limits import StoreLimits

_REFUSALS: Final = "SELECT path, version, kind, source_kind, source_id, at, reason FROM refusals"
# Unlike SELECT DISTINCT, this skips from one path to the next without reading the rows of each version.
_PINNED_PATHS: Final = """WITH RECURSIVE paths(name) AS (
        SELECT MIN(path) FROM pinned
        UNION ALL SELECT (SELECT MIN(path) FROM pinned WHERE path > name) FROM paths WHERE name IS NOT NULL
    ) SELECT name FROM paths WHERE name IS NOT NULL"""


def put_mark(connection: sqlite3.Connection, mark: Mark) -> None:
    """Insert or replace `mark`. Call this inside a `Database.write` transaction."""
    values = (mark.module.path, mark.module.version, mark.state.value, mark.kind, mark.reason, float(mark.at))
    connection.execute("INSERT OR REPLACE INTO marks VALUES (?, ?, ?, ?, ?, ?, ?)", (*values, row_checksum(*values)))


class SavedMarks(Marks):
    """Marks that are saved in the index. The constructor reads them, and raises StoreError if that fails."""

    def __init__(self, database: Database, rules: Callable[[], Rules]) -> None:
        super().__init__(database.query(_read_marks), rules)
        self._database = database

    def add(self, mark: Mark) -> None:
        """Add a mark. If saving it raises StoreError, it still stays in effect until this process exits."""
        super().add(mark)
        self._database.write(lambda connection: put_mark(connection, mark))

    def lift(self, module: ModuleVersion, state: MarkState) -> bool:
        """Remove a mark. Return False if there was none. Raises StoreError."""
        if all(mark.state is not state for mark in self.lookup(module)):
            return False
        self._database.write(
            lambda connection: connection.execute(
                "DELETE FROM marks WHERE path = ? AND version = ? AND state = ?",
                (module.path, module.version, state.value),
            )
        )
        return super().lift(module, state)


def _read_marks(connection: sqlite3.Connection) -> list[Mark]:
    marks = []
    for *values, seal in connection.execute("SELECT * FROM marks"):
        if row_checksum(*values) != seal:
            raise CorruptIndex("corrupt row in table marks")
        path, version, state, kind, reason, at = values
        marks.append(Mark(ModuleVersion(path, version), MarkState(state), kind, reason, at))
    return marks


def put_refusal(connection: sqlite3.Connection, refusal: RefusedFile, max_rows: int) -> None:
    """Insert `refusal` and keep only the newest `max_rows`. Call this inside a `Database.write` transaction."""
    module, source = refusal.key.module, refusal.source
    cursor = connection.execute(
        "INSERT INTO refusals (path, version, kind, source_kind, source_id, at, reason) VALUES (?, ?, ?, ?, ?, ?, ?)",
        (module.path, module.version, refusal.key.kind.value, *_source_columns(source), refusal.reason),
    )
    connection.execute("DELETE FROM refusals WHERE id <= ?", ((cursor.lastrowid or 0) - max_rows,))


def put_pinned(connection: sqlite3.Connection, key: FileKey, h1: str, source: Source) -> None:
    """Insert or replace the row of a pinned file. Call this inside a `Database.write` transaction."""
    values = (key.module.path, key.module.version, key.kind.value, h1, source.id, source.at)
    connection.execute("INSERT OR REPLACE INTO pinned VALUES (?, ?, ?, ?, ?, ?)", values)


def put_alarm(connection: sqlite3.Connection, alarm: Alarm) -> None:
    """Insert or update `alarm`. Call this inside a `Database.write` transaction.

    An existing alarm that is not acknowledged keeps its `since`.
    """
    connection.execute(
        "INSERT INTO alarms VALUES (?, ?, ?, ?, ?) ON CONFLICT DO UPDATE SET text = excluded.text,"
        " since = CASE acknowledged WHEN 0 THEN since ELSE excluded.since END,"
        " evidence = COALESCE(excluded.evidence, evidence), acknowledged = excluded.acknowledged",
        (alarm.id, alarm.since, alarm.text, alarm.evidence, int(alarm.acknowledged)),
    )


class SideTables:
    """The tables of refusals, sources of pinned files, and alarms.

    Every method raises StoreError if the index is unusable.
    """

    def __init__(self, database: Database, limits: StoreLimits) -> None:
        self._database = database
        self._limits = limits
        self._alarms: tuple[Alarm, ...] | None = None  # cached copy; no other process writes the table
        self._alarms_written = 0

    def add_refusal(self, refusal: RefusedFile) -> None:
        self._database.write(lambda connection: put_refusal(connection, refusal, self._limits.max_refusals))

    def refusals(self, module: ModuleVersion) -> list[RefusedFile]:
        """Return the refused files of `module`, oldest first."""
        sql = f"{_REFUSALS} WHERE path = ? AND version = ? ORDER BY id"
        return self._database.read_as(_refusal, sql, (module.path, module.version))

    def all_refusals(self) -> list[RefusedFile]:
        """Return all retained refusals, oldest first."""
        return self._database.read_as(_refusal, f"{_REFUSALS} ORDER BY id")

    def add_pinned(self, key: FileKey, h1: str, source: Source) -> None:
        """Record the source of a pinned file."""

        def put(connection: sqlite3.Connection) -> None:
            connection.execute(CREATE_PINNED_TABLE)
            put_pinned(connection, key, h1, source)

        self._database.write(put)

    def drop_pinned(self, key: FileKey, h1: str) -> None:
        """Forget a pinned file, which must have a row."""
        sql = "DELETE FROM pinned WHERE path = ? AND version = ? AND kind = ? AND h1 = ?"
        values = (key.module.path, key.module.version, key.kind.value, h1)
        self._database.write(lambda connection: connection.execute(sql, values))

    def pinned(self, module: ModuleVersion) -> list[tuple[FileKind, str, Source]]:
        """Return the kind, h1 and source of each pinned file of `module`."""
        if not self._database.has_table("pinned"):
            return []
        sql = "SELECT kind, h1, peer, at FROM pinned WHERE path = ? AND version = ?"
        return self._database.read_as(
            lambda row: (FileKind(row[0]), row[1], _pinned_source(*row[2:])), sql, (module.path, module.version)
        )

    def pinned_of_path(self, path: str) -> list[tuple[FileKey, str, Source]]:
        """Return the key, h1 and source of each pinned file of the module `path`."""
        if not self._database.has_table("pinned"):
            return []
        sql = "SELECT path, version, kind, h1, peer, at FROM pinned WHERE path = ?"
        return self._database.read_as(lambda row: (_key(*row[:3]), row[3], _pinned_source(*row[4:])), sql, (path,))

    def all_pinned(self) -> list[tuple[FileKey, str]]:
        """Return the key and h1 of every pinned file."""
        return [(key, h1) for path in self.pinned_paths() for key, h1, _ in self.pinned_of_path(path)]

    def pinned_paths(self) -> list[str]:
        """Return the module paths that have pinned files."""
        if not self._database.has_table("pinned"):
            return []
        return self._database.read_as(lambda row: str(row[0]), _PINNED_PATHS)

    def count_pinned(self) -> int:
        if not self._database.has_table("pinned"):
            return 0
        return int(self._database.read("SELECT COUNT(*) FROM pinned")[0][0])

    def put_alarms(self, alarms: Sequence[Alarm]) -> None:
        def put(connection: sqlite3.Connection) -> None:
            for alarm in alarms:
                put_alarm(connection, alarm)

        try:
            self._database.write(put)
        finally:
            self._alarms_written += 1
            self._alarms = None

    def alarms(self) -> tuple[Alarm, ...]:
        """Return all alarms, oldest first.

        The result is cached, because there may be thousands and the status is polled every few seconds.
        """
        cached, written = self._alarms, self._alarms_written
        if cached is None:
            rows = self._database.read(
                "SELECT id, since, text, evidence, acknowledged FROM alarms ORDER BY since, id"
            )
            cached = tuple(
                Alarm(name, since, text, evidence, bool(acknowledged))
                for name, since, text, evidence, acknowledged in rows
            )
            if written == self._alarms_written:
                self._alarms = cached
        return cached


def _pinned_source(name: str, at: float) -> Source:
    """Return the source of a pinned file, inferring its kind from `name`.

    The name is an upstream's URL, an imported directory or bucket, a description of version control, or a node ID,
    which has only letters and digits.
    """
    if name.startswith(("s3://", "gs://", "az://", "file://")):  # A directory may be a bucket, which is untrusted.
        return Source(SourceKind.IMPORT, name, at)
    kinds = (("://", SourceKind.UPSTREAM), ("/", SourceKind.IMPORT), ("\\", SourceKind.IMPORT), (" ", SourceKind.VCS))
    return Source(next((kind for marker, kind in kinds if marker in name), SourceKind.PEER), name, at)


def _source_columns(source: Source) -> tuple[str, str, float]:
    return (source.kind.value, source.id, source.at)


def _key(path: str, version: str, kind: str) -> FileKey:
    return FileKey(ModuleVersion(path, version), FileKind(kind))


def _refusal(row: Sequence[Any]) -> RefusedFile:
    *name, source_kind, source_id, at, reason = row
    return RefusedFile(_key(*name), Source(SourceKind(source_kind), source_id, at), reason)
