"""The `far` benchmark: `go mod download` from distant upstreams, directly, through a new node and through other
proxies.

Each of these ways to download is a "mode".
"""

from __future__ import annotations

import shlex
import socket
import sys
import tempfile
import time
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import P2pmodsError
from simulations.bench.children import BenchFailed, Child
from simulations.bench.graphs import download
from simulations.bench.nodes import POLL_INTERVAL, running_node
from simulations.bench.remote_upstream import URL, copy_upstream, far_upstream
from simulations.bench.table import align, format_amount
from simulations.bench.workspace import ROOT, Proxy, python

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from simulations.bench.graphs import Graph
    from simulations.bench.nodes import BenchNode
    from simulations.bench.plan import Distance
    from simulations.bench.workspace import Workspace

    _Mode = Callable[[Workspace, Graph, Proxy, "FarRow"], float]

DIRECT: Final = "direct"
NODE: Final = "node"
RUN: Final = "run"
LISTEN: Final = ("127.0.0.1", 3080)  # Where other proxies listen, inside the benchmark's own namespace.
START_TIMEOUT: Final = 30.0  # Seconds for another proxy to accept connections.


@dataclass(frozen=True, slots=True)
class DownloadedBytes:
    """Bytes of module files that a node had downloaded once all were verified, and that `go` had requested."""

    fetched: int
    requested: int

    def __str__(self) -> str:
        unused = max(0, self.fetched - self.requested)
        return " / ".join(f"{size / 1e6:.1f}" for size in (self.fetched, self.requested, unused))


@dataclass(frozen=True, slots=True)
class FarRow:
    """The results for one graph at one distance: per mode, each round's seconds and the last round's bytes."""

    graph: str
    distance: Distance
    seconds: dict[str, list[float]]
    bytes: dict[str, DownloadedBytes] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)

    def ratio(self, mode: str) -> float | None:
        """Return the median time of `mode` over that of a direct download, or None if either was not measured."""
        times, direct = self.seconds[mode], self.seconds[DIRECT]
        return median(times) / median(direct) if times and direct else None

    def as_json(self) -> dict[str, object]:
        return {
            "graph": self.graph,
            "round_trip_ms": self.distance.round_trip,
            "mbit": self.distance.mbit,
            "seconds": self.seconds,
            "ratio": {mode: self.ratio(mode) for mode in self.seconds},
            "bytes": {
                mode: {"fetched": sizes.fetched, "asked": sizes.requested} for mode, sizes in self.bytes.items()
            },
            "failures": self.failures,
        }


def far_rows(workspace: Workspace, graphs: Sequence[Graph], proxy: Proxy, others: Sequence[str]) -> list[FarRow]:
    """Measure every graph at every distance in every mode.

    Everything is copied from `proxy` once. `others` are commands that start other proxies. Each round covers all
    combinations, and one failure does not stop the rest.
    """
    copies = {graph.name: copy_upstream(workspace, [graph], proxy, has_all_zips=bool(others)) for graph in graphs}
    modes: dict[str, _Mode] = {DIRECT: _direct, NODE: _through_node, RUN: _through_run}
    modes |= {proxy_name(command): partial(_through_other, command) for command in others}
    far = Proxy(URL, proxy.gosumdb)
    cases = [
        (graph, FarRow(graph.name, distance, {mode: [] for mode in modes}))
        for graph in graphs
        for distance in workspace.plan.far
    ]
    for number in range(max(distance.rounds for distance in workspace.plan.far)):
        for graph, row in cases:
            for mode, measure in modes.items() if number < row.distance.rounds else ():
                try:
                    with far_upstream(workspace, copies[graph.name], row.distance) as remote:
                        row.seconds[mode].append(measure(remote, graph, far, row))
                    outcome = format_amount(row.seconds[mode][-1], "s")
                except (BenchFailed, P2pmodsError, OSError) as error:
                    row.failures.append(f"{mode}: {error}")
                    outcome = str(error)
                where = f"{graph.name}, {row.distance.round_trip} ms, {row.distance.mbit} Mbit/s"
                print(f"bench: {where}, {mode}: {outcome}", file=sys.stderr, flush=True)  # A full run takes an hour.
    return [row for _, row in cases]


def _direct(workspace: Workspace, graph: Graph, proxy: Proxy, _: FarRow) -> float:
    return download(workspace, graph, proxy)


def _through_node(workspace: Workspace, graph: Graph, proxy: Proxy, row: FarRow) -> float:
    with _fresh_node(workspace, proxy, row, NODE) as node:
        return download(workspace, graph, Proxy(node.url, proxy.gosumdb))


def _through_run(workspace: Workspace, graph: Graph, proxy: Proxy, row: FarRow) -> float:
    with _fresh_node(workspace, proxy, row, RUN) as node:
        return download(workspace, graph, proxy, python("-m", "p2pmods", "run", "--data", str(node.data), "--"))


@contextmanager
def _fresh_node(workspace: Workspace, proxy: Proxy, row: FarRow, mode: str) -> Iterator[BenchNode]:
    """Run a node with an empty cache. Afterward, record in `row` how much it has downloaded."""
    with (
        tempfile.TemporaryDirectory(dir=workspace.disk) as directory,
        running_node(workspace, Path(directory), proxy) as node,
    ):
        yield node
        node.wait_proven(workspace.plan.proof_deadline)
        status = node.status()
        requested = sum(traffic["bytes"] for traffic in status["traffic"].values())
        row.bytes[mode] = DownloadedBytes(status["held"]["bytes"], requested)


def _through_other(command: str, workspace: Workspace, graph: Graph, proxy: Proxy, _: FarRow) -> float:
    """Measure another proxy, with an empty cache."""
    host, port = LISTEN
    with tempfile.TemporaryDirectory(dir=workspace.disk) as data:
        for name, value in {"listen": f"{host}:{port}", "upstream": URL, "data": data}.items():
            command = command.replace(f"{{{name}}}", value)
        environ = workspace.environ(proxy, GOMODCACHE=f"{data}/modcache")
        shell = ["sh", "-c", f"exec >&2; {command}"]  # Its output is read only if it fails.
        with Child(
            shell, directory=ROOT, environ=environ, deadline=workspace.plan.download_deadline + START_TIMEOUT
        ) as child:
            _wait_for(child)
            # If the proxy does not serve the checksum database, the `go` command gets that from the upstream.
            name = proxy.gosumdb.partition("+")[0]
            return download(workspace, graph, Proxy(f"http://{host}:{port}", f"{proxy.gosumdb} {URL}/sumdb/{name}"))


def _wait_for(child: Child) -> None:
    """Wait until another proxy accepts connections."""
    while True:
        try:
            socket.create_connection(LISTEN).close()
        except OSError as error:
            if time.monotonic() - child.started > START_TIMEOUT:
                child.kill()
                child.finish()  # This raises BenchFailed with the last line of its output.
                raise BenchFailed(f"the other proxy is not listening on {LISTEN[0]}:{LISTEN[1]}") from error
            time.sleep(POLL_INTERVAL)
        else:
            return


def proxy_name(command: str) -> str:
    """Return the column name for a proxy: `goproxy` for `/opt/bin/goproxy server --address {listen}`."""
    return Path(shlex.split(command)[0]).name


def format_far(rows: Sequence[FarRow]) -> str:
    """Format the median seconds of each mode with its ratio to a direct download, followed by any failures."""
    modes = list(rows[0].seconds)
    headings = ["graph", "round trip", "Mbit/s", *(head for mode in modes for head in (mode, "ratio"))]
    headings.remove("ratio")  # A direct download has no ratio to itself.
    lines = [[*headings, f"MB, {NODE}", f"MB, {RUN}"]]
    for row in rows:
        line = [row.graph, f"{row.distance.round_trip} ms", str(row.distance.mbit)]
        for mode, seconds in row.seconds.items():
            line.append(format_amount(median(seconds), "s") if seconds else "failed")
            if mode != DIRECT:
                ratio = row.ratio(mode)
                line.append("" if ratio is None else f"{ratio:.2f}")
        lines.append([*line, *(str(row.bytes.get(mode, "")) for mode in (NODE, RUN))])
    failures = [f"{row.graph}, {row.distance.round_trip} ms, {failure}" for row in rows for failure in row.failures]
    return "\n".join(
        [align(lines), "MB: downloaded by the node / requested by go / prefetched but unused", *failures]
    )
