"""`p2pmods init` and `p2pmods join`: set up a machine in one step, or leave it as it was.

The order of the steps keeps `go` working even if this process is killed:

1. Save the swarms, so that the node never announces itself in a swarm that it is about to leave.
2. Start the node, and wait for teammates. An invite that they reject is found out here.
3. Change Go's settings, only now that the node answers.
"""

from __future__ import annotations

import os
import sys
import time
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

import click

from p2pmods.base.errors import UserError, printable, printable_problem
from p2pmods.base.problems import HINT, Code
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system import macos
from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.client.node_or_disk import connect_to_node
from p2pmods.cli.client.settings_and_store import data_directory_from_flags, load_settings
from p2pmods.cli.client.version_check import other_running_version, restart_hint
from p2pmods.cli.commands.building.projects import record_use
from p2pmods.cli.commands.machine.init_plan import Request, make_plan, with_answer
from p2pmods.cli.commands.machine.setup import setup_warnings
from p2pmods.cli.commands.teams import build_cache
from p2pmods.cli.commands.teams.team import print_invite
from p2pmods.cli.commands.teams.team_plan import choose_team, exposure_lines, new_recovery_code, require_valid_ticket
from p2pmods.cli.go import editor
from p2pmods.cli.go.goprivate import private_route_warning
from p2pmods.cli.go.goproxy import node_url
from p2pmods.cli.installer.apply import Outcome, apply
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
from p2pmods.cli.rollback import Rollback
from p2pmods.cli.service import lingering
from p2pmods.cli.service.activation import start_hint
from p2pmods.cli.service.environment import variable_problems
from p2pmods.cli.service.managers import manager_of
from p2pmods.cli.terminal.output import confirm, echo, echo_err, plural, print_messages, require_yes, table, warn
from p2pmods.config import joined_swarms, setup_record
from p2pmods.config.build_cache_switch import is_on
from p2pmods.config.joined_swarms import PrivateSwarm, format_invite, read_memberships
from p2pmods.config.load import has_custom_sumdb
from p2pmods.config.tickets import DEFAULT_LIFETIME
from p2pmods.config.values import Replicate
from p2pmods.node.control.team_health import membership_problems
from p2pmods.node.control.verdict import PUBLIC, go_report
from p2pmods.store.datadir.lifecycle import delete, is_locked

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from p2pmods.base.reports.mesh import InviteReport, SwarmReport
    from p2pmods.base.reports.team import IssuedInvite
    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.cli.commands.machine.init_plan import Plan, TeamChange
    from p2pmods.config import Config

TEAMMATE_TIMEOUT: Final = 5.0  # Seconds that `join` waits for the first teammate to connect.
SETTLE_DELAY: Final = 0.5  # Seconds that the first teammate gets to introduce the others.
POLL_INTERVAL: Final = 0.1  # Seconds.
MAX_NAMED: Final = 4  # Maximum number of teammates that the result names.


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
    build_cache: bool | None,
    skip_confirmation: bool,
) -> None:
    """Starts a node as a background service and makes the `go` command use it. Without TEAM, the node shares public
    modules with any node on the LAN. With TEAM, also creates a team, shares only with it and prints the command that
    teammates run to join. That team has no administrator, so prefer `p2pmods team create`.

    Shows its plan and asks before it changes anything, and undoes its changes if a step fails. It is safe to run
    again. `p2pmods uninstall` removes everything.

    Examples:
      p2pmods init
      p2pmods init office
      p2pmods init office --private git.corp.example --yes
    """
    request = Request(flags, name=team, private=patterns, public=public, build_cache=build_cache)
    set_up_machine(request, skip_confirmation=skip_confirmation)


@click.argument("words", metavar="INVITE", nargs=-1, required=True)
@public_option
@build_cache_option
@yes_option
@with_settings
def join(
    flags: Flags, words: Sequence[str], *, public: bool, build_cache: bool | None, skip_confirmation: bool
) -> None:
    """Does everything that `p2pmods init` does, but shares only with the team. INVITE is printed by `p2pmods team
    create` and `p2pmods team invite`. Afterward, `go build` gets public and private modules from your teammates.

    Examples:
      p2pmods join office:vxxi4kabhqzg...
      p2pmods join office:vxxi4kabhqzg... --build-cache --yes
    """
    request = Request(flags, invite=" ".join(words), public=public, build_cache=build_cache)
    set_up_machine(request, skip_confirmation=skip_confirmation)


@click.argument("team", metavar="NAME")
@patterns_option
@public_option
@build_cache_option
@yes_option
@with_settings
def create_team(
    flags: Flags, team: str, patterns: str | None, *, public: bool, build_cache: bool | None, skip_confirmation: bool
) -> None:
    """Does everything that `p2pmods init` does, shares only with the team, and prints the command that teammates run
    to join. It also prints the recovery code, which you need to add or replace an administrator. Keep it safe.

    Examples:
      p2pmods team create office
      p2pmods team create office --private git.corp.example --yes
    """
    request = Request(
        flags, team, patterns, public=public, build_cache=build_cache, recovery_code=new_recovery_code()
    )
    set_up_machine(request, skip_confirmation=skip_confirmation)


def set_up_machine(request: Request, *, skip_confirmation: bool) -> None:
    """Print the plan, ask for confirmation, carry it out and print the checked result. Raises UserError."""
    may_ask = not skip_confirmation and sys.stdin.isatty()
    plan = make_plan(request, may_ask=may_ask)
    if steps := plan.steps():
        echo("This will:")
        _print_steps(steps)
    has_question = plan.team is not None and bool(plan.team.offered)
    if not has_question and (steps or skip_confirmation or request.private):
        _print_consequences(plan)
    require_yes(skip=skip_confirmation or not steps)
    if may_ask:
        plan = _ask_about_build_cache(_ask_about_private_modules(plan))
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

    with _all_or_nothing(data) as rollback:
        warnings = [] if is_old_node else _change_swarms(plan, rollback)
        outcome = apply(plan.difference, rollback, enter_team)
        done = outcome.done
        plan = replace(plan, service=done.service or plan.service, go=done.go or plan.go)
        if plan.enables_build_cache:
            build_cache.turn_on(data, rollback, trimpath=True)
        node = _check_node(done.machine.config)
        swarms = node.get("swarms")["swarms"]
        settings = plan.service.settings
        problems = [*variable_problems(plan.service.config, settings.environ), plan.go.restart_request()]
        warnings += [*(f"warning: {item}" for item in problems if item), *outcome.messages, *setup_warnings(done)]
    record_use(Path(), data)
    print_messages([_pending_text(plan, outcome, swarms) or success])
    _print_lines(table(_result_rows(plan, node, swarms), indent="  "))
    advice = [*manager_of(settings).advice(), *lingering.hints(settings)]
    print_messages([*dict.fromkeys(warnings), *(f"hint: {text}" for text in (*advice, *_hints(plan, swarms)))])
    if issued is not None:
        echo(
            "\nThis is the team's recovery code. You need it to add or replace an administrator. It is not stored, "
            "so keep it safe:"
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
@yes_option
@with_settings
def repeat_for_team(flags: Flags, team_name: str | None, *, public: bool | None, skip_confirmation: bool) -> None:
    """Saves this shell's variables for the service, repairs Go's settings, and asks again whether to share private
    modules. This machine stays in the team.

    Examples:
      p2pmods team setup
      p2pmods team setup --no-public --yes
    """
    config = load_settings(flags, show_notices=False)
    team = choose_team(config.data, team_name)
    if public is None:
        public = read_memberships(config).public
    set_up_machine(Request(flags, team.name, public=public), skip_confirmation=skip_confirmation)


def _print_steps(steps: list[str]) -> None:
    _print_lines(table([("-", step) for step in steps], indent="  "))


def _print_consequences(plan: Plan) -> None:
    """Print what sharing private modules means, for a user who is not asked about it separately."""
    if plan.team is not None:
        _print_lines(exposure_lines(plan.service.config, plan.team.wanted))
    _print_lines(plan.query_limits())


def _print_lines(lines: Iterable[str]) -> None:
    for line in lines:
        echo(line)
    sys.stdout.flush()  # Questions go to standard error.


def _ask_about_private_modules(plan: Plan) -> Plan:
    """Ask whether to share private modules with the team. The default is no, unless they are shared already."""
    if plan.team is None or not plan.team.offered:
        return plan
    sharing = with_answer(plan, shares=True)
    assert sharing.team is not None
    team = sharing.team.wanted
    is_shared = bool(plan.team.wanted.patterns)
    echo("\nYour team can also share private modules, so that builds work while your Git host is down.")
    _print_lines(exposure_lines(plan.service.config, team))
    if plan.service.config.replicate in (None, Replicate.TEAM):
        echo("This machine then also keeps copies of the private modules that your teammates' projects need.")
    if sharing.difference.is_strict:
        echo(
            "`go` then requests private modules through GOPROXY, so a command that overrides GOPROXY sends their "
            "paths to that proxy."
        )
    _print_lines(sharing.query_limits())
    if further := [step for step in sharing.go_steps() if step not in plan.go_steps()]:
        echo("Sharing them will also:")
        _print_steps(further)
    sys.stdout.flush()
    shares = confirm(f"Share private modules with team {team.name}?", default=is_shared)
    return sharing if shares else with_answer(plan, shares=False)


def _ask_about_build_cache(plan: Plan) -> Plan:
    """For a new team, ask whether to share compiled packages."""
    is_new_team = plan.team is not None and plan.team.current is None
    if not is_new_team or plan.request.build_cache is not None or is_on(plan.service.config.data):
        return plan
    echo(
        "\nTeammates can also share compiled packages, which speeds up cold builds and adds -trimpath to GOFLAGS. "
        "No checksum covers them, so a teammate could run code as you."
    )
    sys.stdout.flush()
    return replace(plan, enables_build_cache=confirm("Share compiled packages?"))


@contextmanager
def _all_or_nothing(data: Path) -> Iterator[Rollback]:
    """Undo the block's changes if it fails or is interrupted, and tell the user whether that worked."""
    rollback = Rollback()
    was_running = is_locked(data)
    if not data.exists():
        rollback.add(f"delete {data}", partial(_delete_data, data))
    try:
        with rollback:
            yield rollback
    except BaseException:
        with suppress(OSError):  # The terminal may be gone.
            if not rollback.failures:
                echo_err("Setup did not finish, so its changes were undone.")
            if was_running and not is_locked(data):  # The user had started that node, so its flags are unknown.
                warn(f"the node that was running before has been stopped{HINT}{start_hint(data)}")
        raise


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
        before = team.joined and replace(team.joined, secret=team.wanted.secret)
        rollback.add(f"undo the changes to team {name}", partial(_set_team, data, name, before))
        notes += _set_team(data, name, team.wanted)
    if plan.public is not None:
        if plan.public or not has_custom_sumdb(config):  # Otherwise the node could never be in the public swarm.
            undo = partial(_set_public, data, is_member=not plan.public)
            rollback.add("undo the change to the public swarm", undo)
        _set_public(data, is_member=plan.public)
    return [f"warning: {note}" for note in notes]


def _set_team(data: Path, name: str, team: PrivateSwarm | None) -> list[str]:
    """Join or update a team, or leave it if `team` is None. Return notes on patterns that it does not share."""
    with connect_to_node(data) as node:
        if team is None:
            node.delete(f"swarms/{name}")
            return []
        return node.post("swarms", team.to_json()).get("notes", [])


def _set_public(data: Path, *, is_member: bool) -> None:
    with connect_to_node(data) as node:
        if is_member:
            node.post("swarms", {"name": PUBLIC})
        else:
            node.delete(f"swarms/{PUBLIC}")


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
    report = _wait_for_teammates(node, name, 0 if request.invite is None else TEAMMATE_TIMEOUT)
    if "membership" in report:
        if request.invite is not None:
            require_valid_ticket(name, report["membership"])
    elif team.wanted.team_id:
        raise UserError(
            f"the running node is too old for team {name}",
            hint=restart_hint(data_directory_from_flags(request.flags)),
        )
    elif (problem := _rejection(report)) is not None and team.current is None:
        raise UserError(
            f"cannot join team {name}: {problem}{HINT}ask a teammate for a new invite, which "
            f"`p2pmods swarm invite {name}` prints"
        )
    return PrivateSwarm.from_json(saved)


def _found_team(node: RunningNode, plan: Plan) -> IssuedInvite | None:
    """Create the document of a new team that has an administrator, and return its first invite."""
    if plan.team is None or plan.team.current is not None or not plan.request.recovery_code:
        return None
    route = f"teams/{plan.team.wanted.name}"
    node.post(route, {"action": "create", "code": plan.request.recovery_code})
    issued: IssuedInvite = node.post(route, {"action": "invite", "lifetime": DEFAULT_LIFETIME})
    return issued


def _rejection(team: SwarmReport) -> str | None:
    """Return why the invite is no longer valid, or None if nothing suggests that."""
    if team.get("is_secret_stale"):  # Revoked machines may still be connected.
        return "the invite is outdated, because the team's secret was rotated"
    for entry in () if team["members"] else team.get("unreached", []):
        if entry.get("code") == Code.OTHER_SECRET:
            address = printable(entry["address"])
            return f"the node at {address} rejected the invite, probably because the team's secret was rotated"
    return None


def _wait_for_teammates(node: RunningNode, name: str, timeout: float) -> SwarmReport:
    """Return the team's report once teammates have stopped arriving, or after `timeout`. Raises UserError."""
    latest = deadline = time.monotonic() + timeout
    members = 0
    while True:
        report = next((entry for entry in node.get("swarms")["swarms"] if entry["name"] == name), None)
        if report is None or report["address"] is None:
            raise UserError(f"the node is not connected to team {name}{HINT}read the log with `{suggest('logs')}`")
        if report["members"] > members:
            members = report["members"]
            deadline = min(latest, time.monotonic() + SETTLE_DELAY)
        is_refused = "membership" in report and report["membership"]["state"] == "refused"
        if time.monotonic() >= deadline or report.get("is_secret_stale") or is_refused:
            return report
        time.sleep(POLL_INTERVAL)


def _check_node(config: Config) -> RunningNode:
    """Return the node if it answers at the first address in `go env GOPROXY`. Raises UserError otherwise."""
    node = find_node(config.data)
    url = node_url(config)
    if node is None:
        raise UserError(f"the node stopped unexpectedly{HINT}run `{suggest('logs')}` to see why")
    if urlsplit(node.api).port != config.listen.port:
        raise UserError(
            f"the node is running at {node.api}, but its settings say {url}"
            f"{HINT}stop it with `{suggest('stop')}`, then run this command again"
        )
    if not go_report(config.data, editor.read_state(config.data, os.environ).goproxy, node.api)["uses_node"]:
        raise UserError(f"`go env GOPROXY` does not start with {url}{HINT}run `{suggest('doctor')}`")
    return node


def _pending_text(plan: Plan, outcome: Outcome, swarms: list[SwarmReport]) -> str | None:
    """Return why the machine is not ready although it is set up, or None if it is ready."""
    if outcome.reach.is_lan_blocked:
        return (
            "p2pmods is set up, but macOS blocks the node from the local network, so it cannot reach any peer."
            f"{HINT}{macos.ALLOW_HINT}, then run `{suggest('stop')}` and `{suggest('start')}`"
        )
    if outcome.reach.gaps:
        return "p2pmods is set up, but the node cannot reach its upstream."
    if plan.team is None or plan.request.invite is None:
        return None
    name = plan.team.wanted.name
    team = next(swarm for swarm in swarms if swarm["name"] == name)
    is_reached = team["membership"]["state"] != "pending" if "membership" in team else team["members"]
    if is_reached:
        return None
    invite = "team invite" if "membership" in team else f"swarm invite {name}"
    return (
        f"p2pmods is set up, but it has not reached team {name} yet, so it gets nothing from teammates."
        f"{HINT}on the machine that created the invite, run `p2pmods start` and `p2pmods doctor`; if its address has "
        f"changed, `p2pmods {invite}` prints an invite with the new one"
    )


def _result_rows(plan: Plan, node: RunningNode, swarms: list[SwarmReport]) -> Iterator[tuple[str, str]]:
    """Describe the state that was observed after the changes."""
    data = plan.service.config.data
    place = "in the background" if plan.service.settings.is_background else "as a service"
    yield "Node", f"running {place} at {node.api}"
    is_routed = plan.patterns and private_route_warning(data, os.environ) is None
    yield "Go", f"uses the node{f', also for {plan.patterns}' if is_routed else ''}"
    for swarm in swarms:
        if swarm["name"] != PUBLIC:
            yield "Team", f"{printable(swarm['name'])}, {_teammates_text(swarm)}"
    if plan.machine.teams.private_patterns() or (plan.team is not None and plan.team.offered):
        yield "Private modules", f"shared: {plan.patterns}" if plan.patterns else "not shared"
    if any(swarm["name"] == PUBLIC for swarm in swarms):
        yield "LAN", "open: public modules are shared with any p2pmods node"
    elif clients := node.get("status").get("open_to"):
        yield "LAN", f"open to {printable(', and '.join(['your team'] * bool(swarms) + clients), 600)}"
    else:
        yield "LAN", "closed: only teammates can connect" if swarms else "closed: peer sharing is off"
    if is_on(data):
        scope = "and dependencies" if build_cache.has_trimpath(os.environ) else "only (GOFLAGS lacks -trimpath)"
        yield "Build cache", f"shared for the standard library {scope}"


def _teammates_text(swarm: SwarmReport) -> str:
    if swarm.get("is_secret_stale"):
        return "but this node did not get its new secret (ask a teammate for a new invite)"
    if not swarm["members"]:
        is_pending = "membership" in swarm and swarm["membership"]["state"] == "pending"
        return "not joined yet, because no teammate has answered" if is_pending else "no teammate is online yet"
    names = sorted(printable(name) for node in swarm.get("nodes", []) if (name := node["name"]))
    listed = f" ({', '.join(names[:MAX_NAMED])}{', …' * (len(names) > MAX_NAMED)})" if names else ""
    return f"{plural(swarm['members'], 'teammate')} online{listed}"


def _hints(plan: Plan, swarms: list[SwarmReport]) -> Iterator[str]:
    if plan.team is not None and plan.request.invite is not None:
        name = plan.team.wanted.name
        report = next(swarm for swarm in swarms if swarm["name"] == name)
        if "membership" in report:
            yield from (item.hint for item in membership_problems(name, report["membership"]))
        elif not report["members"]:
            yield f"the node keeps looking for teammates; if some are online, run `{suggest('doctor')}`"
    if plan.difference.is_strict and plan.patterns and not plan.go.is_empty:
        yield "if you override GOPROXY for a command, set GONOPROXY too, or `go` sends private paths to that proxy"
