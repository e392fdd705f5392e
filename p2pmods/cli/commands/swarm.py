"""`p2pmods swarm …`: manage the teams that a node is in, besides the swarm in its `swarm` setting.

A running node applies each change at once and saves it. If no node is running, the change is saved for the next
start.
"""

from __future__ import annotations

import os
import time
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

from p2pmods.cli.client.control_api import RunningNode
from p2pmods.cli.client.load_settings import data_directory
from p2pmods.cli.client.node_or_disk import NodeTooOld, connect_to_node
from p2pmods.cli.client.version_check import restart_hint
from p2pmods.cli.go.goprivate import add_to_go, is_strict, remove_from_go, route_private, team_patterns
from p2pmods.cli.go.team_pattern_check import reject_public_patterns
from p2pmods.cli.report.mesh import NOT_RUNNING, PUBLIC, start_hint
from p2pmods.cli.terminal.output import HINT, echo, echo_json, hint_lines, plural, split_hint, table
from p2pmods.config.joined_swarms import (
    MAX_ADDRESSES,
    MAX_INVITE_LENGTH,
    PrivateSwarm,
    format_invite,
    new_secret,
    parse_invite,
    read_joined_swarms,
)
from p2pmods.config.machine_names import node_label, read_names
from p2pmods.config.team_paths import SharedPaths
from p2pmods.config.team_patterns import (
    MAX_PATTERNS_LENGTH,
    NO_PATTERNS,
    parse_team_patterns,
    subtract_patterns,
    team_patterns_from_goprivate,
)
from p2pmods.config.values import parse_peers
from p2pmods.errors import UsageError, UserError, printable
from p2pmods.gocmd.settings import GoSettings
from p2pmods.suggested_commands import suggest

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from pathlib import Path

    from p2pmods.gomod.patterns import Patterns
    from p2pmods.reports.mesh import InviteReport, RotateReport, SwarmReport, SwarmsReport

JOIN_TIMEOUT: Final = 5.0  # Seconds that `join` waits for the first teammate to connect.


def create(name: str, data: Path | None, private: str | None) -> None:
    """Create a team, or reuse the existing one of that name, and print its invite as the last line on stdout.

    `private` has the patterns of the module paths that the team shares. If it is None, a new team takes them from
    GOPRIVATE and an existing team keeps its own.
    """
    directory = data_directory(data)
    existing = read_joined_swarms(directory)
    swarm, notes = existing.get(name), list[str]()
    if swarm is None:
        try:
            swarm = PrivateSwarm(name, new_secret())
        except ValueError as error:
            raise UsageError(
                f"invalid team name {printable(name)!r}\n"
                "hint: use up to 63 lowercase letters, digits and hyphens; the name `public` is reserved"
            ) from error
        if private is None:
            patterns, notes = team_patterns_from_goprivate(GoSettings(os.environ).get("GOPRIVATE"))
            swarm = replace(swarm, patterns=patterns)
    if private is not None:
        try:
            swarm = replace(swarm, patterns=parse_team_patterns(private))
        except ValueError as error:
            problem = HINT.join(filter(None, split_hint(str(error))))
            raise UsageError(f"invalid value for --private: {problem}") from error
        reject_public_patterns(directory, swarm.patterns, os.environ)
    if swarm != existing.get(name):
        others = [team for team in existing.values() if team.name != name]
        notes += SharedPaths(swarms=(*others, swarm)).pattern_warnings(name)
        for other in others:
            swarm = replace(swarm, patterns=subtract_patterns(swarm.patterns, other.patterns))
    joined = _join(directory, swarm)
    if name not in existing:
        echo(f"Created team {name}.")
    else:
        echo(f"Team {name} already exists." if swarm == existing[name] else f"Updated team {name}.")
    _print_lines(filter(None, [joined.problem]))
    _print_shared_patterns(swarm, [*notes, *joined.notes])
    if private is not None:
        _update_go_settings(directory, swarm.patterns)
    _print_invite(replace(swarm, peers=parse_peers(joined.addresses[:MAX_ADDRESSES])))


def _print_invite(swarm: PrivateSwarm) -> None:
    echo("Teammates join with the command below. Anyone who has this invite can join, so keep it secret:")
    print(f"p2pmods swarm join {format_invite(swarm)}", flush=True)  # Never wrap the invite.


def invite(name: str, data: Path | None) -> None:
    """Print the invite for a team. Raises UserError if the node is not in a team of that name."""
    directory = data_directory(data)
    swarm, problem = _find_team(directory, name)
    if swarm is None:
        raise UserError(
            f"this node is not in a team named {printable(name)}\n"
            f"hint: list your teams with `{suggest('swarm list')}`, "
            f"or create one with `{suggest('swarm create NAME')}`"
        )
    _print_lines(filter(None, [problem]))
    _print_invite(swarm)


def _find_team(directory: Path, name: str) -> tuple[PrivateSwarm | None, str | None]:
    """Return the team with this node's addresses, or None if the node is not in it.

    The second result is a message if the node is not currently connected to the team.
    """
    with connect_to_node(directory) as node:
        response: InviteReport = node.get(f"swarms/{quote(name, safe='')}")
        if "swarm" not in response:
            raise NodeTooOld
    swarm = None if response["swarm"] is None else PrivateSwarm.from_json(response["swarm"])
    return swarm, _not_connected_message(response["problem"], node)


def _not_connected_message(problem: str | None, node: object) -> str | None:
    is_running = isinstance(node, RunningNode)
    if problem is None:
        if is_running:
            return None
        return f"p2pmods is not running. It will connect to the team when it starts.{HINT}{start_hint()}"
    reason, advice = split_hint(problem)
    state = "is not connected" if is_running else "will not connect"
    return f"warning: the node {state} to the team: {reason}{HINT}{advice}"


def rotate(name: str, data: Path | None, without: str | None) -> None:
    """Change a team's secret, send it to the connected teammates and print the new invite for the others.

    `without` is a prefix of the node ID of a teammate who must not get the new secret.
    """
    if without is not None and not without.strip():
        raise UsageError(
            f"--without is empty\nhint: pass a node ID or a prefix of one, as shown by `{suggest('swarm list')}`"
        )
    directory = data_directory(data)
    with connect_to_node(directory) as node:
        if without and not isinstance(node, RunningNode):
            raise UserError(f"cannot send a new secret to your teammates: {NOT_RUNNING}{HINT}{start_hint()}")
        response: RotateReport = node.post(
            f"rotate/{quote(name, safe='')}", {"without": without and without.strip().lower()}
        )
    names, outcomes = read_names(directory), response["told"]
    if response["out"] is not None:
        echo(f"Revoked {node_label(response['out'], names)}.")
    delivered = sum(problem is None for problem in outcomes.values())
    echo(f"Changed the secret of team {name} and sent it to {plural(delivered, 'online teammate')}.")
    for member, problem in outcomes.items():
        if problem is not None:
            echo(f"warning: {node_label(member, names)} did not get the new secret: {printable(problem)}")
    echo("Teammates without the new secret cannot connect to this node until they join again with the new invite.")
    invite(name, data)


def join(invite_text: str, data: Path | None) -> None:
    """Join the team of a pasted invite, and print whether any teammate is online."""
    directory, swarm = data_directory(data), parse_invite(invite_text)
    old = read_joined_swarms(directory).get(swarm.name)
    if old is not None and not swarm.patterns:  # The invite is from an older version, or is `NAME:SECRET`.
        swarm = replace(swarm, patterns=old.patterns)
    if old is None or swarm.patterns != old.patterns:
        reject_public_patterns(directory, swarm.patterns, os.environ)
    joined = _join(directory, swarm)
    members = 0 if joined.problem else _wait_for_members(directory, swarm.name)
    if joined.problem is not None:
        advice = ""
        _print_lines([f"Joined team {swarm.name}.", joined.problem])
    elif members:
        advice = f"build with `{suggest('run -- go build ./...')}` to download modules from your teammates"
        echo(f"Joined team {swarm.name} ({plural(members, 'teammate')} online).")
    else:
        advice = "check that p2pmods is running on the machine that created the invite"
        echo(f"Joined team {swarm.name}, but no teammate is online yet.")
    _print_shared_patterns(swarm, joined.notes)
    _update_go_settings(directory, swarm.patterns)
    _print_lines(hint_lines(advice))


def _update_go_settings(directory: Path, new: Patterns) -> None:
    """Add `new` to Go's private patterns, and remove those that were added for a team that no longer shares them."""
    _print_lines(remove_from_go(directory, team_patterns(directory), os.environ))
    _print_lines(route_private(directory, os.environ, is_only_proxy=is_strict(directory, os.environ)))
    _print_lines(add_to_go(directory, new, os.environ))


def _print_shared_patterns(swarm: PrivateSwarm, notes: list[str]) -> None:
    if swarm.patterns:
        echo(f"Private modules shared within the team only: {swarm.patterns}")
    _print_lines(dict.fromkeys(notes))


def _print_lines(lines: Iterable[str]) -> None:
    for line in lines:
        text, advice = split_hint(line, MAX_INVITE_LENGTH)
        for part in (text, *hint_lines(advice)):
            echo(part)


@dataclass(frozen=True, slots=True)
class _JoinResult:
    """The node's response to joining a team.

    `addresses` are where teammates can reach this node. `problem` explains why it is not connected to the team yet,
    if it is not. `notes` explain which of the team's patterns share nothing on this node.
    """

    addresses: list[str]
    problem: str | None
    notes: list[str]


def _join(directory: Path, swarm: PrivateSwarm) -> _JoinResult:
    with connect_to_node(directory) as node:
        if swarm.patterns and "patterns" not in node.get("swarms"):
            raise NodeTooOld
        response = node.post("swarms", swarm.to_json())
    return _JoinResult(
        response["addresses"], _not_connected_message(response["problem"], node), response.get("notes", [])
    )


def _wait_for_members(directory: Path, name: str) -> int:
    """Wait for a teammate to connect and return how many are connected, or 0 after JOIN_TIMEOUT."""
    deadline = time.monotonic() + JOIN_TIMEOUT
    while True:
        members = next((entry["members"] for entry in _swarm_reports(directory) if entry["name"] == name), 0)
        if members or time.monotonic() > deadline:
            return int(members)
        time.sleep(0.1)


def _swarm_reports(directory: Path) -> list[SwarmReport]:
    """Return the `swarms` part of `status --json`."""
    with connect_to_node(directory) as node:
        return list(node.get("swarms")["swarms"])


def show(data: Path | None, *, as_json: bool) -> None:
    """Print the swarms."""
    directory = data_directory(data)
    found = _swarm_reports(directory)
    if as_json:
        report: SwarmsReport = {"swarms": found}
        echo_json(report)
        return
    if not found:
        echo("This node is not in any swarm.")
        echo(f"hint: create a team with `{suggest('swarm create NAME')}`")
        return
    for line in _listing(found, read_names(directory)):
        echo(line)


def _listing(swarms: list[SwarmReport], names: Mapping[str, str]) -> list[str]:
    """Tabulate the swarms, and then the nodes that are online in each. Older nodes report no patterns or nodes."""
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
    return [*lines, "", *table([("PEER (NODE ID)", "SWARM", "ADDRESS"), *online])] if online else lines


def leave(name: str, data: Path | None) -> None:
    """Leave a team. Raises UserError if the node has not joined it."""
    directory = data_directory(data)
    if name not in read_joined_swarms(directory):
        raise UserError(
            f"cannot leave {printable(name)}: this node has not joined a team with that name\n"
            f"hint: list your teams with `{suggest('swarm list')}`; if this one comes from the `swarm` setting, "
            "change the setting instead"
        )
    with connect_to_node(directory) as node:
        node.delete(f"swarms/{name}")
    echo(f"Left team {name} and deleted its secret.")
    _update_go_settings(directory, NO_PATTERNS)
    if any(entry["name"] == name for entry in _swarm_reports(directory)):
        _print_lines([f"warning: the running node stays in the team until it is restarted{HINT}{restart_hint()}"])
