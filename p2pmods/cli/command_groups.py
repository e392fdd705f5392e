"""The flags and help of the command groups, such as `swarm` and `service`. See `app.py`."""

from __future__ import annotations

from pathlib import Path

import click

from p2pmods.cli.help_format import AlarmGroup, CommandGroup, NodeGroup
from p2pmods.cli.options import (
    Flags,
    complete_files,
    data_option,
    json_option,
    with_default,
    with_settings,
    yes_option,
)


@click.group(cls=CommandGroup, invoke_without_command=True)
@click.pass_context
def swarm(ctx: click.Context) -> None:
    """Change only which swarms the node is in.

    A swarm is a group of nodes that share modules: the public swarm, or a team. A team that these commands create has
    no administrator. To set up a whole machine, use `p2pmods team create NAME` or `p2pmods join INVITE`.

    Examples:
      p2pmods swarm create office  # on one machine; prints an invite
      p2pmods swarm join INVITE    # on the others
    """
    if ctx.invoked_subcommand is None:
        click.echo(ctx.get_help())


@swarm.command(name="create")
@click.argument("name", metavar="NAME")
@click.option(
    "--private",
    metavar="LIST",
    help=with_default("Share the private modules that match these patterns; '' shares none.", "your GOPRIVATE"),
)
@data_option
def swarm_create(name: str, private: str | None, data: Path | None) -> None:
    """Create a team and print its invite.

    The last line of the output is the command that teammates run to join. Anyone who has it can join, so keep it
    secret. If this node is already in the team NAME, its invite is printed again.

    Examples:
      p2pmods swarm create office
      p2pmods swarm create office --private git.corp.example
    """
    from p2pmods.cli.commands.teams.swarm import create

    create(name, data, private)


@swarm.command(name="join")
@click.argument("line", metavar="INVITE", nargs=-1, required=True)
@data_option
def swarm_join(line: tuple[str, ...], data: Path | None) -> None:
    """Join a team with an invite, or rejoin the public swarm.

    INVITE is printed by `p2pmods swarm create` and `p2pmods swarm invite`; NAME:SECRET works too. If the team
    shares private modules, their patterns are added to your GOPRIVATE. Unlike `p2pmods join`, this does not start a
    node, change GOPROXY or leave the public swarm.

    Examples:
      p2pmods swarm join office:vxxi4kabhqzg...
      p2pmods swarm join public
    """
    from p2pmods.cli.commands.teams.swarm import join

    join(" ".join(line), data)


@swarm.command(name="invite")
@click.argument("name", metavar="NAME")
@data_option
def swarm_invite(name: str, data: Path | None) -> None:
    """Print the invite for a team.

    Anyone who has it can join, so keep it secret. In a team with an administrator, this is `p2pmods team invite`.
    In any other, every teammate can print the invite.

    Examples:
      p2pmods swarm invite office
    """
    from p2pmods.cli.commands.teams.swarm import invite

    invite(name, data)


@swarm.command(name="rotate")
@click.argument("name", metavar="NAME")
@click.option(
    "--without",
    metavar="NODE",
    multiple=True,
    help=with_default("Revoke the teammate with this name, node ID or ID prefix. Can be repeated.", "none"),
)
@click.option("--online-only", is_flag=True, help="Exclude all offline teammates too. They then need the new invite.")
@data_option
def swarm_rotate(name: str, without: tuple[str, ...], online_only: bool, data: Path | None) -> None:
    """Revoke a lost machine or a leaked invite.

    Replaces the team's secret and sends the new one to all teammates, except those given with --without. Teammates
    who are offline get it when they return within 30 days, so name a lost machine even if it is offline. The node
    must be running. In a team with an administrator, this does what `p2pmods team remove` does.

    Examples:
      p2pmods swarm rotate office --without fpqapaj7  # revoke a machine
      p2pmods swarm rotate office                     # revoke old invites
    """
    from p2pmods.cli.commands.teams.swarm import rotate

    rotate(name, data, without, online_only=online_only)


@swarm.command(name="list")
@data_option
@json_option
def swarm_list(data: Path | None, as_json: bool) -> None:
    """List this node's swarms and teammates.

    Also shows this node's address in each swarm and the private module patterns that each team shares.

    Examples:
      p2pmods swarm list
    """
    from p2pmods.cli.commands.teams.swarm import show

    show(data, as_json=as_json)


@swarm.command(name="leave")
@click.argument("name", metavar="NAME")
@data_option
def swarm_leave(name: str, data: Path | None) -> None:
    """Leave a team or the public swarm.

    Deletes the team's secret from this machine, and removes the patterns that were added to your GOPRIVATE for the
    team. After leaving the public swarm, the node shares only with its teams.

    Examples:
      p2pmods swarm leave office
      p2pmods swarm leave public
    """
    from p2pmods.cli.commands.teams.swarm import leave

    leave(name, data)


@click.group(cls=CommandGroup, invoke_without_command=True)
@click.pass_context
def token(ctx: click.Context) -> None:
    """Create, list and revoke the tokens of a server's clients.

    A token lets a machine that has only `go` use this node as its GOPROXY. The node stores a hash of each token,
    and notices changes within a second. It does not have to be running.

    Examples:
      p2pmods token create ci
      p2pmods token revoke ci
    """
    if ctx.invoked_subcommand is None:
        click.echo(ctx.get_help())


_tokens_file_option = click.option(
    "--file",
    metavar="FILE",
    type=click.Path(dir_okay=False, path_type=Path),
    shell_complete=complete_files,
    help=with_default("Use this tokens file, such as one for a Kubernetes Secret.", "the tokens_file setting"),
)


@token.command(name="create")
@click.argument("name", metavar="NAME")
@click.option("--private", "is_private", is_flag=True, help="Allow private modules as well as public ones.")
@_tokens_file_option
@data_option
@json_option
def token_create(name: str, is_private: bool, file: Path | None, data: Path | None, as_json: bool) -> None:
    """Create a token and print it once.

    Only the token is printed on standard output, so a script can capture it. Clients send it as a Bearer token, or
    as the password of Basic authentication with any user name.

    Examples:
      p2pmods token create ci
      p2pmods token create alice --private
    """
    from p2pmods.cli.commands.sharing.token import create

    create(name, data, file, is_private=is_private, as_json=as_json)


@token.command(name="list")
@_tokens_file_option
@data_option
@json_option
def token_list(file: Path | None, data: Path | None, as_json: bool) -> None:
    """List the names and scopes of the tokens.

    The tokens themselves cannot be shown, because only their hashes are stored.

    Examples:
      p2pmods token list
    """
    from p2pmods.cli.commands.sharing.token import show

    show(data, file, as_json=as_json)


@token.command(name="revoke")
@click.argument("name", metavar="NAME")
@_tokens_file_option
@data_option
@json_option
def token_revoke(name: str, file: Path | None, data: Path | None, as_json: bool) -> None:
    """Revoke a token.

    A running node rejects the token within a second, even on connections that are already open.

    Examples:
      p2pmods token revoke ci
    """
    from p2pmods.cli.commands.sharing.token import revoke

    revoke(name, data, file, as_json=as_json)


@click.group(name="build-cache", cls=CommandGroup, invoke_without_command=True)
@click.pass_context
def build_cache(ctx: click.Context) -> None:
    """Share compiled packages with your team.

    The node copies packages that teammates have compiled into your build cache (GOCACHE), so that `go` does not
    have to compile them again. This is off by default.

    Examples:
      p2pmods build-cache on --trimpath
      p2pmods build-cache status
      p2pmods build-cache off
    """
    if ctx.invoked_subcommand is None:
        click.echo(ctx.get_help())


@build_cache.command(name="on")
@click.option(
    "--trimpath/--no-trimpath",
    default=None,
    help=with_default(
        "Add -trimpath to GOFLAGS. Without it, only the standard library is shared.",
        "ask on a terminal, otherwise no",
    ),
)
@click.option("--yes", "assume_yes", is_flag=True, help="Do not ask for confirmation.")
@data_option
def build_cache_on(trimpath: bool | None, assume_yes: bool, data: Path | None) -> None:
    """Enable the shared build cache.

    The node shares compiled packages of the standard library and of your dependencies with teammates, never your
    project's own code. No checksum covers compiled code, so a teammate could use it to run programs as you. Enable
    it only if you trust your team.

    Examples:
      p2pmods build-cache on
      p2pmods build-cache on --trimpath --yes
    """
    from p2pmods.cli.commands.teams.build_cache import on

    on(data, trimpath=trimpath, skip_confirmation=assume_yes)


@build_cache.command(name="off")
@data_option
def build_cache_off(data: Path | None) -> None:
    """Disable the shared build cache.

    Removes teammates' packages from your build cache, and removes -trimpath from GOFLAGS if p2pmods added it.

    Examples:
      p2pmods build-cache off
    """
    from p2pmods.cli.commands.teams.build_cache import off

    off(data)


@build_cache.command(name="status")
@data_option
@json_option
def build_cache_status(data: Path | None, as_json: bool) -> None:
    """Show whether compiled packages are shared, and how many.

    Also explains what prevents sharing, such as a missing -trimpath. The node does not have to be running.

    Examples:
      p2pmods build-cache status
    """
    from p2pmods.cli.commands.teams.build_cache import status

    status(data, as_json=as_json)


@click.group(cls=CommandGroup, invoke_without_command=True)
@data_option
@json_option
@click.pass_context
def projects(ctx: click.Context, data: Path | None, as_json: bool) -> None:
    """List, add and remove the projects that are kept buildable.

    The node learns of a project when you build it, and keeps the modules that it needs until 30 days after its last
    use. In a team, teammates keep copies too. Without a subcommand, shows whether each project can build offline and
    how many complete copies the team has.

    Examples:
      p2pmods projects
      p2pmods projects add ~/src/api
    """
    from p2pmods.cli.commands.building.projects import show

    if ctx.invoked_subcommand is None:
        show(data, as_json=as_json)
    ctx.default_map = {name: {"data": data} for name in projects.commands}


@projects.command(name="add")
@click.argument("directory", metavar="[DIR]", type=Path, default=Path(), shell_complete=complete_files)
@click.option("--local", "is_local", is_flag=True, help="Do not tell teammates which modules the project needs.")
@data_option
def projects_add(directory: Path, is_local: bool, data: Path | None) -> None:
    """Add a project, so that it is kept even if you do not build it.

    DIR defaults to the current directory. The project stays on the list until you remove it.

    Examples:
      p2pmods projects add
      p2pmods projects add ~/src/prototype --local
    """
    from p2pmods.cli.commands.building.projects import add

    add(directory, data, is_local=is_local)


@projects.command(name="remove")
@click.argument("directory", metavar="[DIR]", type=Path, default=Path(), shell_complete=complete_files)
@data_option
def projects_remove(directory: Path, data: Path | None) -> None:
    """Stop keeping a project's modules.

    Removes the project in DIR (default: the current directory). Building it does not add it again. Its modules stay
    in the cache until they are evicted.

    Examples:
      p2pmods projects remove ~/src/old
    """
    from p2pmods.cli.commands.building.projects import remove

    remove(directory, data)


@click.group(cls=AlarmGroup, invoke_without_command=True)
@data_option
@json_option
@click.pass_context
def alarms(ctx: click.Context, data: Path | None, as_json: bool) -> None:
    """List, show and clear security alarms.

    The node raises an alarm when something needs your attention, such as a checksum mismatch or a version that was
    withdrawn as malware. Without a subcommand, lists the open alarms and what to do about each.

    Examples:
      p2pmods alarms
      p2pmods alarms show ID
    """
    from p2pmods.cli.commands.health.alarms import list_alarms

    if ctx.invoked_subcommand is None:
        list_alarms(data, as_json=as_json)
    # Pass on the flags that were given before the subcommand's name.
    ctx.default_map = {name: {"data": data, "as_json": as_json} for name in alarms.commands}


@alarms.command(name="show")
@click.argument("alarm", metavar="ID")
@data_option
@json_option
def show_alarm(alarm: str, data: Path | None, as_json: bool) -> None:
    """Show the details of an alarm.

    Shows the hashes, the source, who received the file and where the evidence is saved. `p2pmods alarms` lists the
    IDs. Cleared alarms can be shown too.

    Examples:
      p2pmods alarms show 3f9a1c07
    """
    from p2pmods.cli.commands.health.alarms import show_alarm

    show_alarm(alarm, data, as_json=as_json)


@alarms.command(name="clear")
@click.argument("names", metavar="[ID...]", nargs=-1)
@click.option("--all", "everything", is_flag=True, help="Clear all alarms. Asks for confirmation on a terminal.")
@data_option
@json_option
def clear_alarms(names: tuple[str, ...], everything: bool, data: Path | None, as_json: bool) -> int:
    """Clear alarms that you have investigated.

    The evidence is kept. A version that was blocked because of conflicting checksums can be served again. The alarm
    returns if the problem recurs.

    Examples:
      p2pmods alarms clear 3f9a1c07
      p2pmods alarms clear --all
    """
    from p2pmods.cli.commands.health.alarms import clear

    return clear(list(names), data, everything=everything, as_json=as_json)


@alarms.command(name="unfreeze")
@click.option(
    "--trust",
    type=click.Choice(["local", "conflicting"]),
    default="local",
    show_default=True,
    help="Trust this one of the two trees that `p2pmods alarms show` lists.",
)
@yes_option
@data_option
def unfreeze_alarms(trust: str, assume_yes: bool, data: Path | None) -> None:
    """Accept records from a frozen checksum database again.

    The node freezes a checksum database that has signed two conflicting trees. First find out which tree other users
    see. This command asks for confirmation, clears the alarm and restarts the node. The evidence is kept.

    Examples:
      p2pmods alarms unfreeze
      p2pmods alarms unfreeze --trust conflicting
    """
    from p2pmods.cli.commands.health.unfreeze import unfreeze

    unfreeze(data, trusts_local=trust == "local", skip_confirmation=assume_yes)


@click.group(cls=NodeGroup, invoke_without_command=True)
@json_option
@with_settings
def config(flags: Flags, as_json: bool) -> None:
    """Show or change the settings.

    Without a subcommand, shows each setting and its source. In order of precedence, that is a flag, a P2PMODS_*
    environment variable, config.toml, `go env` or the default. Secrets are hidden.

    Examples:
      p2pmods config
      p2pmods config set disk_limit 20GB
      p2pmods config unset disk_limit
    """
    ctx = click.get_current_context()
    if ctx.invoked_subcommand is None:
        from p2pmods.cli.commands.machine.config import show

        show(flags, as_json=as_json)
    elif as_json or any(value is not None for key, value in flags.items() if key != "data"):
        ctx.fail(f"`config {ctx.invoked_subcommand}` accepts no flag other than --data")
    ctx.default_map = {name: {"data": flags["data"]} for name in config.commands}


def _complete_keys(_ctx: click.Context, _param: click.Parameter, incomplete: str) -> list[str]:
    from p2pmods.config.settings import BY_KEY

    return [key for key in BY_KEY if key.startswith(incomplete)]


@config.command(name="set")
@click.argument("key", metavar="KEY", shell_complete=_complete_keys)
@click.argument("value", metavar="VALUE", shell_complete=complete_files)
@data_option
def config_set(key: str, value: str, data: Path | None) -> None:
    """Change a setting and apply it.

    Checks the value, saves it in config.toml and restarts the node if it is running. If the node cannot start, the
    change is undone. Separate the items of a list with commas.

    Examples:
      p2pmods config set cooldown 7d
      p2pmods config set peers 10.1.2.3,10.1.2.4
    """
    from p2pmods.cli.commands.machine.config_set import change_setting

    change_setting(key, value, data)


@config.command(name="unset")
@click.argument("key", metavar="KEY", shell_complete=_complete_keys)
@data_option
def config_unset(key: str, data: Path | None) -> None:
    """Restore the default of a setting and apply it.

    Removes the setting from config.toml and restarts the node if it is running.

    Examples:
      p2pmods config unset cooldown
    """
    from p2pmods.cli.commands.machine.config_set import change_setting

    change_setting(key, None, data)


@click.group(cls=CommandGroup, invoke_without_command=True)
@click.pass_context
def service(ctx: click.Context) -> None:
    """Run the node as a background service.

    The service starts the node at login and restarts it after a crash. It is a systemd user unit on Linux, a
    launchd agent on macOS and a scheduled task on Windows.

    Examples:
      p2pmods service install
      p2pmods service status
    """
    if ctx.invoked_subcommand is None:
        click.echo(ctx.get_help())


@service.command(name="install")
@with_settings
def service_install(flags: Flags) -> None:
    """Install and start the service.

    Saves the given node flags and this shell's p2pmods, Go, Git and proxy environment variables for the service.
    Run the command again to change them. A node that is already running is stopped first.

    Examples:
      p2pmods service install
      p2pmods service install --peer 10.1.2.3
    """
    from p2pmods.cli.commands.lifecycle.service import install

    install(flags)


@service.command(name="start")
def service_start() -> None:
    """Start the service's node unless it is running.

    Unlike `p2pmods start`, this prints nothing, and does nothing while p2pmods is off.

    Examples:
      p2pmods service start
    """
    from p2pmods.cli.commands.lifecycle.service import start_quietly

    start_quietly()


@service.command(name="remove")
def service_remove() -> None:
    """Stop and remove the service.

    The cache and your Go settings are kept. To remove those too, use `p2pmods uninstall`.

    Examples:
      p2pmods service remove
    """
    from p2pmods.cli.commands.lifecycle.service import remove

    remove()


@service.command(name="status")
@json_option
def service_status(as_json: bool) -> int:
    """Show whether the service is installed and running.

    Exits with status 1 unless it is both installed and running.

    Examples:
      p2pmods service status
    """
    from p2pmods.cli.commands.lifecycle.service import status

    return status(as_json=as_json)


@service.command(name="run", hidden=True)
def service_run() -> int:
    """Run the service's node and restart it after a crash.

    The scheduled task on Windows runs this command.

    Examples:
      p2pmods service run
    """
    from p2pmods.cli.commands.lifecycle.service import run

    return run()
