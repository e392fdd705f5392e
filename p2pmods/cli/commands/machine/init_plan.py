"""Decide what a setup command must change on this machine, and describe it. Nothing is changed."""

from __future__ import annotations

import os
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from p2pmods.base.errors import MESH_OFF, SUMDB_OFF, UsageError, UserError
from p2pmods.base.problems import HINT
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.commands.teams.team_plan import OutdatedInvite, team_to_create, team_to_join
from p2pmods.cli.installer.build_cache import has_trimpath
from p2pmods.cli.installer.go.goprivate import node_route_obstacle
from p2pmods.cli.installer.go.goproxy import require_effect
from p2pmods.cli.installer.machine import Machine
from p2pmods.cli.installer.plan import Difference, plan_go
from p2pmods.cli.installer.service.lingering import planned_step
from p2pmods.cli.installer.service.settings import settings_for
from p2pmods.cli.installer.service_plan import plan_service
from p2pmods.cli.installer.wanted import Goal
from p2pmods.config.privacy.team_paths import SharedPaths
from p2pmods.config.state.build_cache_switch import is_on
from p2pmods.config.state.joined_swarms import read_memberships
from p2pmods.config.state.setup_record import PrivateVia
from p2pmods.config.values.pattern_normalization import is_via_node
from p2pmods.config.values.team_patterns import NO_PATTERNS, subtract_patterns
from p2pmods.config.values.values import Replicate
from p2pmods.go.gomod.patterns import Patterns

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from p2pmods.cli.installer.go.editor import Change
    from p2pmods.cli.installer.service_plan import ServicePlan
    from p2pmods.config import Config
    from p2pmods.config.state.joined_swarms import PrivateSwarm


@dataclass(frozen=True, slots=True)
class Request:
    """The arguments of `init` or `join`. At most one of `name`, `invite` and `accepted` is set.

    `private_via` is None if the user has not chosen. `team create` adds a `recovery_code` to the
    `name`, and `team policy accept` passes the team with the `accepted` patterns. `on` sets `is_alone`, which
    keeps the node out of the public swarm.
    """

    flags: Mapping[str, object]
    name: str | None = None
    private: str | None = None
    invite: str | None = None
    public: bool = False
    build_cache: bool = False
    recovery_code: str = field(default="", repr=False)
    accepted: PrivateSwarm | None = None
    private_via: PrivateVia | None = None
    is_alone: bool = False

    @property
    def is_invited(self) -> bool:
        """Whether the team's patterns come from the team, and not from this machine."""
        return self.invite is not None or self.accepted is not None


@dataclass(frozen=True, slots=True)
class TeamChange:
    """The team as it should be, and as it is now if the node is already in it. `notes` are warnings for the user.

    `joined` is the team as a command saved it. It is None if only the `swarm` setting names the team. `offered` are
    the private patterns that the user is asked about, if any.
    """

    wanted: PrivateSwarm
    current: PrivateSwarm | None
    joined: PrivateSwarm | None
    notes: tuple[str, ...]
    offered: Patterns = NO_PATTERNS

    def answered(self, *, shares: bool, is_invited: bool) -> TeamChange:
        """Return the change for an answer to the question whether to share the `offered` patterns."""
        # Patterns that come only from this machine's GOPRIVATE must not reach teammates through the invite.
        is_known = is_invited or (self.current is not None and bool(self.current.all_patterns))
        patterns = self.offered if shares or is_known else NO_PATTERNS
        return replace(self, wanted=self.wanted.with_patterns(patterns, is_shared=shares))


@dataclass(frozen=True, slots=True)
class Plan:
    """The changes that a request needs.

    `public` says whether to join or leave the public swarm, and is None if that stays as it is. `machine` has the
    teams as they are afterward, and `go` is the change to Go's settings.
    """

    request: Request
    service: ServicePlan
    team: TeamChange | None
    public: bool | None
    machine: Machine
    go: Change
    enables_build_cache: bool

    @property
    def difference(self) -> Difference:
        return Difference(self.machine, Goal.SET_UP, self.go, self.service)

    @property
    def patterns(self) -> Patterns:
        """The private patterns that this machine shares with any team afterward."""
        return Patterns(self.machine.teams.patterns())

    @property
    def route(self) -> PrivateVia | None:
        """How `go` gets the shared private modules afterward, or None if the user sends them to GOPROXY by hand."""
        gonoproxy = os.environ.get("GONOPROXY") or self.go.file.get("GONOPROXY", "")
        if not gonoproxy or not subtract_patterns(self.patterns, Patterns(gonoproxy)):
            return PrivateVia.GIT
        return PrivateVia.NODE if is_via_node(gonoproxy) else None

    def steps(self) -> list[str]:
        """Return one sentence for each change, or none if the machine is already set up."""
        sharing = self._steps_alone() if self.request.is_alone else self._swarm_steps()
        return [*sharing, *(f"{line}." for line in self.service.lines), *self.go_steps()]

    def _steps_alone(self) -> Iterator[str]:
        config = self.service.config
        if config.replicate is not Replicate.OFF:
            yield "Download and keep your projects' modules, so that they build offline."
        if not config.listen.is_loopback or config.tls_cert is not None:
            yield "Connect to no peers. Your settings still let other machines use the node."
        elif self.public is False and settings_for(config.data) is not None:
            yield "Close your node to the LAN. It stops sharing with the peers that it has now."
        else:
            yield "Keep the node closed to the LAN and in no team."

    def _swarm_steps(self) -> Iterator[str]:
        is_new_team = self.team is not None and self.team.current is None
        if self.team is not None:
            wanted = self.team.wanted
            current = self.team.current
            shared = f"the private modules {wanted.patterns}" if wanted.patterns else "no private modules"
            if current is None:
                action = "Join" if self.request.invite else "Create"
                who = "teammates" if self.request.public else "only teammates"
                yield f"{action} team {wanted.name}, and let {who} get your public modules."
            elif wanted.patterns != current.patterns:
                yield f"Share {shared} with team {wanted.name}."
            elif self.request.accepted is not None:
                yield f"Treat {wanted.all_patterns} as private."
            elif replace(wanted, replicates=current.replicates) != current:
                yield f"Update team {wanted.name} from this invite."
            setting = self.service.config.replicate
            if (current is None or wanted.replicates != current.replicates) and setting in (None, Replicate.TEAM):
                yield (
                    "Tell teammates which modules your projects (on any branch or release) and recent `go` commands "
                    "use, and keep copies of theirs."
                )
        is_new = bool(self.service.lines) or not self.go.is_empty
        if self.public is False and not is_new_team:
            yield "Let only teammates connect to the node."
        elif self.public or ((self.team is None or self.request.public) and is_new and _is_open(self.service.config)):
            yield "Share public modules on every network, with any node, which sees the ones you download."

    def go_steps(self) -> Iterator[str]:
        """Yield one sentence for each change to Go's settings, and for what they require of the system."""
        if not self.go.is_empty and self.difference.is_strict:
            implication = (
                "The first request starts the node if it is stopped."
                if self.service.settings.socket
                else "Downloads fail while the node is stopped."
            )
            yield f"Make the node the only proxy in GOPROXY. {implication}"
        elif not self.go.is_empty and (patterns := self.machine.teams.private_patterns()):
            is_listed_in_question = self.team is not None and bool(self.team.offered)
            paths = "the team's private paths" if is_listed_in_question else patterns
            action = "Put the node first in GOPROXY, and" if self.go.proxy_edit else "Keep"
            yield f"{action} {paths} in GOPRIVATE."
        elif not self.go.is_empty:
            yield "Put the node first in GOPROXY. If it stops, `go` uses your current proxy."
        if step := planned_step(self.service.settings, strict=self.difference.is_strict):
            yield step
        if self.go.restart_request() is not None:
            yield "Require a restart of the editors that are open now."
        if self.enables_build_cache:
            yield (
                "Share compiled packages with the team, and add -trimpath to GOFLAGS. "
                "No checksum covers them, so a teammate could run code as you."
            )


def make_plan(request: Request, *, may_ask: bool) -> Plan:
    """Return the plan for a request. Raises UserError for every problem that can be found in advance.

    If `may_ask` is set, the plan shares no private modules that the team does not get yet, until `with_answer`.
    """
    if request.private is not None and request.name is None:
        raise UsageError(
            f"--private needs a team name{HINT}run `{suggest('team create NAME --private LIST')}`, or set GOPRIVATE"
        )
    if request.private_via is PrivateVia.NODE and (obstacle := node_route_obstacle(os.environ)) is not None:
        raise UserError(
            f"cannot make `go` request private modules from the node, because {obstacle}",
            hint="use `--private-via git`",
        )
    is_for_person = request.is_alone or request.name is not None or request.is_invited
    service = plan_service(request.flags, may_be_job=not is_for_person)
    return _make_plan(request, service, _plan_team(request, service.config, may_ask=may_ask))


def with_answer(plan: Plan, *, shares: bool, route: PrivateVia | None = None) -> Plan:
    """Return the plan after the user has said whether to share private modules, and how. Raises UserError."""
    assert plan.team is not None
    team = plan.team.answered(shares=shares, is_invited=plan.request.is_invited)
    request = replace(plan.request, private_via=route or plan.request.private_via)
    return plan if (team, request) == (plan.team, plan.request) else _make_plan(request, plan.service, team)


def _make_plan(request: Request, service: ServicePlan, team: TeamChange | None) -> Plan:
    config = service.config
    memberships = read_memberships(service.config)
    teams = {**memberships.teams, **({team.wanted.name: team.wanted} if team else {})}
    if request.build_cache and not teams:
        raise UsageError(
            f"--build-cache needs a team{HINT}run `{suggest('team create NAME --build-cache')}`, or join a team"
        )
    paths = SharedPaths(swarms=tuple(teams.values()))
    machine = Machine(config, paths, planned_route=request.private_via, is_fallback=service.keeps_fallback)
    go = plan_go(machine, Goal.SET_UP)
    require_effect(go, config)
    # On the data directory of a team whose setting is missing, this command decides about the public swarm.
    is_undecided = memberships.unset_team is not None and (config.sumdb is None or config.sumdb.is_public)
    is_public = request.public or (team is None and not request.is_alone and (memberships.public or is_undecided))
    has_build_cache = is_on(config.data) and has_trimpath(os.environ)
    public = None if is_public == memberships.public and not is_undecided else is_public
    enables_build_cache = request.build_cache and not has_build_cache
    return Plan(request, service, team, public, machine, go, enables_build_cache)


def _plan_team(request: Request, config: Config, *, may_ask: bool) -> TeamChange | None:
    notes = list[str]()
    if request.invite is not None:
        try:
            wanted = team_to_join(config.data, request.invite)
        except OutdatedInvite as error:
            wanted = error.team
            notes = ["the invite is outdated, so this node keeps the team's newer secret"]
    elif request.name is not None:
        wanted, notes = team_to_create(
            config.data, request.name, request.private, offers_goprivate=may_ask, recovery_code=request.recovery_code
        )
    elif request.accepted is not None:
        wanted = request.accepted
    else:
        return None
    if not config.mesh or config.sumdb is None:
        advice = "turn on the checksum database (both GOSUMDB and `sumdb`)"
        if not config.mesh:
            advice = f"run `{suggest('config set mesh true')}`"
        raise UserError(
            f"cannot use team {wanted.name}: peer sharing is off, because {SUMDB_OFF if config.mesh else MESH_OFF}"
            f"{', so no policy will arrive' if wanted.team_id else ''}"
            f"{HINT}{advice}; `{suggest('config')}` shows where it is set"
        )
    memberships = read_memberships(config)
    current = memberships.teams.get(wanted.name)
    joined = memberships.joined.get(wanted.name)
    wanted = memberships.with_team(wanted).teams[wanted.name]
    wanted = replace(wanted, replicates=wanted.replicates or (config.replicate is None and request.accepted is None))
    change = TeamChange(wanted, current, joined, tuple(notes))
    is_answered = request.private is not None and current is not None
    if not may_ask or is_answered or not wanted.all_patterns:
        return change
    is_shared = current is not None and current.patterns == wanted.all_patterns
    change = replace(change, offered=wanted.all_patterns)
    return change.answered(shares=is_shared, is_invited=request.is_invited)


def _is_open(config: Config) -> bool:
    """Return whether a node with these settings shares with the public swarm."""
    return config.mesh and config.sumdb is not None and read_memberships(config).public
