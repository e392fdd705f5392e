"""A swarm: its name and secret, and the keys that are derived from them."""

from __future__ import annotations

import base64
import hashlib
import hmac
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

if TYPE_CHECKING:
    from p2pmods.gomod.module import ModuleVersion

SECRET_SIZE: Final = 32  # bytes
OBJECT_KEY_SIZE: Final = 16  # bytes
_TAG_SIZE: Final = 10  # bytes
PUBLIC_NAME: Final = "public"


@dataclass(frozen=True, slots=True)
class Swarm:
    """Every node that knows the secret is a member. The three derived keys are independent, of 32 bytes each.

    `ca_seed` is the key of the certificate authority, `datagram_key` seals membership datagrams, and `naming_key`
    turns the names of modules into lookup keys.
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
        # With the name in it, two swarms that have the same secret by mistake stay separate.
        info = f"p2pmods swarm v1 {purpose} {self.name}".encode()
        return HKDF(algorithm=SHA256(), length=32, salt=None, info=info).derive(self.secret)

    @property
    def discovery_tag(self) -> str:
        """What members look for on a local network: 16 letters and digits that do not reveal the swarm's name."""
        return base64.b32encode(self._derive("discovery_tag")[:_TAG_SIZE]).decode("ascii").lower()

    def object_key(self, module: ModuleVersion) -> bytes:
        """The lookup key of a module version's zip, which does not reveal its name: 16 bytes."""
        return self.key_of(str(module))

    def key_of(self, name: str) -> bytes:
        """The lookup key of any name."""
        return hmac.digest(self.naming_key, name.encode(), hashlib.sha256)[:OBJECT_KEY_SIZE]


# Everyone knows its secret. It gives encryption and a stable name, and no trust.
PUBLIC: Final = Swarm(PUBLIC_NAME, hashlib.sha256(b"p2pmods public swarm v1").digest())
