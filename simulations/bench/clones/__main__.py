"""Compare `go` alone, a careful rival and a node on closed-source copies of local clones. Needs root on Linux."""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from simulations.bench.children import BenchFailed
from simulations.bench.clones.commands import Command, outage_commands, rival_commands
from simulations.bench.clones.company import NEW_VERSION, OLD_VERSION, make_private, private_owners, publish_libraries
from simulations.bench.clones.history import Clone
from simulations.bench.clones.laptops import are_readable
from simulations.bench.clones.mirror import GrowingMirror
from simulations.bench.clones.office import Scenario, measure_sides
from simulations.bench.clones.purposes import Purposes
from simulations.bench.clones.results import (
    ALONE,
    NODE,
    OTHER,
    RIVAL,
    Outcome,
    format_excess,
    format_files,
    format_list,
    format_outcomes,
    progress,
)
from simulations.bench.plan import FULL
from simulations.bench.remote_upstream import DEFAULT_CACHE
from simulations.bench.workspace import ROOT, Workspace, open_workspace, users_proxy
from simulations.lab.netns import unavailable_reason
from simulations.virtual.git_repos import GitHost

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping


def main(arguments: list[str]) -> int:
    """Return 1 if something could not be measured, or if the mirror was incomplete."""
    options = _parse(arguments)
    try:
        if reason := unavailable_reason():
            raise BenchFailed(reason)
        with open_workspace(FULL) as workspace:
            _run(workspace, options)
    except (BenchFailed, OSError, subprocess.SubprocessError) as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    return 0


def _parse(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m simulations.bench.clones", description=__doc__)
    add = parser.add_argument
    add("clones", nargs="+", type=_absolute, metavar="CLONE", help="read this Git clone, which is not changed")
    add("--only", action="append", choices=(ALONE, RIVAL, NODE, OTHER), help="measure only this side (repeatable)")
    add("--other", type=_absolute, metavar="DIR", help="also measure the node of the checkout DIR")
    add("--wait", type=float, default=300, metavar="SECONDS", help="start the outage this long after the fetch (300)")
    add("--logs", type=_absolute, metavar="DIR", help="keep the logs and the nodes' data in the new directory DIR")
    add("--cache", type=_absolute, default=DEFAULT_CACHE, metavar="DIR", help="keep the mirror in DIR (%(default)s)")
    add("--upstream", metavar="LIST", help="fill the mirror from these proxies (`go env GOPROXY`)")
    options = parser.parse_args(arguments)
    options.only = options.only or [ALONE, RIVAL, NODE, *([OTHER] if options.other else [])]
    if OTHER in options.only and not (options.other and (options.other / "p2pmods/__main__.py").is_file()):
        parser.error("--other must be a checkout of p2pmods")
    if options.logs and options.logs.exists():
        parser.error(f"{options.logs} already exists")
    if len({path.name for path in options.clones}) < len(options.clones):
        parser.error("the clones must have different names")
    return options


def _absolute(path: str) -> Path:
    return Path(path).resolve()


def _run(workspace: Workspace, options: argparse.Namespace) -> None:
    checkouts = {side: {NODE: ROOT, OTHER: options.other}.get(side) for side in options.only}
    workspace.disk.chmod(0o755)
    programs = (Path(sys.executable), workspace.go, *filter(None, checkouts.values()))
    if not are_readable([*programs, workspace.disk, *options.clones]):
        raise BenchFailed("other users must be able to read Python, Go, the checkouts, the clones and TMPDIR")
    proxy = users_proxy(workspace.go, os.environ, options.upstream)
    mirror = GrowingMirror(workspace, proxy, options.cache / "clones")
    scenario = _prepare(workspace, mirror, options.clones, proxy.gosumdb, options.wait)
    outcomes = measure_sides(workspace, scenario, checkouts, options.logs)
    print(format_outcomes(outcomes), end="\n\n", flush=True)
    _report_purposes(outcomes, Purposes(scenario.clones, mirror.tool_zips(scenario.clones)), options.logs)
    _check_mirror(mirror, {path for outcome in outcomes.values() for path in outcome.office.not_found})


def _prepare(workspace: Workspace, mirror: GrowingMirror, paths: list[Path], gosumdb: str, wait: float) -> Scenario:
    progress("making the repositories private")
    host = GitHost(workspace.disk / "git-host")
    origins = workspace.disk / "origins"
    origins.mkdir()
    clones = [make_private(Clone.at(path), origins) for path in paths]
    print(f"GOPRIVATE={','.join(private_owners(clones))}", end="\n\n", flush=True)
    for version in (OLD_VERSION, NEW_VERSION):
        publish_libraries(host, clones, version)
    with mirror.locked():
        progress("running new commands on the control")
        commands = _working_online(mirror, host, (command for clone in clones for command in outage_commands(clone)))
        by_rival = _working_online(mirror, host, (command for clone in clones for command in rival_commands(clone)))
        progress("filling the mirror")
        mirror.fill(clones, host)
        for clone in clones:
            mirror.import_own_modules(clone)
    return Scenario(clones, commands, by_rival, mirror.modules, mirror.own_modules, gosumdb, wait)


def _report_purposes(outcomes: Mapping[str, Outcome], purposes: Purposes, logs: Path | None) -> None:
    nodes = {side: outcome.traffic for side, outcome in outcomes.items() if outcome.node}
    if nodes and RIVAL in outcomes:
        print(format_excess(nodes, outcomes[RIVAL].traffic, purposes), end="\n\n", flush=True)
    if logs:
        sides = {side: outcome.traffic for side, outcome in outcomes.items()}
        (logs / "files.tsv").write_text(format_files(sides, purposes))


def _check_mirror(mirror: GrowingMirror, not_found: set[str]) -> None:
    with mirror.locked():
        gaps = mirror.fill_gaps(not_found)
    unavailable = sorted(path for path in not_found.difference(gaps) if path.endswith(".zip"))
    print(format_list("Requested zips that the real upstream did not serve either", unavailable), end="\n\n")
    print(format_list("Requests that failed only because the mirror lacked the file", gaps))
    if gaps:
        raise BenchFailed("the mirror was incomplete and has been filled, so run the benchmark again")


def _working_online(mirror: GrowingMirror, host: GitHost, commands: Iterable[Command]) -> list[Command]:
    """Return what works of these commands on the control, and print the rest."""
    counted = []
    for command in commands:
        working, errors = mirror.control(command, host)
        if errors:
            print(format_list(f"{command}: steps that fail online and do not count", errors), end="\n\n", flush=True)
        if working.lines:
            counted.append(working)
    return counted


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Stop the node and remove the namespaces.
    sys.exit(main(sys.argv[1:]))
