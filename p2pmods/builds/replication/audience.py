"""Decides which teams may learn of the needs of a project or a command.

A list of dependencies reveals what someone works on, and one machine may be in the teams of several organizations. So
each team is told only about some repositories.

No team learns of a local or a removed repository. If one of a repository's modules has a path that is private to a
team, only that team learns of the repository, even after this machine has left the team. Needs from an unknown
location are announced only to a team that may learn of every location.
"""

from __future__ import annotations

from collections import defaultdict
from functools import cache
from typing import TYPE_CHECKING

from p2pmods.builds.replication.team_needs import team_key
from p2pmods.config.values.team_patterns import NO_PATTERNS, join_patterns, subtract_patterns

if TYPE_CHECKING:
    from p2pmods.builds.projects.git.location import Location
    from p2pmods.builds.projects.known.registry import Projects
    from p2pmods.config.privacy.team_paths import SharedPaths


class Audience:
    """The decisions for one plan. Creating it blocks."""

    def __init__(self, projects: Projects, shared: SharedPaths) -> None:
        self._keys = {team.name: team_key(team.name, team.team_id) for team in shared.swarms}
        current = {
            self._keys[team.name]: join_patterns(team.all_patterns, *shared.policies.get(team.team_id, ()))
            for team in shared.swarms
        }
        self._shared = shared
        self._patterns = projects.remember_teams(current)
        self._exclusions = projects.locate_exclusions()
        self._owner = cache(self._find_owner)
        self._owners: dict[str, set[str | None]] = defaultdict(set)  # by repository, or by directory outside one
        self._read = set[str]()  # the repositories whose committed modules are known
        committed = set[tuple[str, frozenset[str]]]()
        for project in projects.known():
            location = project.whole_location
            self._owners[location.repository or project.real_path].update(map(self._owner, location.modules))
            committed.update(project.committed.modules.items())
        for repository, modules in committed:
            self._owners[repository].update(map(self._owner, modules))
            self._read.add(repository)

    def includes(self, team: str, location: Location) -> bool:
        """Return whether the team with this name may learn of needs from `location`."""
        if self._exclusions.may_cover(location):
            return False
        key = self._keys.get(team, team)
        around = (self._owners.get(place, ()) for place in location.places)
        if owners := set(map(self._owner, location.modules)).union(*around) - {None}:
            return owners == {key}
        if location.is_known and location.repositories <= self._read:
            return True
        own = self._patterns.get(key, NO_PATTERNS)
        return not any(subtract_patterns(others, own) for name, others in self._patterns.items() if name != key)

    def _find_owner(self, path: str) -> str | None:
        """Return the key of the team that shares a module path, or else the first one that calls it private."""
        if (owner := self._shared.owner(path)) is not None:
            return self._keys[owner.name]
        return next((name for name, patterns in self._patterns.items() if patterns.matches(path)), None)
