"""Traffic counters: files and bytes served from each source, and uploaded to peers.

They are kept in memory and flushed to the index.
"""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from datetime import date, timedelta
from typing import TYPE_CHECKING, Final

from p2pmods.store.types import FileTraffic

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.store.index.database import Database

# `start` is the day, such as 20260131. Rows with other values come from earlier releases and count toward the total.
_UPSERT: Final = (
    "INSERT INTO counters (start, name, files, bytes) VALUES (?, ?, ?, ?)"
    " ON CONFLICT DO UPDATE SET files = max(files, excluded.files), bytes = max(bytes, excluded.bytes)"
)


class TrafficCounters:
    """Counts files and bytes by name: a `SourceKind` value, "given" (uploaded), "quarantined" or a kind of saving.

    Every release keeps the rows whose names it does not know, so a new name needs no migration.

    The constructor raises StoreError if the index cannot be read.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        self._lock = threading.Lock()
        rows = database.read("SELECT start, name, files, bytes FROM counters")
        self._earlier_runs: dict[str, FileTraffic] = defaultdict(FileTraffic)
        self._since_start: dict[str, FileTraffic] = defaultdict(FileTraffic)
        self._by_day: dict[tuple[int, str], FileTraffic] = defaultdict(FileTraffic)
        self._unsaved: set[tuple[int, str]] = set()
        for day, name, files, size in rows:
            self._by_day[day, name] = FileTraffic(files, size)
            self._earlier_runs[name] += FileTraffic(files, size)

    def add(self, name: str, files: int, size: int) -> None:
        increment, row = FileTraffic(files, size), (_day(), name)
        with self._lock:
            self._since_start[name] += increment
            self._by_day[row] += increment
            self._unsaved.add(row)

    @property
    def has_unsaved(self) -> bool:
        return bool(self._unsaved)

    def since_start(self) -> dict[str, FileTraffic]:
        """Return the counts since the store was opened."""
        with self._lock:
            return dict(self._since_start)

    def today(self, name: str) -> FileTraffic:
        """Return the count for `name` since midnight, local time."""
        return self._by_day.get((_day(), name), FileTraffic())

    def last_days(self, name: str, days: int) -> FileTraffic:
        """Return the count for `name` over that many local calendar days, including today."""
        today = date(*time.localtime()[:3])
        rows = ((int(f"{today - timedelta(age):%Y%m%d}"), name) for age in range(days))
        return sum((self._by_day[row] for row in rows if row in self._by_day), FileTraffic())

    def total(self) -> Mapping[str, FileTraffic]:
        """Return the counts since the store was created."""
        with self._lock:
            return self._earlier_runs | {
                name: self._earlier_runs[name] + now for name, now in self._since_start.items()
            }

    def flush(self) -> None:
        """Save the counters to the index. Raises StoreError, in which case the next flush retries."""
        with self._lock:
            unsaved = {row: self._by_day[row] for row in self._unsaved}
        if rows := [(*row, count.files, count.bytes) for row, count in unsaved.items()]:
            self._database.write(lambda connection: connection.executemany(_UPSERT, rows))
        with self._lock:
            self._unsaved -= {row for row, count in unsaved.items() if self._by_day[row] is count}


def _day() -> int:
    year, month, day = time.localtime()[:3]
    return year * 10_000 + month * 100 + day
