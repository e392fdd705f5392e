"""The `https` benchmark: many `go` commands with tokens on one seed, and its throughput against Go's file server."""

from __future__ import annotations

import os
import re
import time
from contextlib import ExitStack, suppress
from dataclasses import replace
from itertools import cycle, islice
from pathlib import Path
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.bench.minio import running_minio
from simulations.bench.nodes import running_node
from simulations.bench.plan import Distance
from simulations.bench.remote_upstream import certificate, far_upstream, upstream_requests
from simulations.bench.serving import BenchServer, compare_under_load, file_server, small_targets, zip_target
from simulations.bench.table import Row, Target
from simulations.bench.team_server import (
    LARGE,
    SUBSET,
    create_token,
    go_client,
    https_settings,
    https_url,
    requiring,
    wait_uploaded,
)
from simulations.bench.workspace import Proxy

if TYPE_CHECKING:
    from collections.abc import Sequence

    from simulations.bench.graphs import Graph
    from simulations.bench.nodes import BenchNode
    from simulations.bench.remote_upstream import Mirror
    from simulations.bench.workspace import Workspace

CLIENTS: Final = 50
TOKENS: Final = 5
PORT: Final = 3443
UPSTREAM: Final = Distance(20, 500, rounds=1)
MAX_RESIDENT: Final = 150e6


def https_rows(local: Workspace, mirror: Mirror) -> list[Row]:
    """Measure a seed that starts empty and writes to a bucket, as a team's server does."""
    with far_upstream(local, mirror.modules, UPSTREAM) as workspace, running_minio(workspace) as minio:
        settings = {"P2PMODS_SEED": "true", **minio.settings("https"), **https_settings(workspace, PORT)}
        with running_node(workspace, workspace.disk / "https", mirror.proxy, peers=(), environ=settings) as node:
            tokens = [create_token(node, f"client-{number}") for number in range(TOKENS)]
            rows = _client_rows(workspace, mirror, node, tokens)
            rows += _throughput_rows(workspace, node, tokens[0])
            return [*rows, _memory_row("memory, after the throughput runs", node)]


def _client_rows(workspace: Workspace, mirror: Mirror, node: BenchNode, tokens: Sequence[str]) -> list[Row]:
    graph = requiring(workspace, mirror, SUBSET)
    seconds, failures = _download_at_once(workspace, graph, Proxy(https_url(PORT), mirror.proxy.gosumdb), tokens)
    wait_uploaded(workspace, node)
    copies = [count for line, count in upstream_requests(workspace).items() if re.match("GET .*/@v/", line)]
    megabytes = sum(file.stat().st_size for file in node.modules.rglob("*.zip")) / 1e6
    size = f"{len(SUBSET)} modules and {megabytes:.0f} MB each"
    rows = [
        Row(
            f"{CLIENTS} `go` clients, passed", "", (CLIENTS - len(failures),), (), Target("=", CLIENTS), failures[:1]
        ),
        Row("upstream copies of a file", "", (max(copies),), (), Target("=", 1), (f"most of {len(copies)} files",)),
        _memory_row(f"memory, {CLIENTS} clients", node),
    ]
    with file_server(replace(workspace, server_cores=frozenset()), mirror.modules, *_tls(workspace)) as server:
        baseline, failures = _download_at_once(workspace, graph, Proxy(server.url, mirror.proxy.gosumdb), tokens)
    if failures:
        raise BenchFailed(f"a client of Go's file server failed: {failures[0]}")
    return [*rows, Row(f"{CLIENTS} clients, empty seed / file server", "s", (seconds,), (baseline,), None, (size,))]


def _download_at_once(
    workspace: Workspace, graph: Graph, proxy: Proxy, tokens: Sequence[str]
) -> tuple[float, tuple[str, ...]]:
    """Return the seconds until all clients have exited, and the errors of those that failed."""
    with ExitStack() as stack:
        start = time.monotonic()
        clients = [
            stack.enter_context(go_client(workspace, graph, proxy, "mod", "download", token=token))
            for token in islice(cycle(tokens), CLIENTS)
        ]
        failures = tuple(failure for client in clients if (failure := client.failure()))
        return time.monotonic() - start, failures


def _throughput_rows(workspace: Workspace, node: BenchNode, token: str) -> list[Row]:
    """Compare both servers on one processor, over as many connections as there were clients."""
    if workspace.server_cores:
        for thread in Path(f"/proc/{node.child.pid}/task").iterdir():
            with suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread.name), workspace.server_cores)
    workspace = replace(workspace, plan=replace(workspace.plan, load_rounds=workspace.plan.server_rounds))
    loads = (
        ("HTTPS, 39 MB zip, bytes/s", "B/s", "bytes_per_s", [zip_target(LARGE)]),
        ("HTTPS, metadata, requests/s", "/s", "requests_per_s", small_targets(node.modules)),
    )
    rows = []
    seed = BenchServer(https_url(PORT), node.child, token)
    with file_server(workspace, node.modules, *_tls(workspace)) as server:
        for name, unit, key, targets in loads:
            ours, theirs, cpu = compare_under_load(workspace, seed, server, targets, ("-connections", str(CLIENTS)))
            rows.append(Row(name, unit, tuple(r[key] for r in ours), tuple(r[key] for r in theirs), None, cpu))
    return rows


def _memory_row(name: str, node: BenchNode) -> Row:
    usage = node.usage()
    if usage is None:
        raise BenchFailed("the node has exited")
    return Row(name, "MB", (usage.peak,), (), Target("≤", MAX_RESIDENT), ("peak RSS since the start",))


def _tls(workspace: Workspace) -> tuple[str, str]:
    return "-tls", str(certificate(workspace))
