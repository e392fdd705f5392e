"""The owner of a module path, and the set of owners that a search has found."""

from __future__ import annotations

import re
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Final

from p2pmods.config.values.team_patterns import OPEN_HOSTS, is_on_public_host, overbroad_pattern_error
from p2pmods.go.gomod.patterns import Patterns

if TYPE_CHECKING:
    from collections.abc import Iterable

MAX_NAMES: Final = 100_000  # in one result
MAX_GLOBS: Final = 2000  # in one result. Each is compared with every owner.
MAX_PATTERNS: Final = 200  # in one result. Each is compared with every path.
_ANY_PATH_ON_GITHUB: Final = "github.com/q7z0-j/x9k1-w"  # Only wildcards match these made-up names.
_WILDCARD: Final = re.compile(r"[*?\[]")
_COUNTRY_SUFFIX: Final = re.compile(r"(ac|co|com|edu|gov|ne|net|or|org)\.[a-z]{2}")


def owner_of(path: str) -> str:
    """Return the account that has `path` on a host such as github.com, and otherwise the host's domain."""
    host, _, rest = path.lower().partition("/")
    domain = domain_of(host)
    if domain == "gopkg.in":  # It redirects to the same account there.
        domain = "github.com"
    return f"{domain}/{rest.partition('/')[0]}" if domain in OPEN_DOMAINS else domain


def owner_pattern(path: str) -> str:
    """Return the GOPRIVATE pattern for the part of `path` that names its owner."""
    has_account = "/" in owner_of(path)
    return "/".join(path.split("/")[: 2 if has_account else 1])


def is_too_broad(pattern: str) -> bool:
    """Return whether a pattern matches all of github.com. To honor it would stop nearly all prefetching."""
    return Patterns(pattern.lower()).matches(_ANY_PATH_ON_GITHUB)


def _has_one_owner(pattern: str) -> bool:
    owner = owner_of(pattern)
    return not _WILDCARD.search(owner) and not owner.endswith("/")


def _is_safe_to_suggest(pattern: str) -> bool:
    """A pattern such as `*.org` would turn off the verification of well-known public modules."""
    return overbroad_pattern_error(pattern) is None or pattern.partition("/")[0] in OPEN_HOSTS


def domain_of(host: str) -> str:
    labels = host.split(".")
    domain = ".".join(labels[-2:])
    return ".".join(labels[-3:]) if _COUNTRY_SUFFIX.fullmatch(domain) else domain


OPEN_DOMAINS: Final = frozenset(map(domain_of, OPEN_HOSTS))


@dataclass(frozen=True, slots=True)
class Owners:
    """Matches the paths that have one of these owners."""

    names: frozenset[str]

    def matches(self, path: str) -> bool:
        return owner_of(path) in self.names


@dataclass(frozen=True, slots=True)
class Mentions:
    """What a search has found, in lowercase. Unless it `is_complete`, some files were not searched.

    `names` has owners such as `github.com/acme` and `corp.example`. It also has `/acme` for an account on any host,
    and `corp.` for a domain with any ending. `globs` are owners or hosts with wildcards, as in `github.com/acme-*`.
    `patterns` match paths of several owners as in Go, such as `gitlab.com` and `github.com/*/internal-*`.

    `spelled` has the patterns that values spell out, in their own letter case. They serve only as suggestions.
    """

    names: frozenset[str] = frozenset()
    globs: frozenset[str] = frozenset()
    is_complete: bool = True
    patterns: frozenset[str] = frozenset()
    spelled: frozenset[str] = frozenset()

    @classmethod
    def of_patterns(cls, spelled: frozenset[str]) -> Mentions:
        """A pattern for some modules of one owner mentions that owner, whose next module may be private too."""
        with_one_owner = set(filter(_has_one_owner, spelled))
        patterns = frozenset(pattern.lower() for pattern in spelled - with_one_owner)
        return cls(frozenset(map(owner_of, with_one_owner)), patterns=patterns, spelled=spelled)

    @classmethod
    def union(cls, results: Iterable[Mentions]) -> Mentions:
        distinct = set(results)
        names = frozenset[str]().union(*(item.names for item in distinct))
        globs = frozenset[str]().union(*(item.globs for item in distinct))
        patterns = frozenset[str]().union(*(item.patterns for item in distinct))
        spelled = frozenset[str]().union(*(item.spelled for item in distinct))
        is_within_limits = len(names) <= MAX_NAMES and len(globs) <= MAX_GLOBS and len(patterns) <= MAX_PATTERNS
        return cls(
            _at_most(MAX_NAMES, names),
            _at_most(MAX_GLOBS, globs),
            is_within_limits and all(item.is_complete for item in distinct),
            _at_most(MAX_PATTERNS, patterns),
            _at_most(MAX_PATTERNS, spelled),
        )

    def patterns_for(self, paths: Iterable[str]) -> frozenset[str]:
        """Return the `owner_pattern` of each path whose owner is mentioned, and each other path that is matched."""
        if not self.names and not self.globs and not self.patterns:
            return frozenset()
        patterns = Patterns(",".join(sorted(self.patterns)))
        owners = {path: owner_pattern(path) for path in set(paths) if not is_on_public_host(path)}
        mentioned = {
            owner for owner in set(owners.values()) if self._includes(owner) or patterns.matches(owner.lower())
        }
        others = (path for path in owners if owners[path] not in mentioned)
        return frozenset(mentioned).union(path for path in others if patterns.matches(path.lower()))

    def spelled_for(self, paths: Iterable[str]) -> frozenset[str]:
        """Return the spelled patterns that match one of `paths`, and that the user could save."""
        candidates = list(filter(_is_safe_to_suggest, sorted(self.spelled)))
        matched = set(filter(Patterns(",".join(candidates)).matches, set(paths))) if candidates else set()
        return frozenset(pattern for pattern in candidates if any(map(Patterns(pattern).matches, matched)))

    def _includes(self, pattern: str) -> bool:
        owner = owner_of(pattern)
        domain, _, account = owner.partition("/")
        short_name = f"/{account.lstrip('~')}" if account else f"{domain.partition('.')[0]}."
        if owner in self.names or short_name in self.names:
            return True
        spellings = (owner,) if account else (owner, pattern.lower())
        globs = (glob for glob in self.globs if ("/" in glob) == bool(account))
        return any(fnmatchcase(spelling, glob) for glob in globs for spelling in spellings)


def _at_most(limit: int, items: frozenset[str]) -> frozenset[str]:
    return items if len(items) <= limit else frozenset(sorted(items)[:limit])


NOT_SEARCHED: Final = Mentions(is_complete=False)
