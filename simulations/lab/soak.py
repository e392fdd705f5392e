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
from mmap import PAGESIZE
from pathlib import Path
from random import Random
from statistics import median
from typing import TYPE_CHECKING, Final, NamedTuple

from simulations.bench.children import BenchFailed
from simulations.bench.workspace import python
from simulations.lab.checks import Check
from simulations.lab.day.catalog import GO_LINE, go_source, synthetic_catalog
from simulations.lab.day.site import copy_checkout, copy_go
from simulations.lab.external_services import code_host_names
from simulations.lab.machines import base_environ, running_upstream
from simulations.lab.workstation import TEAM, Workstation, find_invite

if TYPE_CHECKING:
    from collections.abc import Sequence
    from concurrent.futures import Executor

    from simulations.lab.day.catalog import Catalog
    from simulations.lab.netns import Lab
    from simulations.lab.plan import LabPlan

MEMBERS: Final = ("ada", "bob", "cy")
MAX_GROWTH: Final = 2.0  # MiB in the second half
MAX_IDLE: Final = 95.0  # MiB once the node is idle
_PATTERN: Final = "git.corp.example"
_LIBRARY: Final = f"{_PATTERN}/lib"
_PROJECTS: Final = 6
_REPEATED_DOWNLOADS: Final = 6  # in each round, of versions from any round so far
_P2PMODS: Final = shlex.join(python("-m", "p2pmods"))


class _Memory(NamedTuple):
    """A node's memory in MiB. `anonymous` omits the pages of files, which the kernel may drop and so hide growth."""

    resident: float
    anonymous: float

    def __str__(self) -> str:
        return f"{self.resident:.1f} MiB ({self.anonymous:.1f} anonymous)"


class _Member(Workstation):
    """A workstation whose node has the default log level."""

    def settings(self) -> dict[str, str]:
        return {**super().settings(), "P2PMODS_LOG": "info"}

    def memory(self) -> _Memory:
        """Measure the node that `node_pid` names."""
        try:
            pages = Path(f"/proc/{self.node_pid}/statm").read_text().split()
        except OSError as error:
            raise BenchFailed(f"{self.name}'s node has exited") from error
        resident, from_files = (int(number) * PAGESIZE / (1 << 20) for number in pages[1:3])
        return _Memory(resident, resident - from_files)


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


def run(lab: Lab, base: Path, go: Path, checkout: Path, commands: int, minutes: float, plan: LabPlan) -> list[Check]:
    """Run at least `commands` commands with the p2pmods in `checkout`, spread over at least `minutes`."""
    catalog = synthetic_catalog(base / "catalog", go)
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
        sizes = {member: [member.memory()] for member in measured}
        work = _Work(lab, members, catalog)
        started = time.monotonic()
        for stage in range(1, plan.soak_stages + 1):
            samples = []
            # The upstream restarts in each stage, because a process of the lab may run for only an hour.
            with running_upstream(lab, catalog.modules, environ), ThreadPoolExecutor(1) as background:
                while len(work.commands) < commands * stage / plan.soak_stages:
                    work.do_round(background)
                    samples.append({member: member.memory() for member in measured})
                    time.sleep(max(started + 60 * minutes * len(work.commands) / commands - time.monotonic(), 0))
            for member in measured:
                sizes[member].append(_median([sample[member] for sample in samples] or [member.memory()]))
            shown = ", ".join(f"{member.name} {sizes[member][-1]}" for member in measured)
            elapsed = (time.monotonic() - started) / 60
            print(f"lab: {elapsed:.0f} min, {len(work.commands)} commands: {shown}", file=sys.stderr, flush=True)
        time.sleep(plan.idle_duration)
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


def _median(samples: Sequence[_Memory]) -> _Memory:
    return _Memory(median(item.resident for item in samples), median(item.anonymous for item in samples))


def _judge(member: _Member, sizes: Sequence[_Memory]) -> list[Check]:
    """Return the results for a node that had these `sizes` at the start and in each stage, and is now idle."""
    middle = sizes[len(sizes) // 2]
    growth = max(sizes[-1].resident - middle.resident, sizes[-1].anonymous - middle.anonymous)
    idle = member.memory()
    is_flat = growth < MAX_GROWTH
    is_small = idle.resident <= MAX_IDLE
    name = member.name
    return [
        Check.of(f"{name}: at the start", sizes[0], "", passed=True),
        Check.of(f"{name}: added in the second half", f"{growth:.2f} MiB", f"under {MAX_GROWTH:g}", passed=is_flat),
        Check.of(f"{name}: idle afterward", idle, f"at most {MAX_IDLE:g}", passed=is_small),
    ]
