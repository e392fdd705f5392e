"""Work out which team a command creates or joins, and reject bad input, before anything is changed."""

from __future__ import annotations

import math
import os
import secrets
import time
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from p2pmods.base.errors import MalformedData, UsageError, UserError, printable, printable_problem
from p2pmods.base.suggested_commands import setup_hint, suggest
from p2pmods.cli.client.settings_and_store import inherited_flags
from p2pmods.cli.go.team_pattern_check import reject_public_patterns
from p2pmods.cli.terminal.output import plural
from p2pmods.config.privacy.team_paths import SharedPaths
from p2pmods.config.settings.settings import BY_KEY
from p2pmods.config.settings.sources import collect, is_usable, parse_raw_value
from p2pmods.config.state.joined_swarms import (
    Memberships,
    PrivateSwarm,
    is_successor,
    new_secret,
    no_administrator_error,
    parse_invite,
)
from p2pmods.config.state.setup_record import FILE_NAME as SETUP_RECORD_FILE
from p2pmods.config.state.team_document import read_document
from p2pmods.config.values.team_patterns import (
    join_patterns,
    parse_team_patterns,
    subtract_patterns,
    team_patterns_from_goprivate,
)
from p2pmods.config.values.values import PUBLIC_SWARM, SwarmSetting
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.node.control.team_health import access_problem

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.base.reports.team import MembershipReport
    from p2pmods.config import Config
    from p2pmods.config.values.tickets import Ticket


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


def is_set_up_or_in_team(data: Path) -> bool:
    """Return whether the user has already chosen with whom the node on `data` shares."""
    with suppress(UserError):  # A damaged list of teams does not show that.
        return (data / SETUP_RECORD_FILE).exists() or bool(current_teams(data))
    return False


def setup_advice(data: Path, purpose: str) -> str:
    """Return which command sets up the node on `data`. `purpose` completes "to …"."""
    return f"run `{suggest('team setup')}` to {purpose}" if is_set_up_or_in_team(data) else setup_hint()


def choose_team(data: Path, name: str | None) -> PrivateSwarm:
    """Return the team `name`, or the only team if that is None. Raises UserError."""
    teams = current_teams(data)
    if name is None and len(teams) > 1:
        raise UsageError(f"this machine is in several teams: {', '.join(teams)}", hint="choose one with --team NAME")
    if (team := teams.get(next(iter(teams), "") if name is None else name)) is None:
        raise UserError(
            f"this machine is not in a team{'' if name is None else f' named {printable(name)}'}",
            hint=f"create one with `{suggest('team create NAME')}`, or list yours with `{suggest('status')}`",
        )
    return team


def new_recovery_code() -> str:
    from p2pmods.protocol.team.edits import RECOVERY_SIZE, format_recovery_code  # These are slow to load.

    return format_recovery_code(secrets.token_bytes(RECOVERY_SIZE))


def is_unfinished(data: Path, team: PrivateSwarm) -> bool:
    """Return whether `team create` was killed before it had written the document of `team`."""
    return bool(team.team_id) and team.ticket is None and read_document(data, team) is None


def team_to_create(
    directory: Path, name: str, private: str | None, *, offers_goprivate: bool = False, recovery_code: str = ""
) -> tuple[PrivateSwarm, list[str]]:
    """Return a new team, or the existing one of that name, and notes on patterns that it does not share.

    `private` has the patterns of the module paths that the team shares. If it is None, a new team takes them from
    GOPRIVATE and an existing team keeps its own, unless it has none and `offers_goprivate` is set. With a
    `recovery_code`, the team has an administrator. Raises UserError.
    """
    existing = current_teams(directory)
    swarm = existing.get(name)
    notes = list[str]()
    if swarm is not None and (recovery_code or swarm.team_id):
        return _existing_team(directory, swarm, private, is_administered=bool(recovery_code)), notes
    if swarm is None:
        try:
            swarm = PrivateSwarm(name, new_secret(), team_id=_team_id(recovery_code))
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
        if swarm.team_id:  # It may be about to replace a team without an administrator.
            others = [team for team in others if team.team_id]
        notes += SharedPaths(swarms=(*others, swarm)).pattern_warnings(name)
        for other in others:  # GOPRIVATE also has the patterns that joining the other teams added.
            taken = other.all_patterns if private is None else other.patterns
            swarm = replace(swarm, patterns=subtract_patterns(swarm.patterns, taken))
    return swarm, notes


def _team_id(recovery_code: str) -> bytes:
    if not recovery_code:
        return b""
    from p2pmods.protocol.identity.key import public_bytes
    from p2pmods.protocol.team.edits import root_key

    return public_bytes(root_key(recovery_code))


def _existing_team(data: Path, team: PrivateSwarm, private: str | None, *, is_administered: bool) -> PrivateSwarm:
    """Return `team` if the command may be repeated for it. Raises UserError."""
    if is_administered and not team.team_id:
        raise UserError(
            f"this machine is already in a team named {team.name}, which has no administrator",
            hint="choose another name, let everyone join the new team, and then leave the old one",
        )
    if is_unfinished(data, team):
        advice = f"run `{suggest(f'swarm leave {team.name}')}`, and create the team again"
        raise UserError(f"the creation of team {team.name} was interrupted", hint=advice)
    if private is not None and set(private.split(",")) != set(str(team.all_patterns).split(",")):
        advice = f"an administrator can change them with `{suggest('team policy set FILE')}`"
        raise UserError(f"the private paths of team {team.name} are part of its policy", hint=advice)
    return team


def team_to_accept(data: Path, team: PrivateSwarm) -> PrivateSwarm:
    """Return `team` with the private patterns of its policy added. Raises UserError."""
    if not team.team_id:
        raise no_administrator_error(team.name)
    saved = read_document(data, team)
    if saved is None or not saved.policies:
        raise UserError(f"the policy of team {team.name} is unknown", hint=f"run `{suggest('status')}` to see why")
    added = subtract_patterns(saved.policy.private, team.all_patterns)
    reject_public_patterns(data, added, os.environ)
    try:
        return team.with_patterns(join_patterns(team.all_patterns, added), is_shared=not team.withheld)
    except ValueError as error:
        advice = "leave the team, and join it again with a new invite"
        raise UserError(f"cannot accept the policy's private paths: {error}", hint=advice) from error


def _check_ticket(ticket: Ticket) -> None:
    """Raise UserError unless the ticket has a valid signature. Only a member knows whether its signer may invite."""
    from p2pmods.protocol.identity.key import id_from_public_key
    from p2pmods.protocol.team.edits import claim_for
    from p2pmods.protocol.team.entries import open_claim

    try:
        team_id = id_from_public_key(ticket.team_id)
        open_claim(team_id, claim_for(ticket, team_id))
    except (MalformedData, ValueError) as error:
        raise UserError(
            "invalid invite: its signature is wrong", hint="ask an administrator for a new one"
        ) from error


def team_to_join(directory: Path, invite_text: str) -> PrivateSwarm:
    """Return the team of a pasted invite. Private modules that were withheld from it stay so. Raises UserError."""
    swarm = parse_invite(invite_text)
    old = current_teams(directory).get(swarm.name)
    if swarm.ticket is not None:
        _check_ticket(swarm.ticket)
        if old is not None and old.team_id == swarm.team_id:  # A path that the user has accepted stays private.
            swarm = replace(swarm, patterns=join_patterns(old.all_patterns, swarm.patterns))
    elif old is not None and old.secret != swarm.secret and _is_former_secret(directory, swarm, old):
        raise OutdatedInvite(old)
    if old is not None:  # An invite has no patterns if it is from an older version, or is `NAME:SECRET`.
        swarm = swarm.with_patterns(swarm.patterns or old.all_patterns, is_shared=not old.withheld)
        swarm = replace(swarm, replicates=old.replicates)
    if old is None or swarm.all_patterns != old.all_patterns:
        reject_public_patterns(directory, swarm.all_patterns, os.environ)
    return swarm


def require_valid_ticket(name: str, membership: MembershipReport) -> None:
    """Raise UserError if a teammate has rejected the ticket, or if none has answered and it seems to have expired."""
    is_expired = membership["state"] == "pending" and (membership["expires"] or math.inf) <= time.time()
    if (membership["state"] == "refused" or is_expired) and (problem := access_problem(name, membership)):
        raise UserError(str(problem))


def exposure_lines(config: Config, team: PrivateSwarm) -> list[str]:
    """Describe the cached private modules that `team` gets from this machine, or say how to share withheld ones."""
    if team.withheld:
        again = suggest(f"team setup --team {team.name}")
        return [f"This machine does not share {team.withheld}.", f"hint: to change that, run `{again}` on a terminal"]
    if not team.patterns:
        return []
    cached = cached_private_modules(config, team)
    heading = "These are cached now:" if cached else "None is cached yet."
    return [f"Teammates can download {exposure_rule(team)}. {heading}", *(f"  {module}" for module in cached)]


def exposure_rule(team: PrivateSwarm) -> str:
    return f"every module under {team.patterns} that this machine has, whatever their Git permissions are"


def cached_private_modules(config: Config, team: PrivateSwarm) -> list[str]:
    """Return the path and the number of versions of each cached private module that `team` shares."""
    from p2pmods.store.datadir.inventory import cached_versions  # Imported late, because it is slow to load.

    paths = SharedPaths.from_config(config, [team])
    found = cached_versions(config.data, config.module_cache, lambda path: paths.owner(path) is not None)
    return [f"{path} ({plural(count, 'version')})" for path, count in sorted(found.items())]


def _is_former_secret(directory: Path, invited: PrivateSwarm, team: PrivateSwarm) -> bool:
    from p2pmods.mesh.team.roster import read_roster  # Imported late, because they are slow to load.
    from p2pmods.protocol.identity.swarm import Swarm

    roster = read_roster(directory, Swarm(team.name, team.secret))
    return is_successor(invited.secret, team.secret) or bool(roster.successors(Swarm(invited.name, invited.secret)))
