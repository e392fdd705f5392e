"""Finds and reads a project's Makefiles and similar scripts, for their GOPROXY and GOTOOLCHAIN. It all blocks."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.go.gocmd.project import read_bounded

if TYPE_CHECKING:
    import re
    from collections.abc import Sequence
    from pathlib import Path

MAX_FILE_SIZE: Final = 1 << 20  # bytes
MAX_FILES: Final = 1000
_SCRIPT_DIRECTORIES: Final = ("build", "ci", "hack", "make", "scripts", "scripts/ci")


def find_scripts(root: Path, kinds: Sequence[re.Pattern[str]]) -> list[Path]:
    """Return the files with such names in `root`, above it in its repository, and where scripts usually are.

    A submodule's superproject counts too. Raises OSError if `root` cannot be listed.
    """
    upward = [root, *root.parents]
    tops = [root]
    for parent in upward:
        if os.path.lexists(parent / ".git") and (len(tops) == 1 or os.path.lexists(parent / ".gitmodules")):
            tops.append(parent)
    usual = [parent / name for parent in tops for name in _SCRIPT_DIRECTORIES]
    listings = {root: _file_names(root)}
    for directory in dict.fromkeys([*upward[1 : upward.index(tops[-1]) + 1], *usual]):
        with suppress(OSError):
            listings[directory] = _file_names(directory)
    found = [
        directory / name
        for kind in kinds
        for directory, names in listings.items()
        for name in names
        if kind.fullmatch(name)
    ]
    return found[:MAX_FILES]


def _file_names(directory: Path) -> list[str]:
    with os.scandir(directory) as entries:
        return sorted(entry.name for entry in entries if entry.name.isprintable() and entry.is_file())


def read_script(path: Path) -> str:
    """Return the text. Raises UserError if the file is unreadable or too large."""
    return read_bounded(path, MAX_FILE_SIZE).decode("utf-8-sig", "replace")


def join_lines(text: str) -> str:
    """Put each statement that a backslash continues on one line."""
    return text.replace("\r\n", "\n").replace("\\\n", " ")
