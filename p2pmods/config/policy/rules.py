"""The `deny` and `allow` settings, which decide the module versions that a node refuses to serve.

A version is denied if a `deny` rule matches it, or if there are `allow` rules and none of them matches it. A rule's
patterns are those of GOPRIVATE, so unless it is `exact` they also match longer paths, such as those with a `/v2`
suffix. Code hosts serve a repository under any capitalization of its name, so both lists err toward refusing: `deny`
ignores case, and `allow` does not.
"""

from __future__ import annotations

import difflib
import json
import re
import tomllib
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.base.errors import printable
from p2pmods.go.gomod.patterns import Patterns, can_match
from p2pmods.go.gomod.version_range import VersionRange, parse_range

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from p2pmods.go.gomod.module import ModuleVersion

MAX_REASON_LENGTH: Final = 300  # characters that are shown; `go` prints about 640 bytes of an error in total
MAX_CACHED_PATHS: Final = 1 << 14
MAX_COMPILED_PATTERNS: Final = 1 << 14
# A downstream node requests this path to tell a refused version from a refused client, so no rule may deny it.
_CONTROL_PATH: Final = "p2pmods.invalid/control"
_KEYS: Final = ("module", "exact", "versions", "reason")
# A run of anything but literal text: `*`, `?`, character classes and escaped characters.
_WILDCARDS: Final = re.compile(r"(?:[*?]|\\.|\[(?:\\.|[^\]\\])*\])+")
# Most patterns have no wildcard other than `*`. For them, this is a much quicker test than `can_match`.
_SIMPLE_PATTERN: Final = re.compile(r"[a-z0-9*-]+(?:\.[a-z0-9*-]+)+(?:/[\w~*-]+(?:\.[\w~*-]+)*)*", re.ASCII)


@dataclass(frozen=True, slots=True)
class Rule:
    """One `[[deny]]` or `[[allow]]` table. `number` is its position in its list, starting at 1."""

    number: int
    patterns: tuple[str, ...]
    versions: VersionRange
    reason: str
    exact: bool = False  # whether the patterns match only whole module paths, and not the paths below them

    def __str__(self) -> str:
        return self.describe(",".join(self.patterns))

    def describe(self, patterns: str) -> str:
        """Return the rule in short, with only these of its patterns."""
        return f"{'exactly ' * self.exact}{patterns} {self.versions.text}".rstrip()

    def to_toml(self, separator: str = ", ") -> str:
        """Return the rule's keys and values, by default on one line."""
        values = zip(_KEYS, (",".join(self.patterns), self.exact, self.versions.text, self.reason), strict=True)
        return separator.join(f"{key} = {json.dumps(value, ensure_ascii=False)}" for key, value in values if value)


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
    return f"[{{{'}, {'.join(map(Rule.to_toml, rules))}}}]" if rules else ""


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
                f"unknown key {key!r}\nhint: use only module, exact, versions and reason in a rule, and put all "
                "other settings above the first rule"
            )
        if not isinstance(value, bool if key == "exact" else str):
            expected = "true or false" if key == "exact" else "a string"
            raise ValueError(f"{key} must be {expected}")  # noqa: TRY004 - the user's input is at fault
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
    return Rule(number, patterns, versions, reason, table.get("exact") is True)


class _Match(NamedTuple):
    """A rule and one of its patterns."""

    rule: Rule
    pattern: str


class _RuleIndex:
    """Finds the rules for a module path without trying each of them.

    A pattern is filed under its literal parts, the text around its wildcards after a `/`: `*/x-*` under ("/", "/x-").
    These keys form a trie, and a lookup follows only the parts that occur in the path, in order. The few patterns
    that it reaches are then matched in full. Nothing here refers back to the index, so a reload frees it at once.
    """

    def __init__(self, rules: Sequence[Rule], *, ignore_case: bool) -> None:
        self._fold = str.lower if ignore_case else str
        self._patterns: dict[tuple[str, ...], list[_Match]] = {}
        self._next_lengths: dict[tuple[str, ...], set[int]] = {}  # of the parts that follow the start of a key
        for rule in rules:
            for pattern in rule.patterns:
                key = tuple(filter(None, _WILDCARDS.split(f"/{self._fold(pattern)}")))
                self._patterns.setdefault(key, []).append(_Match(rule, pattern))
                for depth, part in enumerate(key):
                    self._next_lengths.setdefault(key[:depth], set()).add(len(part))

    def find(self, path: str) -> list[_Match]:
        """Return the patterns that match `path`, in the order of their rules."""
        path = self._fold(path)
        matching = (
            found
            for key in self._keys_in(f"/{path}")
            for found in self._patterns.get(key, ())
            if (not found.rule.exact or found.pattern.count("/") == path.count("/"))
            and _compile(self._fold(found.pattern)).matches(path)
        )
        return sorted(matching, key=lambda found: found.rule.number)

    def _keys_in(self, text: str) -> Iterator[tuple[str, ...]]:
        """Yield each key whose parts occur in `text`, with no `/` between them, because no wildcard matches one."""
        pending: list[tuple[tuple[str, ...], int]] = [((), 0)]
        while pending:
            key, end = pending.pop()
            yield key
            if lengths := self._next_lengths.get(key):
                starts = range(end, f"{text}/".index("/", end) + 1)
                # In reverse, so that a part's first occurrence wins. It leaves the most room for the following parts.
                ends = {
                    longer: start + length
                    for start in reversed(starts)
                    for length in lengths
                    if start + length <= len(text)
                    and (
                        (longer := (*key, text[start : start + length])) in self._patterns
                        or longer in self._next_lengths
                    )
                }
                pending += ends.items()


_compile: Final = lru_cache(MAX_COMPILED_PATTERNS)(Patterns)  # on first use, because most patterns are never needed


class Rules:
    """Both lists of rules. It is false if they deny nothing. Immutable and thread-safe.

    A version must also pass the rules of each of the `teams`, whose `source` says who has set them.
    """

    def __init__(
        self, deny: Sequence[Rule] = (), allow: Sequence[Rule] = (), teams: Sequence[Rules] = (), source: str = ""
    ) -> None:
        self.deny: Final = tuple(deny)
        self.allow: Final = tuple(allow)
        self.teams: Final = tuple(filter(None, teams))
        self._source = source
        self._denying = lru_cache(MAX_CACHED_PATHS)(_RuleIndex(deny, ignore_case=True).find)
        self._allowing = lru_cache(MAX_CACHED_PATHS)(_RuleIndex(allow, ignore_case=False).find)

    def __bool__(self) -> bool:
        return bool(self.deny or self.allow or self.teams)

    @property
    def denies_unlisted(self) -> bool:
        """Whether a module that no rule matches is denied."""
        return any(rules.allow for rules in (self, *self.teams))

    def covers(self, path: str) -> bool:
        """Return whether any version of the module `path` may be denied."""
        if self.allow or (self.deny and self._denying(path)):
            return True
        return bool(self.teams) and any(team.covers(path) for team in self.teams)

    def may_deny_under(self, patterns: Patterns) -> bool:
        """Return whether the rules may deny a module that matches `patterns`. It errs toward True."""
        others = [text.strip("/").lower().split("/") for text in f"{patterns},{patterns.also}".split(",") if text]
        deny = (rule for rules in (self, *self.teams) for rule in rules.deny)
        denied = (pattern.lower().split("/") for rule in deny for pattern in rule.patterns)
        return bool(patterns) and (
            self.denies_unlisted or any(all(map(_may_overlap, one, other)) for one in denied for other in others)
        )

    def denial(self, module: ModuleVersion) -> str | None:
        """Return why `module` is denied, as the reason followed by the rule, or None if it is allowed."""
        if not self.covers(module.path) or module.path == _CONTROL_PATH:
            return None
        return next(filter(None, (rules._own_denial(module) for rules in (*self.teams, self))), None)

    def _own_denial(self, module: ModuleVersion) -> str | None:
        for rule, pattern in self._denying(module.path):
            if module.version in rule.versions:
                return self._explain(rule.reason, f"deny rule {rule.number}: {rule.describe(pattern)}")
        allowing = [rule for rule, _ in self._allowing(module.path)]
        if not self.allow or any(module.version in rule.versions for rule in allowing):
            return None
        if not allowing:
            return self._explain("", "no allow rule matches this module")
        rule = allowing[0]
        return self._explain(rule.reason, f"allow rule {rule.number} allows only {rule.versions.text}")

    def _explain(self, reason: str, cause: str) -> str:
        cause = "; ".join(filter(None, (printable(cause), self._source)))
        return f"{reason} ({cause})" if reason else cause


def has_wildcard(pattern: str) -> bool:
    return _WILDCARDS.search(pattern) is not None


def _may_overlap(one: str, other: str) -> bool:
    """Return whether a path element may match both of these elements of patterns."""
    if has_wildcard(one):
        return has_wildcard(other) or _compile(one).matches(other)
    return _compile(other).matches(one)
