"""The patterns that a swarm of the user's own can have: those of the private paths that its members share."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.config.private_patterns import parse_typed, understand
from p2pmods.gomod.patterns import Patterns, can_match

if TYPE_CHECKING:
    from collections.abc import Iterator

NO_PATTERNS: Final = Patterns()
MAX_PATTERNS: Final = 2000  # characters; the invitation with them has 3500, and MAX_PASTED is 4096
# Where anybody publishes under a name of their own, and where all modules are public.
_OPEN_HOSTS: Final = ("github.com", "gitlab.com", "bitbucket.org", "codeberg.org", "gitee.com", "git.sr.ht")
_PUBLIC_HOSTS: Final = (
    *("golang.org", "google.golang.org", "cloud.google.com", "gopkg.in", "k8s.io", "sigs.k8s.io", "go.uber.org"),
    *("go.opentelemetry.io", "modernc.org", "honnef.co", "rsc.io"),
)


def check_patterns(text: object) -> Patterns:
    """Patterns in go's syntax from a file or an invitation. Raises ValueError for any that matches no module path."""
    if not isinstance(text, str) or len(text) > MAX_PATTERNS:
        raise ValueError(f"patterns must be a string of at most {MAX_PATTERNS} characters")
    if not text.isascii() or not text.isprintable() or " " in text:
        raise ValueError("a pattern contains an invalid character")
    if text and not all(map(can_match, text.split(","))):
        raise ValueError("a pattern matches no module path")
    return Patterns(text)


def parse_shared(text: str) -> Patterns:
    """Patterns as somebody types them for a swarm. Raises ValueError, which says what to write instead."""
    patterns = list(filter(can_match, split(parse_typed(text))))
    for pattern in patterns:
        if (problem := why_too_wide(pattern)) is not None:
            raise ValueError(problem)
    together = ",".join(patterns)
    if len(together) > MAX_PATTERNS:
        raise ValueError(f"the patterns are too long for an invite (at most {MAX_PATTERNS} characters)")
    return check_patterns(together)


def shared_by_go(text: str) -> tuple[Patterns, list[str]]:
    """The patterns of GOPRIVATE that a swarm can have, and a line for each that it cannot."""
    patterns = list(filter(can_match, understand(text).patterns))
    notes = [f"a GOPRIVATE pattern is not shared: {why}" for one in patterns if (why := why_too_wide(one))]
    together = ",".join(one for one in patterns if why_too_wide(one) is None)
    if len(together) > MAX_PATTERNS:
        advice = "choose the patterns to share with `--private`"
        return NO_PATTERNS, [f"GOPRIVATE is not shared: it is too long for an invite\nhint: {advice}"]
    return check_patterns(together), notes


def why_too_wide(pattern: str) -> str | None:
    """Why a swarm cannot have this pattern: it would take modules that everybody uses from the checksum database."""
    host, _, rest = pattern.partition("/")
    hosts, owner = Patterns(host), rest.partition("/")[0]
    if any(map(hosts.matches, _PUBLIC_HOSTS)):
        return f"{pattern!r} matches public modules\nhint: use your organization's host, such as git.corp.example"
    if any(map(hosts.matches, _OPEN_HOSTS)) and (not owner or any(character in owner for character in "*?[\\")):
        return f"{pattern!r} matches public modules\nhint: include your organization, as in {_OPEN_HOSTS[0]}/corp"
    return None


def split(patterns: Patterns) -> Iterator[str]:
    return filter(None, str(patterns).split(","))


def without(patterns: Patterns, others: Patterns) -> Patterns:
    """`patterns` without those that `others` cover. A pattern is compared as if it were a path."""
    return Patterns(",".join(one for one in split(patterns) if not others.matches(one)))
