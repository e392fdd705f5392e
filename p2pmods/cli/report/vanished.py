"""Describes the versions that the upstream no longer serves, for `p2pmods status`, `check` and `why`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.report.protections import MAX_COMMANDS, deletion_advice, removal_advice
from p2pmods.cli.terminal.output import first_few, hint_lines, plural, table

if TYPE_CHECKING:
    from p2pmods.base.reports.modules import WhyReport
    from p2pmods.base.reports.projects import VanishedReport, VanishedVersion

MAX_PROJECTS: Final = 3  # named for each version; `p2pmods why` names all


def vanished_lines(report: VanishedReport | None, limit: int) -> list[str]:
    """Return a paragraph with up to `limit` versions, or nothing if none has vanished."""
    if report is None or not report["count"]:
        return []
    versions = report["versions"][:limit]
    rows = [
        (printable(f"{item['module']}@{item['version']}", 500), copies_text(item), _users(item)) for item in versions
    ]
    verb = "has" if report["count"] == 1 else "have"
    lines = [
        "",
        f"{plural(report['count'], 'version')} {verb} vanished from the upstream:",
    ]
    for item, row in zip(versions, table(rows, indent="  "), strict=True):
        lines += [row, *(f"    {text}" for text in reason_texts(item))]
    if more := report["count"] - len(rows):
        lines.append(f"  … and {more:,} more")
    return [*lines, *hint_lines(*vanished_advice(versions))]


def vanished_advice(versions: list[VanishedVersion]) -> list[str]:
    advice = f"upgrade or replace {'this dependency' if len(versions) == 1 else 'these dependencies'}"
    if any(item["here"] for item in versions):
        advice += f"; until then, back up each project with `{suggest('export DIR')}`"
    absent = [printable(f"{item['module']}@{item['version']}", 500) for item in versions if not item["here"]]
    return [
        advice,
        *(f"to look for a copy and keep it here, run `{suggest(f'get {name}')}`" for name in absent[:1]),
        *_ending_advice(versions),
    ]


def _ending_advice(versions: list[VanishedVersion]) -> list[str]:
    """Name the commands that end the warning where replacing the dependency does not."""
    protections = [item for version in versions for item in version.get("protected", [])]
    of_others = [item for item in protections if not item["directory"]]
    # A release tag of a project in use may need the version too.
    names = dict.fromkeys(printable(item["versions"][0], 500) for item in of_others or protections[:1])
    return [*removal_advice(protections), *map(deletion_advice, list(names)[:MAX_COMMANDS])]


def reason_texts(version: VanishedVersion) -> list[str]:
    """Quote the proxy, if its response is known. It may say that the version is malware."""
    reason = version.get("reason")
    return [f"the proxy says: {printable(reason, 700)}"] if reason else []


def copies_text(version: VanishedVersion) -> str:
    copies = version["copies"]
    if not copies:
        return "no known copy"
    total = "1 copy" if copies == 1 else f"{copies:,} copies"
    if not version["here"]:
        return f"{total}, not on this machine"
    return f"{total}, only on this machine" if copies == 1 else total


def project_names(version: VanishedVersion | WhyReport) -> list[str]:
    """Return the projects that need a version, with the resting ones last."""
    if "used_by" in version:
        return [printable(text, 1000) for text in version["used_by"]]
    active = [printable(directory, 1000) for directory in version.get("projects", [])]
    return [*active, *(f"{printable(directory, 1000)} (resting)" for directory in version.get("resting", []))]


def _users(version: VanishedVersion) -> str:
    names = project_names(version) or [printable(item["text"], 1000) for item in version.get("protected", [])]
    return "needed by " + (first_few(names, MAX_PROJECTS) or "a teammate's or former project")
