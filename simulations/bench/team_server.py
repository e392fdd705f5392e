"""What the `bucket` and `https` benchmarks share: seeds, tokens and `go` clients."""

from __future__ import annotations

import json
import os
import re
import shutil
import tempfile
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.module import ModuleVersion
from simulations.bench.children import BenchFailed, Child
from simulations.bench.graphs import Graph
from simulations.bench.remote_upstream import cached_mirror, certificate
from simulations.bench.upstream import go_mod
from simulations.bench.workspace import users_proxy
from simulations.lab.machines import wait_until

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from simulations.bench.nodes import BenchNode
    from simulations.bench.remote_upstream import Mirror
    from simulations.bench.workspace import Proxy, Workspace

_GO_ERROR: Final = re.compile(r"^(?!# get |go: downloading ).+(\n\t.*)*", re.MULTILINE)  # With its indented lines.
LARGE: Final = ModuleVersion("github.com/klauspost/compress", "v1.18.0")  # 39 MB
# The modules that many clients download at once: three of Caddy's four largest zips, and nine ordinary ones. The
# largest, google.golang.org/api, would make each client spend most of its time unpacking files.
SUBSET: Final = (
    LARGE,
    ModuleVersion("golang.org/x/text", "v0.27.0"),  # 9 MB
    ModuleVersion("github.com/cloudflare/circl", "v1.6.1"),  # 7 MB
    ModuleVersion("github.com/BurntSushi/toml", "v1.5.0"),
    ModuleVersion("github.com/cespare/xxhash/v2", "v2.3.0"),
    ModuleVersion("github.com/dustin/go-humanize", "v1.0.1"),
    ModuleVersion("github.com/go-chi/chi/v5", "v5.2.2"),
    ModuleVersion("github.com/go-logr/logr", "v1.4.3"),
    ModuleVersion("github.com/google/uuid", "v1.6.0"),
    ModuleVersion("github.com/spf13/pflag", "v1.0.7"),
    ModuleVersion("github.com/yuin/goldmark", "v1.7.13"),
    ModuleVersion("golang.org/x/sync", "v0.16.0"),
)


def caddy_mirror(workspace: Workspace, upstream: str | None, cache: Path) -> Mirror:
    """Return the mirror of Caddy's modules, and build the tools that serve it."""
    return cached_mirror(workspace, "caddy", users_proxy(workspace.go, os.environ, upstream), cache)


def requiring(workspace: Workspace, mirror: Mirror, modules: Iterable[ModuleVersion]) -> Graph:
    """Return a project that requires these of the mirror's modules."""
    directory = Path(tempfile.mkdtemp(prefix="project-", dir=workspace.disk))
    requirements = "".join(f"require {module.path} {module.version}\n" for module in modules)
    (directory / "go.mod").write_bytes(go_mod("example.org/project") + requirements.encode())
    shutil.copyfile(mirror.graph.directory / "go.sum", directory / "go.sum")
    return Graph("some of Caddy's modules", directory)


def https_settings(workspace: Workspace, port: int) -> dict[str, str]:
    """Return the environment variables that make a node serve HTTPS at `https_url(port)`."""
    return {"P2PMODS_TLS_CERT": str(certificate(workspace)), "P2PMODS_TLS_LISTEN": f"127.0.0.1:{port}"}


def https_url(port: int) -> str:
    return f"https://127.0.0.1:{port}"


def create_token(node: BenchNode, name: str) -> str:
    """Create a named token, and return its secret."""
    return str(json.loads(node.command("token", "create", name, "--json"))["token"])


def wait_uploaded(workspace: Workspace, node: BenchNode) -> None:
    """Wait until the node has verified all its files and written them to its bucket."""
    deadline = workspace.plan.proof_deadline
    node.require_proven(deadline)
    wait_until(
        lambda: (queue := node.status()["bucket"]["uploads"]) is not None and queue["queued"] == 0, deadline, 0.5
    )


@dataclass(frozen=True, slots=True)
class GoClient:
    """A running `go` command."""

    child: Child

    def failure(self) -> str:
        """Wait for the command. Return its first error message, or an empty string if it succeeded."""
        try:
            self.child.finish()
        except BenchFailed as error:
            first = _GO_ERROR.search(self.child.error_output())
            return " ".join(first.group().split()) if first else str(error)
        return ""


@contextmanager
def go_client(workspace: Workspace, graph: Graph, proxy: Proxy, *arguments: str, token: str) -> Iterator[GoClient]:
    """Start `go` in a copy of the graph's project, as on a new machine that has `token` in its .netrc."""
    with tempfile.TemporaryDirectory(prefix="client-", dir=workspace.memory) as directory:
        project, gopath, netrc = (Path(directory, name) for name in ("project", "gopath", "netrc"))
        shutil.copytree(graph.directory, project)
        hosts = [url.removeprefix("https://") for url in proxy.goproxy.replace("|", ",").split(",") if token]
        netrc.write_text("".join(f"machine {host} login go password {token}\n" for host in hosts))
        cache = gopath / "pkg" / "mod"
        environ = workspace.environ(proxy, GOPATH=str(gopath), GOMODCACHE=str(cache), NETRC=str(netrc))
        deadline = workspace.plan.download_deadline
        with Child([str(workspace.go), *arguments], directory=project, environ=environ, deadline=deadline) as child:
            yield GoClient(child)
