"""The first `go build` of a project on a machine whose colleague has compiled it already."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from dataclasses import dataclass
from statistics import median
from typing import TYPE_CHECKING, Final

from p2pmods.config.build_cache import switch_on
from simulations.bench.children import BenchFailed
from simulations.lab.machines import LIFE, SECRET, UPSTREAM_URL, control, wait_until
from simulations.lab.room import LOCAL_URL, SETTLE, common

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from simulations.lab.machines import Machine, Project

ROUNDS: Final = 3  # of the build after a colleague
WARM_ROUNDS: Final = 5
STALLS_AFTER: Final = 2.0  # seconds of the build


@dataclass(frozen=True, slots=True)
class Timed:
    """`against` is the same build by plain go. `compiled` counts the packages that go compiled in the last round."""

    way: str
    seconds: list[float]
    against: list[float]
    compiled: int


class Builder:
    """A machine with the project's source, and all its modules."""

    def __init__(self, machine: Machine, project: Project, package: str) -> None:
        self._machine = machine
        self._package = package
        self._work = machine.directory / "work"
        self._work.mkdir()
        self._sumdb = project.sumdb
        source = json.loads(self._go(UPSTREAM_URL, "mod", "download", "-json", project.name).stdout)["Dir"]
        shutil.copytree(source, self._work, dirs_exist_ok=True, copy_function=shutil.copyfile)
        self._go(UPSTREAM_URL, "mod", "download")
        self.compiled = 0
        switch_on(machine.data, trimpath=False)

    def build(self, goproxy: str, *, is_cold: bool = True, at_start: Callable[[], None] = lambda: None) -> float:
        """Seconds. A node follows only the builds whose `goproxy` it is."""
        time.sleep(SETTLE)
        if is_cold:
            self._go("off", "clean", "-cache")
        at_start()
        began = time.monotonic()
        done = self._go(goproxy, "build", "-v", "-trimpath", "-o", os.devnull, self._package)
        self.compiled = len(done.stderr.split())
        print(f"lab: {self.compiled} packages in {time.monotonic() - began:.1f} s", file=sys.stderr, flush=True)
        return time.monotonic() - began

    def _go(self, goproxy: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        machine = self._machine
        own = {"GOPROXY": goproxy, "GOSUMDB": self._sumdb, "GOCACHE": str(machine.directory / "gocache")}
        done = subprocess.run(
            machine.go(*arguments),
            cwd=self._work,
            env=machine.settings() | own,
            capture_output=True,
            text=True,
            timeout=LIFE,
            check=False,
        )
        if done.returncode:
            raise BenchFailed(f"go {' '.join(arguments)}: {done.stderr.strip()[-600:]}")
        return done


def build_each_way(machines: Sequence[Machine], project: Project, package: str) -> list[Timed]:
    """Both machines have the modules, and an empty GOCACHE."""
    giver, taker = (Builder(machine, project, package) for machine in machines)
    alone = [taker.build("off")]
    settings = [*common(project), "--swarm", f"lab:{SECRET}", "--module-cache", "off"]
    with machines[0].node(*settings) as colleague, machines[1].node(*settings):
        wait_until(lambda: bool(control(machines[0], "status")["peers"]), 30)
        rows = [Timed("nobody has anything", [giver.build(LOCAL_URL)], alone, giver.compiled)]
        wait_until(lambda: control(machines[0], "status")["build_cache"]["own"]["packages"] > 0, 60, look=1)
        rows.append(
            Timed("after a colleague", [taker.build(LOCAL_URL) for _ in range(ROUNDS)], alone, taker.compiled)
        )
        warm = [[taker.build(proxy, is_cold=False) for proxy in (LOCAL_URL, "off")] for _ in range(WARM_ROUNDS)]
        rows.append(Timed("once more", [one for one, _ in warm], [plain for _, plain in warm], taker.compiled))
        stall = threading.Timer(STALLS_AFTER, os.kill, (colleague.pid, signal.SIGSTOP))
        try:
            rows.append(
                Timed("the colleague stalls", [taker.build(LOCAL_URL, at_start=stall.start)], alone, taker.compiled)
            )
        finally:
            os.kill(colleague.pid, signal.SIGCONT)
    return rows


def table(rows: Sequence[Timed]) -> list[tuple[str, ...]]:
    return [
        ("go build", "median", "rounds", "plain go", "ratio", "packages compiled"),
        *(
            (
                row.way,
                f"{median(row.seconds):.1f} s",
                f"{min(row.seconds):.1f}-{max(row.seconds):.1f}",
                f"{median(row.against):.1f} s",
                f"{median(row.seconds) / median(row.against):.2f}",
                str(row.compiled),
            )
            for row in rows
        ),
    ]
