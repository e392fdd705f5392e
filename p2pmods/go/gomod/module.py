"""Module versions, and the files that a Go module proxy serves for each.

In URLs and file names, an uppercase letter is escaped as `!` followed by the lowercase letter.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from enum import StrEnum
from functools import lru_cache
from typing import Final

from p2pmods.base.errors import InvalidPath, InvalidVersion
from p2pmods.go.gomod.paths import check_file_element, check_module_version, check_path

_UPPER: Final = re.compile(r"[A-Z]")
# The class is ASCII without `!` and the capitals. Negated, it would take milliseconds to compile.
_ESCAPED: Final = re.compile(r"(?:[\x00-\x20\x22-\x40\x5b-\x7f]|![a-z])*")
_BANG: Final = re.compile(r"!([a-z])")


@lru_cache(512)
def escape_path(path: str) -> str:
    """Escape a module path: `github.com/Azure/x` becomes `github.com/!azure/x`. Raises InvalidPath."""
    check_path(path)
    return _escape(path)


@lru_cache(512)
def unescape_path(escaped: str) -> str:
    """Reverse `escape_path`. Raises InvalidPath for an invalid escape or an invalid module path."""
    if not _ESCAPED.fullmatch(escaped):
        raise InvalidPath(escaped, "invalid escaped module path")
    path = unescape_text(escaped)
    check_path(path)
    return path


@lru_cache(512)
def escape_version(version: str) -> str:
    """Escape a version, branch name or hash: `v1.0.0-RC1` becomes `v1.0.0-!r!c1`. Raises InvalidVersion."""
    if "!" in version or not version.isascii():
        raise InvalidVersion("", version, "disallowed version string")
    _check_version_element(version)
    return _escape(version)


@lru_cache(512)
def unescape_version(escaped: str) -> str:
    """Reverse `escape_version`. Raises InvalidVersion for an invalid escape or an invalid file name."""
    if not _ESCAPED.fullmatch(escaped):
        raise InvalidVersion("", escaped, "invalid escaped version")
    version = unescape_text(escaped)
    _check_version_element(version)
    return version


def _check_version_element(version: str) -> None:
    try:
        check_file_element(version)
    except InvalidPath as error:
        raise InvalidVersion("", version, error.reason) from error


def _escape(text: str) -> str:
    return _UPPER.sub(lambda found: "!" + found[0].lower(), text)


def unescape_text(text: str) -> str:
    """Undo the escaping of capital letters, without checking the result."""
    return _BANG.sub(lambda found: found[1].upper(), text)


@dataclass(frozen=True, slots=True, order=True)
class ModuleVersion:
    """A module path and a canonical version that are valid together (module.Check in golang.org/x/mod)."""

    path: str
    version: str

    def __post_init__(self) -> None:
        check_module_version(self.path, self.version)

    def __str__(self) -> str:
        return f"{self.path}@{self.version}"


class FileKind(StrEnum):
    """The three immutable files of a module version. The value is the file name's extension."""

    INFO = "info"
    MOD = "mod"
    ZIP = "zip"


@dataclass(frozen=True, slots=True, order=True)
class FileKey:
    """Identifies one immutable file of the module proxy protocol."""

    module: ModuleVersion
    kind: FileKind

    def __str__(self) -> str:
        return f"{self.module.path}@{self.module.version}.{self.kind}"

    def __hash__(self) -> int:
        return hash((self.module.path, self.module.version, self.kind))  # The generated one makes a second call.

    @property
    def url_path(self) -> str:
        """The file's path under a proxy's URL or under cache/download: `<path>/@v/<version>.<kind>`, escaped."""
        escaped = f"{escape_path(self.module.path)}/@v/{escape_version(self.module.version)}"
        return f"{escaped}.{self.kind}"
