"""Rules for requests on behalf of other nodes: no credentials of the user, and no hosts inside this network."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.gomod.urls import parse_url
from p2pmods.upstream.errors import UpstreamFailed, UpstreamRefused
from p2pmods.upstream.proxy.goauth import GoAuth, has_credentials_below
from p2pmods.upstream.proxy.url import Origin, parse_origin

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.upstream.proxy.goauth import Headers
    from p2pmods.upstream.proxy.pool import Connections


class Anonymity:
    """`strangers`: the other nodes may be anybody's, so hosts inside this network are not asked for them."""

    def __init__(self, connections: Connections, goauth: GoAuth, *, strangers: bool) -> None:
        self._connections = connections
        self._goauth = goauth
        self._strangers = strangers

    def has_no_credentials(self, base: str) -> bool:
        """Whether requests below the URL `base` carry no credentials, neither for the upstream nor for a web proxy.

        This runs no GOAUTH command: until a request of the user has done so, the answer is False.
        """
        known = self._goauth.known()
        if known is None and not base.lower().startswith("http:"):
            return False
        try:
            origin = parse_origin(base, "", known or {})
            return not has_login(base, known or {}) and self._connections.sends_no_proxy_password(origin)
        except UpstreamFailed:  # such as a URL that is not http
            return False

    async def check_redirect(self, origin: Origin) -> None:
        """Redirects drop the user's credentials, but the new host may be behind a web proxy with a password."""
        if not self._connections.sends_no_proxy_password(origin):
            raise credentials_refusal(origin)
        await self.check_outside(origin)

    async def check_outside(self, origin: Origin) -> None:
        """Raises UpstreamRefused for a host inside this network, which strangers could not ask themselves."""
        if not self._strangers:
            return
        try:
            is_inside = await self._connections.is_inside(origin)
        except OSError:  # the name does not exist, or only a web proxy can resolve it
            is_inside = True
        if is_inside:
            raise UpstreamRefused(origin.name, "internal hosts are not contacted on behalf of public swarm peers")


def has_login(base: str, known: Mapping[str, Headers]) -> bool:
    """Whether requests below the URL `base` carry credentials for it. Raises UpstreamRefused."""
    url = parse_url(base)
    is_known = bool(parse_origin(base, "", known).credentials) or has_credentials_below(known, url.host + url.path)
    return is_known or bool(url.query)  # a query may be a signature


def credentials_refusal(origin: Origin) -> UpstreamRefused:
    """The error for a request that would carry credentials of the user."""
    return UpstreamRefused(origin.name, "not used on behalf of peers, because it may send this user's credentials")
