"""A node's Ed25519 key: the node ID derived from it, the format of the key file, and signatures.

Signatures are domain-separated: one that was made for one purpose (its `domain`) is not valid for another.
"""

from __future__ import annotations

import base64
import binascii
from functools import lru_cache
from typing import Final

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from p2pmods.base.errors import MalformedData, printable

SEED_SIZE: Final = 32  # bytes, RFC 8032
PUBLIC_SIZE: Final = 32  # bytes
NODE_ID_SIZE: Final = 52  # characters
CACHE_SIZE: Final = 4096  # entries in the caches of IDs and verified records; the same few recur constantly
_HEADER: Final = "p2pmods-ed25519-seed-v1:"


def node_id(key: Ed25519PrivateKey) -> str:
    """Return the node ID of `key`: its public key in unpadded lowercase base32. The 52 characters fit a DNS label."""
    return id_from_public_key(public_bytes(key))


def public_bytes(key: Ed25519PrivateKey) -> bytes:
    return key.public_key().public_bytes_raw()


@lru_cache(CACHE_SIZE)
def id_from_public_key(public: bytes) -> str:
    """Return the node ID of a public key. Raises ValueError unless it has 32 bytes."""
    if len(public) != PUBLIC_SIZE:
        raise ValueError(f"public key must be {PUBLIC_SIZE} bytes, not {len(public)}")
    return base64.b32encode(public).decode("ascii").rstrip("=").lower()


@lru_cache(CACHE_SIZE)
def public_key_from_id(text: str) -> bytes:
    """Return the public key that a node ID encodes. Raises MalformedData if `text` is not a valid node ID."""
    try:
        public = base64.b32decode(f"{text.upper()}====") if len(text) == NODE_ID_SIZE else b""
    except (binascii.Error, ValueError):
        public = b""
    if len(public) != PUBLIC_SIZE or id_from_public_key(public) != text:
        raise MalformedData("node id", f"{printable(text, 80)!r} is not a valid node ID")
    return public


def format_key(seed: bytes) -> bytes:
    """Return the contents of `identity.key` for a secret seed of 32 random bytes."""
    if len(seed) != SEED_SIZE:
        raise ValueError(f"key seed must be {SEED_SIZE} bytes, not {len(seed)}")
    return f"{_HEADER}{seed.hex()}{_checksum(seed)}\n".encode()


def parse_key(data: bytes) -> Ed25519PrivateKey:
    """Parse the contents of `identity.key`. Raises MalformedData if even a single bit has changed."""
    try:
        text = data.decode("ascii")
        body = bytes.fromhex(text.removeprefix(_HEADER).rstrip("\n"))
    except ValueError:
        body = b""
    seed = body[:SEED_SIZE]
    if len(body) != SEED_SIZE + 4 or format_key(seed) != data:
        raise MalformedData("identity key", "invalid format or checksum")
    return Ed25519PrivateKey.from_private_bytes(seed)


def _checksum(seed: bytes) -> str:
    """Return four bytes of the public key, in hex. Without this check, a corrupt seed would become a new identity."""
    return public_bytes(Ed25519PrivateKey.from_private_bytes(seed))[:4].hex()


SIGNATURE_SIZE: Final = 64  # bytes, RFC 8032


def sign(key: Ed25519PrivateKey, domain: str, data: bytes) -> bytes:
    """Return the 64-byte signature of `data`. `domain` names the kind of data, such as "node record"."""
    return key.sign(_signed_bytes(domain, data))


def check_signature(public_key: bytes, domain: str, data: bytes, signature: bytes) -> None:
    """Raise MalformedData unless the owner of the 32-byte `public_key` signed `data` in `domain`."""
    try:
        Ed25519PublicKey.from_public_bytes(public_key).verify(signature, _signed_bytes(domain, data))
    except (InvalidSignature, ValueError) as error:
        raise MalformedData(domain, "invalid signature") from error


def _signed_bytes(domain: str, data: bytes) -> bytes:
    return b"p2pmods v1 %s\0%s" % (domain.encode(), data)
