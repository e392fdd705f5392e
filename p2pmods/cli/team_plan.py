"""Work out which team a command creates or joins, and reject bad input, before anything is changed."""

from __future__ import annotations

import os
from dataclasses import replace
from typing import TYPE_CHECKING

from p2pmods.cli.client.settings_and_store import inherited_flags
from p2pmods.cli.go.team_pattern_check import reject_public_patterns
from p2pmods.cli.terminal.output import plural
from p2pmods.config.joined_swarms import Memberships, PrivateSwarm, is_successor, new_secret, parse_invite
from p2pmods.config.settings import BY_KEY
from p2pmods.config.sources import collect, is_usable, parse_raw_value
from p2pmods.config.team_paths import SharedPaths
from p2pmods.config.team_patterns import parse_team_patterns, subtract_patterns, team_patterns_from_goprivate
from p2pmods.config.values import PUBLIC_SWARM, SwarmSetting
from p2pmods.errors import UsageError, UserError, printable, printable_problem
from p2pmods.gocmd.settings import GoSettings
from p2pmods.suggested_commands import suggest

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.config import Config


class OutdatedInvite(UserError):
    """The invite is from before a rotation, and the node is already in `team`, which has the newer secret."""

    def __init__(self, team: PrivateSwarm) -> None:
        super().__init__(
            f"the invite is from before the secret of team {team.name} was rotated\n"
            "hint: ignore it, because this machine is already in the team with the new secret"
        )
        self.team = team


def current_teams(data: Path) -> dict[str, PrivateSwarm]:
    """Return the teams of the node on `data`, including one in the `swarm` setting. Raises UserError."""
    given = collect(inherited_flags({"data": str(data)}), os.environ)[0].get("swarm")
    key = BY_KEY["swarm"]
    setting = parse_raw_value(key, given) if given and is_usable(key, given) else PUBLIC_SWARM
    assert isinstance(setting, SwarmSetting)
    return Memberships.read(data, setting).teams


def team_to_create(
    directory: Path, name: str, private: str | None, *, offers_goprivate: bool = False
) -> tuple[PrivateSwarm, list[str]]:
    """Return a new team, or the existing one of that name, and notes on patterns that it does not share.

    `private` has the patterns of the module paths that the team shares. If it is None, a new team takes them from
    GOPRIVATE and an existing team keeps its own, unless it has none and `offers_goprivate` is set. Raises UserError.
    """
    existing = current_teams(directory)
    swarm, notes = existing.get(name), list[str]()
    if swarm is None:
        try:
            swarm = PrivateSwarm(name, new_secret())
        except ValueError as error:
            raise UsageError(
                f"invalid team name {printable(name)!r}\n"
                "hint: use up to 63 lowercase letters, digits and hyphens; the name `public` is reserved"
            ) from error
    if private is None and not swarm.all_patterns and (offers_goprivate or name not in existing):
        patterns, notes = team_patterns_from_goprivate(GoSettings(os.environ).get("GOPRIVATE"))
        swarm = replace(swarm, patterns=patterns)
    if private is not None:
        try:
            swarm = swarm.with_patterns(parse_team_patterns(private), is_shared=True)
        except ValueError as error:
            raise UsageError(f"invalid value for --private: {printable_problem(str(error))}") from error
        reject_public_patterns(directory, swarm.patterns, os.environ)
    if swarm != existing.get(name):
        others = [team for team in existing.values() if team.name != name]
        notes += SharedPaths(swarms=(*others, swarm)).pattern_warnings(name)
        for other in others:  # GOPRIVATE also has the patterns that joining the other teams added.
            taken = other.all_patterns if private is None else other.patterns
            swarm = replace(swarm, patterns=subtract_patterns(swarm.patterns, taken))
    return swarm, notes


def team_to_join(directory: Path, invite_text: str) -> PrivateSwarm:
    """Return the team of a pasted invite. Private modules that were withheld from it stay so. Raises UserError."""
    swarm = parse_invite(invite_text)
    old = current_teams(directory).get(swarm.name)
    if old is not None and old.secret != swarm.secret and _is_former_secret(directory, swarm, old):
        raise OutdatedInvite(old)
    if old is not None:  # An invite has no patterns if it is from an older version, or is `NAME:SECRET`.
        swarm = swarm.with_patterns(swarm.patterns or old.all_patterns, is_shared=not old.withheld)
        swarm = replace(swarm, replicates=old.replicates)
    if old is None or swarm.all_patterns != old.all_patterns:
        reject_public_patterns(directory, swarm.all_patterns, os.environ)
    return swarm


def exposure_lines(config: Config, team: PrivateSwarm) -> list[str]:
    """Describe the cached private modules that `team` gets from this machine, or say how to share withheld ones."""
    from p2pmods.store.datadir.inventory import cached_versions  # Imported late, because it is slow to load.

    if team.withheld:
        again = suggest(f"init {team.name}")
        return [f"This machine does not share {team.withheld}.", f"hint: to change that, run `{again}` on a terminal"]
    if not team.patterns:
        return []
    paths = SharedPaths.from_config(config, [team])
    found = cached_versions(config.data, config.module_cache, lambda path: paths.owner(path) is not None)
    rule = f"every module under {team.patterns} that this machine has"
    return [
        f"Teammates can download {rule}, whatever their Git permissions are. "
        + ("These are cached now:" if found else "None is cached yet."),
        *(f"  {path} ({plural(count, 'version')})" for path, count in sorted(found.items())),
    ]


def _is_former_secret(directory: Path, invited: PrivateSwarm, team: PrivateSwarm) -> bool:
    from p2pmods.mesh.roster import read_roster  # Imported late, because they are slow to load.
    from p2pmods.protocol.identity.swarm import Swarm

    roster = read_roster(directory, Swarm(team.name, team.secret))
    return is_successor(invited.secret, team.secret) or bool(roster.successors(Swarm(invited.name, invited.secret)))
