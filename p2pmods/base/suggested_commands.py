"""Format the commands that messages suggest, so that they act on the same node as the current command."""

from __future__ import annotations

import os
import re
import shlex
from contextvars import ContextVar
from typing import Final

# A command or other code inside a sentence. No line break may be inserted into it.
CODE_SPAN: Final = re.compile(r"(?<!\w)`[^`\s][^`]*`(?!\w)")
_SHELL_WORD: Final = re.compile(r"""(?P<quoted>(?:'[^']*'|"[^"]*")+)(?!\S)|\S+""")
_NODE_SELECTOR: Final[ContextVar[tuple[str, str]]] = ContextVar("node_selector", default=("", ""))


def suggest(command: str) -> str:
    """Return `p2pmods COMMAND`, ready to paste into a shell, with the option that selects this node if needed.

    Each word is quoted unless it already is. Pass a value that may contain spaces through `quoted` first.
    """
    command = _SHELL_WORD.sub(lambda word: word["quoted"] or quoted(word[0]), command)
    before, after = _NODE_SELECTOR.get()
    arguments, dashes, passthrough = command.partition(" -- ")
    return f"{before}p2pmods {arguments}{after}{dashes}{passthrough}"


def setup_hint() -> str:
    """Return the advice for a machine that is not set up. It omits `init` and `start`, which open it to the LAN."""
    return f"run `{suggest('on')}` to set up this machine, or `{suggest('join INVITE')}` to join a team"


def set_node_selector(before: str, after: str) -> None:
    """Make suggested commands start with `before` and have `after` behind their flags.

    This applies to the current task and the tasks that it starts. `config.sources.node_selector` computes the values.
    """
    _NODE_SELECTOR.set((before, after))


def current_node_selector() -> tuple[str, str]:
    """Return the prefix and suffix last passed to `set_node_selector`."""
    return _NODE_SELECTOR.get()


def command_line(*words: str) -> str:
    """Join `words` into a command line, quoting them for the user's shell."""
    return " ".join(map(quoted, words))


def quoted(text: str) -> str:
    """Quote one word of a command line for the user's shell."""
    if os.name != "nt":
        return shlex.quote(text)
    return f'"{text}"' if set(text) & set(" &()[]{}^=;!'+,`~") else text  # This works in both cmd and PowerShell.
