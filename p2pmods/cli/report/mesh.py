"""Descriptions of peers, swarms and uploads that several commands print.

In the reports, a director is a node that peers can connect to and that keeps part of the swarm's index of modules.
Every other node is a leaf.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.cli.terminal.output import FailureLine, date, echo, labeled, plural, split_hint
from p2pmods.config.machine_names import read_names, short_id, with_names
from p2pmods.errors import printable
from p2pmods.suggested_commands import suggest

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from pathlib import Path

    from p2pmods.reports.common import SourceReport
    from p2pmods.reports.mesh import MeshReport, PeersReport, PeerSummary, SeedReport
    from p2pmods.reports.status import StatusReport

MAX_PEERS_NAMED: Final = 4  # Maximum number of peers named in one line.
ONLINE_STATES: Final = ("alive", "suspect", "leaf", "linked")
PUBLIC: Final = "public"
NOT_RUNNING: Final = "the node is not running"
UNREACHABLE_PEER_HINT: Final = (
    "check that `p2pmods status` on that machine shows this peer address, and that its firewall allows the port"
)
_SOURCE_NAMES: Final = {
    "store": "the cache",
    "module-cache": "Go's module cache",
    "peer": "peers",
    "vcs": "version control",
    "published": "local publishing",
    "import": "imports",
}
_SINGLE_SOURCE_NAMES: Final = {"peer": "peer", "published": "published by", "import": "import of"}


def start_hint() -> str:
    """Return the advice for a node that is not running."""
    return f"start it with `{suggest('up')}`"


def source_name(kind: str) -> str:
    """Return the display name for a source kind in the JSON reports."""
    return _SOURCE_NAMES.get(kind, printable(kind))


def source_text(source: SourceReport) -> str:
    """Describe where and when one file was obtained: `peer ID, 2026-11-25 16:02:07`."""
    kind = _SINGLE_SOURCE_NAMES.get(source["kind"]) or source_name(source["kind"])
    return f"{kind} {printable(source['id'], 500)}".rstrip() + f", {date(source['at'])}"


def short_node_id(node_id: str) -> str:
    """Return the abbreviated form of a node ID, for display."""
    return printable(short_id(node_id))


def peer_name(peer: PeerSummary) -> str:
    """Return the name of a peer in a report, or its short ID if it has no name."""
    return printable(peer.get("name") or short_node_id(peer["node_id"]))


def echo_with_names(lines: Iterable[str], data: Path) -> None:
    """Print `lines`, replacing the node IDs in them with machine names."""
    names = read_names(data)
    for line in lines:
        text = with_names(line, names)
        echo(FailureLine(text) if isinstance(line, FailureLine) else text)


def peer_names_text(peers: Sequence[PeerSummary]) -> str:
    """Return the first few peer names, as in `ada-laptop, build-server and 3 more`, or "" if no peer has a name."""
    named = [printable(name) for peer in peers if (name := peer.get("name"))][:MAX_PEERS_NAMED]
    more = len(peers) - len(named)
    return ", ".join(named) + f" and {more:,} more" * bool(more) if named else ""


def online_peers(peers: Sequence[PeerSummary]) -> list[PeerSummary]:
    """Return the peers that are online."""
    return [peer for peer in peers if peer["state"] in ONLINE_STATES]


def mesh_rows(report: StatusReport | PeersReport, address: str | None) -> list[tuple[str, str]]:
    """Return the rows for `status` and `peers`: swarms, peers and this node's `address`, or why sharing is off."""
    mesh = report["mesh"]
    if mesh["state"] == "off":
        return [("Peer sharing", f"off: {split_hint(mesh['problem'] or '')[0]}")]
    return [
        ("Swarm", swarm_text(mesh["swarm"])),
        *labeled("Teams", team_lines(report)),
        *labeled("Peers", [peers_text(report["peers"]), *unreachable_lines(mesh)]),
        ("Peer address", f"{printable(address)} ({reachability_text(mesh)})" if address else "none"),
        ("Uploads", uploads_text(mesh)),
        *([("Seed", seed_text(seed))] if (seed := mesh.get("seed")) else []),
    ]


def mesh_advice(report: StatusReport | PeersReport) -> list[str]:
    """Return what the user can do about the state that `mesh_rows` shows."""
    mesh, advice = report["mesh"], []
    if mesh["state"] == "off":
        return [split_hint(mesh["problem"] or "")[1]]
    if mesh["state"] == "paused":
        advice.append(resume_hint())
    has_mdns: bool = mesh.get("mdns", True)
    if unreachable_lines(mesh):
        advice.append(UNREACHABLE_PEER_HINT)
    elif not online_peers(report["peers"]) and has_mdns:
        advice.append("start p2pmods on another machine on this LAN, or connect to one elsewhere with `--peer HOST`")
    elif not online_peers(report["peers"]):
        advice.append("restart the node with `--peer HOST` to connect to a peer, since mDNS discovery is off")
    return advice


def resume_hint() -> str:
    """Return the advice for a node whose uploads are paused."""
    return f"resume uploads with `{suggest('resume')}`"


def swarm_text(name: str) -> str:
    """Return a swarm's name and who can join it."""
    return "public (open to any node that can reach this one)" if name == PUBLIC else f"{printable(name)} (team)"


def team_lines(report: StatusReport | PeersReport) -> list[str]:
    """Describe the swarms other than the one in the `swarm` setting, each as `office (2 teammates online)`."""
    first_swarm: str | None = report["mesh"].get("swarm")
    # Older nodes omit the key.
    others = [swarm for swarm in report.get("swarms", []) if swarm["name"] != first_swarm]
    return [f"{printable(swarm['name'])} ({plural(swarm['members'], 'teammate')} online)" for swarm in others]


def uploads_text(mesh: MeshReport) -> str:
    """Describe whether the node uploads to peers and, if not, why."""
    if mesh["state"] == "paused":
        return "paused"
    if reason := mesh.get("reluctance"):
        return f"suspended ({printable(reason)})"
    return f"on ({plural(mesh['offered'], 'file')} offered to peers)"


def seed_text(seed: SeedReport) -> str:
    """Describe how much a seed has copied and has queued, and why it is suspended if it is."""
    problem = f" (suspended: {split_hint(seed['problem'])[0]})" if seed["problem"] else ""
    return f"{plural(seed['copied'], 'module')} copied, {seed['waiting']:,} queued{problem}"


def peers_text(peers: Sequence[PeerSummary]) -> str:
    """Describe how many peers are online and offline."""
    online = online_peers(peers)
    offline, names = len(peers) - len(online), peer_names_text(online)
    return f"{len(online) or 'none'} online{f' ({names})' * bool(names)}{f', {offline} offline' * bool(offline)}"


def unreachable_lines(mesh: MeshReport) -> list[str]:
    """Describe each configured peer address that the node cannot connect to, with the reason."""
    return [
        f"cannot connect to peer {printable(entry['address'])}: {split_hint(entry['reason'], 300)[0]}"
        for entry in mesh.get("unreached", [])
    ]


def is_large_swarm(mesh: MeshReport) -> bool:
    """Report whether the swarm is so large that only some of its reachable nodes are directors."""
    return mesh.get("crowded", False)


def reachability_text(mesh: MeshReport) -> str:
    """Describe whether other nodes can connect to this node."""
    if mesh["role"] == "director":
        return "reachable by peers"
    return (
        "reachability not checked, because the swarm is large"
        if is_large_swarm(mesh)
        else "no incoming connection yet"
    )
