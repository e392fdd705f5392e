"""A distant module proxy: a graph's files on the local disk, behind a link with a delay and a rate limit.

    go and node, 192.31.196.10 ── gonetem ── gomodserver, 192.31.196.9

Each end is a network namespace with the system's own TCP, so handshakes, slow start and HTTP/2 cost what they would
over a real distance.
"""

from __future__ import annotations

import os
import re
import shutil
import tempfile
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trustme

from p2pmods.go.gocmd.run_go import read_go_env
from simulations.bench.children import BenchFailed, Child
from simulations.bench.graphs import KNOWN_GRAPHS, Graph, fetch_graph
from simulations.bench.request_log import read_events
from simulations.bench.workspace import ROOT, Proxy
from simulations.lab.external_services import host_names
from simulations.lab.netns import COMMAND_TIMEOUT, UPSTREAM, Host, in_namespace, network_namespaces

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from simulations.bench.plan import Distance
    from simulations.bench.workspace import Workspace

URL: Final = f"https://{UPSTREAM}"
TOOL_TIMEOUT: Final = 3600.0  # Seconds that the tools may run.
FAR_BUCKET: Final = "10.80.0.9"
DEFAULT_CACHE: Final = Path(tempfile.gettempdir()) / "p2pmods-lab-cache"
_CLIENT: Final = "192.31.196.10"
_BUCKET_CLIENT: Final = "10.80.0.10"
_REQUEST_LOG: Final = "upstream-requests"


@dataclass(frozen=True, slots=True)
class Mirror:
    """A graph, a copy of its files and checksum data, and the settings that reach the copy within `far_upstream`."""

    graph: Graph
    modules: Path
    proxy: Proxy


def copy_upstream(workspace: Workspace, graphs: Sequence[Graph], proxy: Proxy) -> Path:
    """Copy from `proxy` all files that a graph's go.sum lists, with their checksum database records and tiles.

    The `go` command does the download, since its module cache has the layout of a proxy. It queries the database only
    for files that no go.sum lists, so it is not given the go.sum.
    """
    modules = Path(tempfile.mkdtemp(prefix="upstream-", dir=workspace.disk)) / "modules"
    with workspace.module_cache() as cache:
        for graph in graphs:
            _download_listed(workspace, graph, workspace.environ(proxy, GOMODCACHE=str(cache)))
        shutil.move(cache / "cache" / "download", modules)
    for database in (modules / "sumdb").iterdir():
        (database / "supported").touch()
        shutil.copyfile(workspace.disk / "gopath/pkg/sumdb" / database.name / "latest", database / "latest")
    return modules


def _download_listed(workspace: Workspace, graph: Graph, environ: Mapping[str, str]) -> None:
    lines = [line.split() for line in (graph.directory / "go.sum").read_text().splitlines()]
    zips = {f"{path}@{version}" for path, version, _ in lines if not version.endswith("/go.mod")}
    with tempfile.TemporaryDirectory(dir=workspace.memory) as work:
        shutil.copyfile(graph.directory / "go.mod", Path(work) / "go.mod")
        for wanted in ([], sorted(zips)):
            arguments = [str(workspace.go), "mod", "download", *wanted]
            deadline = workspace.plan.download_deadline
            with Child(arguments, directory=Path(work), environ=environ, deadline=deadline) as child:
                child.finish()


def cached_mirror(workspace: Workspace, name: str, proxy: Proxy, cache: Path) -> Mirror:
    """Return the mirror of the project `name` in `cache`. It is downloaded from `proxy` only the first time."""
    directory = cache / f"{name}-mirror"
    if not directory.exists():
        graph = fetch_graph(workspace, name, proxy)
        modules = copy_upstream(workspace, [graph], proxy)
        directory.parent.mkdir(parents=True, exist_ok=True)
        partial = Path(tempfile.mkdtemp(dir=directory.parent))
        shutil.move(graph.directory, partial / "source")
        shutil.move(modules, partial / "modules")
        partial.rename(directory)
    graph = Graph(KNOWN_GRAPHS.get(name, name), directory / "source")
    return Mirror(graph, directory / "modules", Proxy(URL, proxy.gosumdb))


@contextmanager
def far_upstream(
    workspace: Workspace, modules: Path, distance: Distance, flags: Sequence[str] = ()
) -> Iterator[Workspace]:
    """Within the block, let this thread and its children reach only URL, which serves `modules`.

    Yields a workspace whose children trust `certificate(workspace)`, which is valid for the upstream and FAR_BUCKET.
    Its nodes also reach the upstream as `default_url`. `flags` are passed to `gomodserver`.
    """
    client, server = _host("near", _CLIENT), _host("far", UPSTREAM)
    names = _default_hosts(workspace)
    authority = issue_certificate(workspace, UPSTREAM, *names, FAR_BUCKET)
    log = workspace.disk / _REQUEST_LOG
    log.unlink(missing_ok=True)
    serving = ("-dir", str(modules), "-tls", str(certificate(workspace)), "-listen", f"{UPSTREAM}:443")
    with (
        network_namespaces([client.namespace]),
        host_names([client], UPSTREAM, *names),
        _link(workspace, client, server, distance),
        running_tool(workspace, server, "gomodserver", *serving, "-log", str(log), *flags),
        in_namespace(client.namespace),
    ):
        yield replace(workspace, authority=authority, node_launcher=tuple(client.command()))


def default_url(workspace: Workspace) -> str:
    """Return the URL of Go's default proxy, at which a node assumes no quota. Raises BenchFailed."""
    hosts = _default_hosts(workspace)
    if not hosts:
        raise BenchFailed("GOROOT/go.env does not list a proxy first; use an official release of Go")
    return f"https://{hosts[0]}"


def _default_hosts(workspace: Workspace) -> list[str]:
    """Return the host of the first entry of GOPROXY in GOROOT/go.env, if that entry is a proxy."""
    goproxy = read_go_env(workspace.go, ["GOPROXY"], workspace.environ(GOPROXY=""))["GOPROXY"]
    return re.findall(r"^https://([\w.-]+)", goproxy)


@contextmanager
def far_bucket_host(workspace: Workspace, distance: Distance) -> Iterator[Host]:
    """Within `far_upstream`, add a second host at FAR_BUCKET, behind a link of its own."""
    server = _host("bucket", FAR_BUCKET)
    with _link(workspace, _host("near", _BUCKET_CLIENT), server, distance):
        yield server


def issue_certificate(workspace: Workspace, *hosts: str) -> Path:
    """Write `certificate(workspace)` for these hosts, and return the PEM file of its new authority."""
    issuer, authority = trustme.CA(), workspace.disk / "authority.pem"
    issuer.cert_pem.write_to_path(str(authority))
    issuer.issue_cert(*hosts).private_key_and_cert_chain_pem.write_to_path(str(certificate(workspace)))
    return authority


def certificate(workspace: Workspace) -> Path:
    """Return the PEM file with the key and the certificate of the benchmark's servers."""
    return workspace.disk / "server.pem"


def upstream_requests(workspace: Workspace) -> Counter[str]:
    """Return how often the upstream of `far_upstream` has received each `GET PATH` and `PROBE PATH`."""
    events = read_events(workspace.disk / _REQUEST_LOG)
    return Counter(f"{event.kind} {event.path}" for event in events if event.is_request)


def upstream_bytes() -> int:
    """Return the bytes that the upstream of `far_upstream` has sent, including TLS, TCP and IP overhead."""
    command = _host("far", UPSTREAM).command("cat", "/sys/class/net/eth0/statistics/tx_bytes")
    with Child(command, directory=ROOT, environ=os.environ, deadline=COMMAND_TIMEOUT) as child:
        return int(child.finish())


def _host(name: str, address: str) -> Host:
    return Host(f"p2pbench-{os.getpid()}-{name}", address)


@contextmanager
def _link(workspace: Workspace, client: Host, server: Host, distance: Distance) -> Iterator[None]:
    """Create the namespace of `server`, and connect `client` to it."""
    near = f"to-{server.namespace.rpartition('-')[2]}"
    delay = ("-delay", f"{distance.round_trip / 2}ms", "-mbit", str(distance.mbit))
    with network_namespaces([server.namespace]), running_tool(workspace, client, "gonetem", *delay, near, "eth0"):
        client.run("ip", "link", "set", "eth0", "netns", server.namespace)
        for host, device in ((client, near), (server, "eth0")):
            host.run("ip", "addr", "add", f"{host.address}/24", "dev", device)
            host.run("ip", "link", "set", device, "up")
        yield


@contextmanager
def running_tool(workspace: Workspace, host: Host, tool: str, *arguments: str) -> Iterator[None]:
    """Run one of the Go tools on `host` for the duration of the block, once it has printed `ready`."""
    command = host.command(workspace.tool(tool), *arguments)
    with Child(command, directory=ROOT, environ=workspace.tool_environ(), deadline=TOOL_TIMEOUT) as child:
        child.read_line("ready")
        yield
