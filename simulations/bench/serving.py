"""Benchmarks of a node's request rate and throughput against Go's file server.

Both servers use the same files and one processor.
"""

from __future__ import annotations

import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException
from typing import TYPE_CHECKING, Final
from urllib.parse import quote, urlsplit

from p2pmods.go.gomod.module import FileKey, FileKind
from simulations.bench.children import BenchFailed, Child
from simulations.bench.downloads import full_store
from simulations.bench.nodes import BenchNode, running_node
from simulations.bench.table import Row, Target, format_amount
from simulations.bench.upstream import COUNT_PATH, HUGE, LARGE
from simulations.bench.workspace import ROOT, Proxy, Workspace

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from p2pmods.go.gomod.module import ModuleVersion
    from simulations.bench.process_usage import ProcessUsage

_Results = list[dict[str, float]]

CLIENTS: Final = 64
MAX_URLS: Final = 200  # URLs on one command line.
SMALL_CONNECTIONS: Final = 8
ZIP_CONNECTIONS: Final = 2
REQUEST_TIMEOUT: Final = 120.0  # Seconds between two bytes.
SERVER_TIMEOUT: Final = 600.0
_CHUNK: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class BenchServer:
    """A server under load: its URL, its process, and the token that it requires, if any."""

    url: str
    child: Child
    token: str = ""


def small_rows(workspace: Workspace, proxy: Proxy) -> list[Row]:
    """Measure the request rate for the graph's `.mod` and `.info` files."""
    with (
        running_node(workspace, full_store(workspace), proxy, cores=workspace.server_cores) as node,
        file_server(workspace, node.modules) as server,
    ):
        node.wait_proven(workspace.plan.proof_deadline)
        targets = small_targets(node.modules)
        node_results, baseline_results, cpu = compare_under_load(
            workspace, BenchServer(node.url, node.child), server, targets, ("-connections", str(SMALL_CONNECTIONS))
        )
    rates = [[result["requests_per_s"] for result in results] for results in (node_results, baseline_results)]
    return [Row("metadata, requests/s", "/s", tuple(rates[0]), tuple(rates[1]), Target("≥", 0.62), cpu)]


def zip_rows(workspace: Workspace, proxy: Proxy) -> list[Row]:
    """Let 64 clients request one large uncached zip, then measure the throughput for that zip."""
    target = zip_target(LARGE)
    with (
        running_node(workspace, workspace.disk / "zips", proxy, cores=workspace.server_cores) as node,
        file_server(workspace, node.modules) as server,
    ):
        rows = [_concurrent_miss_row(node, proxy, target)]
        node.wait_proven(workspace.plan.proof_deadline)
        arguments = ("-discard", "-connections", str(ZIP_CONNECTIONS))
        node_results, baseline_results, cpu = compare_under_load(
            workspace, BenchServer(node.url, node.child), server, [target], arguments
        )
    rates = [[result["bytes_per_s"] for result in results] for results in (node_results, baseline_results)]
    name = f"{workspace.plan.large_mb} MB zip, bytes/s"
    return [*rows, Row(name, "B/s", tuple(rates[0]), tuple(rates[1]), Target("≥", 1.3), cpu)]


def _concurrent_miss_row(node: BenchNode, proxy: Proxy, target: str) -> Row:
    """Count the upstream requests when all 64 clients ask before the upstream has responded."""
    start = time.monotonic()
    with ThreadPoolExecutor(CLIENTS) as pool:
        sizes = set(pool.map(lambda _: read_all(node.url + target), range(CLIENTS)))
    duration = time.monotonic() - start
    if len(sizes) != 1:
        raise BenchFailed(f"clients got {len(sizes)} different lengths of one zip")
    requests = float(read_text(f"{proxy.goproxy}{COUNT_PATH}{target}"))
    notes = (f"upstream requests; all served after {duration:.1f} s",)
    return Row(f"{CLIENTS} clients, one uncached zip", "", (requests,), (), Target("=", 1), notes)


def huge_rows(workspace: Workspace, proxy: Proxy) -> list[Row]:
    """Measure peak memory while a very large zip is downloaded, checked and served."""
    name, target = f"memory, {workspace.plan.huge_mb} MB zip", Target("≤", 130e6)
    with running_node(workspace, workspace.disk / "huge", proxy) as node:
        start = time.monotonic()
        size = read_all(node.url + zip_target(HUGE))
        duration = time.monotonic() - start
        if read_all(node.url + zip_target(HUGE)) != size:
            raise BenchFailed("the huge zip had a different length the second time")
        node.wait_proven(workspace.plan.proof_deadline)
        usage = node.usage()
    if usage is None:
        return [Row(name, target=target, failed="needs Linux's /proc")]
    notes = (f"peak RSS; downloaded, checked and served in {duration:.1f} s, node CPU {usage.cpu:.1f} s",)
    return [Row(name, "MB", (float(usage.peak),), (), target, notes)]


@contextmanager
def file_server(workspace: Workspace, directory: Path, *flags: str) -> Iterator[BenchServer]:
    """Run Go's net/http file server on `directory`."""
    arguments = [workspace.tool("gofileserver"), "-dir", str(directory), *flags]
    environ, cores = workspace.tool_environ(), workspace.server_cores
    with Child(arguments, directory=ROOT, environ=environ, deadline=SERVER_TIMEOUT, cores=cores) as child:
        yield BenchServer(child.read_line("ready "), child)


def small_targets(modules: Path) -> list[str]:
    """Return the URL paths of an even sample of the store's metadata files, percent-encoded as `go` sends them."""
    files = sorted(path for kind in ("mod", "info") for path in modules.rglob(f"@v/*.{kind}"))
    if not files:
        raise BenchFailed("the cache has no metadata files: the cold download did not run")
    step = -(-len(files) // MAX_URLS)
    return [quote(f"/{path.relative_to(modules).as_posix()}", safe="/@") for path in files[::step]]


def zip_target(module: ModuleVersion) -> str:
    """Return the URL path of a module's zip."""
    return quote(f"/{FileKey(module, FileKind.ZIP).url_path}", safe="/@")


def compare_under_load(
    workspace: Workspace, node: BenchServer, other: BenchServer, targets: Sequence[str], arguments: Sequence[str]
) -> tuple[_Results, _Results, tuple[str, ...]]:
    """Run goload against both servers. Return each one's results per round, and notes on their CPU use."""
    for server in (node, other):
        _load(workspace, server, targets, ("-duration", "200ms", *arguments))  # Not counted: this fills the caches.
    arguments = ("-duration", f"{workspace.plan.load_seconds}s", *arguments)
    node_results: _Results = []
    baseline_results: _Results = []
    before = node.child.usage(), other.child.usage()
    for _ in range(workspace.plan.load_rounds):
        node_results.append(_load(workspace, node, targets, arguments))
        baseline_results.append(_load(workspace, other, targets, arguments))
    costs = (_cpu(node, before[0], node_results), _cpu(other, before[1], baseline_results))
    one_core = "one CPU each for server and client" if workspace.load_cores else "CPUs shared"
    return node_results, baseline_results, (f"CPU per request: node {costs[0]}, baseline {costs[1]}", one_core)


def _cpu(server: BenchServer, before: ProcessUsage | None, results: _Results) -> str:
    """Return the server's CPU time per request, formatted."""
    after = server.child.usage()
    if before is None or after is None:
        return "unknown"
    return format_amount((after.cpu - before.cpu) / sum(result["requests"] for result in results), "µs")


def _load(
    workspace: Workspace, server: BenchServer, targets: Sequence[str], arguments: Sequence[str]
) -> dict[str, float]:
    command = [workspace.tool("goload"), *arguments, *(server.url + target for target in targets)]
    deadline = workspace.plan.load_seconds + 60
    environ, cores = workspace.tool_environ(GOLOAD_TOKEN=server.token), workspace.load_cores
    with Child(command, directory=ROOT, environ=environ, deadline=deadline, cores=cores) as child:
        result: dict[str, float] = json.loads(child.finish())
    return result


def read_text(url: str) -> str:
    """Return the body of a small 200 response."""
    return b"".join(_chunks(url)).decode()


def read_all(url: str) -> int:
    """Read and discard the body of a 200 response, and return its length."""
    return sum(map(len, _chunks(url)))


def _chunks(url: str) -> Iterator[bytes]:
    parts = urlsplit(url)
    connection = HTTPConnection(parts.hostname or "", parts.port, timeout=REQUEST_TIMEOUT)
    try:
        connection.request("GET", parts.path)
        response = connection.getresponse()
        if response.status != 200:
            raise BenchFailed(f"{url}: {response.status} {response.read(200)!r}")
        while chunk := response.read(_CHUNK):
            yield chunk
    except (OSError, HTTPException) as error:
        raise BenchFailed(f"{url}: {type(error).__name__}: {error}") from error
    finally:
        connection.close()
