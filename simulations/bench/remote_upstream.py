"""A distant module proxy: a graph's files on the local disk, behind a link with a delay and a rate limit.

    go and node, 192.31.196.10 ── gonetem ── gomodserver, 192.31.196.9

Each end is a network namespace with the system's own TCP, so handshakes, slow start and HTTP/2 cost what they would
over a real distance.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trustme

from simulations.bench.children import Child
from simulations.bench.workspace import ROOT
from simulations.lab.netns import UPSTREAM, Host, in_namespace, network_namespaces

if TYPE_CHECKING:
    from collections.abc import Iterator

    from simulations.bench.graphs import Graph
    from simulations.bench.plan import Distance
    from simulations.bench.workspace import Proxy, Workspace

URL: Final = f"https://{UPSTREAM}"
TOOLS: Final = ("gonetem", "gomodserver")
TOOL_TIMEOUT: Final = 3600.0  # Seconds that the tools may run.
_CLIENT: Final = "192.31.196.10"


def copy_upstream(workspace: Workspace, graph: Graph, proxy: Proxy, *, has_all_zips: bool) -> Path:
    """Copy from `proxy` all files that the graph's go.sum lists, with their checksum database records and tiles.

    With `has_all_zips`, this includes the zips of versions for which only the go.mod is listed, because some proxies
    fetch all files of a version.

    The `go` command does the download, since its module cache has the layout of a proxy. It queries the database only
    for files that no go.sum lists, so it is not given the graph's go.sum.
    """
    modules = Path(tempfile.mkdtemp(prefix="upstream-", dir=workspace.disk)) / "modules"
    lines = [line.split() for line in (graph.directory / "go.sum").read_text().splitlines()]
    names = {version: version.removesuffix("/go.mod") for _, version, _ in lines}
    zips = {f"{path}@{names[version]}" for path, version, _ in lines if has_all_zips or version == names[version]}
    with workspace.module_cache() as cache, tempfile.TemporaryDirectory(dir=workspace.memory) as work:
        shutil.copyfile(graph.directory / "go.mod", Path(work) / "go.mod")
        environ = workspace.environ(proxy, GOMODCACHE=str(cache))
        for wanted in ([], sorted(zips)):
            arguments = [str(workspace.go), "mod", "download", *wanted]
            deadline = workspace.plan.download_deadline
            with Child(arguments, directory=Path(work), environ=environ, deadline=deadline) as child:
                child.finish()
        shutil.move(cache / "cache" / "download", modules)
    for database in (modules / "sumdb").iterdir():
        (database / "supported").touch()
        shutil.copyfile(workspace.disk / "gopath/pkg/sumdb" / database.name / "latest", database / "latest")
    return modules


@contextmanager
def far_upstream(workspace: Workspace, modules: Path, distance: Distance) -> Iterator[Workspace]:
    """Within the block, let this thread and its children reach only URL, which serves `modules`.

    Yields a workspace whose children trust the server's certificate.
    """
    near, far = (f"p2pbench-{os.getpid()}-{end}" for end in ("near", "far"))
    client, server = Host(near, _CLIENT), Host(far, UPSTREAM)
    authority, certificate = workspace.disk / "authority.pem", workspace.disk / "upstream.pem"
    issuer = trustme.CA()
    issuer.cert_pem.write_to_path(str(authority))
    issuer.issue_cert(UPSTREAM).private_key_and_cert_chain_pem.write_to_path(str(certificate))
    with ExitStack() as stack:
        stack.enter_context(network_namespaces((near, far)))
        delay = ("-delay", f"{distance.round_trip / 2}ms", "-mbit", str(distance.mbit))
        stack.enter_context(running_tool(workspace, client, "gonetem", *delay, "near", "far"))
        client.run("ip", "link", "set", "far", "netns", far)
        for host, device in ((client, "near"), (server, "far")):
            host.run("ip", "addr", "add", f"{host.address}/24", "dev", device)
            host.run("ip", "link", "set", device, "up")
        serving = ("-dir", str(modules), "-tls", str(certificate), "-listen", f"{UPSTREAM}:443")
        stack.enter_context(running_tool(workspace, server, "gomodserver", *serving))
        stack.enter_context(in_namespace(near))
        yield replace(workspace, authority=authority)


@contextmanager
def running_tool(workspace: Workspace, host: Host, tool: str, *arguments: str) -> Iterator[None]:
    """Run one of the Go tools on `host` for the duration of the block, once it has printed `ready`."""
    command = host.command(workspace.tool(tool), *arguments)
    with Child(command, directory=ROOT, environ=workspace.environ(), deadline=TOOL_TIMEOUT) as child:
        child.read_line("ready")
        yield
