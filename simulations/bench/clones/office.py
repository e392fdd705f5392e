"""Takes an office through a day online, a `git fetch`, and an outage of the upstream and the Git host.

Each side has its own LAN and uplink, where the names of Go's default proxy and checksum database lead to the mirror.
The developer's laptop is measured. The teammate gets only the private modules of the fetched main, so it has no
public module to give at first. The newcomer arrives during the outage.
"""

from __future__ import annotations

import multiprocessing
import shutil
import time
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from simulations.bench.children import BenchFailed
from simulations.bench.clones.commands import NEWCOMER
from simulations.bench.clones.company import (
    NEW_VERSION,
    OLD_VERSION,
    is_private,
    private_owners,
    publish_libraries,
    write_teammates_project,
)
from simulations.bench.clones.history import checkout_line
from simulations.bench.clones.laptops import DeveloperLaptop
from simulations.bench.clones.own_modules import listed_modules, publish_imported
from simulations.bench.clones.results import RIVAL, Outcome, Traffic, charged_to, progress
from simulations.bench.remote_upstream import certificate, issue_certificate, running_tool
from simulations.bench.request_log import read_events
from simulations.bench.workspace import ROOT, users_proxy
from simulations.lab.external_services import code_host_names
from simulations.lab.github import GITHUB
from simulations.lab.machines import base_environ
from simulations.lab.netns import open_lab
from simulations.lab.workstation import TEAM, find_invite
from simulations.virtual.git_repos import GitHost

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence
    from pathlib import Path

    from simulations.bench.clones.commands import Command
    from simulations.bench.clones.history import Clone
    from simulations.bench.workspace import Workspace
    from simulations.lab.netns import Host

UPLINK_MBIT: Final = 100.0
_ROLES: Final = ("developer", "teammate", "newcomer")
_ANSWERS: Final = ("--yes", "--private-via=git")  # The setup of a user who answers yes at the terminal.
_TYPING_DELAY: Final = 5.0  # Seconds from joining a team to the first build.
# A node learns of a project that needs no download by seeing `go` compile there. This is a standard package.
_STAND_IN_BUILD: Final = "go build -a unicode"


@dataclass(frozen=True, slots=True)
class Scenario:
    """What all sides have in common. The outage begins `wait` seconds after the fetch."""

    clones: Sequence[Clone]
    commands: Sequence[Command]
    rival_commands: Sequence[Command]
    mirror: Path
    own_modules: Path  # the repository for `publish_imported`
    gosumdb: str
    wait: float

    @property
    def owners(self) -> list[str]:
        return private_owners(self.clones)


@dataclass(frozen=True, slots=True)
class _Office:
    scenario: Scenario
    side: str
    upstream: Host
    git_host: GitHost
    log: Path
    developer: DeveloperLaptop
    teammate: DeveloperLaptop
    newcomer: DeveloperLaptop

    def run_online(self, commands: Iterable[Command]) -> None:
        for command in commands:
            if error := self.developer.error_of(command):
                raise BenchFailed(f"{self.side}: {command} failed online: {error}")

    def run_daily_commands(self) -> None:
        self.run_online(command for command in self.scenario.commands if command.is_daily)

    def warm_cache(self) -> None:
        publish_libraries(self.git_host, self.scenario.clones, OLD_VERSION)
        for clone in self.scenario.clones:
            self._publish_own_modules(clone, [clone.working])
        self.developer.prepare(self.scenario.clones, self.scenario.gosumdb, self.scenario.owners)
        self.run_daily_commands()
        self.developer.remove_checksum_records()

    def publish_upgrades(self) -> None:
        publish_libraries(self.git_host, self.scenario.clones, NEW_VERSION)
        for clone in self.scenario.clones:
            self._publish_own_modules(clone, clone.used_commits)

    def _publish_own_modules(self, clone: Clone, commits: Iterable[str]) -> None:
        publish_imported(self.git_host, self.scenario.own_modules, listed_modules(clone, clone.owner, commits))

    def create_team(self) -> str:
        """Start both nodes, let the teammate build the private upgrades, and return the invite."""
        self.developer.p2pmods("on", "--yes")
        invite = find_invite(self.developer.p2pmods("team", "create", TEAM, *_ANSWERS))
        project = self.teammate.directory / "service"
        write_teammates_project(project, self.scenario.clones)
        self.teammate.prepare([], self.scenario.gosumdb, self.scenario.owners)
        _join(self.teammate, invite)
        self.teammate.shell(f"{_STAND_IN_BUILD} ./...", project)
        for clone in self.scenario.clones:
            if modules := listed_modules(clone, clone.owner, [clone.main]):
                self.teammate.shell(f"go mod download {' '.join(sorted(map(str, modules)))}", project)
        return invite

    def build_and_fetch(self) -> None:
        self.run_daily_commands()
        for clone in self.scenario.clones:
            # If none of its daily commands works online, the copy has no working tree yet.
            self.developer.shell(checkout_line(clone.working), self.developer.copy_of(clone))
            self.developer.shell(_STAND_IN_BUILD, self.developer.copy_of(clone) / clone.modules(clone.working)[0])
        for clone in self.scenario.clones:
            self.developer.shell(clone.fetch_line(), self.developer.copy_of(clone))

    def work_in_outage(self, invite: str) -> tuple[dict[str, str], list[str]]:
        """Return each command's error, and the failed commands that work with `p2pmods run --`.

        The prefix is tried last, because it adds to Go's cache.
        """
        late = [command for command in self.scenario.commands if command.name == NEWCOMER]
        early = [command for command in self.scenario.commands if command not in late]
        errors = {str(command): self.developer.error_of(command) for command in early}
        self.newcomer.prepare(self.scenario.clones, self.scenario.gosumdb, self.scenario.owners)
        if invite:
            _join(self.newcomer, invite)
        errors |= {str(command): self.newcomer.error_of(command) for command in late}
        work_with_run = []
        for command in self.scenario.commands:
            laptop = self.newcomer if command in late else self.developer
            if invite and errors[str(command)] and not laptop.error_of(command, with_run=True):
                work_with_run.append(str(command))
        return errors, work_with_run


def _join(laptop: DeveloperLaptop, invite: str) -> None:
    laptop.p2pmods("join", invite, *_ANSWERS)
    time.sleep(_TYPING_DELAY)


def measure_sides(
    workspace: Workspace, scenario: Scenario, checkouts: Mapping[str, Path | None], logs: Path | None
) -> dict[str, Outcome]:
    """Measure all sides at the same time. Those that have a checkout run its node."""
    authority = issue_certificate(workspace, *_host_names(workspace, scenario))
    workspace.tool("gomodserver")
    measure = partial(_measure, replace(workspace, authority=authority), scenario, logs)
    # A process can have only one lab.
    with multiprocessing.get_context("fork").Pool(len(checkouts)) as pool:
        outcomes = pool.starmap_async(measure, checkouts.items())
        pool.close()
        pool.join()
        return dict(zip(checkouts, outcomes.get(), strict=True))


def _measure(
    workspace: Workspace, scenario: Scenario, logs: Path | None, side: str, checkout: Path | None
) -> Outcome:
    with _open_office(workspace, scenario, side, checkout or ROOT, logs) as office:
        developer = office.developer
        content = (f"-dir={scenario.mirror}", f"-git={office.git_host.root}")
        flags = (*content, f"-tls={certificate(workspace)}", f"-log={office.log}", "-listen=:443")
        with running_tool(workspace, office.upstream, "gomodserver", *flags):
            progress(f"{side}: warming the module cache")
            office.warm_cache()
            office.publish_upgrades()  # Any earlier, the developer's clone of each library would have them too.
            invite = office.create_team() if checkout else ""
            office.build_and_fetch()
            fetched_at = time.time()
            if side == RIVAL:
                office.run_online(scenario.rival_commands)
                cache = developer.go_downloads.as_uri()
                developer.run_go("env", "-w", f"GOPROXY={cache}", "GONOPROXY=none", "GOSUMDB=off")
            if checkout:
                progress(f"{side}: waiting {scenario.wait:.0f} s for the outage")
                time.sleep(scenario.wait)
        events = read_events(office.log)
        charged = charged_to(developer.host.address, events)
        last_download = max(fetched_at, *(event.time for event in charged if event.kind == "GET"))
        cost = developer.node_cost(last_download - fetched_at) if checkout else None
        progress(f"{side}: working in the outage")
        errors, work_with_run = office.work_in_outage(invite)
        if checkout:
            for report in ("status", "projects"):  # For the transcript.
                developer.p2pmods(report, check=False)
        own_bytes = sum(event.size for event in events if event.client == developer.host.address)
        traffic = Traffic.of(events)
        leaks = sum(is_private(path, scenario.owners) for path in traffic.files)
        return Outcome(errors, work_with_run, Traffic.of(charged), own_bytes, traffic, leaks, cost)


def _host_names(workspace: Workspace, scenario: Scenario) -> tuple[str, ...]:
    defaults = users_proxy(workspace.go, workspace.environ(GOPROXY=""), None)
    return GITHUB, urlsplit(defaults.goproxy.partition(",")[0]).netloc, scenario.gosumdb.partition("+")[0]


@contextmanager
def _open_office(
    workspace: Workspace, scenario: Scenario, side: str, checkout: Path, logs: Path | None
) -> Iterator[_Office]:
    trust = dict.fromkeys(("SSL_CERT_FILE", "GIT_SSL_CAINFO"), str(workspace.authority))
    environ = base_environ(workspace.go) | trust
    site = workspace.disk / f"{side}-office"
    with (
        open_lab(len(_ROLES), uplink_mbit=UPLINK_MBIT) as lab,
        code_host_names(lab, *_host_names(workspace, scenario)),
        ExitStack() as stack,
    ):
        places = zip(lab.hosts, _ROLES, strict=True)
        laptops = [DeveloperLaptop(host, site / role, workspace.go, environ, checkout) for host, role in places]
        office = _Office(scenario, side, lab.upstream, GitHost(site / "git-host"), site / "requests.log", *laptops)
        stack.callback(shutil.rmtree, site)
        if logs:
            stack.callback(_keep, office, logs / side)
        for host in lab.hosts:
            stack.callback(host.kill_processes)
        yield office


def _keep(office: _Office, directory: Path) -> None:
    directory.mkdir(parents=True)
    paths = {file.name: file for file in (office.log, office.developer.transcript)}
    paths |= {laptop.name: laptop.data for laptop in (office.developer, office.teammate, office.newcomer)}
    for name, path in paths.items():
        if path.exists():
            shutil.move(path, directory / name)
