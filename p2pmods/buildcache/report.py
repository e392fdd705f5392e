"""The build cache sections of `p2pmods status` and `p2pmods why`. These functions block and need no running node."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from p2pmods.buildcache.index import BuildCacheIndex
from p2pmods.config.build_cache import is_on
from p2pmods.errors import StoreError

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.buildcache.index import IndexRow


def build_cache_status(data: Path) -> dict[str, Any]:
    """Return the `build_cache` section of the status, or an empty dict if the shared build cache is off."""
    with suppress(StoreError):
        if is_on(data):
            return {"build_cache": BuildCacheIndex(data).count()}
    return {}


def who_compiled(data: Path, name: str) -> dict[str, Any]:
    """Return who compiled a package, or the packages of a PATH@VERSION. The dict is empty if none is indexed."""
    with suppress(StoreError):
        if rows := BuildCacheIndex(data).find_by_name(name):
            return {"compiled": list(map(_report, rows))}
    return {}


def _report(row: IndexRow) -> dict[str, Any]:
    compiled, signers = row.compiled, [attestation.node for attestation in row.attestations]
    return {
        "package": compiled.package,
        "module": compiled.module,
        "sha256": compiled.output.hex(),
        "size": compiled.size,
        "by": signers,
        "at": row.at,
    }
