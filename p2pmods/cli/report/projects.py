"""Describes the readiness and the copies of this machine's projects, for `p2pmods projects` and `status`."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import printable
from p2pmods.base.suggested_commands import command_line, suggest
from p2pmods.base.util.repositories import MAX_TARGETS, ROOT, describe, paths_text, repository_rows, with_paths
from p2pmods.cli.installer.service.activation import start_hint
from p2pmods.cli.report.protections import protection_lines
from p2pmods.cli.terminal.output import ago, hint_lines, plural, table
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.node.control.health import damaged_project_list
from p2pmods.node.control.outage import project_names
from p2pmods.node.control.withheld_notices import withheld_notices

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.base.reports.projects import (
        ProjectReport,
        ProjectsReport,
        ProjectsSummary,
        ReplicationReport,
        RepositoryReport,
    )
    from p2pmods.base.reports.status import AttentionItem

_STATE_TEXTS: Final = {"refused": "refused versions", "missing": "files missing", "deleted": "go.mod not found"}


def project_lines(report: ProjectsReport, *, is_running: bool, last_hint: str = "") -> list[str]:
    """Format `p2pmods projects`."""
    projects, replication = report["projects"], report.get("replication")
    notes = [f"This machine {text}." for text in _team_work(replication)]
    if replication is not None and replication["problem"]:
        notes.append(f"Copying is suspended: {printable(replication['problem'])}.")
    if (unconfirmed := report.get("unconfirmed")) is not None:
        damage = damaged_project_list()
        notes.append(f"{damage.text}.")
        waiting = describe(item for item in projects if item["directory"] in unconfirmed)
        notes += [f"Not confirmed yet: {printable(text, 1000)}" for text in waiting]
        notes += hint_lines(damage.advice)
    resting = report.get("resting", [])
    others = protection_lines(report.get("protected", []))
    if not projects and not resting:
        advice = f"build a project, or run `{suggest('projects add')}` in its directory" * (unconfirmed is None)
        return ["No projects are known yet.", *notes, *hint_lines(advice), *others]
    repositories = repository_rows(projects, resting)
    details = {item["directory"]: _readiness(item) for item in projects}
    rows = []
    examples: dict[str, str] = {}  # a directory for each reason that no row gives
    for item in repositories:
        readiness = details.get(item["worst"], "resting")
        if list(item["paths"].values()) != [[ROOT]]:
            if item["state"] in ("unknown", "refused"):
                examples.setdefault(readiness.removeprefix("unknown: "), printable(item["worst"], 1000))
            readiness = printable(_states_text(item), 1000)
        rows.append((printable(item["directory"], 1000), readiness, _copies(item, is_running=is_running), _use(item)))
    notes += [f"{directory}: {reason}" for reason, directory in examples.items()]
    if gaps := gap_texts(repositories):
        notes += [f"{text}." for text in gaps]
        notes.append("A build that uses none of the missing modules still works offline.")
    if resting:
        notes.append(
            "The node downloads nothing for a resting project, and does not check it, until you build it again."
        )
    readable = [item for item in projects if item.get("exists") and not item.get("problem")]
    if any(item.get("direct", 0) > item.get("refused", 0) for item in readable):
        notes.append(not_restored_note())
    # An older node gives no reason.
    unexplained = describe(item for item in readable if item.get("withheld") and "withholding" not in item)
    notes += [f"{printable(text, 1000)}: possibly private modules are not prefetched." for text in unexplained]
    notes += notice_lines(withheld_notices(repositories, GoSettings(os.environ)))
    lines = table([("DIRECTORY", "OFFLINE BUILD", "COPIES", "LAST USED"), *rows])
    return [
        *lines,
        *(["", *notes] if notes else []),
        *hint_lines(_get_advice(repositories), last_hint),
        *others,
    ]


def gap_texts(repositories: list[RepositoryReport]) -> list[str]:
    """Say what the worst project of each repository lacks, and whether the node is fetching it."""
    names = project_names([item["directory"] for item in repositories])
    texts = []
    for item in repositories:
        name = with_paths(names[item["directory"]], item["paths"][item["state"]][:1])
        texts += [printable(f"{name} lacks {gap['text']}", 1000) for gap in item.get("gaps", [])]
    return texts


def _states_text(repository: RepositoryReport) -> str:
    """Name the directories that are not ready. The others are counted only if the whole repository is ready."""
    parts = []
    for state, paths in repository["paths"].items():
        if state != "ready":
            parts.append(f"{_STATE_TEXTS.get(state, state)} in {paths_text(paths)}")
        elif not parts:
            parts.append(f"ready in {len(paths):,} directories" if paths[1:] else f"ready in {paths_text(paths)}")
    return "; ".join(parts)


def _get_advice(repositories: list[RepositoryReport]) -> str:
    targets = [directory for item in repositories for directory in item["get"]]
    if not targets:
        return ""
    if len(targets) >= MAX_TARGETS or any("`" in item or not item.isprintable() for item in targets):
        return f"to download the missing files now, run `{suggest('get .')}` in their repository or worktree"
    return f"to download the missing files now, run `{suggest(command_line('get', *targets))}`"


def notice_lines(notices: list[AttentionItem]) -> list[str]:
    """Return a line for each notice, followed by its hint."""
    return [line for item in notices for line in (f"note: {item['text']}", *hint_lines(item["hint"]))]


def not_restored_note() -> str:
    """Return the explanation for missing files that `go` does not request from the node."""
    return (
        "The node does not refill Go's module cache after `go clean -modcache`. "
        f"During an outage, run `{suggest('get .')}` first, or build with `{suggest('run -- go build')}`."
    )


def start_advice(data: Path) -> str:
    """Return the hint for modules that only a stopped node has."""
    return f"`go` gets these modules only from a running node; {start_hint(data)}"


def _readiness(project: ProjectReport) -> str:
    if project.get("exists") is False:
        return "go.mod not found"
    if problem := project.get("problem"):
        return f"unknown: {printable(problem.replace(project['directory'] + os.sep, ''), 300)}"
    if refusal := project.get("refusal"):
        return printable(refusal, 300)
    return f"{plural(project['missing'], 'file')} missing" if project["missing"] else "ready"


def _copies(repository: RepositoryReport, *, is_running: bool) -> str:
    if repository["local"]:
        return "local only"
    if (copies := repository["copies"]) is None:
        return "-" if is_running or repository["state"] == "resting" else "unknown (node stopped)"
    return f"{copies['total']:,} ({copies['online']:,} online){', partly replicated' * copies['partial']}"


def _use(repository: RepositoryReport) -> str:
    return ago(repository["at"]) + " (added by you)" * repository["added"]


def _team_work(replication: ReplicationReport | None) -> list[str]:
    """Return what this machine does for its teammates, as the predicate of a sentence, if it does anything."""
    if replication is None or not (replication["kept"] or replication["skipped"]):
        return []
    skipped = f", and `disk_limit` leaves no room for {replication['skipped']:,} more" * bool(replication["skipped"])
    return [f"keeps {plural(replication['kept'], 'project')} for teammates{skipped}"]


def projects_text(summary: ProjectsSummary) -> str:
    """Return the row of `status`, in which a repository counts as one project."""
    counts = summary.get("by_repository", summary)
    count, replication = counts["count"], summary["replication"]
    resting = counts.get("resting", 0)
    none = "none in use" if resting else "none known yet"
    # A project that lacks a module may still build, because go.mod also covers tests, tools and other platforms.
    state = "can build offline" if counts["ready"] == count else "fully cached for offline work"
    parts = [f"{counts['ready']:,} of {plural(count, 'project')} {state}" if count else none]
    if (copies := counts["min_copies"]) is not None and copies > 1:
        which = "it" if count == 1 else "each" if counts["announced"] == count else f"{counts['announced']:,} of them"
        parts.append(f"the team has {copies:,}{' or more' * (counts['announced'] > 1)} copies of {which}")
    if single := counts["single"]:
        parts.append(f"{single:,} not yet copied by a teammate")
    if withheld := summary.get("withheld"):
        parts.append(f"{withheld:,} with possibly private modules (see `{suggest('projects')}`)")
    if counts["partial"]:
        parts.append(f"{counts['partial']:,} only partly replicated")
    if resting:
        parts.append(f"{resting:,}{' more' if count else ''} resting")
    if replication is not None and (not count or replication["skipped"]):
        parts += [f"this machine {text}" for text in _team_work(replication)]
    if replication is not None and replication["problem"]:
        parts.append("copying is suspended")
    return "; ".join(parts)
