"""Decide whether a request may be sent to a proxy or a checksum database.

`ProxyClient` asks when it gets a request and just before each write to a connection, so a pattern also stops the
requests that are queued or being retried. The module is read from the URL, so callers have nothing to forget.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, Protocol

from p2pmods.base.errors import InvalidPath
from p2pmods.go.gomod.module import unescape_path

if TYPE_CHECKING:
    from p2pmods.config.privacy.privacy import Privacy

ZIP_CONTROL_PATH: Final = "p2pmods.invalid/control/@v/v0.0.0.zip"  # names no real module; see `blocked_versions.py`

_LOG_ENDPOINT: Final = re.compile(r"(sumdb/[^@]+/)?(supported|latest|tile/\d+/(data|\d+)/[\dx/.p]+)")
_LOOKUP: Final = re.compile(r"(?:sumdb/[^@]+?/)?lookup/([^/@]+\.[^@]+)@[^/]+")  # A module's host has a dot.


class Clearance(Protocol):
    """Returns whether `path` may be requested under the URL `base` now, for this user or for a peer or guest."""

    def __call__(self, base: str, path: str, /, *, is_for_others: bool) -> bool: ...


def named_module(path: str) -> str | None:
    """Return the module that a path of the proxy protocol names, if any. Raises InvalidPath for an unknown form."""
    if path == ZIP_CONTROL_PATH or _LOG_ENDPOINT.fullmatch(path):
        return None
    lookup = _LOOKUP.fullmatch(path)
    return unescape_path(lookup[1] if lookup else path.partition("/@")[0])


def names_no_module(_base: str, path: str, /, *, is_for_others: bool) -> bool:
    """The Clearance of a client that does not know which paths are private."""
    return not is_for_others and _LOG_ENDPOINT.fullmatch(path) is not None


def may_request(privacy: Privacy, base: str, path: str, /, *, is_for_others: bool) -> bool:
    """The Clearance that follows `privacy`."""
    try:
        module = named_module(path)
    except InvalidPath:
        return False
    if module is None:
        return True
    if is_for_others and not privacy.may_tell_peers(module):
        return False
    if path.startswith("lookup/"):
        return privacy.may_send_lookup(module)
    if path.startswith("sumdb/") and not privacy.may_send_lookup(module):
        return False
    return privacy.may_send_to_proxy(module, base)
