"""The real projects that the lab's machines download, cached once together with their checksum records."""

from __future__ import annotations

import shutil
from typing import TYPE_CHECKING, Final

from simulations.bench.children import Child
from simulations.bench.graphs import KNOWN_GRAPHS, download, fetch_graph
from simulations.bench.nodes import running_node
from simulations.bench.plan import FULL
from simulations.bench.workspace import Proxy, Workspace, open_workspace, users_proxy
from simulations.lab.machines import Project

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

VERIFICATION_TIMEOUT: Final = 300.0  # Seconds to wait until all modules are verified.
_DONE_MARKER: Final = "complete, with the project itself"


def get_project(name: str, cache: Path, environ: Mapping[str, str], upstream: str | None) -> Project:
    """Return the project `name` from `cache`, downloading it from the user's upstream the first time."""
    directory = cache / name
    project = Project(KNOWN_GRAPHS.get(name, name), directory / "source", directory / "modules")
    if (directory / _DONE_MARKER).exists():
        return project
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    with open_workspace(FULL) as workspace:
        proxy = users_proxy(workspace.go, environ, upstream)
        graph = fetch_graph(workspace, name, proxy)
        with running_node(workspace, directory / "node", proxy) as node:
            through_node = Proxy(node.url, proxy.gosumdb)
            download(workspace, graph, through_node)
            _download_itself(workspace, project.name, through_node)
            node.wait_proven(VERIFICATION_TIMEOUT)
        (directory / "node" / "modules").rename(project.modules)
        shutil.rmtree(directory / "node")
        shutil.copytree(graph.directory, project.source)
    (directory / _DONE_MARKER).touch()
    return project


def _download_itself(workspace: Workspace, name: str, proxy: Proxy) -> None:
    with workspace.module_cache() as cache:
        arguments = [str(workspace.go), "mod", "download", name]
        environ = workspace.environ(proxy, GOMODCACHE=str(cache))
        deadline = workspace.plan.download_deadline
        with Child(arguments, directory=workspace.memory, environ=environ, deadline=deadline) as child:
            child.finish()
