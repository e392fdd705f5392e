"""Index tables beside that of the files: marks (poisoned, removed), refused and pinned files, and alarms."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Any, Final

from p2pmods.errors import Poisoned, Tombstoned, Withdrawn
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.index.database import PINNED, Damaged, Database, seal_of
from p2pmods.store.types import Alarm, RefusedBytes
from p2pmods.trust.evidence import Source, SourceKind

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Sequence

    from p2pmods.store.limits import StoreLimits

_REFUSALS: Final = "SELECT path, version, kind, source_kind, source_id, at, reason FROM refusals"


class WithdrawnState(StrEnum):
    """Why a module version is not served."""

    POISONED = "poisoned"
    REMOVED = "removed"
    MALWARE = "malware"  # the upstream has withdrawn it as malicious
    BLOCKED = "blocked"  # the upstream's policy refuses its zip

    @property
    def kinds(self) -> tuple[FileKind, ...]:
        """The files that are not served. A module graph may need the go.mod of a blocked version."""
        return (FileKind.ZIP,) if self is WithdrawnState.BLOCKED else tuple(FileKind)


UPSTREAM_STATES: Final = (WithdrawnState.MALWARE, WithdrawnState.BLOCKED)


@dataclass(frozen=True, slots=True)
class Mark:
    """`module` is not served since Unix time `at`; `kind` is that of the poisoned file, or ""."""

    module: ModuleVersion
    state: WithdrawnState
    kind: str
    reason: str
    at: float


def put_mark(connection: sqlite3.Connection, mark: Mark) -> None:
    """Write `mark`, inside a transaction of `Database.write`."""
    values = (mark.module.path, mark.module.version, mark.state.value, mark.kind, mark.reason, float(mark.at))
    connection.execute("INSERT OR REPLACE INTO marks VALUES (?, ?, ?, ?, ?, ?, ?)", (*values, seal_of(*values)))


class Marks:
    """All marks, held in memory because they are checked before anything is served."""

    def __init__(self, database: Database) -> None:
        """Raises StoreError."""
        self._database = database
        self._held: dict[ModuleVersion, dict[WithdrawnState, Mark]] = {}
        for mark in database.query(_read_marks):
            self._held.setdefault(mark.module, {})[mark.state] = mark

    def check(self, subject: ModuleVersion | FileKey, *, is_anew: bool = False) -> None:
        """Raises Poisoned, Withdrawn or Tombstoned when `subject` must not be served, from the module cache either.

        `is_anew`: it is published again, for which it may have been removed.
        """
        marks = {mark.state: mark for mark in self.of(subject)}
        if mark := marks.get(WithdrawnState.POISONED):
            raise Poisoned(str(mark.module), mark.reason)
        if mark := marks.get(WithdrawnState.MALWARE) or marks.get(WithdrawnState.BLOCKED):
            raise Withdrawn(str(mark.module), mark.reason, is_malware=mark.state is WithdrawnState.MALWARE)
        if (mark := marks.get(WithdrawnState.REMOVED)) and not is_anew:
            raise Tombstoned(str(mark.module), mark.at)

    def of(self, subject: ModuleVersion | FileKey) -> tuple[Mark, ...]:
        """All marks of a version, or those that apply to one of its files."""
        if isinstance(subject, ModuleVersion):
            return tuple(self._held.get(subject, {}).values())
        marks = self.of(subject.module)
        return marks and tuple(mark for mark in marks if subject.kind in mark.state.kinds)

    def all(self) -> list[Mark]:
        """Every mark in force."""
        return [mark for marks in self._held.copy().values() for mark in marks.copy().values()]

    def add(self, mark: Mark) -> None:
        """Raises StoreError when the mark could not be saved; it holds until this process ends all the same."""
        self._held.setdefault(mark.module, {})[mark.state] = mark
        self._database.write(lambda connection: put_mark(connection, mark))

    def lift(self, module: ModuleVersion, state: WithdrawnState) -> bool:
        """Remove a mark; False when there was none. Raises StoreError."""
        if state not in self._held.get(module, {}):
            return False
        self._database.write(
            lambda connection: connection.execute(
                "DELETE FROM marks WHERE path = ? AND version = ? AND state = ?",
                (module.path, module.version, state.value),
            )
        )
        del self._held[module][state]
        return True


def _read_marks(connection: sqlite3.Connection) -> list[Mark]:
    marks = []
    for *values, seal in connection.execute("SELECT * FROM marks"):
        if seal_of(*values) != seal:
            raise Damaged("corrupt row in table marks")
        path, version, state, kind, reason, at = values
        marks.append(Mark(ModuleVersion(path, version), WithdrawnState(state), kind, reason, at))
    return marks


def put_refusal(connection: sqlite3.Connection, refusal: RefusedBytes, most: int) -> None:
    """Write `refusal`, inside a transaction of `Database.write`, and drop the oldest beyond `most`."""
    module, source = refusal.key.module, refusal.source
    cursor = connection.execute(
        "INSERT INTO refusals (path, version, kind, source_kind, source_id, at, reason) VALUES (?, ?, ?, ?, ?, ?, ?)",
        (module.path, module.version, refusal.key.kind.value, *_source_columns(source), refusal.reason),
    )
    connection.execute("DELETE FROM refusals WHERE id <= ?", ((cursor.lastrowid or 0) - most,))


def put_alarm(connection: sqlite3.Connection, alarm: Alarm) -> None:
    """Write `alarm`, inside a transaction of `Database.write`; one that nobody has acknowledged keeps its `since`."""
    connection.execute(
        "INSERT INTO alarms VALUES (?, ?, ?, ?, ?) ON CONFLICT DO UPDATE SET text = excluded.text,"
        " since = CASE acknowledged WHEN 0 THEN since ELSE excluded.since END,"
        " evidence = COALESCE(excluded.evidence, evidence), acknowledged = excluded.acknowledged",
        (alarm.id, alarm.since, alarm.text, alarm.evidence, int(alarm.acknowledged)),
    )


class Notes:
    """Refusals, sources of pinned files, and alarms. Every method raises StoreError when the index cannot be used."""

    def __init__(self, database: Database, limits: StoreLimits) -> None:
        self._database = database
        self._limits = limits
        self._alarms: tuple[Alarm, ...] | None = None  # as they are in the index, which nobody else writes
        self._alarms_written = 0

    def add_refusal(self, refusal: RefusedBytes) -> None:
        self._database.write(lambda connection: put_refusal(connection, refusal, self._limits.refusals))

    def refusals(self, module: ModuleVersion) -> list[RefusedBytes]:
        """The refused files of `module`, oldest first."""
        sql = f"{_REFUSALS} WHERE path = ? AND version = ? ORDER BY id"
        return self._database.read_as(_refusal, sql, (module.path, module.version))

    def all_refusals(self) -> list[RefusedBytes]:
        """All that are kept, oldest first."""
        return self._database.read_as(_refusal, f"{_REFUSALS} ORDER BY id")

    def add_pinned(self, key: FileKey, h1: str, source: Source) -> None:
        """Record who gave a file that only a go.sum vouches for."""
        values = (key.module.path, key.module.version, key.kind.value, h1, source.id, source.at)

        def put(connection: sqlite3.Connection) -> None:
            connection.execute(PINNED)
            added = connection.execute("INSERT OR REPLACE INTO pinned VALUES (?, ?, ?, ?, ?, ?)", values).lastrowid
            connection.execute("DELETE FROM pinned WHERE rowid <= ?", ((added or 0) - self._limits.receipts,))

        self._database.write(put)

    def pinned(self, module: ModuleVersion) -> list[tuple[FileKind, str, Source]]:
        """Kind, h1 and giver of such files of `module`."""
        if not self._database.read("SELECT 1 FROM sqlite_master WHERE name = 'pinned'"):
            return []
        sql = "SELECT kind, h1, peer, at FROM pinned WHERE path = ? AND version = ?"
        return self._database.read_as(
            lambda row: (FileKind(row[0]), row[1], _giver(*row[2:])), sql, (module.path, module.version)
        )

    def all_pinned(self) -> list[tuple[FileKey, str]]:
        """Every such file, with its h1."""
        if not self._database.read("SELECT 1 FROM sqlite_master WHERE name = 'pinned'"):
            return []
        sql = "SELECT path, version, kind, h1 FROM pinned"
        return self._database.read_as(lambda row: (_key(*row[:3]), row[3]), sql)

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
        """All, oldest first. They are read once, as there may be thousands, and `status` asks every few seconds."""
        known, written = self._alarms, self._alarms_written
        if known is None:
            rows = self._database.read(
                "SELECT id, since, text, evidence, acknowledged FROM alarms ORDER BY since, id"
            )
            known = tuple(Alarm(name, since, text, kept, bool(seen)) for name, since, text, kept, seen in rows)
            if written == self._alarms_written:
                self._alarms = known
        return known


def _giver(name: str, at: float) -> Source:
    """Of a pinned file: an upstream's URL, a directory that was imported, version control, or a peer, whose id is one
    word of letters and digits."""
    kinds = (("://", SourceKind.UPSTREAM), ("/", SourceKind.IMPORT), ("\\", SourceKind.IMPORT), (" ", SourceKind.VCS))
    return Source(next((kind for sign, kind in kinds if sign in name), SourceKind.PEER), name, at)


def _source_columns(source: Source) -> tuple[str, str, float]:
    return (source.kind.value, source.id, source.at)


def _key(path: str, version: str, kind: str) -> FileKey:
    return FileKey(ModuleVersion(path, version), FileKind(kind))


def _refusal(row: Sequence[Any]) -> RefusedBytes:
    *name, source_kind, source_id, at, reason = row
    return RefusedBytes(_key(*name), Source(SourceKind(source_kind), source_id, at), reason)
