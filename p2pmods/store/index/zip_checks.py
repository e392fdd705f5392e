"""Record whether the upstream had each zip when the node last requested it.

A verdict only says that a zip is not refused, and is deleted after a day. These records last as long as their zips.
"""

from __future__ import annotations

import math
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.base.errors import StoreError

if TYPE_CHECKING:
    import sqlite3

    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.store.core import StoreCore
    from p2pmods.store.datadir.vanished import VanishedZips

PRUNE_INTERVAL: Final = 86400.0  # seconds between deletions of the records that have no zip
ORPHAN_TTL: Final = 30 * 86400.0  # seconds for which such a record is kept, because its zip may still arrive

_CREATE_TABLE: Final = """CREATE TABLE IF NOT EXISTS zip_checks (
        path TEXT NOT NULL, version TEXT NOT NULL, at REAL NOT NULL, served_by TEXT NOT NULL, missing_since REAL,
        PRIMARY KEY (path, version)
    ) WITHOUT ROWID"""
_SELECT: Final = """SELECT path || '@' || version || '.zip', CAST(at AS REAL), served_by, CAST(missing_since AS REAL)
    FROM zip_checks"""
_PRUNE: Final = """DELETE FROM zip_checks WHERE at < ? AND NOT EXISTS (
        SELECT 1 FROM files WHERE path = zip_checks.path AND version = zip_checks.version AND kind = 'zip'
    )"""


class ZipCheck(NamedTuple):
    """What the upstream last answered about a zip, at the Unix time `at`."""

    at: float
    served_by: str = ""  # the ID of the GOPROXY list that served it last, if that is known
    missing_since: float | None = None  # the first 404 or 410 since then


class ZipChecks:
    """The latest check of each zip. They are written in batches, because losing one only costs another probe.

    `misses` changes whenever a zip starts to be missing.
    """

    def __init__(self, core: StoreCore, vanished: VanishedZips) -> None:
        self.misses = 0
        self._core = core
        self._vanished = vanished
        self._unsaved: dict[ModuleVersion, ZipCheck] = {}
        self._unsaved_lock = threading.Lock()  # for changes; never held during disk I/O
        self._pruned_at = -math.inf

    def get(self, module: ModuleVersion) -> ZipCheck | None:
        """Return the check of a zip. Raises StoreError."""
        if (unsaved := self._unsaved.get(module)) is not None:
            return unsaved
        saved = self._read("WHERE path = ? AND version = ?", (module.path, module.version))
        return saved.get(f"{module}.zip")

    def all(self) -> dict[str, ZipCheck]:
        """Return all checks by PATH@VERSION.zip. Blocks. Raises StoreError."""
        unsaved = {f"{module}.zip": check for module, check in self._unsaved.copy().items()}
        return self._read() | unsaved

    def record_served(self, module: ModuleVersion, upstream: str) -> None:
        """Record that a proxy of the GOPROXY list `upstream` has the zip, which therefore has not vanished."""
        self._put(module, ZipCheck(self._core.clock(), upstream))
        self._vanished.discard([f"{module}.zip"])

    def record_missing(self, module: ModuleVersion) -> None:
        """Record that no proxy has the zip. That alone does not show that it has vanished."""
        now = self._core.clock()
        with suppress(StoreError):  # The disk check reports it.
            check = self.get(module) or ZipCheck(now)
            since = now if check.missing_since is None else min(check.missing_since, now)
            self._put(module, ZipCheck(now, check.served_by, since))
            if check.missing_since is None:
                self.misses += 1

    def flush(self) -> None:
        """Write the new checks and the list of vanished zips. Blocks briefly. Raises StoreError."""
        self._vanished.save()
        if not self._unsaved:
            return
        now = self._core.clock()

        def write(connection: sqlite3.Connection) -> dict[ModuleVersion, ZipCheck]:
            unsaved = self._unsaved.copy()  # Inside the transaction, so that a slow flush cannot undo a later one.
            connection.execute(_CREATE_TABLE)
            rows = [(module.path, module.version, *check) for module, check in unsaved.items()]
            connection.executemany("INSERT OR REPLACE INTO zip_checks VALUES (?, ?, ?, ?, ?)", rows)
            if abs(now - self._pruned_at) >= PRUNE_INTERVAL:
                connection.execute(_PRUNE, (now - ORPHAN_TTL,))
                self._pruned_at = now
            return unsaved

        for module, check in self._core.database.write(write).items():
            with self._unsaved_lock:
                if self._unsaved.get(module) is check:
                    self._unsaved.pop(module, None)

    def _put(self, module: ModuleVersion, check: ZipCheck) -> None:
        with self._unsaved_lock:
            if module in self._unsaved or len(self._unsaved) < self._core.limits.max_unsaved_verdicts:
                self._unsaved[module] = check

    def _read(self, where: str = "", values: tuple[str, ...] = ()) -> dict[str, ZipCheck]:
        database = self._core.database
        rows = database.read(f"{_SELECT} {where}", values) if database.has_table("zip_checks") else []
        return {name: ZipCheck(*columns) for name, *columns in rows}
