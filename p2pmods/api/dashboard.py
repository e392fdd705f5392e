"""The node's web page: its files, and the keys with which it reads the control API.

A one-time link of `p2pmods open` becomes a key, which the page keeps in its tab's session storage: 127.0.0.1 has one
set of cookies for all ports, so any program of this machine that serves HTTP would be sent a cookie.
"""

from __future__ import annotations

import hmac
import secrets
from dataclasses import dataclass
from functools import cache
from importlib import resources
from typing import TYPE_CHECKING, Final

from p2pmods.httpd.message import Response
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.api.limits import ApiLimits

FILES: Final = {
    "/": ("page.html", "text/html; charset=utf-8"),
    "/-/page.css": ("page.css", "text/css; charset=utf-8"),
    "/-/page.js": ("page.js", "text/javascript; charset=utf-8"),
    "/-/icon.svg": ("icon.svg", "image/svg+xml"),
}
_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; "
    "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
)
_HEADERS: Final = [
    ("Content-Security-Policy", _POLICY),
    ("Cross-Origin-Opener-Policy", "same-origin"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("Referrer-Policy", "no-referrer"),
    ("X-Content-Type-Options", "nosniff"),
    ("Cache-Control", "no-cache"),
]


@cache
def page_file(path: str) -> Response:
    """The answer for one of FILES, which tell nothing about the node."""
    name, kind = FILES[path]
    body = resources.files("p2pmods.api").joinpath("static", name).read_bytes()
    return Response(200, [("Content-Type", kind), *_HEADERS], body)


@dataclass(slots=True)
class _Link:
    expires: float
    user: int | None
    key: str | None = None


class PageKeys:
    """The links and keys of this start. A key only reads."""

    def __init__(self, monotonic: Callable[[], float], limits: ApiLimits) -> None:
        self._limits = limits
        self._monotonic = monotonic
        self._links: BoundedDict[str, _Link] = BoundedDict(limits.page_keys)

    def new_link(self, user: int | None = None) -> str:
        """A token that `redeem` takes once, within `limits.link`, and only from this user, if one is named."""
        token = secrets.token_urlsafe(24)
        self._links[token] = _Link(self._monotonic() + self._limits.link, user)
        return token

    def redeem(self, token: str, user: int | None = None) -> str | None:
        """The key for a link's token, or None. `user` asks, as far as that is known.

        Whoever comes second ends the key of the first, who may have found the link and been quicker.
        """
        link = self._links.get(token)
        if link is None or self._monotonic() > link.expires or (None not in (user, link.user) and user != link.user):
            return None
        link.key = secrets.token_urlsafe(32) if link.key is None else ""
        return link.key or None

    def is_valid(self, key: str) -> bool:
        """Whether `key` was given for a link."""
        return any(link.key and hmac.compare_digest(link.key.encode(), key.encode()) for link in self._links.values())
