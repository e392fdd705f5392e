"""The flags and help of the `team` commands. See `app.py`."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import click

from p2pmods.cli.help_format import CommandGroup
from p2pmods.cli.options import (
    Flags,
    build_cache_option,
    complete_files,
    data_option,
    json_option,
    patterns_option,
    public_option,
    with_default,
    with_settings,
    yes_option,
)

_TEAM_HELP: Final = with_default("Use this team.", "the only one that this machine is in")
_team_option = click.option("--team", "name", metavar="NAME", help=_TEAM_HELP)


@click.group(cls=CommandGroup, invoke_without_command=True)
@click.pass_context
def team(ctx: click.Context) -> None:
    """Create and manage a team.

    Teammates share modules and keep copies of each other's projects, so that builds work when the internet or your
    Git host is down. An administrator invites and removes members, and sets one policy for all of them.

    Examples:
      p2pmods team create office  # prints the command that teammates run to join
      p2pmods team list
    """
    if ctx.invoked_subcommand is None:
        click.echo(ctx.get_help())


@team.command(name="create")
@click.argument("team_name", metavar="NAME")
@patterns_option
@public_option
@build_cache_option
@yes_option
@with_settings
def team_create(
    flags: Flags, team_name: str, patterns: str | None, public: bool, build_cache: bool | None, assume_yes: bool
) -> None:
    """Set up this machine and create a team that it administers.

    Does everything that `p2pmods init` does, shares only with the team, and prints the command that teammates run to
    join. It also prints the recovery code, which you need to add or replace an administrator. Keep it safe.

    Examples:
      p2pmods team create office
      p2pmods team create office --private git.corp.example --yes
    """
    from p2pmods.cli.commands.machine.init import init
    from p2pmods.cli.commands.machine.init_plan import Request
    from p2pmods.cli.commands.teams.team_plan import new_recovery_code

    request = Request(
        flags, team_name, patterns, public=public, build_cache=build_cache, recovery_code=new_recovery_code()
    )
    init(request, skip_confirmation=assume_yes)


@team.command(name="setup")
@click.option(
    "--public/--no-public",
    default=None,
    help=with_default("Also share public modules with nodes outside the team.", "unchanged"),
)
@click.option("--team", "team_name", metavar="NAME", help=_TEAM_HELP)  # `name` is a node flag.
@yes_option
@with_settings
def team_setup(flags: Flags, public: bool | None, team_name: str | None, assume_yes: bool) -> None:
    """Set up this machine again for its team.

    Saves this shell's variables for the service, repairs Go's settings, and asks again whether to share private
    modules. This machine stays in the team.

    Examples:
      p2pmods team setup
      p2pmods team setup --no-public --yes
    """
    from p2pmods.cli.commands.machine.init import repeat_for_team

    repeat_for_team(flags, team_name, public=public, skip_confirmation=assume_yes)


@team.command(name="invite")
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
@_team_option
@data_option
def team_invite(
    expires: str | None, ci: str | None, hosts: tuple[str, ...], revoke: bool, name: str | None, data: Path | None
) -> None:
    """Print an invite for new members, or a value for CI jobs.

    Any number of machines can join with an invite until it expires, while any member is online. A CI value does not
    expire and survives removals. Its jobs are not members, and their signatures are not trusted.

    Examples:
      p2pmods team invite --expires 12h
      p2pmods team invite --ci github --address seed.corp.example
    """
    from p2pmods.cli.commands.teams.team import invite

    invite(name, data, expires, ci, hosts, revoke=revoke)


@team.command(name="list")
@_team_option
@data_option
@json_option
def team_list(name: str | None, data: Path | None, as_json: bool) -> None:
    """List the members and the open invites.

    Shows each member's role, when this machine last saw it, its version of p2pmods, and whether it has the current
    policy.

    Examples:
      p2pmods team list
    """
    from p2pmods.cli.commands.teams.team import show

    show(name, data, as_json=as_json)


@team.command(name="remove")
@click.argument("member", metavar="NAME")
@_team_option
@yes_option
@data_option
def team_remove(member: str, name: str | None, assume_yes: bool, data: Path | None) -> None:
    """Remove a member or a CI value.

    NAME is a machine's name or ID, or the label of a CI value. The machine may also be one that has left, or that
    waits for approval. This changes the team's secret, and voids all open invites except CI values. Offline members
    get the new secret when they return.

    Examples:
      p2pmods team remove bobs-laptop
    """
    from p2pmods.cli.commands.teams.team_membership import remove

    remove(member, name, data, skip_confirmation=assume_yes)


@team.command(name="approve")
@click.argument("members", metavar="NAME...", nargs=-1, required=True)
@_team_option
@yes_option
@data_option
def team_approve(members: tuple[str, ...], name: str | None, assume_yes: bool, data: Path | None) -> None:
    """Admit a machine that waits for approval.

    A machine waits if it joined while an administrator elsewhere was removing a member. NAME is its name or ID from
    `p2pmods team list`, or that of a removed machine. This voids all open invites except CI values.

    Examples:
      p2pmods team approve dans-laptop
    """
    from p2pmods.cli.commands.teams.team_membership import approve

    approve(members, name, data, skip_confirmation=assume_yes)


@team.command(name="leave")
@_team_option
@yes_option
@data_option
def team_leave(name: str | None, assume_yes: bool, data: Path | None) -> None:
    """Leave the team and restore Go's settings.

    Tells the online members, and deletes the team's secret from this machine. If the node is in no other swarm, the
    `go` command stops using it.

    Examples:
      p2pmods team leave
    """
    from p2pmods.cli.commands.teams.team_leave import leave

    leave(name, data, skip_confirmation=assume_yes)


@team.group(cls=CommandGroup, invoke_without_command=True)
@click.pass_context
def admin(ctx: click.Context) -> None:
    """Appoint or dismiss an administrator.

    These commands work on any member's machine, so they also replace a lost administrator. They prompt for the
    recovery code that `p2pmods team create` printed, or read it from standard input.

    Examples:
      p2pmods team admin add alices-laptop
    """
    if ctx.invoked_subcommand is None:
        click.echo(ctx.get_help())


@admin.command(name="add")
@click.argument("member", metavar="NAME")
@_team_option
@data_option
def admin_add(member: str, name: str | None, data: Path | None) -> None:
    """Make a member an administrator.

    NAME is the member's name or ID. Prompts for the recovery code.

    Examples:
      p2pmods team admin add alices-laptop
    """
    from p2pmods.cli.commands.teams.team_membership import set_admin

    set_admin(member, name, data, is_admin=True)


@admin.command(name="remove")
@click.argument("member", metavar="NAME")
@_team_option
@data_option
def admin_remove(member: str, name: str | None, data: Path | None) -> None:
    """Make an administrator an ordinary member.

    NAME is the administrator's name or ID. Prompts for the recovery code. This changes the team's secret, and voids
    all open invites except CI values.

    Examples:
      p2pmods team admin remove bobs-laptop
    """
    from p2pmods.cli.commands.teams.team_membership import set_admin

    set_admin(member, name, data, is_admin=False)


@team.group(cls=CommandGroup, invoke_without_command=True)
@_team_option
@data_option
@click.pass_context
def policy(ctx: click.Context, name: str | None, data: Path | None) -> None:
    """Print, set or accept the team's policy.

    A policy has the settings `private`, `cooldown`, `deny` and `allow`, in the syntax of config.toml. It applies on
    every member's machine in addition to that machine's own settings. Without a subcommand, prints the policy.

    Examples:
      p2pmods team policy
      p2pmods team policy set policy.toml
    """
    from p2pmods.cli.commands.teams.team_policy import show

    if ctx.invoked_subcommand is None:
        show(name, data)
    ctx.default_map = {command: {"data": data, "name": name} for command in policy.commands}


@policy.command(name="set")
@click.argument("file", metavar="FILE", type=Path, shell_complete=complete_files)
@_team_option
@yes_option
@data_option
def policy_set(file: Path, name: str | None, assume_yes: bool, data: Path | None) -> None:
    """Replace the team's policy.

    First shows the difference, and the members whose projects need a version that the new policy denies. Online
    members apply it at once, and offline members when they return.

    Examples:
      p2pmods team policy set policy.toml
    """
    from p2pmods.cli.commands.teams.team_policy import replace_policy

    replace_policy(file, name, data, skip_confirmation=assume_yes)


@policy.command(name="accept")
@_team_option
@yes_option
@data_option
def policy_accept(name: str | None, assume_yes: bool, data: Path | None) -> None:
    """Accept the new private paths in the team's policy.

    The checksum database does not verify private modules, so a policy cannot make a path private without your
    consent. Until you accept a path, the node only hides it from peers.

    Examples:
      p2pmods team policy accept
    """
    from p2pmods.cli.commands.teams.team_policy import accept

    accept(name, data, skip_confirmation=assume_yes)
