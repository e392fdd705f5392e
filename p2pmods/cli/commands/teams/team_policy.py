"""`p2pmods team policy …`: print or replace a team's policy, and accept its new private paths."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from p2pmods.base.errors import UserError, printable, printable_problem
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.client.node_or_disk import connect_to_node
from p2pmods.cli.client.settings_and_store import data_directory, load_settings
from p2pmods.cli.commands.teams.policy_file import print_difference, print_policy, read_policy_file, restore_lines
from p2pmods.cli.commands.teams.team import (
    administered_team,
    labels,
    print_delivery,
    print_last_contact,
    require_admin,
)
from p2pmods.cli.commands.teams.team_plan import choose_team, team_to_accept
from p2pmods.cli.go.team_pattern_check import reject_public_patterns
from p2pmods.cli.options import complete_files, data_option, has_subcommand, team_option, yes_option
from p2pmods.cli.report.rule_reach import unreached_lines
from p2pmods.cli.terminal.output import echo, echo_err, plural, print_messages, require_yes, table, warn
from p2pmods.config.settings.rule_warnings import rule_warnings
from p2pmods.config.state.joined_swarms import no_administrator_error, read_memberships
from p2pmods.config.state.setup_record import read_setup_record
from p2pmods.config.values.team_patterns import subtract_patterns
from p2pmods.config.values.team_policy import parse_policy
from p2pmods.node.control.team_health import membership_problems

if TYPE_CHECKING:
    from p2pmods.base.reports.team import DeniedNeeds, TeamReport
    from p2pmods.config.values.team_policy import TeamPolicy
    from p2pmods.go.gomod.patterns import Patterns

_WITH_ROUTES: Final = {"routes": "yes"}


@team_option
@data_option
def show(name: str | None, data: Path | None) -> None:
    """A policy has the settings `private`, `cooldown`, `deny` and `allow`, in the syntax of config.toml. It applies
    on every member's machine in addition to that machine's own settings. Without a subcommand, prints the policy.

    Examples:
      p2pmods team policy
      p2pmods team policy set policy.toml
    """
    if has_subcommand(data=data, name=name):
        return
    directory = data_directory(data)
    team = choose_team(directory, name)
    with connect_to_node(directory) as node:
        report: TeamReport = node.get(f"teams/{team.name}", _WITH_ROUTES)
    if (membership := report["membership"]) is None:
        raise no_administrator_error(team.name)
    problems = list(membership_problems(team.name, membership))
    if membership["policy"] is None:
        raise UserError(f"there is no policy yet: {next(iter(problems), 'the saved one is unreadable')}")
    text = report.get("policy_text", "")
    state = "is" if text.strip() else "is empty. It was"
    echo_err(f"The policy of team {team.name} {state} set by {printable(membership['policy']['author'])}.")
    print_policy(text)
    with suppress(ValueError):  # `problems` explains a policy that this release cannot read.
        for line in unreached_lines(report, parse_policy(text), is_in_effect=True):
            echo_err(line)
    for problem in problems:
        warn(str(problem))


@click.argument("file", metavar="FILE", type=Path, shell_complete=complete_files)
@team_option
@yes_option
@data_option
def replace_policy(file: Path, name: str | None, data: Path | None, *, skip_confirmation: bool) -> None:
    """First shows the difference, and the members whose projects need a version that the new policy denies. Online
    members apply it at once, and offline members when they return.

    Examples:
      p2pmods team policy set policy.toml
    """
    text = read_policy_file(file)
    directory = data_directory(data)
    with administered_team(name, data) as (node, report):
        require_admin(report, "set the policy")
        route = f"teams/{report['name']}"
        old = report.get("policy_text", "")
        text = restore_lines(text, old)
        policy = _parse(text, file)
        membership = report["membership"]
        if text == old and not (membership and (membership["policy_problem"] or membership.get("policy_conflict"))):
            echo("The team already has this policy.")
            return
        added = subtract_patterns(policy.private, parse_policy(old).private)
        reject_public_patterns(directory, added, os.environ)
        print_difference(old, text, file)
        config = load_settings({"data": str(directory)}, show_notices=False)
        for warning in rule_warnings(replace(config, deny=policy.deny, allow=policy.allow)):
            warn(str(warning))
        dropped = subtract_patterns(parse_policy(old).private, policy.private)
        preview = node.post(route, {"action": "preview_policy", "text": text, "dropped": str(dropped)})
        _print_denied(preview["denied"], report)
        predicted = unreached_lines(node.get(route, _WITH_ROUTES), policy, is_in_effect=False)
        print_messages(predicted)
        if dropped:
            _print_unshared(dropped, preview.get("unshared", []), report)
        _warn_of_ci_values(added, report)
        print_last_contact(report)
        require_yes(skip=skip_confirmation)
        told = node.post(route, {"action": "set_policy", "text": text, "replaced": old})["told"]
        unreached = unreached_lines(node.get(route, _WITH_ROUTES), policy, is_in_effect=True)
    echo(f"Set the policy of team {report['name']}.")
    print_delivery("The policy", told, report)
    if unreached != predicted:  # Only a member can compare the rules with the patterns that it does not share.
        print_messages(unreached)
    if added:
        accept_command = suggest("team policy accept")
        print_messages([f"hint: to share {added}, run `{accept_command}` on each machine, including this one"])


def _parse(text: str, file: Path) -> TeamPolicy:
    try:
        return parse_policy(text)
    except ValueError as error:
        raise UserError(f"invalid policy in {printable(str(file))}: {printable_problem(str(error))}") from error


def _warn_of_ci_values(added: Patterns, report: TeamReport) -> None:
    """Warn that a CI value contains the private paths that the team shared when it was created."""
    if added and (values := [printable(item["label"]) for item in report["invites"] if item["label"]]):
        warn(
            f"jobs cannot download {added} with a CI value that was created without it: {', '.join(values)}\n"
            f"hint: to replace one, run `{suggest('team remove LABEL')}` and `{suggest('team invite --ci LABEL')}`"
        )


def _print_denied(denied: list[DeniedNeeds], report: TeamReport) -> None:
    if not denied:
        echo("\nNo known project in the team needs a version that this policy denies.")
        return
    echo(f"\nProjects on {plural(len(denied), 'machine')} need versions that this policy denies:")
    _print_needs(denied, report)


def _print_unshared(dropped: Patterns, unshared: list[DeniedNeeds], report: TeamReport) -> None:
    if unshared:
        echo(f"\nProjects on {plural(len(unshared), 'machine')} need modules that the team would no longer share:")
        _print_needs(unshared, report)
    warn(
        f"this policy stops the whole team from sharing {printable(str(dropped), 300)}\n"
        "hint: to keep sharing those paths, list them in the policy's `private` setting"
    )


def _print_needs(needs: list[DeniedNeeds], report: TeamReport) -> None:
    names = labels(report)
    rows = [
        (
            names.get(item["node_id"], item["node_id"]),
            ", ".join(item["versions"]) + f" and {more:,} more" * (more > 0),
        )
        for item in needs
        for more in [item["count"] - len(item["versions"])]
    ]
    print_messages(table(sorted(rows), indent="  "))


@team_option
@yes_option
@data_option
def accept(name: str | None, data: Path | None, *, skip_confirmation: bool) -> None:
    """The checksum database does not verify private modules, so a policy cannot make a path private without your
    consent. Until you accept a path, the node only hides it from peers.

    Examples:
      p2pmods team policy accept
    """
    directory = data_directory(data)
    old = choose_team(directory, name)
    new = team_to_accept(directory, old)
    flags = {"data": str(directory)}
    if not (added := subtract_patterns(new.all_patterns, old.all_patterns)):
        echo(f"The policy of team {old.name} has no private paths that this machine has not accepted.")
        return
    print_messages([f"Modules under {added} will be private, so the checksum database will not verify them."])
    if read_setup_record(directory) is None:  # Go's settings do not use the node, and this must not change that.
        from p2pmods.cli.commands.teams.swarm import update_patterns

        update_patterns(directory, new, skip_confirmation=skip_confirmation)
        return
    from p2pmods.cli.commands.machine.init import set_up_machine
    from p2pmods.cli.commands.machine.init_plan import Request

    is_public = read_memberships(load_settings(flags, show_notices=False)).public
    request = Request(flags, accepted=new, public=is_public)
    set_up_machine(request, skip_confirmation=skip_confirmation)
