"""Determine which private module paths are shared with which team.

A path belongs to the first joined team whose patterns match it, unless an explicit `private` setting also matches it.
In a team with an administrator, the team's policy must list the path too. While concurrent policies apply, a path
is hidden from peers if any of them lists it, and shared only if all of them do.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import cached_property, reduce
from typing import TYPE_CHECKING

from p2pmods.config.state.team_document import read_documents
from p2pmods.config.values.team_patterns import (
    NO_PATTERNS,
    intersect_patterns,
    join_patterns,
    overlaps,
    split_patterns,
    subtract_patterns,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from p2pmods.config.settings.settings import Config
    from p2pmods.config.state.joined_swarms import PrivateSwarm
    from p2pmods.config.state.team_document import SavedDocument
    from p2pmods.config.values.values import SwarmSetting
    from p2pmods.go.gomod.patterns import Patterns


def _overlap(patterns: Patterns, others: Patterns) -> str:
    """Return the patterns in `patterns` that have a path in common with `others`."""
    return ",".join(pattern for pattern in split_patterns(patterns) if overlaps(pattern, others))


@dataclass(frozen=True)
class SharedPaths:
    """The private paths that this node's teams share.

    `swarms` are in the order in which they were joined. `excluded` is the explicit `private` setting, whose paths are
    shared with no team. `policies` has the private patterns in each team's policies, if the node has them.
    `removed` has the keys that each team's administrators have removed.
    """

    excluded: Patterns = NO_PATTERNS
    swarms: tuple[PrivateSwarm, ...] = ()
    policies: Mapping[bytes, tuple[Patterns, ...]] = field(default_factory=dict)  # by the team's ID
    removed: Mapping[bytes, frozenset[str]] = field(default_factory=dict)  # by the team's ID

    @classmethod
    def from_config(
        cls, config: Config, swarms: Iterable[PrivateSwarm], documents: Iterable[SavedDocument] | None = None
    ) -> SharedPaths:
        """Build the shared paths for a node. A `private` value that comes from Go's settings excludes nothing.

        `documents` default to the saved ones.
        """
        is_explicit, swarms = not config.origins["private"].startswith("go env"), tuple(swarms)
        documents = read_documents(config.data, swarms).values() if documents is None else list(documents)
        policies = {
            saved.team_id: tuple(policy.private for policy, _ in saved.applied) or (NO_PATTERNS,)
            for saved in documents
        }
        removed = {saved.team_id: saved.removed for saved in documents}
        return cls(config.private if is_explicit else NO_PATTERNS, swarms, policies, removed)

    def is_proposed(self, path: str) -> bool:
        """Return whether a team's policy calls `path` private, whether or not the user has accepted that."""
        return any(patterns.matches(path) for listed in self.policies.values() for patterns in listed)

    def has_outdated_ci_value(self, path: str) -> bool:
        """Return whether a team's policy lists `path`, but this job's CI value was created before it did."""
        listed = (
            patterns for team in self.swarms if team.is_ci_job for patterns in self.policies.get(team.team_id, ())
        )
        return not self.matches(path) and any(patterns.matches(path) for patterns in listed)

    def shared_with(self, team: PrivateSwarm) -> Patterns:
        """Return the patterns that the user and the team's policy both want to share."""
        return reduce(intersect_patterns, self.policies.get(team.team_id, ()), team.patterns)

    def matches(self, path: str) -> bool:
        """Return whether the patterns of any team make `path` private."""
        return any(swarm.all_patterns.matches(path) for swarm in self.swarms)

    def owner(self, path: str) -> SwarmSetting | None:
        """Return the team that `path` belongs to, or None if it is public or must stay on this machine."""
        if self.excluded.matches(path):
            return None
        for swarm in self.swarms:
            if all(patterns.matches(path) for patterns in (swarm.patterns, *self.policies.get(swarm.team_id, ()))):
                return swarm.setting
        return None

    def removed_signers(self, path: str) -> frozenset[str]:
        """Return the keys whose signatures do not count for `path`, because its team has removed them.

        If no team shares the path now, a cached file may have come from any of them.
        """
        if (owner := self.owner(path)) is None:
            return frozenset[str]().union(*self.removed.values())
        return self.removed.get(owner.team_id, frozenset())

    def patterns(self) -> str:
        """Return the patterns that are shared with any team, except those that the `private` setting excludes."""
        return self._patterns

    @cached_property
    def _patterns(self) -> str:
        return str(subtract_patterns(join_patterns(*map(self.shared_with, self.swarms)), self.excluded))

    def private_patterns(self) -> Patterns:
        """Return the patterns of all teams, whether or not this machine shares them."""
        return join_patterns(*(swarm.all_patterns for swarm in self.swarms))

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
