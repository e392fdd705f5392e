"""DATA/compiled.sqlite: which entries of go's caches are which packages, and who compiled them. All of this blocks.

It only points into those caches, which go trims as it likes: a row counts while the cache has its entry. Without the
file nothing is lost but what the next builds find out again.
"""

from __future__ import annotations

import os
import sqlite3
import threading
import time
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from p2pmods.buildcache.builds import Source
from p2pmods.buildcache.gocache import GoCache
from p2pmods.errors import MalformedData, StoreError
from p2pmods.protocol.buildcache import STANDARD, Compiled, Word, join_words, split_words, tag_of
from p2pmods.store.datadir import fs

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Sequence

    from p2pmods.buildcache.builds import Package

FILE_NAME: Final = "compiled.sqlite"
# `words` are those on which it was taken, none for what was compiled here. `place` is that in its build's order.
_SCHEMA: Final = """
    PRAGMA synchronous = OFF;
    CREATE TABLE IF NOT EXISTS packages (
        variant BLOB, module TEXT, package TEXT, action BLOB, output BLOB, size INTEGER,
        cache BLOB, paths TEXT, words BLOB, tag BLOB, place INTEGER, at REAL, PRIMARY KEY (action, cache, variant)
    );
    CREATE INDEX IF NOT EXISTS of_module ON packages (variant, tag);
"""
_ROWS: Final = (
    "SELECT variant, module, package, action, output, size, cache, paths, words, at, place FROM packages WHERE "
)
_PUT: Final = "REPLACE INTO packages VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
_DROP: Final = "DELETE FROM packages WHERE action = ? AND cache = ? AND variant = ?"
# `paths` has this header, then the go.sum line of each source. Earlier releases wrote no header. They did not check
# how a package had been compiled, so their rows are not offered.
_SOURCES_HEADER: Final = "#"
_COMPILED_HERE, _TAKEN = "words = x''", "words != x''"
_OWN: Final = f"{_COMPILED_HERE} AND paths GLOB '{_SOURCES_HEADER}*'"


@dataclass(frozen=True, slots=True)
class Row:
    """`sources` as of Package; `words` are empty for what was compiled here."""

    compiled: Compiled
    cache: GoCache
    sources: list[Source]
    words: list[Word]
    at: float

    def is_there(self) -> bool:
        return self.cache.has(self.compiled, is_taken=bool(self.words))


@dataclass(frozen=True, slots=True)
class Tidied:
    """The result of `tidy`: how many packages it evicted, and the busy caches in which archives remain."""

    evicted: int
    busy: set[GoCache]


class CompiledIndex:
    """Its methods raise StoreError."""

    def __init__(self, data: Path) -> None:
        self._file = data / FILE_NAME
        self._lock = threading.Lock()

    def note_own(self, cache: GoCache, packages: Sequence[Package], most: int) -> None:
        """Those that were compiled here. Of all of them the newest `most` stay."""
        rows = [
            _row(one.compiled, cache, one.sources, (), place)
            for place, one in enumerate(packages)
            if not one.is_taken
        ]
        self._do(_PUT, rows)
        names = [(one.compiled.module, one.compiled.package, one.compiled.action) for one in packages if one.is_taken]
        self._do(
            "UPDATE packages SET module = ?, package = ? WHERE action = ?", names
        )  # a liar may have named others
        oldest = f"SELECT rowid FROM packages WHERE {_COMPILED_HERE} ORDER BY at DESC LIMIT -1 OFFSET ?"  # noqa: S608
        self._do(f"DELETE FROM packages WHERE rowid IN ({oldest})", [(most,)])  # noqa: S608

    def note_taken(self, cache: GoCache, words: Iterable[Sequence[Word]]) -> None:
        """Before they are written, so that a kill leaves nothing without a row."""
        self._do(_PUT, [_row(alike[0].compiled, cache, (), alike, 0) for alike in words])

    def own_of(self, variant: bytes, tags: Collection[bytes]) -> list[Row]:
        """Of these modules, in the order in which a build needs them; the standard library first."""
        found = self._do(f"{_ROWS}variant = ? AND tag = ? AND {_OWN}", [(variant, tag) for tag in tags])
        return _there(sorted(found, key=lambda row: (row[1] != STANDARD, row[-1])))

    def own(self, actions: Iterable[bytes]) -> list[Row]:
        return _there(self._do(f"{_ROWS}action = ? AND {_OWN}", [(action,) for action in actions]))

    def said_of(self, actions: Iterable[bytes]) -> list[Word]:
        """The words on which these were taken, or were to be, whatever has become of them."""
        found = self._do(f"{_ROWS}action = ? AND {_TAKEN}", [(action,) for action in actions])
        return [word for row in _read(found) for word in row.words]

    def named(self, name: str) -> list[Row]:
        """Of this package, or this PATH@VERSION."""
        rows = _there(
            self._do(f"{_ROWS}(package = ?1 OR module = ?1) AND ({_OWN} OR {_TAKEN}) ORDER BY package, at", [(name,)])
        )
        return list({(row.compiled.action, row.cache): row for row in rows}.values())  # one may be of two variants

    def count(self) -> dict[str, dict[str, int]]:
        """Rows and their bytes, of what is `own` and `taken`."""
        sums = "SELECT count(*), total(size) FROM (SELECT DISTINCT action, cache, size FROM packages WHERE "
        found = {
            name: self._do(f"{sums}{which})", [()]) or [(0, 0)] for name, which in (("own", _OWN), ("taken", _TAKEN))
        }
        return {name: {"packages": count, "bytes": int(size)} for name, ((count, size),) in found.items()}

    def tidy(
        self,
        most: int,
        in_use: Callable[[set[GoCache]], set[GoCache]],
        *,
        distrusted: Collection[str] = (),
        withdrawn: Collection[str] = (),
    ) -> Tidied:
        """Evict downloaded packages: the oldest beyond `most` bytes, and those of `distrusted` nodes or `withdrawn`
        module versions.

        `in_use` selects the caches that a build is using. There the archives and their rows stay for a later call.
        It is called after the entries are gone, so a build that starts later cannot find the archives.
        """
        gone, evicted = [], 0
        for row in _read(self._do(f"{_ROWS}{_TAKEN} ORDER BY at DESC", [()])):
            if row.is_there():
                most -= row.compiled.size
                is_banned = row.compiled.module in withdrawn or any(word.node in distrusted for word in row.words)
                if most >= 0 and not is_banned:
                    continue
                row.cache.forget(row.compiled)
                evicted += 1
            gone.append(row)
        with_orphans = {row.cache for row in gone if row.cache.has_orphan(row.compiled)}
        busy = in_use(with_orphans) if with_orphans else set()
        for row in gone:
            if row.cache in with_orphans - busy:
                row.cache.delete_orphan(row.compiled)
        done = [row for row in gone if row.cache not in busy or not row.cache.has_orphan(row.compiled)]
        keys = [(row.compiled.action, _name(row.cache), row.compiled.variant) for row in done]
        self._do(f"{_DROP} AND {_TAKEN}", keys)
        return Tidied(evicted, busy)

    def _do(self, statement: str, arguments: Sequence[tuple[object, ...]]) -> list[Any]:
        """Once for each of the arguments, in one transaction."""
        if not arguments or (statement != _PUT and not self._file.exists()):
            return []
        with self._lock:
            try:
                if not self._file.exists():
                    os.close(fs.create(self._file))  # for its owner alone
                with closing(sqlite3.connect(self._file)) as connection, connection:
                    connection.executescript(_SCHEMA)
                    return [row for values in arguments for row in connection.execute(statement, values)]
            except (sqlite3.Error, OSError) as error:
                if getattr(error, "sqlite_errorname", "") in ("SQLITE_CORRUPT", "SQLITE_NOTADB"):
                    fs.remove(self._file)
                raise StoreError(f"cannot use {self._file}: {error}") from error


def _name(cache: GoCache) -> bytes:
    return os.fsencode(cache.directory)


def _row(
    one: Compiled, cache: GoCache, sources: Iterable[Source], words: Iterable[Word], place: int
) -> tuple[object, ...]:
    fields = one.variant, one.module, one.package, one.action, one.output, one.size
    paths = "\n".join([_SOURCES_HEADER, *map(" ".join, sources)])
    return *fields, _name(cache), paths, join_words(words), tag_of(one.module), place, time.time()


def _read(rows: Iterable[Any]) -> list[Row]:
    found = []
    for row in rows:
        with suppress(ValueError, TypeError, MalformedData):  # damaged
            cache = GoCache(Path(os.fsdecode(row[6])))
            sources = [Source(*line.split()) for line in row[7].split("\n")[1:]]
            found.append(Row(Compiled(*row[:6]), cache, sources, split_words(row[8]), row[9]))
    return found


def _there(rows: Iterable[Any]) -> list[Row]:
    return [row for row in _read(rows) if row.is_there()]
