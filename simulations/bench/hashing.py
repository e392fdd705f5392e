"""Benchmarks of hashing the store's zips: the node's strict reader against Go's dirhash."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.inflate import EXACT, FAST
from p2pmods.go.gomod.zipcheck import check_module_zip
from simulations.bench.children import BenchFailed, Child
from simulations.bench.downloads import full_store
from simulations.bench.table import Row, Target
from simulations.bench.workspace import ROOT, Workspace

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.go.gomod.inflate import Inflater

HASH_TIMEOUT: Final = 600.0


def hash_rows(workspace: Workspace) -> list[Row]:
    """Hash every zip with all three implementations in each round. The times are sums over all zips."""
    modules = full_store(workspace) / "modules"
    zips = sorted(modules.rglob("@v/*.zip"))
    if not zips:
        raise BenchFailed("the cache has no zips: the cold download did not run")
    rounds: list[tuple[float, ...]] = []
    arguments = [workspace.tool("gohash")]
    with Child(arguments, directory=ROOT, environ=workspace.tool_environ(), deadline=HASH_TIMEOUT) as go:
        for path in zips:
            _time_hashes(go, path)  # Not counted: this fills the page cache.
        for _ in range(workspace.plan.hash_rounds):
            times = [_time_hashes(go, path) for path in zips]
            rounds.append(tuple(map(sum, zip(*times, strict=True))))
    fast, exact, go_times = zip(*rounds, strict=True)
    megabytes = sum(path.stat().st_size for path in zips) / 1e6
    notes = (f"{len(zips)} zips, {megabytes:.0f} MB, identical hashes",)
    return [
        Row("h1 hash, trusted source", "s", fast, go_times, Target("≤", 0.5), (*notes, "baseline is Go's dirhash")),
        Row("h1 hash, untrusted source", "s", exact, go_times, None, ("the same zips, with the strict inflater",)),
    ]


def _time_hashes(go: Child, path: Path) -> tuple[float, float, float]:
    """Return the seconds to hash one zip with the node's fast and exact inflaters, and with Go."""
    h1, fast = _node_h1(path, FAST)
    exact_h1, exact = _node_h1(path, EXACT)
    go.write_line(str(path))
    go_seconds, go_h1 = go.read_line().split()
    if not go_h1 == exact_h1 == h1:
        raise BenchFailed(f"{path.name}: the fast reader says {h1}, the strict one {exact_h1}, Go {go_h1}")
    return fast, exact, float(go_seconds)


def _node_h1(path: Path, inflater: Inflater) -> tuple[str, float]:
    start = time.perf_counter()
    with path.open("rb", buffering=0) as file:

        def pread(offset: int, length: int) -> bytes:
            file.seek(offset)
            return file.read(length)

        summary = check_module_zip(None, path.stat().st_size, pread, inflater=inflater)
    return summary.h1, time.perf_counter() - start
