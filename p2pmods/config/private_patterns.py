"""Parse private module path patterns as people type and paste them: clone URLs, spaces, host names in capitals.

A module path has only letters, digits and `-._~/`, and begins with a host name in lower case. So other characters in
a pattern can be interpreted without ambiguity. A pattern that still matches no module path is refused, because it
would protect nothing.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.gomod.patterns import Patterns, can_match

if TYPE_CHECKING:
    from collections.abc import Iterator

# As GONOPROXY it matches nothing for go, which so asks the node for private modules too. For the node it is unset:
# `none` would say that upstream proxies may be asked for them.
BY_NODE: Final = "p2pmods"
NOTHING: Final = frozenset({"none", "off", BY_NODE})  # as in GONOPROXY=none: no path at all
_BETWEEN: Final = re.compile(r"[\s,;|]+")
_INVISIBLE: Final = re.compile("[\x00\u00ad\u200b-\u200f\u2060\ufeff]")
_QUOTES: Final = "\"'`<>\u2018\u2019\u201c\u201d"
_COMMAND: Final = re.compile(
    r"(?:\b(?:export|set|go\s+env\s+-w)\s+)?\b(?:GOPRIVATE|GONOPROXY|GONOSUMDB|P2PMODS_[A-Z_]+)="
)
_ARRAY: Final = re.compile(r"""\[(?=["'])|(?<=["'])\]""")  # brackets of a list as JSON and TOML write it
_SCHEME: Final = re.compile(r"(?:[a-z][a-z0-9+.-]*:)?//", re.IGNORECASE)
_VERSION: Final = re.compile(r"@(?:v[0-9][^/]*|latest)$")
_PAGE: Final = re.compile(r"/(?:-|_git|tree|blob)/.*")  # below a repository, as code hosts show it
_ESCAPED: Final = re.compile(r"\\([.*?\[\]])")  # for a shell, or a regular expression
_FOREIGN: Final = re.compile(r"[^A-Za-z0-9*?/._~-]")  # what neither a module path nor a pattern needs
_OTHER_NAMES: Final = ("www.", "ssh.", "altssh.")  # under which a code host shows pages, or takes ssh


class Understood(NamedTuple):
    """`patterns` in go's syntax; `refused` has an error text for each part that can match nothing."""

    patterns: tuple[str, ...]
    refused: tuple[str, ...]


def parse_typed(text: str) -> Patterns:
    """Parse a pattern list set for this node. Raises ValueError for a part that can match no module path."""
    if text.strip().lower() in NOTHING:
        return Patterns()
    understood = understand(text)
    if understood.refused:
        raise ValueError(understood.refused[0])
    return Patterns(",".join(understood.patterns))


def parse_gos(text: str) -> Patterns:
    """Parse GOPRIVATE or the like: the patterns as go reads them, and as they were probably meant. Never raises."""
    as_go_reads_it = text.split(",")
    return Patterns(text, ",".join(one for one in understand(text).patterns if one not in as_go_reads_it))


def problem_of_gos(name: str, text: str) -> str | None:
    """An error text if GOPRIVATE or the like has a pattern that go accepts but that matches no module path."""
    idle = [one for one in text.split(",") if one and one.strip().lower() not in NOTHING and not can_match(one)]
    if not idle:
        return None
    meant = ",".join(understand(text).patterns)
    cure = f"\nhint: set {name}={meant}" if meant else ""
    return f"{name} contains {idle[0]!r}, which can never match a module path{cure}"


def understand(text: str) -> Understood:
    """Rewrite every part of the list to the patterns that match what it means."""
    patterns: dict[str, None] = {}
    refused = []
    plain = _ARRAY.sub("", _COMMAND.sub("", _INVISIBLE.sub("", text)))
    for part in filter(None, _BETWEEN.split(plain)):
        spellings = list(_spellings(part))
        if any(map(can_match, spellings)):
            patterns.update(dict.fromkeys(spellings))
        elif part.lower() not in NOTHING and part.strip(_QUOTES):
            refused.append(_advice(part))
    return Understood(tuple(patterns), tuple(refused))


def _advice(part: str) -> str:
    """Why the part matches nothing, and what to write instead."""
    host, colon, rest = part.partition(":")
    if colon and can_match(host) and can_match(rest):
        return f"{part!r} matches no module path (did you mean {host},{rest}?)"
    cleaned = _FOREIGN.sub("", part)
    if can_match(cleaned):
        return f"{part!r} matches no module path (did you mean {cleaned}?)"
    name = _FOREIGN.sub("", _split(part)[0]).lower()
    if name and can_match(f"*.{name}"):
        return f"{part!r} matches no module path: {name} is not a full host name, like {name}.example or *.{name}"
    return f"{part!r} matches no module path: a pattern must start with a host name, like git.corp.example"


def _spellings(part: str) -> Iterator[str]:
    """The patterns for one part of a list; several if a module may have different names."""
    part = part.strip(_QUOTES)
    part = _ESCAPED.sub(r"\1", part).replace("\\", "/")
    host, path = _split(part)
    path = re.sub(r"//+", "/", path).removesuffix("...").strip("/")
    paths = [path, path.removesuffix(".git")] if path.endswith(".git") else [path]
    for name in _hosts(host.lower().removesuffix(".")):
        for one in paths:
            yield f"{name}/{one}" if one else name


def _split(part: str) -> tuple[str, str]:
    """Host and path of a pattern, a URL, or `git@host:path`; without user, password, port, version and page."""
    scheme = _SCHEME.match(part)
    if scheme is not None:
        part = _PAGE.sub("", re.split(r"[?#]", part[scheme.end() :])[0])
    authority, _, path = _VERSION.sub("", part).partition("/")
    user, _, place = authority.rpartition("@")
    host, _, after = place.partition(":")
    if after.isdigit() and (scheme is not None or not user):
        return host, path
    if after and not user and "." in after:  # two hosts with a colon between them
        return place, path
    return host, f"{after}/{path}"


def _hosts(host: str) -> Iterator[str]:
    """The host and its other names."""
    if host.startswith("."):  # as NO_PROXY writes a domain with all that is in it
        host = host.lstrip(".")
        yield f"*.{host}"
    yield host
    for prefix in _OTHER_NAMES:
        if host.startswith(prefix) and "." in host.removeprefix(prefix):
            yield host.removeprefix(prefix)
    if not host.isascii():
        yield ".".join(map(_ascii_label, host.split(".")))


def _ascii_label(label: str) -> str:
    try:
        return label if label.isascii() else label.encode("idna").decode()
    except UnicodeError:
        return label
