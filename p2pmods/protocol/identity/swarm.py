"""A swarm's name and shared secret, and the keys that are derived from them."""

from __future__ import annotations

import base64
import hashlib
import hmac
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

if TYPE_CHECKING:
    from p2pmods.go.gomod.module import ModuleVersion

SECRET_SIZE: Final = 32  # bytes
OBJECT_KEY_SIZE: Final = 16  # bytes
_TAG_SIZE: Final = 10  # bytes
PUBLIC_NAME: Final = "public"


@dataclass(frozen=True, slots=True)
class Swarm:
    """The identity of a swarm. Every node that knows the secret is a member.

    Three independent 32-byte keys are derived from the secret: `ca_seed` is the key of the certificate authority,
    `datagram_key` encrypts membership datagrams, and `naming_key` turns module names into directory keys.
    """

    name: str
    secret: bytes = field(repr=False)
    ca_seed: bytes = field(init=False, repr=False, compare=False)
    datagram_key: bytes = field(init=False, repr=False, compare=False)
    naming_key: bytes = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        if len(self.secret) != SECRET_SIZE:
            raise ValueError(f"swarm secret must be {SECRET_SIZE} bytes, not {len(self.secret)}")
        for name in ("ca_seed", "datagram_key", "naming_key"):
            object.__setattr__(self, name, self._derive(name))

    def _derive(self, purpose: str) -> bytes:
        # Including the name keeps two swarms separate even if they accidentally have the same secret.
        info = f"p2pmods swarm v1 {purpose} {self.name}".encode()
        return HKDF(algorithm=SHA256(), length=32, salt=None, info=info).derive(self.secret)

    @property
    def discovery_tag(self) -> str:
        """The 16 characters that identify the swarm in mDNS, without revealing its name."""
        return base64.b32encode(self._derive("discovery_tag")[:_TAG_SIZE]).decode("ascii").lower()

    def object_key(self, module: ModuleVersion) -> bytes:
        """Return the 16-byte directory key of a module version's zip. It does not reveal the module's name."""
        return self.directory_key(str(module))

    def directory_key(self, name: str) -> bytes:
        """Return the directory key of any name."""
        return hmac.digest(self.naming_key, name.encode(), hashlib.sha256)[:OBJECT_KEY_SIZE]


def entrance(name: str, team_id: bytes) -> Swarm:
    """Return the swarm in which the nodes of a team with an administrator meet, whatever secret they have.

    Anyone who has seen one of the team's invites can join it, so it only authenticates node keys.
    """
    return Swarm(name, hashlib.sha256(b"p2pmods entrance v1" + team_id).digest())


# The public swarm. Its secret is well known, so it provides encryption and a stable name but no trust.
PUBLIC: Final = Swarm(PUBLIC_NAME, hashlib.sha256(b"p2pmods public swarm v1").digest())
