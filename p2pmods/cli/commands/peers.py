"""`p2pmods peers`, `offered`, `pause` and `resume`: inspect and control the running node's peer sharing."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Final

from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.client.load_settings import data_directory
from p2pmods.cli.report.mesh import (
    NOT_RUNNING,
    mesh_advice,
    mesh_rows,
    online_peers,
    peer_name,
    resume_hint,
    start_hint,
)
from p2pmods.cli.terminal.output import (
    HINT,
    echo,
    echo_json,
    hint_lines,
    plural,
    size,
    split_hint,
    table,
    terminal_width,
)
from p2pmods.errors import UserError, printable

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.reports.common import TrafficReport
    from p2pmods.reports.mesh import OfferedReport, PeerReport, PeersReport

# The displayed form of each peer state. A leaf is a node that keeps no part of the swarm's directory.
_STATES: Final = {
    "alive": "online",
    "leaf": "online",
    "linked": "online",
    "suspect": "unresponsive",
    "dead": "offline",
}


def peers(data: Path | None, *, as_json: bool) -> None:
    """Print the peers. Never starts a node."""
    node = find_node(data_directory(data))
    empty_report: PeersReport = {"mesh": {"state": "off", "problem": NOT_RUNNING}, "peers": []}
    report = empty_report if node is None else node.get("peers")
    if as_json:
        echo_json(report)
        return
    for line in format_peers(report, node.peer if node is not None else None, terminal_width(sys.stdout)):
        echo(line)


def format_peers(report: PeersReport, own_address: str | None, width: int | None = None) -> list[str]:
    """Format the peers report.

    `own_address` is this node's peer address. The table is shortened to fit in `width`.
    """
    mesh, peers = report["mesh"], report["peers"]
    if mesh["state"] == "off" and mesh["problem"] == NOT_RUNNING:
        return ["p2pmods is not running.", *hint_lines(start_hint())]
    lines, advice = table(mesh_rows(report, own_address)), hint_lines(*mesh_advice(report))
    if not peers:
        return [*lines, *advice]
    head = ("PEER", "STATE", "ADDRESS", "LATENCY", "SENT", "RECEIVED", "VERSION")
    ordered = sorted(
        peers, key=lambda peer: (peer not in online_peers(peers), peer["rtt_ms"] is None, peer["rtt_ms"])
    )
    full, brief = (
        [head, *(_peer_row(peer, format_traffic) for peer in ordered)]
        for format_traffic in (_bytes_and_files_text, _bytes_text)
    )
    layouts = table(full), table(brief), table(row[:-1] for row in brief)
    rows = next((rows for rows in layouts if width is None or max(map(len, rows)) <= width), layouts[-1])
    return [*lines, "", *rows, *advice]


def _bytes_and_files_text(counts: TrafficReport) -> str:
    return f"{size(counts['bytes'])} ({plural(counts['files'], 'file')})" if counts["bytes"] else "-"


def _bytes_text(counts: TrafficReport) -> str:
    return size(counts["bytes"]) if counts["bytes"] else "-"


def _peer_row(peer: PeerReport, format_traffic: Callable[[TrafficReport], str]) -> tuple[str, ...]:
    return (
        peer_name(peer),
        _STATES.get(peer["state"], printable(peer["state"])),
        printable(peer["address"] or "-"),
        "-" if peer["rtt_ms"] is None else f"{peer['rtt_ms']:.1f} ms",
        format_traffic(peer["given"]),
        format_traffic(peer["received"]),
        printable(peer.get("version") or "-"),
    )


def offered(data: Path | None, *, as_json: bool) -> None:
    """Print what peers can download from the running node. Raises UserError if no node is running."""
    report = require_running_node(data).get("offered")
    if as_json:
        echo_json(report)
        return
    for line in format_offered(report):
        echo(line)


def format_offered(report: OfferedReport) -> list[str]:
    """Format a line for each offered module version and a total, or the reason why nothing is offered."""
    mesh, files = report["mesh"], report["files"]
    if mesh["state"] == "off":
        problem, advice = split_hint(mesh["problem"] or "")
        return [f"Nothing is offered because peer sharing is off: {problem}.", *hint_lines(advice)]
    if mesh["state"] == "paused":
        return ["Nothing is offered because uploads are paused.", *hint_lines(resume_hint())]
    if reason := mesh.get("reluctance"):
        return [f"Nothing is offered because uploads are suspended ({printable(reason)})."]
    database = printable(mesh["database"])
    if not files:
        return [f"Nothing is offered yet because no cached module has been verified against {database}."]
    kinds: dict[tuple[str, str], list[str]] = {}
    sizes: dict[tuple[str, str], int] = {}
    for file in files:
        module = (file["module"], file["version"])
        kinds.setdefault(module, []).append(file["kind"])
        sizes[module] = sizes.get(module, 0) + file["bytes"]
    rows = [
        (printable("@".join(module)), ", ".join(names).replace("mod", "go.mod"), size(sizes[module]))
        for module, names in kinds.items()
    ]
    modules = sum("zip" in names for names in kinds.values())
    others = len(kinds) - modules
    bare = f" and the go.mod file{'s' * (others > 1)} of {plural(others, 'other version')}" if others else ""
    total = f"{plural(modules, 'module')}{bare} ({size(report['bytes'])})"
    return [*table([("MODULE", "FILES", "SIZE"), *rows]), "", f"Offering {total}, verified against {database}."]


def pause(data: Path | None, *, paused: bool, as_json: bool) -> None:
    """Pause or resume uploads. Raises UserError if no node is running or peer sharing is off."""
    mesh = require_running_node(data).post("pause", {"paused": paused})["mesh"]
    if mesh["state"] == "off":
        problem, advice = split_hint(mesh["problem"] or "")
        failed = f"cannot {'pause' if paused else 'resume'} uploads while peer sharing is off: {problem}"
        raise UserError(f"{failed}{HINT}{advice}" if advice else failed)
    if as_json:
        echo_json({"mesh": mesh})
    elif paused:
        echo("Uploads are paused until you resume them or restart the node. Downloads from peers continue.")
        echo(f"hint: {resume_hint()}")
    else:
        echo("Uploads resumed.")


def require_running_node(data: Path | None) -> RunningNode:
    """Return the node that is running on `data`. Raises UserError if there is none."""
    node = find_node(data_directory(data))
    if node is None:
        raise UserError(f"{NOT_RUNNING}{HINT}{start_hint()}")
    return node
