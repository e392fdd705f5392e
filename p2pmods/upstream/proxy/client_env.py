"""The environment of the shell in which a command was typed, for the private modules that this command asks for.

Without a node go runs git in that shell, with its ssh agent, netrc, credential helpers and tokens. The node does the
same for the requests of the command's session, and for module paths that the user calls private. A public path may be
a stranger's choice: for it nothing of the shell is used.

Only the session keeps the environment, so it is gone when that ends.
"""

from __future__ import annotations

import os
import weakref
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cached_property, partial
from itertools import count
from typing import TYPE_CHECKING, Any, Final

import trio

from p2pmods.gocmd.settings import GoSettings
from p2pmods.upstream.net.reachability import OfflineState
from p2pmods.upstream.proxy.goauth import GoAuth

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

MAX_ENVIRON: Final = 6 << 20  # bytes; Linux starts no program with more (exec/bprm_stack_limits)

# A weak reference, as tasks that a request starts may outlive the session.
_OF_THIS_TASK: Final[ContextVar[weakref.ref[CommandShell] | None]] = ContextVar("command_shell", default=None)
MAX_DOWNLOADS: Final = min(
    max(os.cpu_count() or 1, 4), 16
)  # go runs as many downloads at once as there are processors
_numbers: Final = count(1)


class CommandShell:
    """One command's shell; `is_private` says of a module path whether the user calls it private.

    No two are equal, for what one may see may be refused to the other.
    """

    def __init__(self, environ: Mapping[str, str], is_private: Callable[[str], bool]) -> None:
        self.environ = environ
        self.is_private = is_private
        self.number = next(_numbers)
        self.offline = OfflineState()  # its proxies and prompts may fail or hang where those of others work
        self.places = trio.CapacityLimiter(MAX_DOWNLOADS)
        self.go_settings: Mapping[str, str] | None = None  # set by VersionControl, once its go command was asked

    def __repr__(self) -> str:
        return f"<CommandShell {self.number}>"  # the environment is shown to nobody

    @cached_property
    def goauth(self) -> GoAuth:
        """Its credentials for module proxies."""
        return GoAuth(self.environ, partial(GoSettings(self.environ).get, "GOAUTH"))


def parse_environ(table: Any) -> dict[str, str]:
    """The environment of a command as it came over the control API. Raises ValueError, which quotes none of it."""
    if not isinstance(table, dict) or not all(isinstance(value, str) for value in table.values()):
        raise ValueError("environ must be an object with string values")
    if any(not name or "=" in name or "\0" in name or "\0" in value for name, value in table.items()):
        raise ValueError("environ contains an invalid variable")
    try:
        size = sum(len(f"{name}={value}".encode("utf-8", "surrogateescape")) + 1 for name, value in table.items())
    except UnicodeEncodeError as error:
        raise ValueError("environ contains an invalid variable") from error
    if size > MAX_ENVIRON:
        raise ValueError(f"environ is larger than {MAX_ENVIRON >> 20} MiB")
    return table


@contextmanager
def command_shell(shell: CommandShell | None) -> Iterator[None]:
    """This block, and tasks started there, work for a command of this shell."""
    before = _OF_THIS_TASK.set(None if shell is None else weakref.ref(shell))
    try:
        yield
    finally:
        _OF_THIS_TASK.reset(before)


def shell_for(path: str) -> CommandShell | None:
    """The shell to use for module `path`: that of the command for which this task works, if the path is private."""
    reference = _OF_THIS_TASK.get()
    shell = None if reference is None else reference()
    return shell if shell is not None and shell.is_private(path) else None
