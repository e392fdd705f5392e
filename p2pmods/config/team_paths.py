"""Determine which private module paths are shared with which team.

A path belongs to the first joined team whose patterns match it, unless an explicit `private` setting also matches it.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from p2pmods.config.team_patterns import NO_PATTERNS, split_patterns, subtract_patterns
from p2pmods.gomod.patterns import Patterns

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.config.joined_swarms import PrivateSwarm
    from p2pmods.config.settings import Config
    from p2pmods.config.values import SwarmSetting


def _overlap(patterns: Patterns, others: Patterns) -> str:
    """Return the patterns in `patterns` that cover, or are covered by, one of `others`."""
    return ",".join(
        pattern
        for pattern in split_patterns(patterns)
        if others.matches(pattern) or any(map(Patterns(pattern).matches, split_patterns(others)))
    )


@dataclass(frozen=True, slots=True)
class SharedPaths:
    """The private paths that this node's teams share.

    `swarms` are in the order in which they were joined. `excluded` is the explicit `private` setting, whose paths are
    shared with no team.
    """

    excluded: Patterns = NO_PATTERNS
    swarms: tuple[PrivateSwarm, ...] = ()

    @classmethod
    def from_config(cls, config: Config, swarms: Iterable[PrivateSwarm]) -> SharedPaths:
        """Build the shared paths for a node. A `private` value that comes from Go's settings excludes nothing."""
        is_explicit = not config.origins["private"].startswith("go env")
        return cls(config.private if is_explicit else NO_PATTERNS, tuple(swarms))

    def matches(self, path: str) -> bool:
        """Return whether the patterns of any team make `path` private."""
        return any(swarm.all_patterns.matches(path) for swarm in self.swarms)

    def owner(self, path: str) -> SwarmSetting | None:
        """Return the team that `path` belongs to, or None if it is public or must stay on this machine."""
        if self.excluded.matches(path):
            return None
        return next((swarm.setting for swarm in self.swarms if swarm.patterns.matches(path)), None)

    def patterns(self) -> str:
        """Return the patterns that are shared with any team, except those that the `private` setting excludes."""
        combined = ",".join(
            dict.fromkeys(pattern for swarm in self.swarms for pattern in split_patterns(swarm.patterns))
        )
        return str(subtract_patterns(Patterns(combined), self.excluded))

    def private_patterns(self) -> Patterns:
        """Return the patterns of all teams, whether or not this machine shares them."""
        items = (pattern for swarm in self.swarms for pattern in split_patterns(swarm.all_patterns))
        return Patterns(",".join(dict.fromkeys(items)))

    def pattern_warnings(self, name: str) -> list[str]:
        """Return a message for each reason why some patterns of the team `name` are not shared with it."""
        names = [swarm.name for swarm in self.swarms]
        *earlier, team = self.swarms[: names.index(name) + 1]
        notes = [
            f"{overlapping} is shared only with team {swarm.name}, which this node joined first"
            for swarm in earlier
            if (overlapping := _overlap(swarm.patterns, team.patterns))
        ]
        if excluded := _overlap(self.excluded, team.patterns):
            notes.append(f"{excluded} is not shared, because it matches the `private` setting")
        return notes
