"""The queue of uploads to the bucket, which consists of the index rows whose files have not been uploaded yet.

A node that writes to a bucket adds the column `in_bucket` to `files`. It holds the row's checksum (`seal`) at the
time of the upload, or its bitwise complement if the file was skipped because it must not be uploaded. Every other
row is queued. So a file joins the queue in the transaction that caches it, and joins it again when its row changes,
for example when it gets a proof. There is no second journal that a crash could leave behind.

An older release ignores the column, but would fail on one in the `pinned` table. So a pinned file is queued until
`pinned_uploads` has a copy of its row. That copy outlives an eviction, so that the node can get the file back.

A rebuilt index lacks both, which queues everything again. That costs no upload, because the uploader first looks at
what the bucket has.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.index.database import CREATE_PINNED_TABLE, decoding

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Collection, Iterable, Sequence

    from p2pmods.store.index.database import Database, Row

_SET_UP: Final = (
    "ALTER TABLE files ADD COLUMN in_bucket INTEGER",
    "CREATE INDEX files_not_in_bucket ON files (path, version) WHERE in_bucket IS NOT seal",
    "CREATE TABLE bucket (url TEXT NOT NULL, id BLOB NOT NULL, tree INTEGER NOT NULL)",
    "INSERT INTO bucket VALUES ('', x'', 0)",
)
_SET_UP_PINNED: Final = (
    CREATE_PINNED_TABLE,
    """CREATE TABLE IF NOT EXISTS pinned_uploads (
        path TEXT, version TEXT, kind TEXT, h1 TEXT, at REAL, is_uploaded INTEGER NOT NULL,
        PRIMARY KEY (path, version, kind, h1)
    ) WITHOUT ROWID""",
)
# Parameter 1 says whether files without a proof count. An `.info` never has one, and goes with its version's files.
_IS_QUEUED: Final = (
    "in_bucket IS NOT seal AND in_bucket IS NOT ~seal AND sha256 != '' AND (?1 OR proven OR kind = 'info' AND EXISTS"
    " (SELECT 1 FROM files AS o WHERE o.path = f.path AND o.version = f.version AND o.proven))"
    " AND last_requested >= 0"  # See `FileRows.guest_files`.
)
_PINNED: Final = "pinned LEFT JOIN pinned_uploads USING (path, version, kind, h1, at)"
# The queued versions that follow the path and version in parameters 2 and 3.
_QUEUED: Final = (
    "SELECT path, version FROM files AS f INDEXED BY files_not_in_bucket"  # noqa: S608 (constants only)
    f" WHERE {_IS_QUEUED} AND (path, version) > (?2, ?3)"
    f" UNION SELECT path, version FROM {_PINNED} WHERE ?1 AND is_uploaded IS NULL AND (path, version) > (?2, ?3)"
)

# One of a version's files: its kind and its `h1:` hash, which an `.info` lacks.
FileContent = tuple[FileKind, str | None]


@dataclass(frozen=True, slots=True)
class QueuedVersion:
    """A version with queued files.

    `rows` has the place and the checksum of each row in `files`. `pinned` has the arrival time of each
    pinned file.
    """

    module: ModuleVersion
    rows: tuple[tuple[FileContent, int, int], ...]
    pinned: tuple[tuple[FileContent, float], ...]


class BucketQueue:
    """Records which files are in the bucket. Every method blocks, and raises StoreError if the index is unusable.

    Until `select_bucket` has been called on an index, its queue is empty.
    """

    def __init__(self, database: Database, *, includes_unproven: bool) -> None:
        self._database = database
        self.includes_unproven = includes_unproven  # true if private modules are uploaded, since they have no proof

    def select_bucket(self, url: str, bucket_id: bytes | None = None) -> bool:
        """Queue all files and return True if the earlier uploads went to another bucket. None matches any ID."""
        if not self._database.query_separately(_is_set_up):
            self._database.write(_set_up)
        if self._read("SELECT 1 FROM bucket WHERE url = ? AND id = COALESCE(?, id)", (url, bucket_id)):
            return False

        def reset(connection: sqlite3.Connection) -> None:
            _set_up(connection)
            connection.execute("UPDATE pinned_uploads SET at = NULL")
            connection.execute("UPDATE files SET in_bucket = NULL WHERE in_bucket IS NOT NULL")
            connection.execute("UPDATE bucket SET url = ?, id = ?, tree = 0", (url, bucket_id or b""))

        self._database.write(reset)
        return True

    def page(self, after: ModuleVersion | None, limit: int) -> list[QueuedVersion]:
        """Return up to `limit` queued versions that follow `after`, ordered by path."""
        sql = f"{_QUEUED} ORDER BY path, version LIMIT ?4"
        last = (after.path, after.version) if after else ("", "")

        def query(connection: sqlite3.Connection) -> list[QueuedVersion]:
            names = connection.execute(sql, (self.includes_unproven, *last, limit)) if _is_set_up(connection) else ()
            with decoding():
                return [_read_version(connection, ModuleVersion(*name)) for name in names]

        return self._database.query_separately(query)

    def count(self) -> int:
        """Return the number of queued versions."""
        rows = self._read(f"SELECT COUNT(*) FROM ({_QUEUED})", (self.includes_unproven, "", ""))  # noqa: S608
        return sum(count for (count,) in rows)

    def upload_states(self) -> dict[tuple[str, str], bool]:
        """Map the name and hash of each stored zip and pinned file to True if it is uploaded, or False if queued."""
        sql = (
            "SELECT path, version, kind, h1, in_bucket IS seal FROM files AS f"  # noqa: S608 (constants only)
            f" WHERE kind = 'zip' AND place = 0 AND (in_bucket IS seal OR {_IS_QUEUED})"
            f" UNION ALL SELECT path, version, kind, h1, is_uploaded FROM {_PINNED} WHERE ?1 AND is_uploaded IS NOT 0"
        )
        rows = self._read(sql, (self.includes_unproven,))
        return {(f"{path}@{version}.{kind}", h1): bool(done) for path, version, kind, h1, done in rows}

    def uploaded_hashes(self, key: FileKey) -> set[str]:
        """Return the hashes with which a pinned file has been uploaded, even if it was evicted since."""
        sql = "SELECT h1 FROM pinned_uploads WHERE (path, version, kind) = (?, ?, ?) AND is_uploaded"
        values = key.module.path, key.module.version, key.kind.value
        return {h1 for (h1,) in self._read(sql, values)} if self.includes_unproven else set()

    def forget(self, module: ModuleVersion) -> None:
        """Record that the bucket no longer has the version."""
        self.requeue([module])
        self._write("DELETE FROM pinned_uploads WHERE path = ? AND version = ?", [(module.path, module.version)])

    def finish(self, versions: Sequence[tuple[QueuedVersion, Collection[FileContent]]]) -> None:
        """Dequeue versions, each with the files that are now in the bucket. Its other files were skipped.

        A row that has changed since `page` returned it stays queued.
        """
        values = [
            (seal if (kind, h1) in uploaded else ~seal, queued.module.path, queued.module.version, kind.value, place)
            for queued, uploaded in versions
            for (kind, h1), place, seal in queued.rows
        ]
        self._write("UPDATE files SET in_bucket = ? WHERE (path, version, kind, place) = (?, ?, ?, ?)", values)
        pinned = [
            (queued.module.path, queued.module.version, kind.value, h1, at, (kind, h1) in uploaded)
            for queued, uploaded in versions
            for (kind, h1), at in queued.pinned
        ]
        self._write("INSERT OR REPLACE INTO pinned_uploads VALUES (?, ?, ?, ?, ?, ?)", pinned)

    def requeue(self, modules: Iterable[ModuleVersion]) -> None:
        """Queue the cached files of `modules` again."""
        values = [(module.path, module.version) for module in modules]
        self._write("UPDATE files SET in_bucket = NULL WHERE path = ? AND version = ?", values)
        self._write("UPDATE pinned_uploads SET at = NULL WHERE path = ? AND version = ?", values)

    def requeue_skipped(self) -> None:
        """Queue the skipped files again, because a rule or a private pattern may have changed."""
        self._write("UPDATE files SET in_bucket = NULL WHERE in_bucket IS NOT seal AND in_bucket = ~seal", [()])
        self._write("DELETE FROM pinned_uploads WHERE NOT is_uploaded", [()])

    def tree_size(self) -> int:
        """Return the value that `save_tree_size` saved for this bucket, or 0."""
        return sum(size for (size,) in self._read("SELECT CAST(tree AS INTEGER) FROM bucket"))

    def save_tree_size(self, size: int) -> None:
        """Save the size of the checksum database's tree whose tiles this node has uploaded last."""
        self._write("UPDATE bucket SET tree = ?", [(size,)])

    def _read(self, sql: str, values: Sequence[object] = ()) -> list[Row]:
        return self._database.query_separately(
            lambda connection: connection.execute(sql, values).fetchall() if _is_set_up(connection) else []
        )

    def _write(self, sql: str, values: Sequence[Sequence[object]]) -> None:
        if values:
            self._database.write(lambda connection: _is_set_up(connection) and connection.executemany(sql, values))


def _read_version(connection: sqlite3.Connection, module: ModuleVersion) -> QueuedVersion:
    name = module.path, module.version
    rows = connection.execute("SELECT kind, h1, place, seal FROM files WHERE path = ? AND version = ?", name)
    pinned = connection.execute("SELECT kind, h1, at FROM pinned WHERE path = ? AND version = ?", name)
    return QueuedVersion(
        module,
        tuple(((FileKind(kind), h1), place, seal) for kind, h1, place, seal in rows),
        tuple(((FileKind(kind), h1), at) for kind, h1, at in pinned),
    )


def _set_up(connection: sqlite3.Connection) -> None:
    """Add the queue to the index. An older release may have added the part for the `files` table."""
    for statement in _SET_UP_PINNED if _has_table(connection, "bucket") else (*_SET_UP, *_SET_UP_PINNED):
        connection.execute(statement)


def _is_set_up(connection: sqlite3.Connection) -> bool:
    """Return whether the index has the queue. Every query checks, because the index can be rebuilt at any time."""
    return _has_table(connection, "pinned_uploads")


def _has_table(connection: sqlite3.Connection, name: str) -> bool:
    return bool(connection.execute("SELECT 1 FROM sqlite_master WHERE name = ?", (name,)).fetchall())
