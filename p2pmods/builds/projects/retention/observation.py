"""What the node can see of its own and its teammates' projects at one moment."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from p2pmods.builds.projects.known.known_project import Whereabouts
    from p2pmods.builds.projects.retention.needs_record import Member, Owner
    from p2pmods.protocol.replication.dropped import Dropped
    from p2pmods.protocol.replication.needs import Need


@dataclass(slots=True)
class Observation:
    """The input for one update of the record. This machine counts as a present member of the team without a name."""

    # The current list of each project, and the projects that may need more than that.
    needs: dict[Owner, tuple[Need, ...]] = field(default_factory=dict)
    incomplete: set[Owner] = field(default_factory=set)

    # This machine's projects, and those of them that have ended, by directory.
    checkouts: dict[str, Whereabouts] = field(default_factory=dict)
    ended: set[str] = field(default_factory=set)

    # The teams whose catalogs were read, the members that take part in them, and those whose catalogs are too old.
    teams: set[str] = field(default_factory=lambda: {""})
    present: set[Member] = field(default_factory=lambda: {("", "")})
    expired: set[Member] = field(default_factory=set)

    # The files that teammates announce in the name of another member. Each has the serial of the latest catalog of
    # that member that its announcer may have seen.
    passed_on: dict[Owner, dict[Need, int]] = field(default_factory=dict)

    # Each member's dropped files according to its own catalog, and as other members' catalogs repeat them.
    dropped: dict[Member, Dropped] = field(default_factory=dict)
    dropped_secondhand: list[tuple[Member, Dropped]] = field(default_factory=list)

    # The sets in this machine's own catalog, by team and ID.
    announced: dict[str, dict[bytes, tuple[Need, ...]]] = field(default_factory=dict)

    def is_present(self, owner: Owner) -> bool:
        return owner.teammate in self.present
