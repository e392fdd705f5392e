"""What it costs to keep the rest of a repository: Caddy's last five releases, and 2,000 branches of a bot."""

from __future__ import annotations

import subprocess
import time
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.bench.git_project import commit_release, git
from simulations.bench.graphs import download, fetch_graph
from simulations.bench.nodes import running_node
from simulations.bench.table import Row
from simulations.bench.workspace import Proxy

if TYPE_CHECKING:
    from pathlib import Path

    from simulations.bench.nodes import BenchNode
    from simulations.bench.workspace import Workspace

CADDY: Final = "github.com/caddyserver/caddy/v2"
RELEASES: Final = ("v2.11.5", "v2.11.6", "v2.11.7", "v2.11.8", "v2.11.9")
OTHER_RELEASE: Final = "v2.9.1"  # Each branch adds one of the versions that only this release needs.
BRANCHES: Final = 2000
QUIET_DURATION: Final = 45.0  # Seconds without a new file, after which the node is assumed to have finished.
TIMEOUT: Final = 1800.0  # Seconds.


def repository_rows(workspace: Workspace, proxy: Proxy) -> list[Row]:
    """Measure a node's disk space and downloads for the default branch, and what the tags and branches add.

    Delta downloads are off, so the size of the new files is the number of bytes that the upstream sent for them.
    """
    releases = {version: fetch_graph(workspace, f"{CADDY}@{version}", proxy) for version in RELEASES}
    other = fetch_graph(workspace, f"{CADDY}@{OTHER_RELEASE}", proxy)
    repository = workspace.disk / "repository"
    repository.mkdir()
    for graph in releases.values():
        (repository / "version").write_text(graph.name)
        commit_release(repository, graph.directory)
    settings = {"P2PMODS_REPLICATE": "own", "P2PMODS_DELTA_DOWNLOADS": "off"}
    with running_node(workspace, workspace.disk / "repository-node", proxy, environ=settings) as node:
        node.command("projects", "add", str(repository))
        usage = {"default branch": _settled_usage(node)}
        for age, version in enumerate(reversed(RELEASES)):
            git(repository, "tag", version, f"main~{age}")
        usage["five release tags"] = _settled_usage(node)
        _add_branches(repository, other.directory / "go.sum")
        usage[f"{BRANCHES:,} branches"] = _settled_usage(node)
    offline = {**settings, "P2PMODS_OFFLINE": "on"}
    with running_node(workspace, workspace.disk / "repository-node", proxy, environ=offline) as node:
        for graph in releases.values():
            download(workspace, graph, Proxy(node.url, proxy.gosumdb))  # This fails unless the release was kept.
    rows = []
    disk_before = size_before = 0
    for name, (disk, size) in usage.items():
        rows.append(Row(f"{name}: additional disk space", "MB", (disk - disk_before,)))
        rows.append(Row(f"{name}: additional downloads", "MB", (size - size_before,)))
        disk_before, size_before = disk, size
    return rows


def _add_branches(repository: Path, other_sum: Path) -> None:
    own = (repository / "go.sum").read_text()
    lines = other_sum.read_text().splitlines(keepends=True)
    versions = [line.split(" h1:")[0] for line in lines if "/go.mod " not in line and line not in own]
    commands = []
    for number in range(BRANCHES):
        version = versions[number % len(versions)]
        text = own + "".join(line for line in lines if line.startswith((f"{version} ", f"{version}/go.mod ")))
        commands.append(
            f"commit refs/remotes/origin/bot/update-{number}\n"
            f"committer bot <bot@example.com> {int(time.time()) - number} +0000\ndata 0\nfrom refs/heads/main\n"
            f"M 100644 inline go.sum\ndata {len(text)}\n{text}\n"
        )
    subprocess.run(["git", "fast-import", "--quiet"], cwd=repository, input="".join(commands).encode(), check=True)
    git(repository, "pack-refs", "--all")


def _settled_usage(node: BenchNode) -> tuple[int, int]:
    """Wait until the node has stopped downloading. Return its data directory's disk space, and its files' size."""
    deadline = time.monotonic() + TIMEOUT
    size = -1
    while size != (size := node.status()["held"]["bytes"]):
        if time.monotonic() > deadline:
            raise BenchFailed("the node is still downloading")
        time.sleep(QUIET_DURATION)
    return sum(file.lstat().st_blocks * 512 for file in node.data.rglob("*")), size
