"""Which private module paths the members of a swarm share with each other, and with nobody else.

A path belongs to the first joined swarm whose patterns match it, unless the setting `private` names it.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from p2pmods.config.swarm_patterns import NO_PATTERNS, split, without
from p2pmods.gomod.patterns import Patterns

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.config.joined_swarms import OwnSwarm
    from p2pmods.config.settings import Config
    from p2pmods.config.values import SwarmSetting


def _overlap(patterns: Patterns, others: Patterns) -> str:
    """Those of `patterns` that cover one of `others`, or that `others` cover."""
    return ",".join(
        one for one in split(patterns) if others.matches(one) or any(map(Patterns(one).matches, split(others)))
    )


@dataclass(frozen=True, slots=True)
class SharedPaths:
    """`swarms` in the order in which they were joined; `closed`: what an explicit setting `private` names."""

    closed: Patterns = NO_PATTERNS
    swarms: tuple[OwnSwarm, ...] = ()

    @classmethod
    def of(cls, config: Config, swarms: Iterable[OwnSwarm]) -> SharedPaths:
        """For a node with these settings. A `private` that follows go's settings closes nothing."""
        is_explicit = not config.origins["private"].startswith("go env")
        return cls(config.private if is_explicit else NO_PATTERNS, tuple(swarms))

    def matches(self, path: str) -> bool:
        """Whether the path is private by the patterns of any swarm."""
        return any(swarm.patterns.matches(path) for swarm in self.swarms)

    def owner(self, path: str) -> SwarmSetting | None:
        """The swarm that the path belongs to; None for one that is public, or that stays on this machine."""
        if self.closed.matches(path):
            return None
        return next((swarm.setting for swarm in self.swarms if swarm.patterns.matches(path)), None)

    def patterns(self) -> str:
        """The patterns of all swarms, without those that the setting `private` closes."""
        together = ",".join(dict.fromkeys(one for swarm in self.swarms for one in split(swarm.patterns)))
        return str(without(Patterns(together), self.closed))

    def notes(self, name: str) -> list[str]:
        """A line for each reason why some of the patterns of the swarm `name` share nothing in it."""
        names = [swarm.name for swarm in self.swarms]
        *earlier, mine = self.swarms[: names.index(name) + 1]
        notes = [
            f"{taken} is shared only with team {swarm.name}, which this node joined first"
            for swarm in earlier
            if (taken := _overlap(swarm.patterns, mine.patterns))
        ]
        if closed := _overlap(self.closed, mine.patterns):
            notes.append(f"{closed} is not shared, because it matches the `private` setting")
        return notes
