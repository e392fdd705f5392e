"""Every member of a large team publishes a private module, which another member downloads at once.

The team has no Git host and no upstream, so each module exists only on its author's machine. The last machine accepts
no connections. The members run only `init`, `join`, `publish` and `go`.
"""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from statistics import median
from typing import TYPE_CHECKING, Final

from simulations.bench.workspace import ROOT
from simulations.lab.machines import base_environ
from simulations.lab.office import Check
from simulations.lab.team_setup import find_invite
from simulations.lab.workstation import TEAM, Workstation

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from simulations.lab.netns import Lab

PATTERN: Final = "git.corp.example/team"
JOINS_AT_ONCE: Final = 4
UNPLUGGED: Final = 3  # Machines that drop off the network before the last downloads.


def publish_and_download(lab: Lab, base: Path, go: Path, older: Path | None) -> list[Check]:
    """Run the scenario. If `older` is given, every fifth machine runs the p2pmods in that checkout."""
    with ExitStack() as stack:
        machines = []
        for number, host in enumerate(lab.hosts, start=1):
            stack.callback(host.kill_processes)
            checkout = older if older and number % 5 == 0 else ROOT
            machines.append(Workstation(host, base / f"m{number}", go, base_environ(go), checkout))
        lab.cut_uplink()
        lab.admit_replies_only(machines[-1].host)
        invite = find_invite(machines[0].p2pmods("init", TEAM, "--private", PATTERN, "--yes"))
        with ThreadPoolExecutor(JOINS_AT_ONCE) as pool:
            list(pool.map(lambda machine: machine.p2pmods("join", invite, "--yes"), machines[1:]))
        readers = [machine for machine in machines if machine.checkout == ROOT]
        checks = _exchange("all online", machines, readers, "v1.0.0")
        unplugged = machines[1 : 1 + UNPLUGGED]
        for machine in unplugged:
            lab.isolate(machine.host)
        online = [machine for machine in readers if machine not in unplugged]
        return checks + _exchange(f"{UNPLUGGED} just unplugged", online[-6:], online, "v1.0.1")


def _exchange(name: str, authors: Sequence[Workstation], readers: Sequence[Workstation], version: str) -> list[Check]:
    """Let each author publish a version, and a different reader download it with a single `go` command."""
    seconds = []
    failures = []
    for number, author in enumerate(authors):
        others = [reader for reader in readers if reader is not author]
        reader = others[(number + len(others) // 2) % len(others)]
        path = f"{PATTERN}/{author.name}"
        work = author.directory / version
        work.mkdir()
        (work / "go.mod").write_text(f"module {path}\n\ngo 1.21\n")
        (work / "lib.go").write_text(f"package lib // {version}\n")
        author.shell("git init -q && git add -A && git commit -qm lib", work)
        author.p2pmods("publish", version, program=work)
        query = "latest" if number % 2 else version
        start = time.monotonic()
        done = reader.shell(f"go mod download -json {path}@{query}", reader.directory, check=False)
        seconds.append(time.monotonic() - start)
        if done.returncode or f'"Version": "{version}"' not in done.stdout:
            failures.append(f"{reader.name} from {author.name}: {done.stdout.strip()[-400:]}")
    times = f"{median(seconds):.1f} s, {max(seconds):.1f} s"
    return [
        Check.of(f"{name}: downloads", len(authors) - len(failures), len(authors)),
        Check.of(f"{name}: median and longest time", times, "", passed=True),
        *(Check.of(f"{name}: failure", failure, "none") for failure in failures),
    ]
