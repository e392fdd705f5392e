"""Rules for anonymous requests, which the node makes on behalf of peers.

Such a request must never carry the user's credentials. For the public swarm it must not reach an internal host
either, because that would let a peer use this node for SSRF.
"""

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
    """Decides which requests may be made on behalf of peers.

    If `public_peers` is true, the peers may be anyone's machines, so internal hosts are never contacted for them.
    """

    def __init__(self, connections: Connections, goauth: GoAuth, *, strangers: bool) -> None:
        self._connections = connections
        self._goauth = goauth
        self._strangers = strangers

    def has_no_credentials(self, base: str) -> bool:
        """Return whether requests under the URL `base` carry no credentials, for either the upstream or a web proxy.

        This runs no GOAUTH command. Until one of the user's own requests has run them, the result is False.
        """
        credentials = self._goauth.known()
        if credentials is None and not base.lower().startswith("http:"):
            return False
        try:
            url = parse_origin(base, "", credentials or {})
            return not has_login(base, credentials or {}) and self._connections.sends_no_proxy_password(url)
        except UpstreamFailed:  # for example, a URL whose scheme is not HTTP
            return False

    async def check_redirect(self, origin: Origin) -> None:
        """Raise UpstreamRefused unless an anonymous request may follow a redirect to `url`.

        A redirect drops the user's credentials, but the new host may be behind a web proxy that needs a password.
        """
        if not self._connections.sends_no_proxy_password(origin):
            raise credentials_refusal(origin)
        await self.check_outside(origin)

    async def check_outside(self, origin: Origin) -> None:
        """Raise UpstreamRefused if `url` is on an internal host, which public peers could not reach themselves."""
        if not self._strangers:
            return
        try:
            is_internal = await self._connections.is_inside(origin)
        except OSError:  # the name does not exist, or only a web proxy can resolve it
            is_internal = True
        if is_internal:
            raise UpstreamRefused(origin.name, "internal hosts are not contacted on behalf of public swarm peers")


def has_login(base: str, known: Mapping[str, Headers]) -> bool:
    """Return whether requests under the URL `base` carry credentials for that upstream. Raises UpstreamRefused."""
    parts = parse_url(base)
    has_credentials = bool(parse_origin(base, "", known).credentials) or has_credentials_below(
        known, parts.host + parts.path
    )
    return has_credentials or bool(parts.query)  # the query may be a signature


def credentials_refusal(origin: Origin) -> UpstreamRefused:
    """Return the error for an anonymous request that would carry the user's credentials."""
    return UpstreamRefused(origin.name, "not used on behalf of peers, because it may send this user's credentials")
