"""Lets a command go on without the broken part of a file.

A node must not start with settings that the user did not intend, so a broken file is normally an error. But the
commands that inspect, repair, stop or secure a node are needed most when something is broken. The readers of files
pass their errors to `tolerate`, and `cli/broken_files.py` decides for the running command.
"""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, TypeVar

from p2pmods.base.system.state_files import BrokenFile

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from p2pmods.base.errors import UserError

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Tolerance:
    """The first problem of each broken file. Each is passed to `warn` or, without that, added to `Config.notices`."""

    warn: Callable[[str], None] | None
    problems: dict[Path, str] = field(default_factory=dict)


tolerance: ContextVar[Tolerance | None] = ContextVar("tolerance", default=None)  # None if a broken file is an error


def tolerate(file: Path | None, error: UserError) -> None:
    """Return if the running command can do without the part of `file` that caused `error`. Otherwise raise it.

    An error in no file is tolerated only after a broken file, because that may have had a setting that it depends on.
    """
    if (current := tolerance.get()) is None or (file is None and not current.problems):
        raise error
    if file is not None and file not in current.problems:
        current.problems[file] = str(error)
        if current.warn is not None:
            current.warn(str(error))


def read_or_tolerate(read: Callable[[Path], T], path: Path) -> T | None:
    """Return `read(path)`, or None if that meets a broken state file that the running command can do without."""
    try:
        return read(path)
    except BrokenFile as error:
        tolerate(error.path, error)
        return None


def is_tolerated(*names: str) -> bool:
    """Return whether the command has gone on without a part of a file with one of these names."""
    return (current := tolerance.get()) is not None and any(file.name in names for file in current.problems)


def unreported_problems() -> list[str]:
    """Return the tolerated problems that the user has not been warned about."""
    current = tolerance.get()
    return list(current.problems.values()) if current is not None and current.warn is None else []
