"""The record of the files that each project protects. Nothing in it expires.

`last_needs.py` has the rule by which a file leaves the record, and `record_update.py` applies it.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.protocol.replication.needs import Need

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.builds.projects.known.known_project import Whereabouts
    from p2pmods.builds.projects.retention.announced_files import AnnouncedFiles
    from p2pmods.protocol.replication.dropped import Dropped

# These are the values of `Owner.project` that name no project.
PUBLISHED: Final = "published"  # the versions that the member has published
INHERITED: Final = "inherited"  # the member's files that other members have passed on
MERGED: Final = "merged"  # the files of entries that have lost their own
ANY_MEMBER: Final = "00000000"  # the `Owner.member` of merged entries

Member = tuple[str, str]  # a team, and a member's name in it


class Owner(NamedTuple):
    """Whose needs an entry lists. For this machine, `team` and `member` are empty."""

    team: str
    member: str
    project: str

    @property
    def teammate(self) -> Member:
        return self.team, self.member

    @property
    def directory(self) -> str:
        """The directory of this machine's project, or "" for any other entry."""
        return "" if self.team or self.member else self.project.partition(" ")[2]


class State(StrEnum):
    """Whether an entry's project was listed at the last update, and if not, why."""

    SEEN = "seen"
    ABSENT = "absent"  # Its member has gone.
    DELISTED = "withdrawn"  # Its member has stopped listing it. It may be hidden now, so it is not passed on.


class Entry(NamedTuple):
    """The files that one project protects."""

    needs: tuple[Need, ...] = ()
    state: State = State.SEEN


@dataclass(frozen=True)
class NeedsRecord:
    """The record, oldest entry first."""

    entries: Mapping[Owner, Entry] = field(default_factory=dict)
    released: tuple[str, ...] = ()  # the names of the cached zips that a project has released, oldest first
    checkouts: Mapping[str, Whereabouts] = field(default_factory=dict)  # of this machine's projects, by directory
    announced: Mapping[str, AnnouncedFiles] = field(default_factory=dict)  # by team
    dropped: Mapping[Member, Dropped] = field(default_factory=dict)  # the latest known list of each member

    @cached_property
    def own_names(self) -> frozenset[str]:
        lists = {entry.needs for owner, entry in self.entries.items() if not owner.team}
        return frozenset(need.name for needs in lists for need in needs)

    @cached_property
    def needs(self) -> frozenset[Need]:
        lists = {entry.needs for entry in self.entries.values()}
        return frozenset[Need]().union(*lists)

    @cached_property
    def names(self) -> frozenset[str]:
        return frozenset(need.name for need in self.needs)

    @property
    def irrecoverable_entries(self) -> dict[Owner, Entry]:
        """The entries that could not be built again from the projects' current lists."""
        return {
            owner: entry
            for owner, entry in self.entries.items()
            if entry.state is not State.SEEN or owner.project == PUBLISHED
        }
