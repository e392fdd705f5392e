"""The rules for module paths and file paths, from golang.org/x/mod/module.

Go's rules apply to bytes, and these apply to `str`. Invalid UTF-8 decodes to lone surrogates, which are rejected.
"""

from __future__ import annotations

import re
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.base.errors import InvalidPath, InvalidVersion, printable
from p2pmods.go.gomod import semver

if TYPE_CHECKING:
    from collections.abc import Iterator

TOOLCHAIN_PATH: Final = "golang.org/toolchain"


class _PathRules(NamedTuple):
    """The rules for the elements of one kind of path. Each flag says whether something is allowed.

    `short_names` are Windows 8.3 names such as `PROGRA~1`.
    """

    name: str
    ascii_element: re.Pattern[str]
    unicode_letters: bool = False
    leading_dash: bool = False
    leading_dot: bool = True
    short_names: bool = False


_MODULE: Final = _PathRules("module", re.compile(r"[-._~0-9A-Za-z]+"), leading_dot=False)
_FILE: Final = _PathRules(
    "file",
    re.compile(r"[-!#$%&()+,.=@\[\]^_{}~ 0-9A-Za-z]+"),
    unicode_letters=True,
    leading_dash=True,
    short_names=True,
)

_FIRST_ELEMENT: Final = re.compile(r"[-.0-9a-z]+")
_SHORT_NAME: Final = re.compile(r"~[0-9]+\Z")
_DIGITS: Final = "0123456789"
# https://learn.microsoft.com/windows/win32/fileio/naming-a-file
_WINDOWS_NAMES: Final = frozenset(
    ["CON", "PRN", "AUX", "NUL", *(f"{port}{n}" for port in ("COM", "LPT") for n in range(1, 10))]
)


@lru_cache(512)  # One request checks its path five times, on the way from URL to value to file name.
def check_path(path: str) -> None:
    """Raise InvalidPath unless `path` is a valid module path (module.CheckPath)."""
    _check(path, _MODULE)
    first = path.partition("/")[0]
    if "." not in first:
        raise InvalidPath(path, "missing dot in first path element")
    if not _FIRST_ELEMENT.fullmatch(first):
        raise InvalidPath(path, "invalid char in first path element")
    if split_path_version(path) is None:
        raise InvalidPath(path, "invalid version")


def module_path_prefixes(path: str) -> Iterator[str]:
    """Yield the proper prefixes of the package `path` that are valid module paths, longest first.

    Not every prefix is one: `gonum.org/v1` and `gopkg.in/user` are not.
    """
    while "/" in path:
        path = path.rpartition("/")[0]
        with suppress(InvalidPath):
            check_path(path)
            yield path


def check_file_path(path: str) -> None:
    """Raise InvalidPath unless `path` is a valid file name in a module zip (module.CheckFilePath).

    This uses Python's Unicode tables to decide which non-ASCII characters are letters, and the `go` command uses its
    own. They disagree on code points that were assigned between their two Unicode versions.
    """
    _check(path, _FILE)


def check_file_element(element: str) -> None:
    """Raise InvalidPath unless `element` is a valid element of a file path."""
    reason = _element_error(element, _FILE)
    if reason:
        raise InvalidPath(element, reason)


def split_path_version(path: str) -> tuple[str, str] | None:
    """Split `path` into a prefix and a major version suffix (module.SplitPathVersion).

    `a.com/m/v2` gives `("a.com/m", "/v2")`, `gopkg.in/yaml.v3` gives `("gopkg.in/yaml", ".v3")`, and a path without a
    suffix gives `(path, "")`. Returns None for an invalid suffix (`/v1`, `/v02`, `/v1.2`), and for a gopkg.in path
    without `.vN`.
    """
    if path.startswith("gopkg.in/"):
        return _split_gopkg_in(path)
    stem = path.rstrip(_DIGITS + ".")
    if len(stem) == len(path) or not stem.endswith("/v"):
        return path, ""
    number = path[len(stem) :]
    if "." in number or number[0] == "0" or number == "1":
        return None
    return stem[:-2], f"/v{number}"


def _split_gopkg_in(path: str) -> tuple[str, str] | None:
    unsuffixed = path.removesuffix("-unstable")
    stem = unsuffixed.rstrip(_DIGITS)
    # This includes any "-unstable", in which case the digits may be missing, as in the `go` command.
    number = path[len(stem) :]
    if not stem.endswith(".v") or not number or (number[0] == "0" and number != "0"):
        return None
    return stem[:-2], f".v{number}"


def check_path_major(path: str, version: str) -> None:
    """Raise InvalidVersion unless `version` matches the major version in `path` (module.CheckPathMajor)."""
    split = split_path_version(path)
    path_major = split[1].removesuffix("-unstable") if split else ""
    if path_major == ".v1" and version.startswith("v0.0.0-"):
        return  # An old bug in the `go` command generated such versions for gopkg.in/….v1, and they are still in use.
    major = semver.major(version)
    if path_major:
        if major != path_major[1:]:
            raise InvalidVersion(path, version, f"should be {path_major[1:]}, not {major}")
    elif major not in ("v0", "v1") and semver.build(version) != "+incompatible":
        raise InvalidVersion(path, version, f"should be v0 or v1, not {major}")


def check_module(path: str, version: str) -> None:
    """Raise InvalidPath or InvalidVersion where module.Check fails. `v1` and `v1.0.0+meta` are accepted."""
    check_path(path)
    if not semver.is_valid(version):
        raise InvalidVersion(path, version, "not a semantic version")
    check_path_major(path, version)


@lru_cache(512)
def check_module_version(path: str, version: str) -> None:
    """Check like `check_module`, and also require a canonical version. Only those identify immutable files."""
    if is_usual_version(path, version):
        return
    check_module(path, version)
    if version != canonical_version(version):
        raise InvalidVersion(path, version, f"not canonical (should be {canonical_version(version)})")


def is_usual_version(path: str, version: str) -> bool:
    """Return whether `version` is canonical and has the major version of `path`. Raises InvalidPath.

    This is the fast path of `check_module_version`, which also accepts versions such as `+incompatible` ones.
    """
    return semver.canonical_major(version) in _usual_majors(path)


@lru_cache(512)
def _usual_majors(path: str) -> tuple[str, ...]:
    check_path(path)
    split = split_path_version(path)
    return (split[1][1:],) if split and split[1] else ("v0", "v1")


def canonical_version(version: str) -> str:
    """Return `semver.canonical(version)`, but keep the suffix `+incompatible`. Return "" if it is invalid."""
    suffix, canonical = "+incompatible", semver.canonical(version)
    return canonical + suffix if canonical and version.endswith(suffix) else canonical


def is_toolchain(path: str) -> bool:
    """Return whether `path` is the module of Go's toolchains, which always requires a checksum database proof."""
    return path == TOOLCHAIN_PATH


def _check(path: str, kind: _PathRules) -> None:
    reason = _path_error(path, kind)
    if reason:
        raise InvalidPath(path, reason)


def _path_error(path: str, kind: _PathRules) -> str | None:
    if not path:
        return "empty string"
    if path[0] == "-" and not kind.leading_dash:
        return "leading dash"
    if "//" in path:
        return "double slash"
    if path[-1] == "/":
        return "trailing slash"
    for element in path.split("/"):
        reason = _element_error(element, kind)
        if reason:
            return reason
    return None


def _element_error(element: str, kind: _PathRules) -> str | None:
    if not element:
        return "empty path element"
    if element[0] == "." and (not kind.leading_dot or not element.strip(".")):
        return "leading dot in path element" if element.strip(".") else f"invalid path element '{element}'"
    if element[-1] == ".":
        return "trailing dot in path element"
    if not kind.ascii_element.fullmatch(element):
        bad = _first_bad_character(element, kind)
        if bad is not None:
            return f"invalid char '{printable(bad)}'"
    return _windows_error(element.partition(".")[0], kind)


def _first_bad_character(element: str, kind: _PathRules) -> str | None:
    for character in element:
        letter = kind.unicode_letters and not character.isascii() and character.isalpha()
        if not letter and not kind.ascii_element.fullmatch(character):
            return character
    return None


def _windows_error(short: str, kind: _PathRules) -> str | None:
    # No letter in these names has a non-ASCII case variant, so upper() on ASCII matches Go's EqualFold.
    if len(short) <= 4 and short.isascii() and short.upper() in _WINDOWS_NAMES:
        return f"'{short}' disallowed as path element component on Windows"
    if not kind.short_names and _SHORT_NAME.search(short):
        return "trailing tilde and digits in path element"
    return None
