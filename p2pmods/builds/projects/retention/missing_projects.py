"""Finds the missing projects that the user should hear about.

Worktrees, temporary directories and CI checkouts are deleted all the time, and nothing is lost with most of them. A
missing project matters only if it needs an irreplaceable version that no other project protects.
"""

from __future__ import annotations

from collections import defaultdict
from functools import cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Container, Mapping

    from p2pmods.base.reports.projects import MissingProject
    from p2pmods.builds.projects.known.known_project import Whereabouts
    from p2pmods.builds.projects.retention.needs_record import NeedsRecord
    from p2pmods.protocol.replication.needs import Need


def needed_only_by(record: NeedsRecord, directories: Container[str]) -> set[Need]:
    """Return the zips that nothing protects but this machine's projects in `directories`."""
    theirs = {entry.needs for owner, entry in record.entries.items() if owner.directory in directories}
    others = {entry.needs for owner, entry in record.entries.items() if owner.directory not in directories}
    protected = {need.name for needs in others for need in needs}
    return {need for needs in theirs for need in needs if need.is_zip and need.name not in protected}


def missing_project_reports(
    record: NeedsRecord, missing: Mapping[str, Whereabouts], zips: Container[str], grace_period: float
) -> list[MissingProject]:
    """Describe the `missing` projects that need some of the `zips`. The one whose protection ends first is first."""

    @cache
    def versions_in(needs: tuple[Need, ...]) -> set[str]:
        return {need.name.removesuffix(".zip") for need in needs if need.name in zips}

    versions: dict[str, set[str]] = defaultdict(set)
    for owner, entry in record.entries.items():
        if owner.directory in missing and (found := versions_in(entry.needs)):
            versions[owner.directory] |= found
    return [
        {
            "directory": directory,
            "until": missing[directory].missing_since + grace_period,
            "versions": sorted(versions[directory]),
        }
        for directory in sorted(versions, key=lambda name: (missing[name].missing_since, name))
    ]
