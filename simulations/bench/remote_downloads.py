"""`go mod download` from far upstreams: go alone, through a fresh node, and through other proxies."""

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

from p2pmods.errors import P2pmodsError
from simulations.bench.children import BenchFailed, Child
from simulations.bench.graphs import download
from simulations.bench.nodes import POLL, running_node
from simulations.bench.remote_upstream import TOOLS, URL, copy_upstream, far_upstream
from simulations.bench.table import align, amount
from simulations.bench.workspace import ROOT, Proxy, build_tool, python

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from simulations.bench.graphs import Graph
    from simulations.bench.nodes import BenchNode
    from simulations.bench.plan import Distance
    from simulations.bench.workspace import Workshop

    _Way = Callable[[Workshop, Graph, Proxy, "FarRow"], float]

DIRECT: Final = "direct"
NODE: Final = "node"
RUN: Final = "run"
LISTEN: Final = ("127.0.0.1", 3080)  # of other proxies, in a namespace of their own
START: Final = 30.0  # seconds until another proxy accepts connections


@dataclass(frozen=True, slots=True)
class Bytes:
    """Of module files: what a node had fetched once all was proven, and what go had asked it for."""

    fetched: int
    asked: int

    def __str__(self) -> str:
        in_vain = max(0, self.fetched - self.asked)
        return " / ".join(f"{size / 1e6:.1f}" for size in (self.fetched, self.asked, in_vain))


@dataclass(frozen=True, slots=True)
class FarRow:
    """One graph from one distance: by way, the seconds of each round and the node's bytes in the last."""

    graph: str
    distance: Distance
    seconds: dict[str, list[float]]
    bytes: dict[str, Bytes] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)

    def ratio(self, way: str) -> float | None:
        """Median over the median of going direct; None when either could not be measured."""
        ours, direct = self.seconds[way], self.seconds[DIRECT]
        return median(ours) / median(direct) if ours and direct else None

    def as_json(self) -> dict[str, object]:
        return {
            "graph": self.graph,
            "round_trip_ms": self.distance.round_trip,
            "mbit": self.distance.mbit,
            "seconds": self.seconds,
            "ratio": {way: self.ratio(way) for way in self.seconds},
            "bytes": {way: {"fetched": each.fetched, "asked": each.asked} for way, each in self.bytes.items()},
            "failures": self.failures,
        }


def far_rows(workshop: Workshop, graphs: Sequence[Graph], proxy: Proxy, others: Sequence[str]) -> list[FarRow]:
    """`proxy` is asked once for everything; `others` are commands of other proxies.

    In each round every graph and distance has its turn, and there every way. One that fails does not keep the others
    from being measured.
    """
    for name in TOOLS:
        build_tool(workshop, name)
    copies = {graph.name: copy_upstream(workshop, graph, proxy, has_all_zips=bool(others)) for graph in graphs}
    ways: dict[str, _Way] = {DIRECT: _direct, NODE: _through_node, RUN: _through_run}
    ways |= {proxy_name(command): partial(_through_other, command) for command in others}
    far = Proxy(URL, proxy.gosumdb)
    turns = [
        (graph, FarRow(graph.name, distance, {way: [] for way in ways}))
        for graph in graphs
        for distance in workshop.plan.far
    ]
    for number in range(max(distance.rounds for distance in workshop.plan.far)):
        for graph, row in turns:
            for way, measure in ways.items() if number < row.distance.rounds else ():
                try:
                    with far_upstream(workshop, copies[graph.name], row.distance) as there:
                        row.seconds[way].append(measure(there, graph, far, row))
                    said = amount(row.seconds[way][-1], "s")
                except (BenchFailed, P2pmodsError, OSError) as error:
                    row.failures.append(f"{way}: {error}")
                    said = str(error)
                where = f"{graph.name}, {row.distance.round_trip} ms, {row.distance.mbit} Mbit/s"
                print(f"bench: {where}, {way}: {said}", file=sys.stderr, flush=True)  # all of it takes an hour
    return [row for _, row in turns]


def _direct(workshop: Workshop, graph: Graph, proxy: Proxy, _: FarRow) -> float:
    return download(workshop, graph, proxy)


def _through_node(workshop: Workshop, graph: Graph, proxy: Proxy, row: FarRow) -> float:
    with _fresh_node(workshop, proxy, row, NODE) as node:
        return download(workshop, graph, Proxy(node.url, proxy.gosumdb))


def _through_run(workshop: Workshop, graph: Graph, proxy: Proxy, row: FarRow) -> float:
    with _fresh_node(workshop, proxy, row, RUN) as node:
        return download(workshop, graph, proxy, python("-m", "p2pmods", "run", "--data", str(node.data), "--"))


@contextmanager
def _fresh_node(workshop: Workshop, proxy: Proxy, row: FarRow, way: str) -> Iterator[BenchNode]:
    """One that holds nothing. What it has fetched once all is proven is noted in the row."""
    with (
        tempfile.TemporaryDirectory(dir=workshop.disk) as directory,
        running_node(workshop, Path(directory), proxy) as node,
    ):
        yield node
        node.wait_proven(workshop.plan.proof_deadline)
        status = node.status()
        asked = sum(traffic["bytes"] for traffic in status["traffic"].values())
        row.bytes[way] = Bytes(status["held"]["bytes"], asked)


def _through_other(command: str, workshop: Workshop, graph: Graph, proxy: Proxy, _: FarRow) -> float:
    """Another proxy, which holds nothing."""
    host, port = LISTEN
    with tempfile.TemporaryDirectory(dir=workshop.disk) as data:
        for name, value in {"listen": f"{host}:{port}", "upstream": URL, "data": data}.items():
            command = command.replace(f"{{{name}}}", value)
        environ = workshop.environ(proxy, GOMODCACHE=f"{data}/modcache")
        shell = ["sh", "-c", f"exec >&2; {command}"]  # its output is read only when it fails
        with Child(shell, directory=ROOT, environ=environ, deadline=workshop.plan.download_deadline + START) as child:
            _wait_for(child)
            # Where the proxy does not pass the checksum database on, go asks it at the upstream.
            name = proxy.gosumdb.partition("+")[0]
            return download(workshop, graph, Proxy(f"http://{host}:{port}", f"{proxy.gosumdb} {URL}/sumdb/{name}"))


def _wait_for(child: Child) -> None:
    """Until another proxy accepts connections."""
    while True:
        try:
            socket.create_connection(LISTEN).close()
        except OSError as error:
            if time.monotonic() - child.started > START:
                child.kill()
                child.finish()  # raises with its last words
                raise BenchFailed(f"the other proxy is not listening on {LISTEN[0]}:{LISTEN[1]}") from error
            time.sleep(POLL)
        else:
            return


def proxy_name(command: str) -> str:
    """The column of another proxy: `goproxy` for `/opt/bin/goproxy server --address {listen}`."""
    return Path(shlex.split(command)[0]).name


def format_far(rows: Sequence[FarRow]) -> str:
    """Medians in seconds, each way beside its ratio to going direct; then what failed."""
    ways = list(rows[0].seconds)
    heads = ["graph", "round trip", "Mbit/s", *(head for way in ways for head in (way, "ratio"))]
    heads.remove("ratio")  # of going direct to itself
    lines = [[*heads, f"MB, {NODE}", f"MB, {RUN}"]]
    for row in rows:
        line = [row.graph, f"{row.distance.round_trip} ms", str(row.distance.mbit)]
        for way, seconds in row.seconds.items():
            line.append(amount(median(seconds), "s") if seconds else "failed")
            if way != DIRECT:
                ratio = row.ratio(way)
                line.append("" if ratio is None else f"{ratio:.2f}")
        lines.append([*line, *(str(row.bytes.get(way, "")) for way in (NODE, RUN))])
    failures = [f"{row.graph}, {row.distance.round_trip} ms, {failure}" for row in rows for failure in row.failures]
    return "\n".join(
        [align(lines), "MB: downloaded by the node / requested by go / prefetched but unused", *failures]
    )
