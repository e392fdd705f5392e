"""`p2pmods swarm …`: swarms beside the one that the setting `swarm` names.

A running node is told at once, and keeps them itself. Without one they are written for the next start.
"""

from __future__ import annotations

import os
import time
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote

from p2pmods.cli.client.connect import TooOld, node_of
from p2pmods.cli.client.context import data_directory
from p2pmods.cli.client.control_api import RunningNode
from p2pmods.cli.client.version_check import restart_hint
from p2pmods.cli.go.goprivate import add_to_go, is_strict, remove_from_go, route_private, shared_paths
from p2pmods.cli.go.public_modules import refuse_public
from p2pmods.cli.report.mesh import NOT_RUNNING, PUBLIC, start_hint
from p2pmods.cli.terminal.output import HINT, hint_lines, plural, say, say_json, split_hint, table
from p2pmods.config.joined_swarms import (
    MAX_ADDRESSES,
    MAX_PASTED,
    OwnSwarm,
    format_invitation,
    new_secret,
    parse_invitation,
    read_own_swarms,
)
from p2pmods.config.machine_names import identified, read_names
from p2pmods.config.shared_paths import SharedPaths
from p2pmods.config.swarm_patterns import MAX_PATTERNS, NO_PATTERNS, parse_shared, shared_by_go, without
from p2pmods.config.values import parse_peers
from p2pmods.errors import UsageError, UserError, printable
from p2pmods.gocmd.settings import GoSettings
from p2pmods.hints import hint

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from pathlib import Path

    from p2pmods.gomod.patterns import Patterns

MEETING_TIME: Final = 5.0  # seconds that `join` waits for the first member


def create(name: str, data: Path | None, private: str | None) -> None:
    """Make a swarm, or take the one that is there. The last line on stdout is for the others.

    `private`: patterns of the paths that its members share; None for those of GOPRIVATE, or the ones that it has.
    """
    directory = data_directory(data)
    kept = read_own_swarms(directory)
    swarm, notes = kept.get(name), list[str]()
    if swarm is None:
        try:
            swarm = OwnSwarm(name, new_secret())
        except ValueError as error:
            raise UsageError(
                f"invalid team name {printable(name)!r}\n"
                "hint: use up to 63 lowercase letters, digits and hyphens; the name `public` is reserved"
            ) from error
        if private is None:
            patterns, notes = shared_by_go(GoSettings(os.environ).get("GOPRIVATE"))
            swarm = replace(swarm, patterns=patterns)
    if private is not None:
        try:
            swarm = replace(swarm, patterns=parse_shared(private))
        except ValueError as error:
            problem = HINT.join(filter(None, split_hint(str(error))))
            raise UsageError(f"invalid value for --private: {problem}") from error
        refuse_public(directory, swarm.patterns, os.environ)
    if swarm != kept.get(name):
        others = [one for one in kept.values() if one.name != name]
        notes += SharedPaths(swarms=(*others, swarm)).notes(name)
        for other in others:
            swarm = replace(swarm, patterns=without(swarm.patterns, other.patterns))
    joined = _join(directory, swarm)
    if name not in kept:
        say(f"Created team {name}.")
    else:
        say(f"Team {name} already exists." if swarm == kept[name] else f"Updated team {name}.")
    _say_all(filter(None, [joined.problem]))
    _say_shared(swarm, [*notes, *joined.notes])
    if private is not None:
        _tell_go(directory, swarm.patterns)
    _say_line(replace(swarm, peers=parse_peers(joined.addresses[:MAX_ADDRESSES])))


def _say_line(swarm: OwnSwarm) -> None:
    say("Teammates join with the command below. Anyone who has this invite can join, so keep it secret:")
    print(f"p2pmods swarm join {format_invitation(swarm)}", flush=True)  # in one piece, however narrow the terminal


def invite(name: str, data: Path | None) -> None:
    """Print the line by which others join a swarm that the node is in. UserError when it is in none of that name."""
    directory = data_directory(data)
    swarm, problem = _find(directory, name)
    if swarm is None:
        raise UserError(
            f"this node is not in a team named {printable(name)}\n"
            f"hint: list your teams with `{hint('swarm list')}`, or create one with `{hint('swarm create NAME')}`"
        )
    _say_all(filter(None, [problem]))
    _say_line(swarm)


def _find(directory: Path, name: str) -> tuple[OwnSwarm | None, str | None]:
    """The swarm with this node's addresses, and why these do not answer now, if so."""
    with node_of(directory) as node:
        answer = node.get(f"swarms/{quote(name, safe='')}")
        if "swarm" not in answer:
            raise TooOld
    swarm = None if answer["swarm"] is None else OwnSwarm.from_json(answer["swarm"])
    return swarm, _why_not_in(answer["problem"], node)


def _why_not_in(problem: str | None, node: object) -> str | None:
    is_running = isinstance(node, RunningNode)
    if problem is None:
        if is_running:
            return None
        return f"p2pmods is not running. It will connect to the team when it starts.{HINT}{start_hint()}"
    reason, advice = split_hint(problem)
    state = "is not connected" if is_running else "will not connect"
    return f"warning: the node {state} to the team: {reason}{HINT}{advice}"


def rotate(name: str, data: Path | None, without: str | None) -> None:
    """Change the secret of a swarm, tell the connected members, and print the line for all others.

    `without`: the beginning of a member's node id, which is not told.
    """
    if without is not None and not without.strip():
        raise UsageError(
            f"--without is empty\nhint: pass a node ID or a prefix of one, as shown by `{hint('swarm list')}`"
        )
    directory = data_directory(data)
    with node_of(directory) as node:
        if without and not isinstance(node, RunningNode):
            raise UserError(f"cannot send a new secret to your teammates: {NOT_RUNNING}{HINT}{start_hint()}")
        answer = node.post(f"rotate/{quote(name, safe='')}", {"without": without and without.strip().lower()})
    names, told = read_names(directory), answer["told"]
    if answer["out"] is not None:
        say(f"Revoked {identified(answer['out'], names)}.")
    taken = sum(problem is None for problem in told.values())
    say(f"Changed the secret of team {name} and sent it to {plural(taken, 'online teammate')}.")
    for member, problem in told.items():
        if problem is not None:
            say(f"warning: {identified(member, names)} did not get the new secret: {printable(problem)}")
    say("Teammates without the new secret cannot connect to this node until they join again with the new invite.")
    invite(name, data)


def join(line: str, data: Path | None) -> None:
    """Join the swarm of a pasted line, and say whether anybody is there."""
    directory, swarm = data_directory(data), parse_invitation(line)
    old = read_own_swarms(directory).get(swarm.name)
    if old is not None and not swarm.patterns:  # the line is of an earlier version, or `NAME:SECRET`
        swarm = replace(swarm, patterns=old.patterns)
    if old is None or swarm.patterns != old.patterns:
        refuse_public(directory, swarm.patterns, os.environ)
    joined = _join(directory, swarm)
    members = 0 if joined.problem else _wait_for_members(directory, swarm.name)
    if joined.problem is not None:
        advice = ""
        _say_all([f"Joined team {swarm.name}.", joined.problem])
    elif members:
        advice = f"build with `{hint('run -- go build ./...')}` to download modules from your teammates"
        say(f"Joined team {swarm.name} ({plural(members, 'teammate')} online).")
    else:
        advice = "check that p2pmods is running on the machine that created the invite"
        say(f"Joined team {swarm.name}, but no teammate is online yet.")
    _say_shared(swarm, joined.notes)
    _tell_go(directory, swarm.patterns)
    _say_all(hint_lines(advice))


def _tell_go(directory: Path, new: Patterns) -> None:
    """Add these patterns to go's settings, and take away what was added for a swarm that no longer has it."""
    _say_all(remove_from_go(directory, shared_paths(directory), os.environ))
    _say_all(route_private(directory, os.environ, is_alone=is_strict(directory, os.environ)))
    _say_all(add_to_go(directory, new, os.environ))


def _say_shared(swarm: OwnSwarm, notes: list[str]) -> None:
    if swarm.patterns:
        say(f"Private modules shared within the team only: {swarm.patterns}")
    _say_all(dict.fromkeys(notes))


def _say_all(lines: Iterable[str]) -> None:
    for line in lines:
        text, advice = split_hint(line, MAX_PASTED)
        for part in (text, *hint_lines(advice)):
            say(part)


@dataclass(frozen=True, slots=True)
class _Joined:
    """`addresses` of this node for the members; `problem`: why it is not in the swarm yet, if so; `notes`: which of
    the swarm's patterns share nothing here, and why."""

    addresses: list[str]
    problem: str | None
    notes: list[str]


def _join(directory: Path, swarm: OwnSwarm) -> _Joined:
    with node_of(directory) as node:
        if swarm.patterns and "patterns" not in node.get("swarms"):
            raise TooOld
        answer = node.post("swarms", swarm.to_json())
    return _Joined(answer["addresses"], _why_not_in(answer["problem"], node), answer.get("notes", []))


def _wait_for_members(directory: Path, name: str) -> int:
    """How many members are connected, once there is one; 0 after MEETING_TIME."""
    deadline = time.monotonic() + MEETING_TIME
    while True:
        members = next((one["members"] for one in _report(directory) if one["name"] == name), 0)
        if members or time.monotonic() > deadline:
            return int(members)
        time.sleep(0.1)


def _report(directory: Path) -> list[dict[str, Any]]:
    """`swarms` of `status --json`."""
    with node_of(directory) as node:
        return list(node.get("swarms")["swarms"])


def show(data: Path | None, *, as_json: bool) -> None:
    """Print the swarms."""
    directory = data_directory(data)
    found = _report(directory)
    if as_json:
        say_json({"swarms": found})
        return
    if not found:
        say("This node is not in any swarm.")
        say(f"hint: create a team with `{hint('swarm create NAME')}`")
        return
    for line in _listing(found, read_names(directory)):
        say(line)


def _listing(swarms: list[dict[str, Any]], names: Mapping[str, str]) -> list[str]:
    """Tabulate the swarms, and then the nodes that are online in each. Older nodes report no patterns or nodes."""
    rows = [
        (
            printable(one["name"]),
            "public" if one["name"] == PUBLIC else "team",
            f"{one['members']:,}",
            printable(one["address"] or "not connected"),
            printable(one.get("patterns") or "-", MAX_PATTERNS),
        )
        for one in swarms
    ]
    online = [
        (identified(node["node_id"], names), printable(one["name"]), printable(node["address"] or "-"))
        for one in swarms
        for node in one.get("nodes", [])
    ]
    lines = table([("SWARM", "TYPE", "PEERS ONLINE", "LOCAL ADDRESS", "PRIVATE MODULES"), *rows])
    return [*lines, "", *table([("PEER (NODE ID)", "SWARM", "ADDRESS"), *online])] if online else lines


def leave(name: str, data: Path | None) -> None:
    """Leave a swarm. UserError when it was not joined."""
    directory = data_directory(data)
    if name not in read_own_swarms(directory):
        raise UserError(
            f"cannot leave {printable(name)}: this node has not joined a team with that name\n"
            f"hint: list your teams with `{hint('swarm list')}`; if this one comes from the `swarm` setting, "
            "change the setting instead"
        )
    with node_of(directory) as node:
        node.delete(f"swarms/{name}")
    say(f"Left team {name} and deleted its secret.")
    _tell_go(directory, NO_PATTERNS)
    if any(one["name"] == name for one in _report(directory)):
        _say_all([f"warning: the running node stays in the team until it is restarted{HINT}{restart_hint()}"])
