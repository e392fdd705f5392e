"""Rules for anonymous requests, which the node makes on behalf of peers.

Such a request must never carry the user's credentials. For the public swarm it must not reach an internal host
either, because that would let a peer use this node for SSRF.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.base.concurrency.request_context import is_for_guest
from p2pmods.go.gomod.server_url import parse_url
from p2pmods.sources.upstream.errors import Unreachable, UpstreamFailed, UpstreamRefused
from p2pmods.sources.upstream.proxy.goauth import GoAuth, has_credentials_below
from p2pmods.sources.upstream.proxy.url import RequestUrl, parse_request_url

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from p2pmods.sources.upstream.proxy.goauth import Headers
    from p2pmods.sources.upstream.proxy.pool import ConnectionPool


class AnonymityRules:
    """Decides which requests may be made on behalf of peers.

    While `public_peers()` is true, the peers may be anyone's machines, so internal hosts are not contacted for them.
    """

    def __init__(self, pool: ConnectionPool, goauth: GoAuth, *, public_peers: Callable[[], bool]) -> None:
        self._pool = pool
        self._goauth = goauth
        self._public_peers = public_peers

    def has_no_credentials(self, base: str) -> bool:
        """Return whether requests under the URL `base` carry no credentials, for either the upstream or a web proxy.

        This runs no GOAUTH command. If there are any, the result for an HTTPS URL is False until one of the user's
        own requests has run them.
        """
        credentials = self._goauth.cached()
        if credentials is None and not base.lower().startswith("http:"):
            return False
        try:
            url = parse_request_url(base, "", credentials or {})
            has_login = carries_credentials(base, credentials or {}, any_port=self._goauth.matches_any_port)
            return not has_login and self._pool.sends_no_proxy_password(url)
        except UpstreamFailed:  # for example, a URL whose scheme is not HTTP
            return False

    async def check_redirect(self, url: RequestUrl) -> None:
        """Raise UpstreamRefused unless an anonymous request may follow a redirect to `url`.

        A redirect drops the user's credentials, but the new host may be behind a web proxy that needs a password.
        """
        if not self._pool.sends_no_proxy_password(url):
            raise credentials_refusal(url)
        await self.check_not_internal(url)

    async def check_not_internal(self, url: RequestUrl) -> None:
        """Raise UpstreamRefused if peers may be anyone and `url` is on an internal host or cannot be resolved."""
        if not self._public_peers():
            return
        try:
            is_internal = await self._pool.is_internal(url)
        except OSError as error:  # the name does not exist, or only a web proxy can resolve it
            if is_for_guest() and self._pool.proxy_for(url) is None:
                raise Unreachable(url.name, "the name cannot be resolved") from error
            is_internal = True
        if is_internal:
            raise UpstreamRefused(url.name, "internal hosts are not contacted on behalf of public swarm peers")


def carries_credentials(base: str, credentials: Mapping[str, Headers], *, any_port: bool) -> bool:
    """Return whether requests under the URL `base` carry credentials for that upstream. Raises UpstreamRefused."""
    parts = parse_url(base)
    url = parse_request_url(base, "", credentials, any_port=any_port)
    has_credentials = bool(url.credentials) or has_credentials_below(credentials, parts.host + parts.path)
    return has_credentials or bool(parts.query)  # the query may be a signature


def credentials_refusal(url: RequestUrl) -> UpstreamRefused:
    """Return the error for an anonymous request that would carry the user's credentials."""
    return UpstreamRefused(url.name, "not used on behalf of peers, because it may send this user's credentials")
