"""What `status` and `why` add of compiled packages: nothing where there is none. It blocks, and needs no node."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from p2pmods.buildcache.index import CompiledIndex
from p2pmods.config.build_cache import is_on
from p2pmods.errors import StoreError

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.buildcache.index import Row


def status_of_builds(data: Path) -> dict[str, Any]:
    with suppress(StoreError):
        if is_on(data):
            return {"build_cache": CompiledIndex(data).count()}
    return {}


def who_compiled(data: Path, name: str) -> dict[str, Any]:
    """Of a package, or a PATH@VERSION."""
    with suppress(StoreError):
        if rows := CompiledIndex(data).named(name):
            return {"compiled": list(map(_report, rows))}
    return {}


def _report(row: Row) -> dict[str, Any]:
    one, by = row.compiled, [word.node for word in row.words]
    return {
        "package": one.package,
        "module": one.module,
        "sha256": one.output.hex(),
        "size": one.size,
        "by": by,
        "at": row.at,
    }
