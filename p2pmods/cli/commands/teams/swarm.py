"""`p2pmods swarm …`: manage the teams that a node is in, and its membership of the public swarm.

A running node applies each change at once and saves it. If no node is running, the change is saved for the next
start.
"""

from __future__ import annotations

import os
import time
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

import click

from p2pmods.base.errors import UsageError, UserError, printable, problem_of
from p2pmods.base.problems import HINT, Problem
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.client.control_api import NodeRefused, RunningNode, find_node
from p2pmods.cli.client.node_or_disk import NodeTooOld, connect_to_node
from p2pmods.cli.client.settings_and_store import data_directory, load_settings
from p2pmods.cli.client.version_check import other_running_version
from p2pmods.cli.commands.teams import team
from p2pmods.cli.commands.teams.team_plan import exposure_lines, require_valid_ticket, team_to_create, team_to_join
from p2pmods.cli.installer.apply import apply
from p2pmods.cli.installer.go.editor import ADDED_FILE, read_added
from p2pmods.cli.installer.go.goprivate import describe_private_edits, override_warnings, team_paths
from p2pmods.cli.installer.go.goproxy import redacted_command
from p2pmods.cli.installer.plan import Difference, observe, plan_go
from p2pmods.cli.installer.service.activation import start_hint
from p2pmods.cli.installer.service.lifecycle import installed_settings_for, restart_service
from p2pmods.cli.installer.wanted import Goal
from p2pmods.cli.options import data_option, json_option, patterns_option, print_group_help, with_default
from p2pmods.cli.report.mesh import NOT_RUNNING, PUBLIC
from p2pmods.cli.terminal.output import ago, echo, echo_json, hint_lines, plural, print_messages, require_yes, table
from p2pmods.config.state.broken_files import is_tolerated, read_or_tolerate
from p2pmods.config.state.joined_swarms import (
    FILE_NAME,
    MAX_ADDRESSES,
    Memberships,
    PrivateSwarm,
    format_invite,
    read_joined_swarms,
)
from p2pmods.config.state.saved_names import read_names
from p2pmods.config.state.setup_record import strict_token
from p2pmods.config.values.machine_labels import node_label
from p2pmods.config.values.team_patterns import MAX_PATTERNS_LENGTH, subtract_patterns
from p2pmods.config.values.values import parse_peers
from p2pmods.go.gocmd.run_go import find_go
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.node.control.team_health import access_problem
from p2pmods.store.datadir.node_leases import is_leased

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from p2pmods.base.reports.mesh import InviteReport, SwarmReport, SwarmsReport
    from p2pmods.base.reports.rotation import OfflineMember, RotationReport

MAX_OFFLINE_SHOWN: Final = 30
JOIN_TIMEOUT: Final = 5.0  # Seconds that `join` waits for the first teammate to connect.
SETTLE_DELAY: Final = 0.5  # Seconds that the first teammate gets to introduce the others.


def group() -> None:
    """A swarm is a group of nodes that share modules: the public swarm, or a team. A team that these commands create
    has no administrator. To set up a whole machine, use `p2pmods team create NAME` or `p2pmods join INVITE`.

    Examples:
      p2pmods swarm create office  # on one machine; prints an invite
      p2pmods swarm join INVITE    # on the others
    """
    print_group_help()


@click.argument("name", metavar="NAME")
@patterns_option
@data_option
def create(name: str, data: Path | None, patterns: str | None) -> None:
    """The last line of the output is the command that teammates run to join. Anyone who has it can join, so keep it
    secret. If this node is already in the team NAME, its invite is printed again.

    Examples:
      p2pmods swarm create office
      p2pmods swarm create office --private git.corp.example
    """
    directory = data_directory(data)
    existing = read_joined_swarms(directory)
    swarm, notes = team_to_create(directory, name, patterns)
    joined = _join(directory, swarm)
    if name not in existing:
        echo(f"Created team {name}.")
    else:
        echo(f"Team {name} already exists." if swarm == existing[name] else f"Updated team {name}.")
    print_messages(filter(None, [joined.problem]))
    _print_shared_patterns(directory, swarm, [*notes, *joined.notes])
    if patterns is not None:
        _update_go_settings(directory)
    if swarm.team_id:
        invite(name, data)
    else:
        _print_invite(directory, replace(swarm, peers=parse_peers(joined.addresses[:MAX_ADDRESSES])))


def update_patterns(directory: Path, swarm: PrivateSwarm, *, skip_confirmation: bool) -> None:
    """Save a team whose private patterns have changed, and make Go's settings follow."""
    _print_shared_patterns(directory, swarm, [])
    require_yes(skip=skip_confirmation)
    print_messages(_join(directory, swarm).notes)
    _update_go_settings(directory)


def _print_invite(directory: Path, swarm: PrivateSwarm) -> None:
    """Print the command that sets up a teammate like this machine: `join` leaves the public swarm too."""
    command = "join" if Memberships.read(directory).public_choice is False else "swarm join"
    echo("Teammates join with the command below. Anyone who has this invite can join, so keep it secret:")
    print(f"p2pmods {command} {format_invite(swarm)}", flush=True)  # Never wrap the invite.


@click.argument("name", metavar="NAME")
@data_option
def invite(name: str, data: Path | None) -> None:
    """Anyone who has it can join, so keep it secret. In a team with an administrator, this is `p2pmods team invite`.
    In any other, every teammate can print the invite.

    Examples:
      p2pmods swarm invite office
    """
    swarm, problem = _require_team(data_directory(data), name)
    if swarm.team_id:
        team.invite(name, data, None, None, ())
        return
    print_messages(filter(None, [problem]))
    _print_invite(data_directory(data), swarm)


def _require_team(directory: Path, name: str) -> tuple[PrivateSwarm, str | None]:
    """Like `_find_team`, but raise UserError if the node is not in the team."""
    swarm, problem = _find_team(directory, name)
    if swarm is None:
        raise UserError(
            f"this node is not in a team named {printable(name)}\n"
            f"hint: list your teams with `{suggest('swarm list')}`, "
            f"or create one with `{suggest('team create NAME')}`"
        )
    return swarm, problem


def _find_team(directory: Path, name: str) -> tuple[PrivateSwarm | None, str | None]:
    """Return the team with this node's addresses, or None if the node is not in it.

    The second result is a message if the node is not currently connected to the team.
    """
    with connect_to_node(directory) as node:
        response: InviteReport = node.get(f"swarms/{quote(name, safe='')}")
        if "swarm" not in response:
            raise NodeTooOld
    swarm = None if response["swarm"] is None else PrivateSwarm.from_json(response["swarm"])
    return swarm, _not_connected_message(response["problem"], node, directory)


def _not_connected_message(problem: str | None, node: object, directory: Path) -> str | None:
    is_running = isinstance(node, RunningNode)
    if problem is None:
        if is_running:
            return None
        return f"p2pmods is not running. It will connect to the team when it starts.{HINT}{start_hint(directory)}"
    state = "is not connected" if is_running else "will not connect"
    return f"warning: the node {state} to the team: {problem}"


@click.argument("name", metavar="NAME")
@click.option(
    "--without",
    metavar="NODE",
    multiple=True,
    help=with_default("Revoke the teammate with this name, node ID or ID prefix. Can be repeated.", "none"),
)
@click.option("--online-only", is_flag=True, help="Exclude all offline teammates too. They then need the new invite.")
@data_option
def rotate(name: str, data: Path | None, without: Sequence[str], *, online_only: bool) -> None:
    """Replaces the team's secret and sends the new one to all teammates, except those given with --without. Teammates
    who are offline get it when they return within 30 days, so name a lost machine even if it is offline. The node
    must be running. In a team with an administrator, this does what `p2pmods team remove` does.

    Examples:
      p2pmods swarm rotate office --without fpqapaj7  # revoke a machine
      p2pmods swarm rotate office                     # revoke old invites
    """
    prefixes = [prefix.strip().lower() for prefix in without]
    if not all(prefixes):
        raise UsageError(f"--without is empty\nhint: pass a name or a node ID, as shown by `{suggest('swarm list')}`")
    directory = data_directory(data)
    with connect_to_node(directory) as node:
        if not isinstance(node, RunningNode):
            raise UserError(f"cannot send a new secret to your teammates: {NOT_RUNNING}{HINT}{start_hint(directory)}")
        if len(prefixes) > 1 and not any("offline" in swarm for swarm in node.get("swarms")["swarms"]):
            _require_team(directory, name)
            raise NodeTooOld
        # An older node accepts only a single prefix.
        body = {"without": prefixes if len(prefixes) > 1 else next(iter(prefixes), None), "online_only": online_only}
        response: RotationReport = node.post(f"rotate/{quote(name, safe='')}", body)
    _print_rotation(name, response, read_names(directory))
    if online_only or "offline" not in response:
        echo("Offline teammates cannot connect until they join again with the new invite.")
    invite(name, data)


def _print_rotation(name: str, response: RotationReport, names: Mapping[str, str]) -> None:
    offline = response.get("offline", [])
    for member in response.get("revoked") or filter(None, [response["out"]]):
        echo(f"Revoked {node_label(member, names)}.")
    delivered = sorted(node_label(member, names) for member, problem in response["told"].items() if problem is None)
    echo(f"Changed the secret of team {name} and sent it to {plural(len(delivered), 'online teammate')}.")
    for label in delivered:
        echo(f"  {label}")
    for member, problem in response["told"].items():
        if problem is not None:
            echo(f"warning: {node_label(member, names)} did not get the new secret: {printable(problem)}")
    if offline:
        echo(f"{plural(len(offline), 'offline teammate')} will get it after reconnecting:")
        print_messages(table([(_label(m, names), f"last seen {ago(m['last_seen'])}") for m in offline], indent="  "))
    if delivered or offline:
        command = suggest(f"swarm rotate {name} --without ID")
        echo(f"hint: if one of these machines is lost or unknown to you, revoke it now with `{command}`")


def _label(member: OfflineMember, names: Mapping[str, str]) -> str:
    """Return the label of a member, which this node may know only from a teammate's roster."""
    node = member["node_id"]
    return node_label(node, {node: names.get(node) or printable(member["name"] or "")})


@click.argument("words", metavar="INVITE", nargs=-1, required=True)
@data_option
def join(words: Sequence[str], data: Path | None) -> None:
    """INVITE is printed by `p2pmods swarm create` and `p2pmods swarm invite`; NAME:SECRET works too. If the team
    shares private modules, their patterns are added to your GOPRIVATE. Unlike `p2pmods join`, this does not start a
    node, change GOPROXY or leave the public swarm.

    Examples:
      p2pmods swarm join office:vxxi4kabhqzg...
      p2pmods swarm join public
    """
    invite_text = " ".join(words)
    if invite_text.strip().lower() == PUBLIC:
        _join_public(data_directory(data))
        return
    directory = data_directory(data)
    swarm = team_to_join(directory, invite_text)
    old = read_joined_swarms(directory).get(swarm.name)
    joined = _join(directory, swarm)
    try:
        report = wait_for_teammates(directory, swarm.name, 0 if joined.problem else JOIN_TIMEOUT)
        if report is not None:
            require_valid_invite(report)
    except UserError:
        if old is None:
            with connect_to_node(directory) as node:
                node.delete(f"swarms/{swarm.name}")
        raise
    members = 0 if report is None else report["members"]
    if report and "membership" in report and (pending := access_problem(swarm.name, report["membership"])):
        advice = pending.hint
        print_messages([f"Saved the invite to team {swarm.name}.", *filter(None, [joined.problem])])
        if load_settings({"data": str(directory)}, show_notices=False).sumdb is None:
            advice = "turn on the checksum database; until then, this node cannot join, and no policy will arrive"
    elif joined.problem is not None:
        advice = ""
        print_messages([f"Joined team {swarm.name}.", joined.problem])
    elif members:
        advice = f"build with `{suggest('run -- go build ./...')}` to download modules from your teammates"
        echo(f"Joined team {swarm.name} ({plural(members, 'teammate')} online).")
    else:
        advice = "check that p2pmods is running on the machine that created the invite"
        echo(f"Joined team {swarm.name}, but no teammate is online yet.")
    _print_shared_patterns(directory, swarm, joined.notes)
    _update_go_settings(directory)
    print_messages(hint_lines(advice))


def _join_public(directory: Path) -> None:
    if _is_member(directory, PUBLIC) and Memberships.read(directory).nearby is None:
        echo("This node is already in the public swarm.")
        return
    _restart_if_outdated_and_alone(directory)
    with connect_to_node(directory) as node:
        try:
            response = node.post("swarms", {"name": PUBLIC})
        except NodeRefused as error:
            if error.status == HTTPStatus.BAD_REQUEST:
                raise NodeTooOld from error
            raise
    echo("Joined the public swarm. This node shares public modules with any p2pmods node, on every network.")
    if response["problem"] is not None:
        print_messages([f"warning: peer sharing is off: {response['problem']}"])


def _leave_public(directory: Path) -> None:
    with connect_to_node(directory) as node:
        has_left = node.delete(f"swarms/{PUBLIC}")["left"]
        remaining = [swarm["name"] for swarm in node.get("swarms")["swarms"]]
        if PUBLIC in remaining:
            raise NodeTooOld
    if not has_left:
        echo("This node is not in the public swarm.")
    elif remaining:
        echo("Left the public swarm. This node now shares modules only with its teammates.")
    else:
        echo("Left the public swarm. This node is in no team, so it now has no peers.")
        echo(f"hint: create a team with `{suggest('team create NAME')}`, or run `{suggest('swarm join public')}`")


def _is_member(directory: Path, name: str) -> bool:
    return any(swarm["name"] == name for swarm in _swarm_reports(directory))


def _update_go_settings(directory: Path) -> None:
    """Make Go's settings follow the node's teams. A failure is only a warning, because the teams have changed."""
    teams = team_paths(directory)
    if is_tolerated("config.toml", "service.json"):  # The `swarm` setting there may have a team with private paths.
        echo(f"Go's settings are unchanged.\nhint: repair the file, then run `{suggest('team setup')}`")
        return
    private = teams.private_patterns()
    if not (private or any(read_added(directory).values()) or strict_token(directory)) or not find_go(os.environ):
        return
    print_messages(override_warnings(private, os.environ))
    try:
        machine = observe(directory)
        change = plan_go(machine, Goal.FOLLOW_TEAMS)
        outcome = apply(Difference(machine, Goal.FOLLOW_TEAMS, change))
    except UserError as error:
        cause, advice, _ = problem_of(error)
        if missing := subtract_patterns(private, Patterns(GoSettings(os.environ).get("GOPRIVATE"))):
            advice = f"add {missing} to GOPRIVATE, so that `go` does not send these paths to public servers"
        print_messages([Problem(f"warning: failed to update Go's settings: {cause}", advice)])
        return
    print_messages(describe_private_edits(change))
    if edit := change.proxy_edit:
        echo(f"Ran `{redacted_command(edit, machine.config)}`, because no team needs strict mode anymore.")
    print_messages(outcome.messages)


def _print_shared_patterns(directory: Path, swarm: PrivateSwarm, notes: list[str]) -> None:
    if swarm.patterns:
        echo(f"Private modules shared within the team only: {swarm.patterns}")
    if swarm.all_patterns:
        for line in exposure_lines(load_settings({"data": str(directory)}, show_notices=False), swarm):
            echo(line)
    print_messages(dict.fromkeys(notes))


@dataclass(frozen=True, slots=True)
class _JoinResult:
    """The node's response to joining a team.

    `addresses` are where teammates can reach this node. `problem` explains why it is not connected to the team yet,
    if it is not. `notes` explain which of the team's patterns share nothing on this node.
    """

    addresses: list[str]
    problem: str | None
    notes: list[str]


def _restart_if_outdated_and_alone(directory: Path) -> None:
    """Restart the service after an upgrade if its node is in no swarm, as it can no longer load the mesh's code."""
    if other_running_version(directory) is None or find_node(directory) is None or _swarm_reports(directory):
        return
    if (settings := installed_settings_for(directory)) is not None and not is_leased(directory):
        restart_service(settings)


def _join(directory: Path, swarm: PrivateSwarm) -> _JoinResult:
    _restart_if_outdated_and_alone(directory)
    with connect_to_node(directory) as node:
        if swarm.patterns and "patterns" not in node.get("swarms"):
            raise NodeTooOld
        if swarm.team_id:
            node.get("teams")  # An older node would take the ticket's placeholder for a secret.
        response = node.post("swarms", swarm.to_json())
    return _JoinResult(
        response["addresses"], _not_connected_message(response["problem"], node, directory), response.get("notes", [])
    )


def wait_for_teammates(directory: Path, name: str, timeout: float) -> SwarmReport | None:
    """Return the team's report once teammates have stopped arriving or have refused this node, or after `timeout`."""
    latest = deadline = time.monotonic() + timeout
    members = 0
    while report := next((entry for entry in _swarm_reports(directory) if entry["name"] == name), None):
        if report["members"] > members:
            members = report["members"]
            deadline = min(latest, time.monotonic() + SETTLE_DELAY)
        is_refused = "membership" in report and report["membership"]["state"] == "refused"
        if time.monotonic() >= deadline or report.get("is_secret_stale") or is_refused:
            break
        time.sleep(0.1)
    return report


def require_valid_invite(team: SwarmReport) -> None:
    """Raise UserError if the teammates have shown that the invite is no longer valid."""
    name = team["name"]
    if team.get("is_secret_stale"):  # Revoked machines may still be connected.
        raise invalid_invite(name, "the invite has expired because the team's secret was rotated")
    if "membership" in team:
        require_valid_ticket(name, team["membership"])


def invalid_invite(name: str, cause: str) -> UserError:
    advice = f"ask a teammate for a new invite, which `p2pmods swarm invite {name}` prints"
    return UserError(f"cannot join team {name}: {cause}", hint=advice)


def _swarm_reports(directory: Path) -> list[SwarmReport]:
    """Return the `swarms` part of `status --json`."""
    with connect_to_node(directory) as node:
        return list(node.get("swarms")["swarms"])


@data_option
@json_option
def show(data: Path | None, *, as_json: bool) -> None:
    """Also shows this node's address in each swarm and the private module patterns that each team shares.

    Examples:
      p2pmods swarm list
    """
    directory = data_directory(data)
    read_or_tolerate(read_joined_swarms, directory)  # A running node would not notice that the file is broken.
    found = _swarm_reports(directory)
    if as_json:
        report: SwarmsReport = {"swarms": found}
        echo_json(report)
        return
    if not found:
        echo("This node is not in any swarm.")
        echo(f"hint: create a team with `{suggest('team create NAME')}`")
        return
    for line in _listing(found, read_names(directory)):
        echo(line)


def _listing(swarms: list[SwarmReport], names: Mapping[str, str]) -> list[str]:
    """Tabulate the swarms, their online peers and their offline teammates. Older nodes report only the swarms."""
    rows = [
        (
            printable(swarm["name"]),
            "public" if swarm["name"] == PUBLIC else "team",
            f"{swarm['members']:,}",
            printable(swarm["address"] or "not connected"),
            printable(swarm.get("patterns") or "-", MAX_PATTERNS_LENGTH),
        )
        for swarm in swarms
    ]
    online = [
        (node_label(node["node_id"], names), printable(swarm["name"]), printable(node["address"] or "-"))
        for swarm in swarms
        for node in swarm.get("nodes", [])
    ]
    lines = table([("SWARM", "TYPE", "PEERS ONLINE", "LOCAL ADDRESS", "PRIVATE MODULES"), *rows])
    if online:
        lines += ["", *table([("PEER (NODE ID)", "SWARM", "ADDRESS"), *online])]
    offline = [
        (_label(member, names), printable(swarm["name"]), ago(member["last_seen"]))
        for swarm in swarms
        for member in swarm.get("offline", [])
    ]
    if offline:
        lines += ["", *table([("OFFLINE TEAMMATE (NODE ID)", "SWARM", "LAST SEEN"), *offline[:MAX_OFFLINE_SHOWN]])]
    if len(offline) > MAX_OFFLINE_SHOWN:  # Each CI job with a fresh data directory leaves one behind.
        lines.append(f"and {len(offline) - MAX_OFFLINE_SHOWN:,} more, which `{suggest('swarm list --json')}` shows")
    for name in (printable(swarm["name"]) for swarm in swarms if swarm.get("is_secret_stale")):
        lines += [
            "",
            f"warning: the secret of team {name} was rotated, and this node did not get the new one",
            f"hint: ask a teammate for a new invite, which `p2pmods swarm invite {name}` prints",
        ]
    return lines


@click.argument("name", metavar="NAME")
@data_option
def leave(name: str, data: Path | None) -> None:
    """Deletes the team's secret from this machine, and removes the patterns that were added to your GOPRIVATE for the
    team. After leaving the public swarm, the node shares only with its teams.

    Examples:
      p2pmods swarm leave office
      p2pmods swarm leave public
    """
    directory = data_directory(data)
    saved = read_or_tolerate(read_joined_swarms, directory)
    if name == PUBLIC:
        _leave_public(directory)
        return
    # A node that was running before the file broke still knows its teams.
    is_known = saved is not None or _is_member(directory, name)
    with connect_to_node(directory) as node:
        has_left = (saved is None or name in saved) and node.delete(f"swarms/{quote(name, safe='')}")["left"]
    finish_leaving(name, directory, has_left=has_left, was_broken=saved is None, is_known=is_known)


def finish_leaving(name: str, directory: Path, *, has_left: bool, was_broken: bool, is_known: bool = True) -> None:
    """Report the node's response, and update Go's settings. `was_broken` refers to the file of joined teams."""
    if not has_left:
        raise UserError(
            f"cannot leave {printable(name)}: this node has not joined a team with that name\n"
            f"hint: list your teams with `{suggest('swarm list')}`; if this one comes from the `swarm` setting, "
            "change the setting instead"
        )
    if was_broken:
        echo(f"Replaced {FILE_NAME}, and kept the broken file as a backup in {directory}.")
    if not is_known:
        # Any of these patterns may belong to another team, so no later change of teams may remove them.
        (directory / ADDED_FILE).unlink(missing_ok=True)
        echo(f"Left team {printable(name)} and any other team in that file. Their paths stay in GOPRIVATE.")
        echo(f"hint: join the other teams again with `{suggest('join INVITE')}`")
        return
    echo(f"Left team {name} and deleted its secret.")
    _update_go_settings(directory)
    if _is_member(directory, name):
        echo("warning: the node is still in the team")
        echo(f"hint: if the `swarm` setting has the team, run `{suggest('config unset swarm')}`")
