"""Remember across restarts which logins were rejected, and one path that each proxy has served to a login.

A login is saved only as a *fingerprint*: a salted, slow hash that is cut to 16 bits. That is enough to notice a new
password, but so many passwords share a fingerprint that it cannot confirm a guess. If a new password has the
fingerprint of the old one, background work waits for a command or for the next day.
"""

from __future__ import annotations

import hashlib
import math
import secrets
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.state_file import StateFile

if TYPE_CHECKING:
    from pathlib import Path

MAX_ENTRIES: Final = 64  # logins, and proxies
HASH_ITERATIONS: Final = 200_000
_FINGERPRINT_SIZE: Final = 2  # bytes
_SALT_SIZE: Final = 16  # bytes


@dataclass(frozen=True, slots=True)
class Login:
    """The credentials that are sent to `host`, which is the `host:port` of a module proxy or of a web proxy."""

    host: str
    secret: str = field(repr=False)


class Rejections(NamedTuple):
    """How many rejections count against a login, and the Unix time of the last one."""

    total: int = 0
    at: float = 0.0


class _Document(NamedTuple):
    """The contents of the file."""

    salt: bytes
    rejections: dict[tuple[str, str], Rejections]
    served: dict[str, str]


class LoginHistory:
    """The file DATA/logins.json. The node must flush `file`."""

    def __init__(self, data: Path) -> None:
        self.file = StateFile(data, DeclaredFile.LOGINS, is_synced=False)
        saved = self.file.load(_parse) or _Document(secrets.token_bytes(_SALT_SIZE), {}, {})
        self.file.log_damage()
        self._salt = saved.salt
        self._rejections: BoundedDict[tuple[str, str], Rejections] = BoundedDict(MAX_ENTRIES)
        self._rejections.update(saved.rejections)
        self._served: BoundedDict[str, str] = BoundedDict(MAX_ENTRIES)
        self._served.update(saved.served)
        self._saved_proxies = set(saved.served)

    def fingerprint(self, login: Login) -> str:
        """Return the name under which `login` is saved. Blocks."""
        secret = login.secret.encode("utf-8", "surrogateescape")
        return hashlib.pbkdf2_hmac("sha256", secret, self._salt, HASH_ITERATIONS, _FINGERPRINT_SIZE).hex()

    def fingerprints(self, host: str) -> set[str]:
        """Return those of the logins that `host` has rejected."""
        return {fingerprint for other, fingerprint in self._rejections if other == host}

    def rejections(self, host: str, fingerprint: str) -> Rejections:
        return self._rejections.get((host, fingerprint), Rejections())

    def record_rejections(self, host: str, fingerprint: str, rejections: Rejections) -> None:
        self._rejections[host, fingerprint] = rejections
        self._save()

    def forget_rejections(self, host: str, fingerprint: str) -> None:
        if self._rejections.pop((host, fingerprint), None) is not None:
            self._save()

    def served_path(self, proxy: str) -> str | None:
        """Return the last path that was served to a login under the URL `proxy`, which has no password."""
        return self._served.get(proxy)

    def record_served(self, proxy: str, path: str) -> None:
        """Record a result for `served_path`. Only a proxy's first one is worth a write."""
        self._served[proxy] = path
        if proxy not in self._saved_proxies:
            self._save()

    def _save(self) -> None:
        self._saved_proxies = set(self._served)
        document = {
            "salt": self._salt.hex(),
            "rejections": [[*key, *rejections] for key, rejections in self._rejections.items()],
            "served": dict(self._served),
        }
        self.file.save_later(lambda: document)


def _parse(document: Any) -> _Document:
    rejections = {}
    for host, fingerprint, total, at in document["rejections"]:
        if not isinstance(total, int) or not isinstance(at, float) or not math.isfinite(at):
            raise ValueError("invalid rejection")
        rejections[str(host), str(fingerprint)] = Rejections(total, at)
    served = {str(proxy): str(path) for proxy, path in dict(document["served"]).items()}
    return _Document(bytes.fromhex(document["salt"]), rejections, served)
