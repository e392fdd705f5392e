"""The last upstream answers to `list`, `@latest` and queries, and the highest version ever seen of each module path.

The answers are a bounded cache. The highest version only grows, so that a shortened list never makes go downgrade.
"""

from __future__ import annotations

import zlib
from typing import TYPE_CHECKING, Final

from p2pmods.errors import StoreError
from p2pmods.gomod.listing import latest
from p2pmods.store.index.database import Damaged, Database, Row, seal_of
from p2pmods.store.types import RememberedAnswer
from p2pmods.trust.evidence import Source, SourceKind

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Iterable


MAX_ANSWER: Final = 16 << 20  # bytes; the longest list of the public mirror is below 1 MiB


class UpstreamLists:
    """Every method raises StoreError when the index cannot be used."""

    def __init__(self, database: Database, most: int) -> None:
        """Beyond `most` answers the oldest tenth goes."""
        self._most = most
        self._database = database

    def remember(self, path: str, query: str, answer: RememberedAnswer) -> None:
        """Save the `answer` to `query` ("list", "@latest", "main", …) about `path`, replacing an older one."""
        if len(answer.body) > MAX_ANSWER:
            raise StoreError(f"the response for {path} {query} is larger than {MAX_ANSWER} bytes")
        source = answer.source
        values = (path, query, source.kind.value, source.id, float(source.at))
        seal = seal_of(*values, zlib.crc32(answer.body))

        def keep(connection: sqlite3.Connection) -> None:
            connection.execute(
                "INSERT OR REPLACE INTO answers VALUES (?, ?, ?, ?, ?, ?, ?)",
                (*values[:2], answer.body, *values[2:], seal),
            )
            (count,) = connection.execute("SELECT COUNT(*) FROM answers").fetchone()
            if count > self._most:
                connection.execute(
                    "DELETE FROM answers WHERE (path, query) IN"
                    " (SELECT path, query FROM answers ORDER BY at LIMIT ?)",
                    (max(1, self._most // 10),),
                )

        self._database.write(keep)

    def recall(self, path: str, query: str) -> RememberedAnswer | None:
        def answer(row: Row) -> RememberedAnswer:
            body, kind, source_id, at, seal = row
            if seal_of(path, query, kind, source_id, at, zlib.crc32(body)) != seal:
                raise Damaged("corrupt row in table answers")
            return RememberedAnswer(body, Source(SourceKind(kind), source_id, at))

        sql = "SELECT body, source_kind, source_id, at, seal FROM answers WHERE path = ? AND query = ?"
        return next(iter(self._database.read_as(answer, sql, (path, query))), None)

    def highest(self, path: str) -> str | None:
        """The version that go would pick as the latest of all ever seen, or None."""

        def look(connection: sqlite3.Connection) -> str | None:
            row = connection.execute("SELECT version, seal FROM highest WHERE path = ?", (path,)).fetchone()
            if row is not None and seal_of(path, row[0]) != row[1]:
                raise Damaged("corrupt row in table highest")
            return None if row is None else str(row[0])

        return self._database.query(look)

    def saw(self, path: str, versions: Iterable[str]) -> bool:
        """Record `versions`, which must be valid; True when one is higher than all seen earlier."""
        known = self.highest(path)
        highest = latest([*versions, *([known] if known else [])])
        if highest is None or highest == known:
            return False
        values = (path, highest, seal_of(path, highest))
        self._database.write(
            lambda connection: connection.execute("INSERT OR REPLACE INTO highest VALUES (?, ?, ?)", values)
        )
        return True
