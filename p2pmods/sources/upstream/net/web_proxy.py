"""Interpret HTTP_PROXY, HTTPS_PROXY and NO_PROXY in the same way as golang.org/x/net/http/httpproxy.

The proxies in these variables are called *web proxies* here, to distinguish them from module proxies.
"""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.base.util.addresses import parse_ip

if TYPE_CHECKING:
    from collections.abc import Mapping

_PORTS: Final = {"http": 80, "https": 443}


@dataclass(frozen=True, slots=True, repr=False)
class WebProxies:
    """The web proxies to use for upstream requests. Loopback addresses are always reached directly."""

    http: str = ""
    https: str = ""
    no_proxy: tuple[str, ...] = ()

    def proxy_for(self, scheme: str, host: str, port: int | None) -> str | None:
        """Return the URL of the proxy for a request to `scheme://host:port`, or None to connect directly."""
        proxy = self.https if scheme == "https" else self.http
        if not proxy or self._is_direct(host.lower().rstrip("."), port or _PORTS.get(scheme, 0)):
            return None
        return proxy if "://" in proxy else f"http://{proxy}"

    def has_rule_for(self, scheme: str, host: str, port: int) -> bool:
        """Return whether these settings name a proxy for such a request, or exempt it from all proxies."""
        return bool(self.https if scheme == "https" else self.http) or self._is_direct(host.lower().rstrip("."), port)

    def _is_direct(self, host: str, port: int) -> bool:
        address = parse_ip(host.strip("[]"))
        if host == "localhost" or (address is not None and address.is_loopback):
            return True
        return any(_matches_no_proxy(entry, host, port, address) for entry in self.no_proxy)


def read_web_proxies(environ: Mapping[str, str], *, prefers_lowercase: bool = False) -> WebProxies:
    """Read the proxy settings from `environ`. `prefers_lowercase` decides if both spellings of a name are set."""

    def value(name: str) -> str:
        upper, lower = environ.get(name, ""), environ.get(name.lower(), "")
        return (lower or upper) if prefers_lowercase else (upper or lower)

    no_proxy = tuple(e.strip().lower() for e in value("NO_PROXY").split(",") if e.strip())
    return WebProxies(value("HTTP_PROXY"), value("HTTPS_PROXY"), no_proxy)


def _matches_no_proxy(
    entry: str, host: str, port: int, address: ipaddress.IPv4Address | ipaddress.IPv6Address | None
) -> bool:
    """Return whether one NO_PROXY entry matches the host.

    An entry is `*`, an address, a network, or a domain with its subdomains, optionally with a port.
    """
    if entry == "*":
        return True
    if "/" in entry:
        try:
            return address is not None and address in ipaddress.ip_network(entry, strict=False)
        except ValueError:
            return False
    if entry.count(":") == 1 or entry.startswith("["):
        entry, _, entry_port = entry.rpartition(":") if not entry.endswith("]") else (entry, "", "")
        if entry_port and entry_port != str(port):
            return False
    if (entry_address := parse_ip(entry.strip("[]"))) is not None:
        return entry_address == address
    name = entry.removeprefix("*")
    if name.startswith("."):  # `.example.com`: subdomains only
        return host.endswith(name)
    return host == name or host.endswith("." + name)
