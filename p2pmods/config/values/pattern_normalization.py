"""Parse private module path patterns as people type and paste them, with clone URLs, spaces or uppercase hosts.

A module path contains only letters, digits and `-._~/`, and starts with a lowercase host name, so any other character
in a pattern can be interpreted unambiguously. A pattern that still matches no module path is rejected, because it
would protect nothing.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.go.gomod.patterns import Patterns, can_match

if TYPE_CHECKING:
    from collections.abc import Iterator

# A GONOPROXY value that matches nothing, so that `go` requests private modules from the node too. The node treats it
# as unset. `none` would not do, because it would allow the node to send private paths to upstream proxies.
VIA_NODE: Final = "p2pmods"
EMPTY_VALUES: Final = frozenset({"none", "off", VIA_NODE})  # values that mean "no paths", as in GONOPROXY=none
_SEPARATORS: Final = re.compile(r"[\s,;|]+")
_INVISIBLE: Final = re.compile("[\x00\u00ad\u200b-\u200f\u2060\ufeff]")
_QUOTES: Final = "\"'`<>\u2018\u2019\u201c\u201d"
_ASSIGNMENT: Final = re.compile(
    r"(?:\b(?:export|set|go\s+env\s+-w)\s+)?\b(?:GOPRIVATE|GONOPROXY|GONOSUMDB|P2PMODS_[A-Z_]+)="
)
_ARRAY: Final = re.compile(r"""\[(?=["'])|(?<=["'])\]""")  # the brackets of a JSON or TOML list
_SCHEME: Final = re.compile(r"(?:[a-z][a-z0-9+.-]*:)?//", re.IGNORECASE)
_VERSION: Final = re.compile(r"@(?:v[0-9][^/]*|latest)$")
# The part of a code host's web URL after the repository.
_WEB_PAGE_SUFFIX: Final = re.compile(r"/(?:-|_git|tree|blob)/.*")
_ESCAPED: Final = re.compile(r"\\([.*?\[\]])")  # escapes for a shell or a regular expression
# Characters that neither module paths nor patterns use.
_INVALID_CHARACTERS: Final = re.compile(r"[^A-Za-z0-9*?/._~-]")
_HOST_PREFIXES: Final = ("www.", "ssh.", "altssh.")  # host name prefixes that code hosts use for web pages and SSH


class ParsedPatterns(NamedTuple):
    """Normalized `patterns` in Go's syntax, and `errors`, which has a message for each part that matches nothing."""

    patterns: tuple[str, ...]
    errors: tuple[str, ...]


def parse_user_patterns(text: str) -> Patterns:
    """Parse a pattern list from the node's settings. Raises ValueError for a part that can match no module path."""
    if text.strip().lower() in EMPTY_VALUES:
        return Patterns()
    parsed = normalize_patterns(text)
    if parsed.errors:
        raise ValueError(parsed.errors[0])
    return Patterns(",".join(parsed.patterns))


def parse_go_patterns(text: str) -> Patterns:
    """Parse a Go variable such as GOPRIVATE, both as `go` reads it and as it was probably meant. Never raises."""
    as_go_reads_it = text.split(",")
    return Patterns(
        text, ",".join(pattern for pattern in normalize_patterns(text).patterns if pattern not in as_go_reads_it)
    )


def go_pattern_problem(name: str, text: str) -> str | None:
    """Return an error message if the Go variable `name` has a pattern that can match no module path, else None."""
    unmatchable = [
        pattern
        for pattern in text.split(",")
        if pattern and pattern.strip().lower() not in EMPTY_VALUES and not can_match(pattern)
    ]
    if not unmatchable:
        return None
    intended = ",".join(normalize_patterns(text).patterns)
    hint = f"\nhint: set {name}={intended}" if intended else ""
    return f"{name} contains {unmatchable[0]!r}, which can never match a module path{hint}"


def normalize_patterns(text: str) -> ParsedPatterns:
    """Rewrite each part of a list as the patterns that match what the user meant."""
    patterns: dict[str, None] = {}
    errors = []
    plain = _ARRAY.sub("", _ASSIGNMENT.sub("", _INVISIBLE.sub("", text)))
    for part in filter(None, _SEPARATORS.split(plain)):
        spellings = list(_spellings(part))
        if any(map(can_match, spellings)):
            patterns.update(dict.fromkeys(spellings))
        elif part.lower() not in EMPTY_VALUES and part.strip(_QUOTES):
            errors.append(_explain_no_match(part))
    return ParsedPatterns(tuple(patterns), tuple(errors))


def _explain_no_match(part: str) -> str:
    """Return a message that says why `part` matches nothing and what to write instead."""
    host, colon, rest = part.partition(":")
    if colon and can_match(host) and can_match(rest):
        return f"{part!r} matches no module path (did you mean {host},{rest}?)"
    cleaned = _INVALID_CHARACTERS.sub("", part)
    if can_match(cleaned):
        return f"{part!r} matches no module path (did you mean {cleaned}?)"
    name = _INVALID_CHARACTERS.sub("", _split(part)[0]).lower()
    if name and can_match(f"*.{name}"):
        return f"{part!r} matches no module path: {name} is not a full host name, like {name}.example or *.{name}"
    return f"{part!r} matches no module path: a pattern must start with a host name, like git.corp.example"


def _spellings(part: str) -> Iterator[str]:
    """Yield the patterns for one part of a list. There are several if the module could have different paths."""
    part = part.strip(_QUOTES)
    part = _ESCAPED.sub(r"\1", part).replace("\\", "/")
    host, path = _split(part)
    path = re.sub(r"//+", "/", path).removesuffix("...").strip("/")
    paths = [path, path.removesuffix(".git")] if path.endswith(".git") else [path]
    for name in _hosts(host.lower().removesuffix(".")):
        for variant in paths:
            yield f"{name}/{variant}" if variant else name


def _split(part: str) -> tuple[str, str]:
    """Return the host and path of a pattern, a URL or `git@host:path`.

    Any user name, password, port, version and web page suffix is dropped.
    """
    scheme = _SCHEME.match(part)
    if scheme is not None:
        part = _WEB_PAGE_SUFFIX.sub("", re.split(r"[?#]", part[scheme.end() :])[0])
    authority, _, path = _VERSION.sub("", part).partition("/")
    user, _, host_and_port = authority.rpartition("@")
    host, _, after = host_and_port.partition(":")
    if after.isdigit() and (scheme is not None or not user):
        return host, path
    if after and not user and "." in after:  # two hosts separated by a colon
        return host_and_port, path
    return host, f"{after}/{path}"


def _hosts(host: str) -> Iterator[str]:
    """Yield `host` and its aliases."""
    if host.startswith("."):  # NO_PROXY syntax for a domain and all of its subdomains
        host = host.lstrip(".")
        yield f"*.{host}"
    yield host
    for prefix in _HOST_PREFIXES:
        if host.startswith(prefix) and "." in host.removeprefix(prefix):
            yield host.removeprefix(prefix)
    if not host.isascii():
        yield ".".join(map(_ascii_label, host.split(".")))


def _ascii_label(label: str) -> str:
    try:
        return label if label.isascii() else label.encode("idna").decode()
    except UnicodeError:
        return label


def is_via_node(gonoproxy: str) -> bool:
    """Return whether GONOPROXY has VIA_NODE, to which a script may have added patterns."""
    return VIA_NODE in gonoproxy.split(",")


def via_node_except(direct: Patterns) -> str:
    """Return the GONOPROXY that sends all private paths to the node, except for the `direct` ones.

    VIA_NODE encloses those, so that they can be told apart from patterns that a script adds at either end.
    """
    return f"{VIA_NODE},{direct},{VIA_NODE}" if direct else VIA_NODE


def split_via_node(gonoproxy: str) -> tuple[str, Patterns]:
    """Return `gonoproxy` without the patterns that `via_node_except` has enclosed, and those patterns."""
    items = gonoproxy.split(",")
    if items.count(VIA_NODE) <= 1:
        return gonoproxy, Patterns()
    start = items.index(VIA_NODE)
    end = items.index(VIA_NODE, start + 1)
    return ",".join(items[:start] + items[end:]), Patterns(",".join(items[start + 1 : end]))


def has_users_patterns(gonoproxy: str) -> bool:
    """Return whether GONOPROXY has anything that p2pmods has not written."""
    rest, _ = split_via_node(gonoproxy)
    return rest not in ("", VIA_NODE)


def without_via_node(gonoproxy: str, *goprivate: str) -> str:
    """Return the value that GONOPROXY would have without p2pmods. VIA_NODE stands for its default, GOPRIVATE."""
    rest, _ = split_via_node(gonoproxy)
    if rest == VIA_NODE:
        return ""
    default = ",".join(dict.fromkeys(filter(None, goprivate)))  # The saved value and an exported one may differ.
    return ",".join(filter(None, (default if item == VIA_NODE else item for item in rest.split(","))))
