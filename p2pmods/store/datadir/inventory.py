"""What a data directory holds, read beside a node that may run: for whoever is about to delete it."""

from __future__ import annotations

import sqlite3
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from p2pmods.store.datadir.layout import Layout

if TYPE_CHECKING:
    from pathlib import Path


@dataclass(frozen=True, slots=True)
class Contents:
    """`published`: module versions that were published here and may exist nowhere else; `evidence`: of alarms.

    `modules` is None where the index does not tell.
    """

    modules: int | None
    size: int
    published: tuple[str, ...]
    evidence: int


def contents(data: Path) -> Contents:
    """Never raises, and writes nothing."""
    layout = Layout(data)
    evidence = 0
    with suppress(OSError):
        evidence = sum(1 for _ in layout.evidence.iterdir())
    is_written = layout.index.with_name(f"{layout.index.name}-wal").exists()  # else SQLite would make that file
    where = f"{layout.index.absolute().as_uri()}?mode=ro{'' if is_written else '&immutable=1'}"
    with suppress(sqlite3.Error), closing(sqlite3.connect(where, uri=True)) as index:
        modules, size = index.execute(
            "SELECT COALESCE(SUM(kind = 'zip'), 0), COALESCE(SUM(size), 0) FROM files WHERE place = 0"
        ).fetchone()
        published = index.execute(
            "SELECT DISTINCT path || '@' || version FROM files WHERE place = 0 AND kind = 'zip'"
            """ AND instr(evidence, '"published"') ORDER BY 1"""
        ).fetchall()
        return Contents(modules, size, tuple(name for (name,) in published), evidence)
    return Contents(None, 0, (), evidence)
