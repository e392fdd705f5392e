"""Describes the modules that keep a project from being ready, and what the node is doing about them."""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.base.reports.projects import GapReport
    from p2pmods.protocol.replication.needs import Need


class Progress(StrEnum):
    """The state of a missing file. Those that need the user come first."""

    OFF = "off"
    WITHHELD = "withheld"
    PRIVATE = "private"
    DIRECT = "direct"
    SKIPPED = "skipped"
    SUSPENDED = "suspended"
    FAILED = "failed"
    FETCHING = "fetching"
    PENDING = "pending"


_TEXTS: Final = {
    Progress.OFF: "not downloading: the node is stopped, or `replicate` is off",
    Progress.WITHHELD: "not downloading: possibly private",
    Progress.PRIVATE: "private: waiting for a `go` command or a teammate's copy",
    Progress.DIRECT: "on the node, but not in Go's module cache",
    Progress.SKIPPED: "not downloading: waiting for a `go` command",
    Progress.SUSPENDED: "downloads are suspended",
    Progress.FAILED: "unavailable so far; the node will try again",
    Progress.FETCHING: "downloading in the background",
    Progress.PENDING: "not started yet",
}


def gap_reports(missing: Mapping[Need, Progress]) -> list[GapReport]:
    """Group the versions of a project's `missing` files by state. Each counts only in its first state."""
    counted = set[str]()
    reports: list[GapReport] = []
    for state in Progress:
        versions = {need.name.rpartition(".")[0] for need, progress in missing.items() if progress is state}
        versions -= counted
        counted |= versions
        if versions:
            example = min(versions)
            others = f" and {len(versions) - 1:,} more" if len(versions) > 1 else ""
            text = f"{example}{others} ({_TEXTS[state]})"
            reports.append({"state": state, "modules": len(versions), "example": example, "text": text})
    return reports
