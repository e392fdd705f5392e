"""The flags and help of every command. Command groups such as `swarm` are in `command_groups.py`.

A command's implementation is imported only when it runs, so that `--help` stays fast. A docstring here is the
command's help: a summary that starts with a verb, a description, and an `Examples:` section.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import click

from p2pmods.base.errors import UsageError
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli import command_groups, team_commands
from p2pmods.cli.client.settings_and_store import version_check_pending
from p2pmods.cli.help_format import AppGroup, complete_commands, show_help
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

# The sections of `--help`, and those that `help --all` adds. Every command is in one of them.
SECTIONS: Final = {
    "Get started": ("init", "team", "join", "status", "open", "doctor"),
    "Build": ("projects", "run", "get", "check", "why", "publish"),
    "Manage": ("start", "stop", "on", "off", "config", "clean", "uninstall", "help"),
}
MORE_SECTIONS: Final = {
    "Share": ("build-cache", "export", "import", "share", "token", "pause", "resume"),
    "Inspect and repair": ("alarms", "logs", "peers", "offered", "verify", "rm", "hash", "demo", "version"),
    "Low-level": ("up", "restart", "service", "setup", "swarm"),
}
# These commands start or stop the node, or report its version themselves.
_WITHOUT_VERSION_WARNING: Final = (
    "init",
    "join",
    "up",
    "stop",
    "restart",
    "service",
    "on",
    "off",
    "uninstall",
    "doctor",
)


@click.group(
    cls=AppGroup,
    sections=SECTIONS,
    more_sections=MORE_SECTIONS,
    invoke_without_command=True,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.option("--version", is_flag=True, help="Print the version.")
@click.option("--licences", is_flag=True, help="Print the licenses of p2pmods and its dependencies.")
@click.pass_context
def app(ctx: click.Context, version: bool, licences: bool) -> None:
    """p2pmods is a peer-to-peer Go module proxy for your LAN.

    Each machine runs a node, which caches modules and shares them with your team. You download each module once,
    verified by its checksum, and keep building when the internet is down.

    Examples:
      p2pmods team create office     # set up this machine and create a team
      p2pmods join INVITE            # set up each of the other machines
      p2pmods help --all             # list every command
    """
    if version:
        ctx.invoke(version_)
        ctx.exit()
    if licences:
        from p2pmods.base.system.onefile import licenses as all_licences

        click.echo(all_licences())
        ctx.exit()
    if ctx.invoked_subcommand is None:
        click.echo(ctx.get_help())
    version_check_pending.set(ctx.invoked_subcommand not in _WITHOUT_VERSION_WARNING)


@app.command()
@click.argument("team", metavar="[TEAM]", required=False)
@patterns_option
@public_option
@build_cache_option
@yes_option
@with_settings
def init(
    flags: Flags, team: str | None, patterns: str | None, public: bool, build_cache: bool | None, assume_yes: bool
) -> None:
    """Set up this machine, and optionally create a team.

    Starts a node as a background service and makes the `go` command use it. Without TEAM, the node shares public
    modules with any node on the LAN. With TEAM, also creates a team, shares only with it and prints the command
    that teammates run to join. That team has no administrator, so prefer `p2pmods team create`.

    Shows its plan and asks before it changes anything, and undoes its changes if a step fails. It is safe to run
    again. `p2pmods uninstall` removes everything.

    Examples:
      p2pmods init
      p2pmods init office
      p2pmods init office --private git.corp.example --yes
    """
    from p2pmods.cli.commands.machine.init import init
    from p2pmods.cli.commands.machine.init_plan import Request

    request = Request(flags, name=team, private=patterns, public=public, build_cache=build_cache)
    init(request, skip_confirmation=assume_yes)


@app.command()
@click.argument("words", metavar="INVITE", nargs=-1, required=True)
@public_option
@build_cache_option
@yes_option
@with_settings
def join(flags: Flags, words: tuple[str, ...], public: bool, build_cache: bool | None, assume_yes: bool) -> None:
    """Set up this machine and join a team.

    Does everything that `p2pmods init` does, but shares only with the team. INVITE is printed by `p2pmods team
    create` and `p2pmods team invite`. Afterward, `go build` gets public and private modules from your teammates.

    Examples:
      p2pmods join office:vxxi4kabhqzg...
      p2pmods join office:vxxi4kabhqzg... --build-cache --yes
    """
    from p2pmods.cli.commands.machine.init import init
    from p2pmods.cli.commands.machine.init_plan import Request

    init(Request(flags, invite=" ".join(words), public=public, build_cache=build_cache), skip_confirmation=assume_yes)


@app.command()
@click.option("--with-parent", is_flag=True, hidden=True)
@click.option("--service", "service_file", type=Path, hidden=True)
@with_settings
def up(flags: Flags, with_parent: bool, service_file: Path | None) -> int:
    """Run a node in the foreground.

    The node serves modules to the `go` command and shares them with peers, which it discovers on the LAN. It prints
    `ready URL` once it accepts requests, and runs until you press Ctrl-C. To run it in the background, use `p2pmods
    start`.

    Each node flag is also a setting, which `p2pmods config set` saves, and a P2PMODS_* environment variable.

    Examples:
      p2pmods up
      p2pmods up --peer 10.1.2.3            # connect to a peer on another subnet
      p2pmods up --seed --disk-limit 200GB  # keep copies for the whole office
    """
    from p2pmods.cli.service.node_process import run_node_process

    return run_node_process(flags, with_parent=with_parent, service_file=service_file)


@app.command(context_settings={"allow_interspersed_args": False})
@click.argument("command", metavar="CMD...", nargs=-1, required=True, shell_complete=complete_files)
@click.option("--fresh", is_flag=True, help="Use an empty, temporary GOMODCACHE, so that `go` downloads again.")
@with_settings
def run(flags: Flags, command: tuple[str, ...], fresh: bool) -> int:
    """Run a command with p2pmods as its GOPROXY.

    Uses the running node, or starts one for the duration of CMD. Your Go settings are not changed. When CMD exits,
    p2pmods reports where the modules came from and returns CMD's exit status.

    Examples:
      p2pmods run -- go build ./...
      p2pmods run -- make test
      p2pmods run --fresh -- go mod download
    """
    from p2pmods.cli.commands.building.run import run

    return run(flags, list(command), fresh=fresh)


@app.command()
@click.argument("directory", metavar="[DIR]", type=Path, default=Path(), shell_complete=complete_files)
@data_option
@json_option
def check(directory: Path, data: Path | None, as_json: bool) -> int:
    """Check whether a project can build offline.

    Checks that everything `go build ./...` and `go test ./...` need for the project in DIR (default: the current
    directory) is on this machine. A module that only a peer has counts as missing. Exits with status 1 if anything
    is missing.

    Examples:
      p2pmods check
      p2pmods check ~/src/api
    """
    from p2pmods.cli.commands.building.check import check

    return check(directory, data, as_json=as_json)


@app.command()
@click.argument("targets", metavar="[TARGET...]", nargs=-1, shell_complete=complete_files)
@click.option("--build", is_flag=True, help="Also download the packages that teammates have compiled.")
@json_option
@with_settings
def get(flags: Flags, targets: tuple[str, ...], build: bool, as_json: bool) -> int:
    """Prefetch a project's dependencies, or a module.

    Downloads modules into the node's cache, so that you and your peers can build offline later. It does not change
    go.mod.

    TARGET is a project directory (default: the current directory), a MODULE[@VERSION], or a go.mod, go.sum or
    go.work file.

    Examples:
      p2pmods get                           # the current project
      p2pmods get golang.org/x/text@v0.3.0  # a module and its dependencies
      p2pmods get . --build                 # also teammates' compiled packages
    """
    from p2pmods.cli.commands.building.get import get

    return get(flags, list(targets), build=build, as_json=as_json)


@app.command()
@click.argument("directory", metavar="DIR", type=Path, shell_complete=complete_files)
@click.argument("targets", metavar="[PROJECT...]", nargs=-1, shell_complete=complete_files)
@with_settings
def export(flags: Flags, directory: Path, targets: tuple[str, ...]) -> int:
    """Copy a project's dependencies to a directory or USB drive.

    Downloads what each PROJECT (default: the current directory) needs and writes it to DIR, which must exist. On
    another machine, `go` can build from it with GOPROXY=file://DIR, without p2pmods or a network. PROJECT can be
    any target of `p2pmods get`.

    Examples:
      p2pmods export /media/usb
      p2pmods export /media/usb ~/src/api ~/src/web
    """
    from p2pmods.cli.commands.sharing.export import export

    return export(flags, directory, list(targets))


@app.command(name="import")
@click.argument("source", metavar="SOURCE", shell_complete=complete_files)
@click.option(
    "--trust-private",
    is_flag=True,
    help="Accept private modules without verification, and serve them as if they were published on this node.",
)
@with_settings
def import_(flags: Flags, source: str, trust_private: bool) -> int:
    """Import modules from a directory, a USB drive or a bucket.

    SOURCE is a directory or a bucket URL that `p2pmods export`, a seed or Athens wrote, or a copy of
    $GOMODCACHE/cache/download. Files that contradict the checksum database are rejected. A file that cannot be
    verified is served only to builds whose go.sum lists its hash.

    List your private modules in GOPRIVATE first, because all other paths are looked up in the checksum database.

    Examples:
      p2pmods import /media/usb
      p2pmods import s3://athens --trust-private
    """
    from p2pmods.cli.commands.sharing.import_ import import_modules

    return import_modules(flags, source, trusts_private=trust_private)


@app.command()
@click.option(
    "--get",
    "wanted",
    metavar="TARGET",
    multiple=True,
    help=with_default("Prefetch a Go toolchain, such as go1.26, or a target of `p2pmods get`; repeatable.", "none"),
)
@click.option(
    "--for",
    "systems",
    metavar="LIST",
    default="windows,macos,linux",
    show_default=True,
    help="Prefetch toolchains for these operating systems.",
)
@click.option(
    "--address", metavar="IP", help=with_default("Use this IP address of this machine.", "detected automatically")
)
@with_settings
def share(flags: Flags, wanted: tuple[str, ...], systems: str, address: str | None) -> int:
    """Serve modules to machines that do not have p2pmods.

    Serves the verified public modules and Go toolchains in your cache to the LAN over plain HTTP until you press
    Ctrl-C, for example in a classroom. It prints the GOPROXY setting for the other machines.

    Examples:
      p2pmods share
      p2pmods share --get . --get go1.26  # prefetch a project and Go itself
    """
    from p2pmods.cli.commands.sharing.share import share

    return share(flags, list(wanted), systems, address)


@app.command()
@click.argument("version", metavar="VERSION", required=False)
@click.argument("directory", metavar="[DIR]", type=Path, default=Path(), shell_complete=complete_files)
@click.option(
    "--public",
    "is_public",
    is_flag=True,
    help="Allow a public module path if the hash matches the checksum database.",
)
@click.option("--token", is_flag=True, help="Print the token for HTTP uploads, such as from CI, and exit.")
@json_option
@with_settings
def publish(flags: Flags, version: str | None, directory: Path, is_public: bool, token: bool, as_json: bool) -> None:
    """Publish a version of a private module to your team.

    Builds a module zip from the last commit in DIR (default: the current directory) and adds it to the node's cache
    as VERSION. Its hash is the same as if you had pushed the tag. The module path must be private, for example
    through GOPRIVATE.

    Examples:
      p2pmods publish v1.2.3
      p2pmods publish v1.2.3 ~/src/lib
    """
    from p2pmods.cli.commands.sharing import publish as publish_command

    if token:
        publish_command.show_token(flags)
    elif version is None:
        raise UsageError(f"missing argument VERSION\nhint: specify a version, as in `{suggest('publish v1.2.3')}`")
    else:
        publish_command.publish(flags, version, directory, is_public=is_public, as_json=as_json)


@app.command()
@data_option
@json_option
def pause(data: Path | None, as_json: bool) -> None:
    """Pause uploads to peers.

    The node stops offering and uploading files, but still downloads from peers. The pause lasts until you run
    `p2pmods resume` or restart the node.

    Examples:
      p2pmods pause
    """
    from p2pmods.cli.commands.sharing.peers_offered_pause import pause

    pause(data, paused=True, as_json=as_json)


@app.command()
@data_option
@json_option
def resume(data: Path | None, as_json: bool) -> None:
    """Resume uploads to peers.

    Undoes `p2pmods pause`, so that the node offers and uploads files again.

    Examples:
      p2pmods resume
    """
    from p2pmods.cli.commands.sharing.peers_offered_pause import pause

    pause(data, paused=False, as_json=as_json)


@app.command()
@click.option("-v", "--verbose", is_flag=True, help="Show the full report.")
@data_option
@json_option
def status(verbose: bool, data: Path | None, as_json: bool) -> None:
    """Show whether p2pmods is working.

    Summarizes the node, Go's settings, your team, today's savings and any problems. --verbose adds the cache, the
    traffic, recent `go` commands and failed downloads. The node does not have to be running.

    Examples:
      p2pmods status
      p2pmods status --verbose
      p2pmods status --json
    """
    from p2pmods.cli.commands.health.status import status

    status(data, as_json=as_json, verbose=verbose)


@app.command(name="open")
@click.option("--print", "show", is_flag=True, help="Print the link instead of opening a browser.")
@data_option
def open_(data: Path | None, show: bool) -> None:
    """Open the dashboard in your browser.

    The dashboard is a live, read-only view of the running node's peers, transfers and cache. Each link to it works
    once and expires after five minutes.

    Examples:
      p2pmods open
      p2pmods open --print
    """
    from p2pmods.cli.commands.health.open_dashboard import open_dashboard

    open_dashboard(data, show=show)


@app.command()
@data_option
@json_option
def peers(data: Path | None, as_json: bool) -> None:
    """List teammates and other peers, and the traffic with each.

    Shows each peer's name, team, state, address, round-trip time and version. If there are no peers, it explains
    why.

    Examples:
      p2pmods peers
    """
    from p2pmods.cli.commands.sharing.peers_offered_pause import peers

    peers(data, as_json=as_json)


@app.command()
@data_option
@json_option
def offered(data: Path | None, as_json: bool) -> None:
    """List what this node offers to peers.

    Any peer can download the public modules. Only teammates can download the private modules, the compiled packages,
    and other files whose hash is in their go.sum.

    Examples:
      p2pmods offered
    """
    from p2pmods.cli.commands.sharing.peers_offered_pause import offered

    offered(data, as_json=as_json)


@app.command()
@click.argument("module", metavar="MODULE[@VERSION]")
@data_option
@json_option
def why(module: str, data: Path | None, as_json: bool) -> None:
    """Show where a module came from and how it was verified.

    With a version, shows the source, hashes and verification of each file. Without one, lists the cached versions
    of MODULE, or else the cached modules whose path contains that text. For a package in the shared build cache,
    shows who compiled it.

    Examples:
      p2pmods why golang.org/x/text@v0.3.0
      p2pmods why cobra     # search the cache
      p2pmods why net/http  # see who compiled a package
    """
    from p2pmods.cli.commands.cache.why import why

    why(module, data, as_json=as_json)


@app.command()
@data_option
@json_option
def doctor(data: Path | None, as_json: bool) -> int:
    """Diagnose configuration and network problems.

    Checks your Go settings and the disk and, if the node is running, its upstream, clock, network, teams and peers.
    Suggests a fix for each problem, and exits with status 1 if it finds any.

    Examples:
      p2pmods doctor
    """
    from p2pmods.cli.commands.health.doctor import doctor

    return doctor(data, as_json=as_json)


@app.command()
@data_option
@json_option
def clean(data: Path | None, as_json: bool) -> None:
    """Free disk space by removing modules that no project needs.

    Keeps what your projects and your teammates' projects need, what was published, and what may not be available
    again: private modules, imported ones and those from version control. Go's module cache is not changed. The node
    does not have to be running.

    Examples:
      p2pmods clean
    """
    from p2pmods.cli.commands.cache.clean import clean

    clean(data, as_json=as_json)


@app.command()
@click.argument("modules", metavar="[MODULE@VERSION...]", nargs=-1)
@click.option("--all", "everything", is_flag=True, help="Check every cached file.")
@data_option
@json_option
def verify(modules: tuple[str, ...], everything: bool, data: Path | None, as_json: bool) -> int:
    """Check cached files for corruption.

    Reads the cached files of the given module versions and compares them with their recorded hashes. Exits with
    status 1 if a file is damaged.

    Examples:
      p2pmods verify golang.org/x/text@v0.3.0
      p2pmods verify --all
    """
    from p2pmods.cli.commands.cache.verify_rm import verify

    return verify(list(modules), data, everything=everything, as_json=as_json)


@app.command()
@click.argument("modules", metavar="[MODULE@VERSION...]", nargs=-1)
@data_option
@json_option
def rm(modules: tuple[str, ...], data: Path | None, as_json: bool) -> int:
    """Remove a module version and block it.

    The node refuses to download or serve the version until you request it with `p2pmods get MODULE@VERSION`. Go's
    module cache is not changed. Only a version that is cached can be blocked.

    Examples:
      p2pmods rm example.com/lib@v1.2.3
    """
    from p2pmods.cli.commands.cache.verify_rm import remove

    return remove(list(modules), data, as_json=as_json)


@app.command(name="hash")
@click.argument("file", metavar="FILE.zip", type=Path, shell_complete=complete_files)
@click.argument("module", metavar="[MODULE@VERSION]", required=False)
@data_option
@json_option
def hash_(file: Path, module: str | None, data: Path | None, as_json: bool) -> None:
    """Print the go.sum hash of a module zip.

    Validates the zip and prints its h1: hash, or the reason why it is invalid. With MODULE@VERSION, also checks
    that the zip contains that version.

    Examples:
      p2pmods hash v1.2.3.zip
      p2pmods hash v1.2.3.zip example.com/lib@v1.2.3
    """
    from p2pmods.cli.commands.cache.hash import hash_zip

    hash_zip(file, module, as_json=as_json)


@app.command()
@click.option("--strict", is_flag=True, help="Use only the node, with no fallback proxy.")
@click.option("--undo", is_flag=True, help="Restore your previous Go settings.")
@click.option("--print", "show", is_flag=True, help="Show the change without making it.")
@json_option
@with_settings
def setup(flags: Flags, strict: bool, undo: bool, show: bool, as_json: bool) -> None:
    """Configure the `go` command to use p2pmods.

    Puts the node first in GOPROXY with `go env -w`, so that you no longer need `p2pmods run`. If the node is not
    running, `go` falls back to your previous proxy. This is one step of `p2pmods init`, and `p2pmods off` undoes it.

    Examples:
      p2pmods setup
      p2pmods setup --print  # preview the change
      p2pmods setup --undo   # restore your previous GOPROXY
    """
    from p2pmods.cli.commands.machine import setup as setup_command

    if undo and (strict or show):
        raise UsageError(f"--undo cannot be combined with --strict or --print\nhint: run `{suggest('setup --undo')}`")
    if as_json and not show:
        raise UsageError(f"--json requires --print\nhint: run `{suggest('setup --print --json')}`")
    if show:
        setup_command.show(flags, strict=strict, as_json=as_json)
    elif undo:
        setup_command.undo(flags)
    else:
        setup_command.setup(flags, strict=strict)


@app.command()
@data_option
def off(data: Path | None) -> None:
    """Turn p2pmods off, and keep its cache and your team.

    Restores your previous GOPROXY, stops the node and keeps it from starting at login. Your team's private module
    paths stay in GOPRIVATE, so that `go` does not send them to public servers. `p2pmods on` undoes this.

    Examples:
      p2pmods off
    """
    from p2pmods.cli.commands.machine.on_off import off

    off(data)


@app.command()
@data_option
def on(data: Path | None) -> None:
    """Turn p2pmods on again.

    Undoes `p2pmods off`: starts the node, restores its service and makes the `go` command use it as before.

    Examples:
      p2pmods on
    """
    from p2pmods.cli.commands.machine.on_off import on

    on(data)


@app.command()
@data_option
def start(data: Path | None) -> None:
    """Start the node in the background.

    Uses the service if `p2pmods init` has installed one. Does nothing if the node is running, and does not make the
    `go` command use it.

    Examples:
      p2pmods start
    """
    from p2pmods.cli.commands.lifecycle.service import start

    start(data)


@app.command()
@data_option
def stop(data: Path | None) -> None:
    """Stop the running node.

    Waits for downloads in progress to finish. A service starts the node again at your next login and, after `p2pmods
    init` or `p2pmods join`, at the next request from `go`. To keep it stopped, use `p2pmods off`.

    Examples:
      p2pmods stop
    """
    from p2pmods.cli.commands.lifecycle.service import stop

    stop(data)


@app.command()
@data_option
def restart(data: Path | None) -> None:
    """Restart the node, or start it if it is stopped.

    This is `p2pmods stop` and `p2pmods start` in one step. Downloads in progress finish first.

    Examples:
      p2pmods restart
    """
    from p2pmods.cli.commands.lifecycle.service import restart

    restart(data)


@app.command()
@click.option("-f", "--follow", is_flag=True, help="Keep printing new lines until you press Ctrl-C.")
@click.option(
    "-n",
    "--lines",
    type=click.IntRange(min=0),
    default=50,
    show_default=True,
    metavar="N",
    help="Print the last N lines.",
)
@data_option
def logs(data: Path | None, follow: bool, lines: int) -> int:
    """Show the node's log.

    This is the log of a node that runs as a service or in the background. `p2pmods up` prints its log on the
    terminal instead.

    Examples:
      p2pmods logs
      p2pmods logs -n 200 --follow
    """
    from p2pmods.cli.commands.lifecycle.logs import show

    return show(data, lines=lines, follow=follow)


@app.command()
@yes_option
@data_option
def uninstall(data: Path | None, assume_yes: bool) -> int:
    """Remove p2pmods's service, settings and data.

    Lists what it will remove and asks for confirmation. It then restores your Go settings, stops the node, deletes
    the data directory and config.toml, and prints the command that removes the program itself.

    Examples:
      p2pmods uninstall
    """
    from p2pmods.cli.commands.machine.uninstall import uninstall

    return uninstall(data, skip_confirmation=assume_yes)


@app.command()
def demo() -> int:
    """Run a short demo with three local nodes.

    Starts three nodes and a mock upstream on this machine and shows how they share modules. The demo needs neither
    a network nor Go, and does not touch your settings.

    Examples:
      p2pmods demo
    """
    from p2pmods.cli.commands.lifecycle.demo import demo

    return demo()


@app.command(name="version")
def version_() -> None:
    """Print the version of p2pmods.

    This is the version of the installed program. After an upgrade, a running node keeps its old version until you
    restart it.

    Examples:
      p2pmods version
    """
    from p2pmods import __version__

    click.echo(f"p2pmods {__version__}")


@app.command(name="help")
@click.argument("command", metavar="[COMMAND]", nargs=-1, shell_complete=complete_commands)
@click.option("--all", "everything", is_flag=True, help="List every command.")
@click.pass_context
def help_(ctx: click.Context, command: tuple[str, ...], everything: bool) -> None:
    """Show the help for a command, or list all commands.

    Without COMMAND, lists the everyday commands. With --all, lists the others too.

    Examples:
      p2pmods help run
      p2pmods help team invite
      p2pmods help --all
    """
    show_help(ctx, command, everything=everything)


app.add_command(command_groups.config)
app.add_command(command_groups.projects)
app.add_command(team_commands.team)
app.add_command(command_groups.swarm)
app.add_command(command_groups.token)
app.add_command(command_groups.build_cache)
app.add_command(command_groups.alarms)
app.add_command(command_groups.service)
