"""Decides from a status report whether the node is covering an outage, and describes the outage.

An older node does not report the necessary facts, so its outages never count as covered.
"""

from __future__ import annotations

import time
from collections import Counter
from pathlib import PurePath
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import printable
from p2pmods.base.problems import Code
from p2pmods.base.util.repositories import UNREADY, with_paths

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.base.reports.projects import ProjectsSummary
    from p2pmods.base.reports.sessions import OldAnswerReport
    from p2pmods.base.reports.status import FailureReport, StatusReport

RECENT_FAILURE_AGE: Final = 600.0  # Seconds for which a failed download needs attention.
OLD_ANSWER_AGE: Final = 3600.0  # Seconds for which an old answer to a version query does.
MAX_NAMES: Final = 5  # hosts or projects on one line
MAX_REASON_CHARS: Final = 1000
OLD_ANSWER_HINT: Final = "to get any newer version, check your access to the host, or try again when it responds"
_OWN_POLICIES: Final = ("cooldown", "denied", "removed")
_CERTIFICATE_CODES: Final = (Code.CERTIFICATE_DATES, Code.CERTIFICATE_UNTRUSTED, Code.CERTIFICATE_OTHER_HOST)


def recent_failures(report: StatusReport) -> list[FailureReport]:
    return [entry for entry in report["failures"] if abs(time.time() - entry["at"]) < RECENT_FAILURE_AGE]


def failed_downloads(report: StatusReport) -> list[FailureReport]:
    """Return the recent failures. A request that the rules or the cooldown refused only shows that they work."""
    return [entry for entry in recent_failures(report) if entry.get("policy") not in _OWN_POLICIES]


def recent_old_answers(report: StatusReport) -> list[OldAnswerReport]:
    return [entry for entry in report.get("old_answers", []) if abs(time.time() - entry["at"]) < OLD_ANSWER_AGE]


def old_answer_text(answer: OldAnswerReport) -> str:
    query = answer["name"].replace("/@v/list", "@latest")
    return f"{printable(query)} ({printable(answer['version'])})"


def old_answer_lines(answers: Iterable[OldAnswerReport]) -> list[str]:
    """Name every answer, followed by what its host said. Answers with the same cause share a line."""
    by_reason: dict[str, set[str]] = {}
    for answer in answers:
        by_reason.setdefault(printable(answer["reason"], MAX_REASON_CHARS), set()).add(old_answer_text(answer))
    return sorted(f"{', '.join(sorted(names))}: {reason}" for reason, names in by_reason.items())


def is_covered(report: StatusReport) -> bool:
    """Return whether there is an outage that the user cannot fix, and that affects no project or download."""
    health, projects = report.get("health"), report.get("projects")
    if not (_unreachable_hosts(report) and report["upstream"].get("has_worked") and health and projects):
        return False
    if health["captive"] or any(host.get("code") in _CERTIFICATE_CODES for host in health["failing"]):
        return False
    return report["go"]["uses_node"] and 0 < projects["ready"] == projects["count"] and not failed_downloads(report)


def outage_lines(report: StatusReport) -> list[str]:
    """Describe any outage, and list the old answers, which a healthy host's refusal can cause too."""
    old_answers = [f"May be out of date: {line}" for line in old_answer_lines(recent_old_answers(report))]
    return [*_impact_lines(report), *old_answers]


def _impact_lines(report: StatusReport) -> list[str]:
    """Say what is down and which projects still build, or return nothing if there is no outage."""
    hosts = _unreachable_hosts(report)
    if not hosts:
        return []
    lists = {"Unreachable": hosts}
    if report["go"]["uses_node"] and (projects := report.get("projects")):
        lists["Can still build"], lists["Not ready"] = names_by_readiness(projects)
    return [f"{label}: {abridged(items)}" for label, items in lists.items() if items]


def names_by_readiness(summary: ProjectsSummary) -> tuple[list[str], list[str]]:
    """Name the ready repositories, and the others with their modules that are not ready."""
    ready = summary.get("ready_directories", [])
    unready: dict[str, list[str]] = {directory: [] for directory in summary.get("unready_directories", [])}
    if rows := summary.get("repositories"):
        ready = [row["directory"] for row in rows if row["state"] == "ready"]
        unready = {
            row["directory"]: [path for state in UNREADY for path in row["paths"].get(state, ())]
            for row in rows
            if row["state"] in UNREADY
        }
    names = project_names([*ready, *unready])
    return [names[item] for item in ready], [with_paths(names[item], paths) for item, paths in unready.items()]


def _unreachable_hosts(report: StatusReport) -> list[str]:
    upstream = report["upstream"]
    return upstream.get("unreachable", []) if upstream["state"] == "offline" else []


def project_names(directories: list[str]) -> dict[str, str]:
    """Map each directory to its last element, or to itself if that would be ambiguous."""
    names = {directory: PurePath(directory).name for directory in directories}
    counts = Counter(names.values())
    return {directory: name if name and counts[name] == 1 else directory for directory, name in names.items()}


def abridged(names: list[str]) -> str:
    shown = ", ".join(map(printable, names[:MAX_NAMES]))
    return f"{shown} and {len(names) - MAX_NAMES:,} more" if len(names) > MAX_NAMES else shown
