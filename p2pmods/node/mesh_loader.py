"""Imports the code that runs a mesh, which a node without a swarm does not load.

Only `swarm_runner.py` leads to that code. Other modules import it only for type annotations.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from p2pmods.base.errors import UserError, describe_error
from p2pmods.base.suggested_commands import suggest
from p2pmods.version import find_version, installed_version

if TYPE_CHECKING:
    from p2pmods.node.swarm_runner import SwarmRunner


def load_runner() -> type[SwarmRunner]:
    """Return the class that runs a mesh. The first call blocks, so a running node calls `load_in_thread` before."""
    from p2pmods.node.swarm_runner import SwarmRunner

    return SwarmRunner


async def load_in_thread() -> None:
    """Load the code without stalling requests. Raises UserError if it has been upgraded or removed."""
    if "p2pmods.node.swarm_runner" in sys.modules:
        return
    if problem := await trio.to_thread.run_sync(_try_loading):
        raise UserError(
            f"cannot start peer sharing: {problem}\n"
            f"hint: stop the node with `{suggest('stop')}`, start it again, and repeat this command"
        )


def _try_loading() -> str | None:
    """Load the code unless that would mix two versions. Return why it was not loaded, or None."""
    try:
        if find_version(Path(__file__).parents[1]) != installed_version():
            return "p2pmods has been upgraded or removed since the node started"
        load_runner()
    except (ImportError, OSError) as error:
        return describe_error(error)
    return None
