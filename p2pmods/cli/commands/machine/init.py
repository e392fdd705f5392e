"""`p2pmods team create`, `join`, `team setup`, `init` and the first `on`: set up a machine, or leave it as it was.

The order of the steps keeps `go` working even if this process is killed:

1. Save the swarms, so that the node never announces itself in a swarm that it is about to leave.
2. Start the node, and wait for teammates. An invite that they reject is found out here.
3. Change Go's settings, only now that the node answers.
"""

from __future__ import annotations

import os
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from p2pmods.base.errors import UserError, printable, printable_problem
from p2pmods.base.problems import HINT, Code
from p2pmods.base.suggested_commands import setup_hint, suggest
from p2pmods.base.system import macos
from p2pmods.cli.client.node_or_disk import connect_to_node
from p2pmods.cli.client.settings_and_store import data_directory_from_flags, load_settings
from p2pmods.cli.client.version_check import other_running_version, restart_hint
from p2pmods.cli.commands.building.projects import record_use
from p2pmods.cli.commands.machine.init_plan import Request, make_plan
from p2pmods.cli.commands.machine.private_question import (
    ask_about_private_modules,
    print_consequences,
    private_via_option,
    warn_of_default_route,
)
from p2pmods.cli.commands.machine.setup import setup_warnings
from p2pmods.cli.commands.teams.swarm import JOIN_TIMEOUT, invalid_invite, require_valid_invite, wait_for_teammates
from p2pmods.cli.commands.teams.team import print_invite
from p2pmods.cli.commands.teams.team_plan import (
    choose_team,
    is_set_up_or_in_team,
    new_recovery_code,
    require_valid_ticket,
)
from p2pmods.cli.installer import build_cache
from p2pmods.cli.installer.apply import Outcome, apply
from p2pmods.cli.installer.go.editor import AWAITS_EDITS
from p2pmods.cli.installer.go.goprivate import shared_via_git
from p2pmods.cli.installer.rollback import Rollback
from p2pmods.cli.installer.service import lifecycle
from p2pmods.cli.installer.service.activation import start_hint
from p2pmods.cli.installer.service.environment import variable_problems
from p2pmods.cli.installer.service.fallback import has_stand_in
from p2pmods.cli.installer.service.managers import background_advice
from p2pmods.cli.installer.service.settings import saved_settings, settings_file, settings_for
from p2pmods.cli.options import (
    TEAM_HELP,
    Flags,
    build_cache_option,
    patterns_option,
    public_option,
    with_default,
    with_settings,
    yes_option,
)
from p2pmods.cli.report.mesh import teammates_text
from p2pmods.cli.report.nearby import nearby_texts
from p2pmods.cli.terminal.output import echo, hint_lines, labeled, print_messages, print_rows, require_yes, warn
from p2pmods.cli.terminal.streams import is_stdin_terminal
from p2pmods.config.settings.load import has_custom_sumdb
from p2pmods.config.state import joined_swarms, setup_record
from p2pmods.config.state.build_cache_switch import is_on
from p2pmods.config.state.joined_swarms import PrivateSwarm, format_invite, read_memberships
from p2pmods.config.state.off_record import is_off
from p2pmods.config.values.tickets import DEFAULT_LIFETIME
from p2pmods.node.control.nearby_report import OPEN_EVERYWHERE, closing_advice, is_open_everywhere, nearby_refusal
from p2pmods.node.control.team_health import membership_problems
from p2pmods.node.control.verdict import PUBLIC
from p2pmods.store.datadir.lifecycle import delete, is_locked

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from p2pmods.base.reports.mesh import InviteReport, PeersReport, SwarmReport
    from p2pmods.base.reports.team import IssuedInvite
    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.cli.commands.machine.init_plan import Plan, TeamChange
    from p2pmods.config.state.setup_record import PrivateVia


@click.argument("team", metavar="[TEAM]", required=False)
@patterns_option
@public_option
@build_cache_option
@yes_option
@with_settings
def init(
    flags: Flags,
    team: str | None,
    patterns: str | None,
    *,
    public: bool,
    build_cache: bool,
    skip_confirmation: bool,
) -> None:
    """Starts a node as a background service and makes the `go` command use it. Without TEAM, a new machine shares
    public modules with any node, on every network; `p2pmods nearby` does that for one event. With TEAM, also creates
    a team, shares only with it and prints the command that teammates run to join. That team has no administrator, so
    prefer `p2pmods team create`.

    Shows its plan and asks before it changes anything, and undoes its changes if a step fails. It is safe to run
    again. `p2pmods uninstall` removes everything.

    Examples:
      p2pmods init
      p2pmods init office
      p2pmods init office --private git.corp.example
    """
    request = Request(flags, name=team, private=patterns, public=public, build_cache=build_cache)
    set_up_machine(request, skip_confirmation=skip_confirmation)


@click.argument("words", metavar="INVITE", nargs=-1, required=True)
@private_via_option
@public_option
@build_cache_option
@yes_option
@with_settings
def join(
    flags: Flags,
    words: Sequence[str],
    private_via: PrivateVia | None,
    *,
    public: bool,
    build_cache: bool,
    skip_confirmation: bool,
) -> None:
    """Starts a node as a background service, joins the team and makes the `go` command use the node. INVITE is
    printed by `p2pmods team create` and `p2pmods team invite`. Shows its plan and asks before it changes anything.

    Examples:
      p2pmods join office:vxxi4kabhqzg...
      p2pmods join office:vxxi4kabhqzg... --private-via git --yes
    """
    request = Request(flags, invite=" ".join(words), public=public, build_cache=build_cache, private_via=private_via)
    set_up_machine(request, skip_confirmation=skip_confirmation)


@click.argument("team", metavar="NAME")
@patterns_option
@private_via_option
@public_option
@build_cache_option
@yes_option
@with_settings
def create_team(
    flags: Flags,
    team: str,
    patterns: str | None,
    private_via: PrivateVia | None,
    *,
    public: bool,
    build_cache: bool,
    skip_confirmation: bool,
) -> None:
    """Starts a node as a background service, makes the `go` command use it, and prints the command that teammates run
    to join. It also prints the recovery code, which you need to add or replace an administrator. Keep it safe.

    Examples:
      p2pmods team create office
      p2pmods team create office --private git.corp.example --private-via git --yes
    """
    request = Request(
        flags,
        team,
        patterns,
        public=public,
        build_cache=build_cache,
        recovery_code=new_recovery_code(),
        private_via=private_via,
    )
    set_up_machine(request, skip_confirmation=skip_confirmation)


def set_up_machine(request: Request, *, skip_confirmation: bool) -> None:
    """Print the plan, ask for confirmation, carry it out and print the checked result. Raises UserError."""
    may_ask = not skip_confirmation and is_stdin_terminal()
    plan = make_plan(request, may_ask=may_ask)
    if steps := plan.steps():
        echo("This will:")
        print_rows(("-", step) for step in steps)
    has_question = plan.team is not None and bool(plan.team.offered)
    is_unasked = not has_question and (steps or skip_confirmation or request.private)
    if is_unasked:
        print_consequences(plan)
    require_yes(skip=skip_confirmation or not steps)
    if is_unasked:
        warn_of_default_route(plan)
    if may_ask:
        plan = ask_about_private_modules(plan)
    if steps := plan.steps():
        echo()
    _carry_out(plan, "p2pmods is ready." if steps else "p2pmods is already set up.")


def _carry_out(plan: Plan, success: str) -> None:
    request = plan.request
    data = plan.service.config.data
    is_old_node = other_running_version(data) is not None  # It may be unable to leave the public swarm.
    invite: PrivateSwarm | None = None
    issued: IssuedInvite | None = None

    def enter_team(node: RunningNode) -> None:
        nonlocal invite, issued
        warnings.extend(_change_swarms(plan, rollback) if is_old_node else [])
        invite = None if plan.team is None else _connect_to_team(node, plan.team, request)
        issued = _found_team(node, plan)

    with Rollback("Setup did not finish, so its changes were undone.") as rollback:
        if is_locked(data):
            rollback.add("check the node", partial(_warn_if_stopped, data))
        if not data.exists():
            rollback.add(f"delete {data}", partial(_delete_data, data))
        warnings = [] if is_old_node else _change_swarms(plan, rollback)
        outcome = apply(plan.difference, rollback, enter_team)
        done = outcome.done
        plan = replace(plan, service=done.service or plan.service, go=done.go or plan.go)
        node = outcome.node
        if node is None or not lifecycle.is_on_configured_port(node, done.machine.config):
            raise UserError("the node is not on its configured port", hint=f"run `{suggest('stop')}`, then try again")
        peers: PeersReport = node.get("peers")
        swarms = node.get("swarms")["swarms"]
        settings = plan.service.settings
        problems = variable_problems(plan.service.config, settings.environ)
        warnings += [*(f"warning: {item}" for item in problems), *outcome.messages, *setup_warnings(done)]
        if plan.enables_build_cache:  # This comes last, because it undoes only its own failure.
            build_cache.turn_on(data, trimpath=True)
    record_use(Path(), data)
    joined = next(swarm for swarm in swarms if swarm["name"] == invite.name) if invite and request.invite else None
    pending = _pending_text(outcome, joined)
    print_messages([pending or success])
    print_rows(_result_rows(plan, node, swarms, peers))
    print_messages([*dict.fromkeys(warnings), *hint_lines(*_hints(joined), _lan_advice(plan, peers))])
    if (restart := plan.go.restart_request()) is not None:
        echo(f"\nNext, {restart.hint}: {restart.text}.")
    elif request.name is None and pending is None:
        echo(f"\nNext, use `go` as usual. To see what builds offline, run `{suggest('projects')}`.")
    if request.invite is not None and shared_via_git(data, os.environ):
        # The node learns of a clone only when `go` runs there, which is too late for that command.
        echo(f"If your Git host is down, run `{suggest('get .')}` in a new clone before its first build.")
    _print_invitation(request, invite, issued)


def _print_invitation(request: Request, invite: PrivateSwarm | None, issued: IssuedInvite | None) -> None:
    """Say how teammates join the team that the request names, if it names one."""
    if issued is not None:
        echo(
            "\nYou administer the team. Save this recovery code, which is not stored. You need it to add or replace "
            "an administrator:"
        )
        print(f"{request.recovery_code}\n")
        print_invite(issued)
    elif invite is not None and request.name is not None and invite.team_id:
        echo(f"hint: an administrator can invite teammates with `{suggest('team invite')}`")
    elif invite is not None and request.name is not None:
        echo(f"hint: for invites that expire, removal by name and one policy, use `{suggest('team create NAME')}`")
        echo("\nRun this on each teammate's machine. Anyone who has the invite can join, so keep it secret:")
        print(f"p2pmods join {format_invite(invite)}", flush=True)  # Never wrap the invite.


@click.option(
    "--public/--no-public",
    default=None,
    help=with_default("Also share public modules with nodes outside the team.", "unchanged"),
)
@click.option("--team", "team_name", metavar="NAME", help=TEAM_HELP)  # `name` is a node flag.
@private_via_option
@yes_option
@with_settings
def repeat_for_team(
    flags: Flags,
    team_name: str | None,
    private_via: PrivateVia | None,
    *,
    public: bool | None,
    skip_confirmation: bool,
) -> None:
    """Saves this shell's variables for the service, repairs Go's settings, and asks again whether to share private
    modules. This machine stays in its teams, if it has any.

    Examples:
      p2pmods team setup
      p2pmods team setup --private-via git
      p2pmods team setup --no-public --yes
    """
    config = load_settings(flags, show_notices=False)
    memberships = read_memberships(config)
    has_service = settings_for(config.data) or (settings_file().exists() and not saved_settings())  # even if damaged
    # On a new machine, a setup without a team would share with the whole network.
    if not (is_set_up_or_in_team(config.data) or is_off(config.data) or has_service):
        raise UserError("p2pmods is not set up yet", hint=setup_hint())
    if memberships.unset_team and not memberships.teams:
        raise UserError(str(memberships.unset_team))
    if team_name or public is not None or (len(memberships.teams) == 1 and config.mesh and config.sumdb):
        team_name = choose_team(config.data, team_name).name
    request = Request(
        flags, team_name, public=memberships.public if public is None else public, private_via=private_via
    )
    set_up_machine(request, skip_confirmation=skip_confirmation)


def _warn_if_stopped(data: Path) -> None:
    """Report a node that a rollback cannot start again, because the user had started it with unknown flags."""
    if not is_locked(data):
        warn(f"the node that was running before has been stopped{HINT}{start_hint(data)}")


def _delete_data(data: Path) -> None:
    """Delete a data directory that this command created, unless it still records changes to Go's settings."""
    if data.is_dir() and not (data / setup_record.FILE_NAME).exists():
        delete(data)


def _change_swarms(plan: Plan, rollback: Rollback) -> list[str]:
    """Join the team, and join or leave the public swarm. Return warnings."""
    config = plan.service.config
    team = plan.team
    data = config.data
    notes = list(team.notes if team else ())
    # A rotated secret is kept, because the old one is revoked and a node never returns to it.
    if team is None or team.current is None or team.current.secret == team.wanted.secret:
        rollback.keep_file(data / joined_swarms.FILE_NAME)
    if team is not None and team.wanted != team.current:
        name = team.wanted.name
        before = replace(team.joined, secret=team.wanted.secret).to_json() if team.joined else None
        rollback.add(f"undo the changes to team {name}", partial(_set_swarm, data, name, before))
        notes += _set_swarm(data, name, team.wanted.to_json())
    if plan.public is not None:
        if plan.public or not has_custom_sumdb(config):  # Otherwise the node could never be in the public swarm.
            undo = partial(_set_swarm, data, PUBLIC, None if plan.public else {"name": PUBLIC})
            rollback.add("undo the change to the public swarm", undo)
        _set_swarm(data, PUBLIC, {"name": PUBLIC} if plan.public else None)
    return [f"warning: {note}" for note in notes]


def _set_swarm(data: Path, name: str, swarm: Mapping[str, object] | None) -> list[str]:
    """Join or update a swarm, or leave it if `swarm` is None. Return notes on patterns that it does not share."""
    with connect_to_node(data) as node:
        if swarm is None:
            node.delete(f"swarms/{name}")
            return []
        return node.post("swarms", swarm).get("notes", [])


def _connect_to_team(node: RunningNode, team: TeamChange, request: Request) -> PrivateSwarm:
    """Check that the node is in the team, and wait briefly for teammates. Return the team with this node's addresses.

    Raises UserError if the node cannot connect to the team, or if the invite turns out to be revoked.
    """
    name = team.wanted.name
    response: InviteReport = node.get(f"swarms/{name}")
    saved = response.get("swarm")
    if response["problem"] is not None or saved is None:
        cause, advice, _ = printable_problem(response["problem"] or "the node did not join it")
        raise UserError(f"cannot connect to team {name}: {cause}", hint=advice or f"run `{suggest('doctor')}`")
    data = data_directory_from_flags(request.flags)
    report = wait_for_teammates(data, name, 0 if request.invite is None else JOIN_TIMEOUT)
    if report is None or report["address"] is None:
        raise UserError(f"the node is not connected to team {name}{HINT}read the log with `{suggest('logs')}`")
    if "membership" in report:
        if request.invite is not None:
            require_valid_ticket(name, report["membership"])
    elif team.wanted.team_id:
        raise UserError(f"the running node is too old for team {name}", hint=restart_hint(data))
    elif team.current is None:
        require_valid_invite(report)
        _require_no_rejection(report)
    return PrivateSwarm.from_json(saved)


def _require_no_rejection(team: SwarmReport) -> None:
    for entry in () if team["members"] else team.get("unreached", []):
        if entry.get("code") == Code.OTHER_SECRET:
            cause = f"the node at {printable(entry['address'])} rejected the invite"
            raise invalid_invite(team["name"], f"{cause}, probably because the team's secret was rotated")


def _found_team(node: RunningNode, plan: Plan) -> IssuedInvite | None:
    """Create the document of a new team that has an administrator, and return its first invite."""
    if plan.team is None or plan.team.current is not None or not plan.request.recovery_code:
        return None
    route = f"teams/{plan.team.wanted.name}"
    node.post(route, {"action": "create", "code": plan.request.recovery_code})
    issued: IssuedInvite = node.post(route, {"action": "invite", "lifetime": DEFAULT_LIFETIME})
    return issued


def _pending_text(outcome: Outcome, team: SwarmReport | None) -> str | None:
    """Return why the machine is not ready although it is set up, or None if it is ready."""
    if outcome.reach.is_lan_blocked:
        return (
            "p2pmods is set up, but macOS blocks the node from the local network, so it cannot reach any peer."
            f"{HINT}{macos.ALLOW_HINT}, or run `{suggest('on')}` in Terminal"
        )
    if outcome.done.go is not None and outcome.done.go.is_left_to_user:
        return "p2pmods is set up, except for Go's settings."
    if outcome.reach.gaps:
        return "p2pmods is set up, but the node cannot reach its upstream."
    if team is None or (team["membership"]["state"] != "pending" if "membership" in team else team["members"]):
        return None
    name = team["name"]
    invite = "team invite" if "membership" in team else f"swarm invite {name}"
    return (
        f"p2pmods is set up, but it has not reached team {name} yet, so it gets nothing from teammates."
        f"{HINT}on the machine that created the invite, run `p2pmods start` and `p2pmods doctor`; if its address has "
        f"changed, `p2pmods {invite}` prints an invite with the new one"
    )


def _result_rows(
    plan: Plan, node: RunningNode, swarms: list[SwarmReport], peers: PeersReport
) -> Iterator[tuple[str, str]]:
    """Describe the state that was observed after the changes."""
    data = plan.service.config.data
    settings = plan.service.settings
    place = "in the background" if settings.is_background or has_stand_in(settings) else "as a service"
    yield "Node", f"running {place} at {node.api}"
    if settings.is_background and settings.refusal is None:  # A refusal has its own warning.
        yield "Autostart", f"none; {background_advice()}"
    if plan.go.is_left_to_user:
        yield "Go", AWAITS_EDITS
    elif direct := shared_via_git(data, os.environ):
        yield "Go", f"uses the node, and your Git host for {direct}"
    else:
        yield "Go", f"uses the node{f', also for {plan.patterns}' if plan.patterns else ''}"
    for swarm in swarms:
        if swarm["name"] != PUBLIC:
            yield "Team", f"{printable(swarm['name'])}, {_teammates_text(swarm)}"
    if plan.machine.teams.private_patterns() or (plan.team is not None and plan.team.offered):
        yield "Private modules", f"shared: {plan.patterns}" if plan.patterns else "not shared"
    if is_open_everywhere(peers):
        yield "LAN", OPEN_EVERYWHERE
    elif "nearby" in peers:
        yield from labeled("Nearby", nearby_texts(peers["nearby"]))
    elif clients := node.get("status").get("open_to"):
        yield "LAN", f"open to {printable(', and '.join(['your team'] * bool(swarms) + clients), 600)}"
    else:
        yield "LAN", "closed: only teammates can connect" if swarms else "closed: peer sharing is off"
    if is_on(data):
        scope = "and dependencies" if build_cache.has_trimpath(os.environ) else "only (GOFLAGS lacks -trimpath)"
        yield "Build cache", f"shared for the standard library {scope}"


def _lan_advice(plan: Plan, peers: PeersReport) -> str:
    """Say how to close an open machine, or how to open one that a plain `init` has left closed."""
    request = plan.request
    if is_open_everywhere(peers):
        return closing_advice()
    is_plain_init = request.name is None and not request.is_invited and not request.is_alone
    if is_plain_init and "nearby" not in peers and nearby_refusal(plan.service.config) is None:
        return f"to share public modules with anyone on this network for 12 hours, run `{suggest('nearby')}`"
    return ""


def _teammates_text(swarm: SwarmReport) -> str:
    if swarm.get("is_secret_stale"):
        return "but this node did not get its new secret (ask a teammate for a new invite)"
    is_pending = not swarm["members"] and "membership" in swarm and swarm["membership"]["state"] == "pending"
    return "not joined yet, because no teammate has answered" if is_pending else teammates_text(swarm)


def _hints(joined: SwarmReport | None) -> Iterator[str]:
    if joined is not None and "membership" in joined:
        yield from (item.hint for item in membership_problems(joined["name"], joined["membership"]))
    elif joined is not None and not joined["members"]:
        yield f"the node keeps looking for teammates; if some are online, run `{suggest('doctor')}`"
