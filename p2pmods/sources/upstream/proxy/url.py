"""Parse upstream URLs and redirects, and decide which credentials go with them."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import TYPE_CHECKING, Final
from urllib.parse import quote, unquote, urljoin, urlsplit

from p2pmods.base.util.addresses import join_host_port
from p2pmods.go.gomod.server_url import parse_url
from p2pmods.sources.upstream.errors import UpstreamRefused, UpstreamUnavailable
from p2pmods.sources.upstream.proxy.goauth import Headers, authorization, basic_auth, find_credentials

if TYPE_CHECKING:
    from collections.abc import Mapping


_PORTS: Final = {"http": 80, "https": 443}
_SAFE_CHARS: Final = "/!:@&=+$,;~*()?%'[]"  # not quoted in a Location, which is already percent-encoded


@dataclass(frozen=True, slots=True)
class RequestUrl:
    """The parsed URL of a request, with the credentials to send.

    `target` is the path and query as they are sent. `name` identifies the upstream in messages. Credentials appear in
    neither `name` nor the repr. A query may be a signature that grants access, so it is hidden like a password.
    """

    name: str
    scheme: str
    host: str
    port: int
    target: str = field(repr=False)
    credentials: Headers = field(default=(), repr=False)

    @property
    def authority(self) -> str:
        """The `host:port`, which is the key for all per-host state."""
        return join_host_port(self.host, self.port)

    @property
    def full_url(self) -> str:
        """The full URL, including a query that may be secret."""
        return f"{self.scheme}://{self.host_header}{self.target}"

    @property
    def explicit_port(self) -> int | None:
        """The port, or None if it is the scheme's default."""
        return None if self.port == _PORTS[self.scheme] else self.port

    @property
    def host_header(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return host if self.explicit_port is None else f"{host}:{self.port}"


def parse_request_url(
    base: str, path: str, known_credentials: Mapping[str, Headers], *, any_port: bool = False
) -> RequestUrl:
    """Return the URL for `path` (with Go's case escapes, not yet percent-encoded) under the upstream URL `base`.

    `known_credentials` and `any_port` are passed to `find_credentials`. Raises UpstreamRefused for a URL that the
    `go` command would not use: one with another scheme, or with credentials but no TLS.
    """
    try:
        parts = parse_url(base)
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
    elif parts.scheme == "https" and known_credentials:
        credentials = find_credentials(known_credentials, parts.host + target, any_port=any_port)
    if parts.query:  # `go` appends the query of the proxy's URL to every request
        target += f"?{quote(parts.query, safe=_SAFE_CHARS)}"
    name = parts.redacted.rstrip("/")
    return RequestUrl(name, parts.scheme, host, port or _PORTS[parts.scheme], target, credentials)


@lru_cache(64)
def upstream_name(base: str) -> str:
    """Return the `RequestUrl.name` of every URL under `base`. Raises UpstreamRefused."""
    return parse_request_url(base, "", {}).name


def resolve_redirect(current: RequestUrl, location: str, first: RequestUrl) -> RequestUrl:
    """Return the target of a redirect from `current`. `first` is the URL at the start of the redirect chain.

    As in net/http, credentials go only to the host of `first` and its subdomains, and once a redirect has dropped
    them, they are not restored. Raises UpstreamUnavailable for an invalid URL, or a redirect from HTTPS to HTTP.
    """
    try:
        resolved = urlsplit(urljoin(current.full_url, location))
        parts = parse_url(resolved._replace(query="", fragment="").geturl())
        host, port = split_host(parts.host)
        query = resolved.query  # signed queries may have thousands of characters; the header size limit bounds them
    except ValueError as error:
        raise UpstreamUnavailable(current.name, f"invalid redirect URL: {error}") from error
    if parts.scheme != current.scheme and parts.scheme != "https":
        raise UpstreamUnavailable(
            current.name, f"refusing to follow a redirect from {current.scheme} to {parts.scheme}"
        )
    target = quote((parts.path or "/") + (f"?{query}" if query else ""), safe=_SAFE_CHARS)
    new = RequestUrl(current.name, parts.scheme, host, port or _PORTS[parts.scheme], target)
    return replace(new, credentials=current.credentials) if _is_domain_or_subdomain(new.host, first.host) else new


def _is_domain_or_subdomain(host: str, parent: str) -> bool:
    """Return whether `host` is `parent` or a subdomain of it, like isDomainOrSubdomain in net/http."""
    return host == parent or (":" not in host and host.endswith(f".{parent}"))


@lru_cache(64)
def split_host(authority: str) -> tuple[str, int | None]:
    """Split `host`, `host:port` or `[address]:port` into a lowercase ASCII host without brackets, and a port or None.

    Raises ValueError for an invalid port or name, such as a name with an empty or overlong label.
    """
    name, bracket, rest = authority.lower().removeprefix("[").partition("]")
    if not bracket:
        name, _, rest = name.partition(":")
    port = rest.removeprefix(":")
    # Encode the name without its port, which would count as part of the last label.
    return name.encode("idna").decode("ascii"), int(port) if port else None
