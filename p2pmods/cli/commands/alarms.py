"""`p2pmods alarms`: list alarms, show what is known of one, and clear them. Through the running node, or on disk."""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from p2pmods.cli.any_node import node_of
from p2pmods.cli.context import NoStore, data_directory
from p2pmods.cli.mesh_text import say_with_names
from p2pmods.cli.output import FailureLine, ago, confirmed, date, note, plural, say, say_json, table
from p2pmods.errors import UsageError, UserError, printable
from p2pmods.fetch.alarm_kinds import name_in, what_happened, what_to_do
from p2pmods.hints import hint

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path


FAILED: Final = 1


def list_alarms(data: Path | None, *, as_json: bool) -> None:
    """Print a line for each alarm that nobody has cleared, the newest last."""
    directory = data_directory(data)
    report = _open_alarms(directory)
    if as_json:
        say_json(report)
    elif not report["alarms"]:
        say("no alarms")
    else:
        rows = ((a["short"], ago(a["since"]), f"{what_happened(a)}: {what_to_do(a)}") for a in report["alarms"])
        say_with_names(map(FailureLine, table(rows)), directory)
        note(f"{hint('alarms show ID')} tells all that is known; {hint('alarms clear ID')} ends one")


def show_alarm(name: str, data: Path | None, *, as_json: bool) -> None:
    """Print all that is known of one alarm, cleared or not."""
    directory = data_directory(data)
    with node_of(directory) as node:
        alarm = node.get("alarms", {"id": name})
    if as_json:
        say_json(alarm)
        return
    say_with_names(human(alarm, directory), directory)


def clear(names: Sequence[str], data: Path | None, *, everything: bool, as_json: bool) -> int:
    """Clear alarms; 1 when one has to stay, as its database is still frozen."""
    if everything == bool(names):
        raise UsageError("clear takes either ID… or --all")
    directory = data_directory(data)
    if everything:
        names = [alarm["id"] for alarm in _open_alarms(directory)["alarms"]]
        if names and not _is_wanted(names):
            raise UserError("nothing was cleared")
    report: dict[str, Any] = {"cleared": [], "cleared_before": [], "frozen": []}
    if names:
        with node_of(directory) as node:
            report = node.post("clear", {"alarms": names})
    if as_json:
        say_json(report)
    else:
        _say_cleared(report, directory)
    for alarm in report["frozen"]:
        database = printable(name_in(alarm["id"]))
        note(
            FailureLine(
                f"p2pmods: {alarm['short']} stays: only you can find out which tree of {database} is right. To go on "
                f"with the one held here, stop the node, delete {directory / 'sumdb' / database / 'frozen.json'} and "
                "clear this again"
            )
        )
    return FAILED if report["frozen"] else 0


def _say_cleared(report: dict[str, Any], data: Path) -> None:
    for alarm in report["cleared_before"]:
        say(f"{alarm['short']} was cleared before")
    for alarm in report["cleared"]:
        if alarm["id"].startswith("poisoned:"):
            say(f"{printable(name_in(alarm['id']), 500)} is allowed again")
    if report["cleared"]:
        say(f"{plural(len(report['cleared']), 'alarm')} cleared; the evidence stays in {data / 'evidence'}")
    elif not report["cleared_before"] and not report["frozen"]:
        say("no alarms")


def _is_wanted(ids: Sequence[str]) -> bool:
    """Ask on a terminal; without one, the command line has said it."""
    if not sys.stdin.isatty():
        return True
    poisoned = sum(name.startswith("poisoned:") for name in ids)
    allow = f" and allow {plural(poisoned, 'poisoned version')} again" if poisoned else ""
    return confirmed(f"clear {plural(len(ids), 'alarm')}{allow}?")


def _open_alarms(data: Path) -> Any:
    with suppress(NoStore), node_of(data) as node:
        return node.get("alarms")
    return {"alarms": []}


def human(alarm: dict[str, Any], data: Path) -> list[str]:
    """All that is known, for a person."""
    facts = alarm["facts"] or {}
    rows = [("since", f"{date(alarm['since'])}, {ago(alarm['since'])}")]
    if "found" in facts:
        rows += _contradiction(facts)
    elif "signed" in facts:
        rows += [row for one in facts["signed"] for row in _signed(one)]
    elif "projects" in facts:
        rows.append(("upstream", printable(facts["reason"], 2000)))
        rows += [("used by", printable(project, 1000)) for project in facts["projects"]]
    elif "results" in facts:
        rows.append(("package", f"{printable(facts['package'], 500)} of {printable(facts['module'], 500)}"))
        rows += [
            ("result", printable(text)) for one in facts["results"] for text in (one["sha256"], f"by {one['by']}")
        ]
    else:
        rows += [("reason", printable(alarm["text"], 2000)), *_trees(facts)]
    rows += [("evidence", place) for place in _evidence(alarm["evidence"], data / "evidence")]
    if alarm["cleared"]:
        rows.append(("next", "nothing, it was cleared"))
    else:
        rows += [("next", step) for step in _steps(alarm, data)]
    labels = [label for label, _ in rows]
    cells = [("" if i and label == labels[i - 1] else label, text) for i, (label, text) in enumerate(rows)]
    return [FailureLine(f"{alarm['short']}  {what_happened(alarm)}"), "", *table(cells, indent="  ")]


def _contradiction(facts: dict[str, Any]) -> list[tuple[str, str]]:
    source, module = facts["source"], printable(facts["file"].rpartition(".")[0], 500)
    served = [f"{printable(one['client'], 500)}, {date(one['at'])}" for one in facts["served_to"]]
    return [
        ("stated", printable(facts["stated"])),
        ("stated", f"by {printable(facts['database'])}, record {facts['record']:,} of tree {facts['tree']:,}"),
        ("found", printable(facts["found"])),
        ("from", f"{printable(source['kind'])} {printable(source['id'], 500)}, {date(source['at'])}"),
        ("from", f"({hint(f'why {module}')} lists all that was refused)"),
        *(("given to", client) for client in served or ["nobody"]),
    ]


def _signed(one: dict[str, Any]) -> list[tuple[str, str]]:
    return [("content", printable(one["h1"])), *(("content", f"by {printable(who, 500)}") for who in one["by"])]


def _trees(facts: dict[str, Any]) -> list[tuple[str, str]]:
    rows = []
    for label, tree in (("tree held", facts.get("ours")), ("other tree", facts.get("theirs"))):
        if tree:
            rows += [(label, f"root hash {printable(tree['root'])}"), (label, f"of {tree['tree']:,} records")]
    return rows


def _evidence(names: str | None, folder: Path) -> list[str]:
    """The folder of one alarm, or the common one with the names of the files there."""
    found = [printable(name, 500) for name in (names or "").split(", ") if name]
    if not found:
        return ["none could be kept"]
    return [str(folder / found[0])] if len(found) == 1 else [str(folder), *found]


def _steps(alarm: dict[str, Any], data: Path) -> list[str]:
    """What to do, one thing after the other."""
    done = f"then {hint('alarms clear ' + alarm['short'])}"
    if not (alarm["facts"] or {}).get("frozen"):
        return [what_to_do(alarm), done]
    name = printable(alarm["facts"]["database"])
    own, public = data / "sumdb" / name, data / "modules" / "sumdb" / name
    return [
        "find out which tree other people have, stop the node, and delete",
        f"{own / 'frozen.json'} to go on with the tree held here, or",
        f"{own} and {public} if they have the other one;",
        done,
    ]
