"""A team's policy: the private paths, the cooldown and the rules that an administrator sets for all members."""

from __future__ import annotations

import json
import tomllib
from dataclasses import dataclass
from functools import lru_cache, reduce
from typing import TYPE_CHECKING, Any, Final

from p2pmods.base.errors import printable
from p2pmods.config.policy.rule_intersection import intersect_allowed
from p2pmods.config.policy.rules import parse_rules
from p2pmods.config.values.team_patterns import NO_PATTERNS, join_patterns, parse_team_patterns
from p2pmods.config.values.values import parse_cooldown, parse_patterns_text

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.config.policy.rules import Rule
    from p2pmods.go.gomod.patterns import Patterns

MAX_POLICY_SIZE: Final = 256 << 10  # bytes
MAX_RULES: Final = 2000
_PARSERS: Final[dict[str, Callable[[object], Any]]] = {
    "private": lambda raw: parse_team_patterns(parse_patterns_text(raw)),
    "cooldown": parse_cooldown,
    "deny": parse_rules,
    "allow": parse_rules,
}
_FEWER_RULES: Final = "\nhint: list several modules in one rule, or use patterns such as github.com/acme"


@dataclass(frozen=True, slots=True)
class TeamPolicy:
    """The settings of a policy. `cooldown` is in days."""

    private: Patterns = NO_PATTERNS
    cooldown: int = 0
    deny: tuple[Rule, ...] = ()
    allow: tuple[Rule, ...] = ()


@lru_cache(16)
def parse_policy(text: str) -> TeamPolicy:
    """Parse a policy, which has the syntax of config.toml. Raises ValueError, which may have a hint."""
    if len(text.encode()) > MAX_POLICY_SIZE:
        raise ValueError(f"it is larger than {MAX_POLICY_SIZE >> 10} KiB{_FEWER_RULES}")
    try:
        table = tomllib.loads(text)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"invalid TOML: {printable(str(error))}") from error
    settings = {}
    for key, raw in table.items():
        if key not in _PARSERS:
            raise ValueError(f"unknown setting {printable(key)}\nhint: use only {', '.join(_PARSERS)}")
        try:
            settings[key] = _PARSERS[key](raw)
        except ValueError as error:
            raise ValueError(f"invalid value for {key}: {error}") from error
    policy = TeamPolicy(**settings)
    if (count := len(policy.deny) + len(policy.allow)) > MAX_RULES:
        raise ValueError(f"it has {count:,} rules, more than {MAX_RULES:,}{_FEWER_RULES}")
    return policy


def strictest_text(texts: Sequence[str]) -> str:
    """Return one policy that denies every version that any of `texts` denies, and has all of their private paths.

    Raises ValueError if a text is invalid, or if the result would exceed a limit.
    """
    policies = [parse_policy(text) for text in texts]
    if len(set(policies)) == 1:
        return texts[-1]
    settings = ["# Policies that were set concurrently, combined."]
    if private := join_patterns(*(policy.private for policy in policies)):
        settings.append(f"private = {json.dumps(str(private))}")
    if cooldown := max(policy.cooldown for policy in policies):
        settings.append(f'cooldown = "{cooldown}d"')
    deny = [rule for policy in policies for rule in policy.deny]
    allow = reduce(intersect_allowed, (policy.allow for policy in policies), list["Rule"]())
    tables = ["[[deny]]\n" + rule.to_toml("\n") for rule in deny]
    tables += ["[[allow]]\n" + rule.to_toml("\n") for rule in allow]
    combined = "\n\n".join(["\n".join(settings), *dict.fromkeys(tables)]) + "\n"
    parse_policy(combined)
    return combined
