"""The URL of an upstream in its parts. Credentials never appear in its name or repr."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import TYPE_CHECKING, Final
from urllib.parse import quote, unquote, urljoin, urlsplit

from p2pmods.gomod.urls import parse_url
from p2pmods.upstream.errors import UpstreamRefused, UpstreamUnavailable
from p2pmods.upstream.proxy.goauth import Headers, authorization, basic_auth, find_credentials

if TYPE_CHECKING:
    from collections.abc import Mapping


_PORTS: Final = {"http": 80, "https": 443}
_AS_IS: Final = "/!:@&=+$,;~*()?%'[]"  # not to be quoted in a Location, which is percent-encoded already


@dataclass(frozen=True, slots=True)
class Origin:
    """The destination of a request: `target` is the path and query as sent; `name` is for people, without
    credentials.

    A query may be a signature that grants access, so it is hidden like a password.
    """

    name: str
    scheme: str
    host: str
    port: int
    target: str = field(repr=False)
    credentials: Headers = field(default=(), repr=False)

    @property
    def authority(self) -> str:
        """`host:port`, the key for everything kept by host."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def url(self) -> str:
        """The full URL, including a query that may be secret."""
        return f"{self.scheme}://{self.host_header}{self.target}"

    @property
    def explicit_port(self) -> int | None:
        """The port, or None for the scheme's default."""
        return None if self.port == _PORTS[self.scheme] else self.port

    @property
    def host_header(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return host if self.explicit_port is None else f"{host}:{self.port}"


def parse_origin(url: str, path: str, known: Mapping[str, Headers]) -> Origin:
    """The origin for `path` (with Go's escapes, not yet percent-encoded) below the upstream `url`.

    `known` maps places to credentials. Raises UpstreamRefused for a URL that the go command would not use: another
    scheme, or credentials without TLS.
    """
    try:
        parts = parse_url(url)
        host, port = split_host(parts.host)
    except ValueError as error:
        raise UpstreamRefused("upstream", f"invalid proxy URL: {error}") from error
    if parts.scheme not in _PORTS:
        raise UpstreamRefused(parts.redacted, "not an http or https URL")
    target = f"{parts.path.rstrip('/')}/{quote(path, safe='/!:@&=+$,;~*()')}"
    credentials: Headers = ()
    if parts.user:
        if parts.scheme != "https":
            raise UpstreamRefused(parts.redacted, "refusing to pass credentials to an insecure URL")
        login, _, password = parts.user.partition(":")
        credentials = authorization(basic_auth(unquote(login), unquote(password)))
    elif parts.scheme == "https":
        credentials = find_credentials(known, parts.host + target)
    if parts.query:  # go appends the query of the proxy's URL to each request
        target += f"?{quote(parts.query, safe=_AS_IS)}"
    name = parts.redacted.rstrip("/")
    return Origin(name, parts.scheme, host, port or _PORTS[parts.scheme], target, credentials)


def redirected(origin: Origin, location: str, first: Origin) -> Origin:
    """The target of a redirect from `origin`; `first` is the origin at the start of the chain.

    As in net/http, only the host of `first` and its subdomains get the credentials, and once a redirect has dropped
    them, they do not come back. Raises UpstreamUnavailable for an invalid URL, and for https to http.
    """
    try:
        url = urlsplit(urljoin(origin.url, location))
        parts = parse_url(url._replace(query="", fragment="").geturl())
        host, port = split_host(parts.host)
        query = url.query  # signed queries may have thousands of characters; the header limit bounds them
    except ValueError as error:
        raise UpstreamUnavailable(origin.name, f"invalid redirect URL: {error}") from error
    if parts.scheme != origin.scheme and parts.scheme != "https":
        raise UpstreamUnavailable(
            origin.name, f"refusing to follow a redirect from {origin.scheme} to {parts.scheme}"
        )
    target = quote((parts.path or "/") + (f"?{query}" if query else ""), safe=_AS_IS)
    new = Origin(origin.name, parts.scheme, host, port or _PORTS[parts.scheme], target)
    return replace(new, credentials=origin.credentials) if _is_same_or_below(new.host, first.host) else new


def _is_same_or_below(host: str, parent: str) -> bool:
    """net/http.isDomainOrSubdomain."""
    return host == parent or (":" not in host and host.endswith(f".{parent}"))


@lru_cache(64)
def split_host(authority: str) -> tuple[str, int | None]:
    """The host in ASCII and lower case (IPv6 without brackets) and port of `host`, `host:port`, `[address]:port`.

    Raises ValueError for a name that cannot be looked up: with an empty or overlong label, say.
    """
    name, bracket, rest = authority.lower().removeprefix("[").partition("]")
    if not bracket:
        name, _, rest = name.partition(":")
    port = rest.removeprefix(":")
    # Without its port, which would count as part of the last label.
    return name.encode("idna").decode("ascii"), int(port) if port else None
