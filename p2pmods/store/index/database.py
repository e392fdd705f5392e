"""The SQLite file of the index: one reading and one writing connection, and a rebuild when the file is damaged.

The database uses a write-ahead log (WAL), so readers never wait for a writer, and the trio thread may do quick
lookups while a worker commits. Damage can show at any query: then the file is set aside, a new index is built from
the files and the audit log, and the query runs once more.

On a read-only or full disk, or when another process has the file locked, the index is opened read-only; if even that
fails, it is rebuilt in memory. There is no writer then, and each write first tries to reopen the file.

`files` has one row for each file in the store (`place` 0) or in the user's module cache (`place` 1). `seal` is a
CRC-32 of the row, since SQLite does not notice a flipped bit inside a value; a wrong seal leads to a rebuild of the
index. Without it one flipped bit could have a good version poisoned (`h1` of a proven file), free a poisoned one
(`marks`) or name go another version (`answers`). `proof_next` (when to look for a proof again), `last_requested` and
`last_read` (when the whole file was last read to verify it) are Unix seconds and not covered by the seal.
"""

from __future__ import annotations

import itertools
import os
import sqlite3
import threading
import zlib
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final, TypeVar

from p2pmods.concurrency.supervision import stop_if_cancelled
from p2pmods.errors import P2pmodsError, StoreError
from p2pmods.store.datadir import fs
from p2pmods.store.types import FILE_COLUMNS
from p2pmods.system.files import rename

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence
    from pathlib import Path


VERSION: Final = 1  # PRAGMA user_version; a store with a higher one is not opened


def application_id(version: int) -> int:
    """PRAGMA application_id, derived from `version`: tells a newer store from a damaged version number."""
    return 0x70320000 ^ version


# Added to older databases when they are opened. They find the files of a small module cache beside a large
# store, the files to prove beside a large module cache that is not verified yet, and what was published here.
ADDED: Final = (
    "CREATE INDEX IF NOT EXISTS files_in_module_cache ON files (path, version, kind) WHERE place = 1",
    "CREATE INDEX IF NOT EXISTS files_published ON files (path) WHERE source_kind = 'published'",
    "CREATE INDEX IF NOT EXISTS files_to_prove ON files (proof_next) WHERE proven=0 AND kind!='info' AND sha256!=''",
)
# Who gave the files that only a go.sum vouches for. Older databases get it with the first of them.
PINNED: Final = """CREATE TABLE IF NOT EXISTS pinned (
        path TEXT NOT NULL, version TEXT NOT NULL, kind TEXT NOT NULL, h1 TEXT NOT NULL, peer TEXT NOT NULL,
        at REAL NOT NULL, UNIQUE (path, version, kind, h1)
    )"""
# When the upstream last raised no objection to a zip. Older databases get it with the first verdict.
VERDICTS: Final = """CREATE TABLE IF NOT EXISTS verdicts (
        path TEXT NOT NULL, version TEXT NOT NULL, upstream TEXT NOT NULL, at REAL NOT NULL,
        PRIMARY KEY (path, version)
    ) WITHOUT ROWID"""
SCHEMA: Final = (
    f"""CREATE TABLE files (
        {", ".join(f"{name} {kind}" for name, (kind, _) in FILE_COLUMNS.items())},
        seal INTEGER NOT NULL,
        proof_next REAL NOT NULL DEFAULT 0, last_requested REAL NOT NULL DEFAULT 0, last_read REAL NOT NULL DEFAULT 0,
        PRIMARY KEY (path, version, kind, place)
    ) WITHOUT ROWID""",
    "CREATE INDEX files_unverified ON files (place) WHERE sha256 = '' AND fingerprint = ''",
    "CREATE INDEX files_held ON files (path, version, size) WHERE place = 0 AND synthesised = 0",
    "CREATE INDEX files_read ON files (last_read) WHERE place = 0",
    *ADDED,
    PINNED,
    VERDICTS,
    """CREATE TABLE marks (
        path TEXT NOT NULL, version TEXT NOT NULL, state TEXT NOT NULL, kind TEXT NOT NULL, reason TEXT NOT NULL,
        at REAL NOT NULL, seal INTEGER NOT NULL, PRIMARY KEY (path, version, state)
    ) WITHOUT ROWID""",
    """CREATE TABLE refusals (
        id INTEGER PRIMARY KEY, path TEXT NOT NULL, version TEXT NOT NULL, kind TEXT NOT NULL,
        source_kind TEXT NOT NULL, source_id TEXT NOT NULL, at REAL NOT NULL, reason TEXT NOT NULL
    )""",
    "CREATE INDEX refusals_module ON refusals (path, version)",
    """CREATE TABLE alarms (
        id TEXT PRIMARY KEY, since REAL NOT NULL, text TEXT NOT NULL, evidence TEXT, acknowledged INTEGER NOT NULL
    ) WITHOUT ROWID""",
    """CREATE TABLE answers (
        path TEXT NOT NULL, query TEXT NOT NULL, body BLOB NOT NULL,
        source_kind TEXT NOT NULL, source_id TEXT NOT NULL, at REAL NOT NULL, seal INTEGER NOT NULL,
        PRIMARY KEY (path, query)
    ) WITHOUT ROWID""",
    "CREATE TABLE highest (path TEXT PRIMARY KEY, version TEXT NOT NULL, seal INTEGER NOT NULL) WITHOUT ROWID",
    """CREATE TABLE counters (
        start INTEGER NOT NULL, name TEXT NOT NULL, files INTEGER NOT NULL, bytes INTEGER NOT NULL,
        PRIMARY KEY (start, name)
    ) WITHOUT ROWID""",
)


def seal_of(*values: object) -> int:
    """The CRC-32 that a row with these values carries."""
    return zlib.crc32("\0".join(map(str, values)).encode())


T = TypeVar("T")
Row = tuple[Any, ...]

QUERIES_PER_TURN: Final = 64  # quick queries made under one lock: a few ms
_BUSY_SECONDS: Final = 5.0
_BUSY_AGAIN_SECONDS: Final = 0.01  # when a write tries to reopen an index that is read-only
# SQLite result codes: PERM, BUSY, LOCKED, NOMEM, READONLY, INTERRUPT, IOERR, FULL, CANTOPEN.
_NOT_DAMAGE: Final = frozenset({3, 5, 6, 7, 8, 9, 10, 13, 14})
_STEPS_PER_CHECK: Final = 100_000  # SQLite instructions between two checks for cancellation
_CAUSES: Final = {
    5: "it is locked by another program",
    8: "it is read-only",
    10: "disk I/O error",
    13: "the disk is full",
    14: "it cannot be opened (the disk may be full or read-only)",
}


# UnicodeDecodeError: sqlite3 decodes error messages, which may quote damaged text.
_FAILURES: Final = (sqlite3.Error, UnicodeDecodeError)


class Damaged(Exception):
    """The index does not contain what was written into it."""


@contextmanager
def decoding() -> Iterator[None]:
    """Raise Damaged if the block cannot convert a row's values: only valid ones are ever written."""
    try:
        yield
    except (ValueError, TypeError, P2pmodsError) as error:
        raise Damaged("corrupt row") from error


class Newer(StoreError):
    """The index was written by a newer p2pmods."""


class Database:
    """One SQLite file. `build` fills a new file, inside a transaction."""

    def __init__(self, path: Path, build: Callable[[sqlite3.Connection], None]) -> None:
        """Raises StoreError when it cannot be opened or was written by a newer p2pmods."""
        self._path = path
        self._build = build
        self._write_lock = threading.RLock()
        self._read_lock = threading.RLock()
        self.rebuilds = 0
        self.writes = 0  # grows before and after every transaction, so that caches notice changes
        self._closed = False
        self.trouble: str | None = None  # why the index is read-only
        self._writer: sqlite3.Connection | None
        self._reader: sqlite3.Connection
        try:
            self._writer, self._reader = self._open_or_rebuild()
        except Newer:
            raise
        except StoreError as error:
            self._fall_back_to_reading(error)

    def read(self, sql: str, values: Sequence[object] = ()) -> list[Row]:
        """All rows of a query. Raises StoreError."""
        return self.query(lambda connection: connection.execute(sql, values).fetchall())

    def read_as(self, make: Callable[[Row], T], sql: str, values: Sequence[object] = ()) -> list[T]:
        """Convert each row with `make`, outside the lock. A row that it rejects is damage. Raises StoreError."""

        def convert() -> list[T]:
            with self._read_lock:
                rows = self._reader.execute(sql, values).fetchall()
            with decoding():
                return [make(row) for row in rows]

        return self._run_or_rebuild(convert)

    def read_many(self, sql: str, values: Iterable[Sequence[object]]) -> Iterator[list[Row]]:
        """The rows of one quick query for each of many `values`, in batches, so that other queries get a turn.

        Raises StoreError.
        """
        rest = iter(values)
        while batch := list(itertools.islice(rest, QUERIES_PER_TURN)):
            yield from self.query(lambda connection: [connection.execute(sql, one).fetchall() for one in batch])

    def query_separately(self, work: Callable[[sqlite3.Connection], T]) -> T:
        """Like `query`, for slow queries: uses its own connection, so that no quick lookup waits."""
        if self._writer is None:
            return self.query(work)

        def look() -> T:
            connection = self._connect()
            try:
                return work(connection)
            finally:
                connection.close()

        return self._run_or_rebuild(look)

    def query(self, work: Callable[[sqlite3.Connection], T]) -> T:
        """Run `work` on the reading connection; it may raise Damaged. Raises StoreError."""

        def locked() -> T:
            with self._read_lock:
                return work(self._reader)

        return self._run_or_rebuild(locked)

    def write(self, work: Callable[[sqlite3.Connection], T]) -> T:
        """Run `work` in a transaction, rolled back when it raises. Raises StoreError."""

        def locked() -> T:
            with self._write_lock:
                writer = self._writer or self._reopen_to_write()
                self.writes += 1
                try:
                    return _transaction(writer, work)
                finally:
                    self.writes += 1

        return self._run_or_rebuild(locked)

    def check(self) -> bool:
        """Blocks: check every page, and rebuild the index if one is damaged; False in that case. Raises StoreError.

        Opening does a quicker check. This one uses its own connection, so no other query waits for it.
        """
        era = self.rebuilds

        def look() -> None:
            connection = self._connect()
            connection.set_progress_handler(stop_if_cancelled, _STEPS_PER_CHECK)  # An exception aborts the query.
            try:
                if connection.execute("PRAGMA integrity_check(1)").fetchall() != [("ok",)]:
                    raise Damaged("integrity check failed")
            finally:
                connection.close()
                stop_if_cancelled()

        self._run_or_rebuild(look)
        return self.rebuilds == era

    def close(self) -> None:
        with self._write_lock, self._read_lock:
            self._closed = True
            self._reader.close()
            if self._writer is not None:
                with suppress(sqlite3.Error):
                    self._writer.execute("PRAGMA wal_checkpoint(TRUNCATE)")
                self._writer.close()

    def _run_or_rebuild(self, work: Callable[[], T]) -> T:
        era = self.rebuilds
        try:
            return work()
        except Damaged:
            self._rebuild(era)
        except _FAILURES as error:
            if self._closed or not _is_damage(error):
                raise self._store_error(error) from error
            self._rebuild(era)
        try:
            return work()
        except (Damaged, *_FAILURES) as error:
            raise self._store_error(error) from error

    def _rebuild(self, era: int) -> None:
        with self._write_lock, self._read_lock:
            if self.rebuilds != era:
                return  # another thread met the same damage first
            self.writes += 1
            self._reader.close()
            if self._writer is not None:
                self._writer.close()
            try:
                self._writer, self._reader = self._replace_damaged()
            except StoreError as error:
                self._fall_back_to_reading(error)

    def open_to_write(self) -> None:
        """Reopen an index that is read-only. Raises StoreError."""
        with self._write_lock:
            if self._writer is None:
                self._reopen_to_write()

    def _reopen_to_write(self) -> sqlite3.Connection:
        """The caller holds the write lock. Raises StoreError while the disk still takes no writes."""
        if self._closed:
            raise StoreError(f"the index {self._path} is closed")
        writer, reader = self._open_or_rebuild(_BUSY_AGAIN_SECONDS)
        with self._read_lock:
            self._reader.close()
            self._writer, self._reader, self.trouble = writer, reader, None
            self.writes += 1
        return writer

    def _fall_back_to_reading(self, reason: StoreError) -> None:
        """Open the file read-only, or rebuild the index in memory. Raises StoreError when both fail."""
        self._writer, self.trouble = None, str(reason)
        try:
            self._reader = self._open_read_only()
        except (OSError, Damaged, *_FAILURES):
            self._reader = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
            try:
                self._create(self._reader)
            except (OSError, *_FAILURES) as error:
                self._reader.close()
                raise reason from error

    def _open_read_only(self) -> sqlite3.Connection:
        """Raises OSError, sqlite3.Error and Damaged; the latter also when the -wal file has changes."""
        fs.stream_regular(self._path).close()  # fails for a pipe, which SQLite would wait for
        _check_header(self._path)
        journal = self._path.with_name(self._path.name + "-wal")
        if journal.exists() and journal.stat().st_size:
            raise Damaged("the -wal file has changes that cannot be applied")
        where = f"{self._path.absolute().as_uri()}?mode=ro&immutable=1"  # nobody else writes: we hold the lock
        reader = sqlite3.connect(where, uri=True, isolation_level=None, check_same_thread=False)
        try:
            _check_written(reader, self._path)
        except BaseException:
            reader.close()
            raise
        return reader

    def _open_or_rebuild(self, patience: float = _BUSY_SECONDS) -> tuple[sqlite3.Connection, sqlite3.Connection]:
        if not self._path.exists():
            return self._create_file()
        try:
            return self._open_existing(patience)
        except Damaged:
            return self._replace_damaged()
        except _FAILURES as error:
            if not _is_damage(error):
                raise self._store_error(error) from error
            return self._replace_damaged()

    def _open_existing(self, patience: float) -> tuple[sqlite3.Connection, sqlite3.Connection]:
        _check_header(self._path)
        try:  # SQLite would fall back to read-only, and create -wal and -shm files that nobody can write later
            os.close(os.open(self._path, os.O_RDWR | getattr(os, "O_NONBLOCK", 0)))
        except OSError as error:
            raise fs.store_error("write the index", self._path, error) from error
        writer = self._connect(patience)
        try:
            _check_written(writer, self._path)
            writer.execute("DELETE FROM marks WHERE 0")  # changes nothing, and fails if the file cannot be written
            with suppress(sqlite3.OperationalError):  # no room for these SQL indexes: lookups take longer
                for index in ADDED:
                    writer.execute(index)
            return writer, self._connect()
        except BaseException:
            writer.close()
            raise

    def _create_file(self) -> tuple[sqlite3.Connection, sqlite3.Connection]:
        try:
            os.close(fs.create(self._path))  # mode 0600, which SQLite copies to -wal and -shm
            writer = self._connect()
            try:
                self._create(writer)
                return writer, self._connect()
            except BaseException:
                writer.close()
                raise
        except (OSError, *_FAILURES) as error:
            raise self._store_error(error) from error

    def _create(self, writer: sqlite3.Connection) -> None:
        def fill(connection: sqlite3.Connection) -> None:
            for statement in SCHEMA:
                connection.execute(statement)
            self._build(connection)
            connection.execute(f"PRAGMA user_version = {VERSION}")
            connection.execute(f"PRAGMA application_id = {application_id(VERSION)}")

        _transaction(writer, fill)

    def _replace_damaged(self) -> tuple[sqlite3.Connection, sqlite3.Connection]:
        """Rename the damaged file to `*.damaged` (only the last one is kept) and build a new one."""
        self.rebuilds += 1
        try:
            aside = self._path.with_name(self._path.name + ".damaged")
            for ending in ("-wal", "-shm"):
                self._path.with_name(self._path.name + ending).unlink(missing_ok=True)
            if self._path.exists():
                rename(self._path, aside)
        except OSError as error:
            raise self._store_error(error) from error
        return self._create_file()

    def _connect(self, patience: float = _BUSY_SECONDS) -> sqlite3.Connection:
        connection = sqlite3.connect(self._path, timeout=patience, isolation_level=None, check_same_thread=False)
        try:
            connection.execute("PRAGMA journal_mode = WAL")
            connection.execute("PRAGMA synchronous = NORMAL")  # rows lost in a power cut are restored from the files
            connection.execute("PRAGMA fullfsync = ON")  # for macOS, as `files.sync`
            connection.execute("PRAGMA cell_size_check = ON")
            connection.execute(f"PRAGMA busy_timeout = {_BUSY_SECONDS * 1000:.0f}")
        except sqlite3.Error:
            connection.close()
            raise
        return connection

    def _store_error(self, error: Exception) -> StoreError:
        code = getattr(error, "sqlite_errorcode", 0) & 0xFF
        return StoreError(f"cannot use the index {self._path}: {_CAUSES.get(code, str(error))}")


def _check_written(connection: sqlite3.Connection, path: Path) -> None:
    """Raises Damaged, Newer and sqlite3.Error."""
    (version,) = connection.execute("PRAGMA user_version").fetchone()
    (application,) = connection.execute("PRAGMA application_id").fetchone()
    if application != application_id(version):
        raise Damaged("invalid header")
    if version > VERSION:
        raise Newer(
            f"{path} was written by a newer p2pmods (store version {version}, but this release supports"
            f" up to {VERSION})\nhint: upgrade p2pmods, or choose another directory with `--data`"
        )
    if connection.execute("PRAGMA quick_check(1)").fetchall() != [("ok",)]:
        raise Damaged("integrity check failed")


def _transaction(connection: sqlite3.Connection, work: Callable[[sqlite3.Connection], T]) -> T:
    connection.execute("BEGIN IMMEDIATE")
    try:
        result = work(connection)
        connection.execute("COMMIT")
    except BaseException:
        if connection.in_transaction:
            with suppress(sqlite3.Error):
                connection.execute("ROLLBACK")
        raise
    return result


def _is_damage(error: Exception) -> bool:
    if isinstance(error, (sqlite3.ProgrammingError, sqlite3.InterfaceError)):
        return False
    return getattr(error, "sqlite_errorcode", 0) & 0xFF not in _NOT_DAMAGE


def _check_header(path: Path) -> None:
    """Raises Damaged for a bad format number, which SQLite would take for a newer, read-only format."""
    try:
        with fs.stream_regular(path) as stream:
            header = stream.read(20)
    except OSError:
        return  # connecting will report it
    if len(header) != 20 or header[18] not in (1, 2) or header[19] not in (1, 2):
        raise Damaged("invalid header")
