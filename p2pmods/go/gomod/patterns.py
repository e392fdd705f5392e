r"""The comma-separated path patterns of GOPRIVATE, GONOPROXY and GONOSUMDB (module.MatchPrefixPatterns).

Unlike in fnmatch, `*` and `?` do not match a `/`, `[^…]` negates, `\` escapes, and spaces are significant. A pattern
with N slashes is compared with the first N+1 elements of a path. As in path.Match, a `*` consumes the shortest text
after which the next part matches, without backtracking.
"""

from __future__ import annotations

import string
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final, NamedTuple, Protocol

from p2pmods.base.errors import MalformedData

# The characters allowed in a module path (module.CheckPath), whose first element is a host name.
_HOST: Final = string.ascii_lowercase + string.digits + "-."
_ELEMENT: Final = string.ascii_letters + string.digits + "-._~"
_MATCH_CACHE_SIZE: Final = 1 << 14  # Match results to cache. The same paths are checked repeatedly.
_MIN_HOST_LENGTH: Final = 3  # Characters, as in "a.b".


class PathMatcher(Protocol):
    """Anything that matches module paths."""

    def matches(self, path: str) -> bool: ...


class _CharClass(NamedTuple):
    """Matches one character that is in `ranges`, or not in them if `negated`. `?` is anything but `/`."""

    negated: bool
    ranges: tuple[tuple[str, str], ...]

    def matches(self, character: str) -> bool:
        return self.negated != any(low <= character <= high for low, high in self.ranges)


_ANY: Final = _CharClass(True, (("/", "/"),))


class _Part(NamedTuple):
    """The part of a pattern at its start or after a `*`, with one class for each character that it matches."""

    after_star: bool
    classes: tuple[_CharClass, ...]

    def matches_at(self, name: str, at: int) -> bool:
        end = at + len(self.classes)
        return end <= len(name) and all(map(_CharClass.matches, self.classes, name[at:end]))


class _Glob(NamedTuple):
    """One compiled pattern."""

    slashes: int
    parts: tuple[_Part, ...]

    def matches(self, path: str) -> bool:
        elements = path.split("/", self.slashes + 1)
        return len(elements) > self.slashes and self._matches_all("/".join(elements[: self.slashes + 1]))

    def _matches_all(self, name: str) -> bool:
        *before, last = self.parts
        at = 0
        for part in before:
            found = _find(part, name, at, to_the_end=False)
            if found is None:
                return False
            at = found + len(part.classes)
        return _find(last, name, at, to_the_end=True) is not None


def _find(part: _Part, name: str, at: int, *, to_the_end: bool) -> int | None:
    """Return the first offset from `at` where `part` matches. A preceding `*` cannot skip a `/`."""
    for start in range(at, len(name) + 1):
        if part.matches_at(name, start) and (not to_the_end or start + len(part.classes) == len(name)):
            return start
        if not part.after_star or name[start : start + 1] == "/":
            break
    return None


@dataclass(frozen=True, slots=True)
class Patterns:
    """A list of patterns. `str()` returns the original text, and an empty list is false.

    The constructor never raises. As in the `go` command, a malformed pattern matches nothing. `also` has additional
    patterns: what the text was probably meant to say, where the `go` command reads it differently.
    """

    text: str = ""
    also: str = ""
    _globs: _Globs | None = field(init=False, compare=False, repr=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "_globs", _compile_list(f"{self.text},{self.also}"))

    def matches(self, path: str) -> bool:
        """Return whether any pattern matches a prefix of `path` that consists of whole elements."""
        return self._globs is not None and _matches(self._globs, path)

    def may_match_below(self, path: str) -> bool:
        """Return False if no pattern matches `path` or any longer path that starts with its elements."""
        globs = () if self._globs is None else self._globs.items
        return any(glob.slashes > path.count("/") or glob.matches(path) for glob in globs)

    def __bool__(self) -> bool:
        return self._globs is not None

    def __str__(self) -> str:
        return self.text


@dataclass(frozen=True, slots=True, eq=False)
class _Globs:
    """A compiled list. It compares by identity, which makes the cache of `_matches` several times faster."""

    items: tuple[_Glob, ...]


@lru_cache(maxsize=64)  # Commands with the same patterns then share their cached results.
def _compile_list(text: str) -> _Globs | None:
    """Return the valid patterns in `text`, or None if it has none."""
    globs: list[_Glob] = []
    for glob in text.split(","):
        with suppress(MalformedData):
            if trimmed := glob.removesuffix("/"):
                globs.append(_Glob(trimmed.count("/"), _compile(trimmed)))
    return _Globs(tuple(globs)) if globs else None


@lru_cache(maxsize=_MATCH_CACHE_SIZE)
def _matches(globs: _Globs, path: str) -> bool:
    return any(glob.matches(path) for glob in globs.items)


def can_match(pattern: str) -> bool:
    """Return whether this single pattern could match any valid module path."""
    try:
        elements = [_characters(element) for element in pattern.removesuffix("/").split("/")]
    except MalformedData:
        return False
    host, *others = elements
    has_dot = any(char is None or char.matches(".") for char in host)
    is_long_enough = None in host or len(host) >= _MIN_HOST_LENGTH
    return (
        has_dot
        and is_long_enough
        and _can_match_element(host, _HOST)
        and all(_can_match_element(char, _ELEMENT) for char in others)
    )


def _characters(element: str) -> list[_CharClass | None]:
    """Return the character classes of one element of a pattern, with None for a `*`."""
    found: list[_CharClass | None] = []
    at = 0
    while at < len(element):
        if element[at] == "*":
            found.append(None)
            at += 1
        else:
            char, at = _one_character(element, at)
            found.append(char)
    return found


def _can_match_element(element: list[_CharClass | None], allowed: str) -> bool:
    """Return whether `element` can match a path element: non-empty, of `allowed` characters, no dot at either end."""
    if not all(_can_match_character(char, allowed) for char in element):
        return False
    inner = allowed.replace(".", "")
    return bool(element) and all(_can_match_character(char, inner) for char in (element[0], element[-1]))


@lru_cache(maxsize=1 << 10)
def _can_match_character(char: _CharClass | None, allowed: str) -> bool:
    return char is None or any(map(char.matches, allowed))


def _compile(glob: str) -> tuple[_Part, ...]:
    """Compile one pattern. Raises MalformedData where path.Match returns ErrBadPattern."""
    parts: list[_Part] = []
    after_star, classes, at = False, list[_CharClass](), 0
    while at < len(glob):
        if glob[at] == "*":
            if classes:
                parts.append(_Part(after_star, tuple(classes)))
            after_star, classes, at = True, [], at + 1
            continue
        char, at = _one_character(glob, at)
        classes.append(char)
    return (*parts, _Part(after_star, tuple(classes)))


def _one_character(glob: str, at: int) -> tuple[_CharClass, int]:
    if glob[at] == "?":
        return _ANY, at + 1
    if glob[at] == "[":
        return _character_class(glob, at + 1)
    if glob[at] == "\\":
        at += 1
        if at == len(glob):
            raise MalformedData("pattern", "trailing backslash")
    return _literal(glob[at]), at + 1


@lru_cache(maxsize=1 << 8)
def _literal(character: str) -> _CharClass:
    return _CharClass(False, ((character, character),))


def _character_class(glob: str, at: int) -> tuple[_CharClass, int]:
    negated = glob.startswith("^", at)
    at += negated
    ranges: list[tuple[str, str]] = []
    while not ranges or not glob.startswith("]", at):
        low, at = _bound(glob, at)
        high = low
        if glob.startswith("-", at):
            high, at = _bound(glob, at + 1)
        ranges.append((low, high))
    return _CharClass(negated, tuple(ranges)), at + 1


def _bound(glob: str, at: int) -> tuple[str, int]:
    if glob[at : at + 1] in ("", "-", "]"):
        raise MalformedData("pattern", "missing closing ] or empty character range")
    at += glob[at] == "\\"
    if at + 1 >= len(glob):
        raise MalformedData("pattern", "missing closing ]")
    return glob[at], at + 1
