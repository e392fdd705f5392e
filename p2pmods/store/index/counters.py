"""Traffic counters: files and bytes by source, and those given to peers. In memory, flushed to the index."""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from typing import TYPE_CHECKING, Final

from p2pmods.store.types import FileTraffic

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.store.index.database import Database

# `start` is the day, as 20260131. Rows with another one were written by earlier versions, and count for the total.
_UPSERT: Final = (
    "INSERT INTO counters (start, name, files, bytes) VALUES (?, ?, ?, ?)"
    " ON CONFLICT DO UPDATE SET files = max(files, excluded.files), bytes = max(bytes, excluded.bytes)"
)


class TrafficCounters:
    """One counter for each name ("store", "upstream", …, "given", "quarantined")."""

    def __init__(self, database: Database) -> None:
        """Raises StoreError when the index cannot be read."""
        self._database = database
        self._lock = threading.Lock()
        rows = database.read("SELECT start, name, files, bytes FROM counters")
        self._before: dict[str, FileTraffic] = defaultdict(FileTraffic)
        self._now: dict[str, FileTraffic] = defaultdict(FileTraffic)
        self._by_day: dict[tuple[int, str], FileTraffic] = defaultdict(FileTraffic)
        self._unsaved: set[tuple[int, str]] = set()
        for day, name, files, size in rows:
            self._by_day[day, name] = FileTraffic(files, size)
            self._before[name] += FileTraffic(files, size)

    def add(self, name: str, files: int, size: int) -> None:
        more, row = FileTraffic(files, size), (_day(), name)
        with self._lock:
            self._now[name] += more
            self._by_day[row] += more
            self._unsaved.add(row)

    def now(self) -> dict[str, FileTraffic]:
        """Since this start."""
        with self._lock:
            return dict(self._now)

    def today(self, name: str) -> FileTraffic:
        """Since midnight, local time."""
        return self._by_day.get((_day(), name), FileTraffic())

    def total(self) -> Mapping[str, FileTraffic]:
        """Since the store was made."""
        with self._lock:
            return self._before | {name: self._before[name] + now for name, now in self._now.items()}

    def flush(self) -> None:
        """Save to the index. Raises StoreError; the next flush retries what could not be saved."""
        with self._lock:
            unsaved = {row: self._by_day[row] for row in self._unsaved}
        if rows := [(*row, count.files, count.bytes) for row, count in unsaved.items()]:
            self._database.write(lambda connection: connection.executemany(_UPSERT, rows))
        with self._lock:
            self._unsaved -= {row for row, count in unsaved.items() if self._by_day[row] is count}


def _day() -> int:
    year, month, day = time.localtime()[:3]
    return year * 10_000 + month * 100 + day
