"""Parsing of proxy and database URLs. Only URLs that Go's net/url and HTTP clients read alike are accepted."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final, NamedTuple

from p2pmods.base.util.addresses import parse_ip

MAX_URL: Final = 4096

_URL: Final = re.compile(
    r"(?P<scheme>[A-Za-z][A-Za-z0-9+.-]*)://"
    r"(?:(?P<user>[^/?#]*)@)?(?P<host>[^/?#@]*)"
    r"(?P<path>/[^?#]*)?(?:\?(?P<query>[^#]*))?(?:\#(?P<fragment>.*))?",
    re.DOTALL,
)
_USER: Final = re.compile(r"(?:[A-Za-z0-9._:~!$&'()*+,;=@-]|%[0-9A-Fa-f]{2})*")
_HOST: Final = re.compile(r"(?P<name>\[[^\]]*\]|(?:[A-Za-z0-9._~!$&'()*+,;=-]|[^\0-\x7f])*)(?::(?P<port>[0-9]*))?")
_BAD_ESCAPE: Final = re.compile(r"%(?![0-9A-Fa-f]{2})")
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f]")


class Url(NamedTuple):
    """A URL's parts as written, still percent-encoded. Missing parts are "".

    `user` includes the password, and `host` the port.
    """

    scheme: str
    user: str
    host: str
    path: str
    query: str = ""

    @property
    def redacted(self) -> str:
        """The URL without user, password, query and fragment, for logs, messages and the names of sources."""
        return f"{self.scheme}://{self.host}{self.path}"


@lru_cache(64)  # The few URLs in the settings are parsed again for each request.
def parse_url(text: str) -> Url:
    """Parse an http, https or file URL. Raises ValueError, whose text contains no credentials."""
    found = _URL.fullmatch(text)
    if len(text) > MAX_URL or _CONTROL.search(text):
        raise ValueError("invalid control character in URL, or too long")
    if found is None:
        raise ValueError("missing scheme")
    url = Url(found["scheme"].lower(), found["user"] or "", found["host"], found["path"] or "", found["query"] or "")
    if url.scheme not in ("http", "https", "file"):
        raise ValueError("invalid scheme (must be https, http, file)")
    if _BAD_ESCAPE.search(url.path):
        raise ValueError("invalid URL escape in path")
    if url.scheme == "file":
        if found["user"] is not None or url.host or found["query"] is not None or found["fragment"]:
            raise ValueError("invalid file:// URL with non-path elements")
    elif not _is_host(url.host):
        raise ValueError("missing or invalid host")
    if not _USER.fullmatch(url.user):
        raise ValueError("invalid userinfo")
    return url


def _is_host(host: str) -> bool:
    found = _HOST.fullmatch(host)
    if found is None or not found["name"] or int(found["port"] or 0) > 65535:
        return False
    if not found["name"].startswith("["):
        return True
    address = parse_ip(found["name"][1:-1])
    return address is not None and address.version == 6
