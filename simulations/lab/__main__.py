"""Run real nodes and `go` commands in network namespaces, as root. See simulations/lab/README.md."""

from __future__ import annotations

import argparse
import itertools
import json
import math
import os
import signal
import sys
import tempfile
from contextlib import AbstractContextManager, contextmanager
from dataclasses import asdict, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar

from p2pmods.go.gocmd.run_go import find_go
from simulations.bench.children import BenchFailed
from simulations.bench.plan import FULL
from simulations.bench.remote_upstream import DEFAULT_CACHE
from simulations.bench.upgrade_mirrors import project_upgrade, synthetic_upgrade
from simulations.bench.workspace import ROOT, open_workspace, users_proxy
from simulations.internal_errors import InternalErrors
from simulations.lab import (
    build_cache,
    idle,
    lan_overhead,
    replication_cost,
    simultaneous_start,
    soak,
    upgrade,
)
from simulations.lab.caddy_subsets import make_subsets
from simulations.lab.commute import runner as commute_runner
from simulations.lab.conference import runner as conference
from simulations.lab.conference.program import real_program, tiny_program
from simulations.lab.day import runner as day_runner
from simulations.lab.day.catalog import real_catalog, synthetic_catalog
from simulations.lab.day.company import Via
from simulations.lab.day.git_down import report as git_down_report
from simulations.lab.day.git_down import runner as git_down
from simulations.lab.day.git_down.users import User
from simulations.lab.fault_runner import FaultRunner, format_verdicts
from simulations.lab.faults import FAULTS
from simulations.lab.flash_crowd import FlashCrowd, StormResult
from simulations.lab.machines import Machine, base_environ, running_upstream
from simulations.lab.mirrors import MIRRORS, mirror_named
from simulations.lab.netns import open_lab, unavailable_reason
from simulations.lab.plan import QUICK, LabPlan
from simulations.lab.projects import get_project
from simulations.lab.synthetic_projects import SYNTHETIC_PROJECTS, TINY
from simulations.lab.workshop import crowd as workshop_crowd
from simulations.lab.workshop import matrix
from simulations.lab.workshop.real_course import real_course
from simulations.lab.workshop.student import Laptop
from simulations.lab.workshop.synthetic_course import synthetic_course
from simulations.lab.workshop.venue import Venue, open_venue
from simulations.lab.year import runner as year_runner

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from simulations.bench.upgrade_mirrors import Upgrade
    from simulations.lab.checks import Check
    from simulations.lab.machines import Project
    from simulations.lab.netns import Lab

T = TypeVar("T")

CASES: Final = ("alone", "beside", "direct", "shared", "mesh")
MESH_CASES: Final = ("beside", "mesh")
SWARMS: Final = ("own", "public")
TINY_UPGRADE_MB: Final = 8


def main(arguments: list[str]) -> int:
    """Run a scenario. Return 0 if it was measured, 1 if a measurement failed, and 2 if no lab can run here."""
    options = _parser().parse_args(arguments)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    reason = unavailable_reason()
    if reason is not None:
        print(f"lab: {reason}", file=sys.stderr)
        return 2
    try:
        with tempfile.TemporaryDirectory(prefix="p2pmods-lab-") as scratch:
            return _SCENARIOS[options.scenario](options, options.keep or Path(scratch))
    except (BenchFailed, InternalErrors) as error:
        print(f"lab: {error}", file=sys.stderr)
        return 1


def _flash_crowd(options: argparse.Namespace, base: Path) -> int:
    """Run every case with every kind of upstream, and the mesh cases in every kind of swarm."""
    cases = _chosen(options.only, {case: case for case in CASES})
    mirrors = _chosen(options.mirror, {name: name for name in MIRRORS})
    swarms = _chosen(options.swarm, {name: name for name in SWARMS})
    storms = []
    with _open(options, base) as (lab, project, environ):
        for mirror in [mirror_named(name, base / "mirrors") for name in mirrors]:
            for case in cases:
                for swarm in swarms if case in MESH_CASES else ["none"]:
                    name = f"{case}-{mirror.name}-{swarm}"
                    print(f"lab: {name} …", file=sys.stderr, flush=True)
                    machines = _machines(lab, base / name, {**environ, **mirror.environ}, options.older)
                    runner = FlashCrowd(lab, machines, project, environ, mirror, swarm, options.slower)
                    storms.append(getattr(runner, case)())
    print(_table(storms))
    _write(options, [asdict(storm) for storm in storms])
    return 1 if any(storm.failures for storm in storms) else 0


def _lan_overhead(options: argparse.Namespace, base: Path) -> int:
    options.project, options.uplink = "mixed", lan_overhead.UPLINK_MBIT / options.slower
    options.lan /= options.slower
    with _open(options, base) as (lab, project, environ):
        environ["P2PMODS_LOG"] = "debug" if options.keep else "info"  # Debug logging costs CPU time.

        def crowd(name: str) -> FlashCrowd:
            print(f"lab: {name} …", file=sys.stderr, flush=True)
            machines = _machines(lab, base / name, environ, options.older)
            return FlashCrowd(lab, machines, project, environ, slower=options.slower)

        rounds = [(crowd(f"alone-{i}").alone(), crowd(f"mesh-{i}").mesh()) for i in range(1, options.rounds + 1)]
    print(_aligned(lan_overhead.table(rounds)))
    print(lan_overhead.summary(rounds))
    _write(options, [[asdict(storm) for storm in pair] for pair in rounds])
    return _report_failures([storm for pair in rounds for storm in pair])


def _upgrade(options: argparse.Namespace, base: Path) -> int:
    releases = _releases(options, base)
    project, environ = upgrade.new_release(releases), base_environ(_go())
    with open_lab(options.machines, uplink_mbit=options.uplink, lan_mbit=options.lan) as lab:
        single, machines = (_machines(lab, base / name, environ, options.older) for name in ("alone", "mesh"))
        with running_upstream(lab, project.modules, environ):
            upgrade.install_old_release(releases, [single[0], *machines])
        alone = FlashCrowd(lab, single, project, environ).alone()
        together = FlashCrowd(lab, machines, project, environ).mesh()
    print(_aligned(upgrade.table(alone, together)))
    _write(options, [asdict(alone), asdict(together)])
    is_missed = together.upstream_bytes > upgrade.MAX_RATIO * alone.upstream_bytes
    return _report_failures([alone, together]) or int(is_missed)


def _releases(options: argparse.Namespace, base: Path) -> Upgrade:
    if options.project == TINY:
        return synthetic_upgrade(base / "releases", TINY_UPGRADE_MB)
    with open_workspace(FULL) as workspace:
        proxy = users_proxy(workspace.go, os.environ, options.upstream)
        return project_upgrade(workspace, options.project, proxy, options.cache)


def _replication_cost(options: argparse.Namespace, base: Path) -> int:
    checks = []
    for case in _chosen(options.only, {name: name for name in ("fetch", "idle", "build")}):
        with _open(options, base) as (lab, project, environ):
            machines = _machines(lab, base / case, environ)
            if case == "fetch":
                single = _machines(lab, base / "alone", environ)[0]
                checks += replication_cost.fetch_together(
                    lab, single, machines, _releases(options, base), environ, options.plan
                )
                continue
            with running_upstream(lab, project.modules, environ):
                if case == "idle":
                    checks += replication_cost.measure_idle(machines[:2], project, options.plan)
                else:
                    checks += replication_cost.build_during_copying(
                        machines[0], machines[1], project, options.rounds, options.plan
                    )
    return _report_checks(options, checks)


def _report_checks(options: argparse.Namespace, checks: Sequence[Check]) -> int:
    """Print and save the results, and return the exit status."""
    rows = [("ok" if check.passed else "FAILED", check.name, check.target, check.result) for check in checks]
    print(_aligned([("", "check", "target", "result"), *rows]))
    _write(options, [asdict(check) for check in checks])
    return 0 if all(check.passed for check in checks) else 1


def _report_failures(storms: Sequence[StormResult]) -> int:
    """Print the output of each `go` command that failed, and return the exit status."""
    failures = [failure for storm in storms for failure in storm.failures]
    for failure in failures:
        print(f"FAILED: {failure}")
    return 1 if failures else 0


def _faults(options: argparse.Namespace, base: Path) -> int:
    """Run each fault in a separate lab."""
    options.project = "caddy"
    chosen = _chosen(options.only, {fault.name: fault for fault in FAULTS})
    project, environ = _project(options, base), base_environ(_go())
    runner = FaultRunner(
        make_subsets(project, base / "material"),
        environ,
        base,
        options.machines,
        options.uplink,
        lambda lab, directory: _machines(lab, directory, environ),
    )
    verdicts = runner.run(chosen)
    print(format_verdicts(verdicts))
    _write(options, [asdict(verdict) for verdict in verdicts])
    return 0 if all(verdict.outcome is not None for verdict in verdicts) else 1


def _day(options: argparse.Namespace, base: Path) -> int:
    if options.only == "git-down":
        return _git_down(options, base)
    if options.real:
        catalog = real_catalog(options.cache, os.environ, options.upstream)
    else:
        catalog = synthetic_catalog(base / "catalog", _go())
    plan = day_runner.make_plan(base / "programs", catalog, _go(), options.steps, options.checkout, options.older)
    parts = _chosen(options.only, {name: name for name in ("twin", "outage")})
    plan = replace(plan, episodes=plan.episodes if "twin" in parts else (), has_outage="outage" in parts)
    plan = replace(plan, via=Via(options.private_via))
    if options.users:
        users = {user.value: user for user in User if user is not User.GO_ALONE}
        plan = replace(plan, users=_chosen(options.users, users))
    seeds = range(options.seed, options.seed + options.days)
    if options.tasks:
        tasks = {name: name for name in day_runner.task_names(plan, seeds)}
        plan = replace(plan, tasks=_chosen(options.tasks, tasks))
    days = []
    for day in day_runner.run_days(plan, base, seeds, options.jobs):
        print(day.describe(), flush=True)
        days.append(day)
    print(
        _aligned(day_runner.table(days)), _aligned(day_runner.twin_table(days)), day_runner.summary(days), sep="\n\n"
    )
    _write(options, [asdict(day) for day in days])
    return 1 if any(day.failures for day in days) else 0


def _git_down(options: argparse.Namespace, base: Path) -> int:
    failures = _chosen(options.failures, {name: name for name in git_down.FAILURES})
    paths = _chosen(options.paths, {name: name for name in git_down.PATHS})
    transports = _chosen(options.transports, {name: name for name in git_down.TRANSPORTS})
    users = _chosen(options.users, {user.value: user for user in User})
    if git_down.HOST_UP in failures and User.GO_ALONE not in users:
        users.insert(0, User.GO_ALONE)
    settings = [git_down.Setting(*names) for names in itertools.product(failures, paths, transports)]
    catalog = synthetic_catalog(base / "catalog", _go())
    plan = git_down.make_plan(base / "programs", catalog, _go(), options.checkout, users)
    print(
        "The editor is gopls." if plan.has_gopls else "gopls is not on PATH, so its `go list` command stands for it."
    )
    days = []
    for day in git_down.run_settings(plan, base, settings, options.jobs):
        print(git_down_report.describe(day), flush=True)
        days.append(day)
    print(f"\n{_aligned(git_down_report.table(days))}", flush=True)
    checks = [check for day in days for check in git_down_report.judge(day)]
    _write(options, {"days": [asdict(day) for day in days], "checks": [asdict(check) for check in checks]})
    return 0 if all(check.passed for check in checks) else 1


def _year(options: argparse.Namespace, base: Path) -> int:
    plan = year_runner.make_plan(base / "programs", _go(), options.checkout, options.older, options.oldest)
    years = []
    for year in year_runner.run_years(plan, base, range(options.seed, options.seed + options.years), options.jobs):
        print(year.describe(), flush=True)
        years.append(year)
    print(_aligned(year_runner.table(years)))
    _write(options, [asdict(year) for year in years])
    return 1 if any(year.faults for year in years) else 0


def _commute(options: argparse.Namespace, base: Path) -> int:
    plan = commute_runner.make_plan(base / "programs", _go(), options.checkout)
    weeks = []
    for week in commute_runner.run_weeks(plan, base, range(options.seed, options.seed + options.weeks), options.jobs):
        print(week.describe(), flush=True)
        weeks.append(week)
    print(_aligned(commute_runner.table(weeks)))
    _write(options, [asdict(week) for week in weeks])
    return 1 if any(week.faults for week in weeks) else 0


def _workshop(options: argparse.Namespace, base: Path) -> int:
    rooms = _chosen(options.only, {room.value: room for room in matrix.Room})
    laptops = _chosen(options.laptops, {laptop.value: laptop for laptop in Laptop})
    with _venue(options, base, len(Laptop), math.inf) as venue:
        cells = matrix.Workshop(venue).run(rooms, laptops)
    print(_aligned(matrix.table(cells)))
    _write(options, [asdict(cell) for cell in cells])
    return 1 if any(cell.failures for cell in cells) else 0


def _crowd(options: argparse.Namespace, base: Path) -> int:
    with _venue(options, base, options.students, workshop_crowd.UPLINK_MBIT) as venue:
        checks = workshop_crowd.measure(venue)
    return _report_checks(options, checks)


def _conference(options: argparse.Namespace, base: Path) -> int:
    cases = _chosen(options.only, {case.value: case for case in conference.Case})
    program = real_program(options.cache, options.upstream) if options.real else tiny_program(base, _go())
    checks = conference.run_cases(cases, program, base, _go(), options.attendees, options.checkout)
    return _report_checks(options, checks)


def _venue(options: argparse.Namespace, base: Path, seats: int, uplink_mbit: float) -> AbstractContextManager[Venue]:
    course = real_course(options.cache, options.upstream) if options.real else synthetic_course(base, _go())
    return open_venue(base, course, _go(), seats=seats, uplink_mbit=uplink_mbit, checkout=options.checkout)


def _idle(options: argparse.Namespace, base: Path) -> int:
    results = {}
    for swarm in _chosen(options.swarm, {name: name for name in idle.SWARMS}):
        with _open(options, base / swarm) as (lab, project, environ), running_upstream(lab, project.modules, environ):
            machines = _machines(lab, base / swarm, environ)
            result = idle.measure_idle(machines, project, base / swarm, environ, swarm, options.plan)
        print(f"swarm: {swarm}", _aligned(idle.table(result)), _aligned(idle.node_table(result)), "", sep="\n\n")
        results[swarm] = asdict(result)
    _write(options, results)
    return 0


def _soak(options: argparse.Namespace, base: Path) -> int:
    with open_lab(len(soak.MEMBERS), uplink_mbit=math.inf) as lab:
        checks = soak.run(lab, base, _go(), options.checkout, options.commands, options.minutes, options.plan)
    return _report_checks(options, checks)


def _build_cache(options: argparse.Namespace, base: Path) -> int:
    options.machines, options.uplink = 2, math.inf
    with (
        _open(options, base) as (lab, project, environ),
        running_upstream(lab, project.modules, environ),
        build_cache.with_latency(lab, options.round_trip),
    ):
        rows = build_cache.time_builds(
            _machines(lab, base / "compiled", environ), project, options.package, options.plan
        )
    print(_aligned(build_cache.table(rows)))
    _write(options, [asdict(row) for row in rows])
    return 0


def _simultaneous_start(options: argparse.Namespace, base: Path) -> int:
    options.project, options.uplink = "bigzip", math.inf
    with _open(options, base) as (lab, project, environ):
        alone, together = (_machines(lab, base / name, environ, options.older) for name in ("alone", "together"))
        results = simultaneous_start.compare(lab, alone, together, project)
    print(_aligned(simultaneous_start.table(*results)))
    _write(options, [asdict(result) for result in results])
    return 0


_SCENARIOS: Final = {
    "arrival": _simultaneous_start,
    "compiled": _build_cache,
    "room": _flash_crowd,
    "overhead": _lan_overhead,
    "upgrade": _upgrade,
    "faults": _faults,
    "day": _day,
    "year": _year,
    "commute": _commute,
    "workshop": _workshop,
    "crowd": _crowd,
    "conference": _conference,
    "replication": _replication_cost,
    "quiet": _idle,
    "soak": _soak,
}


def _chosen(only: str | None, known: Mapping[str, T]) -> list[T]:
    """Return the values of `known` that the comma-separated list `only` names, or all of them if it is None."""
    names = list(known) if only is None else only.split(",")
    if unknown := set(names) - set(known):
        raise BenchFailed(f"unknown name {min(unknown)!r} (choose from {', '.join(known)})")
    return [known[name] for name in names]


@contextmanager
def _open(options: argparse.Namespace, base: Path) -> Iterator[tuple[Lab, Project, dict[str, str]]]:
    project = _project(options, base)
    with open_lab(options.machines, uplink_mbit=options.uplink, lan_mbit=options.lan) as lab:
        yield lab, project, base_environ(_go())


def _project(options: argparse.Namespace, base: Path) -> Project:
    if options.project in SYNTHETIC_PROJECTS:
        return SYNTHETIC_PROJECTS[options.project](base / "project")
    return get_project(options.project, options.cache, os.environ, options.upstream)


def _go() -> Path:
    go = find_go(os.environ)
    if go is None:
        raise BenchFailed("cannot find the `go` command")
    return go


def _machines(lab: Lab, base: Path, environ: dict[str, str], older: Path | None = None) -> list[Machine]:
    """Return the lab's machines. If `older` is given, every second one runs the p2pmods in that checkout."""
    checkouts = itertools.cycle([ROOT, older or ROOT])
    numbered = zip(itertools.count(1), lab.hosts, checkouts)
    return [Machine(host, base / f"h{i}", _go(), environ, checkout) for i, host, checkout in numbered]


def _write(options: argparse.Namespace, document: object) -> None:
    if options.json:
        options.json.write_text(json.dumps(document, indent=1) + "\n", encoding="utf-8")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m simulations.lab", description=__doc__)
    add = parser.add_argument
    add("scenario", choices=sorted(_SCENARIOS), nargs="?", default="room", help="run this scenario (default: room)")
    add("--machines", type=int, default=8, metavar="N", help="run N machines (default: 8)")
    add("--uplink", type=float, default=8.0, metavar="MBIT", help="limit the shared uplink, in Mbit/s (default: 8)")
    add(
        "--lan",
        type=float,
        default=math.inf,
        metavar="MBIT",
        help="limit each machine's LAN port, in Mbit/s (default: no limit)",
    )
    add(
        "--project",
        default="caddy",
        help="use caddy (the default), prometheus, bigzip, zip8, mixed, tiny or a MODULE@VERSION with a go.sum",
    )
    add("--rounds", type=int, default=5, metavar="N", help="run N rounds of `overhead` or `replication` (default: 5)")
    add("--package", default="./cmd/caddy", help="build this package in `compiled` (default: %(default)s)")
    add(
        "--round-trip",
        type=float,
        default=1.0,
        metavar="MS",
        help="set the LAN's round-trip time in `compiled` (default: 1)",
    )
    add("--upstream", metavar="LIST", help="download the project from here (default: `go env GOPROXY`)")
    add(
        "--cache",
        type=Path,
        default=DEFAULT_CACHE,
        metavar="DIR",
        help="cache downloaded projects in DIR (default: %(default)s)",
    )
    add(
        "--only",
        metavar="NAME,…",
        help="run only these cases of a scenario that has several (default: all)",
    )
    add(
        "--mirror",
        default="outside",
        metavar="KIND,…",
        help=f"use these kinds of upstream in `room`: {', '.join(MIRRORS)} (default: outside)",
    )
    add(
        "--swarm",
        default="own",
        metavar="KIND,…",
        help="use these kinds of swarm: own (a team), public or, only in `quiet`, both (default: own)",
    )
    add("--seed", type=int, default=1, metavar="N", help="start a random scenario with this seed (default: 1)")
    add("--days", type=int, default=1, metavar="N", help="run `day` with N consecutive seeds (default: 1)")
    add("--years", type=int, default=1, metavar="N", help="run `year` with N consecutive seeds (default: 1)")
    add("--weeks", type=int, default=1, metavar="N", help="run `commute` with N consecutive seeds (default: 1)")
    add("--jobs", type=int, default=1, metavar="N", help="run N seeds or settings at a time (default: 1)")
    add(
        "--steps", type=int, default=day_runner.STEPS, metavar="N", help="do N things in `day` (default: %(default)s)"
    )
    add("--tasks", metavar="NAME,…", help="do only these tasks beside the twin in `day` (default: all)")
    add(
        "--private-via",
        choices=[via.value for via in Via],
        default=Via.NODE,
        help="put the twin's member and one teammate on this route in `day` (default: %(default)s)",
    )
    for flag, names in (
        ("--failures", git_down.FAILURES),
        ("--paths", git_down.PATHS),
        ("--transports", git_down.TRANSPORTS),
    ):
        add(flag, metavar="KIND,…", help=f"use these in `day --only git-down`: {', '.join(names)} (default: all)")
    add(
        "--users",
        metavar="KIND,…",
        help=f"use these in `day --only git-down`: {', '.join(User)} (default: all);"
        " in other days, the seeds take them in turn, instead of --private-via",
    )
    add("--real", action="store_true", help="use real modules in `day`, `workshop`, `crowd` or `conference`")
    add("--laptops", metavar="KIND,…", help=f"use these laptops in `workshop`: {', '.join(Laptop)} (default: all)")
    add("--students", type=int, default=30, metavar="N", help="run N students in `crowd` (default: %(default)s)")
    add("--attendees", type=int, default=12, metavar="N", help="run N attendees in `conference` (default: 12)")
    add(
        "--checkout",
        type=Path,
        default=ROOT,
        metavar="DIR",
        help="run the p2pmods in DIR in `day`, `year`, `commute`, `workshop`, `crowd`, `conference` or `soak`"
        " (default: this one)",
    )
    add("--commands", type=int, default=3000, metavar="N", help="run N commands in `soak` (default: %(default)s)")
    add("--minutes", type=float, default=60, metavar="N", help="spread `soak` over N minutes (default: %(default)s)")
    add("--oldest", type=Path, metavar="DIR", help="like --older in `year`, for a version that keeps no last copies")
    nodes = parser.add_mutually_exclusive_group()
    nodes.add_argument(
        "--older", type=Path, metavar="DIR", help="run the p2pmods checkout in DIR on some of the machines"
    )
    nodes.add_argument(
        "--slower",
        type=float,
        default=1.0,
        metavar="FACTOR",
        help="slow the nodes' clocks by FACTOR in `room` and `overhead`, to emulate more CPU cores (default: 1)",
    )
    add(
        "--quick",
        dest="plan",
        action="store_const",
        const=QUICK,
        default=LabPlan(),
        help="shorten `quiet`, `replication`, `soak` and `compiled`, which makes their figures meaningless",
    )
    add("--keep", type=Path, metavar="DIR", help="keep each machine's files and logs in DIR")
    add("--json", type=Path, metavar="FILE", help="also write all results to FILE")
    return parser


def _table(storms: Sequence[StormResult]) -> str:
    alone = {storm.mirror: storm.seconds for storm in storms if storm.way == "one node alone"}
    direct = {storm.mirror: storm.requests for storm in storms if storm.way == "everyone direct"}
    headings = "case", "upstream", "swarm", "time", "/ alone", "/ bound", "upstream requests", "/ direct"
    rows = [(*headings, "zip copies", "metadata copies", "upstream MB", "CPU", "")]
    for storm in storms:
        ratio = f"{storm.seconds / alone[storm.mirror]:.2f}" if storm.mirror in alone else ""
        megabytes = f"{storm.upstream_bytes / 1e6:.1f}"
        remark = "VOID: CPU-bound" if storm.is_void else ""
        if storm.failures:
            remark = f"{len(storm.failures)} FAILED: {storm.failures[0].splitlines()[-1][:150]}"
        row = (
            storm.way,
            storm.mirror,
            storm.swarm,
            f"{storm.seconds:.1f} s",
            ratio,
            f"{storm.seconds / storm.bound:.2f}",
            str(storm.requests),
            f"{storm.requests / direct[storm.mirror]:.2f}" if storm.mirror in direct else "",
            f"{storm.copies:.3f}",
            f"{storm.small_copies:.2f}",
        )
        rows.append((*row, megabytes, f"{storm.cpu:.0%}", remark))
    return _aligned(rows)


def _aligned(rows: Sequence[tuple[str, ...]]) -> str:
    widths = [max(len(row[i]) for row in rows) for i in range(len(rows[0]))]
    return "\n".join("  ".join(map(str.ljust, row, widths)).rstrip() for row in rows)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
