"""Sets of versions, written like `>=v1.2.0 <v1.2.5 || v1.3.1`.

Each comparison has the syntax of a `go get` query. Comparisons that are separated by spaces or commas must all hold,
and `||` separates alternatives. A version alone matches itself, and a prefix such as `v1.2` matches the whole series,
including its pre-releases.

The order is Go's: `+incompatible` is ignored, and a pre-release or pseudo-version comes before its release, so
`<v1.2.5` includes `v1.2.5-rc.1` and the untagged commits after v1.2.4. Every Go toolchain has the module version
`v0.0.1-…`, so toolchains are compared by their Go version instead, which a range may write as `go1.22.5`.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, TypeAlias

from p2pmods.go.gomod import semver

# A place on the line of all versions: just before, at or just after the version with this key.
_Position: TypeAlias = tuple[semver.SortKey, int]
_BEFORE, _AT, _AFTER = -1, 0, 1
_START: Final[_Position] = ((0, (), 0, ()), _AT)
_END: Final[_Position] = ((2, (), 0, ()), _AT)

MAX_BOUND_LENGTH: Final = 200  # characters
_COMPARISON: Final = re.compile(r"([<>]=?|=?)(.*)")
_SPACE_AFTER_OPERATOR: Final = re.compile(r"(?<=[<>=])\s+")
_TOOLCHAIN: Final = re.compile(
    r"(?:v0\.0\.1-)?go(?P<release>1\.[0-9]+(?:\.[0-9]+)?)(?:(?P<kind>beta|rc)(?P<number>[0-9]+))?(?:\.\w+-\w+)?"
)


@dataclass(frozen=True, slots=True)
class VersionRange:
    """A non-empty set of versions. Test one with `in`. The default contains all versions."""

    text: str = ""
    intervals: tuple[tuple[_Position, _Position], ...] = ((_START, _END),)

    def __contains__(self, version: str) -> bool:
        position = _position(version)
        return any(low < position < high for low, high in self.intervals)


@lru_cache(maxsize=1 << 8)  # A version is compared with each rule for its module.
def _position(version: str) -> _Position:
    return semver.sort_key(_comparable(version)), _AT


def parse_range(text: str) -> VersionRange:
    """Parse a range. Raises ValueError, also if an alternative matches no version, which must be a mistake."""
    intervals = []
    for alternative in text.split("||"):
        terms = _SPACE_AFTER_OPERATOR.sub("", alternative).replace(",", " ").split()
        if not terms:
            raise ValueError("missing version")
        lows, highs = zip(*map(_interval, terms), strict=True)
        if max(lows) >= min(highs):
            raise ValueError(f"no version satisfies all of {' '.join(terms)!r} (separate alternatives with ||)")
        intervals.append((max(lows), min(highs)))
    return VersionRange(" ".join(text.split()), tuple(intervals))


def _interval(term: str) -> tuple[_Position, _Position]:
    """Return the bounds of one comparison. Raises ValueError."""
    if term == "*":
        return _START, _END
    found = _COMPARISON.fullmatch(term)
    assert found is not None
    operator, version = found[1], _comparable(found[2])
    if len(version) > MAX_BOUND_LENGTH or not semver.is_valid(version):
        advice = f" (did you mean {operator}v{version}?)" if semver.is_valid(f"v{version}") else ""
        raise ValueError(f"{term!r} is not a version or a comparison{advice}")
    key, is_prefix = semver.sort_key(version), version.count(".") < 2
    if is_prefix and operator in ("<=", ">"):  # The `go` command rejects these too.
        raise ValueError(f"{term!r} is ambiguous (write the full version)")
    if is_prefix and operator in ("", "="):
        series, last = re.split(r"(?<=[v.])(?=[0-9]+\Z)", version)
        return _series_start(version), _series_start(f"{series}{int(last) + 1}")
    low = {">": (key, _AFTER), "<": _START, "<=": _START}.get(operator, (key, _BEFORE))
    high = {"<": (key, _BEFORE), ">": _END, ">=": _END}.get(operator, (key, _AFTER))
    return low, high


def _series_start(prefix: str) -> _Position:
    """Return the position before all versions that start with `prefix`. No pre-release is lower than `-0`."""
    return semver.sort_key(f"{semver.canonical(prefix)}-0"), _BEFORE


def _comparable(version: str) -> str:
    """Convert a toolchain's name or module version to a semantic version. Return anything else unchanged."""
    found = _TOOLCHAIN.fullmatch(version)
    if found is None:
        return version
    release = f"v{found['release']}"
    return f"{semver.canonical(release)}-{found['kind']}.{found['number']}" if found["kind"] else release
