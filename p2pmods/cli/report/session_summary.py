"""The summary that `run` and `get` print at the end: where the modules came from, or what is missing."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import printable
from p2pmods.cli.report.failures import failure_lines, missing_text
from p2pmods.cli.signals import ALL_TERMINATION_SIGNALS
from p2pmods.cli.terminal.module_counts import join_with_and
from p2pmods.cli.terminal.output import FailureLine, duration, first_few, plural, size
from p2pmods.node.control.outage import OLD_ANSWER_HINT, old_answer_lines

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.base.reports.sessions import (
        DownloadSummary,
        FailedDownload,
        FileCounts,
        ProviderCounts,
        SessionReport,
    )

__all__ = ["missing_text", "sources_text", "summary", "summary_lines"]

# The source kinds of a report and their names, in display order.
_SOURCES: Final = (
    (("peer",), "peers"),
    (("store", "module-cache"), "the local cache"),
    (("bucket",), "the bucket"),
    (("upstream",), "upstream"),
    (("vcs",), "version control"),
)
# Exit statuses of a command that was terminated by a signal.
_SIGNAL_STATUSES: Final = tuple(128 + number for number in ALL_TERMINATION_SIGNALS)
MAX_HIDDEN_NAMED: Final = 5  # Maximum number of versions that are named as hidden by the cooldown.


def summary_lines(
    report: SessionReport,
    status: int = 0,
    *,
    fresh: bool = False,
    is_offline: bool = False,
    advise: Callable[[Sequence[FailedDownload]], list[str]] = lambda _failures: [],
) -> list[str]:
    """Return the lines to print after a command exits with `status`.

    `fresh` means that its module cache was empty. `advise` returns the hints for a command that has failed.
    """
    held_back = cooldown_text(report)
    lines = [f"p2pmods: {held_back}"] if held_back else []
    lines += _old_answer_warnings(report)
    downloads = summary(report, report.get("waited_s"))  # Count only the wait for the node, not compile time.
    if status == 0:
        advice = "" if fresh else " (to ignore Go's module cache, add `--fresh`)"
        return [*lines, f"p2pmods: {downloads or f'no modules downloaded{advice}'}"]
    if status in _SIGNAL_STATUSES:
        text = f"interrupted after downloading {downloads}" if downloads else "interrupted, no modules downloaded"
        return [*lines, FailureLine(f"p2pmods: {text}")]
    if missing := _missing(report):
        return [*lines, *failure_lines(missing, is_offline=is_offline, advice=advise(missing))]
    hints = [f"hint: {text}" for text in advise([])]
    if hints:  # `go` may have failed to download from Git.
        text = "the command failed"
    elif downloads:
        text = f"the command failed, but its downloads succeeded: {downloads}"
    else:
        text = "the command failed (no download errors)"
    return [*lines, FailureLine(f"p2pmods: {text}"), *hints]


def _old_answer_warnings(report: SessionReport) -> list[str]:
    """Warn of each query that the node answered in place of its host. Older nodes report none."""
    lines = [f"p2pmods: warning: old answer for {line}" for line in old_answer_lines(report.get("old_answers", []))]
    return [*lines, f"hint: {OLD_ANSWER_HINT}"] if lines else []


def _missing(report: SessionReport) -> list[FailedDownload]:
    """Return the report's failures. An older node also lists some of the path prefixes that `go` probed."""
    from p2pmods.proxy.fetch.probe_failure_filter import find_probes

    missing = report["missing"]
    probes = (
        set() if "zips" in report else find_probes({failure["name"]: failure["reason"] for failure in missing}, ())
    )
    return [failure for failure in missing if failure["name"] not in probes] or missing


def summary(report: SessionReport, seconds: float | None = None) -> str:
    """Return the one-line summary of a session, or "" if it downloaded nothing.

    For example: `228 modules: 201 from 3 peers, 27 from upstream (181 MB, 9 s), all verified`. `seconds` is the time
    to report, by default the duration of the whole session. The size excludes what delta downloads saved.
    """
    if not _counted(report)[0]["count"]:
        return ""
    elapsed = duration(report["elapsed_s"] if seconds is None else seconds)
    saved = report["deltas"]["bytes"] if "deltas" in report else 0
    text = f"{sources_text(report)} ({size(report['bytes'] - saved)}, {elapsed}), {_verification_text(report)}"
    return f"{text}; delta downloads saved {size(saved)}" if saved else text


def sources_text(report: DownloadSummary) -> str:
    """Describe where the modules came from: `228 modules: 201 from 3 peers, 27 from upstream`."""
    counted, noun = _counted(report)
    if not counted["count"]:
        return "no modules"
    parts = []
    for kinds, name in _SOURCES:
        if count := sum(counted["sources"].get(kind, 0) for kind in kinds):
            parts.append(
                (count, _providers_text(report.get("givers"), counted.get("peers")) if name == "peers" else name)
            )
    text = plural(counted["count"], noun)
    if len(parts) == 1:
        text += f" from {parts[0][1]}"
    elif parts:
        text += f": {', '.join(f'{count:,} from {name}' for count, name in parts)}"
    return text


def _counted(report: DownloadSummary) -> tuple[FileCounts, str]:
    """Return the counts to summarize and their noun: the modules, or the go.mod files if there was no module.

    An older node does not distinguish the two, so its total is not called "modules".
    """
    if "zips" not in report:
        sources = {kind: counts["modules"] for kind, counts in report["sources"].items()}
        return {"count": report["modules"], "sources": sources, "private": report.get("private", 0)}, "module version"
    return (report["zips"], "module") if report["zips"]["count"] else (report["go_mods"], "go.mod file")


def _providers_text(providers: ProviderCounts | None, count: int | None) -> str:
    """Describe the peers that sent files: `2 teammates and 1 peer`.

    In `providers`, `colleagues` counts teammates and peers in the same subnet, and `strangers` counts remote peers.
    Only `count` of them sent a file that the summary counts. Older nodes may omit either argument.
    """
    providers = providers or {"colleagues": 0, "strangers": 0}
    teammates = providers.get("teammates", 0)
    nearby = max(0, providers.get("colleagues", 0) - teammates)
    kinds = {"teammate": teammates, "peer": nearby, "remote peer": providers.get("strangers", 0)}
    kinds = {noun: number for noun, number in kinds.items() if number}
    if count and count != sum(kinds.values()):
        return plural(count, next(iter(kinds)) if len(kinds) == 1 else "peer")
    return join_with_and([plural(number, noun) for noun, number in kinds.items()]) or "peers"


def _verification_text(report: SessionReport) -> str:
    """Describe how many modules are verified. The checksum database cannot verify a private module."""
    counted, _ = _counted(report)
    count, private, files = counted["count"], counted["private"], report["unproven"]
    unverified = min(counted.get("unproven", 0), files)  # `get` lowers the total when late proofs arrive.
    if not private and not files:
        return "all verified"
    if unverified == count:
        return "unverified"
    parts = []
    if (verified := count - private - unverified) and (unverified or not files):
        parts.append(f"{verified:,} verified")
    if files:
        noun = "go.mod file" if "zips" in report else "file"
        parts.append(f"{f'{unverified:,}' if unverified else plural(files, noun)} unverified")
    if private:
        parts.append(f"{'' if private == count else f'{private:,} '}private (not in the checksum database)")
    return ", ".join(parts)


def cooldown_text(report: SessionReport) -> str:
    """Describe the versions that the cooldown hid from version lists, or return "" if none.

    Older nodes report none.
    """
    names = [printable(name) for name in report.get("held_back", [])]
    return f"hidden by the cooldown: {first_few(names, MAX_HIDDEN_NAMED)}" if names else ""
