"""Measure the first `go build` of a project on a machine whose teammate has already compiled it."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from statistics import median
from typing import TYPE_CHECKING, Final

import psutil

from p2pmods.config.state.build_cache_switch import enable
from simulations.bench.children import BenchFailed
from simulations.bench.plan import FULL
from simulations.bench.remote_upstream import running_tool
from simulations.bench.workspace import open_workspace
from simulations.lab.flash_crowd import LOCAL_URL, SETTLE_DELAY, common_flags
from simulations.lab.machines import PROCESS_TIMEOUT, SECRET, UPSTREAM_URL, control, wait_until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from pathlib import Path

    from simulations.lab.machines import Machine, Project
    from simulations.lab.netns import Lab
    from simulations.lab.plan import LabPlan

ROUNDS: Final = 3  # Repetitions of the build that follows a teammate's.


@dataclass(frozen=True, slots=True)
class BuildTiming:
    """The timings of the case named `way`.

    `against` has the times of the same build without p2pmods. `compiled` counts the packages that `go` compiled in
    the last round. `of_node` is the CPU time, in seconds per round, of the machine's node and the `go` commands that
    the node ran, or None if it was not measured.
    """

    way: str
    seconds: list[float]
    against: list[float]
    compiled: int
    of_node: float | None


class Builder:
    """A machine that has the project's source and all of its modules."""

    def __init__(self, machine: Machine, project: Project, package: str, plan: LabPlan) -> None:
        self._machine = machine
        self._package = package
        self._plan = plan
        self._work = machine.directory / "work"
        self.cache = machine.directory / "gocache"
        self._work.mkdir()
        self._sumdb = project.sumdb
        source = json.loads(self._go(UPSTREAM_URL, "mod", "download", "-json", project.name).stdout)["Dir"]
        shutil.copytree(source, self._work, dirs_exist_ok=True, copy_function=shutil.copyfile)
        self._go(UPSTREAM_URL, "mod", "download")
        self.compiled = 0
        enable(machine.data, trimpath=False)

    def build(self, goproxy: str, *, is_cold: bool = True, fault: Callable[[], None] = lambda: None) -> float:
        """Build the package and return the elapsed seconds.

        The build uses the node only if `goproxy` is the node's URL. `fault` is called after the plan's delay.
        """
        time.sleep(SETTLE_DELAY)
        if is_cold:
            self._go("off", "clean", "-cache")
        threading.Timer(self._plan.fault_delay, fault).start()
        started_at = time.monotonic()
        done = self._go(goproxy, "build", "-v", "-trimpath", "-o", os.devnull, self._package)
        self.compiled = len(done.stderr.split())
        print(f"lab: {self.compiled} packages in {time.monotonic() - started_at:.1f} s", file=sys.stderr, flush=True)
        return time.monotonic() - started_at

    def _go(self, goproxy: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        machine = self._machine
        overrides = {"GOPROXY": goproxy, "GOSUMDB": self._sumdb, "GOCACHE": str(self.cache)}
        done = subprocess.run(
            machine.go(*arguments),
            cwd=self._work,
            env=machine.settings() | overrides,
            capture_output=True,
            text=True,
            timeout=PROCESS_TIMEOUT,
            check=False,
        )
        if done.returncode:
            raise BenchFailed(f"go {' '.join(arguments)}: {done.stderr.strip()[-600:]}")
        return done


@contextmanager
def with_latency(lab: Lab, round_trip: float) -> Iterator[None]:
    """Delay the traffic between the first two machines, so that a round trip takes `round_trip` milliseconds."""
    with open_workspace(FULL) as workspace:
        wire = "-delay", f"{round_trip / 2}ms", "-mbit", str(lab.lan_mbit), "near", "far"
        with running_tool(workspace, lab.router, "gonetem", *wire):
            lab.route_through(("near", "far"))
            yield


def time_builds(machines: Sequence[Machine], project: Project, package: str, plan: LabPlan) -> list[BuildTiming]:
    """Time the build in every case. Both machines start with the modules and an empty GOCACHE."""
    provider, receiver = (Builder(machine, project, package, plan) for machine in machines)
    alone, rows = [receiver.build("off")], []
    settings = [*common_flags(project), "--swarm", f"lab:{SECRET}", "--module-cache", "off"]
    with machines[0].node(*settings) as first, machines[1].node(*settings) as second:
        teammate = psutil.Process(first.pid)

        def time_it(way: str, builder: Builder, rounds: int = 1, fault: Callable[[], None] = lambda: None) -> None:
            node = teammate if builder is provider else psutil.Process(second.pid)
            before = sum(node.cpu_times()[:4])
            seconds = [builder.build(LOCAL_URL, fault=fault) for _ in range(rounds)]
            rows.append(
                BuildTiming(way, seconds, alone, builder.compiled, (sum(node.cpu_times()[:4]) - before) / rounds)
            )

        wait_until(lambda: bool(control(machines[0], "status")["peers"]), 30)
        time_it("first build in the team", provider)
        wait_until(lambda: control(machines[0], "status")["build_cache"]["own"]["packages"] > 0, 60, interval=1)
        time_it("after a teammate", receiver, ROUNDS)
        warm = [
            [receiver.build(proxy, is_cold=False) for proxy in (LOCAL_URL, "off")] for _ in range(plan.warm_rounds)
        ]
        rows.append(
            BuildTiming(
                "warm build cache",
                [shared for shared, _ in warm],
                [plain for _, plain in warm],
                receiver.compiled,
                None,
            )
        )
        try:
            time_it("teammate stalls", receiver, fault=teammate.suspend)
        finally:
            teammate.resume()
        alone.append(receiver.build("off"))
        time_it("teammate sends bad data", receiver, fault=partial(_flip_contents, provider.cache))
        _flip_contents(provider.cache)
        time_it("teammate is killed", receiver, fault=teammate.kill)
    return rows


def _flip_contents(cache: Path) -> None:
    """Corrupt the last byte of every output file in a GOCACHE. A second call restores it."""
    for path in cache.glob("*/*-d"):
        if path.is_file() and (last := path.stat().st_size - 1) >= 0:
            with path.open("r+b") as file:
                os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, last)[0] ^ 1]), last)


def table(rows: Sequence[BuildTiming]) -> list[tuple[str, ...]]:
    return [
        ("go build", "median", "range", "go alone", "ratio", "packages compiled", "node CPU time"),
        *(
            (
                row.way,
                f"{median(row.seconds):.1f} s",
                f"{min(row.seconds):.1f}-{max(row.seconds):.1f}",
                f"{median(row.against):.1f} s",
                f"{median(row.seconds) / median(row.against):.2f}",
                str(row.compiled),
                "" if row.of_node is None else f"{row.of_node:.1f} s",
            )
            for row in rows
        ),
    ]
