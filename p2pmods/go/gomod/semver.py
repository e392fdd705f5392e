"""Semantic versions as in golang.org/x/mod/semver: with a leading `v`, and with `v1` and `v1.2` as shorthands.

A pseudo-version names an untagged commit by its time and hash (module.PseudoVersion). It has three forms:

    vX.0.0-yyyymmddhhmmss-abcdef123456                      no tag before the commit
    vX.Y.(Z+1)-0.yyyymmddhhmmss-abcdef123456                after the tag vX.Y.Z
    vX.Y.Z-pre.0.yyyymmddhhmmss-abcdef123456                after the tag vX.Y.Z-pre

The last two end in `+incompatible` if their tag does.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Final, TypeAlias

from p2pmods.base.errors import InvalidVersion

# A numeric identifier has no leading zero; one with a letter or hyphen may begin with any digit.
_NUMBER: Final = r"(?:0|[1-9][0-9]*)"
_IDENTIFIER: Final = rf"(?:[0-9]*[A-Za-z-][0-9A-Za-z-]*|{_NUMBER})"
_VERSION: Final = re.compile(
    rf"v(?P<major>{_NUMBER})"
    rf"(?:\.(?P<minor>{_NUMBER})"
    rf"(?:\.(?P<patch>{_NUMBER})"
    rf"(?P<prerelease>-{_IDENTIFIER}(?:\.{_IDENTIFIER})*)?"
    r"(?P<build>\+[0-9A-Za-z-]+(?:\.[0-9A-Za-z-]+)*)?"
    r")?)?"
)

_Part: TypeAlias = tuple[int, int, str]  # (0, length, digits) or (1, 0, text), so that numbers sort before text.
SortKey: TypeAlias = tuple[int, tuple[int | str, ...], int, tuple[_Part, ...]]
_INVALID: Final[SortKey] = (0, (), 0, ())


def is_valid(version: str) -> bool:
    """Return whether `version` is a semantic version or a shorthand."""
    return _VERSION.fullmatch(version) is not None


def canonical_major(version: str) -> str:
    """Return `major(version)` if `version` equals `canonical(version)`, or else ""."""
    found = _VERSION.fullmatch(version)
    return f"v{found['major']}" if found and found["patch"] and not found["build"] else ""


def canonical(version: str) -> str:
    """Return `version` with `.MINOR` and `.PATCH` filled in and the build suffix removed, or "" if invalid."""
    found = _VERSION.fullmatch(version)
    if found is None:
        return ""
    return f"v{found['major']}.{found['minor'] or 0}.{found['patch'] or 0}{found['prerelease'] or ''}"


def major(version: str) -> str:
    """Return the major version, such as `v2` for `v2.1.0`, or "" if `version` is invalid."""
    found = _VERSION.fullmatch(version)
    return f"v{found['major']}" if found else ""


def prerelease(version: str) -> str:
    """Return the pre-release suffix, such as `-pre` for `v2.1.0-pre+meta`, or "" if there is none."""
    found = _VERSION.fullmatch(version)
    return (found["prerelease"] or "") if found else ""


def build(version: str) -> str:
    """Return the build suffix, such as `+meta` for `v2.1.0-pre+meta`, or "" if there is none."""
    found = _VERSION.fullmatch(version)
    return (found["build"] or "") if found else ""


def compare(a: str, b: str) -> int:
    """Return -1, 0 or 1 by precedence, ignoring build suffixes.

    Invalid versions are equal to each other and less than all valid ones.
    """
    key_a, key_b = sort_key(a), sort_key(b)
    return (key_a > key_b) - (key_a < key_b)


def sort_key(version: str) -> SortKey:
    """Return a key that sorts like `compare`. Numbers remain text, so they may have any length."""
    found = _VERSION.fullmatch(version)
    if found is None:
        return _INVALID
    major, minor, patch, _, _ = found.groups("0")
    numbers = len(major), major, len(minor), minor, len(patch), patch
    suffix = found["prerelease"]
    if suffix is None:
        return (1, numbers, 1, ())  # A release sorts after all of its pre-releases.
    return (1, numbers, 0, tuple(map(_part, suffix[1:].split("."))))


def _part(text: str) -> _Part:
    return (0, len(text), text) if text.isdigit() else (1, 0, text)


_PSEUDO: Final = re.compile(
    r"(?P<base>v[0-9]+\.(?:0\.0|[0-9]+\.[0-9]+-(?:[^+]*\.)?0(?=\.)))[-.](?P<time>[0-9]{14})-[A-Za-z0-9]+(?:\+.*)?"
)


def is_pseudo_version(version: str) -> bool:
    """Return whether `version` has the form of a pseudo-version. Its time may still be invalid."""
    return _time_digits(version) is not None


def pseudo_version_time(version: str) -> datetime:
    """Return a pseudo-version's commit time in UTC. Raises InvalidVersion, also for a date that does not exist."""
    digits = _time_digits(version)
    if digits is None:
        raise InvalidVersion("", version, "not a pseudo-version")
    month, day, hour, minute, second = (int(digits[at : at + 2]) for at in range(4, 14, 2))
    try:
        return datetime(int(digits[:4]), month, day, hour, minute, second, tzinfo=UTC)
    except ValueError as error:
        raise InvalidVersion("", version, f"malformed time {digits!r}") from error


def pseudo_version_base(version: str) -> str:
    """Return the tag on which a pseudo-version is based, or "" if it has none."""
    found = _PSEUDO.fullmatch(version)
    base = found["base"] if found else ""
    before, dash, pre = base.partition("-")
    if not dash:
        return ""
    if pre != "0":
        return base.removesuffix(".0")
    minor, _, patch = before.rpartition(".")
    return f"{minor}.{int(patch) - 1}"


def _time_digits(version: str) -> str | None:
    found = _PSEUDO.fullmatch(version)
    return found["time"] if found and is_valid(version) else None
