"""The signatures and help of the read-only commands, such as `status`. See `app.py`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from p2pmods.cli.help_format import NodeCommand
from p2pmods.cli.options import Flags, data_option, json_option, with_settings

if TYPE_CHECKING:
    from pathlib import Path


@click.command(cls=NodeCommand)
@data_option
@json_option
def status(data: Path | None, as_json: bool) -> None:
    """Show the state of the node, its cache and its peers.

    Also shows where modules came from, recent `go` commands, alarms and failed downloads. The node does not have to
    be running.

    Examples:
      p2pmods status
      p2pmods status --json
    """
    from p2pmods.cli.commands.status import status

    status(data, as_json=as_json)


@click.command(name="open", cls=NodeCommand)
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
    from p2pmods.cli.commands.open_dashboard import open_page

    open_page(data, show=show)


@click.command(cls=NodeCommand)
@data_option
@json_option
def peers(data: Path | None, as_json: bool) -> None:
    """List peers and the traffic exchanged with them.

    Shows each peer's name, state, address, round-trip time and version. If there are no peers, it explains why.

    Examples:
      p2pmods peers
    """
    from p2pmods.cli.commands.peers import peers

    peers(data, as_json=as_json)


@click.command(cls=NodeCommand)
@data_option
@json_option
def offered(data: Path | None, as_json: bool) -> None:
    """List the files that this node offers to peers.

    Any peer can download these files from the running node. Teammates can also download a file whose hash is in
    their go.sum.

    Examples:
      p2pmods offered
    """
    from p2pmods.cli.commands.peers import offered

    offered(data, as_json=as_json)


@click.command(cls=NodeCommand)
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
    from p2pmods.cli.commands.why import why

    why(module, data, as_json=as_json)


@click.command(cls=NodeCommand)
@data_option
@json_option
def doctor(data: Path | None, as_json: bool) -> int:
    """Diagnose configuration and network problems.

    Checks your Go settings and the disk and, if the node is running, its upstream, clock, network and peers.
    Suggests a fix for each problem, and exits with status 1 if it finds any.

    Examples:
      p2pmods doctor
    """
    from p2pmods.cli.commands.doctor import doctor

    return doctor(data, as_json=as_json)


@click.command(cls=NodeCommand)
@json_option
@with_settings
def config(flags: Flags, as_json: bool) -> None:
    """Show the effective settings and their sources.

    In order of precedence, a setting comes from a flag, a P2PMODS_* environment variable, config.toml, `go env` or
    its default. Secrets are hidden. A running node keeps the settings that it was started with.

    Examples:
      p2pmods config
      p2pmods config --json
    """
    from p2pmods.cli.commands.config import show

    show(flags, as_json=as_json)
