"""Benchmarks of a link between two processes against a plain TLS connection: throughput and small requests."""

from __future__ import annotations

import json
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from simulations.bench.children import Child
from simulations.bench.table import Row, Target
from simulations.bench.workspace import ROOT, Workspace, python

if TYPE_CHECKING:
    from collections.abc import Iterator

TIMEOUT: Final = 120.0
KINDS: Final = ("node", "plain")


def link_rows(workspace: Workspace) -> list[Row]:
    """Measure both kinds, with the server and the load on separate processors where possible."""
    results: dict[str, list[dict[str, float]]] = {kind: [] for kind in KINDS}
    with _serving(workspace, "node") as node, _serving(workspace, "plain") as plain:
        for _ in range(workspace.plan.load_rounds):
            for kind, port in (("node", node), ("plain", plain)):
                results[kind].append(_load(workspace, kind, port))
    link, baseline = (results[kind] for kind in KINDS)
    megabytes, trips = workspace.plan.link_mb, workspace.plan.link_trips
    return [
        Row(
            "link, bytes/s",
            "B/s",
            _column(link, "bytes_per_s"),
            _column(baseline, "bytes_per_s"),
            Target("≥", 0.4),
            (f"{megabytes} MB in one response; baseline is blocking TLS sockets",),
        ),
        Row(
            "link, requests/s",
            "/s",
            _column(link, "requests_per_s"),
            _column(baseline, "requests_per_s"),
            None,
            (f"{trips} sequential requests of 64 bytes",),
        ),
        Row("link, requests/s, 32 concurrent", "/s", _column(link, "at_once_per_s")),
    ]


def _column(results: list[dict[str, float]], name: str) -> tuple[float, ...]:
    return tuple(result[name] for result in results)


@contextmanager
def _serving(workspace: Workspace, kind: str) -> Iterator[int]:
    """Run a server of this kind for the duration of the block, and yield its port."""
    arguments = python("-m", "simulations.bench.link_peer", "serve", kind, str(workspace.disk))
    environ, cores = workspace.environ(), workspace.server_cores
    with Child(arguments, directory=ROOT, environ=environ, deadline=TIMEOUT * 2, cores=cores) as child:
        yield int(child.read_line("ready "))


def _load(workspace: Workspace, kind: str, port: int) -> dict[str, float]:
    sizes = (str(workspace.plan.link_mb), str(workspace.plan.link_trips))
    command = python("-m", "simulations.bench.link_peer", "load", kind, str(workspace.disk), str(port), *sizes)
    environ, cores = workspace.environ(), workspace.load_cores
    with Child(command, directory=ROOT, environ=environ, deadline=TIMEOUT, cores=cores) as child:
        result: dict[str, float] = json.loads(child.finish())
    return result
