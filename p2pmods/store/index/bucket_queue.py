"""The queue of uploads to the bucket, which is the part of the `files` table that has not been uploaded yet.

A node that writes to a bucket adds the column `in_bucket` to that table. It holds the row's checksum (`seal`) at the
time of the upload, or its bitwise complement if the file was skipped because it must not be uploaded. Every other
row is queued. So a file joins the queue in the transaction that caches it, and joins it again when its row changes,
for example when it gets a proof. There is no second journal that a crash could leave behind.

An older release ignores the column. A rebuilt index lacks it, which queues everything again. That costs no upload,
because the uploader first looks at what the bucket has.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.module import FileKind, ModuleVersion
from p2pmods.store.index.database import decoding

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
# Parameter 1 says whether files without a proof count. An `.info` never has one, and goes with its version's files.
_IS_QUEUED: Final = (
    "in_bucket IS NOT seal AND in_bucket IS NOT ~seal AND sha256 != '' AND (?1 OR proven OR kind = 'info' AND EXISTS"
    " (SELECT 1 FROM files AS o WHERE o.path = f.path AND o.version = f.version AND o.proven))"
    " AND last_requested >= 0"  # See `FileRows.guest_files`.
)
_QUEUED: Final = f"SELECT DISTINCT path, version FROM files AS f INDEXED BY files_not_in_bucket WHERE {_IS_QUEUED}"  # noqa: S608


@dataclass(frozen=True, slots=True)
class QueuedVersion:
    """A version with queued files. `rows` has the kind, the place and the checksum of each of its rows."""

    module: ModuleVersion
    rows: tuple[tuple[FileKind, int, int], ...]


class BucketQueue:
    """Records which files are in the bucket. Every method blocks, and raises StoreError if the index is unusable.

    Until `select_bucket` has been called on an index, its queue is empty.
    """

    def __init__(self, database: Database, *, includes_unproven: bool) -> None:
        self._database = database
        self.includes_unproven = includes_unproven  # true if private modules are uploaded, since they have no proof

    def select_bucket(self, url: str, bucket_id: bytes | None = None) -> bool:
        """Queue all files and return True if the earlier uploads went to another bucket. None matches any ID."""
        if self._read("SELECT 1 FROM bucket WHERE url = ? AND id = COALESCE(?, id)", (url, bucket_id)):
            return False

        def reset(connection: sqlite3.Connection) -> None:
            for statement in () if _is_set_up(connection) else _SET_UP:
                connection.execute(statement)
            connection.execute("UPDATE files SET in_bucket = NULL WHERE in_bucket IS NOT NULL")
            connection.execute("UPDATE bucket SET url = ?, id = ?, tree = 0", (url, bucket_id or b""))

        self._database.write(reset)
        return True

    def page(self, after: ModuleVersion | None, limit: int) -> list[QueuedVersion]:
        """Return up to `limit` queued versions that follow `after`, ordered by path."""
        sql = (
            "SELECT path, version, kind, place, seal FROM files WHERE (path, version) IN"  # noqa: S608 (constants only)
            f" ({_QUEUED} AND (path, version) > (?2, ?3) ORDER BY path, version LIMIT ?4) ORDER BY path, version"
        )
        last = (after.path, after.version) if after else ("", "")

        def query(connection: sqlite3.Connection) -> list[QueuedVersion]:
            found: dict[tuple[str, str], list[tuple[FileKind, int, int]]] = {}
            rows = connection.execute(sql, (self.includes_unproven, *last, limit)) if _is_set_up(connection) else ()
            with decoding():
                for path, version, kind, place, seal in rows:
                    found.setdefault((path, version), []).append((FileKind(kind), place, seal))
                return [QueuedVersion(ModuleVersion(*name), tuple(files)) for name, files in found.items()]

        return self._database.query_separately(query)

    def count(self) -> int:
        """Return the number of queued versions."""
        return sum(count for (count,) in self._read(f"SELECT COUNT(*) FROM ({_QUEUED})", (self.includes_unproven,)))  # noqa: S608

    def zips(self) -> dict[tuple[str, str], bool]:
        """Map the path and version of a stored zip to True if it is in the bucket, and to False if it is queued."""
        sql = (
            "SELECT path, version, in_bucket IS seal FROM files AS f"  # noqa: S608 (constants only)
            f" WHERE kind = 'zip' AND place = 0 AND (in_bucket IS seal OR {_IS_QUEUED})"
        )
        return {(path, version): bool(done) for path, version, done in self._read(sql, (self.includes_unproven,))}

    def finish(self, versions: Iterable[tuple[QueuedVersion, Collection[FileKind]]]) -> None:
        """Dequeue versions, each with the kinds of file that are now in the bucket. Its other files were skipped.

        A row that has changed since `page` returned it stays queued.
        """
        values = [
            (seal if kind in uploaded else ~seal, queued.module.path, queued.module.version, kind.value, place)
            for queued, uploaded in versions
            for kind, place, seal in queued.rows
        ]
        self._write("UPDATE files SET in_bucket = ? WHERE (path, version, kind, place) = (?, ?, ?, ?)", values)

    def requeue(self, modules: Iterable[ModuleVersion]) -> None:
        """Queue the cached files of `modules` again."""
        values = [(module.path, module.version) for module in modules]
        self._write("UPDATE files SET in_bucket = NULL WHERE path = ? AND version = ?", values)

    def requeue_skipped(self) -> None:
        """Queue the skipped files again, because a rule or a private pattern may have changed."""
        self._write("UPDATE files SET in_bucket = NULL WHERE in_bucket IS NOT seal AND in_bucket = ~seal", [()])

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


def _is_set_up(connection: sqlite3.Connection) -> bool:
    """Return whether the index has the queue. Every query checks, because the index can be rebuilt at any time."""
    return bool(connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'bucket'").fetchall())
