"""`p2pmods open`: the node's page, in the browser or as a link."""

from __future__ import annotations

import os
import socket
import sys
import webbrowser
from typing import TYPE_CHECKING

from p2pmods.cli.commands.peers import running
from p2pmods.cli.terminal.output import note, say

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path


def open_page(data: Path | None, *, show: bool) -> None:
    """Open the page, or print its link: when asked to, over ssh, and without a browser. UserError without a node."""
    node = running(data)
    if not show and _has_screen(os.environ):
        # Other users see a browser's arguments, so this link is good for this user alone.
        user = os.getuid() if hasattr(os, "getuid") else None
        if webbrowser.open(node.post("links", {"user": user})["url"]):
            say(f"Opened the dashboard ({node.api}/) in your browser.")
            return
    say(node.post("links", {})["url"])
    if not show:
        port = node.api.rpartition(":")[2]
        note("Open this link in a browser on this machine. It works once and expires in five minutes.")
        note(f"hint: from another machine, first run `ssh -L {port}:127.0.0.1:{port} {socket.gethostname()}`")


def _has_screen(environ: Mapping[str, str]) -> bool:
    """Whether a browser would have a window here: without one a text browser might take the terminal."""
    if environ.get("SSH_CONNECTION"):
        return False
    return sys.platform in ("win32", "darwin") or bool(environ.get("DISPLAY") or environ.get("WAYLAND_DISPLAY"))
