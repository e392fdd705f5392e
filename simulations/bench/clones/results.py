"""What was measured on each laptop, and the tables that compare the laptops."""

from __future__ import annotations

import sys
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import printable
from simulations.bench.table import align

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from simulations.bench.process_usage import ProcessUsage
    from simulations.bench.request_log import Event

ALONE: Final = "go"
RIVAL: Final = "rival"
NODE: Final = "p2pmods"
OTHER: Final = "other"
_KINDS: Final = ("zip", "toolchain", "range", "mod", "info", "list/latest", "lookup", "tile", "probe", "other")


@dataclass(frozen=True, slots=True)
class Traffic:
    """The upstream's requests and the bytes of its response bodies by kind, and the paths that it did not find."""

    requests: Counter[str] = field(default_factory=Counter)
    sizes: Counter[str] = field(default_factory=Counter)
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
                if event.status == "404":
                    traffic.not_found.add(event.path)
        return traffic


def _kind_of(response: Event) -> str:
    path = response.path
    if response.status == "206":
        return "range"
    if path.startswith("/golang.org/toolchain/") and path.endswith(".zip"):
        return "toolchain"
    if path.endswith(("/@v/list", "/@latest")):
        return "list/latest"
    kind = path.rpartition(".")[2] if "/@v/" in path else path.split("/")[1]
    return kind if kind in _KINDS else "other"


@dataclass(frozen=True, slots=True)
class NodeCost:
    """A node's costs up to the outage, in seconds and bytes."""

    cpu: float  # including its children
    usage: ProcessUsage
    disk: int  # without the files that it shares with Go's cache
    used_zips: int  # those in Go's cache
    duplicate_zips: int
    quiet_after: float  # since `git fetch`


@dataclass(frozen=True, slots=True)
class Outcome:
    """One laptop's results. `errors` has every command of the outage, with "" if it worked."""

    errors: Mapping[str, str]
    traffic: Traffic
    node: NodeCost | None


def format_outcomes(outcomes: Mapping[str, Outcome]) -> str:
    """Return the summary, the traffic by kind, and each laptop's failures."""
    requests, sizes, failures = {}, {}, []
    for side, outcome in outcomes.items():
        requests[side] = {kind: f"{outcome.traffic.requests[kind]:,}" for kind in _KINDS}
        sizes[side] = {kind: f"{outcome.traffic.sizes[kind] / 1e6:,.1f}" for kind in _KINDS}
        failed = [f"{command}: {error}" for command, error in outcome.errors.items() if error]
        failures.append(format_list(f"Commands that fail with {side}", failed))
    summary = {side: _summary(outcome) for side, outcome in outcomes.items()}
    return "\n\n".join([_table("", summary), _table("Requests", requests), _table("MB", sizes), *failures])


def format_list(title: str, lines: list[str]) -> str:
    return "\n  ".join([f"{title}: {len(lines)}", *(printable(line, 400) for line in lines)])


def _summary(outcome: Outcome) -> dict[str, str]:
    working = sum(not error for error in outcome.errors.values())
    cells = {
        f"Commands that work in an outage, of {len(outcome.errors)}": str(working),
        "Downloaded, MB": f"{outcome.traffic.sizes.total() / 1e6:,.0f}",
        "Requests": f"{outcome.traffic.requests.total():,}",
    }
    if node := outcome.node:
        cells |= {
            "Used zips that are stored twice": f"{node.duplicate_zips} of {node.used_zips}",
            "Node's CPU time, s": f"{node.cpu:.0f}",
            "Node's peak memory, MiB": f"{node.usage.peak >> 20}",
            "Node's memory when quiet, MiB": f"{node.usage.resident >> 20}",
            "Node's disk space beyond Go's cache, MB": f"{node.disk / 1e6:,.0f}",
            "Time from the fetch until quiet, s": f"{node.quiet_after:.0f}",
        }
    return cells


def _table(title: str, columns: Mapping[str, Mapping[str, str]]) -> str:
    names = dict.fromkeys(name for column in columns.values() for name in column)
    rows = [[name, *(column.get(name, "") for column in columns.values())] for name in names]
    return align([[title, *columns], *rows])


def progress(text: str) -> None:
    print(f"bench: {text} …", file=sys.stderr, flush=True)
