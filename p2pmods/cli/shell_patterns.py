"""Tell the node the private patterns of a shell that runs a p2pmods command.

The node cannot inspect every `go` command. It applies these patterns to those that it cannot.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

from p2pmods.base.errors import P2pmodsError
from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.client.sessions import open_session
from p2pmods.config.privacy.privacy import Privacy
from p2pmods.config.privacy.saved_lists import read_saved_lists
from p2pmods.config.settings.load import load_config
from p2pmods.config.values.private_lists import shell_lists
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.store.datadir.lifecycle import is_locked

if TYPE_CHECKING:
    from pathlib import Path


def remember_shell_patterns(data: Path) -> None:
    """Save this shell's patterns for the node of `data`, if it has one. After a failure, the next command retries."""
    with suppress(P2pmodsError, OSError):
        go = GoSettings(os.environ)
        lists = shell_lists(os.environ, go.current()[0]).narrowed()
        if not lists or not (data / "modules").is_dir():
            return
        if any(saved.narrowed() == lists for saved in read_saved_lists(data)):
            return
        if not is_locked(data):
            Privacy(load_config({"data": str(data)}, os.environ, lambda: None), go).remember([lists])
        elif (node := find_node(data)) is not None:
            open_session(node, None, None, [lists]).end()
