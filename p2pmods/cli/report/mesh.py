"""Texts about the mesh that several commands print."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from p2pmods.cli.terminal.output import FailureLine, date, labeled, plural, say, split_hint
from p2pmods.config.machine_names import read_names, short_id, with_names
from p2pmods.errors import printable
from p2pmods.hints import hint

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

MAX_NAMED: Final = 4  # peers in one line
LIVING: Final = ("alive", "suspect", "leaf", "linked")
PUBLIC: Final = "public"
NOT_RUNNING: Final = "the node is not running"
UNREACHED_HINT: Final = (
    "check that `p2pmods status` on that machine shows this peer address, and that its firewall allows the port"
)
_SOURCES: Final = {
    "store": "the cache",
    "module-cache": "Go's module cache",
    "peer": "peers",
    "vcs": "version control",
    "published": "local publishing",
    "import": "imports",
}
_ONE_SOURCE: Final = {"peer": "peer", "published": "published by", "import": "import of"}


def start_hint() -> str:
    """Return the advice for a node that is not running."""
    return f"start it with `{hint('up')}`"


def source_name(kind: str) -> str:
    """Translate a kind of source from the JSON reports."""
    return _SOURCES.get(kind, printable(kind))


def source_text(source: dict[str, Any]) -> str:
    """Describe where and when one file was obtained: `peer ID, 2026-11-25 16:02:07`."""
    kind = _ONE_SOURCE.get(source["kind"]) or source_name(source["kind"])
    return f"{kind} {printable(source['id'], 500)}".rstrip() + f", {date(source['at'])}"


def short(node_id: str) -> str:
    """The beginning of a node id, for display."""
    return printable(short_id(node_id))


def called(peer: dict[str, Any]) -> str:
    """What to call a peer of a report: its name, or its short id if it told none."""
    return printable(peer.get("name") or short(peer["node_id"]))


def say_with_names(lines: Iterable[str], data: Path) -> None:
    """Print lines, and call the nodes whose ids they hold by name."""
    names = read_names(data)
    for line in lines:
        text = with_names(line, names)
        say(FailureLine(text) if isinstance(line, FailureLine) else text)


def names_of(peers: list[dict[str, Any]]) -> str:
    """The names of the first peers that have one: `ada-laptop, build-server and 3 more`; "" without any."""
    named = [called(peer) for peer in peers if peer.get("name")][:MAX_NAMED]
    more = len(peers) - len(named)
    return ", ".join(named) + f" and {more:,} more" * bool(more) if named else ""


def living(peers: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """The peers that are in the mesh now."""
    return [peer for peer in peers if peer["state"] in LIVING]


def mesh_rows(report: dict[str, Any], address: str | None) -> list[tuple[str, str]]:
    """Rows for `status` and `peers`: the swarms, the peers, and this node's `address`; or why sharing is off."""
    mesh = report["mesh"]
    if mesh["state"] == "off":
        return [("Peer sharing", f"off: {split_hint(mesh['problem'] or '')[0]}")]
    return [
        ("Swarm", swarm_text(mesh["swarm"])),
        *labeled("Teams", own_swarms(report)),
        *labeled("Peers", [peers_text(report["peers"]), *unreached(mesh)]),
        ("Peer address", f"{printable(address)} ({reach(mesh)})" if address else "none"),
        ("Uploads", uploads_text(mesh)),
        *([("Seed", seed_text(mesh["seed"]))] if mesh.get("seed") else []),
    ]


def mesh_advice(report: dict[str, Any]) -> list[str]:
    """Return what the user can do about the state that `mesh_rows` shows."""
    mesh, advice = report["mesh"], []
    if mesh["state"] == "off":
        return [split_hint(mesh["problem"] or "")[1]]
    if mesh["state"] == "paused":
        advice.append(resume_hint())
    if mesh.get("unreached"):
        advice.append(UNREACHED_HINT)
    elif not living(report["peers"]) and mesh.get("mdns", True):
        advice.append("start p2pmods on another machine on this LAN, or connect to one elsewhere with `--peer HOST`")
    elif not living(report["peers"]):
        advice.append("restart the node with `--peer HOST` to connect to a peer, since mDNS discovery is off")
    return advice


def resume_hint() -> str:
    """Return the advice for a node whose uploads are paused."""
    return f"resume uploads with `{hint('resume')}`"


def swarm_text(name: str) -> str:
    """Name a swarm and say who can be in it."""
    return "public (open to any node that can reach this one)" if name == PUBLIC else f"{printable(name)} (team)"


def own_swarms(report: dict[str, Any]) -> list[str]:
    """The swarms beside that of the settings, each as `office (2 teammates online)`."""
    mesh = report["mesh"].get("swarm")
    others = [one for one in report.get("swarms", []) if one["name"] != mesh]  # older nodes know of none
    return [f"{printable(one['name'])} ({plural(one['members'], 'teammate')} online)" for one in others]


def uploads_text(mesh: dict[str, Any]) -> str:
    """Say whether the node uploads to peers, and why not."""
    if mesh["state"] == "paused":
        return "paused"
    if mesh.get("reluctance"):
        return f"suspended ({printable(mesh['reluctance'])})"
    return f"on ({plural(mesh['offered'], 'file')} offered to peers)"


def seed_text(seed: dict[str, Any]) -> str:
    """How much a seed has copied and still has to copy, and why it is idle, if so."""
    problem = f" (suspended: {split_hint(seed['problem'])[0]})" if seed["problem"] else ""
    return f"{plural(seed['copied'], 'module')} copied, {seed['waiting']:,} queued{problem}"


def peers_text(peers: list[dict[str, Any]]) -> str:
    """How many peers are in the mesh, and how many have left."""
    there = living(peers)
    gone, names = len(peers) - len(there), names_of(there)
    return f"{len(there) or 'none'} online{f' ({names})' * bool(names)}{f', {gone} offline' * bool(gone)}"


def unreached(mesh: dict[str, Any]) -> list[str]:
    """The configured addresses where no node answers, and why."""
    return [
        f"cannot connect to peer {printable(one['address'])}: {split_hint(one['reason'], 300)[0]}"
        for one in mesh.get("unreached", [])
    ]


def reach(mesh: dict[str, Any]) -> str:
    """Whether other nodes can connect to this node."""
    if mesh["role"] == "director":
        return "reachable by peers"
    return (
        "reachability not checked, because the swarm is large"
        if mesh.get("crowded")
        else "no incoming connection yet"
    )
