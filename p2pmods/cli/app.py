"""Every command's signature. What a command does is imported when it runs, so that `--help` stays quick."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import click

from p2pmods.cli import subcommands
from p2pmods.cli.command_group import AppGroup, complete_commands, show_help
from p2pmods.cli.context import version_check_pending
from p2pmods.cli.options import Flags, complete_files, data_option, json_option, with_settings

# Of `--help`. A command that is in none of them stands under the last one.
SECTIONS: Final = {
    "Build": ("run", "get", "check", "export", "import"),
    "Share": ("up", "swarm", "build-cache", "publish", "share", "pause", "resume"),
    "Look": ("status", "open", "peers", "offered", "why", "alarms", "doctor", "config"),
    "Manage": ("setup", "service", "stop", "rm", "verify", "hash", "uninstall", "demo", "help"),
}
# These commands start or stop the node, or report its version themselves.
_WITHOUT_VERSION_WARNING: Final = ("up", "stop", "service", "uninstall", "doctor")


@click.group(
    cls=AppGroup,
    sections=SECTIONS,
    invoke_without_command=True,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.option("--version", is_flag=True, help="Print the version.")
@click.option("--licences", is_flag=True, help="Print the licences of p2pmods and what it is made of.")
@click.pass_context
def app(ctx: click.Context, version: bool, licences: bool) -> None:
    """Go modules from the machines around you. Each has a node, which keeps what
    its builds use and gives it to the others.

    \b
    In a Go project, type first:    p2pmods run -- go build ./...
    To see it with three machines:  p2pmods demo
    """
    if version:
        from p2pmods import __version__

        click.echo(f"p2pmods {__version__}")
        ctx.exit()
    if licences:
        from p2pmods.onefile import licences as all_licences

        click.echo(all_licences())
        ctx.exit()
    if ctx.invoked_subcommand is None:
        click.echo(ctx.get_help())
    version_check_pending.set(ctx.invoked_subcommand not in _WITHOUT_VERSION_WARNING)


@app.command()
@click.option("--with-parent", is_flag=True, hidden=True)
@click.option("--service", "service_file", type=Path, hidden=True)
@with_settings
def up(flags: Flags, with_parent: bool, service_file: Path | None) -> int:
    """Run a node until stopped: those of one network find each other."""
    from p2pmods.cli.imports import paused_gc

    if service_file is not None:
        from p2pmods.cli.service_settings import enter_service

        flags = enter_service(service_file)
    with paused_gc():
        from p2pmods.cli.commands.up import up
        from p2pmods.cli.listen_port import keep_free_port

    keep_free_port(flags)
    return up(flags, with_parent=with_parent)


@app.command(context_settings={"allow_interspersed_args": False})
@click.argument("command", metavar="CMD...", nargs=-1, required=True, shell_complete=complete_files)
@click.option("--fresh", is_flag=True, help="With a throw-away module cache: shows a download.")
@with_settings
def run(flags: Flags, command: tuple[str, ...], fresh: bool) -> int:
    """Run a command, such as go build, with modules from the node."""
    from p2pmods.cli.commands.run import run

    return run(flags, list(command), fresh=fresh)


@app.command()
@click.argument("directory", metavar="[DIR]", type=Path, default=Path(), shell_complete=complete_files)
@data_option
@json_option
def check(directory: Path, data: Path | None, as_json: bool) -> int:
    """Would this build with everything outside gone?"""
    from p2pmods.cli.commands.check import check

    return check(directory, data, as_json=as_json)


@app.command()
@click.argument("targets", metavar="[TARGET...]", nargs=-1, shell_complete=complete_files)
@click.option("--build", is_flag=True, help="Also what colleagues compiled of a project's packages.")
@json_option
@with_settings
def get(flags: Flags, targets: tuple[str, ...], build: bool, as_json: bool) -> int:
    """Fetch ahead what a project or a module needs.

    TARGET is a directory (without one: this), module@version, a go.mod or a go.sum.
    """
    from p2pmods.cli.commands.get import get

    return get(flags, list(targets), build=build, as_json=as_json)


@app.command()
@click.argument("directory", metavar="DIR", type=Path, shell_complete=complete_files)
@click.argument("targets", metavar="[PROJECT...]", nargs=-1, shell_complete=complete_files)
@with_settings
def export(flags: Flags, directory: Path, targets: tuple[str, ...]) -> int:
    """Write what projects need to a disk, where go alone can build."""
    from p2pmods.cli.commands.export import export

    return export(flags, directory, list(targets))


@app.command(name="import")
@click.argument("directory", metavar="DIR", type=Path, shell_complete=complete_files)
@with_settings
def import_(flags: Flags, directory: Path) -> int:
    """Take in the modules on such a disk: each file is verified."""
    from p2pmods.cli.commands.import_ import import_directory

    return import_directory(flags, directory)


@app.command()
@click.option("--get", "wanted", metavar="WHAT", multiple=True, help="Fetch it first: go1.26, or a target of get.")
@click.option("--for", "systems", metavar="LIST", default="windows,macos,linux", help="Systems of those toolchains.")
@click.option("--address", metavar="IP", help="Where the others reach this machine, if it is not the one shown.")
@with_settings
def share(flags: Flags, wanted: tuple[str, ...], systems: str, address: str | None) -> int:
    """Give modules to machines that have only go.

    Prints the line to type there. Toolchains are given too.
    """
    from p2pmods.cli.commands.share import share

    return share(flags, list(wanted), systems, address)


@app.command()
@click.argument("version", metavar="VERSION", required=False)
@click.argument("directory", metavar="[DIR]", type=Path, default=Path(), shell_complete=complete_files)
@click.option("--public", "is_public", is_flag=True, help="The path is public: the checksum database decides.")
@click.option("--token", is_flag=True, help="Print the password for uploads by other programs.")
@json_option
@with_settings
def publish(flags: Flags, version: str | None, directory: Path, is_public: bool, token: bool, as_json: bool) -> None:
    """Give colleagues a version of your module.

    It is the module in DIR (without one: here) as the last commit has it.
    """
    from p2pmods.cli.commands import publish as command
    from p2pmods.errors import UsageError

    if token:
        command.show_token(flags)
    elif version is None:
        raise UsageError("publish takes a version, such as v1.2.3")
    else:
        command.publish(flags, version, directory, is_public=is_public, as_json=as_json)


@app.command()
@data_option
@json_option
def status(data: Path | None, as_json: bool) -> None:
    """What is held, where it came from, and what failed."""
    from p2pmods.cli.commands.status import status

    status(data, as_json=as_json)


@app.command(name="open")
@click.option("--print", "show", is_flag=True, help="Only print the link, for any browser of this machine.")
@data_option
def open_(data: Path | None, show: bool) -> None:
    """Watch in your browser who gives what to whom, and what is held."""
    from p2pmods.cli.commands.open import open_page

    open_page(data, show=show)


@app.command()
@data_option
@json_option
def peers(data: Path | None, as_json: bool) -> None:
    """Who else is there, and what went to and fro."""
    from p2pmods.cli.commands.mesh import peers

    peers(data, as_json=as_json)


@app.command()
@data_option
@json_option
def offered(data: Path | None, as_json: bool) -> None:
    """What others can get from the running node."""
    from p2pmods.cli.commands.mesh import offered

    offered(data, as_json=as_json)


@app.command()
@data_option
@json_option
def pause(data: Path | None, as_json: bool) -> None:
    """Give and offer nothing for now; this node goes on asking."""
    from p2pmods.cli.commands.mesh import pause

    pause(data, paused=True, as_json=as_json)


@app.command()
@data_option
@json_option
def resume(data: Path | None, as_json: bool) -> None:
    """Give and offer again."""
    from p2pmods.cli.commands.mesh import pause

    pause(data, paused=False, as_json=as_json)


app.add_command(subcommands.swarm)
app.add_command(subcommands.build_cache)


@app.command()
@click.argument("module", metavar="MODULE[@VERSION]")
@data_option
@json_option
def why(module: str, data: Path | None, as_json: bool) -> None:
    """Where a module's bytes came from, and what proves them.

    Without a version it lists what is held: of MODULE, or of all whose names have it in them.
    Of a package it tells who compiled it.
    """
    from p2pmods.cli.commands.why import why

    why(module, data, as_json=as_json)


app.add_command(subcommands.alarms)


@app.command()
@click.argument("modules", metavar="[MODULE@VERSION...]", nargs=-1)
@click.option("--all", "everything", is_flag=True, help="Everything that is held.")
@data_option
@json_option
def verify(modules: tuple[str, ...], everything: bool, data: Path | None, as_json: bool) -> int:
    """Read what is held again and compare its hashes."""
    from p2pmods.cli.commands.store import verify

    return verify(list(modules), data, everything=everything, as_json=as_json)


@app.command()
@click.argument("modules", metavar="[MODULE@VERSION...]", nargs=-1)
@data_option
@json_option
def rm(modules: tuple[str, ...], data: Path | None, as_json: bool) -> int:
    """Remove modules, and keep them away until get asks for them."""
    from p2pmods.cli.commands.store import remove

    return remove(list(modules), data, as_json=as_json)


@app.command(name="hash")
@click.argument("file", metavar="FILE.zip", type=Path, shell_complete=complete_files)
@click.argument("module", metavar="[MODULE@VERSION]", required=False)
@data_option
@json_option
def hash_(file: Path, module: str | None, data: Path | None, as_json: bool) -> None:
    """Print the h1: of a module zip, or why it is refused."""
    from p2pmods.cli.commands.hash import hash_zip

    hash_zip(file, module, as_json=as_json)


@app.command()
@click.option("--strict", is_flag=True, help="The node alone, nothing after it.")
@click.option("--undo", is_flag=True, help="Put back exactly what was there.")
@click.option("--print", "show", is_flag=True, help="Only show it.")
@json_option
@with_settings
def setup(flags: Flags, strict: bool, undo: bool, show: bool, as_json: bool) -> None:
    """Have plain go ask the node first: puts it into GOPROXY."""
    from p2pmods.cli.commands import setup as setupcmd
    from p2pmods.errors import UsageError

    if undo and (strict or show):
        raise UsageError("--undo goes with neither --strict nor --print")
    if as_json and not show:
        raise UsageError("--json goes with --print: nothing else of setup is data")
    if show:
        setupcmd.show(flags, strict=strict, as_json=as_json)
    elif undo:
        setupcmd.undo(flags)
    else:
        setupcmd.setup(flags, strict=strict)


@app.command()
@data_option
def stop(data: Path | None) -> None:
    """End the running node."""
    from p2pmods.cli.commands.service import stop

    stop(data)


app.add_command(subcommands.service)


@app.command()
@data_option
@json_option
def doctor(data: Path | None, as_json: bool) -> int:
    """What is wrong here, and the line that mends it."""
    from p2pmods.cli.commands.doctor import doctor

    return doctor(data, as_json=as_json)


@app.command()
@click.option("--yes", "is_sure", is_flag=True, help="Do not ask.")
@data_option
def uninstall(data: Path | None, is_sure: bool) -> int:
    """Remove all that p2pmods put on this machine.

    It asks first, and says how the program itself goes.
    """
    from p2pmods.cli.commands.uninstall import uninstall

    return uninstall(data, is_sure=is_sure)


@app.command()
def demo() -> int:
    """See the whole idea in a minute, with no network and no Go."""
    from p2pmods.cli.commands.demo import demo

    return demo()


@app.command()
@json_option
@with_settings
def config(flags: Flags, as_json: bool) -> None:
    """The settings in force, and where each came from."""
    from p2pmods.cli.commands.config import show

    show(flags, as_json=as_json)


@app.command(name="help")
@click.argument("command", metavar="[COMMAND]", nargs=-1, shell_complete=complete_commands)
@click.pass_context
def help_(ctx: click.Context, command: tuple[str, ...]) -> None:
    """Show this list, or what a command takes."""
    show_help(ctx, command)
