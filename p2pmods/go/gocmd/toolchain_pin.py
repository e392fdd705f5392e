"""Finds the file from which a project's scripts take GOTOOLCHAIN, such as `.go-version`.

No script is run or interpreted. If a command's GOTOOLCHAIN names a release, and a line of a likely file has the same
one, that line is taken to choose the toolchain in other commits too.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final, NamedTuple

from p2pmods.base.errors import UserError
from p2pmods.go.gocmd.build_scripts import MAX_FILE_SIZE, find_scripts
from p2pmods.go.gocmd.project import read_bounded

_RELEASE: Final = r"1\.[0-9]{1,3}(?:\.|rc)[0-9]{1,3}"
_SETTING: Final = re.compile(rf"go({_RELEASE})(\+auto)?")
_LINE: Final = re.compile(rf"^([^#\0\n]{{0,100}}?)(?<![0-9.])({_RELEASE})(?![0-9.])", re.MULTILINE)
_NAMES: Final = (  # the most likely ones first
    re.compile(r"(?i)\.?(go(lang)?[-_.]?(version|toolchain)|tool-versions|versions)(\.[a-z]+)?"),
    re.compile(r"(?i)(GNU)?makefile(\.\w+)?|justfile|taskfile\.ya?ml|\.?mise\.toml|go\.env|\.envrc|.+\.mk"),
    re.compile(r"go\.work"),
    re.compile(r"go\.mod"),
)


class ToolchainPin(NamedTuple):
    """A `file`, relative to the project's directory, and the `prefix` of the release on its line."""

    file: str = ""
    prefix: str = ""

    def setting_in(self, content: bytes) -> str | None:
        """Return the GOTOOLCHAIN that a version of the file asks for, or None if it lacks the line."""
        release = _releases(content).get(self.prefix)
        return release and f"go{release}"

    def read(self, directory: Path) -> str | None:
        """Like `setting_in`, for the working tree of the project in `directory`. Blocks."""
        return self.setting_in(_read(directory / self.file))


def find_pin(directory: Path, setting: str) -> ToolchainPin | None:
    """Return the line that has the release in GOTOOLCHAIN, for the project in `directory`. Blocks."""
    if (named := _SETTING.fullmatch(setting)) is None:
        return None
    root = Path(os.path.realpath(directory))
    try:
        paths = find_scripts(root, _NAMES)
    except OSError:
        return None
    for path in paths:
        for prefix, release in _releases(_read(path)).items():
            if release == named[1] and not prefix.endswith("v"):  # That would be a module's version.
                return ToolchainPin(Path(os.path.relpath(path, root)).as_posix(), prefix)
    return None


def _read(path: Path) -> bytes:
    """Return the contents as Git has them, or nothing if the file is unreadable or too large."""
    try:
        return read_bounded(path, MAX_FILE_SIZE)
    except UserError:
        return b""


def _releases(content: bytes) -> dict[str, str]:
    """Return the release after each prefix, unless lines with that prefix disagree."""
    text = content[:MAX_FILE_SIZE].decode("utf-8-sig", errors="replace")
    found: dict[str, set[str]] = {}
    for prefix, release in _LINE.findall(text):
        found.setdefault("".join(prefix.split()), set()).add(release)
    return {prefix: min(releases) for prefix, releases in found.items() if len(releases) == 1}
