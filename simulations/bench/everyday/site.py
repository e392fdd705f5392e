"""The network of one sample: laptops on a LAN, and three hosts behind an uplink with a delay and a rate limit.

    laptop, teammate ── router ── gonetem ── gomodserver

`gomodserver` is the module proxy, the checksum database and the Git host. Each has its own name, so a client needs a
connection to each.
"""

from __future__ import annotations

import json
import math
import os
import shutil
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.config.settings.settings import LOG_VARIABLE
from p2pmods.config.state.data_directory import NODE_FILE
from p2pmods.go.gomod.gosumdb import PUBLIC_NAME
from simulations.bench.children import BenchFailed
from simulations.bench.everyday.cases import PRIVATE_MODULE, PRIVATE_PATTERN
from simulations.bench.everyday.mirrors import EMPTY_GO_MOD
from simulations.bench.process_usage import read_usage
from simulations.bench.remote_upstream import certificate, issue_certificate, running_tool
from simulations.bench.workspace import LAPTOP_CORES, ROOT
from simulations.lab.external_services import CODE_HOST, NETNS_CONFIG, code_host_names
from simulations.lab.machines import base_environ
from simulations.lab.netns import INTERNAL_UPSTREAM, in_namespace, open_lab
from simulations.lab.workstation import Workstation
from simulations.virtual.git_repos import GitHost

if TYPE_CHECKING:
    from collections.abc import Iterator

    from simulations.bench.everyday.cases import Case
    from simulations.bench.workspace import Workspace
    from simulations.lab.netns import Host, Lab

_PROXY_HOST: Final = "proxy.lab.example"
_WEAK_WIFI: Final = "tbf rate 1500kbit burst 16kb latency 100ms"
_UPLINK: Final = "uplink"  # The router's end of the link to the upstream.
_TEAMMATE_PORT: Final = "port2"


class Laptop(Workstation):
    """A workstation with a copy of the workload's main module, and an empty module."""

    def prepare(self, source: Path, module_cache: Path) -> None:
        """Create the modules and the user's Go settings."""
        shutil.copytree(source, self.module(is_empty=False))
        self.module(is_empty=True).mkdir()
        (self.module(is_empty=True) / "go.mod").write_text(EMPTY_GO_MOD)
        settings = self.directory / ".config/go"
        (settings / "env").write_text(
            f"GOPROXY=https://{_PROXY_HOST},direct\nGOPRIVATE={PRIVATE_PATTERN}\nGOMODCACHE={module_cache}\n"
            "GOTOOLCHAIN=local\nCGO_ENABLED=0\n"
        )
        (settings / "telemetry").mkdir()
        (settings / "telemetry/mode").write_text("off")

    def module(self, *, is_empty: bool) -> Path:
        return self.directory / ("empty" if is_empty else "project")

    def settings(self) -> dict[str, str]:
        """Return the environment, without debug logging unless the user has enabled it, since it costs CPU time."""
        return {**super().settings(), **LAPTOP_CORES, LOG_VARIABLE: os.environ.get(LOG_VARIABLE, "")}

    def node_cpu(self) -> float:
        """Return the CPU seconds of the node and its finished children, or 0 if p2pmods is not set up."""
        if not self.data.exists():
            return 0.0
        usage = read_usage(json.loads((self.data / NODE_FILE).read_text())["pid"])
        if usage is None:
            raise BenchFailed("the node has exited")
        return usage.cpu + usage.children_cpu


@dataclass(frozen=True, slots=True)
class Site:
    """The running servers and two laptops, on which p2pmods is not yet set up."""

    lab: Lab
    laptop: Laptop
    teammate: Laptop
    git_host: GitHost
    request_log: Path

    def push_tag(self, tag: str) -> None:
        """Release a version of the private module."""
        files = {"go.mod": f"module {PRIVATE_MODULE}\n\ngo 1.24\n", "library.go": f"package library // {tag}\n"}
        self.git_host.commit(PRIVATE_MODULE, files, tag)

    def block(self, host: str) -> None:
        """Let the laptop resolve `host` to an address whose packets the router drops."""
        self.lab.router.run("ip", "route", "add", "blackhole", INTERNAL_UPSTREAM)
        with (NETNS_CONFIG / self.laptop.host.namespace / "hosts").open("a") as hosts:
            hosts.write(f"{INTERNAL_UPSTREAM} {host}\n")

    def weaken_teammates_wifi(self) -> None:
        self.teammate.host.run("tc", "qdisc", "add", "dev", "eth0", "root", *_WEAK_WIFI.split())

    @contextmanager
    def teammates_lid_closed(self) -> Iterator[None]:
        """Suspend the teammate, and silently drop its packets."""
        with self.teammate.host.paused():
            self.lab.router.run("ip", "link", "set", _TEAMMATE_PORT, "nomaster")
            yield

    def upstream_bytes(self) -> int:
        """Return the bytes that the uplink has delivered to the LAN."""
        return _received_bytes(self.lab.router, _UPLINK)

    def teammate_bytes(self) -> int:
        """Return the bytes that the teammate has sent."""
        return _received_bytes(self.lab.router, _TEAMMATE_PORT)


@contextmanager
def open_site(workspace: Workspace, case: Case, mirror: Path, checkout: Path | None) -> Iterator[Site]:
    """Create a site whose laptops have the p2pmods in `checkout`. Everything is removed afterward.

    All sites use the same paths, so that the output of `go` can be compared.
    """
    disk, memory = workspace.disk / "site", workspace.memory / "site"
    authority = str(issue_certificate(workspace, _PROXY_HOST, PUBLIC_NAME, CODE_HOST))
    environ = base_environ(workspace.go) | {"SSL_CERT_FILE": authority, "GIT_SSL_CAINFO": authority}
    with ExitStack() as stack:
        for directory in (disk, memory):
            directory.mkdir()
            stack.callback(shutil.rmtree, directory)
        lab = stack.enter_context(open_lab(2, uplink_mbit=math.inf))
        stack.enter_context(code_host_names(lab, _PROXY_HOST, PUBLIC_NAME))
        stack.enter_context(_distant_uplink(workspace, lab, case))
        git_host, log = GitHost(disk / "repositories"), disk / "requests.log"
        files = {"dir": mirror / "modules", "git": git_host.root, "tls": certificate(workspace), "log": log}
        flags = [f"-{flag}={path}" for flag, path in files.items()]
        flags.append(f"-per-minute={case.requests_per_minute}")
        stack.enter_context(running_tool(workspace, lab.upstream, "gomodserver", "-listen=:443", *flags))
        laptop, teammate = (
            Laptop(host, disk / name, workspace.go, environ, checkout or ROOT)
            for host, name in zip(lab.hosts, ("laptop", "teammate"), strict=True)
        )
        for machine in (laptop, teammate):
            stack.callback(machine.host.kill_processes)
            machine.prepare(mirror / "source", memory / machine.name)
        yield Site(lab, laptop, teammate, git_host, log)


@contextmanager
def _distant_uplink(workspace: Workspace, lab: Lab, case: Case) -> Iterator[None]:
    """Replace the lab's uplink with one that has the case's delay and rate."""
    flags = (f"-delay={case.round_trip / 2}ms", f"-mbit={case.mbit}")
    with running_tool(workspace, lab.router, "gonetem", *flags, _UPLINK, "downlink"):
        lab.cut_uplink()
        lab.router.run("ip", "link", "set", "downlink", "netns", lab.upstream.namespace)
        for host, device in ((lab.router, _UPLINK), (lab.upstream, "downlink")):
            host.run("ip", "link", "set", device, "up")
            host.run("ip", "route", "replace", "default", "dev", device)
        yield


def _received_bytes(host: Host, device: str) -> int:
    with in_namespace(host.namespace):
        counters = Path("/proc/thread-self/net/dev").read_text()
    return int(counters.partition(f"{device}:")[2].split()[0])
