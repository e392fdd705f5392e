"""Decides which commands go on despite a broken file. See `config/state/broken_files.py`."""

from __future__ import annotations

from typing import Final

import click

from p2pmods.cli.terminal.output import warn
from p2pmods.config.state.broken_files import Tolerance, tolerance

# The commands that inspect, repair, stop or secure a node. A group stands for all of its commands. None of them
# starts a node, downloads a module or shares more than before, so a default in place of a setting does no harm.
TOLERANT_COMMANDS: Final = frozenset(
    {
        *("status", "doctor", "config", "logs", "open", "peers", "offered", "why", "alarms", "version"),
        *("stop", "off", "pause", "rm", "verify", "uninstall", "setup --undo"),
        *("service status", "service remove", "build-cache status", "build-cache off"),
        *("token list", "token revoke", "swarm list", "swarm leave", "swarm rotate", "team list"),
    }
)
_EXCEPTIONS: Final = (["config", "set"], ["config", "unset"], ["alarms", "unfreeze"])  # These restart the node.


def tolerate_broken_files() -> bool:
    """Let the running command go on despite broken files from now on, if it is one of TOLERANT_COMMANDS.

    Return whether this is the first call for `status` or `doctor`, which should then look for broken files.
    """
    if (context := click.get_current_context(silent=True)) is None or tolerance.get() is not None:
        return False
    words = [*context.command_path.split()[1:], *["--undo"] * bool(context.params.get("is_undo"))]
    is_checking = words in (["doctor"], ["status"])
    if words[:2] not in _EXCEPTIONS and TOLERANT_COMMANDS & {" ".join(words[:1]), " ".join(words)}:
        # These two report the problems themselves, together with those that the node has found.
        tolerance.set(Tolerance(None if is_checking else warn))
    return is_checking
