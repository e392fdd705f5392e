"""Benchmark a p2pmods node and print a table of the results. See simulations/bench/README.md."""

from __future__ import annotations

import argparse
import json
import os
import platform
import signal
import sys
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from p2pmods.base.errors import P2pmodsError
from simulations.bench.bucket import bucket_rows
from simulations.bench.children import BenchFailed
from simulations.bench.downloads import cold_rows, cold_run, warm_rows
from simulations.bench.everyday.cases import CASES as EVERYDAY_CASES
from simulations.bench.everyday.results import Result, format_results
from simulations.bench.everyday.runner import everyday_results
from simulations.bench.graphs import KNOWN_GRAPHS, built_in_upstream, fetch_graph
from simulations.bench.hashing import hash_rows
from simulations.bench.https_clients import https_rows
from simulations.bench.large_cache import large_cache_rows
from simulations.bench.link_throughput import link_rows
from simulations.bench.many_projects import many_projects_rows
from simulations.bench.mesh_overhead import cold_mesh_row, small_mesh_rows, warm_mesh_row
from simulations.bench.owner_search import owner_search_rows
from simulations.bench.plan import FULL, QUICK
from simulations.bench.remote_downloads import far_rows, format_far
from simulations.bench.remote_upstream import DEFAULT_CACHE
from simulations.bench.repository import repository_rows
from simulations.bench.serving import huge_rows, small_rows, zip_rows
from simulations.bench.startup import start_rows
from simulations.bench.table import Row, format_table
from simulations.bench.team_server import caddy_mirror
from simulations.bench.upgrade_mirrors import KNOWN_UPGRADES, huge_upgrade, project_upgrade
from simulations.bench.upgrades import CASES, FETCHED_CASE, MEMORY_CASE, fetched_rows, memory_rows, upgrade_rows
from simulations.bench.workspace import Workspace, open_workspace, users_proxy
from simulations.lab.netns import unavailable_reason

if TYPE_CHECKING:
    from collections.abc import Callable

    from simulations.bench.graphs import BuiltInUpstream, Graph
    from simulations.bench.remote_downloads import FarRow
    from simulations.bench.workspace import Proxy

# The other parts take long, or need root.
DEFAULT_PARTS: Final = ("cold", "warm", "small", "hash", "start", "mesh", "link", "peer", "zip", "huge")
# The parts that measure a team server, in network namespaces.
SERVER_PARTS: Final = ("bucket", "https")
PARTS: Final = (
    *DEFAULT_PARTS,
    "held",
    "projects",
    "search",
    "everyday",
    "far",
    "upgrade",
    "repository",
    *SERVER_PARTS,
)
# The parts that download a project's dependencies.
GRAPH_PARTS: Final = frozenset(PARTS[:6])
# The parts that always use the built-in upstream.
BUILT_IN_PARTS: Final = frozenset(PARTS[7:10])
UPGRADE_CASES: Final = (*CASES, FETCHED_CASE, MEMORY_CASE)
ALL_CASES: Final = (*UPGRADE_CASES, *EVERYDAY_CASES)


def main(arguments: list[str]) -> int:
    """Run the benchmarks. Return 0 if everything was measured, whatever the results, and 1 if not."""
    parser = _parser()
    options = parser.parse_args(arguments)
    for part, cases in {"upgrade": UPGRADE_CASES, "everyday": tuple(EVERYDAY_CASES)}.items():
        if part in options.only and set(cases).isdisjoint(options.cases):
            parser.error(f"--cases has no case of `{part}` (choose from {', '.join(cases)})")
    # Unwind normally, so that child processes and directories are cleaned up.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    started = time.monotonic()
    plan = QUICK if options.quick else FULL
    try:
        with open_workspace(plan.with_rounds(options.rounds) if options.rounds else plan) as workspace:
            info = _machine_info()
            rows = _measure(workspace, options) + _measure_server(workspace, options)
            rows += _measure_upgrades(workspace, options) if "upgrade" in options.only else []
            far = _measure_far(workspace, options) if "far" in options.only else []
            everyday = _measure_everyday(workspace, options) if "everyday" in options.only else []
    except (BenchFailed, P2pmodsError) as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    info["seconds"] = round(time.monotonic() - started)
    if rows:
        print(format_table(rows))
    if far:
        print(format_far(far))
    if everyday:
        print(format_results(everyday))
    print("  ".join(f"{name} {value}" for name, value in info.items()))
    if options.json:
        document = {**info, "quick": options.quick, "rows": [row.as_json() for row in rows]}
        document["far"] = [row.as_json() for row in far]
        document["everyday"] = [result.as_json() for result in everyday]
        options.json.write_text(json.dumps(document, indent=1) + "\n", encoding="utf-8")
    has_failures = any(row.failures for row in far) or any(result.failures for result in everyday)
    return 1 if has_failures or any(row.failed for row in rows) else 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m simulations.bench", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="run a short version that needs no network, for CI")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write every round's results to FILE")
    known = ", ".join(KNOWN_GRAPHS)
    parser.add_argument(
        "--graph",
        metavar="NAME",
        help=f"download this project's dependencies: {known}, or a MODULE@VERSION that has a go.sum "
        "(default: prometheus; `far` runs both named projects; `bucket` and `https` always use caddy)",
    )
    parser.add_argument(
        "--upstream", metavar="LIST", help="use this upstream, in GOPROXY syntax (default: `go env GOPROXY`)"
    )
    parser.add_argument(
        "--cache",
        type=Path,
        default=DEFAULT_CACHE,
        metavar="DIR",
        help="keep the modules for `everyday`, `upgrade`, `bucket` and `https` in DIR (default: %(default)s)",
    )
    parser.add_argument(
        "--peer-proxy",
        action="append",
        default=[],
        metavar="COMMAND",
        help="also measure the module proxy that COMMAND starts, in `far`; "
        "{listen}, {upstream} and {data} in COMMAND are substituted",
    )
    parser.add_argument(
        "--only",
        type=partial(_choices, PARTS),
        default=DEFAULT_PARTS,
        metavar="PART,…",
        help=f"run only these parts: {', '.join(PARTS)} (default: those up to huge)",
    )
    parser.add_argument(
        "--upgrade",
        action="append",
        metavar="NAME",
        help=f"measure this upgrade in `upgrade`: {', '.join(KNOWN_UPGRADES)}, or MODULE@OLD..NEW; may be repeated "
        "(default: both named upgrades)",
    )
    parser.add_argument(
        "--cases",
        type=partial(_choices, ALL_CASES),
        default=ALL_CASES,
        metavar="CASE,…",
        help=f"run only these cases of `upgrade`: {', '.join(UPGRADE_CASES)}; "
        f"or of `everyday`: {', '.join(EVERYDAY_CASES)} (default: all)",
    )
    parser.add_argument(
        "--other", type=Path, metavar="DIR", help="also measure the node of the checkout DIR, in `everyday`"
    )
    parser.add_argument(
        "--logs", type=Path, metavar="DIR", help="keep the logs of the upstream and the nodes in DIR, in `everyday`"
    )
    parser.add_argument(
        "--rounds",
        type=int,
        choices=range(1, 10),
        metavar="N",
        help="run N rounds of `everyday`, `upgrade`, `bucket` and `https`, and at most N of `far`",
    )
    return parser


def _choices(known: tuple[str, ...], text: str) -> tuple[str, ...]:
    wanted = tuple(text.split(","))
    unknown = [name for name in wanted if name not in known]
    if unknown:
        raise argparse.ArgumentTypeError(f"unknown name {unknown[0]!r} (choose from {', '.join(known)})")
    return wanted


def _measure(workspace: Workspace, options: argparse.Namespace) -> list[Row]:
    only: frozenset[str] = frozenset(options.only)
    if not only - {"everyday", "far", "upgrade", *SERVER_PARTS}:
        return []
    if options.quick:
        with built_in_upstream(workspace) as built_in:
            rows = _graph_rows(workspace, built_in.graph, built_in.proxy, only) + _standalone_rows(workspace, options)
            return rows + _built_in_rows(workspace, built_in, only)
    rows = []
    if only & GRAPH_PARTS:
        proxy = users_proxy(workspace.go, os.environ, options.upstream)
        rows = _graph_rows(workspace, fetch_graph(workspace, options.graph or "prometheus", proxy), proxy, only)
    rows += _standalone_rows(workspace, options)
    if only & BUILT_IN_PARTS:
        with built_in_upstream(workspace) as built_in:  # Started only now, because it uses a lot of memory.
            rows += _built_in_rows(workspace, built_in, only)
    return rows


def _measure_everyday(workspace: Workspace, options: argparse.Namespace) -> list[Result]:
    if reason := unavailable_reason():
        raise BenchFailed(reason)
    if options.other and not (options.other / "p2pmods/__main__.py").is_file():
        raise BenchFailed(f"{options.other} is not a checkout of p2pmods")
    cases = {name: EVERYDAY_CASES[name] for name in options.cases if name in EVERYDAY_CASES}
    proxy = users_proxy(workspace.go, os.environ, options.upstream)
    return everyday_results(workspace, cases, proxy, options.cache, other=options.other, logs=options.logs)


def _measure_far(workspace: Workspace, options: argparse.Namespace) -> list[FarRow]:
    if reason := unavailable_reason():
        raise BenchFailed(reason)
    _progress("measuring far")
    if options.quick:
        with built_in_upstream(workspace) as built_in:
            return far_rows(workspace, [built_in.graph], built_in.proxy, options.peer_proxy)
    proxy = users_proxy(workspace.go, os.environ, options.upstream)
    graphs = [fetch_graph(workspace, name, proxy) for name in ([options.graph] if options.graph else KNOWN_GRAPHS)]
    return far_rows(workspace, graphs, proxy, options.peer_proxy)


def _measure_server(workspace: Workspace, options: argparse.Namespace) -> list[Row]:
    only = frozenset(options.only).intersection(SERVER_PARTS)
    if not only:
        return []
    if reason := unavailable_reason():
        raise BenchFailed(reason)
    mirror = caddy_mirror(workspace, options.upstream, options.cache)
    parts = {"bucket": lambda: bucket_rows(workspace, mirror), "https": lambda: https_rows(workspace, mirror)}
    return _rows(parts, only)


def _measure_upgrades(workspace: Workspace, options: argparse.Namespace) -> list[Row]:
    if reason := unavailable_reason():
        raise BenchFailed(reason)
    rows = []
    cases = [case for case in options.cases if case in CASES]
    if cases or FETCHED_CASE in options.cases:
        proxy = users_proxy(workspace.go, os.environ, options.upstream)
        for name in options.upgrade or KNOWN_UPGRADES:
            upgrade = project_upgrade(workspace, name, proxy, options.cache)
            if cases:
                rows += _run(f"upgrade of {name}", partial(upgrade_rows, workspace, upgrade, cases))
            if FETCHED_CASE in options.cases:
                rows += _run(f"fetched upgrade of {name}", partial(fetched_rows, workspace, upgrade))
    if MEMORY_CASE in options.cases:
        rows += _run("upgrade of a huge zip", lambda: memory_rows(workspace, huge_upgrade(workspace)))
    return rows


def _graph_rows(workspace: Workspace, graph: Graph, proxy: Proxy, only: frozenset[str]) -> list[Row]:
    """Measure the parts that use a store filled by downloading the graph."""
    parts = {
        "cold": lambda: cold_rows(workspace, graph, proxy),
        "warm": lambda: warm_rows(workspace, graph, proxy),
        "small": lambda: small_rows(workspace, proxy),
        "hash": lambda: hash_rows(workspace),
        "start": lambda: start_rows(workspace, proxy),
        "mesh": lambda: [cold_mesh_row(workspace, graph, proxy), warm_mesh_row(workspace, graph, proxy)],
    }
    if "cold" not in only and only & GRAPH_PARTS:
        _progress("filling the cache")
        cold_run(workspace, graph, proxy)
    return _rows(parts, only)


def _standalone_rows(workspace: Workspace, options: argparse.Namespace) -> list[Row]:
    """Measure the parts that need no shared graph or upstream."""
    parts = {
        "link": lambda: link_rows(workspace),
        "projects": lambda: many_projects_rows(workspace),
        "search": lambda: owner_search_rows(workspace.disk / "search"),
        "held": lambda: large_cache_rows(workspace),
        "repository": lambda: repository_rows(workspace, users_proxy(workspace.go, os.environ, options.upstream)),
    }
    return _rows(parts, frozenset(options.only))


def _built_in_rows(workspace: Workspace, built_in: BuiltInUpstream, only: frozenset[str]) -> list[Row]:
    """Measure the parts that use the built-in upstream's small modules and large zips."""
    parts = {
        "peer": lambda: small_mesh_rows(workspace, built_in),
        "zip": lambda: zip_rows(workspace, built_in.proxy),
        "huge": lambda: huge_rows(workspace, built_in.proxy),
    }
    return _rows(parts, only)


def _rows(parts: dict[str, Callable[[], list[Row]]], only: frozenset[str]) -> list[Row]:
    return [row for name, part in parts.items() if name in only for row in _run(name, part)]


def _run(name: str, part: Callable[[], list[Row]]) -> list[Row]:
    """Return the rows of one part. If it fails, return a row with the reason, so that the other parts still run."""
    _progress(f"measuring {name}")
    try:
        return part()
    except (BenchFailed, P2pmodsError, OSError) as error:
        _progress(f"{name} failed: {error}")
        return [Row(name, failed=f"{type(error).__name__}: {error}")]


def _progress(text: str) -> None:
    print(f"bench: {text} …", file=sys.stderr, flush=True)


def _machine_info() -> dict[str, Any]:
    """Return a description of the machine, on which the results depend."""
    return {
        "system": f"{platform.system()} {platform.machine()}",
        "python": platform.python_version(),
        "processors": os.cpu_count(),
        "load": round(os.getloadavg()[0], 1) if hasattr(os, "getloadavg") else None,
    }


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
