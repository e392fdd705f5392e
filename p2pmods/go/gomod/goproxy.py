"""Parsing and formatting of GOPROXY, the ordered list of module proxies (cmd/go's modfetch.proxyList)."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, Literal

from p2pmods.base.errors import MalformedData, printable
from p2pmods.base.util.redact import redact_invalid_url, redact_urls
from p2pmods.go.gomod.server_url import Url, parse_url
from p2pmods.go.gomod.whitespace import trim_space

if TYPE_CHECKING:
    from collections.abc import Iterable

_ENTRY: Final = re.compile(r"([^,|]*)([,|]?)")


@dataclass(frozen=True, slots=True)
class ProxyStep:
    """One entry of a GOPROXY list.

    `fall_through_any` is true if a `|` follows the entry, so that the next one is tried after any failure. After a
    `,`, it is tried only after a 404 or 410.

    `url` is an http, https or file URL, and is set exactly when `kind` is "url". It may contain credentials, so
    display `redacted` instead: the URL without user, password and query, or `direct` or `off`.
    """

    kind: Literal["url", "direct", "off"]
    url: str | None = None
    fall_through_any: bool = False
    redacted: str = field(init=False, compare=False)

    def __post_init__(self) -> None:
        if (self.kind == "url") != (self.url is not None) or (self.fall_through_any and self.url is None):
            raise MalformedData("GOPROXY", f"inconsistent fields for a {self.kind} entry")
        object.__setattr__(self, "redacted", self.kind if self.url is None else _checked_url(self.url).redacted)

    def __repr__(self) -> str:
        return f"ProxyStep({self.redacted!r}, fall_through_any={self.fall_through_any})"


def split_goproxy(text: str) -> list[tuple[str, str]]:
    """Return each entry as it was written, with the separator after it, for editing a list that may be invalid."""
    return _ENTRY.findall(text)


def parse_goproxy(text: str) -> tuple[ProxyStep, ...]:
    """Return the entries up to and including the first `direct` or `off`.

    An entry without a scheme gets `https://` if it contains a dot, a slash or a colon.

    Raises MalformedData for a list that the `go` command rejects. The message contains no credentials. A URL without
    a host is rejected here, whereas the `go` command fails only at the first request.
    """
    steps: list[ProxyStep] = []
    for entry, separator in split_goproxy(text):
        url = trim_space(entry)
        if url == "off":
            steps.append(ProxyStep("off"))
            break
        if url == "direct":
            steps.append(ProxyStep("direct"))
            break
        if url:
            steps.append(ProxyStep("url", _with_scheme(url), separator == "|"))
    if not steps:
        raise MalformedData("GOPROXY", "the list contains no entries")
    return tuple(steps)


def format_goproxy(steps: Iterable[ProxyStep]) -> str:
    """Return the GOPROXY text for `steps`, including any credentials. This is the inverse of `parse_goproxy`."""
    text = "".join(f"{step.url or step.kind}{'|' if step.fall_through_any else ','}" for step in steps)
    return text.removesuffix(",")


def redact_goproxy(text: str) -> str:
    """Return a GOPROXY list for display: as it was written, but without secrets."""
    entries = []
    for entry, separator in split_goproxy(text):
        url = _with_scheme(trim_space(entry))
        if not _is_unambiguous(url):
            return redact_invalid_url(text)
        redacted_url = redact_urls(url)
        entries.append(f"{entry if redacted_url == url else redacted_url}{separator}")
    return "".join(entries)


def _is_unambiguous(entry: str) -> bool:
    """Return whether `entry` is well formed, so that an @ in it can only follow a user and password."""
    if entry in ("", "direct", "off"):
        return True
    try:
        parse_url(entry)
    except ValueError:
        return False
    return re.search("[/?#].*@", entry.partition("://")[2]) is None


def _with_scheme(url: str) -> str:
    is_path = url.startswith("/") or re.match(r"[A-Za-z]:[\\/]", url)
    return f"https://{url}" if re.search(r"[.:/]", url) and ":/" not in url and not is_path else url


def _checked_url(url: str) -> Url:
    if "," in url or "|" in url or trim_space(url) != url:
        raise MalformedData("GOPROXY", "a URL must not contain `,` or `|`, or have leading or trailing spaces")
    try:
        return parse_url(url)
    except ValueError as error:
        shown = "" if "@" in url else f" {printable(url, 100)!r}"
        raise MalformedData("GOPROXY", f"proxy URL{shown}: {error}") from error
