"""Parsing of GOSUMDB: the name, key and URL of the checksum database (cmd/go's modfetch.dbDial)."""

from __future__ import annotations

import base64
import hashlib
import re
from dataclasses import dataclass, field, replace
from typing import Final

from p2pmods.base.errors import MalformedData
from p2pmods.go.gomod.server_url import parse_url
from p2pmods.go.gomod.whitespace import fields, has_space

PUBLIC_NAME: Final = "sum.golang.org"
# This key is built into the `go` command (modfetch/key.go). A module is public only if this database lists it.
PUBLIC_KEY: Final = "sum.golang.org+033de0ae+Ac4zctda0e5eza+HJyk9SxEdh+s3Ux18htTTAD8OuAn8"
_MIRROR: Final = "sum.golang.google.cn"  # The same database, under a name that is reachable from China.

_ED25519: Final = 1
_KEY: Final = re.compile(r"(?P<name>[^+]+)\+(?P<hash>[0-9A-Fa-f]{8})\+(?P<key>[0-9A-Za-z+/]{44})")
# Stricter than the `go` command, because the name is also used as a path on disk: no empty element, no `.` or `..`,
# and no escapes.
_NAME: Final = re.compile(
    r"[A-Za-z0-9-]+(?:\.[A-Za-z0-9-]+)*(?::[0-9]+)?(?:/(?!\.\.?(?:/|\Z))[A-Za-z0-9._~$&:;=@!'()*,-]+)*"
)
_MAX_NAME: Final = 255


@dataclass(frozen=True, slots=True)
class SumdbSetting:
    """A parsed GOSUMDB value.

    `name` is host[/path], and `verifier_key` is `name+hash+base64`. If GOSUMDB gives a `url`, the `go` command uses
    only that. Otherwise it tries the proxies that support the database, then https://`name`.
    """

    name: str
    verifier_key: str
    url: str | None = field(default=None, repr=False)  # May contain a password.

    def __post_init__(self) -> None:
        if _check_key(self.verifier_key) != self.name:
            raise MalformedData("GOSUMDB", "the verifier key is for a different database name")
        if self.url is not None:
            _check_url(self.url)

    @property
    def is_public(self) -> bool:
        """Whether this is the database built into the `go` command. Any peer may get the files that it lists."""
        return self.verifier_key == PUBLIC_KEY

    @property
    def redacted(self) -> SumdbSetting:
        """A copy for display, without user, password and query in the URL."""
        return self if self.url is None else replace(self, url=parse_url(self.url).redacted)


def parse_gosumdb(text: str) -> SumdbSetting | None:
    """Parse a name or a verifier key, either with an optional URL. Return None for `off`.

    Raises MalformedData for a value that the `go` command rejects.
    """
    if text == "off":
        return None
    parts = [PUBLIC_NAME, f"https://{_MIRROR}"] if text == _MIRROR else fields(text)
    if not parts:
        raise MalformedData("GOSUMDB", "empty value")
    if len(parts) > 2:
        raise MalformedData("GOSUMDB", "too many fields")
    key = PUBLIC_KEY if parts[0] == PUBLIC_NAME else parts[0]
    return SumdbSetting(_check_key(key), key, parts[1] if len(parts) == 2 else None)


def format_gosumdb(setting: SumdbSetting | None) -> str:
    """Return the shortest GOSUMDB text for this setting."""
    if setting is None:
        return "off"
    name = PUBLIC_NAME if setting.is_public else setting.verifier_key
    return name if setting.url is None else f"{name} {setting.url}"


def _check_key(text: str) -> str:
    """Check the hash and the algorithm (Ed25519) of a verifier key, and return its name."""
    found = _KEY.fullmatch(text)
    if found is None or has_space(text):
        raise MalformedData("GOSUMDB", "neither a known name nor a verifier key (name+hash+key)")
    name, key = found["name"], base64.b64decode(found["key"], validate=True)
    if len(name) > _MAX_NAME or not _NAME.fullmatch(name):
        raise MalformedData("GOSUMDB", "invalid database name (must be host[/path])")
    if int(found["hash"], 16).to_bytes(4, "big") != hashlib.sha256(name.encode() + b"\n" + key).digest()[:4]:
        raise MalformedData("GOSUMDB", "invalid hash in the verifier key")
    if key[0] != _ED25519:
        raise MalformedData("GOSUMDB", "unknown verifier key algorithm")
    return name


def _check_url(url: str) -> None:
    try:
        parse_url(url)
    except ValueError as error:
        raise MalformedData("GOSUMDB", f"URL: {error}") from error
