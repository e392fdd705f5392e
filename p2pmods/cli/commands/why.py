"""`p2pmods why MODULE@VERSION`: where the files of a module came from, and what proves them."""

from __future__ import annotations

import re
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final

from p2pmods.cli.any_node import node_of
from p2pmods.cli.client import NodeRefused
from p2pmods.cli.context import data_directory
from p2pmods.cli.mesh_text import say_with_names
from p2pmods.cli.module_targets import parse_module_version
from p2pmods.cli.output import FailureLine, date, say, say_json, size, table
from p2pmods.errors import UserError, printable
from p2pmods.hints import hint

if TYPE_CHECKING:
    from pathlib import Path


_PART: Final = re.compile(r"[\w./~!+-]+")  # of a module path
PINNED: Final = "commands whose go.sum lists this hash"


def why(module: str, data: Path | None, *, as_json: bool) -> None:
    """Print the report; without a version what is held of `module`. UserError when nothing is known of it."""
    directory = data_directory(data)
    if _PART.fullmatch(module):
        _list_versions(module, directory, as_json=as_json)
        return
    wanted = parse_module_version(module)
    with node_of(directory) as node:
        try:
            report = node.get("why", {"module": wanted.path, "version": wanted.version})
        except NodeRefused as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
            raise UserError(f"nothing is known of {wanted}: no file of it ever came to this node") from error
    if as_json:
        say_json(report)
        return
    say_with_names(human(report), directory)


def _list_versions(name: str, directory: Path, *, as_json: bool) -> None:
    """Print the held versions of the module `name`, or else of those whose names have it in them."""
    own = [one for one in _search(f"{name}@", directory)["modules"] if one["module"] == name]
    found: dict[str, Any] = _search(name, directory) | ({"count": len(own), "modules": own} if own else {})
    if as_json:
        say_json(found)
        return
    if found.get("compiled"):
        say_with_names(_compiled(found["compiled"]), directory)
        if not own:
            return
    if not found["modules"]:
        raise UserError(f"nothing is held whose name has {printable(name)!r} in it")
    rows = [
        (f"{one['module']}@{one['version']}", size(one["bytes"]), "proven" if one["proven"] else "not proven")
        for one in found["modules"]
    ]
    for line in table([tuple(map(printable, row)) for row in rows]):
        say(line)
    if (more := found["count"] - len(rows)) > 0:
        say(f"and {more:,} more")
    say(f"{hint('why MODULE@VERSION')} tells where one is from")


def _search(text: str, directory: Path) -> Any:
    with node_of(directory) as node:
        return node.get("held", {"text": text})


def human(report: dict[str, Any]) -> list[str]:
    """Each file with its source, hashes and evidence; then pinned and refused files, marks and alarms."""
    name = f"{printable(report['module'])}@{printable(report['version'])}"
    lines = [name]
    if held := report.get("cooldown"):
        lines += ["", f"  HELD BACK until {printable(held['until'])} by cooldown = {held['days']}d: {_told(held)}"]
        lines.append("    lists and @latest leave it out; by its exact name it is served")
    for file in report["files"]:
        lines += ["", f"  {file['name']}  {size(file['size'])}"]
        lines += table(_file_rows(file, is_private=report.get("private", False)), indent="    ")
    for file in report.get("pinned", []):
        rows = [("from", _source(file["source"])), ("hash", printable(file["h1"])), ("used for", PINNED)]
        lines += ["", f"  {file['name']}  {size(file['size'])}", *table(rows, indent="    ")]
    for refused, times in _counted(report.get("refused", [])):
        again = f", the last of {times:,} times" if times > 1 else ""
        lines += ["", FailureLine(f"  {refused['name']}  REFUSED: {printable(refused['reason'], 500)}")]
        lines.append(f"    came from {_source(refused['source'])}{again}")
    for mark in report.get("marks", []):
        reason = printable(mark["reason"], 500) or f"by you: `{hint(f'get {name}')}` brings it back"
        lines += ["", f"  {printable(mark['state']).upper()}  {reason} ({date(mark['at'])})"]
    lines += ["" for _ in report.get("given", [])[:1]]
    lines += [f"  given to {printable(one['to'])}, {date(one['at'])}" for one in report.get("given", [])]
    lines += ["", *_compiled(report["compiled"], "  ")] if report.get("compiled") else []
    lines += [FailureLine(f"  ALARM  {printable(alarm['text'], 500)}") for alarm in report["alarms"]]
    return lines


def _compiled(packages: list[dict[str, Any]], indent: str = "") -> list[str]:
    """Who compiled what go's cache has of them."""
    rows = [
        (
            one["package"],
            one["module"],
            f"compiled by {', '.join(one['by'])}" if one["by"] else "compiled here",
            date(one["at"]),
        )
        for one in packages
    ]
    return table([tuple(printable(cell, 500) for cell in row) for row in rows], indent=indent)


def _told(held: dict[str, Any]) -> str:
    """What tells the age of a version that is held back."""
    if held["record"] is None:
        return f"its .info says {printable(held['since'])}"
    return f"record {held['record']:,} of the checksum database was first seen on {printable(held['since'])}"


def _counted(refused: list[dict[str, Any]]) -> list[tuple[dict[str, Any], int]]:
    """Group refusals that differ only in time: the last one of each group and their number."""
    alike: dict[tuple[str, ...], list[dict[str, Any]]] = {}
    for one in refused:
        source = one["source"]
        alike.setdefault((one["name"], source["kind"], source["id"], one["reason"]), []).append(one)
    return [(group[-1], len(group)) for group in alike.values()]


def _file_rows(file: dict[str, Any], *, is_private: bool) -> list[tuple[str, str]]:
    rows = [("from", _source(file["source"])), ("sha256", printable(file["sha256"]) or "not read yet")]
    if file["h1"]:
        rows.append(("hash", printable(file["h1"])))
    evidence = [_evidence(item) for item in file["evidence"]]
    if file["name"] == "info":  # no checksum database covers an .info, so it has no proof
        return rows + [("evidence", item) for item in evidence]
    proofs = [item for item in evidence if item.startswith("proven")]
    others = [item for item in evidence if item not in proofs]
    missing = "none (yet): no checksum database has stated its hash"
    if is_private or any(item["kind"] == "signed" for item in file["evidence"]):
        missing = "none, as no checksum database is asked about private modules"
    rows += [("proof", item) for item in proofs or [missing]]
    return rows + [("evidence", item) for item in others]


def _evidence(item: dict[str, Any]) -> str:
    match item["kind"]:
        case "sumdb":
            return f"proven by {printable(item['database'])}: record {item['record']:,} of tree {item['tree']:,}"
        case "pin":
            return f"listed in {printable(item['origin'])}"
        case "signed":
            return f"signed by {', '.join(map(printable, item['signers']))}"
        case "upstream":
            return f"came straight from {printable(item['upstream'])}"
        case "peer":
            return f"Version and Time are the word of peer {printable(item['peer'])}"
        case "published":
            return f"published here by {printable(item['publisher'])}"
        case "module-cache":
            return f"was in this user's module cache, {printable(item['directory'])}"
    return ", ".join(f"{printable(str(name))} {printable(str(value))}" for name, value in item.items())


def _source(source: dict[str, Any]) -> str:
    identity = f" {printable(source['id'])}" if source["id"] else ""
    kind = "published by" if source["kind"] == "published" else printable(source["kind"])
    return f"{kind}{identity}, {date(source['at'])}"
