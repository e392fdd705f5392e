"""Recognize this node's own address in a GOPROXY list, so that it does not send requests to itself."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final
from urllib.parse import SplitResult, urlsplit

from p2pmods.config.state.setup_record import TOKEN_PATTERN
from p2pmods.config.values.values import Address, is_loopback_host
from p2pmods.go.gomod.goproxy import split_goproxy

if TYPE_CHECKING:
    from p2pmods.go.gomod.goproxy import ProxyStep

# Ends the node's URL if a pipe follows it in GOPROXY. It says that an error status would not stop the client.
FALLBACK_MARK: Final = "/with-fallback"


@dataclass(frozen=True, slots=True)
class SelfAddresses:
    """This node's addresses: the one it listens on, and the URL that `p2pmods setup` put in GOPROXY, if any."""

    listen: Address
    recorded: str | None = None

    def matches(self, url: str) -> bool:
        """Return whether `url`, with or without a path token, refers to this node."""
        target = _endpoint(url)
        if target is None:
            return False
        if self.recorded is not None and target == _endpoint(self.recorded):
            return True
        hosts = {_host_key(self.listen.host)}
        if self.listen.host in ("0.0.0.0", "::"):  # noqa: S104 - compared, not bound
            hosts.add("loopback")
        return self.listen.port != 0 and target[1] == self.listen.port and target[0] in hosts

    def is_strict_url(self, url: str) -> bool:
        """Return whether `url` refers to this node in the form that a strict setup writes."""
        return self.matches(url) and re.fullmatch(f"/{TOKEN_PATTERN}/?", urlsplit(url).path) is not None


def without_self(steps: tuple[ProxyStep, ...], addresses: SelfAddresses) -> tuple[tuple[ProxyStep, ...], bool]:
    """Return `steps` without this node, and whether it was among them."""
    remaining = tuple(step for step in steps if step.url is None or not addresses.matches(step.url))
    return remaining, len(remaining) != len(steps)


def with_upstream(goproxy: str, addresses: SelfAddresses, upstream: str) -> str:
    """Return `goproxy` with `upstream` in place of the node's strict URL. The list need not be valid.

    A strict setup replaces the user's proxies with that URL, so it stands for them in `$(go env GOPROXY),other`.
    Repeated entries are dropped, because an interrupted setup may have added the others to `upstream` already.
    """
    expanded = "".join(
        (upstream if addresses.is_strict_url(entry.strip()) else entry) + separator
        for entry, separator in split_goproxy(goproxy)
    )
    if not upstream or expanded == goproxy:
        return goproxy
    entries: dict[str, str] = {}
    preceding = ""
    for entry, separator in split_goproxy(expanded):
        if entry:
            entries.setdefault(entry.strip(), preceding + entry)
            preceding = separator
    return "".join(entries.values())


def _endpoint(url: str) -> tuple[str, int] | None:
    """Return the host and port of an HTTP or HTTPS URL. All loopback names map to the same host."""
    try:
        parts: SplitResult = urlsplit(url)
        port = parts.port
    except ValueError:
        return None
    if parts.scheme not in ("http", "https") or not parts.hostname:
        return None
    return _host_key(parts.hostname), port or (80 if parts.scheme == "http" else 443)


def _host_key(host: str) -> str:
    return "loopback" if is_loopback_host(host) else host.lower()
