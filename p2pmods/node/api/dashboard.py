"""Serves the dashboard's static files, and issues the keys with which the dashboard reads the control API.

`p2pmods open` prints a one-time link. The dashboard exchanges the link's token for a key, which it keeps in the tab's
session storage. A cookie would be unsafe: all ports of 127.0.0.1 share one cookie jar, so the browser would send it
to every HTTP server on the machine.
"""

from __future__ import annotations

import hmac
import secrets
from dataclasses import dataclass
from functools import cache
from importlib import resources
from typing import TYPE_CHECKING, Final

from p2pmods.base.httpd.message import Response
from p2pmods.base.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.node.api.limits import ApiLimits

STATIC_FILES: Final = {
    "/": ("page.html", "text/html; charset=utf-8"),
    "/-/page.css": ("page.css", "text/css; charset=utf-8"),
    "/-/page.js": ("page.js", "text/javascript; charset=utf-8"),
    "/-/benefit.js": ("benefit.js", "text/javascript; charset=utf-8"),
    "/-/projects.js": ("projects.js", "text/javascript; charset=utf-8"),
    "/-/format.js": ("format.js", "text/javascript; charset=utf-8"),
    "/-/icon.svg": ("icon.svg", "image/svg+xml"),
}
_CONTENT_SECURITY_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; "
    "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
)
_HEADERS: Final = [
    ("Content-Security-Policy", _CONTENT_SECURITY_POLICY),
    ("Cross-Origin-Opener-Policy", "same-origin"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("Referrer-Policy", "no-referrer"),
    ("X-Content-Type-Options", "nosniff"),
    ("Cache-Control", "no-cache"),
]


@cache
def static_response(path: str) -> Response:
    """Return the response for one of STATIC_FILES. They need no key, because they reveal nothing about the node."""
    name, content_type = STATIC_FILES[path]
    body = resources.files("p2pmods.node.api").joinpath("static", name).read_bytes()
    return Response(200, [("Content-Type", content_type), *_HEADERS], body)


@dataclass(slots=True)
class _Link:
    """A one-time link. `key` is None until the link is redeemed, and empty after a second attempt has revoked it."""

    expires: float
    user: int | None
    key: str | None = None


class DashboardKeys:
    """The dashboard's one-time links and read-only keys. They are lost when the node restarts."""

    def __init__(self, monotonic: Callable[[], float], limits: ApiLimits) -> None:
        self._limits = limits
        self._monotonic = monotonic
        self._links: BoundedDict[str, _Link] = BoundedDict(limits.max_dashboard_keys)

    def new_link(self, user: int | None = None) -> str:
        """Return a token that can be redeemed once, within `limits.link_ttl`, and only by `user` if that is given."""
        token = secrets.token_urlsafe(24)
        self._links[token] = _Link(self._monotonic() + self._limits.link_ttl, user)
        return token

    def redeem(self, token: str, user: int | None = None) -> str | None:
        """Exchange a link's token for a key. `user` is the client's user ID, if known.

        Return None if the link is unknown, has expired, is for another user or was already used. A second attempt
        also revokes the key, because the first client may have been an attacker who saw the link and was faster than
        its owner.
        """
        link = self._links.get(token)
        if link is None or self._monotonic() > link.expires or (None not in (user, link.user) and user != link.user):
            return None
        link.key = secrets.token_urlsafe(32) if link.key is None else ""
        return link.key or None

    def is_valid(self, key: str) -> bool:
        """Report whether `key` was issued and has not been revoked."""
        return any(link.key and hmac.compare_digest(link.key.encode(), key.encode()) for link in self._links.values())
