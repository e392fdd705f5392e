"""`p2pmods open`: open the node's dashboard in a browser, or print a link to it."""

from __future__ import annotations

import os
import socket
import sys
import webbrowser
from typing import TYPE_CHECKING

import click

from p2pmods.cli.commands.sharing.peers_offered_pause import require_running_node
from p2pmods.cli.options import data_option
from p2pmods.cli.terminal.output import echo, echo_err

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path


@click.option("--print", "show", is_flag=True, help="Print the link instead of opening a browser.")
@data_option
def open_dashboard(data: Path | None, *, show: bool) -> None:
    """The dashboard is a live, read-only view of the running node's peers, transfers and cache. Each link to it works
    once and expires after five minutes.

    Examples:
      p2pmods open
      p2pmods open --print
    """
    node = require_running_node(data)
    if not show and _has_display(os.environ):
        # Other users can see the browser's arguments, so restrict this link to the current user.
        user = os.getuid() if hasattr(os, "getuid") else None
        if webbrowser.open(node.post("links", {"user": user})["url"]):
            echo(f"Opened the dashboard ({node.api}/) in your browser.")
            return
    echo(node.post("links", {})["url"])
    if not show:
        port = node.api.rpartition(":")[2]
        echo_err("Open this link in a browser on this machine. It works once and expires in five minutes.")
        echo_err(f"hint: from another machine, first run `ssh -L {port}:127.0.0.1:{port} {socket.gethostname()}`")


def _has_display(environ: Mapping[str, str]) -> bool:
    """Return whether a browser could open a window. If not, a text browser might take over the terminal."""
    if environ.get("SSH_CONNECTION"):
        return False
    return sys.platform in ("win32", "darwin") or bool(environ.get("DISPLAY") or environ.get("WAYLAND_DISPLAY"))
