"""Finds the files in which a project sets Go's variables, such as its Makefile. Everything here blocks."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError
from p2pmods.go.gocmd.project import read_bounded

if TYPE_CHECKING:
    from collections.abc import Sequence

MAX_FILE_SIZE: Final = 256 << 10  # bytes
MAX_FILES: Final = 32  # that are searched
_SCRIPT_DIRECTORIES: Final = ("build", "hack", "make", "scripts")
MAX_PATTERNS: Final = 100
SCRIPT_NAMES: Final = re.compile(r"(?i)(GNU)?makefile|justfile|taskfile\.ya?ml|\.?mise\.toml|go\.env|\.envrc|.+\.mk")
_PRIVATE_SETTING: Final = re.compile(rb"\bGO(?:PRIVATE|NOPROXY|NOSUMDB)[ \t]*[:?+=]+[ \t]*['\"]?([^\s'\";]{1,2000})")
_LITERAL_PATTERN: Final = re.compile(r"[\w.*~/-]{1,200}", re.ASCII)


def scripted_patterns(directory: Path) -> str:
    """Return the private patterns that a project's scripts spell out, as one list."""
    scripts = find_scripts(Path(os.path.realpath(directory)), [SCRIPT_NAMES])
    values = (value for script in scripts for value in _PRIVATE_SETTING.findall(read_script(script)))
    patterns = {pattern for value in values for pattern in value.decode("latin-1").split(",")}
    return ",".join(sorted(filter(_LITERAL_PATTERN.fullmatch, patterns))[:MAX_PATTERNS])


def find_scripts(root: Path, kinds: Sequence[re.Pattern[str]]) -> list[Path]:
    """Return the files with such names in `root`, at the top of its repository, and where scripts usually are."""
    top = next((parent for parent in (root, *root.parents) if os.path.lexists(parent / ".git")), root)
    paths = []
    for directory in dict.fromkeys((root, top, *(top / name for name in _SCRIPT_DIRECTORIES))):
        with suppress(OSError):
            paths += sorted(directory.iterdir())
    found = [path for names in kinds for path in paths if names.fullmatch(path.name) and path.name.isprintable()]
    return found[:MAX_FILES]


def read_script(path: Path) -> bytes:
    """Return the contents, or nothing if the file is unreadable or too large."""
    try:
        return read_bounded(path, MAX_FILE_SIZE)
    except UserError:
        return b""
