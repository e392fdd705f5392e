"""What it costs a team to keep its projects: on the uplink, on an idle machine, and for a build."""

from __future__ import annotations

import random
import shutil
import subprocess
import time
from collections import Counter
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Final

from simulations.bench.git_project import clone, commit_release, git
from simulations.bench.workspace import python
from simulations.lab.checks import Check
from simulations.lab.flash_crowd import LOCAL_URL, common_flags
from simulations.lab.idle import CPU_TARGET, WORK_TIMEOUT, have_no_work, process_counters
from simulations.lab.machines import SECRET, control, download_all, running_upstream, wait_until
from simulations.lab.upgrade import MAX_RATIO, install_old_release, new_release

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from simulations.bench.children import Child
    from simulations.bench.upgrade_mirrors import Upgrade
    from simulations.lab.machines import Machine, Project, RunningUpstream
    from simulations.lab.netns import Lab
    from simulations.lab.plan import LabPlan

MEMORY_TARGET: Final = 15e6  # Bytes more than without replication, for the plan's first number of projects.
BUILD_TARGET: Final = 1.1
# A node that learns of a project downloads the zips that its go.sum lists only for the tests of dependencies.
_STEPS: Final = ("a new project", "a fetched commit")
_DROPPED_SHARE: Final = 0.1  # Each project lacks a different share of the modules, so that no two sets are equal.


def fetch_together(
    lab: Lab,
    single: Machine,
    machines: Sequence[Machine],
    upgrade: Upgrade,
    environ: Mapping[str, str],
    plan: LabPlan,
) -> list[Check]:
    """Compare the upstream's bytes for `machines` with those for `single` alone, in each of the `_STEPS`."""
    with running_upstream(lab, new_release(upgrade).modules, environ) as upstream:
        install_old_release(upgrade, [single, *machines])
        sent = [_fetch_and_merge(group, upgrade, upstream, plan) for group in ([single], machines)]
    checks = []
    for step, alone, together in zip(_STEPS, *sent, strict=True):
        result = (
            f"{together.total() / alone.total():.3f} ({together.total() / 1e6:.1f} / {alone.total() / 1e6:.1f} MB)"
        )
        # For a new project, each node downloads hundreds of checksum tiles itself, so that ratio has no target.
        target = f"at most {MAX_RATIO}" * (step == _STEPS[-1])
        passed = not target or together.total() <= MAX_RATIO * alone.total()
        name = f"{step}: upstream bytes for {len(machines)} teammates / for one"
        checks.append(Check.of(name, result, target, passed=passed))
        for path, excess in () if passed else (together - alone).most_common(15):
            print(f"{step}: {excess / 1e6:.2f} MB more than {alone[path] / 1e6:.2f} MB for {path}")
    return checks


def _fetch_and_merge(
    machines: Sequence[Machine], upgrade: Upgrade, upstream: RunningUpstream, plan: LabPlan
) -> list[Counter[str]]:
    """Return the upstream's bytes, by path, for each of the `_STEPS`."""

    def tally() -> Counter[str]:
        return Counter({path: item["bytes"] for path, item in upstream.tally().items()})

    project, origin, start = new_release(upgrade), machines[0].directory / "origin", tally()
    commit_release(origin, upgrade.old.directory)
    clones = [clone(origin, machine.directory / "clone") for machine in machines]
    with _team(machines, project) as nodes:
        for machine, directory in zip(machines, clones, strict=True):
            _run(machine, directory, python("-m", "p2pmods", "projects", "add", "--data", str(machine.data)))
        _wait_replicated(machines, len(machines))
        wait_until(lambda: not upstream.in_flight() and have_no_work(nodes, plan), WORK_TIMEOUT)
        added = tally()
        new_zips = _zips(project.modules) - _zips(machines[0].directory / "modcache/cache/download")
        commit_release(origin, project.source)
        for directory in clones:
            git(directory, "fetch")
        time.sleep(plan.fetch_delay)
        # If the nodes ignored the commit, the result would be that of an ordinary download.
        wait_until(lambda: not new_zips.isdisjoint(tally() - added), WORK_TIMEOUT, interval=1)
        for machine, directory in zip(machines, clones, strict=True):
            git(directory, "merge", "--ff-only")
            _run(machine, directory, ["go", "mod", "download"])
        wait_until(lambda: not upstream.in_flight() and have_no_work(nodes, plan), WORK_TIMEOUT)
        return [added - start, tally() - added]


def _zips(proxy: Path) -> set[str]:
    """Return the URL paths of the zips in a directory that has the layout of a proxy."""
    return {f"/{file.relative_to(proxy)}" for file in proxy.rglob("*.zip")}


def measure_idle(machines: Sequence[Machine], project: Project, plan: LabPlan) -> list[Check]:
    """Measure two idle teammates without replication, and then with more and more projects, half on each."""
    with _team(machines, project, "off"):
        download_all(list(machines), project, [LOCAL_URL] * len(machines))
        wait_until(lambda: all(control(m, "status")["held"]["unproven"] == 0 for m in machines), WORK_TIMEOUT, 5)
    with _team(machines, project, "off") as nodes:  # New processes have not kept memory from the download.
        base = _idle_cost(nodes, plan)
    checks, added = [Check.of("no replication", str(base), "", passed=True)], 0
    with _team(machines, project) as nodes:
        for total in plan.project_counts:
            for number in range(added, total):
                machine = machines[number % len(machines)]
                directory = _variant(project, machine.directory / f"project{number}", number)
                _run(machine, directory, python("-m", "p2pmods", "projects", "add", "--data", str(machine.data)))
            _wait_replicated(machines, len(machines))
            cost, added, scale = _idle_cost(nodes, plan), total, total / plan.project_counts[0]
            target = f"{CPU_TARGET * scale:g} s, {MEMORY_TARGET * scale / 1e6:g} MB more"
            passed = cost.cpu <= CPU_TARGET * scale and cost.memory - base.memory <= MEMORY_TARGET * scale
            checks.append(Check.of(f"{total} projects", str(cost), target, passed=passed))
    return checks


@dataclass(frozen=True, slots=True)
class _IdleCost:
    """The CPU seconds and sent packets per minute, and the resident bytes, of the node that uses the most of each."""

    cpu: float
    packets: float
    memory: int

    def __str__(self) -> str:
        return f"{self.cpu:.3f} s of CPU and {self.packets:.0f} packets a minute, {self.memory / 1e6:.1f} MB"


def _idle_cost(nodes: Sequence[Child], plan: LabPlan) -> _IdleCost:
    wait_until(lambda: have_no_work(nodes, plan), WORK_TIMEOUT)
    time.sleep(plan.settle_delay)
    before = list(map(_counters, nodes))
    time.sleep(plan.idle_duration)
    pairs = list(zip(before, map(_counters, nodes), strict=True))
    cpu, packets = (max(end[i] - start[i] for start, end in pairs) * 60 / plan.idle_duration for i in range(2))
    return _IdleCost(cpu, packets, max(usage.resident for node in nodes if (usage := node.usage())))


def _counters(node: Child) -> tuple[float, int]:
    """Return the node's CPU seconds, and the packets that its machine has sent."""
    lines = Path(f"/proc/{node.pid}/net/dev").read_text().splitlines()
    columns = next(line for line in lines if "eth0:" in line).partition(":")[2].split()
    return process_counters(node.pid)[0], int(columns[9])


def _variant(project: Project, directory: Path, seed: int) -> Path:
    """Create a Git repository with most of the dependencies of `project`."""
    sums = (project.source / "go.sum").read_text().splitlines(keepends=True)
    paths = sorted({line.split()[0] for line in sums})
    dropped = set(random.Random(seed).sample(paths, int(len(paths) * _DROPPED_SHARE)))
    (files := directory / "release").mkdir(parents=True)
    for name in ("go.mod", "go.sum"):
        lines = (project.source / name).read_text().splitlines(keepends=True)
        (files / name).write_text("".join(line for line in lines if dropped.isdisjoint(line.split()[:1])))
    commit_release(directory / "work", files)
    return directory / "work"


def build_during_copying(
    author: Machine, builder: Machine, project: Project, rounds: int, plan: LabPlan
) -> list[Check]:
    """Time a build on a new teammate once it has begun to copy `project`, and with `replicate = off`."""
    seconds: dict[str, list[float]] = {"team": [], "off": []}
    with _team([author], project):
        download_all([author], project, [LOCAL_URL])
        _wait_replicated([author], 1)
        for number in range(rounds):
            for mode in sorted(seconds, reverse=number % 2 == 1):
                shutil.rmtree(builder.data, ignore_errors=True)
                with _team([builder], project, mode):
                    wait_until(lambda: control(builder, "status")["peers"], WORK_TIMEOUT)
                    if mode == "team":
                        wait_until(lambda: control(builder, "status")["held"]["files"], WORK_TIMEOUT)
                    start = time.monotonic()
                    _run(builder, builder.directory, ["go", "build", "-a", plan.rebuilt_package])
                    seconds[mode].append(time.monotonic() - start)
    during, alone = median(seconds["team"]), median(seconds["off"])
    result, passed = f"{during / alone:.2f} ({during:.1f} s / {alone:.1f} s)", during <= BUILD_TARGET * alone
    return [Check.of("a build during copying / without it", result, f"at most {BUILD_TARGET}", passed=passed)]


@contextmanager
def _team(machines: Sequence[Machine], project: Project, mode: str = "team") -> Iterator[list[Child]]:
    flags = [*common_flags(project), "--swarm", f"lab:{SECRET}"]
    with ExitStack() as stack:
        yield [
            stack.enter_context(
                machine.node(*flags, environ={"P2PMODS_LOG": "info", "P2PMODS_REPLICATE": mode, **_own(machine)})
            )
            for machine in machines
        ]


def _own(machine: Machine) -> dict[str, str]:
    """Return the setting for a temporary directory of the machine's own, where its node looks for builds."""
    (temporary := machine.directory / "tmp").mkdir(exist_ok=True)
    return {"TMPDIR": str(temporary)}


def _run(machine: Machine, directory: Path, command: Sequence[str]) -> None:
    environ = {**machine.settings(), **_own(machine), "GOPROXY": LOCAL_URL}
    subprocess.run(machine.host.command(*command), cwd=directory, env=environ, check=True, capture_output=True)


def _wait_replicated(machines: Sequence[Machine], copies: int) -> None:
    def is_replicated(machine: Machine) -> bool:
        summary = control(machine, "status")["projects"]
        is_complete = summary["count"] == summary["ready"] == summary["announced"] and not summary["partial"]
        return bool(is_complete and summary["min_copies"] == copies)

    wait_until(lambda: all(map(is_replicated, machines)), WORK_TIMEOUT, interval=5)
