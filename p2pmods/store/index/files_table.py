"""The index's `files` table. It has one row per file, and doubles as the queue of files that need a proof."""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING, Any, Final

from p2pmods.base.util.listeners import Listeners
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.index.database import CREATE_DELTAS_TABLE, CorruptIndex, Database, Row, decoding, row_checksum
from p2pmods.store.trust.evidence import Delta, SourceKind
from p2pmods.store.types import FILE_COLUMNS, StoredFile, StoredZip, Usage

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence

    from p2pmods.store.datadir.layout import Layout

MAX_PROOF_DELAY: Final = 48 * 3600.0  # seconds; a proof is never postponed for longer
MAX_CACHED_ROWS: Final = 5_000  # rows cached in memory; any write clears the cache
ROWS_PER_READ: Final = 100  # A module may have thousands of files, and a whole row takes about 1 KB of memory.
_COLUMN_NAMES: Final = (*FILE_COLUMNS, "seal")
_SELECT: Final = f"SELECT {', '.join(_COLUMN_NAMES)} FROM files"  # noqa: S608 (constants only)
_UPDATE_COLUMNS: Final = ", ".join(f"{name} = excluded.{name}" for name in _COLUMN_NAMES[4:])
_UPSERT: Final = (
    f"INSERT INTO files ({', '.join(_COLUMN_NAMES)}, last_read)"  # noqa: S608 (constants only)
    # A new file counts as read on arrival.
    f" VALUES ({', '.join('?' * len(_COLUMN_NAMES))}, ?{_COLUMN_NAMES.index('source_at') + 1})"
    f" ON CONFLICT DO UPDATE SET {_UPDATE_COLUMNS}, proof_next = 0"
)
# The zips that may be evicted. A version published on this node may exist nowhere else, so it is excluded.
_ZIPS: Final = (
    "SELECT path, version, size, sha256, CASE WHEN last_requested < 0 THEN 0 ELSE MAX(last_requested, source_at) END,"
    " EXISTS (SELECT 1 FROM files AS c"
    " WHERE c.path = z.path AND c.version = z.version AND c.kind = 'zip' AND c.place = 1 AND c.h1 = z.h1),"
    " source_kind FROM files AS z WHERE kind = 'zip' AND place = 0 AND sha256 != ''"
    """ AND instr(evidence, '"published"') = 0"""
)
_PUBLISHED: Final = "SELECT DISTINCT path FROM files WHERE source_kind = 'published' AND place = 0"
_PUBLISHED_FILES: Final = (
    "SELECT path || '@' || version || '.' || kind, h1, size FROM files"
    " WHERE source_kind = 'published' AND place = 0 AND kind != 'info'"
)
# The imported versions. A zip that was already cached keeps its first source, so its row does not show the import.
_CREATE_IMPORTS: Final = "CREATE TABLE IF NOT EXISTS imports (path TEXT, version TEXT, PRIMARY KEY (path, version))"
_IMPORTS: Final = " UNION SELECT version FROM imports NATURAL JOIN files WHERE path = ?1 AND kind = 'zip'"
_IMPORTED: Final = (
    "SELECT version FROM files WHERE path = ?1 AND kind = 'zip' AND place = 0 AND sha256 != ''"
    """ AND (instr(evidence, '"published"') OR source_kind = 'import' AND (source_id NOT IN ({}) OR NOT proven))"""
)
# Totals for the files that only the module cache has. A rejected file there has a fingerprint but no hash.
_IN_MODULE_CACHE: Final = (
    "SELECT COALESCE(SUM(alone), 0), COALESCE(SUM(files), 0), COALESCE(SUM(bytes), 0) FROM ("
    "SELECT COUNT(*) AS files, SUM(size) AS bytes, NOT EXISTS (SELECT 1 FROM files AS s"
    " WHERE s.path = c.path AND s.version = c.version AND s.place = 0 AND s.synthesised = 0) AS alone"
    " FROM files AS c WHERE place = 1 AND (sha256 != '' OR fingerprint = '') AND NOT EXISTS (SELECT 1 FROM files AS s"
    " WHERE s.path = c.path AND s.version = c.version AND s.kind = c.kind AND s.place = 0 AND s.synthesised = 0)"
    " GROUP BY path, version)"
)
_SEARCH: Final = (
    "SELECT path, version, MAX(size), COALESCE(MAX(CASE kind WHEN 'zip' THEN proven END), MAX(proven)),"
    " MAX(kind = 'zip'), COUNT(*) OVER () FROM files"
    " WHERE (sha256 != '' OR fingerprint = '') AND instr(lower(path || '@' || version), ?1)"
    " GROUP BY path, version ORDER BY CASE ?1 WHEN '' THEN -MAX(source_at) END, path, MAX(source_at) DESC LIMIT ?2"
)
_UNPROVEN: Final = (
    " FROM files AS f WHERE proven = 0 AND kind != 'info' AND NOT EXISTS (SELECT 1 FROM files AS o"
    " WHERE o.path = f.path AND o.version = f.version AND o.kind = f.kind AND o.proven = 1)"
)
_WHERE_KEY: Final = " WHERE path = ? AND version = ? AND kind = ?"
# Partial indexes depend on `place`, so with a bare parameter SQLite would compile the statement again for every call.
_WHERE_ROW: Final = f"{_WHERE_KEY} AND place = CAST(? AS INTEGER)"


def put_row(connection: sqlite3.Connection, stored: StoredFile) -> None:
    """Insert or replace the row for `stored`. Call this inside a `Database.write` transaction."""
    connection.execute(_UPSERT, _encode_row(stored))
    if stored.source.is_for_guest:
        sql = f"UPDATE files SET last_requested = -1{_WHERE_KEY} AND place = 0 AND last_requested = 0"  # noqa: S608
        connection.execute(sql, (stored.key.module.path, stored.key.module.version, stored.key.kind.value))
    if (delta := stored.source.delta) is not None:
        for statement in CREATE_DELTAS_TABLE:
            connection.execute(statement)
        values = (stored.key.module.path, stored.key.module.version, stored.source.at, delta.base, delta.saved)
        connection.execute("INSERT OR REPLACE INTO deltas VALUES (?, ?, ?, ?, ?)", values)


def _encode_row(stored: StoredFile) -> Row:
    values = [value(stored) for _, value in FILE_COLUMNS.values()]
    return (*values, row_checksum(*values))


class FileRows:
    """Typed access to the `files` table. Every method raises StoreError if the index is unusable."""

    def __init__(self, database: Database, layout: Layout) -> None:
        self._database = database
        self._layout = layout
        self._recent: dict[FileKey, StoredFile | None] = {}
        self._recent_as_of = -1
        self._unproven_as_of: dict[str, int] = {}  # the write count at which each path had no proven `.mod`
        # Called after each write, in the writing thread.
        self.on_change: Listeners[[Iterable[FileKey]]] = Listeners()

    def get(self, key: FileKey, *, in_module_cache: bool = False, is_scan: bool = False) -> StoredFile | None:
        """Return the row of `key`. Set `is_scan` when reading many rows, so that they do not stay in memory."""
        if in_module_cache or is_scan:
            return self._read(key, in_module_cache)
        as_of = self._database.writes
        if as_of != self._recent_as_of or len(self._recent) >= MAX_CACHED_ROWS:
            self._recent, self._recent_as_of = {}, as_of
        recent = self._recent
        if key in recent:
            return recent[key]
        row = self._read(key, in_module_cache)
        if self._database.writes == as_of:
            recent[key] = row
        return row

    def _read(self, key: FileKey, in_module_cache: bool) -> StoredFile | None:
        values = (key.module.path, key.module.version, key.kind.value, int(in_module_cache))

        def query(connection: sqlite3.Connection) -> StoredFile | None:
            row = connection.execute(f"{_SELECT}{_WHERE_ROW}", values).fetchone()
            return None if row is None else self._decode_row(row, key)

        return self._database.query(query)

    def has_version(self, module: ModuleVersion) -> bool:
        """Return whether the store or the module cache has a row for any file of `module`."""
        sql = "SELECT 1 FROM files WHERE path = ? AND version = ? LIMIT 1"
        return bool(self._database.read(sql, (module.path, module.version)))

    def has_proven_mod(self, path: str) -> bool:
        """Return whether `proven_mods` includes any version of `path`."""
        as_of = self._database.writes
        if self._unproven_as_of.get(path) == as_of:  # A scan asks once for each file of the path.
            return False
        if self._database.read("SELECT 1 FROM files WHERE path = ? AND proven AND kind = 'mod' LIMIT 1", (path,)):
            return True
        if len(self._unproven_as_of) >= MAX_CACHED_ROWS:
            self._unproven_as_of = {}
        self._unproven_as_of[path] = as_of
        return False

    def delta(self, stored: StoredFile) -> Delta | None:
        """Return how a zip was built, if it came by delta download. To keep lookups quick, `get` leaves this out."""
        read, module = self._database.read, stored.key.module
        if stored.key.kind is not FileKind.ZIP or not self._database.has_table("deltas"):
            return None
        sql = "SELECT base, CAST(saved AS INTEGER) FROM deltas WHERE path = ? AND version = ? AND at = ?"
        rows = read(sql, (module.path, module.version, stored.source.at))
        return next((Delta(str(base), saved) for base, saved in rows), None)

    def filter_stored(self, keys: Sequence[FileKey]) -> set[FileKey]:
        """Return the keys that are in the store, excluding synthesized files."""
        sql = f"SELECT 1 FROM files{_WHERE_KEY} AND place = 0 AND synthesised = 0"  # noqa: S608 (constants only)
        names = ((key.module.path, key.module.version, key.kind.value) for key in keys)
        return {key for key, rows in zip(keys, self._database.read_many(sql, names), strict=True) if rows}

    def verified_sizes(self, names: Sequence[str]) -> dict[str, int]:
        """Return the sizes of the stored files that have a proof or are an `.info`, given PATH@VERSION.KIND names."""
        sql = (
            f"SELECT size FROM files{_WHERE_KEY} AND place = 0"  # noqa: S608 (constants only)
            " AND synthesised = 0 AND (proven OR kind = 'info')"
        )
        values = ((path, *rest.rsplit(".", 1)) for path, _, rest in (name.rpartition("@") for name in names))
        found = self._database.read_many(sql, values)
        return {name: int(rows[0][0]) for name, rows in zip(names, found, strict=True) if rows}

    def filter_unproven(self, modules: Sequence[ModuleVersion]) -> set[FileKey]:
        """Return the `.mod` files and zips of `modules` that are in the store or module cache but have no proof."""
        sql = (
            "SELECT kind = 'zip' FROM files WHERE path = ? AND version = ? AND kind IN ('mod', 'zip')"
            " AND sha256 != ''"  # A file in the module cache that nobody has read yet cannot be compared.
            " GROUP BY kind HAVING MAX(proven) = 0"
        )
        found = self._database.read_many(sql, ((module.path, module.version) for module in modules))
        return {
            FileKey(module, FileKind.ZIP if is_zip else FileKind.MOD)
            for module, rows in zip(modules, found, strict=True)
            for (is_zip,) in rows
        }

    def page(self, after: FileKey | None, limit: int, *, in_module_cache: bool = False) -> list[StoredFile]:
        """Return up to `limit` rows that follow the key `after`, from either the store or the module cache.

        Reading in pages lets quick lookups run in between.
        """
        last = (after.module.path, after.module.version, after.kind.value) if after else ("", "", "")
        return self.select(
            f"place = {int(in_module_cache)} AND (path, version, kind) > (?, ?, ?)"
            " ORDER BY path, version, kind LIMIT ?",
            (*last, limit),
        )

    def select(self, where: str, values: tuple[object, ...] = ()) -> list[StoredFile]:
        """Return the rows that match `where`, which must be a constant SQL condition."""
        return self._database.read_as(self._decode_row, f"{_SELECT} WHERE {where}", values)

    def put(self, stored: StoredFile) -> None:
        self._database.write(lambda connection: put_row(connection, stored))
        self.on_change.notify([stored.key])

    def put_many(self, stored: Iterable[StoredFile], *, changed: Collection[FileKey] = ()) -> None:
        """Write many rows in one transaction.

        Only the keys in `changed` are passed to `on_change`, because no listener cares about new rows that are not
        verified yet.
        """
        rows = [_encode_row(item) for item in stored]
        self._database.write(lambda connection: connection.executemany(_UPSERT, rows))
        self.on_change.notify(tuple(changed))

    def update(
        self, key: FileKey, change: Callable[[StoredFile], StoredFile], *, in_module_cache: bool = False
    ) -> StoredFile | None:
        """Atomically replace the row of `key` with `change(row)`. Return the new row, or None if there is no row."""
        values = (key.module.path, key.module.version, key.kind.value, int(in_module_cache))

        def work(connection: sqlite3.Connection) -> StoredFile | None:
            row = connection.execute(f"{_SELECT}{_WHERE_ROW}", values).fetchone()
            if row is None:
                return None
            before = self._decode_row(row, key)
            after = change(before)
            if after != before:
                put_row(connection, after)
            return after

        after = self._database.write(work)
        if after is not None:
            self.on_change.notify([key])
        return after

    def update_fingerprints(self, changes: Iterable[tuple[StoredFile, StoredFile]]) -> None:
        """For each pair `(before, after)`, update the size and fingerprint if the row still equals `before`.

        This is for files whose status changed but whose contents did not. All updates share one transaction.
        """
        values = []
        for before, after in changes:
            *old, old_seal = _encode_row(before)
            values.append((after.size, after.fingerprint, _encode_row(after)[-1], *old[:4], old_seal))
        sql = (
            "UPDATE files SET size = ?, fingerprint = ?, seal = ?"  # noqa: S608 (constants only)
            f"{_WHERE_ROW} AND seal = ?"
        )
        self._database.write(lambda connection: connection.executemany(sql, values))

    def delete(self, stored: Iterable[StoredFile]) -> None:
        stored = list(stored)
        keys = [(s.key.module.path, s.key.module.version, s.key.kind.value, int(s.in_module_cache)) for s in stored]
        sql = f"DELETE FROM files{_WHERE_ROW}"  # noqa: S608 (constants only)
        self._database.write(lambda connection: connection.executemany(sql, keys))
        self.on_change.notify([item.key for item in stored])

    def forget_module_cache(self, batch: int) -> None:
        """Delete all rows of the module cache, `batch` rows per transaction."""
        while page := self.page(None, batch, in_module_cache=True):
            self.delete(page)

    def files_for_path(self, path: str) -> list[tuple[str, FileKind, bool]]:
        """Return the version, kind and synthesized flag of each file of a module path in the store."""

        def summary(row: Row) -> tuple[str, FileKind, bool]:
            named = _checked_columns(row)
            return named["version"], FileKind(named["kind"]), bool(named["synthesised"])

        sql = f"{_SELECT} WHERE path = ? AND place = 0 AND (version, kind) > (?, ?) ORDER BY version, kind LIMIT ?"
        page = self._database.read_as(summary, sql, (path, "", "", ROWS_PER_READ))
        files = list(page)
        while len(page) == ROWS_PER_READ:
            version, kind, _ = page[-1]
            page = self._database.read_as(summary, sql, (path, version, kind.value, ROWS_PER_READ))
            files += page
        return files

    def totals(self) -> tuple[int, int, int]:
        """Return the numbers of module versions, files and bytes in the store, excluding synthesized files."""
        modules, files, size = self._read_separately(
            "SELECT COUNT(*), COALESCE(SUM(files), 0), COALESCE(SUM(size), 0) FROM (SELECT COUNT(*) AS files,"
            " SUM(size) AS size FROM files WHERE place = 0 AND synthesised = 0 GROUP BY path, version)"
        )[0]
        return modules, files, size

    def _read_separately(self, sql: str) -> list[Row]:
        return self._database.query_separately(lambda connection: connection.execute(sql).fetchall())

    def search(self, text: str, limit: int) -> tuple[int, list[Row]]:
        """Find the versions in the store or the module cache whose PATH@VERSION contains `text`, ignoring case.

        Returns the number of matches and the first `limit` of them. Each row has the path, the version, the size of
        the largest file, whether the version has a proof, and whether its zip is cached. If `text` is empty, the
        newest come first.
        """
        rows = self._database.query_separately(
            lambda connection: connection.execute(_SEARCH, (text.lower(), limit)).fetchall()
        )
        return rows[0][-1] if rows else 0, [row[:-1] for row in rows]

    def published_paths(self) -> list[str]:
        """Return the module paths that have a version published on this node."""
        return [path for (path,) in self._read_separately(_PUBLISHED)]

    def published_files(self) -> list[tuple[str, str, int]]:
        """Return the PATH@VERSION.KIND name, the hash and the size of each `.mod` and zip published on this node."""
        return [(name, h1, size) for name, h1, size in self._read_separately(_PUBLISHED_FILES)]

    def zip_keys(self) -> list[FileKey]:
        """Return the zips in the store."""
        rows = self._read_separately("SELECT path, version FROM files WHERE place = 0 AND kind = 'zip'")
        with decoding():
            return [FileKey(ModuleVersion(path, version), FileKind.ZIP) for path, version in rows]

    def imported_versions(self, path: str, source_urls: Sequence[str]) -> list[str]:
        """See `Store.imported_versions`."""
        has_imports = self._database.has_table("imports")
        query = _IMPORTED.format(", ".join("?" * len(source_urls))) + _IMPORTS * has_imports
        return self._database.read_as(lambda row: str(row[0]), query, (path, *source_urls))

    def record_imports(self, modules: Iterable[ModuleVersion]) -> None:
        """Make `imported_versions` include `modules`, wherever their zips came from."""
        values = [(module.path, module.version) for module in modules]

        def write(connection: sqlite3.Connection) -> None:
            connection.execute(_CREATE_IMPORTS)
            connection.executemany("INSERT OR IGNORE INTO imports VALUES (?, ?)", values)

        if values:
            self._database.write(write)

    def signed(self, path: str) -> list[StoredFile]:
        """Return the stored files of the module `path` that have signatures among their evidence."""
        return self.select("""path = ? AND place = 0 AND instr(evidence, '"signed"')""", (path,))

    def undated_copies(self) -> list[StoredFile]:
        """Return the verified zips from peers whose real `.info` file is not in the store."""
        return self.select(
            "place = 0 AND kind = 'zip' AND proven AND source_kind = 'peer' AND NOT EXISTS ("
            "SELECT 1 FROM files AS info WHERE info.path = files.path AND info.version = files.version"
            " AND info.kind = 'info' AND info.place = 0 AND info.synthesised = 0)"
        )

    def module_cache_usage(self) -> Usage:
        """Return totals for the files that only the module cache has. This is slow, as it reads all of their rows."""
        return Usage(*self._read_separately(_IN_MODULE_CACHE)[0])

    def unproven_due(
        self,
        limit: int,
        now: float,
        wanted: Callable[[str], bool],
        in_module_cache: Collection[str] | None,
        spared: Container[str] = (),
    ) -> list[ModuleVersion]:
        """Return up to `limit` module versions whose `.mod` or zip is due for an attempt to get its proof.

        This covers verified files of the paths that `wanted` accepts, in the store and the module cache. The latter
        can be limited to the paths `in_module_cache`. The PATH@VERSION.KIND names in `spared` are left out.
        Zips come first, because a version that has only its go.mod is much less likely to be added to a project.
        """
        sql = (
            "SELECT path, version, kind, place FROM files"
            " WHERE proven = 0 AND kind != 'info' AND sha256 != '' AND proof_next"
        )

        def query(connection: sqlite3.Connection) -> list[ModuleVersion]:
            due: dict[ModuleVersion, None] = {}
            # Use separate queries, so that none scans the postponed rows in between.
            zips = connection.execute(f"{sql} <= ? AND kind = 'zip' ORDER BY proof_next", (now,))
            mods = connection.execute(f"{sql} <= ? AND kind = 'mod' ORDER BY proof_next", (now,))
            too_far = connection.execute(f"{sql} > ?", (now + MAX_PROOF_DELAY,))  # The clock was set back.
            for path, version, kind, place in itertools.chain(zips, mods, too_far):
                if f"{path}@{version}.{kind}" in spared:
                    continue
                if place and in_module_cache is not None and path not in in_module_cache:
                    continue
                with decoding():
                    module = ModuleVersion(path, version)
                if wanted(path):
                    due[module] = None
                    if len(due) >= limit:
                        break
            return list(due)

        return self._database.query_separately(query)

    def unproven_in_module_cache(self) -> dict[str, bool]:
        """Map each path with an unproven file in the module cache to whether it has any proven or stored file."""
        rows = self._read_separately(
            "SELECT path, MAX(proven OR place = 0) FROM files WHERE kind != 'info' AND path IN"
            " (SELECT path FROM files WHERE proven = 0 AND kind != 'info' AND place = 1) GROUP BY path"
        )
        return {path: bool(is_known) for path, is_known in rows}

    def proven_mods(self) -> list[ModuleVersion]:
        """Return the versions whose `.mod` has a proof, in the store or the module cache."""
        rows = self._read_separately("SELECT DISTINCT path, version FROM files WHERE proven AND kind = 'mod'")
        with decoding():
            return [ModuleVersion(path, version) for path, version in rows]

    def proven_mods_by_path(self) -> dict[str, list[str]]:
        """Return the versions in `proven_mods` for each path, sorted by path. They are not validated."""
        sql = (
            "SELECT path, group_concat(version) FROM files WHERE proven AND kind = 'mod' GROUP BY path ORDER BY path"
        )
        return {path: versions.split(",") for path, versions in self._read_separately(sql)}

    def postpone(self, until: Mapping[ModuleVersion, float]) -> None:
        """Exclude each module from `unproven_due` until the given Unix time."""
        sql = "UPDATE files SET proof_next = ? WHERE path = ? AND version = ? AND proven = 0"
        values = [(at, module.path, module.version) for module, at in until.items()]
        self._database.write(lambda connection: connection.executemany(sql, values))

    def postpone_all(self, until: float) -> None:
        """Like `postpone`, for every version."""
        sql = "UPDATE files SET proof_next = ? WHERE proven = 0 AND kind != 'info'"
        self._database.write(lambda connection: connection.execute(sql, (until,)))

    def unproven_by_path(self) -> dict[str, int]:
        """Return, for each module path, how many `.mod` files and zips have no proof in the store or module cache."""
        return dict(self._read_separately(f"SELECT path, COUNT(DISTINCT version || kind){_UNPROVEN} GROUP BY path"))

    def unproven_mods(self) -> set[str]:
        """Return the PATH@VERSION.mod names of the go.mod files that `unproven_by_path` counts."""
        rows = self._read_separately(f"SELECT path, version{_UNPROVEN} AND kind = 'mod'")
        return {f"{path}@{version}.mod" for path, version in rows}

    def unproven_zips(self) -> list[tuple[str, str]]:
        """Return the path and version of each zip that has no proof, in the store or the module cache."""
        rows = self._read_separately("SELECT DISTINCT path, version FROM files WHERE proven = 0 AND kind = 'zip'")
        return [(path, version) for path, version in rows]

    def due_for_scrub(self, limit: int, before: float, after: float) -> list[StoredFile]:
        """Return up to `limit` stored files that were last read in full before the Unix time `before`.

        If there are none, return those last read after `after`, which exist if the clock was set back.
        """
        long_ago = self.select("place = 0 AND last_read < ? ORDER BY last_read LIMIT ?", (before, limit))
        return long_ago or self.select("place = 0 AND last_read > ? ORDER BY last_read LIMIT ?", (after, limit))

    def record_read(self, key: FileKey, at: float) -> None:
        """Record that the stored file was read in full at the Unix time `at`."""
        values = (at, key.module.path, key.module.version, key.kind.value)
        sql = f"UPDATE files SET last_read = ?{_WHERE_KEY} AND place = 0"  # noqa: S608 (constants only)
        self._database.write(lambda connection: connection.execute(sql, values))

    def paths(self) -> list[str]:
        """Return the module paths that have files in the store."""
        return [path for (path,) in self._read_separately("SELECT DISTINCT path FROM files WHERE place = 0")]

    def guest_files(self, path: str) -> list[FileKey]:
        """Return the files of a module that only guests have requested. Their `last_requested` is negative."""
        return [row.key for row in self.select("path = ? AND last_requested < 0", (path,))]

    def touch(self, requested: dict[FileKey, float]) -> None:
        """Record when files were last requested."""
        values = [(at, key.module.path, key.module.version, key.kind.value) for key, at in requested.items()]
        sql = f"UPDATE files SET last_requested = ?{_WHERE_KEY} AND place = 0"  # noqa: S608 (constants only)
        self._database.write(lambda connection: connection.executemany(sql, values))

    def requested_since(self, since: float) -> dict[FileKey, float]:
        """Return the times that `touch` has recorded from the Unix time `since` on."""
        sql = "SELECT path, version, kind, last_requested FROM files WHERE place = 0 AND last_requested >= ?"
        rows = self._database.read(sql, (since,))
        with decoding():
            return {FileKey(ModuleVersion(path, version), FileKind(kind)): at for path, version, kind, at in rows}

    def evictable_zips(self, after: FileKey | None, limit: int) -> list[StoredZip]:
        """Return up to `limit` verified zips in the store that may be evicted, in key order after `after`."""
        last = (after.module.path, after.module.version) if after else ("", "")
        sql = f"{_ZIPS} AND (path, version) > (?, ?) ORDER BY path, version LIMIT ?"
        return self._database.read_as(_decode_zip, sql, (*last, limit))

    def evictable_zip(self, key: FileKey) -> StoredZip | None:
        """Return the zip `key` if it is in the store and may be evicted, or None."""
        sql = f"{_ZIPS} AND path = ? AND version = ?"
        return next(iter(self._database.read_as(_decode_zip, sql, (key.module.path, key.module.version))), None)

    def _decode_row(self, row: Row, key: FileKey | None = None) -> StoredFile:
        named = _checked_columns(row)
        with decoding():
            key = key or FileKey(ModuleVersion(named["path"], named["version"]), FileKind(named["kind"]))
            return StoredFile.from_row(key, named, self._layout)


def _checked_columns(row: Row) -> dict[str, Any]:
    """Return the values of a whole row by column name. Raises CorruptIndex if its checksum does not match."""
    *values, seal = row
    if row_checksum(*values) != seal:
        raise CorruptIndex("corrupt row in table files")
    return dict(zip(FILE_COLUMNS, values, strict=True))


def _decode_zip(row: Row) -> StoredZip:
    path, version, size, sha256, used, is_cached, kind = row
    key = FileKey(ModuleVersion(path, version), FileKind.ZIP)
    return StoredZip(key, size, sha256, used, bool(is_cached), kind == SourceKind.VCS)
