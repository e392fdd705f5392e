"""`p2pmods status`: what is held and where it came from, as the running node reports it, or else read from disk."""

from __future__ import annotations

import os
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from p2pmods.cli.any_node import node_of
from p2pmods.cli.context import NoStore, data_directory
from p2pmods.cli.last_line import missing_text, origins
from p2pmods.cli.mesh_text import mesh_rows
from p2pmods.cli.output import (
    FailureLine,
    ago,
    date,
    duration,
    held_text,
    plural,
    reached,
    say,
    say_json,
    size,
    table,
)
from p2pmods.errors import printable
from p2pmods.hints import hint

if TYPE_CHECKING:
    from pathlib import Path


MAX_SHOWN = 5  # commands, failures and alarms on a terminal; --json has all


def status(data: Path | None, *, as_json: bool) -> None:
    """Print the status. Never starts a node."""
    directory = data_directory(data)
    report = status_of(directory)
    if as_json:
        say_json(report)
        return
    for line in human(report, directory):
        say(line)


def status_of(data: Path) -> dict[str, Any]:
    """`status --json`; `api` is null where no node runs."""
    with suppress(NoStore), node_of(data) as node:
        return dict(node.get("status"))
    from p2pmods.fetch.store_report import status_report
    from p2pmods.store.ledger import StoreStatistics

    return status_report(StoreStatistics(), None, None)


def human(report: dict[str, Any], data: Path) -> list[str]:
    """`report` for a person: aligned lines, then alarms and recent failures."""
    held, given = report["held"], report["given"]
    running = f"{report['api']}, for {duration(report['uptime_s'])}" if report["api"] else "no (this is from disk)"
    rows = [
        ("running", running),
        ("node", report["node_id"] or "none yet"),
        *([("name", printable(report["name"]))] if report.get("name") else []),
        ("data", str(data)),
        *_held(held),
        *_limit(held),
        ("unproven", _unproven_text(held["unproven"])),
        *_traffic(report["traffic"]),
        *_saved(report.get("today")),
        ("given", f"{plural(given['files'], 'file')}, {size(given['bytes'])} to peers"),
    ]
    if builds := report.get("build_cache"):
        taken = f"{builds['taken']['packages']:,} by colleagues, {size(builds['taken']['bytes'])}"
        rows.append(("compiled", f"{plural(builds['own']['packages'], 'package')} here; {taken}"))
    if report["api"]:
        rows += mesh_rows(report)
        rows.append(("upstream", reached(report["upstream"])))
        rows.append(("checksums", _sumdb(report.get("sumdb", {}))))
        rows += _private(report.get("private"))
    if report.get("trouble"):
        rows.append(("trouble", printable(report["trouble"])))
    return [
        *table(rows),
        *_commands(report.get("commands", [])),
        *_alarms(report["alarms"]),
        *_failures(report["failures"]),
    ]


def _saved(today: dict[str, Any] | None) -> list[tuple[str, str]]:
    """What did not have to come from outside. Older nodes send None."""
    if not today:
        return []
    peers, here = today["peer"]["bytes"], today["store"]["bytes"] + today["module-cache"]["bytes"]
    return [("saved today", f"{size(peers + here)} of downloads, {size(peers)} of it by peers")]


def _commands(commands: list[dict[str, Any]]) -> list[str]:
    """`14:02  go build ./...  ~/caddy  419 modules: 412 from 3 colleagues, 7 from upstream, 8 s`."""
    rows, home = [], os.path.expanduser(f"~{os.sep}")  # noqa: PTH111 - Path's fails without a home
    for one in commands[:MAX_SHOWN]:
        at, place = date(one["at"]), one["directory"]
        when = at[11:16] if at[:10] == date(time.time())[:10] else at[:10]
        name = printable(one["command"], 60) + f" ({one['count']:,} commands)" * (one["count"] > 1)
        place = f"~{os.sep}{place.removeprefix(home)}" if place.startswith(home) else place
        got = f"{origins(one)}, {'running' if one['running'] else duration(one['waited_s'])}"
        rows.append(
            (when, name, printable(place), f"{got}; {missing_text(one['missing'])}" if one["missing"] else got)
        )
    return ["", "last commands", *table(rows, indent="  ")] if rows else []


def _private(private: dict[str, Any] | None) -> list[tuple[str, str]]:
    """The private patterns in force. Older nodes send None."""
    if private is None:
        return []
    rows = [("private", printable(private["patterns"], 500) or "no patterns")]
    rows += [
        ("", f"{printable(text, 500)} (said by a command's shell, or a former swarm)") for text in private["shells"]
    ]
    return [*rows, *(("warning", printable(problem, 500)) for problem in private["problems"])]


def _held(held: dict[str, Any]) -> list[tuple[str, str]]:
    """Everything that is held, and how much of it is only in go's module cache."""
    everything, cached = held_text(held, files=True), held.get("module_cache")
    if not cached or not cached["files"]:
        return [("held", everything)]
    if not held["files"]:
        return [("held", f"{everything}: all in go's module cache")]
    return [("held", everything), ("", f"{plural(cached['modules'], 'module')} of it in go's module cache alone")]


def _limit(held: dict[str, Any]) -> list[tuple[str, str]]:
    if held["limit"] is None:
        return []
    over = ": too much, so zips go that nobody asked for in the last hour" if held["over"] else ""
    return [("disk limit", f"{size(held['limit'])}, {held['bytes'] / held['limit']:.0%} of it used{over}")]


def _unproven_text(count: int | None) -> str:
    if count is None:
        return "not counted yet"
    return f"{plural(count, 'file')}: no database proof (yet)" if count else "none: everything public has its proof"


def _traffic(traffic: dict[str, Any]) -> list[tuple[str, str]]:
    rows = [
        f"{printable(kind)}: {plural(counts['files'], 'file')}, {size(counts['bytes'])}"
        for kind, counts in traffic.items()
        if counts["files"]
    ]
    return [("served from" if i == 0 else "", row) for i, row in enumerate(rows or ["nothing served yet"])]


def _sumdb(sumdb: dict[str, Any]) -> str:
    if not sumdb or sumdb.get("state") == "off":
        return "off"
    tree = f", tree {sumdb['tree']:,}" if sumdb.get("tree") else ""
    problem = f": {printable(sumdb['problem'])}" if sumdb.get("problem") else ""
    return (
        f"{printable(sumdb['name'])} {sumdb['state']}{tree}, {plural(sumdb.get('records') or 0, 'record')}{problem}"
    )


def _alarms(alarms: list[dict[str, Any]]) -> list[str]:
    if not alarms:
        return []
    lines = [f"  {printable(a['text'], 500)} ({ago(a['since'])})" for a in alarms[-MAX_SHOWN:]]
    return ["", *map(FailureLine, [f"{plural(len(alarms), 'ALARM', 'ALARMS')}: {hint('alarms')}", *lines])]


def _failures(failures: list[dict[str, Any]]) -> list[str]:
    if not failures:
        return []
    lines = [
        f"  {ago(one['at'])}: {printable(one['name'])}: {printable(one['hint'] or one['verdict'], 300)}"
        for one in reversed(failures[-MAX_SHOWN:])
    ]
    advice = dict.fromkeys(f"  {printable(one['advice'], 300)}" for one in failures if one.get("advice"))
    return ["", "recent failures", *map(FailureLine, lines), *advice]
