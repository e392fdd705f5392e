"""Protect against web pages in the user's browser (DNS rebinding, cross-site requests) and ambiguous paths.

These are pure functions, called by the server's `admit` hook and by handlers.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from p2pmods.base.errors import MalformedData
from p2pmods.base.util.addresses import parse_ip

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.base.httpd.message import Headers


LOOPBACK_HOSTS = ("127.0.0.1", "[::1]", "localhost")
READ_METHODS = ("GET", "HEAD")


_PORT = re.compile(r"(?<!:):[0-9]{1,5}\Z")
_ZONE = re.compile(r"%[^%\]]*\]\Z")  # the interface of a link-local IPv6 address, which some clients omit


def allowed_hosts(extra_hosts: Iterable[str] = ()) -> frozenset[str]:
    """Return the accepted host names: the loopback names and `extra_hosts`, without their ports."""
    return frozenset(map(_host_name, (*LOOPBACK_HOSTS, *extra_hosts)))


def is_host_allowed(host: str | None, allowed: frozenset[str]) -> bool:
    """Return whether the Host value `host` has a name in `allowed`, ignoring case.

    This defeats DNS rebinding, because the browser still sends the host name of the page. The port plays no part in
    that attack, and behind a reverse proxy it is not the node's own.
    """
    return host is not None and _host_name(host) in allowed


def _host_name(host: str) -> str:
    return _ZONE.sub("]", _PORT.sub("", host)).lower()


_ADDRESS_AND_PORT = re.compile(r"(?:([0-9.]+)|\[([0-9A-Fa-f.]*:[0-9A-Fa-f:.]*)\])(?::[0-9]{1,5})?\Z")


def is_ip_literal(host: str) -> bool:
    """Return whether the Host value `host` is an IP address, with or without a port."""
    match = _ADDRESS_AND_PORT.match(host)
    return match is not None and parse_ip(match[1] or match[2]) is not None


def is_same_origin(headers: Headers) -> bool:
    """Return False if a browser sent the request for a page of another origin, such as for an image, link or script.

    Check this before anything that changes state or makes the node download. Programs other than browsers send
    neither Origin nor Sec-Fetch-Site. For an address that a person typed or bookmarked, Sec-Fetch-Site is "none".
    Referer is ignored, because pages can omit it and `go` sends one after a redirect.
    """
    origin = headers.get("origin")
    if origin is not None and origin.lower() != f"http://{headers.get('host', '').lower()}":
        return False
    return headers.get("sec-fetch-site", "none").lower() in ("none", "same-origin")


def is_read(method: str) -> bool:
    """Return whether the module proxy API accepts `method`. Other methods get a 405 with `Allow: GET, HEAD`."""
    return method in READ_METHODS


_PERCENT = re.compile(r"%(.{0,2})", re.DOTALL)
_HEX = re.compile(r"[0-9A-Fa-f]{2}\Z")


def decode_path(path: str) -> str:
    """Percent-decode `path` exactly once, leaving `+` unchanged.

    Raises MalformedData for an encoded slash (which would change the path's segments), a control character, a `%`
    without two hex digits, or invalid UTF-8.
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
