"""Decide what `p2pmods init` and `p2pmods join` must change on this machine, and describe it. Nothing is changed."""

from __future__ import annotations

import os
from dataclasses import dataclass
from typing import TYPE_CHECKING

from p2pmods.cli.commands.build_cache import has_trimpath
from p2pmods.cli.commands.setup import plan_goproxy
from p2pmods.cli.go.goprivate import is_strict, private_route_warning, strict_mode_obstacle
from p2pmods.cli.service.lifecycle import plan_service
from p2pmods.cli.team_plan import OutdatedInvite, team_to_create, team_to_join
from p2pmods.cli.terminal.output import HINT
from p2pmods.config.build_cache_switch import is_on
from p2pmods.config.joined_swarms import read_memberships
from p2pmods.config.team_paths import SharedPaths
from p2pmods.config.team_patterns import subtract_patterns
from p2pmods.errors import MESH_OFF, SUMDB_OFF, UsageError, UserError
from p2pmods.gocmd.settings import GoSettings
from p2pmods.gomod.patterns import Patterns
from p2pmods.suggested_commands import suggest

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from p2pmods.cli.service.lifecycle import ServicePlan
    from p2pmods.config import Config
    from p2pmods.config.joined_swarms import PrivateSwarm


@dataclass(frozen=True, slots=True)
class Request:
    """The arguments of `init` or `join`. At most one of `name` and `invite` is set.

    `build_cache` is None if the user has not chosen.
    """

    flags: Mapping[str, object]
    name: str | None = None
    private: str | None = None
    invite: str | None = None
    public: bool = False
    build_cache: bool | None = None


@dataclass(frozen=True, slots=True)
class TeamChange:
    """The team as it should be, and as it is now if the node is already in it. `notes` are warnings for the user.

    `joined` is the team as a command saved it. It is None if only the `swarm` setting names the team.
    """

    wanted: PrivateSwarm
    current: PrivateSwarm | None
    joined: PrivateSwarm | None
    notes: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Plan:
    """The changes that a request needs.

    `public` says whether to join or leave the public swarm, and is None if that stays as it is. `patterns` are the
    private patterns of all teams afterward. `strict` makes the node the only proxy, as `setup --strict` does.
    """

    request: Request
    service: ServicePlan
    team: TeamChange | None
    public: bool | None
    patterns: Patterns
    strict: bool
    is_go_ready: bool
    enables_build_cache: bool

    def steps(self) -> list[str]:
        """Return one sentence for each change, or none if the machine is already set up."""
        return [*self._swarm_steps(), *(f"{line}." for line in self.service.lines), *self._go_steps()]

    def _swarm_steps(self) -> Iterator[str]:
        if self.team is not None:
            wanted, current = self.team.wanted, self.team.current
            shared = f"the private modules {wanted.patterns}" if wanted.patterns else "no private modules"
            if current is None:
                yield f"{'Join' if self.request.invite else 'Create'} team {wanted.name}, which shares {shared}."
            elif wanted.patterns != current.patterns:
                yield f"Make team {wanted.name} share {shared}."
            elif wanted != current:
                yield f"Update team {wanted.name} from this invite."
        if self.public is False:
            yield "Leave the public swarm, so that only teammates can connect (--public stays in it)."
        elif self.public or (self.team is None and self.service.is_needed and _is_open(self.service.config)):
            yield "Share public modules with any p2pmods node on the LAN. Peers can see which ones you download."

    def _go_steps(self) -> Iterator[str]:
        if not self.is_go_ready and self.strict:
            implication = (
                "The first request starts the node if it is stopped."
                if self.service.is_activated
                else "Downloads fail while the node is stopped."
            )
            purpose = ", so that `go` gets private modules from teammates" if self.patterns else ""
            yield f"Make the node the only proxy in GOPROXY (strict mode){purpose}. {implication}"
        elif not self.is_go_ready:
            private = f", and keep {self.patterns} in GOPRIVATE" if self.patterns else ""
            yield f"Put the node first in GOPROXY{private}. If it is stopped, `go` uses your current proxy."
        if self.enables_build_cache:
            yield (
                "Share compiled packages with the team, and add -trimpath to GOFLAGS. "
                "No checksum covers them, so a teammate could run code as you."
            )


def make_plan(request: Request) -> Plan:
    """Return the plan for a request. Raises UserError for every problem that can be found in advance."""
    if request.private is not None and request.name is None:
        raise UsageError(
            f"--private needs a team name{HINT}run `{suggest('init TEAM --private LIST')}`, or set GOPRIVATE"
        )
    service = plan_service(request.flags)
    config = service.config
    team, memberships = _plan_team(request, config), read_memberships(config)
    teams = {**memberships.teams, **({team.wanted.name: team.wanted} if team else {})}
    if request.build_cache and not teams:
        raise UsageError(
            f"--build-cache needs a team{HINT}create one with `{suggest('init TEAM --build-cache')}`, or join one"
        )
    patterns = Patterns(SharedPaths(swarms=tuple(teams.values())).patterns())
    routes_private = bool(patterns) and strict_mode_obstacle(os.environ) is None
    strict = routes_private or is_strict(config.data, os.environ)
    is_go_ready = (
        plan_goproxy(config, strict=strict).is_done
        and not subtract_patterns(patterns, Patterns(GoSettings({**os.environ, "GOPRIVATE": ""}).get("GOPRIVATE")))
        and not (routes_private and private_route_warning(config.data, os.environ))
    )
    is_public = request.public or (team is None and memberships.public)
    has_build_cache = is_on(config.data) and has_trimpath(os.environ)
    return Plan(
        request,
        service,
        team,
        public=None if is_public == memberships.public else is_public,
        patterns=patterns,
        strict=strict,
        is_go_ready=is_go_ready,
        enables_build_cache=bool(request.build_cache) and not has_build_cache,
    )


def _plan_team(request: Request, config: Config) -> TeamChange | None:
    notes = list[str]()
    if request.invite is not None:
        try:
            wanted = team_to_join(config.data, request.invite)
        except OutdatedInvite as error:
            wanted, notes = error.team, ["the invite is outdated, so this node keeps the team's newer secret"]
    elif request.name is not None:
        wanted, notes = team_to_create(config.data, request.name, request.private)
    else:
        return None
    if not config.mesh or config.sumdb is None:
        advice = "set mesh = true" if not config.mesh else "turn on the checksum database (GOSUMDB, or `sumdb`)"
        raise UserError(
            f"cannot use team {wanted.name}: peer sharing is off, because {SUMDB_OFF if config.mesh else MESH_OFF}"
            f"{HINT}{advice}; `{suggest('config')}` shows where it is set"
        )
    memberships = read_memberships(config)
    current, joined = memberships.teams.get(wanted.name), memberships.joined.get(wanted.name)
    return TeamChange(memberships.with_team(wanted).teams[wanted.name], current, joined, tuple(notes))


def _is_open(config: Config) -> bool:
    """Return whether a node with these settings shares with the public swarm."""
    return config.mesh and config.sumdb is not None and read_memberships(config).public
