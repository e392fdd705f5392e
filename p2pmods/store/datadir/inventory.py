"""Summarize a data directory before the user deletes or shares it. This works even while a node is running."""

from __future__ import annotations

import sqlite3
from collections import Counter
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from p2pmods.go.gomod.module import FileKind
from p2pmods.store.datadir.layout import Layout
from p2pmods.store.index.recovery import walk

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path


@dataclass(frozen=True, slots=True)
class Inventory:
    """A summary of the contents of a data directory.

    `modules` is the number of zips, or None if the index cannot be read, and `size` is the size of all module files
    in bytes. `published` lists the versions that were published on this node and may exist nowhere else. `evidence`
    is the number of entries that alarms saved in DATA/evidence.
    """

    modules: int | None
    size: int
    published: tuple[str, ...]
    evidence: int


def read_inventory(data: Path) -> Inventory:
    """Return a summary of the data directory `data`. Never raises, and writes nothing."""
    layout = Layout(data)
    evidence = 0
    with suppress(OSError):
        evidence = sum(1 for _ in layout.evidence.iterdir())
    with suppress(sqlite3.Error, OSError), closing(_open_index(layout)) as index:
        modules, size = index.execute(
            "SELECT COALESCE(SUM(kind = 'zip'), 0), COALESCE(SUM(size), 0) FROM files WHERE place = 0"
        ).fetchone()
        published = index.execute(
            "SELECT DISTINCT path || '@' || version FROM files WHERE place = 0 AND kind = 'zip'"
            """ AND instr(evidence, '"published"') ORDER BY 1"""
        ).fetchall()
        for path in layout.pinned.glob("*"):
            with suppress(OSError):  # A running node may have deleted it.
                size += path.lstat().st_size
                modules += path.suffix == ".zip"
        return Inventory(modules, size, tuple(name for (name,) in published), evidence)
    return Inventory(None, 0, (), evidence)


def cached_versions(data: Path, module_cache: Path | None, is_wanted: Callable[[str], bool]) -> Counter[str]:
    """Count the versions of each wanted module in the store, its pinned files and Go's module cache."""
    layout, pinned = Layout(data), list[tuple[str, str]]()
    roots = [layout.modules, *([module_cache / "cache" / "download"] if module_cache else [])]
    with suppress(sqlite3.Error), closing(_open_index(layout)) as index:
        pinned = index.execute("SELECT path, version FROM pinned").fetchall()
    modules = (key.module for root in roots for key, _ in walk(root) if key.kind is not FileKind.INFO)
    versions = {*pinned, *((module.path, module.version) for module in modules)}
    return Counter(path for path, _ in versions if is_wanted(path))


def _open_index(layout: Layout) -> sqlite3.Connection:
    # If there is no WAL file, open the index as immutable so that SQLite does not create one.
    has_wal = layout.index.with_name(f"{layout.index.name}-wal").exists()
    return sqlite3.connect(f"{layout.index.absolute().as_uri()}?mode=ro{'' if has_wal else '&immutable=1'}", uri=True)
