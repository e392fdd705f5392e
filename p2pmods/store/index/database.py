"""The index's SQLite file: its schema, its connections, and recovery from corruption.

There is one connection for reading and one for writing; slow queries open a temporary one. The database uses a
write-ahead log (WAL), so readers never wait for the writer, and the trio thread can do quick lookups while a worker
commits.

Any query may reveal corruption. The file is then set aside, a new index is built from the module files and the audit
log, and the query is retried once.

If the disk is read-only or full, or another process has locked the file, the index is opened read-only. If even that
fails, it is rebuilt in memory. In both cases there is no writer, and each write first tries to reopen the file.

The table `files` has one row for each file in the store (`place` 0) or in Go's module cache (`place` 1). `marks`
lists the versions that must not be served, `answers` has saved upstream responses, and `highest` has the highest
version seen of each module.

SQLite does not notice a flipped bit inside a value. One such bit could poison a good version (through the `h1` of a
file with a proof), release a poisoned one, or give the `go` command the wrong version. The rows of these four tables,
unlike those of the others, therefore carry a CRC-32 in the column `seal`, and a mismatch triggers a rebuild. The CRC
does not cover three Unix times in `files`: `proof_next` (when to retry getting a proof), `last_requested`, and
`last_read` (when the whole file was last read to verify it).
"""

from __future__ import annotations

import itertools
import os
import sqlite3
import threading
import zlib
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final, TypeVar

from p2pmods.base.concurrency.supervision import stop_if_cancelled
from p2pmods.base.errors import P2pmodsError, StoreError
from p2pmods.base.system.files import rename
from p2pmods.store.datadir import fs
from p2pmods.store.types import FILE_COLUMNS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence
    from pathlib import Path


SCHEMA_VERSION: Final = 1  # PRAGMA user_version; a store with a higher version is not opened


def application_id(version: int) -> int:
    """Return the PRAGMA application_id for `version`, which distinguishes a newer store from a corrupt version."""
    return 0x70320000 ^ version


# SQL indexes that are added to older databases on open. Each avoids a scan of a large `files` table to find a few
# rows: the files in the module cache, those published on this node, and those that need a proof.
ADDED_INDEXES: Final = (
    "CREATE INDEX IF NOT EXISTS files_in_module_cache ON files (path, version, kind) WHERE place = 1",
    "CREATE INDEX IF NOT EXISTS files_published ON files (path) WHERE source_kind = 'published'",
    "CREATE INDEX IF NOT EXISTS files_to_prove ON files (proof_next) WHERE proven=0 AND kind!='info' AND sha256!=''",
)
# The source of each pinned file. Older databases get this table with their first pinned file.
CREATE_PINNED_TABLE: Final = """CREATE TABLE IF NOT EXISTS pinned (
        path TEXT NOT NULL, version TEXT NOT NULL, kind TEXT NOT NULL, h1 TEXT NOT NULL, peer TEXT NOT NULL,
        at REAL NOT NULL, UNIQUE (path, version, kind, h1)
    )"""
# When the upstream last allowed each zip. Older databases get this table with their first verdict.
CREATE_VERDICTS_TABLE: Final = """CREATE TABLE IF NOT EXISTS verdicts (
        path TEXT NOT NULL, version TEXT NOT NULL, upstream TEXT NOT NULL, at REAL NOT NULL,
        PRIMARY KEY (path, version)
    ) WITHOUT ROWID"""
# The zips that came by delta download. The table is created with its first row. It is separate because older releases
# would reject a row of `files` whose seal covers more columns. The trigger also cleans up when such a release evicts.
CREATE_DELTAS_TABLE: Final = (
    """CREATE TABLE IF NOT EXISTS deltas (
        path TEXT NOT NULL, version TEXT NOT NULL, at REAL NOT NULL, base TEXT NOT NULL, saved INTEGER NOT NULL,
        PRIMARY KEY (path, version)
    ) WITHOUT ROWID""",
    """CREATE TRIGGER IF NOT EXISTS forget_delta AFTER DELETE ON files WHEN old.kind = 'zip' AND old.place = 0
        BEGIN DELETE FROM deltas WHERE path = old.path AND version = old.version; END""",
)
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
    *ADDED_INDEXES,
    CREATE_PINNED_TABLE,
    CREATE_VERDICTS_TABLE,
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


def row_checksum(*values: object) -> int:
    """Return the CRC-32 of a row's values, for its `seal` column."""
    return zlib.crc32("\0".join(map(str, values)).encode())


T = TypeVar("T")
Row = tuple[Any, ...]

QUERIES_PER_BATCH: Final = 64  # quick queries per acquisition of the lock, which take a few milliseconds
# seconds to wait for a database that another process has locked
_BUSY_TIMEOUT: Final = 5.0
_REOPEN_BUSY_TIMEOUT: Final = 0.01  # seconds to wait for a locked database when a write reopens a read-only index
# SQLite result codes that do not indicate corruption: PERM, BUSY, LOCKED, NOMEM, READONLY, INTERRUPT, IOERR, FULL and
# CANTOPEN.
_NON_CORRUPTION_CODES: Final = frozenset({3, 5, 6, 7, 8, 9, 10, 13, 14})
_STEPS_PER_CHECK: Final = 100_000  # SQLite instructions between two checks for cancellation
_CAUSES: Final = {
    5: "it is locked by another program",
    8: "it is read-only",
    10: "disk I/O error",
    13: "the disk is full",
    14: "it cannot be opened (the disk may be full or read-only)",
}


# sqlite3 raises UnicodeDecodeError when an error message quotes corrupt text.
_FAILURES: Final = (sqlite3.Error, UnicodeDecodeError)


class CorruptIndex(Exception):
    """The index is corrupt: it does not contain what was written to it."""


@contextmanager
def decoding() -> Iterator[None]:
    """Raise CorruptIndex if the block fails to convert a row's values, since only valid values are ever written."""
    try:
        yield
    except (ValueError, TypeError, P2pmodsError) as error:
        raise CorruptIndex("corrupt row") from error


class IndexTooNew(StoreError):
    """The index was written by a newer p2pmods."""


class Database:
    """The index's SQLite file, with automatic rebuilds and a read-only fallback.

    `build` fills a newly created database, inside a transaction. The constructor raises StoreError if the index
    cannot be opened or was written by a newer p2pmods.
    """

    def __init__(self, path: Path, build: Callable[[sqlite3.Connection], None]) -> None:
        self._path = path
        self._build = build
        self._write_lock = threading.RLock()
        self._read_lock = threading.RLock()
        self.rebuilds = 0
        self.writes = 0  # incremented before and after every transaction, so that caches notice changes
        self._tables: dict[str, tuple[int, bool]] = {}  # each result of `has_table`, with the value of `writes`
        self._closed = False
        self.read_only_reason: str | None = None  # why the index is read-only
        self._writer: sqlite3.Connection | None
        self._reader: sqlite3.Connection
        # Kept for the next `query_separately`. For root, a new connection writes to the disk: SQLite calls chown.
        self._spare: sqlite3.Connection | None = None
        try:
            self._writer, self._reader = self._open_or_rebuild()
        except IndexTooNew:
            raise
        except StoreError as error:
            self._fall_back_to_reading(error)

    def read(self, sql: str, values: Sequence[object] = ()) -> list[Row]:
        """Return all rows of a query. Raises StoreError."""
        return self.query(lambda connection: connection.execute(sql, values).fetchall())

    def has_table(self, name: str) -> bool:
        """Return whether a table exists that is created only with its first row. Raises StoreError."""
        as_of, exists = self._tables.get(name, (-1, False))
        if as_of != (writes := self.writes):
            exists = bool(self.read("SELECT 1 FROM sqlite_master WHERE name = ?", (name,)))
            self._tables[name] = writes, exists
        return exists

    def read_as(self, make: Callable[[Row], T], sql: str, values: Sequence[object] = ()) -> list[T]:
        """Return the rows of a query, each converted with `make` outside the lock. Raises StoreError.

        A row that `make` rejects counts as corruption.
        """

        def convert() -> list[T]:
            with self._read_lock:
                rows = self._reader.execute(sql, values).fetchall()
            with decoding():
                return [make(row) for row in rows]

        return self._run_or_rebuild(convert)

    def read_many(self, sql: str, values: Iterable[Sequence[object]]) -> Iterator[list[Row]]:
        """Run a quick query once for each item of `values`, and yield the rows of each. Raises StoreError.

        The lock is released between batches, so that other queries can run.
        """
        remaining = iter(values)
        while batch := list(itertools.islice(remaining, QUERIES_PER_BATCH)):
            yield from self.query(
                lambda connection: [connection.execute(sql, parameters).fetchall() for parameters in batch]
            )

    def query_separately(self, work: Callable[[sqlite3.Connection], T]) -> T:
        """Like `query`, but on a separate connection, so that a slow query does not block quick lookups."""
        if self._writer is None:
            return self.query(work)

        def run() -> T:
            with self._read_lock:
                connection, self._spare, rebuilds = self._spare, None, self.rebuilds
            with ExitStack() as stack:
                connection = stack.enter_context(closing(connection or self._connect()))
                result = work(connection)
                if self._keep_as_spare(connection, rebuilds):
                    stack.pop_all()
                return result

        return self._run_or_rebuild(run)

    def _keep_as_spare(self, connection: sqlite3.Connection, rebuilds_before: int) -> bool:
        with self._read_lock:
            is_kept = self._spare is None and not self._closed and self.rebuilds == rebuilds_before
            if is_kept:
                self._spare = connection
            return is_kept

    def query(self, work: Callable[[sqlite3.Connection], T]) -> T:
        """Run `work` on the reading connection. It may raise CorruptIndex to trigger a rebuild. Raises StoreError."""

        def locked() -> T:
            with self._read_lock:
                return work(self._reader)

        return self._run_or_rebuild(locked)

    def write(self, work: Callable[[sqlite3.Connection], T]) -> T:
        """Run `work` in a transaction, which is rolled back if it raises. Raises StoreError."""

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
        """Run a full integrity check. If it fails, rebuild the index and return False. Blocks. Raises StoreError.

        Opening the index does only a quick check. This one uses a separate connection, so other queries do not wait
        for it.
        """
        rebuilds_before = self.rebuilds

        def run() -> None:
            connection = self._connect()
            connection.set_progress_handler(stop_if_cancelled, _STEPS_PER_CHECK)  # An exception aborts the query.
            try:
                if connection.execute("PRAGMA integrity_check(1)").fetchall() != [("ok",)]:
                    raise CorruptIndex("integrity check failed")
            finally:
                connection.close()
                stop_if_cancelled()

        self._run_or_rebuild(run)
        return self.rebuilds == rebuilds_before

    def close(self) -> None:
        with self._write_lock, self._read_lock:
            self._closed = True
            self._close_readers()
            if self._writer is not None:
                with suppress(sqlite3.Error):
                    self._writer.execute("PRAGMA wal_checkpoint(TRUNCATE)")
                self._writer.close()

    def _close_readers(self) -> None:
        self._reader.close()
        if self._spare is not None:
            self._spare.close()
            self._spare = None

    def _run_or_rebuild(self, work: Callable[[], T]) -> T:
        rebuilds_before = self.rebuilds
        try:
            return work()
        except CorruptIndex:
            self._rebuild(rebuilds_before)
        except _FAILURES as error:
            if self._closed or not _is_corruption(error):
                raise self._store_error(error) from error
            self._rebuild(rebuilds_before)
        try:
            return work()
        except (CorruptIndex, *_FAILURES) as error:
            raise self._store_error(error) from error

    def _rebuild(self, rebuilds_before: int) -> None:
        with self._write_lock, self._read_lock:
            if self.rebuilds != rebuilds_before:
                return  # Another thread has already rebuilt it.
            self.writes += 1
            self._close_readers()
            if self._writer is not None:
                self._writer.close()
            try:
                self._writer, self._reader = self._replace_damaged()
            except StoreError as error:
                self._fall_back_to_reading(error)

    def open_to_write(self) -> None:
        """Reopen the index for writing if it is read-only. Raises StoreError."""
        with self._write_lock:
            if self._writer is None:
                self._reopen_to_write()

    def _reopen_to_write(self) -> sqlite3.Connection:
        """Reopen the file and return the writer. The caller must hold the write lock.

        Raises StoreError if the disk is still not writable.
        """
        if self._closed:
            raise StoreError(f"the index {self._path} is closed")
        writer, reader = self._open_or_rebuild(_REOPEN_BUSY_TIMEOUT)
        with self._read_lock:
            self._reader.close()
            self._writer, self._reader, self.read_only_reason = writer, reader, None
            self.writes += 1
        return writer

    def _fall_back_to_reading(self, reason: StoreError) -> None:
        """Open the file read-only, or else rebuild the index in memory. Raises StoreError if both fail."""
        self._writer, self.read_only_reason = None, str(reason)
        try:
            self._reader = self._open_read_only()
        except (OSError, CorruptIndex, *_FAILURES):
            self._reader = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
            try:
                self._create(self._reader)
            except (OSError, *_FAILURES) as error:
                self._reader.close()
                raise reason from error

    def _open_read_only(self) -> sqlite3.Connection:
        """Open the file as immutable.

        Raises OSError, sqlite3.Error, or CorruptIndex, which includes the case of changes left in the -wal file.
        """
        fs.stream_regular(self._path).close()  # This fails for a FIFO, on which SQLite would block.
        _check_header(self._path)
        journal = self._path.with_name(self._path.name + "-wal")
        if journal.exists() and journal.stat().st_size:
            raise CorruptIndex("the -wal file has changes that cannot be applied")
        # We hold the store's lock, so no other process writes.
        uri = f"{self._path.absolute().as_uri()}?mode=ro&immutable=1"
        reader = sqlite3.connect(uri, uri=True, isolation_level=None, check_same_thread=False)
        try:
            _check_database(reader, self._path)
        except BaseException:
            reader.close()
            raise
        return reader

    def _open_or_rebuild(self, busy_timeout: float = _BUSY_TIMEOUT) -> tuple[sqlite3.Connection, sqlite3.Connection]:
        if not self._path.exists():
            return self._create_file()
        try:
            return self._open_existing(busy_timeout)
        except CorruptIndex:
            return self._replace_damaged()
        except _FAILURES as error:
            if not _is_corruption(error):
                raise self._store_error(error) from error
            return self._replace_damaged()

    def _open_existing(self, busy_timeout: float) -> tuple[sqlite3.Connection, sqlite3.Connection]:
        _check_header(self._path)
        # Check for write access first. SQLite would silently fall back to read-only, and create -wal and -shm files
        # that cannot be written later.
        with fs.as_store_error("write the index", self._path):
            os.close(os.open(self._path, os.O_RDWR | getattr(os, "O_NONBLOCK", 0)))
        writer = self._connect(busy_timeout)
        try:
            _check_database(writer, self._path)
            writer.execute("DELETE FROM marks WHERE 0")  # A no-op that fails if the file is not writable.
            with suppress(sqlite3.OperationalError):  # Without space for these indexes, lookups are only slower.
                for index in ADDED_INDEXES:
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
            connection.execute(f"PRAGMA user_version = {SCHEMA_VERSION}")
            connection.execute(f"PRAGMA application_id = {application_id(SCHEMA_VERSION)}")

        _transaction(writer, fill)

    def _replace_damaged(self) -> tuple[sqlite3.Connection, sqlite3.Connection]:
        """Rename the corrupt file to `*.damaged`, replacing any earlier one, and build a new index."""
        self.rebuilds += 1
        try:
            aside = self._path.with_name(self._path.name + ".damaged")
            for suffix in ("-wal", "-shm"):
                self._path.with_name(self._path.name + suffix).unlink(missing_ok=True)
            if self._path.exists():
                rename(self._path, aside)
        except OSError as error:
            raise self._store_error(error) from error
        return self._create_file()

    def _connect(self, busy_timeout: float = _BUSY_TIMEOUT) -> sqlite3.Connection:
        connection = sqlite3.connect(self._path, timeout=busy_timeout, isolation_level=None, check_same_thread=False)
        try:
            connection.execute("PRAGMA journal_mode = WAL")
            # Rows lost in a power failure are restored from the files.
            connection.execute("PRAGMA synchronous = NORMAL")
            connection.execute("PRAGMA fullfsync = ON")  # for macOS; see `system.files.sync`
            connection.execute("PRAGMA cell_size_check = ON")
            connection.execute("PRAGMA cache_size = -256")  # KiB; the operating system caches the file too
            connection.execute(f"PRAGMA busy_timeout = {_BUSY_TIMEOUT * 1000:.0f}")
        except BaseException:  # A damaged schema can also cause a UnicodeDecodeError.
            connection.close()
            raise
        return connection

    def _store_error(self, error: Exception) -> StoreError:
        code = getattr(error, "sqlite_errorcode", 0) & 0xFF
        return StoreError(f"cannot use the index {self._path}: {_CAUSES.get(code, str(error))}")


def _check_database(connection: sqlite3.Connection, path: Path) -> None:
    """Check the database's version and integrity. Raises CorruptIndex, IndexTooNew or sqlite3.Error."""
    (version,) = connection.execute("PRAGMA user_version").fetchone()
    (application,) = connection.execute("PRAGMA application_id").fetchone()
    if application != application_id(version):
        raise CorruptIndex("invalid header")
    if version > SCHEMA_VERSION:
        raise IndexTooNew(
            f"{path} was written by a newer p2pmods (store version {version}, but this release supports"
            f" up to {SCHEMA_VERSION})\nhint: upgrade p2pmods, or choose another directory with `--data`"
        )
    if connection.execute("PRAGMA quick_check(1)").fetchall() != [("ok",)]:
        raise CorruptIndex("integrity check failed")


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


def _is_corruption(error: Exception) -> bool:
    if isinstance(error, (sqlite3.ProgrammingError, sqlite3.InterfaceError)):
        return False
    return getattr(error, "sqlite_errorcode", 0) & 0xFF not in _NON_CORRUPTION_CODES


def _check_header(path: Path) -> None:
    """Raise CorruptIndex if the file format number is invalid. SQLite would treat it as a newer, read-only format."""
    try:
        with fs.stream_regular(path) as stream:
            header = stream.read(20)
    except OSError:
        return  # Connecting will report the error.
    if len(header) != 20 or header[18] not in (1, 2) or header[19] not in (1, 2):
        raise CorruptIndex("invalid header")
