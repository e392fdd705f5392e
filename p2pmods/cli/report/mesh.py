"""Descriptions of peers, swarms and uploads that several commands print.

In the reports, a director is a node that peers can connect to and that keeps part of the swarm's index of modules.
Every other node is a leaf.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import printable, printable_problem
from p2pmods.base.problems import Code
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.terminal.output import FailureLine, date, echo, labeled, plural
from p2pmods.config.state.saved_names import read_names
from p2pmods.config.values.machine_labels import short_id, with_names
from p2pmods.node.control.health import ONLINE_STATES, UNREACHABLE_PEER_HINT, team_problem
from p2pmods.node.control.nearby_report import connect_command, no_peers_advice
from p2pmods.node.control.verdict import PUBLIC as PUBLIC
from p2pmods.node.control.verdict import teams

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from pathlib import Path

    from p2pmods.base.problems import Problem
    from p2pmods.base.reports.common import SourceReport
    from p2pmods.base.reports.mesh import MeshReport, PeersReport, PeerSummary, SeedReport, SwarmMember, SwarmReport
    from p2pmods.base.reports.status import StatusReport
    from p2pmods.base.reports.team import TeamMember

MAX_PEERS_NAMED: Final = 4  # Maximum number of peers named in one line.
NOT_RUNNING: Final = "the node is not running"

_SOURCE_NAMES: Final = {
    "store": "the cache",
    "module-cache": "Go's module cache",
    "peer": "peers",
    "vcs": "version control",
    "published": "local publishing",
    "import": "imports",
    "bucket": "the bucket",
}
_SINGLE_SOURCE_NAMES: Final = {"peer": "peer", "bucket": "bucket", "published": "published by", "import": "import of"}


def source_name(kind: str) -> str:
    """Return the display name for a source kind in the JSON reports."""
    return _SOURCE_NAMES.get(kind, printable(kind))


def source_text(source: SourceReport) -> str:
    """Describe where and when one file was obtained: `peer ID, 2026-11-25 16:02:07`."""
    kind = _SINGLE_SOURCE_NAMES.get(source["kind"]) or source_name(source["kind"])
    name = "" if source["id"] == kind else printable(source["id"], 500)
    return f"{kind} {name}".rstrip() + f", {date(source['at'])}"


def short_node_id(node_id: str) -> str:
    """Return the abbreviated form of a node ID, for display."""
    return printable(short_id(node_id))


def peer_name(peer: PeerSummary | SwarmMember) -> str:
    """Return the name of a peer in a report, or its short ID if it has no name."""
    return printable(peer.get("name") or short_node_id(peer["node_id"]))


def echo_with_names(lines: Iterable[str], data: Path) -> None:
    """Print `lines`, replacing the node IDs in them with machine names."""
    names = read_names(data)
    for line in lines:
        text = with_names(line, names)
        echo(FailureLine(text) if isinstance(line, FailureLine) else text)


def peer_names_text(peers: Sequence[PeerSummary | SwarmMember]) -> str:
    """Return the first few peer names, as in `ada-laptop, build-server and 3 more`, or "" if no peer has a name."""
    named = [printable(name) for peer in peers if (name := peer.get("name"))][:MAX_PEERS_NAMED]
    more = len(peers) - len(named)
    return ", ".join(named) + f" and {more:,} more" * bool(more) if named else ""


def mesh_off_reason(mesh: MeshReport) -> Problem:
    """Return why peer sharing is off, safe to print."""
    return printable_problem(mesh["problem"])


def online_peers(peers: Sequence[PeerSummary]) -> list[PeerSummary]:
    """Return the peers that are online."""
    return [peer for peer in peers if peer["state"] in ONLINE_STATES]


def swarms_of(report: StatusReport | PeersReport) -> list[SwarmReport]:
    """Return the node's swarms. An older node describes its role and its unreachable peers only in `mesh`."""
    mesh, swarms = report["mesh"], list(report.get("swarms", []))
    if mesh["state"] == "off":
        return swarms
    if not swarms:
        swarms = [{"name": mesh["swarm"], "members": len(online_peers(report["peers"])), "address": None}]
    first: SwarmReport = {"role": mesh["role"], "crowded": mesh.get("crowded", False), **swarms[0]}
    first.setdefault("unreached", mesh.get("unreached", []))
    return [first, *swarms[1:]] if first["name"] == mesh["swarm"] else swarms


def all_peers(report: StatusReport | PeersReport) -> list[PeerSummary]:
    """Return the peers of all swarms, each machine once and with the keys `swarms` and `teammate`.

    An older node lists only the peers of its first swarm in full, and the others as the members of its teams.
    """
    if (peers := report.get("all_peers")) is not None:
        return list(peers)
    found: dict[str, PeerSummary] = {peer["node_id"]: {**peer, "swarms": [peer["swarm"]]} for peer in report["peers"]}
    for team in teams(report.get("swarms", [])):
        for member in team.get("nodes", []):
            node, name = member["node_id"], team["name"]
            peer = found.setdefault(
                node, {"node_id": node, "address": member["address"], "state": "", "swarm": name, "rtt_ms": None}
            )
            peer["name"] = peer.get("name") or member["name"]
            peer["swarms"] = list(dict.fromkeys([*peer.get("swarms", []), name]))
            peer["state"] = peer["state"] if peer["state"] in ONLINE_STATES else "alive"
    return [{**peer, "teammate": peer["swarms"] != [PUBLIC]} for peer in found.values()]


def mesh_rows(report: StatusReport | PeersReport, address: str | None) -> list[tuple[str, str]]:
    """Return the rows for `status --verbose` and `peers`: swarms, peers and addresses, or why sharing is off.

    `address` is this node's address in its first swarm.
    """
    mesh, swarms = report["mesh"], swarms_of(report)
    if mesh["state"] == "off":
        return [("Peer sharing", f"off: {mesh_off_reason(mesh).text}")]
    swarms[0] = {**swarms[0], "address": swarms[0]["address"] or address}
    addresses = [_address_text(swarm, is_named=len(swarms) > 1) for swarm in swarms if swarm["address"]]
    unreachable = dict.fromkeys(line for swarm in swarms for line in unreachable_lines(swarm))
    return [
        *labeled("Swarms" if len(swarms) > 1 else "Swarm", map(_swarm_details, swarms)),
        *labeled("Peers", [peers_text(all_peers(report)), *unreachable]),
        *labeled("Peer address", addresses or ["none"]),
        ("Uploads", uploads_text(mesh)),
        *([("Seed", seed_text(seed))] if (seed := mesh.get("seed")) else []),
    ]


def _swarm_details(swarm: SwarmReport) -> str:
    if swarm["name"] == PUBLIC:
        return swarm_text(PUBLIC)
    patterns = swarm.get("patterns")
    private = f"; private modules: {printable(patterns, 300)}" if patterns else ""
    return f"{swarm_text(swarm['name'])}: {teammates_text(swarm)}{private}"


def _address_text(swarm: SwarmReport, *, is_named: bool) -> str:
    details = [printable(swarm["name"])] * is_named + ([reachability_text(swarm)] if "role" in swarm else [])
    return f"{printable(swarm['address'] or '')} ({'; '.join(details)})"


def mesh_advice(report: StatusReport | PeersReport) -> list[str]:
    """Return what the user can do about the state that `mesh_rows` shows."""
    mesh, swarms, advice = report["mesh"], swarms_of(report), []
    if mesh["state"] == "off":
        return [mesh_off_reason(mesh).hint]
    if mesh["state"] == "paused":
        advice.append(resume_hint())
    has_mdns: bool = mesh.get("mdns", True)
    if problems := list(filter(None, map(team_problem, teams(swarms)))):
        advice += [problem.hint for problem in problems]
    elif any(map(unreachable_lines, swarms)):
        advice.append(UNREACHABLE_PEER_HINT)
    elif not online_peers(all_peers(report)):
        command = connect_command(report)
        advice.append(
            no_peers_advice(public_address(swarms), command)
            if has_mdns
            else f"run `{command}` to connect to a peer, since mDNS discovery is off"
        )
    return list(dict.fromkeys([*advice, *nearby_hints(report)]))


def public_address(swarms: Iterable[SwarmReport]) -> str | None:
    """Return this node's address in the public swarm, if it has one."""
    return next((swarm["address"] for swarm in swarms if swarm["name"] == PUBLIC), None)


def nearby_hints(report: StatusReport | PeersReport) -> list[str]:
    """Return the advice for a node that shares nearby and has found nobody there."""
    nearby = report.get("nearby")
    if nearby is None or not nearby["active"] or nearby["peers"]:
        return []
    return [no_peers_advice(public_address(swarms_of(report)), connect_command(report))]


def resume_hint() -> str:
    """Return the advice for a node whose uploads are paused."""
    return f"resume uploads with `{suggest('resume')}`"


def swarm_text(name: str) -> str:
    """Return a swarm's name and who can join it."""
    return "public (open to any node that can reach this one)" if name == PUBLIC else f"{printable(name)} (team)"


def teammates_text(team: SwarmReport) -> str:
    """Describe who is online in a team: `2 teammates online (ada-laptop, build-server)`."""
    names = peer_names_text(team.get("nodes", []))
    count = plural(team["members"], "teammate") if team["members"] else "no teammates"
    offline = len(team.get("offline", []))
    text = f"{count} online{f' ({names})' * bool(names)}{f', {offline:,} offline' * bool(offline)}"
    return "; ".join([text, *_not_uploading_texts(team.get("nodes", []))])


def _not_uploading_texts(peers: Sequence[PeerSummary | SwarmMember]) -> list[str]:
    """Name the first few teammates that are online but cannot supply modules, each with the reason."""
    texts = [
        f"{peer_name(peer)} is not uploading ({printable(reason)})"
        for peer in peers
        if (reason := peer.get("not_uploading"))
    ]
    more = texts[MAX_PEERS_NAMED:]
    return texts[:MAX_PEERS_NAMED] + [f"{len(more):,} more not uploading"] * bool(more)


def state_text(state: str, peer: PeerSummary | TeamMember) -> str:
    """Return a peer's displayed `state`, and why it is not uploading if it is not."""
    return f"{state}, not uploading ({printable(reason)})" if (reason := peer.get("not_uploading")) else state


def uploads_text(mesh: MeshReport) -> str:
    """Describe whether the node uploads to peers and, if not, why."""
    if mesh["state"] == "paused":
        return "paused"
    if reason := mesh.get("reluctance"):
        is_spared = mesh.get("code") == Code.LAST_RESORT
        state = "only to teammates that have no other source" if is_spared else "suspended"
        return f"{state} ({printable(reason)})"
    return f"on ({plural(mesh['offered'], 'file')} offered to peers)"


def seed_text(seed: SeedReport) -> str:
    """Describe how much a seed has copied and has queued, and why it is suspended if it is."""
    problem = f" (suspended: {printable_problem(seed['problem']).text})" if seed["problem"] else ""
    return f"{plural(seed['copied'], 'module')} copied, {seed['waiting']:,} queued{problem}"


def peers_text(peers: Sequence[PeerSummary]) -> str:
    """Describe how many peers are online, how many of those are teammates if only some are, and how many are not."""
    online = online_peers(peers)
    offline, names = len(peers) - len(online), peer_names_text(online)
    parts = [f"{len(online) or 'none'} online{f' ({names})' * bool(names)}"]
    if 0 < (teammates := sum(peer.get("teammate", False) for peer in online)) < len(online):
        parts.append(f"including {plural(teammates, 'teammate')}")
    text = ", ".join(parts + [f"{offline} offline"] * bool(offline))
    return "; ".join([text, *_not_uploading_texts(online)])


def unreachable_lines(mesh: MeshReport | SwarmReport) -> list[str]:
    """Describe each configured peer address that the node cannot connect to, with the reason."""
    return [
        f"cannot connect to peer {printable(entry['address'])}: {printable_problem(entry['reason'], 300).text}"
        for entry in mesh.get("unreached", [])
    ]


def reachability_text(swarm: SwarmReport) -> str:
    """Describe whether the other nodes of a swarm can connect to this node."""
    if swarm["role"] == "director" and swarm["members"]:
        return "reachable by peers"
    if swarm.get("crowded"):
        return "reachability not checked, because the swarm is large"
    return "no incoming connection yet"
