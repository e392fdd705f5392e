"""Combines two lists of `allow` rules into one that allows only the versions that both of them allow."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from itertools import product, zip_longest
from typing import TYPE_CHECKING, Final

from p2pmods.config.policy.rules import Rule, has_wildcard
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.go.gomod.version_range import VersionRange, parse_range

if TYPE_CHECKING:
    from collections.abc import Sequence

MAX_COMPARISONS: Final = 250_000
_NOTHING: Final = Rule(0, ("nothing.invalid",), VersionRange(), "")  # An empty list would allow everything.


def intersect_allowed(one: Sequence[Rule], other: Sequence[Rule]) -> list[Rule]:
    """Return the rules for the versions that both lists allow. Raises ValueError if the lists differ too much.

    No pattern expresses the overlap of two partial wildcards, such as `a-*` and `*-b`, so it is not allowed.
    """
    if not one or not other:
        return [*one, *other]
    first = dict.fromkeys(replace(rule, number=0) for rule in one)
    second = dict.fromkeys(replace(rule, number=0) for rule in other)
    left = [rule for rule in first if rule not in second]
    right = [rule for rule in second if rule not in first]
    if _size(left) * _size(right) > MAX_COMPARISONS:
        raise ValueError("too many allow rules differ")
    rules = [rule for rule in first if rule in second]
    rules += filter(None, (_common_rule(*pair) for pair in product(left, right)))
    return rules or [_NOTHING]


def _size(rules: Sequence[Rule]) -> int:
    return sum(len(rule.patterns) * len(rule.versions.intervals) for rule in rules)


def _common_rule(one: Rule, other: Rule) -> Rule | None:
    patterns = []
    for first, second in product(one.patterns, other.patterns):
        extra = second.count("/") - first.count("/")
        if (one.exact and extra > 0) or (other.exact and extra < 0):
            continue
        elements = [
            _common_element(*pair) for pair in zip_longest(first.split("/"), second.split("/"), fillvalue="*")
        ]
        if all(elements):
            patterns.append("/".join(elements))
    versions = _common_versions(one.versions, other.versions) if patterns else None
    if versions is None:
        return None
    return Rule(0, tuple(dict.fromkeys(patterns)), versions, one.reason or other.reason, one.exact or other.exact)


def _common_element(one: str, other: str) -> str:
    """Return the path element of two patterns that the other one covers, or ""."""
    for narrow, wide in ((one, other), (other, one)):
        if wide in ("*", narrow) or (
            has_wildcard(wide) and not has_wildcard(narrow) and Patterns(wide).matches(narrow)
        ):
            return narrow
    return ""


def _common_versions(one: VersionRange, other: VersionRange) -> VersionRange | None:
    if not one.text or not other.text or one == other:
        return one if one.text else other
    alternatives = []
    for pair in product(one.text.split("||"), other.text.split("||")):
        with suppress(ValueError):  # No version satisfies both.
            alternatives.append(parse_range(" ".join(pair)).text)
    return parse_range(" || ".join(alternatives)) if alternatives else None
