"""Describe failed downloads: what is missing, how each source responded, and what to do about it.

A failure is an entry of `missing` in a session's report. Only `name` and `reason` are required.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import FailureVerdict, printable
from p2pmods.base.problems import Problem
from p2pmods.base.suggested_commands import quoted, suggest
from p2pmods.cli.terminal.output import FailureLine, first_few, plural

if TYPE_CHECKING:
    from collections.abc import Sequence

    from p2pmods.base.reports.sessions import FailedDownload

MAX_CAUSES: Final = 6  # Maximum number of distinct causes that a report explains.
MAX_SOURCES: Final = 5  # Maximum number of sources listed for one cause.
MAX_NAMES: Final = 5  # Maximum number of additional modules named for one cause.
_FILE_SUFFIXES: Final = (".zip", ".mod", ".info")
_LIST_SUFFIX: Final = "/@v/list"
_RECORD_PREFIX: Final = "sumdb lookup/"
_DURATION: Final = re.compile(r"\b[0-9.]+ (?:s|min)\b")  # Varies between equal failures: "next attempt in 4 s".


def failure_lines(
    failures: Sequence[FailedDownload],
    *,
    action: str = "download",
    limit: int = MAX_CAUSES,
    is_offline: bool = False,
    advice: Sequence[str] = (),
) -> list[str]:
    """Return the lines of the report. Modules that failed for the same cause share one entry.

    `advice` comes before that of the failures, and replaces the general advice.
    """
    groups: dict[tuple[str, ...], list[FailedDownload]] = {}
    for failure in _one_per_module(failures):
        key = tuple(_DURATION.sub("", text) for text in (_cause(failure), *_source_responses(failure)))
        groups.setdefault(key, []).append(failure)
    lines: list[str] = []
    for first, *others in list(groups.values())[:limit]:
        cause, responses = _cause(first), _source_responses(first)
        verb = f"cannot {action} " if "@" in first["name"] or "verdict" in first else ""
        lines.append(FailureLine(f"p2pmods: {verb}{display_name(first['name'])}: {cause}"))
        lines += [f"  {response}" for response in responses[:MAX_SOURCES]]
        if len(responses) > MAX_SOURCES:
            lines.append(f"  … and {plural(len(responses) - MAX_SOURCES, 'more source')}")
        if others:
            names = first_few([display_name(other["name"]) for other in others], MAX_NAMES)
            lines.append(f"  same error for {names}")
    if hidden := sum(map(len, list(groups.values())[limit:])):
        lines.append(f"p2pmods: … and {plural(hidden, 'more failure')}")
    return lines + [f"hint: {text}" for text in _advice(failures, advice, is_offline=is_offline)]


def missing_text(failures: Sequence[FailedDownload]) -> str:
    """Return the short form for a table cell: `cannot download example.com/m@v1.0.0: not found (and 2 more)`."""
    first, *others = _one_per_module(failures)
    more = f" (and {len(others):,} more)" if others else ""
    return f"cannot download {display_name(first['name'])}: {_cause(first)}{more}"


def display_name(name: str) -> str:
    """Return the name of a request in the form that users know. A go.mod file is spelled as in go.sum."""
    name = printable(name, 500)
    if name.startswith(_RECORD_PREFIX):
        return f"the checksum record of {name.removeprefix(_RECORD_PREFIX)}"
    if name.endswith(_LIST_SUFFIX):
        return f"the version list of {name.removesuffix(_LIST_SUFFIX)}"
    return f"{_module_version(name)}/go.mod" if name.endswith(".mod") else _module_version(name)


def _one_per_module(failures: Sequence[FailedDownload]) -> list[FailedDownload]:
    """Keep one failure for each module version, the most relevant first.

    Zips and go.mod files come first, because a build needs them. Among the rest the longest name comes first,
    because an older node also lists the path prefixes that `go` probed.
    """

    def rank(failure: FailedDownload) -> tuple[int, int]:
        name = failure["name"]
        return (0, 0) if name.endswith(".zip") else (1, 0) if name.endswith(".mod") else (2, -len(name))

    chosen: dict[str, FailedDownload] = {}
    for failure in sorted(failures, key=rank):
        chosen.setdefault(_module_version(failure["name"]), failure)
    return list(chosen.values())


def _module_version(name: str) -> str:
    """Return the module version that a file or a checksum record belongs to."""
    suffix = next((suffix for suffix in _FILE_SUFFIXES if name.endswith(suffix)), "")
    return name.removesuffix(suffix).removeprefix(_RECORD_PREFIX)


def _cause(failure: FailedDownload) -> str:
    reason = Problem.parse(failure["reason"]).text.removeprefix(f"{failure['name']}: ")
    return printable(reason, 1000)


def _source_responses(failure: FailedDownload) -> list[str]:
    return [f"{printable(source)}: {printable(reason, 500)}" for source, reason in failure.get("tried", ())]


def _advice(failures: Sequence[FailedDownload], own: Sequence[str], *, is_offline: bool) -> list[str]:
    """Return `own` and the advice that came with the failures, or else general advice for the first one."""
    supplied = (failure.get("advice") or Problem.parse(failure["reason"]).hint for failure in failures)
    specific = dict.fromkeys([*own, *(printable(advice, 500) for advice in supplied if advice)])
    first = next((failure for failure in _one_per_module(failures) if "verdict" in failure), None)
    if specific or first is None:
        return list(specific)[:MAX_CAUSES]
    if first["verdict"] == FailureVerdict.REFUSED and first["name"].endswith(_FILE_SUFFIXES):
        module = quoted(printable(_module_version(first["name"]), 500))
        return [f"run `{suggest(f'why {module}')}` for details"]
    if is_offline:
        return ["turn off offline mode (`--offline` or the `offline` setting) and try again"]
    if first["verdict"] == FailureVerdict.NOT_FOUND:
        return ["check the module path and version, and that GOPRIVATE matches the module if it is private"]
    return [f"check your network connection, or run `{suggest('doctor')}`"]
