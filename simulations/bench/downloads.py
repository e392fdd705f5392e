"""Benchmarks of `go mod download` through a node: cold against a direct download, and warm against `file://`."""

from __future__ import annotations

import shutil
from dataclasses import dataclass
from typing import TYPE_CHECKING

from simulations.bench.graphs import Graph, download
from simulations.bench.nodes import BenchNode, running_node
from simulations.bench.table import Row, Target, format_amount
from simulations.bench.workspace import Proxy, Workspace

if TYPE_CHECKING:
    from pathlib import Path

    from simulations.bench.process_usage import ProcessUsage


@dataclass(frozen=True, slots=True)
class ColdRun:
    """One download through a node with an empty cache. The node's usage is None without Linux's /proc."""

    seconds: float
    proven_after: float  # Seconds from the end of the download until all files were verified, or infinity.
    usage_at_start: ProcessUsage | None
    usage_after_download: ProcessUsage | None
    usage_after_verification: ProcessUsage | None


def full_store(workspace: Workspace) -> Path:
    """Return the data directory that the last cold run leaves behind."""
    return workspace.disk / "full"


def cold_rows(workspace: Workspace, graph: Graph, proxy: Proxy) -> list[Row]:
    """Measure cold downloads through a node and directly, alternating which goes first in each round."""
    nodes: list[ColdRun] = []
    direct: list[float] = []
    for number in range(workspace.plan.cold_rounds):
        if number % 2 == 0:
            direct.append(download(workspace, graph, proxy))
        nodes.append(cold_run(workspace, graph, proxy))
        if number % 2 == 1:
            direct.append(download(workspace, graph, proxy))
    seconds = tuple(run.seconds for run in nodes)
    return [
        Row("cold download / direct", "s", seconds, tuple(direct), Target("≤", 1.15), (graph.name, *_cpu(nodes))),
        _verification_row(workspace, nodes),
        *_peak(nodes),
    ]


def _cpu(runs: list[ColdRun]) -> tuple[str, ...]:
    last = runs[-1]
    if last.usage_at_start is None or last.usage_after_download is None or last.usage_after_verification is None:
        return ()
    serving, verifying = (
        last.usage_after_download.cpu - last.usage_at_start.cpu,
        last.usage_after_verification.cpu - last.usage_after_download.cpu,
    )
    return (f"node CPU {serving:.1f} s, plus {verifying:.1f} s for deferred verification",)


def _verification_row(workspace: Workspace, runs: list[ColdRun]) -> Row:
    late = (
        ""
        if all(run.proven_after < float("inf") for run in runs)
        else "some files were still unverified at the deadline"
    )
    notes = (late or "from the end of the cold download", f"deadline {workspace.plan.proof_deadline:.0f} s")
    return Row(
        "time until all files are verified", "s", tuple(run.proven_after for run in runs), (), Target("≤", 60), notes
    )


def _peak(runs: list[ColdRun]) -> list[Row]:
    peaks = tuple(
        float(run.usage_after_verification.peak) for run in runs if run.usage_after_verification is not None
    )
    target = Target("≤", 130e6)
    if not peaks:
        return [Row("memory, cold download", target=target, failed="needs Linux's /proc")]
    return [Row("memory, cold download", "MB", peaks, (), target, ("peak RSS, including verification",))]


def cold_run(workspace: Workspace, graph: Graph, proxy: Proxy) -> ColdRun:
    """Run one cold download in a fresh data directory, which is kept for the warm benchmarks."""
    data = full_store(workspace)
    if data.exists():
        shutil.rmtree(data)
    with running_node(workspace, data, proxy) as node:
        ready = node.usage()
        seconds = download(workspace, graph, Proxy(node.url, proxy.gosumdb))
        answered = node.usage()
        proven_after = node.wait_proven(workspace.plan.proof_deadline)
        return ColdRun(seconds, proven_after, ready, answered, node.usage())


def warm_rows(workspace: Workspace, graph: Graph, proxy: Proxy) -> list[Row]:
    """Measure a new node on the full store: its idle memory, then its downloads against `file://`."""
    with running_node(workspace, full_store(workspace), proxy) as node:
        node.wait_proven(workspace.plan.proof_deadline)
        return [_idle(node), _warm(workspace, graph, proxy, node)]


def _warm(workspace: Workspace, graph: Graph, proxy: Proxy, node: BenchNode) -> Row:
    through_node = Proxy(node.url, proxy.gosumdb)
    through_files = Proxy(node.modules.as_uri(), proxy.gosumdb)
    nodes: list[float] = []
    files: list[float] = []
    download(workspace, graph, through_files)  # Not counted: this fills the page cache.
    before = node.usage()
    for _ in range(workspace.plan.warm_rounds):
        nodes.append(download(workspace, graph, through_node))
        files.append(download(workspace, graph, through_files))
    after = node.usage()
    cpu = (
        f"node CPU {format_amount((after.cpu - before.cpu) / len(nodes), 's')} per round" if before and after else ""
    )
    notes = (cpu,) if cpu else ()
    return Row("warm download / file://", "s", tuple(nodes), tuple(files), Target("≤", 1.07), notes)


def _idle(node: BenchNode) -> Row:
    usage, target = node.usage(), Target("≤", 90e6)
    if usage is None:
        return Row("memory, idle", target=target, failed="needs Linux's /proc")
    held = node.status()["held"]
    notes = (f"RSS with {held['modules']} module versions cached, peak {format_amount(usage.peak, 'MB')}",)
    return Row("memory, idle", "MB", (float(usage.resident),), (), target, notes)
