"""The owner of a module path, and the set of owners that a search has found."""

from __future__ import annotations

import re
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Final

from p2pmods.config.values.team_patterns import OPEN_HOSTS, is_on_public_host

if TYPE_CHECKING:
    from collections.abc import Iterable

MAX_NAMES: Final = 100_000  # in one result
MAX_GLOBS: Final = 2000  # in one result. Each is compared with every owner.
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


def domain_of(host: str) -> str:
    labels = host.split(".")
    domain = ".".join(labels[-2:])
    return ".".join(labels[-3:]) if _COUNTRY_SUFFIX.fullmatch(domain) else domain


OPEN_DOMAINS: Final = frozenset(map(domain_of, OPEN_HOSTS))


@dataclass(frozen=True, slots=True)
class Mentions:
    """What a search has found, in lowercase. Unless it `is_complete`, some files were not searched.

    `names` has owners such as `github.com/acme` and `corp.example`. It also has `/acme` for an account on any host,
    and `corp.` for a domain with any ending. `globs` are owners or hosts with wildcards, as in `github.com/acme-*`.
    """

    names: frozenset[str] = frozenset()
    globs: frozenset[str] = frozenset()
    is_complete: bool = True

    @classmethod
    def union(cls, results: Iterable[Mentions]) -> Mentions:
        distinct = set(results)
        names = frozenset[str]().union(*(item.names for item in distinct))
        globs = frozenset[str]().union(*(item.globs for item in distinct))
        is_complete = all(item.is_complete for item in distinct)
        if len(names) > MAX_NAMES:
            names, is_complete = frozenset(sorted(names)[:MAX_NAMES]), False
        if len(globs) > MAX_GLOBS:
            globs, is_complete = frozenset(sorted(globs)[:MAX_GLOBS]), False
        return cls(names, globs, is_complete)

    def patterns_for(self, paths: Iterable[str]) -> frozenset[str]:
        """Return the `owner_pattern` of each path whose owner is mentioned."""
        if not self.names and not self.globs:
            return frozenset()
        patterns = {owner_pattern(path) for path in set(paths) if not is_on_public_host(path)}
        return frozenset(filter(self._includes, patterns))

    def _includes(self, pattern: str) -> bool:
        owner = owner_of(pattern)
        domain, _, account = owner.partition("/")
        short_name = f"/{account.lstrip('~')}" if account else f"{domain.partition('.')[0]}."
        if owner in self.names or short_name in self.names:
            return True
        spellings = (owner,) if account else (owner, pattern.lower())
        globs = (glob for glob in self.globs if ("/" in glob) == bool(account))
        return any(fnmatchcase(spelling, glob) for glob in globs for spelling in spellings)


NOT_SEARCHED: Final = Mentions(is_complete=False)
