"""The signatures of the commands that have commands of their own, as `swarm` has. See `app.py`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from p2pmods.cli.command_group import AlarmGroup, CommandGroup
from p2pmods.cli.options import Flags, data_option, json_option, with_settings

if TYPE_CHECKING:
    from pathlib import Path


@click.group(cls=CommandGroup, invoke_without_command=True)
@click.pass_context
def swarm(ctx: click.Context) -> None:
    """Open module caches to colleagues.

    Members of a swarm of your own give each other what a go.sum names, also with everything outside down.
    """
    if ctx.invoked_subcommand is None:
        click.echo(ctx.get_help())


@swarm.command(name="create")
@click.argument("name", metavar="NAME")
@click.option("--private", metavar="LIST", help="Private paths that members share; else those of GOPRIVATE.")
@data_option
def swarm_create(name: str, private: str | None, data: Path | None) -> None:
    """Make a swarm, or show its line again: others type that to join."""
    from p2pmods.cli.commands.swarm import create

    create(name, data, private)


@swarm.command(name="join")
@click.argument("line", metavar="LINE", nargs=-1, required=True)
@data_option
def swarm_join(line: tuple[str, ...], data: Path | None) -> None:
    """Join the swarm whose line `create` printed."""
    from p2pmods.cli.commands.swarm import join

    join(" ".join(line), data)


@swarm.command(name="invite")
@click.argument("name", metavar="NAME")
@data_option
def swarm_invite(name: str, data: Path | None) -> None:
    """Show the line by which others join."""
    from p2pmods.cli.commands.swarm import invite

    invite(name, data)


@swarm.command(name="rotate")
@click.argument("name", metavar="NAME")
@click.option("--without", metavar="NODE", help="Put this member out: its node id, or how that begins.")
@data_option
def swarm_rotate(name: str, without: str | None, data: Path | None) -> None:
    """Change the secret, and tell it to the members."""
    from p2pmods.cli.commands.swarm import rotate

    rotate(name, data, without)


@swarm.command(name="list")
@data_option
@json_option
def swarm_list(data: Path | None, as_json: bool) -> None:
    """The swarms of this node, and how many members are connected."""
    from p2pmods.cli.commands.swarm import show

    show(data, as_json=as_json)


@swarm.command(name="leave")
@click.argument("name", metavar="NAME")
@data_option
def swarm_leave(name: str, data: Path | None) -> None:
    """Leave a swarm and forget its secret."""
    from p2pmods.cli.commands.swarm import leave

    leave(name, data)


@click.group(name="build-cache", cls=CommandGroup, invoke_without_command=True)
@click.pass_context
def build_cache(ctx: click.Context) -> None:
    """Take what colleagues compiled, and give what you did."""
    if ctx.invoked_subcommand is None:
        click.echo(ctx.get_help())


@build_cache.command(name="on")
@click.option("--trimpath/--no-trimpath", default=None, help="Write -trimpath into GOFLAGS, which modules need.")
@click.option("--yes", "is_sure", is_flag=True, help="Do not ask.")
@data_option
def build_cache_on(trimpath: bool | None, is_sure: bool, data: Path | None) -> None:
    """Share compiled packages with the members of your own swarms."""
    from p2pmods.cli.commands.build_cache import on

    on(data, trimpath=trimpath, is_sure=is_sure)


@build_cache.command(name="off")
@data_option
def build_cache_off(data: Path | None) -> None:
    """End that, and remove what was taken."""
    from p2pmods.cli.commands.build_cache import off

    off(data)


@click.group(cls=AlarmGroup, invoke_without_command=True)
@data_option
@json_option
@click.pass_context
def alarms(ctx: click.Context, data: Path | None, as_json: bool) -> None:
    """Wrong bytes, and what else a person has to look at."""
    from p2pmods.cli.commands.alarms import list_alarms

    if ctx.invoked_subcommand is None:
        list_alarms(data, as_json=as_json)
    ctx.default_map = {name: {"data": data, "as_json": as_json} for name in alarms.commands}  # given before its name


@alarms.command(name="show")
@click.argument("alarm", metavar="ID")
@data_option
@json_option
def show_alarm(alarm: str, data: Path | None, as_json: bool) -> None:
    """All that is known of one."""
    from p2pmods.cli.commands.alarms import show_alarm

    show_alarm(alarm, data, as_json=as_json)


@alarms.command(name="clear")
@click.argument("names", metavar="[ID...]", nargs=-1)
@click.option("--all", "everything", is_flag=True, help="Every one; asks on a terminal.")
@data_option
@json_option
def clear_alarms(names: tuple[str, ...], everything: bool, data: Path | None, as_json: bool) -> int:
    """End them, once you have looked. The evidence stays, and a poisoned version may be served again."""
    from p2pmods.cli.commands.alarms import clear

    return clear(list(names), data, everything=everything, as_json=as_json)


@click.group(cls=CommandGroup, invoke_without_command=True)
@click.pass_context
def service(ctx: click.Context) -> None:
    """Have the system start the node at login and after a crash."""
    if ctx.invoked_subcommand is None:
        click.echo(ctx.get_help())


@service.command(name="install")
@with_settings
def service_install(flags: Flags) -> None:
    """Install and start it, with these flags and the settings of this shell."""
    from p2pmods.cli.commands.service import install

    install(flags)


@service.command(name="remove")
def service_remove() -> None:
    """Stop the node, and have nothing start it again. Its data stay."""
    from p2pmods.cli.commands.service import remove

    remove()


@service.command(name="status")
@json_option
def service_status(as_json: bool) -> int:
    """Whether it is installed and running, and since when."""
    from p2pmods.cli.commands.service import status

    return status(as_json=as_json)


@service.command(name="run", hidden=True)
def service_run() -> int:
    """Run the node, and again when it failed."""
    from p2pmods.cli.commands.service import run

    return run()
