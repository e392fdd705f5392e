"""`p2pmods why MODULE@VERSION`: show where a module's files came from and how they were verified.

In the report, a pinned file is one that the node trusts only because it matches a hash in a go.sum, and a mark is a
recorded reason why the node does not serve a version.
"""

from __future__ import annotations

import re
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

import click

from p2pmods.base.errors import UserError, printable, printable_problem
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.client.control_api import NodeRefused
from p2pmods.cli.client.node_or_disk import connect_to_node
from p2pmods.cli.client.parallel_nodes import directory_of, enclosing_parallel_node
from p2pmods.cli.client.settings_and_store import data_directory
from p2pmods.cli.modules.targets import parse_module_version
from p2pmods.cli.options import data_option, json_option
from p2pmods.cli.report.mesh import echo_with_names, source_text
from p2pmods.cli.report.vanished import MAX_PROJECTS, copies_text, project_names, reason_texts, vanished_advice
from p2pmods.cli.terminal.output import (
    FailureLine,
    date,
    echo,
    echo_json,
    first_few,
    hint_lines,
    labeled,
    size,
    table,
)

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from p2pmods.base.reports.modules import (
        CachedVersion,
        CompiledPackage,
        CooldownReport,
        EvidenceReport,
        FileReport,
        PinnedFileReport,
        RefusalReport,
        SearchReport,
        WhyReport,
    )


_PATH_FRAGMENT: Final = re.compile(r"[\w./~!+-]+")  # A module path or part of one, without a version.
PINNED_USE: Final = "only builds whose go.sum lists this hash"
_FILE_NAMES: Final = {"info": ".info file", "mod": "go.mod file", "zip": "module zip"}
_MARKS: Final = {
    "removed": "Blocked by you",
    "poisoned": "Quarantined because of a checksum conflict",
    "malware": "Withdrawn by the upstream as malware",
    "blocked": "Blocked by the upstream",
    "denied": "Denied by this node's rules",
}


@click.argument("module", metavar="MODULE[@VERSION]")
@data_option
@json_option
def why(module: str, data: Path | None, *, as_json: bool) -> None:
    """With a version, shows the source, hashes and verification of each file. Without one, lists the cached versions
    of MODULE, or else the cached modules whose path contains that text. For a package in the shared build cache,
    shows who compiled it.

    Examples:
      p2pmods why golang.org/x/text@v0.3.0
      p2pmods why cobra     # search the cache
      p2pmods why net/http  # see who compiled a package
    """
    directory = data_directory(data)
    if _PATH_FRAGMENT.fullmatch(module):
        _list_versions(module, directory, as_json=as_json)
        return
    wanted = parse_module_version(module)
    with connect_to_node(directory_of(enclosing_parallel_node(directory), directory)) as node:
        try:
            report = node.get("why", {"module": wanted.path, "version": wanted.version})
        except NodeRefused as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
            raise UserError(
                f"no record of {wanted}: it is not in the cache\nhint: download it with `{suggest(f'get {wanted}')}`"
            ) from error
    if as_json:
        echo_json(report)
        return
    echo_with_names(format_why(report), directory)


def _list_versions(name: str, directory: Path, *, as_json: bool) -> None:
    """Print the cached versions of the module `name`, or else of the modules whose path contains `name`."""
    exact = [entry for entry in _search(f"{name}@", directory)["modules"] if entry["module"] == name]
    found = _search(name, directory)
    if exact:
        found = {**found, "count": len(exact), "modules": exact}
    if as_json:
        echo_json(found)
        return
    if found.get("compiled"):
        echo_with_names(_compiled_table(found["compiled"]), directory)
        if not exact:
            return
    if not found["modules"]:
        raise UserError(
            f"no cached module matches {printable(name)!r}\nhint: search for a shorter part of the module path"
        )
    rows = [
        (
            printable(f"{entry['module']}@{entry['version']}"),
            _cached_files_text(entry),
            size(entry["bytes"]),
            _verified_text(entry),
        )
        for entry in found["modules"]
    ]
    for line in table([("MODULE", "CACHED", "SIZE", "VERIFIED"), *rows]):
        echo(line)
    if (more := found["count"] - len(rows)) > 0:
        echo(f"… and {more:,} more")
    echo(f"hint: run `{suggest('why MODULE@VERSION')}` to see where a version came from")


def _cached_files_text(entry: CachedVersion) -> str:
    has_zip: bool = entry.get("zip", True)  # Older nodes omit the key.
    return "module zip" if has_zip else "metadata only"


def _verified_text(entry: CachedVersion) -> str:
    if entry["proven"]:
        return "yes"
    return "private" if entry.get("private") else "no"  # No checksum database has private modules.


def _search(text: str, directory: Path) -> SearchReport:
    with connect_to_node(directory_of(enclosing_parallel_node(directory), directory)) as node:
        return node.get("held", {"text": text})


def format_why(report: WhyReport) -> list[str]:
    """Format each file with its source, hashes and evidence, then pinned and rejected files, blocks and alarms."""
    name = f"{printable(report['module'])}@{printable(report['version'])}"
    lines = [name]
    if cause := report.get("withheld"):
        lines.append(f"The node does not prefetch this module: {printable(cause)}.")
    advice = []
    vanished = report.get("vanished")
    if vanished is not None:
        rows = [("Kept as", copies_text(vanished)), *labeled("Reason", reason_texts(vanished))]
        lines += _block("Vanished: the upstream no longer serves this version", rows)
        advice += vanished_advice([vanished]) if vanished.get("protected", True) else []
    if cooldown := report.get("cooldown"):
        rows = [
            ("Age", _age_text(cooldown)),
            ("Effect", "hidden from version lists and @latest, but served if requested by exact version"),
        ]
        lines += _block(f"Hidden by the {cooldown['days']}-day cooldown until {printable(cooldown['until'])}", rows)
    pinned_files = {(pinned["name"], pinned["h1"]): pinned for pinned in report.get("pinned", [])}
    for file in report["files"]:
        same = pinned_files.pop((file["name"], file["h1"]), None)
        lines += _block(_title(file), _file_rows(file, same, is_private=report.get("private", False)))
    for pinned in pinned_files.values():
        rows = [
            ("Source", source_text(pinned["source"])),
            ("go.sum hash", printable(pinned["h1"] or "")),
            ("Used for", PINNED_USE),
        ]
        lines += _block(_title(pinned), rows)
    for refused, times in _group_rejections(report.get("refused", [])):
        rows = [("Reason", printable_problem(refused["reason"]).text), ("Source", source_text(refused["source"]))]
        again = f" ({times:,} times, most recent shown)" if times > 1 else ""
        lines += _block(FailureLine(f"Rejected {_file_name(refused)}{again}"), rows)
    for mark in report.get("marks", []):
        rows = [
            *([("Since", date(mark["at"]))] if mark["at"] else []),  # A rule has no date.
            *([("Reason", printable(mark["reason"], 600))] if mark["reason"] else []),
        ]
        lines += _block(FailureLine(_MARKS.get(mark["state"], printable(mark["state"]))), rows)
        advice += _unblock_advice(mark["state"], name)
    team = report.get("team")
    users = [
        *labeled("Your projects", project_names(vanished or report)),
        *labeled("Protected for", _protection_texts(report)),
        *labeled("Needed by", list(map(printable, team["need"] if team else []))),
        *labeled("Copies on", list(map(printable, team["have"] if team else []))),
    ]
    lines += _block("Use", users) if users else []
    if uploads := report.get("given"):
        lines += _block(
            "Uploads", [("TIME", "TEAMMATE"), *((date(upload["at"]), printable(upload["to"])) for upload in uploads)]
        )
    if report.get("compiled"):
        lines += ["", "Compiled packages", *_compiled_table(report["compiled"], "  ")]
    if report["alarms"]:
        lines += ["", "Alarms", *(FailureLine(f"  {printable(alarm['text'], 500)}") for alarm in report["alarms"])]
        advice.append(f"run `{suggest('alarms')}` to see what to do")
    return [*lines, "", *hint_lines(*advice)] if advice else lines


def _protection_texts(report: WhyReport) -> list[str]:
    if "protected" not in report:
        return []
    own = [item["directory"] for item in report["protected"] if item["reason"] == "project"]
    texts = [item["text"] for item in report["protected"] if item["reason"] != "project"]
    if own:
        texts.insert(0, f"your project{'s' * (len(own) > 1)} {first_few(own, MAX_PROJECTS)}")
    if not texts and (report["files"] or report.get("pinned")):
        return ["nothing, so it may be evicted when space is needed"]
    return [printable(text, 1000) for text in texts]


def _block(title: str, rows: Sequence[tuple[str, str]]) -> list[str]:
    return ["", title, *table(rows, indent="  ")]


def _file_name(file: FileReport | PinnedFileReport | RefusalReport) -> str:
    return _FILE_NAMES.get(file["name"], printable(file["name"]))


def _title(file: FileReport | PinnedFileReport) -> str:
    return f"{_file_name(file).replace('module', 'Module')} ({size(file['size'])})"


def _compiled_table(packages: list[CompiledPackage], indent: str = "") -> list[str]:
    """Tabulate who compiled each of these packages in Go's build cache."""
    rows = [
        (entry["package"], entry["module"], date(entry["at"]), ", ".join(entry["by"]) or "this machine")
        for entry in packages
    ]
    cells = [tuple(printable(cell, 500) for cell in row) for row in rows]
    return table([("PACKAGE", "MODULE", "TIME", "COMPILED BY"), *cells], indent=indent)


def _age_text(cooldown: CooldownReport) -> str:
    """Describe how the age of a version that the cooldown hides was determined."""
    if cooldown["record"] is None:
        return f"published on {printable(cooldown['since'])}, according to its .info file"
    return f"first seen in the checksum database on {printable(cooldown['since'])} (record {cooldown['record']:,})"


def _unblock_advice(state: str, name: str) -> list[str]:
    if state == "denied":
        return [f"use another version, or change the rules that `{suggest('config')}` shows"]
    return [f"to unblock it, run `{suggest(f'get {name}')}`"] if state == "removed" else []


def _group_rejections(refused: list[RefusalReport]) -> list[tuple[RefusalReport, int]]:
    """Group rejections that differ only in time. Return the last of each group and the group's size."""
    groups: dict[tuple[str, ...], list[RefusalReport]] = {}
    for rejection in refused:
        source = rejection["source"]
        groups.setdefault((rejection["name"], source["kind"], source["id"], rejection["reason"]), []).append(
            rejection
        )
    return [(group[-1], len(group)) for group in groups.values()]


def _file_rows(file: FileReport, pinned: PinnedFileReport | None, *, is_private: bool) -> list[tuple[str, str]]:
    """Describe a file, together with the `pinned` copy that has the same content."""
    copies: list[FileReport | PinnedFileReport] = [file] if pinned is None else [pinned, file]
    rows = labeled("Source", dict.fromkeys(source_text(copy["source"]) for copy in copies))
    if delta := file["source"].get("delta"):
        amounts = f"downloaded {size(file['size'] - delta['saved'])}, saved {size(delta['saved'])}"
        rows.append(("Delta", f"built from {printable(delta['base'])} ({amounts})"))
    rows.append(("SHA-256", printable(file["sha256"]) or "not computed yet"))
    if file["h1"]:
        rows.append(("go.sum hash", printable(file["h1"])))
    proofs = [_evidence(item) for item in file["evidence"] if item["kind"] == "sumdb"]
    others = [_evidence(item) for item in file["evidence"] if item["kind"] != "sumdb"]
    if file["name"] != "info":  # No checksum database covers .info files.
        missing = "not yet (its hash has not been found in a checksum database)"
        if is_private or any(item["kind"] == "signed" for item in file["evidence"]):
            matches_go_sum = pinned is not None or any(item["kind"] == "pin" for item in file["evidence"])
            verdict = "by go.sum only" if matches_go_sum else "no"
            missing = f"{verdict} (private modules are not in the checksum database)"
        rows += labeled("Verified", proofs or [missing])
    return rows + labeled("Evidence", others)


def _evidence(item: EvidenceReport) -> str:
    match item["kind"]:
        case "sumdb":
            return (
                f"yes, against {printable(item['database'])} (record {item['record']:,}, tree size {item['tree']:,})"
            )
        case "pin":
            return f"its hash is listed in {printable(item['origin'])}"
        case "signed":
            return f"signed by {', '.join(map(printable, item['signers']))}"
        case "upstream":
            return f"downloaded directly from {printable(item['upstream'])}"
        case "peer":
            source = "the bucket" if "://" in item["peer"] else "peer"
            return f"version and timestamp as reported by {source} {printable(item['peer'])}"
        case "published":
            return f"published on this node by {printable(item['publisher'])}"
        case "module-cache":
            return f"found in Go's module cache at {printable(item['directory'])}"
    return ", ".join(f"{printable(str(name))} {printable(str(value))}" for name, value in item.items())
