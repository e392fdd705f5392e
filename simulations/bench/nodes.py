"""A node under measurement: `p2pmods up` as a child process, started as a user would."""

from __future__ import annotations

import json
import time
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.cli.client.control_api import read_node_file
from p2pmods.config.state.data_directory import NODE_FILE
from simulations.bench.children import BenchFailed, Child
from simulations.bench.workspace import ROOT, Proxy, Workspace, python

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from pathlib import Path

    from p2pmods.base.reports.status import StatusReport
    from p2pmods.cli.client.control_api import RunningNode
    from simulations.bench.process_usage import ProcessUsage

NODE_TIMEOUT: Final = 3600.0  # Seconds.
COMMAND_TIMEOUT: Final = 60.0
SECRET: Final = "be" * 32  # The secret of the nodes' swarm, if they are in one.
JOIN_TIMEOUT: Final = 10.0  # Seconds from `ready` until the node has joined its swarm.
POLL_INTERVAL: Final = 0.1  # Seconds between status checks.


@dataclass(frozen=True, slots=True)
class BenchNode:
    """A running node. `ready_after` is the seconds from the start of the process to its `ready` line."""

    data: Path
    url: str
    child: Child
    ready_after: float
    environ: Mapping[str, str]

    @property
    def modules(self) -> Path:
        """The node's store, in the layout that `GOPROXY=file://` and any file server can serve."""
        return self.data / "modules"

    def usage(self) -> ProcessUsage | None:
        return self.child.usage()

    def command(self, *arguments: str, deadline: float = COMMAND_TIMEOUT) -> str:
        """Run a p2pmods command on the node's data directory as a user whose `go` uses it. Return the output."""
        line = python("-m", "p2pmods", *arguments, "--data", str(self.data))
        environ = {**self.environ, "GOPROXY": self.url}
        with Child(line, directory=ROOT, environ=environ, deadline=deadline) as child:
            return child.finish()

    def status(self) -> StatusReport:
        return self._running().get("status")

    def peer_address(self) -> str:
        """Wait until the node has joined its swarm, and return its peer address."""
        start = time.monotonic()
        while (peer := json.loads((self.data / NODE_FILE).read_bytes())["peer"]) is None:
            if time.monotonic() - start > JOIN_TIMEOUT:
                raise BenchFailed("the node is not in a swarm")
            time.sleep(POLL_INTERVAL)
        return str(peer)

    def _running(self) -> RunningNode:
        running = read_node_file(self.data)
        if running is None:
            raise BenchFailed("the node has exited")
        return running

    def wait_proven(self, seconds: float) -> float:
        """Return the seconds until all files were verified, or infinity if that takes longer than `seconds`."""
        start = time.monotonic()
        while True:
            unproven = self.status()["held"]["unproven"]  # None until the first scan has finished.
            waited = time.monotonic() - start
            if unproven == 0:
                return waited
            if waited >= seconds:
                return float("inf")
            time.sleep(POLL_INTERVAL)

    def require_proven(self, seconds: float) -> None:
        """Wait until all files are verified. Raises BenchFailed if that takes longer than `seconds`."""
        if self.wait_proven(seconds) > seconds:
            raise BenchFailed(f"some files were still unverified after {seconds:.0f} s")


@contextmanager
def running_node(
    workspace: Workspace,
    data: Path,
    proxy: Proxy,
    *,
    cores: frozenset[int] = frozenset(),
    peers: tuple[str, ...] | None = None,
    module_cache: Path | None = None,
    environ: Mapping[str, str] | None = None,
) -> Iterator[BenchNode]:
    """Run a node with this upstream and module cache, if any. It gets GOPATH and similar settings from `go env`.

    If `peers` is None, the node has no mesh. Otherwise it joins a swarm through these addresses. `environ` has
    further environment variables, such as settings.
    """
    settings = ["--data", str(data), "--listen", "127.0.0.1:0", "--module-cache", str(module_cache or "off")]
    settings += ["--no-mesh"] if peers is None else ["--mesh", "--no-mdns", "--peer-listen", "127.0.0.1:0"]
    for peer in peers or ():
        settings += ["--peer", peer]
    settings += ["--upstream", proxy.goproxy, "--sumdb", proxy.gosumdb]
    arguments = [*workspace.node_launcher, *python("-m", "p2pmods", "up", *settings)]
    # Background downloads for projects would distort what the benchmarks measure.
    defaults = workspace.environ(CI="", P2PMODS_SWARM=f"bench:{SECRET}", P2PMODS_REPLICATE="off")
    environ = {**defaults, **(environ or {})}
    with Child(arguments, directory=ROOT, environ=environ, deadline=NODE_TIMEOUT, cores=cores) as child:
        url = child.read_line("ready ")
        yield BenchNode(data, url, child, time.monotonic() - child.started, environ)
