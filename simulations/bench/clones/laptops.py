"""Takes a new laptop through a day online, a `git fetch`, and an outage in which the upstream refuses connections.

The laptop is in a network namespace, where the names of Go's default proxy and checksum database lead to the mirror.
"""

from __future__ import annotations

import json
import math
import os
import shutil
import sys
import time
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from p2pmods.config.settings.settings import LOG_VARIABLE
from p2pmods.config.state.data_directory import NODE_FILE
from simulations.bench.children import BenchFailed
from simulations.bench.clones.commands import first_error
from simulations.bench.clones.history import checkout_line
from simulations.bench.clones.results import RIVAL, NodeCost, Outcome, Traffic, progress
from simulations.bench.process_usage import ProcessUsage, read_usage
from simulations.bench.remote_upstream import certificate, issue_certificate, running_tool
from simulations.bench.request_log import read_events
from simulations.bench.workspace import LAPTOP_CORES, ROOT, users_proxy
from simulations.lab.external_services import code_host_names
from simulations.lab.machines import base_environ
from simulations.lab.netns import open_lab
from simulations.lab.workstation import Workstation

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from simulations.bench.clones.commands import Command
    from simulations.bench.clones.history import Clone
    from simulations.bench.workspace import Workspace
    from simulations.lab.netns import Host

QUIET_DURATION: Final = 35.0  # Seconds. The node checks its queues at least every 30.
QUIET_TIMEOUT: Final = 2400.0
_POLL_INTERVAL: Final = 5.0
_MAX_QUIET_LOAD: Final = 0.1  # of one core
# A node learns of a project that needs no download by seeing `go` compile there. This is a standard package.
_STAND_IN_BUILD: Final = "go build -a unicode"
_FIRST_USER_ID: Final = 1_000_000


@dataclass(frozen=True, slots=True)
class Scenario:
    """What all laptops have in common. Only the rival runs `downloads`."""

    clones: Sequence[Clone]
    commands: Sequence[Command]
    downloads: Sequence[Command]
    mirror: Path
    gosumdb: str


class DeveloperLaptop(Workstation):
    """A workstation with Go's default settings and a copy of each clone."""

    go_env_file = ""
    # A node watches all builds of its user, so that user must run nothing else on this machine.
    _user_id = _FIRST_USER_ID + os.getpid()

    @property
    def go_downloads(self) -> Path:
        return self.directory / "go/pkg/mod/cache/download"

    def prepare(self, scenario: Scenario) -> None:
        with (self.directory / ".gitconfig").open("a") as file:
            file.write("[safe]\ndirectory = *\n[gc]\nauto = 0\n")
        (self.directory / "src").mkdir()
        for clone in scenario.clones:
            clone.create_copy(self.directory / "src")
        needed = [sys.executable, self._go, self.checkout, self.directory, *(clone.path for clone in scenario.clones)]
        if self._run(self.command("ls", "-L", *map(str, needed)), self.directory).returncode:
            progress("running as root, because other users cannot read Python, Go, the checkout or a clone")
            self._user_id = 0
        self.host.run("chown", "-R", f"{self._user_id}:{self._user_id}", str(self.directory))
        self.run_go("telemetry", "off")
        self.run_go("env", "-w", f"GOSUMDB={scenario.gosumdb}")

    def settings(self) -> dict[str, str]:
        return {**super().settings(), **LAPTOP_CORES, LOG_VARIABLE: os.environ.get(LOG_VARIABLE, "")}

    def command(self, *arguments: str) -> list[str]:
        user = (f"--reuid={self._user_id}", f"--regid={self._user_id}", "--clear-groups")
        return super().command("setpriv", *user, *arguments)

    def copy_of(self, clone: Clone) -> Path:
        return self.directory / "src" / clone.name

    def error_of(self, command: Command) -> str:
        """Run a command in a clean working tree. Return its first error, or "" if it works."""
        self.shell(checkout_line(command.commit), self.copy_of(command.clone))
        for line in command.lines:
            start = time.time()
            done = self.shell(line, self.copy_of(command.clone), check=False)
            with self.transcript.open("a") as file:
                file.write(f"{start:.1f} to {time.time():.1f}, {command}$ {line}\n")
                if done.returncode:
                    file.write(done.stdout)
                    return first_error(done.stdout).replace(str(self.directory), "~")
        return ""

    def node_usage(self) -> ProcessUsage:
        usage = read_usage(json.loads((self.data / NODE_FILE).read_text())["pid"])
        if usage is None:
            raise BenchFailed("the node has exited")
        return usage

    def node_cpu(self) -> float:
        usage = self.node_usage()
        return usage.cpu + usage.children_cpu


def measure(workspace: Workspace, scenario: Scenario, side: str, checkout: Path | None, logs: Path | None) -> Outcome:
    """Measure one laptop, which runs the node of `checkout` if that is given."""
    with _open_laptop(workspace, scenario, checkout, logs and logs / side) as (laptop, upstream):
        log = laptop.directory.with_name("requests.log")
        flags = (f"-dir={scenario.mirror}", f"-tls={certificate(workspace)}", f"-log={log}", "-listen=:443")
        with running_tool(workspace, upstream, "gomodserver", *flags):
            progress(f"{side}: working online")
            if checkout:
                laptop.p2pmods("on", "--yes")
            _work_online(laptop, scenario, side)
            cost = _node_cost(laptop, log) if checkout else None
        progress(f"{side}: working in the outage")
        if side == RIVAL:
            laptop.run_go("env", "-w", f"GOPROXY={laptop.go_downloads.as_uri()}")
        errors = {str(command): laptop.error_of(command) for command in scenario.commands}
        return Outcome(errors, Traffic.of(read_events(log)), cost)


@contextmanager
def _open_laptop(
    workspace: Workspace, scenario: Scenario, checkout: Path | None, logs: Path | None
) -> Iterator[tuple[DeveloperLaptop, Host]]:
    """Yield a new laptop and the host for its upstream."""
    defaults = users_proxy(workspace.go, workspace.environ(GOPROXY=""), None)
    hosts = (urlsplit(defaults.goproxy.partition(",")[0]).netloc, scenario.gosumdb.partition("+")[0])
    environ = base_environ(workspace.go) | {"SSL_CERT_FILE": str(issue_certificate(workspace, *hosts))}
    workspace.disk.chmod(0o755)
    site = workspace.disk / "site"
    with open_lab(1, uplink_mbit=math.inf) as lab, code_host_names(lab, *hosts), ExitStack() as stack:
        laptop = DeveloperLaptop(lab.hosts[0], site / "laptop", workspace.go, environ, checkout or ROOT)
        stack.callback(shutil.rmtree, site)
        if logs:
            stack.callback(_keep, [site / "requests.log", laptop.transcript, laptop.data], logs)
        stack.callback(laptop.host.kill_processes)
        laptop.prepare(scenario)
        yield laptop, lab.upstream


def _keep(paths: list[Path], directory: Path) -> None:
    directory.mkdir(parents=True)
    for path in paths:
        if path.exists():
            shutil.move(path, directory)


def _work_online(laptop: DeveloperLaptop, scenario: Scenario, side: str) -> None:
    commands = [command for command in scenario.commands if command.is_daily]
    if side == RIVAL:
        commands += scenario.downloads
    for command in commands:
        if error := laptop.error_of(command):
            raise BenchFailed(f"{side}: {command} failed online: {error}")
    for clone in scenario.clones:
        laptop.shell(_STAND_IN_BUILD, laptop.copy_of(clone) / clone.modules(clone.working)[0])
        laptop.shell("git fetch --quiet --tags origin", laptop.copy_of(clone))


def _node_cost(laptop: DeveloperLaptop, log: Path) -> NodeCost:
    """Wait until the node is quiet, and return what it has cost so far."""
    progress("waiting until the node is quiet")
    quiet_after = _wait_until_quiet(laptop, log)
    used = _inodes(laptop.go_downloads)
    stored = _inodes(laptop.data / "modules")
    zips = [name for name in used if name.suffix == ".zip"]
    blocks = {stat.st_ino: stat.st_blocks for stat in map(os.lstat, laptop.data.rglob("*"))}
    cost = NodeCost(
        cpu=laptop.node_cpu(),
        usage=laptop.node_usage(),
        disk=512 * sum(blocks[inode] for inode in blocks.keys() - used.values()),
        used_zips=len(zips),
        duplicate_zips=sum(name in stored and stored[name] != used[name] for name in zips),
        quiet_after=quiet_after,
    )
    for report in ("status", "projects"):  # For the transcript.
        laptop.p2pmods(report, check=False)
    return cost


def _inodes(directory: Path) -> dict[Path, int]:
    return {file.relative_to(directory): file.lstat().st_ino for file in directory.rglob("*")}


def _wait_until_quiet(laptop: DeveloperLaptop, log: Path) -> float:
    """Return the seconds until the node stopped downloading and computing. Probes are periodic, and do not count."""
    start = last_active = time.monotonic()
    with log.open() as requests:
        while time.monotonic() - last_active < QUIET_DURATION:
            if last_active - start > QUIET_TIMEOUT:
                raise BenchFailed(f"the node was still busy after {QUIET_TIMEOUT:.0f} s")
            cpu = laptop.node_cpu()
            time.sleep(_POLL_INTERVAL)
            if " GET " in requests.read() or laptop.node_cpu() - cpu > _MAX_QUIET_LOAD * _POLL_INTERVAL:
                last_active = time.monotonic()
    return last_active - start
