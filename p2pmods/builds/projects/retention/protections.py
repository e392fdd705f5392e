"""Explains the record of last needs to the user: why versions are protected, and what ends that."""

from __future__ import annotations

from collections import defaultdict
from enum import StrEnum
from typing import TYPE_CHECKING, Final

from p2pmods.builds.projects.retention.needs_record import PUBLISHED, State

if TYPE_CHECKING:
    from collections.abc import Collection, Container

    from p2pmods.base.reports.projects import ProtectionReport
    from p2pmods.builds.projects.known.registry import Projects
    from p2pmods.builds.projects.retention.checkouts import CheckoutWatch
    from p2pmods.builds.projects.retention.needs_record import NeedsRecord, Owner
    from p2pmods.builds.projects.retention.observation import Observation


class Cause(StrEnum):
    """The values of `ProtectionReport.reason`."""

    PROJECT = "project"
    DELETED = "deleted"
    FORGOTTEN = "forgotten"
    PUBLISHED = "published"
    TEAMMATE = "teammate"
    ABSENT = "absent"
    UNLISTED = "unlisted"
    LEFT = "left"
    UNKNOWN = "unknown"


_TEXTS: Final = {
    Cause.PROJECT: "your project {directory}",
    Cause.DELETED: "your project {directory}, whose directory is missing",
    Cause.FORGOTTEN: "your earlier project {directory}",
    Cause.PUBLISHED: "the published versions",
    Cause.TEAMMATE: "projects of teammates in {team}",
    Cause.ABSENT: "projects of absent or former members of {team}",
    Cause.UNLISTED: "projects that members of {team} no longer announce",
    Cause.LEFT: "projects of {team}, which this machine has left",
    Cause.UNKNOWN: "earlier projects whose records were lost",
}


def find_protections(
    record: NeedsRecord, seen: Observation, projects: Projects, watch: CheckoutWatch, zips: Collection[str]
) -> list[ProtectionReport]:
    """Return everything that protects some of the `zips`. Blocks."""
    lists = {entry.needs for entry in record.entries.values()}
    versions = {needs: [need.name for need in needs if need.name in zips] for needs in lists}
    entries = {owner: entry for owner, entry in record.entries.items() if versions[entry.needs]}
    listed = {item.directory for item in projects.known()} - projects.missing
    absent = watch.find_absent({owner.directory for owner in entries} - {""})
    groups: dict[tuple[Cause, str, str], set[str]] = defaultdict(set)
    for owner, (needs, state) in entries.items():
        if owner.project == PUBLISHED:
            group = Cause.PUBLISHED, "", ""
        elif owner.team:
            group = _team_cause(owner, state, seen), "", owner.team.rpartition(":")[0]
        else:
            group = _own_cause(owner.directory, listed, absent), owner.directory, ""
        groups[group].update(versions[needs])
    return [
        {
            "reason": cause,
            "directory": directory,
            "text": _TEXTS[cause].format(directory=directory, team=team),
            "versions": sorted(name.removesuffix(".zip") for name in groups[cause, directory, team]),
        }
        for cause, directory, team in sorted(groups, key=lambda group: (list(Cause).index(group[0]), group))
    ]


def _own_cause(directory: str, listed: Container[str], absent: Container[str]) -> Cause:
    if not directory:
        return Cause.UNKNOWN
    if directory in absent:
        return Cause.DELETED
    return Cause.PROJECT if directory in listed else Cause.FORGOTTEN


def _team_cause(owner: Owner, state: State, seen: Observation) -> Cause:
    if owner.team not in seen.teams:
        return Cause.LEFT
    if state is State.DELISTED:
        return Cause.UNLISTED
    return Cause.TEAMMATE if seen.is_present(owner) else Cause.ABSENT
