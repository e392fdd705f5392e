"""A module's version list, `@v/list`, which has one version per line."""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.base.errors import InvalidPath, InvalidVersion, MalformedData
from p2pmods.go.gomod import semver
from p2pmods.go.gomod.info import MAX_VERSION, parse_time
from p2pmods.go.gomod.paths import check_module_version, check_path, is_usual_version
from p2pmods.go.gomod.semver import is_pseudo_version, pseudo_version_time
from p2pmods.go.gomod.whitespace import fields

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

MAX_LIST: Final = 8 << 20  # Bytes: about 400,000 versions. The longest public lists have under 20,000.
MAX_LINES: Final = 400_000
_MAX_LINE: Final = 2 * MAX_VERSION  # Characters read from a line. A version that is cut off here is too long anyway.


class ListedVersion(NamedTuple):
    """One line of a version list: a canonical version, and the RFC 3339 time that the proxy gave for it."""

    version: str
    time: str | None


def parse_list(data: bytes, path: str) -> list[ListedVersion]:
    """Return the versions of module `path` in semver order, without duplicates.

    Pseudo-versions and retracted versions are included. Like the `go` command, this skips invalid lines: those
    without a canonical version that suits `path`, or with one longer than MAX_VERSION. A time that is not RFC 3339 is
    ignored.

    Raises InvalidPath if `path` is invalid, and MalformedData if `data` is not a version list.
    """
    check_path(path)
    if len(data) > MAX_LIST or data.count(b"\n") > MAX_LINES:
        raise MalformedData(
            "list", f"too large: {len(data)} bytes (the limits are {MAX_LIST} bytes and {MAX_LINES} lines)"
        )
    if data.lstrip().startswith(b"<"):
        # Probably a login page. Reading it as an empty list would hide every version.
        raise MalformedData("list", "got an HTML page")
    found: dict[str, str | None] = {}
    for line in data.decode("utf-8", "surrogateescape").split("\n"):
        parts = fields(line[:_MAX_LINE])
        if parts and parts[0] not in found and _is_valid_version(path, parts[0]):
            found[parts[0]] = _valid_time(parts[1]) if len(parts) > 1 else None
    return [ListedVersion(version, found[version]) for version in sort_versions(found)]


def format_list(versions: Iterable[str]) -> bytes:
    """Return the text of a list: in semver order, without times, and with pseudo-versions only if there is no tag."""
    ordered = sort_versions(set(versions))
    tags = [version for version in ordered if not is_pseudo_version(version)]
    return "".join(f"{version}\n" for version in tags or ordered).encode("ascii")


def latest(versions: Iterable[str]) -> str | None:
    """Return the version for `@latest`, or None if there are no versions.

    That is the highest release, or else the highest pre-release, or else the newest pseudo-version. The `go` command
    also ignores `+incompatible` versions if the highest compatible one has a go.mod. The caller must do that.
    """
    return latest_of_sorted(sort_versions(versions))


def latest_of_sorted(ordered: Sequence[str]) -> str | None:
    """Like `latest`, for versions that are in the order of `sort_versions`."""
    releases = (version for version in reversed(ordered) if not semver.prerelease(version))
    tags = (version for version in reversed(ordered) if not is_pseudo_version(version))
    if (tag := next(chain(releases, tags), None)) is not None:
        return tag
    dated = [(_pseudo_time(version), version) for version in ordered]
    return max(dated, key=lambda pair: pair[0])[1] if dated else None


def sort_versions(versions: Iterable[str]) -> list[str]:
    """Return the versions sorted by precedence, with ties broken by text (semver.Sort)."""
    return sorted(versions, key=lambda version: (semver.sort_key(version), version))


def _is_valid_version(path: str, version: str) -> bool:
    if len(version) > MAX_VERSION:
        return False
    if is_usual_version(path, version):  # A long list would empty the cache of `check_module_version`.
        return True
    try:
        check_module_version(path, version)
    except (InvalidPath, InvalidVersion):
        return False
    return True


def _valid_time(text: str) -> str | None:
    try:
        parse_time(text)
    except MalformedData:
        return None
    return text


def _pseudo_time(version: str) -> float:
    try:
        return pseudo_version_time(version).timestamp()
    except InvalidVersion:
        return float("-inf")
