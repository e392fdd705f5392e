"""Parse and validate a team's patterns, which match the private module paths that teammates share."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.config.values.pattern_normalization import normalize_patterns, parse_user_patterns
from p2pmods.go.gomod.patterns import Patterns, can_match

if TYPE_CHECKING:
    from collections.abc import Iterator

NO_PATTERNS: Final = Patterns()
MAX_PATTERNS_LENGTH: Final = 2000  # characters; the invite then has about 3500, within MAX_INVITE_LENGTH
# Hosts where anyone can publish under their own name.
OPEN_HOSTS: Final = ("github.com", "gitlab.com", "bitbucket.org", "codeberg.org", "gitee.com", "git.sr.ht")
# Hosts where all modules are public.
_PUBLIC_HOSTS: Final = (
    *("golang.org", "google.golang.org", "cloud.google.com", "gopkg.in", "k8s.io", "sigs.k8s.io", "go.uber.org"),
    *("go.opentelemetry.io", "modernc.org", "honnef.co", "rsc.io"),
)


def is_on_public_host(path: str) -> bool:
    """Return whether a module path cannot be private. gopkg.in redirects to anyone's repository on GitHub."""
    host = path.partition("/")[0]
    return host in _PUBLIC_HOSTS and host != "gopkg.in"


def check_patterns(text: object) -> Patterns:
    """Validate patterns in Go's syntax from a file or an invite.

    Raises ValueError if one of them matches no module path.
    """
    if not isinstance(text, str) or len(text) > MAX_PATTERNS_LENGTH:
        raise ValueError(f"patterns must be a string of at most {MAX_PATTERNS_LENGTH} characters")
    if not text.isascii() or not text.isprintable() or " " in text:
        raise ValueError("a pattern contains an invalid character")
    if text and not all(map(can_match, text.split(","))):
        raise ValueError("a pattern matches no module path")
    return Patterns(text)


def parse_team_patterns(text: str) -> Patterns:
    """Parse the patterns that a user typed for a team. Raises ValueError, which says what to write instead."""
    patterns = list(filter(can_match, split_patterns(parse_user_patterns(text))))
    for pattern in patterns:
        if (problem := overbroad_pattern_error(pattern)) is not None:
            raise ValueError(problem)
    combined = ",".join(patterns)
    if len(combined) > MAX_PATTERNS_LENGTH:
        raise ValueError(f"the patterns are too long for an invite (at most {MAX_PATTERNS_LENGTH} characters)")
    return check_patterns(combined)


def team_patterns_from_goprivate(text: str) -> tuple[Patterns, list[str]]:
    """Return the patterns in a GOPRIVATE value that a team can share, and a message for each that it cannot."""
    patterns = list(filter(can_match, normalize_patterns(text).patterns))
    notes = [
        f"a GOPRIVATE pattern is not shared: {error}"
        for pattern in patterns
        if (error := overbroad_pattern_error(pattern))
    ]
    combined = ",".join(pattern for pattern in patterns if overbroad_pattern_error(pattern) is None)
    if len(combined) > MAX_PATTERNS_LENGTH:
        advice = "choose the patterns to share with `--private`"
        return NO_PATTERNS, [f"GOPRIVATE is not shared: it is too long for an invite\nhint: {advice}"]
    return check_patterns(combined), notes


def overbroad_pattern_error(pattern: str) -> str | None:
    """Return an error message if `pattern` matches public modules, or None.

    A team with such a pattern would exempt widely used modules from the checksum database.
    """
    host, _, rest = pattern.partition("/")
    hosts, owner = Patterns(host), rest.partition("/")[0]
    if any(map(hosts.matches, _PUBLIC_HOSTS)):
        return f"{pattern!r} matches public modules\nhint: use your organization's host, such as git.corp.example"
    if any(map(hosts.matches, OPEN_HOSTS)) and (not owner or any(character in owner for character in "*?[\\")):
        return f"{pattern!r} matches public modules\nhint: include your organization, as in {OPEN_HOSTS[0]}/corp"
    return None


def split_patterns(patterns: Patterns) -> Iterator[str]:
    return filter(None, str(patterns).split(","))


def join_patterns(*lists: Patterns) -> Patterns:
    return Patterns(",".join(dict.fromkeys(pattern for patterns in lists for pattern in split_patterns(patterns))))


def intersect_patterns(one: Patterns, other: Patterns) -> Patterns:
    """Return the patterns of either list that the other list covers."""
    covered = (filter(b.matches, split_patterns(a)) for a, b in ((one, other), (other, one)))
    return Patterns(",".join(dict.fromkeys(pattern for patterns in covered for pattern in patterns)))


def subtract_patterns(patterns: Patterns, others: Patterns) -> Patterns:
    """Return `patterns` except those that `others` cover. Each pattern is matched as if it were a path."""
    return Patterns(",".join(pattern for pattern in split_patterns(patterns) if not others.matches(pattern)))


def overlaps(pattern: str, others: Patterns) -> bool:
    """Return whether `pattern` and one of `others` match a common path, as `*.example/a` and `git.example` do."""
    for other in split_patterns(others):
        elements = zip(pattern.rstrip("/").split("/"), other.rstrip("/").split("/"), strict=False)
        if all(a == b or Patterns(a).matches(b) or Patterns(b).matches(a) for a, b in elements):
            return True
    return False
