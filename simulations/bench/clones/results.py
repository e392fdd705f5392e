"""What was measured on each side, and the tables that compare the sides."""

from __future__ import annotations

import sys
import time
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import printable
from simulations.bench.clones.commands import GO_GET, NEWCOMER, PRIVATE_UPGRADE
from simulations.bench.clones.purposes import PURPOSES, kind_of_file
from simulations.bench.table import align

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping, Sequence

    from simulations.bench.clones.purposes import Purposes
    from simulations.bench.process_usage import ProcessUsage
    from simulations.bench.request_log import Event

ALONE: Final = "go"
RIVAL: Final = "rival"
NODE: Final = "p2pmods"
OTHER: Final = "other"
_REPEATED: Final = "Zips downloaded again"
_KINDS: Final = ("zip", "toolchain", "range", "mod", "info", "list/latest", "lookup", "tile", "probe", "other")


@dataclass(frozen=True, slots=True)
class Traffic:
    """The upstream's requests and the bytes of its response bodies by kind, the bytes by path, and the 404s."""

    requests: Counter[str] = field(default_factory=Counter)
    sizes: Counter[str] = field(default_factory=Counter)
    files: Counter[str] = field(default_factory=Counter)
    not_found: set[str] = field(default_factory=set)

    @classmethod
    def of(cls, events: Iterable[Event]) -> Traffic:
        traffic = cls()
        methods = defaultdict(list)  # of the unanswered requests for each path
        for event in events:
            if event.is_request:
                methods[event.path].append(event.kind)
            elif event.kind == "DONE":
                kind = "probe" if methods[event.path].pop() == "PROBE" else _kind_of(event)
                traffic.requests[kind] += 1
                traffic.sizes[kind] += event.size
                traffic.files[event.path] += event.size
                if event.status == "404":
                    traffic.not_found.add(event.path)
        return traffic


def _kind_of(response: Event) -> str:
    return "range" if response.status == "206" else kind_of_file(response.path)


def charged_to(client: str, events: Sequence[Event]) -> list[Event]:
    """Return the events of `client`, and all others for the files that it did not get whole from the upstream.

    A teammate may have downloaded those in its place.
    """
    whole = {event.path for event in events if event.client == client and event.status == "200" and event.size}
    return [event for event in events if event.client == client or event.path not in whole]


@dataclass(frozen=True, slots=True)
class NodeCost:
    """A node's costs up to the outage, in seconds and bytes."""

    cpu: float  # including its children
    usage: ProcessUsage
    disk: int  # without the files that it shares with Go's cache
    used_zips: int  # those in Go's cache
    duplicate_zips: int
    from_peers: int
    last_download: float  # since `git fetch`


@dataclass(frozen=True, slots=True)
class Outcome:
    """One side's results. `errors` has every command of the outage, with "" if it worked."""

    errors: Mapping[str, str]
    work_with_run: Collection[str]  # the failed commands that work after `p2pmods run --`
    traffic: Traffic  # that is charged to the developer
    own_bytes: int  # the part of it that the developer's laptop downloaded
    office: Traffic  # of all laptops
    leaks: int  # the files that they have requested from the upstream, and that name a private module
    node: NodeCost | None


def format_outcomes(outcomes: Mapping[str, Outcome]) -> str:
    """Return the summary, the traffic by kind, and each side's failures."""
    requests, sizes, failures = {}, {}, []
    for side, outcome in outcomes.items():
        requests[side] = {kind: f"{outcome.traffic.requests[kind]:,}" for kind in _KINDS}
        sizes[side] = {kind: f"{outcome.traffic.sizes[kind] / 1e6:,.1f}" for kind in _KINDS}
        notes = dict.fromkeys(outcome.work_with_run, " (works with `p2pmods run --`)")
        failed = [f"{command}{notes.get(command, '')}: {error}" for command, error in outcome.errors.items() if error]
        failures.append(format_list(f"Commands that fail with {side}", failed))
    summary = {side: _summary(outcome, outcomes.get(RIVAL)) for side, outcome in outcomes.items()}
    return "\n\n".join([_table("", summary), _table("Requests", requests), _table("MB", sizes), *failures])


def format_excess(nodes: Mapping[str, Traffic], rival: Traffic, purposes: Purposes) -> str:
    """Return a table of what the nodes' bytes beyond the rival's were for. Its rows add up to the difference."""
    columns = {}
    for side, traffic in nodes.items():
        sizes = dict.fromkeys((*PURPOSES, _REPEATED), 0)
        for path, size in (traffic.files - rival.files).items():
            is_repeated = rival.files[path] and path.endswith(".zip")
            sizes[_REPEATED if is_repeated else purposes.of(path).name] += size
        sizes["Downloaded only by the rival"] = -(rival.files - traffic.files).total()
        sizes["Total"] = sum(sizes.values())
        columns[side] = {name: f"{size / 1e6:,.1f}" for name, size in sizes.items()}
    return _table("MB beyond the rival's", columns)


def format_files(sides: Mapping[str, Traffic], purposes: Purposes) -> str:
    """Return tab-separated lines with each file's purpose and each side's bytes, largest first."""
    totals = sum((traffic.files for traffic in sides.values()), Counter[str]())
    rows = [["file", "purpose", "listed in", *sides]]
    for path, _ in totals.most_common():
        rows.append([path, *purposes.of(path), *(str(traffic.files[path]) for traffic in sides.values())])
    return "".join("\t".join(row) + "\n" for row in rows)


def format_list(title: str, lines: list[str]) -> str:
    return "\n  ".join([f"{title}: {len(lines)}", *(printable(line, 400) for line in lines)])


def _summary(outcome: Outcome, rival: Outcome | None) -> dict[str, str]:
    errors, size = outcome.errors, outcome.traffic.sizes.total()
    working = sum(not error for error in errors.values())
    cells = {f"Commands that work in an outage, of {len(errors)}": str(working)}
    for name in (GO_GET, PRIVATE_UPGRADE, NEWCOMER):
        results = [not error for command, error in errors.items() if command.endswith(f": {name}")]
        cells[f"  {name}, of {len(results)}"] = str(sum(results))
    cells["Downloaded, MB"] = f"{size / 1e6:,.0f}"
    if rival:
        cells["  relative to the rival"] = f"{size / rival.traffic.sizes.total():.2f}"
    cells["Requests"] = f"{outcome.traffic.requests.total():,}"
    if node := outcome.node:
        teammates_bytes = outcome.office.sizes.total() - outcome.own_bytes
        cells |= {
            "Further commands that work with `p2pmods run --`": str(len(outcome.work_with_run)),
            "Requested files that name a private module": str(outcome.leaks),
            "Laptop's downloads from the upstream, MB": f"{outcome.own_bytes / 1e6:,.0f}",
            "Laptop's downloads from the teammate, MB": f"{node.from_peers / 1e6:,.0f}",
            "Teammate's downloads from the upstream, MB": f"{teammates_bytes / 1e6:,.0f}",
            "Used zips that are stored twice": f"{node.duplicate_zips} of {node.used_zips}",
            "Node's CPU time, s": f"{node.cpu:.0f}",
            "Node's peak memory, MiB": f"{node.usage.peak >> 20}",
            "Node's memory before the outage, MiB": f"{node.usage.resident >> 20}",
            "Node's disk space beyond Go's cache, MB": f"{node.disk / 1e6:,.0f}",
            "Time from the fetch to the last download, s": f"{node.last_download:.0f}",
        }
    return cells


def _table(title: str, columns: Mapping[str, Mapping[str, str]]) -> str:
    names = dict.fromkeys(name for column in columns.values() for name in column)
    rows = [[name, *(column.get(name, "") for column in columns.values())] for name in names]
    return align([[title, *columns], *rows])


def progress(text: str) -> None:
    print(f"bench: {time.strftime('%X')} {text} …\n", end="", file=sys.stderr, flush=True)
