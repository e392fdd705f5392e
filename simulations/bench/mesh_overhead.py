"""Benchmarks of the cost of being in a mesh, against the same node without one. All nodes are on this machine."""

from __future__ import annotations

import shutil
import time
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from statistics import median
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from p2pmods.go.gomod.module import FileKey, FileKind
from simulations.bench.children import BenchFailed
from simulations.bench.downloads import full_store
from simulations.bench.graphs import download
from simulations.bench.nodes import BenchNode, running_node
from simulations.bench.table import Row, Target, format_amount
from simulations.bench.upstream import small_modules
from simulations.bench.workspace import Proxy

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from p2pmods.go.gomod.module import ModuleVersion
    from simulations.bench.graphs import BuiltInUpstream, Graph
    from simulations.bench.workspace import Workspace

CONNECT_TIMEOUT: Final = 15.0  # Seconds for two nodes on one machine to connect.
REQUEST_TIMEOUT: Final = 60.0  # Seconds.
KINDS: Final = (FileKind.INFO, FileKind.MOD, FileKind.ZIP)  # In the order in which the `go` command requests them.


def cold_mesh_row(workspace: Workspace, graph: Graph, proxy: Proxy) -> Row:
    """Measure a real graph with all caches empty. The peer only responds to queries."""
    alone: list[float] = []
    meshed: list[float] = []
    for number in range(workspace.plan.cold_rounds):
        for in_mesh in (False, True) if number % 2 == 0 else (True, False):
            with _node_under_test(workspace, proxy, in_mesh=in_mesh) as node:
                (meshed if in_mesh else alone).append(download(workspace, graph, Proxy(node.url, proxy.gosumdb)))
    notes = (graph.name, "one peer with an empty cache, on the same CPUs")
    return Row("cold download with a peer / alone", "s", tuple(meshed), tuple(alone), Target("≤", 1.2), notes)


def warm_mesh_row(workspace: Workspace, graph: Graph, proxy: Proxy) -> Row:
    """Measure a real graph that is fully cached."""
    alone: list[float] = []
    meshed: list[float] = []
    for number in range(workspace.plan.warm_rounds):
        for in_mesh in (False, True) if number % 2 == 0 else (True, False):
            with _node_under_test(workspace, proxy, in_mesh=in_mesh, data=full_store(workspace)) as node:
                node.wait_proven(workspace.plan.proof_deadline)
                through_node = Proxy(node.url, proxy.gosumdb)
                download(workspace, graph, through_node)  # Not counted: this fills the page cache.
                (meshed if in_mesh else alone).append(download(workspace, graph, through_node))
    return Row("warm download with a peer / alone", "s", tuple(meshed), tuple(alone), Target("≤", 1.03))


def small_mesh_rows(workspace: Workspace, built_in: BuiltInUpstream) -> list[Row]:
    """Measure small modules sequentially, file by file: first as a miss everywhere, then cached on the peer."""
    costs: list[float] = []
    hits: list[float] = []
    base: list[float] = []
    for _ in range(workspace.plan.load_rounds):
        with _node_under_test(workspace, built_in.proxy, in_mesh=False) as node:
            alone = _file_times(node)
        with _node_under_test(workspace, built_in.proxy, in_mesh=True) as node:
            missed = _file_times(node)
        base.append(median(alone))
        costs.append(median(missed) - median(alone))
        with _node_with_full_peer(workspace, built_in.proxy) as node:
            hits.append(median(_module_times(node)))
    hit_note = "p50 of .info, .mod and zip together"
    miss_note = f"p50 per file; {format_amount(median(base), 'ms')} without a peer"
    return [
        Row("peer overhead per cache miss", "ms", tuple(costs), (), Target("≤", 0.010), (miss_note,)),
        Row(
            "small module from a peer",
            "ms",
            tuple(hits),
            (),
            Target("≤", 0.025),
            (hit_note,),
        ),
    ]


@contextmanager
def _node_under_test(
    workspace: Workspace, proxy: Proxy, *, in_mesh: bool, data: Path | None = None
) -> Iterator[BenchNode]:
    """Run a node on `data` or an empty directory, either connected to a peer with an empty cache or with no mesh."""
    with ExitStack() as stack:
        fresh = workspace.disk / "meshed"
        if not in_mesh:
            node = stack.enter_context(running_node(workspace, data or _emptied(fresh), proxy))
        else:
            other = stack.enter_context(running_node(workspace, _emptied(workspace.disk / "peer"), proxy, peers=()))
            node = stack.enter_context(
                running_node(workspace, data or _emptied(fresh), proxy, peers=(other.peer_address(),))
            )
            _wait_connected(node)
        yield node


@contextmanager
def _node_with_full_peer(workspace: Workspace, proxy: Proxy) -> Iterator[BenchNode]:
    """Run an empty node whose peer has all the small modules cached and verified."""
    with running_node(workspace, _emptied(workspace.disk / "peer"), proxy, peers=()) as holder:
        _file_times(holder)
        holder.wait_proven(workspace.plan.proof_deadline)
        data = _emptied(workspace.disk / "meshed")
        with running_node(workspace, data, proxy, peers=(holder.peer_address(),)) as node:
            _wait_connected(node)
            yield node


def _emptied(directory: Path) -> Path:
    if directory.exists():
        shutil.rmtree(directory)
    return directory


def _wait_connected(node: BenchNode) -> None:
    start = time.monotonic()
    while not any(peer["linked"] and peer["state"] == "alive" for peer in node.peers()):
        if time.monotonic() - start > CONNECT_TIMEOUT:
            raise BenchFailed("the two local nodes did not find each other")
        time.sleep(0.1)
    time.sleep(2.0)  # Wait out the delays that apply only to a new node.


@dataclass(slots=True)
class _Client:
    """A client that reuses one connection, as the `go` command does."""

    node: BenchNode

    def seconds(self, modules: list[ModuleVersion]) -> Iterator[list[float]]:
        """Yield, for each module, the seconds that each of its files took."""
        address = urlsplit(self.node.url)
        connection = HTTPConnection(address.hostname or "", address.port, timeout=REQUEST_TIMEOUT)
        try:
            for module in modules:
                yield [self._time_request(connection, address.path, FileKey(module, kind)) for kind in KINDS]
        finally:
            connection.close()

    def _time_request(self, connection: HTTPConnection, path: str, key: FileKey) -> float:
        start = time.monotonic()
        connection.request("GET", f"{path.rstrip('/')}/{key.url_path}")
        response = connection.getresponse()
        response.read()
        if response.status != 200:
            raise BenchFailed(f"{key}: {response.status}")
        return time.monotonic() - start


def _file_times(node: BenchNode) -> list[float]:
    return [seconds for module in _Client(node).seconds(small_modules()) for seconds in module]


def _module_times(node: BenchNode) -> list[float]:
    return [sum(module) for module in _Client(node).seconds(small_modules())]
