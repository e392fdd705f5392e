"""Protection against web pages in the user's browser (DNS rebinding, cross-site requests), and ambiguous paths.

Pure functions, called by the server's `admit` hook and by handlers.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from p2pmods.errors import MalformedData

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.httpd.message import Headers


LOOPBACK_HOSTS = ("127.0.0.1", "[::1]", "localhost")
READ_METHODS = ("GET", "HEAD")


def allowed_hosts(port: int, more: Iterable[str] = ()) -> frozenset[str]:
    """The accepted Host values: loopback names and `more`, each alone and with our port.

    A name in `more` may also include a port (`proxy.example:8080`).
    """
    names = {name.lower() for name in (*LOOPBACK_HOSTS, *more)}
    return frozenset(names | {f"{name}:{port}" for name in names})


def is_host_allowed(host: str | None, allowed: frozenset[str]) -> bool:
    """Whether Host is in `allowed`, ignoring case. After DNS rebinding a browser still sends the page's own host."""
    return host is not None and host.lower() in allowed


def is_same_origin(headers: Headers) -> bool:
    """False for a browser's request from a page of another origin: an image, a prefetch, a link, a script.

    Check this before anything that changes state or makes the node fetch. Programs other than browsers send neither
    field; for an address that a person typed or bookmarked, Sec-Fetch-Site is "none". Referer is ignored, as pages
    can omit it, and go sends one after a redirect.
    """
    origin = headers.get("origin")
    if origin is not None and origin.lower() != f"http://{headers.get('host', '').lower()}":
        return False
    return headers.get("sec-fetch-site", "none").lower() in ("none", "same-origin")


def is_read(method: str) -> bool:
    """Whether the Go API accepts this method; others get a 405 with `Allow: GET, HEAD`."""
    return method in READ_METHODS


_PERCENT = re.compile(r"%(.{0,2})", re.DOTALL)
_HEX = re.compile(r"[0-9A-Fa-f]{2}\Z")


def decode_path(path: str) -> str:
    """Percent-decode `path` exactly once; `+` is unchanged. Raises MalformedData.

    Refuses an encoded slash, which would change the path's segments, control characters, a `%` without two hex
    digits, and bytes that are not UTF-8.
    """
    if "%" not in path:
        return path
    if any(not _HEX.match(digits) for digits in _PERCENT.findall(path)):
        raise MalformedData("request path", "invalid percent-encoding")
    try:
        raw = _PERCENT.sub(lambda match: chr(int(match[1], 16)), path).encode("latin-1")
        decoded = raw.decode("utf-8")
    except UnicodeError:
        raise MalformedData("request path", "invalid UTF-8") from None
    if raw.count(b"/") != path.count("/"):
        raise MalformedData("request path", "contains an encoded slash")
    if any(ord(c) < 0x20 or ord(c) == 0x7F for c in decoded):
        raise MalformedData("request path", "contains a control character")
    return decoded
