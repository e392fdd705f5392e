"""Compare `go` alone, `go mod download` and a node on local clones, online and in an outage. Needs root on Linux."""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from simulations.bench.children import BenchFailed
from simulations.bench.clones.commands import Command, download_command, outage_commands
from simulations.bench.clones.history import Clone
from simulations.bench.clones.laptops import Scenario, measure
from simulations.bench.clones.mirror import GrowingMirror
from simulations.bench.clones.results import ALONE, NODE, OTHER, RIVAL, format_list, format_outcomes, progress
from simulations.bench.plan import FULL
from simulations.bench.remote_upstream import DEFAULT_CACHE
from simulations.bench.workspace import ROOT, Workspace, open_workspace, users_proxy
from simulations.lab.netns import unavailable_reason

if TYPE_CHECKING:
    from collections.abc import Iterable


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
    add("--only", action="append", choices=(ALONE, RIVAL, NODE, OTHER), help="measure only this laptop (repeatable)")
    add("--other", type=_absolute, metavar="DIR", help="also measure the node of the checkout DIR")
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
    clones = [Clone.at(path) for path in options.clones]
    proxy = users_proxy(workspace.go, os.environ, options.upstream)
    mirror = GrowingMirror(workspace, proxy, options.cache / "clones")
    with mirror.locked():
        progress("running new commands on the control")
        commands = _working_online(mirror, (command for clone in clones for command in outage_commands(clone)))
        downloads = _working_online(mirror, map(download_command, clones))
        progress("filling the mirror")
        mirror.fill(clones)
    scenario = Scenario(clones, commands, downloads, mirror.modules, proxy.gosumdb)
    checkouts = {NODE: ROOT, OTHER: options.other}
    outcomes = {side: measure(workspace, scenario, side, checkouts.get(side), options.logs) for side in options.only}
    print(format_outcomes(outcomes), end="\n\n", flush=True)
    not_found = {path for outcome in outcomes.values() for path in outcome.traffic.not_found}
    with mirror.locked():
        gaps = mirror.fill_gaps(not_found)
    unavailable = sorted(path for path in not_found.difference(gaps) if path.endswith(".zip"))
    print(format_list("Requested zips that the real upstream did not serve either", unavailable), end="\n\n")
    print(format_list("Requests that failed only because the mirror lacked the file", gaps))
    if gaps:
        raise BenchFailed("the mirror was incomplete and has been filled, so run the benchmark again")


def _working_online(mirror: GrowingMirror, commands: Iterable[Command]) -> list[Command]:
    """Return what works of these commands on the control, and print the rest."""
    counted = []
    for command in commands:
        working, errors = mirror.control(command)
        if errors:
            print(format_list(f"{command}: steps that fail online and do not count", errors), end="\n\n", flush=True)
        if working.lines:
            counted.append(working)
    return counted


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Stop the node and remove the namespaces.
    sys.exit(main(sys.argv[1:]))
