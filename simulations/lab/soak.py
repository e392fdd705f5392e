"""A team of three works for an hour, and the memory of the two nodes that never restart must stay flat.

In each round, ada or bob publishes a private version, and the other adds it and a public module to one of several
projects and downloads earlier versions again. Some rounds also have an outage of the upstream, a new policy, or a
restart of cy's node.
"""

from __future__ import annotations

import json
import shlex
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from random import Random
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.bench.process_usage import read_usage
from simulations.bench.workspace import python
from simulations.lab.day.catalog import GO_LINE, go_source, synthetic_catalog
from simulations.lab.day.site import copy_checkout, copy_go
from simulations.lab.external_services import code_host_names
from simulations.lab.machines import base_environ, running_upstream
from simulations.lab.office import Check
from simulations.lab.team_setup import find_invite
from simulations.lab.workstation import TEAM, Workstation

if TYPE_CHECKING:
    from collections.abc import Sequence
    from concurrent.futures import Executor
    from pathlib import Path

    from simulations.lab.day.catalog import Catalog
    from simulations.lab.netns import Lab

MEMBERS: Final = ("ada", "bob", "cy")
MAX_GROWTH: Final = 2.0  # MiB in the second half
MAX_IDLE: Final = 95.0  # MiB after IDLE_DURATION
IDLE_DURATION: Final = 120.0  # seconds
STAGES: Final = 20  # The memory is measured after each.
_PATTERN: Final = "git.corp.example"
_LIBRARY: Final = f"{_PATTERN}/lib"
_PROJECTS: Final = 6
_REPEATED_DOWNLOADS: Final = 6  # in each round, of versions from any round so far
_P2PMODS: Final = shlex.join(python("-m", "p2pmods"))


class _Member(Workstation):
    """A workstation whose node has the default log level."""

    def settings(self) -> dict[str, str]:
        return {**super().settings(), "P2PMODS_LOG": "info"}

    def resident(self) -> float:
        """Return the resident memory, in MiB, of the node that `node_pid` names."""
        usage = read_usage(self.node_pid)
        if usage is None:
            raise BenchFailed(f"{self.name}'s node has exited")
        return usage.resident / (1 << 20)


class _Work:
    """The team's work. `commands` lists the commands that were run, and `failures` describes those that failed."""

    def __init__(self, lab: Lab, members: Sequence[_Member], catalog: Catalog) -> None:
        self.commands: list[str] = []
        self.failures: list[str] = []
        self._lab = lab
        self._members = members
        self._catalog = catalog
        self._numbers = count()
        self._random = Random(1)

    def do_round(self, background: Executor) -> None:
        """Do the next round. Policy changes and restarts overlap with later rounds, in `background`."""
        number = next(self._numbers)
        ada, bob, cy = self._members
        author, reader = (bob, ada) if number % 2 else (ada, bob)
        self._publish(author, f"v1.{number}.0")
        package, modules = self._dependencies(number)
        project = reader.directory / f"project{number % _PROJECTS}"
        _write_module(project, "example.com/project", go_source("project", _LIBRARY, package))
        self._run(reader, f"go clean -modcache && go get {modules}", project)
        self._run(reader, self._catalog.build, project)
        self._run(reader, "go list -m all", project)
        for _ in range(_REPEATED_DOWNLOADS):
            self._download(reader, self._dependencies(self._random.randint(0, number))[1])
        if number % 3 == 0:
            self._lab.cut_uplink()
            self._download(author, modules)
            self._lab.restore_uplink()
        if number % 5 == 0:
            policy = ada.directory / f"policy{number}.toml"
            policy.write_text(f'private = "{_PATTERN}"\n[[deny]]\nmodule = "example.com/bad{number}"\n')
            background.submit(self._run, ada, f"{_P2PMODS} team policy set {policy.name} --yes", ada.directory)
        if number % 7 == 0:
            background.submit(self._run, cy, f"{_P2PMODS} restart", cy.directory)

    def _dependencies(self, number: int) -> tuple[str, str]:
        """Return the public package of a round, and its private and public module versions as arguments of `go`."""
        turn, position = divmod(number, len(self._catalog.libraries))
        package = self._catalog.libraries[position]
        version = package.versions[turn % len(package.versions)]
        return package.path, f"{_LIBRARY}@v1.{number}.0 {package.path.removesuffix('/sub')}@{version}"

    def _download(self, member: _Member, modules: str) -> None:
        self._run(member, f"go clean -modcache && go mod download {modules}", member.directory)

    def _publish(self, author: _Member, version: str) -> None:
        source = author.directory / "lib"
        _write_module(source, _LIBRARY, f"package lib // {version}\n")
        self._run(author, f"git init -q && git add -A && git commit -qm lib && {_P2PMODS} publish {version}", source)

    def _run(self, member: _Member, line: str, directory: Path) -> None:
        self.commands.append(line)
        try:
            member.shell(line, directory)
        except BenchFailed as error:
            self.failures.append(str(error))
            print(f"lab: FAILED: {error}", file=sys.stderr, flush=True)


def run(lab: Lab, base: Path, go: Path, checkout: Path, commands: int, minutes: float) -> list[Check]:
    """Run at least `commands` commands with the p2pmods in `checkout`, spread over at least `minutes`."""
    catalog = synthetic_catalog(base / "catalog")
    go = copy_go(go, base / "go", catalog.sumdb_key)
    checkout = copy_checkout(checkout, base / "checkout", catalog.sumdb_key)
    environ = base_environ(go) | {"PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": str(base / "bytecode")}
    with code_host_names(lab), ExitStack() as stack:  # Other names then fail to resolve at once.
        members = []
        for name, host in zip(MEMBERS, lab.hosts, strict=True):
            stack.callback(host.kill_processes)
            members.append(_Member(host, base / name, go, environ, checkout))
        _create_team(members)
        measured = members[:2]
        sizes = {member: [member.resident()] for member in measured}
        work = _Work(lab, members, catalog)
        started = time.monotonic()
        for stage in range(1, STAGES + 1):
            # The upstream restarts in each stage, because a process of the lab may run for only an hour.
            with running_upstream(lab, catalog.modules, environ), ThreadPoolExecutor(1) as background:
                while len(work.commands) < commands * stage / STAGES:
                    work.do_round(background)
                    time.sleep(max(started + 60 * minutes * len(work.commands) / commands - time.monotonic(), 0))
            for member in measured:
                sizes[member].append(member.resident())
            shown = ", ".join(f"{member.name} {sizes[member][-1]:.1f} MiB" for member in measured)
            elapsed = (time.monotonic() - started) / 60
            print(f"lab: {elapsed:.0f} min, {len(work.commands)} commands: {shown}", file=sys.stderr, flush=True)
        time.sleep(IDLE_DURATION)
        checks = [Check.of(f"failures of {len(work.commands)} commands", len(work.failures), 0)]
        return checks + [check for member in measured for check in _judge(member, sizes[member])]


def _create_team(members: Sequence[_Member]) -> None:
    for member in members:
        member.run_go("telemetry", "off")
    invite = find_invite(members[0].p2pmods("team", "create", TEAM, "--private", _PATTERN, "--yes"))
    for member in members[1:]:
        member.p2pmods("join", invite, "--yes")
    members[0].p2pmods("restart")  # Its first node has compiled the bytecode, which an installer would have done.
    for member in members:
        member.node_pid = json.loads((member.data / "node.json").read_text())["pid"]


def _write_module(directory: Path, path: str, source: str) -> None:
    directory.mkdir(exist_ok=True)
    (directory / "go.mod").write_text(f"module {path}\n\n{GO_LINE}\n")
    (directory / "source.go").write_text(source)


def _judge(member: _Member, sizes: Sequence[float]) -> list[Check]:
    """Return the results for a node that had these `sizes` at the start and after each stage, and is now idle."""
    growth = sizes[-1] - sizes[STAGES // 2]
    idle = member.resident()
    name = member.name
    return [
        Check.of(f"{name}: MiB at the start", f"{sizes[0]:.1f}", "", passed=True),
        Check.of(
            f"{name}: MiB added in the second half",
            f"{growth:.1f}",
            f"under {MAX_GROWTH:g}",
            passed=growth < MAX_GROWTH,
        ),
        Check.of(f"{name}: MiB when idle afterward", f"{idle:.1f}", f"at most {MAX_IDLE:g}", passed=idle <= MAX_IDLE),
    ]
