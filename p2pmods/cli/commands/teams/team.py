"""`p2pmods team invite` and `team list`, and the parts that the other `team` commands share.

`team create` is a form of `init`. A command that changes the team starts a node for its duration if none is running,
because it must reach the other members.
"""

from __future__ import annotations

import re
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

import click

from p2pmods.base.errors import UsageError, printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.client.node_lease import leased_node
from p2pmods.cli.client.node_or_disk import connect_to_node
from p2pmods.cli.client.settings_and_store import data_directory
from p2pmods.cli.commands.teams.team_plan import choose_team
from p2pmods.cli.doctor.wsl import nat_problem
from p2pmods.cli.options import data_option, json_option, print_group_help, team_option, with_default
from p2pmods.cli.report.mesh import state_text
from p2pmods.cli.terminal.output import (
    ago,
    date,
    echo,
    echo_err,
    echo_json,
    plural,
    print_messages,
    table,
    warn,
)
from p2pmods.config.state.joined_swarms import no_administrator_error
from p2pmods.config.values.machine_labels import node_label, short_id
from p2pmods.config.values.tickets import DEFAULT_LIFETIME, LABEL, MAX_LIFETIME
from p2pmods.config.values.values import TEAM_PORT, parse_teammates
from p2pmods.node.control.team_health import membership_problems
from p2pmods.version import short_version

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

    from p2pmods.base.reports.rotation import RotationReport
    from p2pmods.base.reports.team import IssuedInvite, NonMember, TeamMember, TeamReport
    from p2pmods.cli.client.control_api import RunningNode

_DURATION: Final = re.compile(r"([0-9]{1,9})([smhd])")
_SECONDS: Final = {"s": 1, "m": 60, "h": 3600, "d": 86400}
MAX_SETTLED_ROWS: Final = 10  # machines in `team list` that have left or were removed


@contextmanager
def administered_team(name: str | None, data: Path | None) -> Iterator[tuple[RunningNode, TeamReport]]:
    """Yield a running node, and its report on a team that has an administrator. Raises UserError."""
    directory = data_directory(data)
    if not (team := choose_team(directory, name)).team_id:
        raise no_administrator_error(team.name)
    with leased_node({"data": str(directory)}) as node:
        node.post(f"teams/{team.name}", {"action": "refresh"})
        yield node, node.get(f"teams/{team.name}")


def require_admin(report: TeamReport, action: str) -> None:
    """Raise UserError unless this machine is an administrator, so that the user is not asked for nothing."""
    from p2pmods.mesh.team.administration import not_admin_error

    admins = [item for item in report["members"] if item["role"] == "administrator" and not item["has_left"]]
    if not any(member["is_self"] for member in admins):
        raise not_admin_error(report["name"], action, list(map(label, admins)))


def label(member: TeamMember | NonMember) -> str:
    return node_label(member["node_id"], {member["node_id"]: printable(member["name"] or "")})


def teammates(report: TeamReport) -> list[TeamMember]:
    """Return the members other than this machine."""
    return [member for member in report["members"] if not (member["is_self"] or member["has_left"])]


def labels(report: TeamReport) -> dict[str, str]:
    return {member["node_id"]: label(member) for member in report["members"]}


def group() -> None:
    """Teammates share modules and keep copies of each other's projects, so that builds work when the internet or your
    Git host is down. An administrator invites and removes members, and sets one policy for all of them.

    Examples:
      p2pmods team create office  # prints the command that teammates run to join
      p2pmods team list
    """
    print_group_help()


@click.option("--expires", metavar="TIME", help=with_default("Expire after this time, such as 30s or 12h.", "7d"))
@click.option(
    "--ci", metavar="LABEL", help=with_default("Print a value for P2PMODS_SWARM in CI jobs, with this label.", "none")
)
@click.option(
    "--address",
    "hosts",
    metavar="HOST[:PORT]",
    multiple=True,
    help=with_default("Add this address of a member, such as a server's host name. Can be repeated.", "none"),
)
@click.option("--revoke", is_flag=True, help="First void all open invites except CI values, if one has leaked.")
@team_option
@data_option
def invite(
    name: str | None,
    data: Path | None,
    expires: str | None,
    ci: str | None,
    hosts: Sequence[str],
    *,
    revoke: bool = False,
) -> None:
    """Any number of machines can join with an invite until it expires, while any member is online. A CI value does
    not expire and survives removals. Its jobs are not members, and their signatures are not trusted.

    Examples:
      p2pmods team invite --expires 12h
      p2pmods team invite --ci github --address seed.corp.example
    """
    if ci is not None and revoke:
        raise UsageError("--revoke does not apply to CI values", hint=f"run `{suggest('team remove LABEL')}`")
    if ci is not None and expires is not None:
        raise UsageError("a CI value does not expire", hint="use either --ci or --expires")
    if ci is not None and not LABEL.fullmatch(ci):
        raise UsageError(f"invalid label {printable(ci)!r}", hint="use up to 40 letters, digits, dots and hyphens")
    lifetime = DEFAULT_LIFETIME if expires is None else _parse_lifetime(expires)
    with administered_team(name, data) as (node, report):
        addresses = _parse_addresses(hosts, node, report["name"])
        if revoke:
            _revoke_invites(node, report)
        body = {"action": "invite", "lifetime": lifetime, "label": ci or "", "addresses": addresses}
        issued: IssuedInvite = node.post(f"teams/{report['name']}", body)
    if ci is None:
        print_invite(issued, has_other_address=bool(hosts or teammates(report)))
        return
    echo_err(
        "Set P2PMODS_SWARM to this value in your CI jobs. Anyone who has it can download the team's modules, so keep "
        f"it secret. It is valid until you run `{suggest(f'team remove {ci}')}`."
    )
    print(issued["invite"], flush=True)


def _revoke_invites(node: RunningNode, report: TeamReport) -> None:
    """Void the open invites by changing the team's secret."""
    require_admin(report, "revoke invites")
    print_last_contact(report)
    response: RotationReport = node.post(f"rotate/{report['name']}", {"without": None})
    echo("Voided the open invites, and changed the team's secret.")
    print_delivery("The new secret", response["told"], report)
    echo(f"hint: check in `{suggest('team list')}` that no unknown machine has joined")


def print_invite(issued: IssuedInvite, *, has_other_address: bool = False) -> None:
    if not has_other_address and (problem := nat_problem()) is not None:
        warn(str(problem))
    until = date(issued["expires"] or 0)
    echo(f"Run this on each teammate's machine. Anyone who has the invite can join until {until}, so keep it secret:")
    print(f"p2pmods join {issued['invite']}", flush=True)  # Never wrap the invite.


def _parse_lifetime(text: str) -> int:
    match = _DURATION.fullmatch(text.strip().lower())
    if match is None or not 0 < (seconds := int(match[1]) * _SECONDS[match[2]]) <= MAX_LIFETIME:
        advice = f"use a duration of up to {MAX_LIFETIME // 86400}d, such as 30s, 15m, 12h or 7d"
        raise UsageError(f"invalid value for --expires: {printable(text)}", hint=advice)
    return seconds


def _parse_addresses(hosts: Sequence[str], node: RunningNode, name: str) -> list[str]:
    """Parse the values of --address."""
    own = next(swarm["address"] for swarm in node.get("swarms")["swarms"] if swarm["name"] == name)
    try:
        return list(map(str, parse_teammates(hosts, int(own.split(":")[-1]) if own else TEAM_PORT)))
    except ValueError as error:
        raise UsageError(f"invalid value for --address: {printable(str(error))}") from error


@team_option
@data_option
@json_option
def show(name: str | None, data: Path | None, *, as_json: bool) -> None:
    """Shows each member's role, when this machine last saw it, its version of p2pmods, and whether it has the current
    policy.

    Examples:
      p2pmods team list
    """
    directory = data_directory(data)
    team = choose_team(directory, name)
    with connect_to_node(directory) as node:
        report: TeamReport = node.get(f"teams/{team.name}", {"routes": "yes"} if as_json else None)
    report.pop("policy_text", None)
    if as_json:
        echo_json(report)
        return
    columns = 6 if report["id"] else 5
    rows = [("NAME", "ID", "ROLE", "LAST SEEN", "VERSION", "POLICY"), *map(_member_row, report["members"])]
    lines = table(row[:columns] for row in rows) if report["members"] else []
    invites = [
        (item["label"] or item["id"][:8], "CI value" if item["label"] else "invite", date(item["issued"]), expiry)
        for item in report["invites"]
        for expiry in ["never" if item["expires"] is None else date(item["expires"])]
    ]
    if invites:
        lines += ["", *table([("OPEN INVITE", "TYPE", "ISSUED", "EXPIRES"), *invites])]
    if others := report.get("non_members"):
        lines += ["", *_non_member_lines(others)]
    for line in lines:
        echo(line)
    if (membership := report["membership"]) is not None:
        problems = membership_problems(team.name, membership)
        print_messages(problem._replace(text=f"warning: {problem.text}") for problem in problems)


def _non_member_lines(others: Sequence[NonMember]) -> Iterator[str]:
    """List every machine that needs a decision, and the first few of the others."""
    undecided = [item for item in others if item["state"] == "waiting" or item["needs_review"]]
    shown = others[: len(undecided) + MAX_SETTLED_ROWS]
    rows = [(printable(item["name"] or "-"), short_id(item["node_id"]), describe_non_member(item)) for item in shown]
    yield from table([("NOT A MEMBER", "ID", "STATE"), *rows])
    if more := len(others) - len(shown):
        yield f"… and {more:,} more, which --json lists"


def describe_non_member(item: NonMember) -> str:
    if item["state"] == "waiting":
        admitted_by = f", admitted by {printable(item['admitted_by'])}" if item["admitted_by"] else ""
        return f"waiting for approval{admitted_by}"
    if item["state"] == "left":
        return "has left"
    return "removed by a former administrator" if item["needs_review"] else "removed"


def _member_row(member: TeamMember) -> tuple[str, ...]:
    seen = "never" if member["last_seen"] is None else ago(member["last_seen"])
    return (
        printable(member["name"] or "-"),
        short_id(member["node_id"]),
        member["role"],
        "this machine"
        if member["is_self"]
        else "has left"
        if member["has_left"]
        else state_text("online", member)
        if member["is_online"]
        else seen,
        printable(short_version(member["version"] or "-")),
        "current" if member["has_policy"] else "outdated",
    )


def print_last_contact(report: TeamReport) -> None:
    """Warn that an edit may lack the team's latest changes, if no teammate is online."""
    others = teammates(report)
    if any(member["is_online"] for member in others) or not (others or report["invites"]):
        return
    seen = max((member["last_seen"] or 0 for member in others), default=0)
    heard = f"last heard from the team {ago(seen)}" if seen else "has not heard from any teammate"
    echo(f"warning: no teammate is online, and this machine {heard}")


def print_delivery(what: str, told: Mapping[str, str | None], report: TeamReport, exclude: str = "") -> None:
    """Say which of the members in `report` have received a change, and which will get it later."""
    others = [item for item in teammates(report) if item["node_id"] != exclude]
    # In a large team, the change reaches some of the online members through others.
    late = [
        item for item in others if told.get(item["node_id"], None if item["is_online"] else "offline") is not None
    ]
    if count := len(others) - len(late):
        echo(f"{what} was sent to {plural(count, 'online teammate')}.")
    if late:
        echo(f"{plural(len(late), 'teammate')} will get it after reconnecting: {', '.join(map(label, late))}")
        if not count:
            echo("hint: keep p2pmods running on this machine until a teammate is online")
