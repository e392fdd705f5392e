"""Tells the user which paths background work withholds, why, and which command ends that.

These notices are not problems, because builds work as usual. A command that releases paths always follows its
condition, since only the user knows whether they are private.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import printable
from p2pmods.base.suggested_commands import command_line, quoted, suggest
from p2pmods.config.values.private_lists import GO_NAMES
from p2pmods.node.control.outage import project_names

if TYPE_CHECKING:
    from collections.abc import Sequence

    from p2pmods.base.reports.projects import RepositoryReport, WithheldReport
    from p2pmods.base.reports.status import AttentionItem, StatusReport
    from p2pmods.go.gocmd.settings import GoSettings, GoValues

MAX_ASSIGNMENTS_LENGTH: Final = 900  # The dashboard would cut a longer command short, which could drop patterns.
_CAUSES: Final = {
    "script": "a file in the project suggests that GOPRIVATE covers it or its owner, so it is possibly private",
    "cloned": "`go` has cloned it, so it is possibly private",
    "owner": "it has the same owner as a project or a cloned module, so it is possibly private",
    "vendored": "a vendored build does not show which modules are private",
    "unread": "some of the project's files have not been searched for GOPRIVATE, so it is possibly private",
    "no_proxy_known": "it is private, and no command has shown which proxy has it",
    "goproxy": "only your own commands can follow the project's GOPROXY",
}


def status_notices(report: StatusReport, settings: GoSettings) -> list[AttentionItem]:
    """Return `notices` of a status report."""
    return withheld_notices(report["projects"].get("repositories", []), settings) if "projects" in report else []


def withheld_notices(repositories: Sequence[RepositoryReport], settings: GoSettings) -> list[AttentionItem]:
    """Return a notice for each repository that has withheld paths. Those that lack a pattern come first."""
    names = project_names([row["directory"] for row in repositories])
    found = [(names[row["directory"]], item) for row in repositories if (item := row.get("withholding"))]
    found.sort(key=lambda pair: not pair[1]["patterns"])
    values = settings.current()[0]
    return [
        {"text": printable(_text(name, item), 1000), "hint": printable(_hint(item, values), 5000)}
        for name, item in found
    ]


def _text(name: str, item: WithheldReport) -> str:
    others = f" (and {item['paths'] - 1:,} more)" if item["paths"] > 1 else ""
    return f"the node does not prefetch {item['example']}{others} for {name}: {describe_cause(item['reason'])}"


def describe_cause(reason: str) -> str:
    """Return the words for a reason to withhold a path."""
    return _CAUSES.get(reason, "it is possibly private")


def _hint(item: WithheldReport, values: GoValues) -> str:
    if item["reason"] == "script":
        release = suggest(command_line("get", f"{item['example']}@latest"))
        return f"{_private_advice(item, values)}; for a public one, run `{release}`"
    if item["patterns"]:
        return _private_advice(item, values)
    add = _project_command("projects add", item)
    match item["reason"]:
        case "unknown":
            return f"start the node with `{suggest('on')}` to see the reason"
        case "goproxy":
            return f"with the project's real GOPRIVATE and GOPROXY, run {_project_command('get', item)}"
        case "no_proxy_known":
            return f"once GOPROXY names the proxy for your private modules, run {add}, which sends their paths there"
    return f"once GOPRIVATE covers all your private modules, run {add}, which treats the others as public"


def _private_advice(item: WithheldReport, values: GoValues) -> str:
    if item["patterns"]:
        return f"if these paths are private and come from Git, {_pattern_advice(item, values)}"
    return "if these paths are private, add your own pattern for them to GOPRIVATE"


def _pattern_advice(item: WithheldReport, values: GoValues) -> str:
    """Extend GOPRIVATE, and also GONOPROXY and GONOSUMDB if they are set, because they then override it."""
    names = [name for name in GO_NAMES if name == "GOPRIVATE" or values.get(name)]
    assignments = " ".join(f"{name}={quoted(_extended(values.get(name, ''), item['patterns']))}" for name in names)
    if len(assignments) > MAX_ASSIGNMENTS_LENGTH:
        return f"add to {' and '.join(names)}: {','.join(item['patterns'])}"
    if all(values.get(name, "") == values.saved.get(name, "") for name in names):
        return f"run `go env -w {assignments}`"
    # The environment overrides `go env -w`. `check` shows the new patterns to the node, and releases no path.
    return f"run `export {assignments}` and then {_project_command('check', item)}"


def _extended(value: str, patterns: Sequence[str]) -> str:
    existing = [pattern for pattern in value.split(",") if pattern not in ("", "none")]
    return ",".join([*existing, *patterns])


def _project_command(command: str, item: WithheldReport) -> str:
    directory = item["directory"]
    if "`" in directory or not directory.isprintable():
        return f"`{suggest(f'{command} .')}` in the project"
    return f"`{suggest(command_line(*command.split(), directory))}`"
