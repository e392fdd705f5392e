"""`p2pmods team leave`: leave a team, tell its members, and restore Go's settings."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.cli.client.node_lease import leased_node
from p2pmods.cli.client.settings_and_store import data_directory
from p2pmods.cli.commands import build_cache, setup, swarm
from p2pmods.cli.team_plan import choose_team
from p2pmods.cli.terminal.output import echo, require_yes
from p2pmods.config.build_cache_switch import is_on
from p2pmods.errors import UserError
from p2pmods.suggested_commands import suggest

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.config.joined_swarms import PrivateSwarm
    from p2pmods.reports.team import TeamMember, TeamReport


def leave(name: str | None, data: Path | None, *, skip_confirmation: bool) -> None:
    """Leave a team and tell its members. If the node is then in no swarm, take it out of Go's settings too."""
    directory = data_directory(data)
    team = choose_team(directory, name)
    flags = {"data": str(directory)}
    with leased_node(flags) as node:
        if team.team_id and node.get(f"swarms/{team.name}")["problem"] is None:
            node.post(f"teams/{team.name}", {"action": "refresh"})
        others = _check_leaving(team, node.get(f"teams/{team.name}"))
        echo(f"This leaves team {team.name} and restores Go's settings. To return, you will need a new invite.")
        require_yes(skip=skip_confirmation)
        is_heard = any(member["is_online"] for member in others)
        swarm.leave(team.name, directory)
        remaining = node.get("swarms")["swarms"]
    if others and not is_heard:
        echo("warning: no teammate was online, so the team may still list this machine")
        echo(f"hint: ask {'an administrator' if team.team_id else 'a teammate'} to remove it")
    if not remaining:
        if is_on(directory):
            build_cache.off(directory)
        if setup.is_in_go_settings(directory):
            setup.undo(flags)
        echo(f"hint: to remove the node and its cache too, run `{suggest('uninstall')}`")


def _check_leaving(team: PrivateSwarm, report: TeamReport) -> list[TeamMember]:
    """Return the other members. Raises UserError if they would be left without an administrator."""
    others = [member for member in report["members"] if not (member["is_self"] or member["has_left"])]
    is_admin = any(member["is_self"] and member["role"] == "administrator" for member in report["members"])
    if is_admin and others and not any(member["role"] == "administrator" for member in others):
        raise UserError(
            f"cannot leave team {team.name}: this machine is its last administrator",
            hint=f"first appoint another one with `{suggest('team admin add NAME')}`",
        )
    return others
