"""The `deny` and `allow` settings, which decide the module versions that a node refuses to serve.

A version is denied if a `deny` rule matches it, or if there are `allow` rules and none of them matches it. A rule's
patterns are those of GOPRIVATE, so they also match longer paths, such as those with a `/v2` suffix. Code hosts serve
a repository under any capitalization of its name, so both lists err toward refusing: `deny` ignores case, and `allow`
does not.
"""

from __future__ import annotations

import difflib
import json
import re
import tomllib
from dataclasses import dataclass
from functools import cache, lru_cache
from typing import TYPE_CHECKING, Final, TypeAlias

from p2pmods.errors import printable
from p2pmods.gomod.patterns import Patterns, can_match
from p2pmods.gomod.version_range import VersionRange, parse_range

if TYPE_CHECKING:
    from collections.abc import Sequence

    from p2pmods.gomod.module import ModuleVersion

MAX_REASON_LENGTH: Final = 300  # characters that are shown; `go` prints about 640 bytes of an error in total
MAX_CACHED_PATHS: Final = 1 << 14
# A downstream node requests this path to tell a refused version from a refused client, so no rule may deny it.
_CONTROL_PATH: Final = "p2pmods.invalid/control"
_KEYS: Final = ("module", "versions", "reason")
_WILDCARD: Final = re.compile(r"[*?\[\\]")
# Most patterns have no wildcard other than `*`. For them, this is a much quicker test than `can_match`.
_SIMPLE_PATTERN: Final = re.compile(r"[a-z0-9*-]+(?:\.[a-z0-9*-]+)+(?:/[\w~*-]+(?:\.[\w~*-]+)*)*", re.ASCII)

# For each element of a pattern, the number of characters before its first wildcard, or None if it has none.
_Shape: TypeAlias = tuple[int | None, ...]


@dataclass(frozen=True, slots=True)
class Rule:
    """One `[[deny]]` or `[[allow]]` table. `number` is its position in its list, starting at 1."""

    number: int
    patterns: tuple[str, ...]
    versions: VersionRange
    reason: str

    def __str__(self) -> str:
        return f"{','.join(self.patterns)} {self.versions.text}".rstrip()


def parse_rules(raw: object) -> tuple[Rule, ...]:
    """Parse a list of tables. Raises ValueError, which names the rule.

    A string in the list stands for a table with only `module`. An environment variable has either the list in TOML
    syntax or just patterns.
    """
    if isinstance(raw, str):
        raw = _parse_toml_list(raw) if raw.lstrip().startswith("[") else [raw] if raw.strip() else []
    if not isinstance(raw, (list, tuple)):
        raise ValueError("not a list of rules")  # noqa: TRY004 - the user's input is at fault
    rules = []
    for number, item in enumerate(raw, 1):
        table = item if isinstance(item, dict) else {"module": item}
        try:
            rules.append(_parse_rule(number, table))
        except ValueError as error:
            name = f" ({printable(str(table['module']), 60)})" if table.get("module") else ""
            raise ValueError(f"rule {number}{name}: {error}") from error
    return tuple(rules)


def format_rules(rules: Sequence[Rule]) -> str:
    """Return `rules` as a TOML list on one line, or "" if there are none."""
    tables = []
    for rule in rules:
        values = zip(_KEYS, (",".join(rule.patterns), rule.versions.text, rule.reason), strict=True)
        tables.append(", ".join(f"{key} = {json.dumps(text, ensure_ascii=False)}" for key, text in values if text))
    return f"[{{{'}, {'.join(tables)}}}]" if tables else ""


def _parse_toml_list(text: str) -> object:
    try:
        return tomllib.loads(f"rules = {text}")["rules"]
    except (ValueError, RecursionError) as error:
        raise ValueError(f"not a TOML list: {error}") from error


def _parse_rule(number: int, table: dict[str, object]) -> Rule:
    for key, value in table.items():
        if key not in _KEYS:
            if similar := difflib.get_close_matches(key, _KEYS, n=1):
                raise ValueError(f"unknown key {key!r} (did you mean {similar[0]}?)")
            raise ValueError(
                f"unknown key {key!r}\nhint: use only module, versions and reason in a rule, and put all other "
                "settings above the first rule"
            )
        if not isinstance(value, str):
            raise ValueError(f"{key} must be a string")  # noqa: TRY004 - the user's input is at fault
    patterns = tuple(part.removesuffix("/") for part in str(table.get("module", "")).replace(",", " ").split())
    if not patterns:
        raise ValueError("module is missing")
    for pattern in patterns:
        if "@" in pattern:
            raise ValueError("module must not contain a version\nhint: put the version in the rule's versions key")
        if not _SIMPLE_PATTERN.fullmatch(pattern) and not can_match(pattern):
            raise ValueError(
                f"{pattern!r} matches no module path\nhint: write a pattern as in GOPRIVATE, such as "
                "github.com/acme or *.corp.example; it matches all paths below it too"
            )
    versions = parse_range(str(table["versions"])) if "versions" in table else VersionRange()
    reason = printable(" ".join(str(table.get("reason", "")).split()), MAX_REASON_LENGTH)
    return Rule(number, patterns, versions, reason)


class _RuleIndex:
    """Finds the rules for a module path without trying each of them.

    Patterns are grouped by shape. Within a group, the text before the wildcards is a dictionary key.
    """

    def __init__(self, rules: Sequence[Rule], *, ignore_case: bool) -> None:
        self._fold = str.lower if ignore_case else str
        self._groups: dict[_Shape, dict[tuple[str, ...], list[tuple[str, Rule]]]] = {}
        for rule in rules:
            for pattern in map(self._fold, rule.patterns):
                elements = pattern.split("/")
                shape = tuple(found.start() if (found := _WILDCARD.search(part)) else None for part in elements)
                self._groups.setdefault(shape, {}).setdefault(_literals(elements, shape), []).append((pattern, rule))
        self._compile = cache(Patterns)  # on first use, because most patterns are never needed
        self.find = lru_cache(MAX_CACHED_PATHS)(self._find)

    def _find(self, path: str) -> list[Rule]:
        """Return the rules whose patterns match `path`, in the order in which they were written."""
        path = self._fold(path)
        elements = path.split("/")
        matching = (
            rule
            for shape, group in self._groups.items()
            for pattern, rule in group.get(_literals(elements, shape), ())
            if self._compile(pattern).matches(path)
        )
        return sorted(matching, key=lambda rule: rule.number)


def _literals(elements: list[str], shape: _Shape) -> tuple[str, ...]:
    return tuple(element[:length] for element, length in zip(elements, shape, strict=False))


class Rules:
    """Both lists of rules. It is false if they are empty. Immutable and thread-safe."""

    def __init__(self, deny: Sequence[Rule] = (), allow: Sequence[Rule] = ()) -> None:
        self.deny: Final = tuple(deny)
        self.allow: Final = tuple(allow)
        self._deny = _RuleIndex(deny, ignore_case=True)
        self._allow = _RuleIndex(allow, ignore_case=False)

    def __bool__(self) -> bool:
        return bool(self.deny or self.allow)

    def covers(self, path: str) -> bool:
        """Return whether any version of the module `path` may be denied."""
        return bool(self.allow or (self.deny and self._deny.find(path)))

    def denial(self, module: ModuleVersion) -> str | None:
        """Return why `module` is denied, as the reason followed by the rule, or None if it is allowed."""
        if not self.covers(module.path) or module.path == _CONTROL_PATH:
            return None
        for rule in self._deny.find(module.path):
            if module.version in rule.versions:
                return _explain(rule, f"deny rule {rule.number}: {rule}")
        allowing = self._allow.find(module.path)
        if not self.allow or any(module.version in rule.versions for rule in allowing):
            return None
        if not allowing:
            return "no allow rule matches this module"
        return _explain(allowing[0], f"allow rule {allowing[0].number} allows only {allowing[0].versions.text}")


def _explain(rule: Rule, cause: str) -> str:
    return f"{rule.reason} ({printable(cause)})" if rule.reason else printable(cause)
