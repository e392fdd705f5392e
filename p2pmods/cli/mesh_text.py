"""Texts about the mesh that several commands print."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from p2pmods.cli.output import FailureLine, plural, say, size
from p2pmods.config.machine_names import read_names, short_id, with_names
from p2pmods.errors import printable
from p2pmods.hints import hint

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

MAX_NAMED: Final = 4  # peers in one line
LIVING: Final = ("alive", "suspect", "leaf", "linked")
ALONE: Final = "no other node is there"
SHARED: Final = (
    "gives others what the checksum database proves, and nothing else",
    "asks them for all but what a private pattern matches",
)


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
    """The names of the first peers that have one: `ada-laptop, build-server, 3 more`; "" without any."""
    named = [called(peer) for peer in peers if peer.get("name")][:MAX_NAMED]
    more = len(peers) - len(named)
    return ", ".join([*named, *[f"{more:,} more"] * bool(more)]) if named else ""


def living(peers: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """The peers that are in the mesh now."""
    return [peer for peer in peers if peer["state"] in LIVING]


def mesh_rows(report: dict[str, Any]) -> list[tuple[str, str]]:
    """Rows for `status`: swarm, peers and this node's address; or why there is no mesh."""
    mesh, others = report["mesh"], own_swarms(report)
    if mesh["state"] == "off":
        return [("mesh", f"off: {printable(mesh['problem'] or '')}")]
    rows = [
        (
            "swarm",
            f"{printable(mesh['swarm'])}{', paused: nothing is given or offered' * (mesh['state'] == 'paused')}",
        ),
        ("peers", peers_text(report["peers"], mesh)),
        *(("", text) for text in unreached(mesh)),
        ("found at", f"{printable(report['peer'] or 'nowhere')} ({reach(mesh)})"),
        ("offered", f"{plural(mesh['offered'], 'file')} ({hint('offered')})"),
    ]
    if others:
        rows.append(("joined", f"{others} ({hint('swarm list')})"))
    if mesh.get("reluctance"):
        rows.append(("gives", f"nothing now: {printable(mesh['reluctance'])}"))
    if seed := mesh.get("seed"):
        rows.append(("seed", seed_text(seed)))
    received = mesh["received"]
    return [*rows, ("received", f"{plural(received['files'], 'file')}, {size(received['bytes'])} since the start")]


def own_swarms(report: dict[str, Any]) -> str:
    """The swarms beside that of the settings: `office: 2 members connected`; "" without one."""
    mesh = report["mesh"].get("swarm")
    others = [one for one in report.get("swarms", []) if one["name"] != mesh]  # older nodes know of none
    return ", ".join(f"{printable(one['name'])}: {plural(one['members'], 'member')} connected" for one in others)


def seed_text(seed: dict[str, Any]) -> str:
    """How much a seed has copied and still has to copy, and why it is idle, if so."""
    problem = f"; copies nothing now: {printable(seed['problem'])}" if seed["problem"] else ""
    return f"{plural(seed['copied'], 'module')} copied, {seed['waiting']:,} waiting{problem}"


def alone(mesh: dict[str, Any]) -> str:
    """That there is no other node, and how to find one, unless a configured address did not answer."""
    if mesh.get("unreached"):
        return ALONE
    if mesh.get("mdns", True):
        return f"{ALONE}: one on this network would be found by itself, any other needs --peer HOST"
    return f"{ALONE}: as mDNS is off, name one with --peer HOST"


def peers_text(peers: list[dict[str, Any]], mesh: dict[str, Any]) -> str:
    """How many peers are in the mesh, and how many have left."""
    there = living(peers)
    if not there:
        return alone(mesh)
    gone, names = len(peers) - len(there), names_of(there)
    return f"{len(there)} there{f', {gone} gone' * bool(gone)}{f': {names}' * bool(names)} ({hint('peers')})"


def unreached(mesh: dict[str, Any]) -> list[str]:
    """The configured addresses where no node answers, and why."""
    return [
        f"no node at {printable(one['address'])}: {printable(one['reason'], 300)}"
        for one in mesh.get("unreached", [])
    ]


def reach(mesh: dict[str, Any]) -> str:
    """Whether other nodes can connect to this node."""
    if mesh["role"] == "director":
        return "another node has reached it there"
    return "a leaf in a crowd" if mesh.get("crowded") else "no other node has reached it there yet"
