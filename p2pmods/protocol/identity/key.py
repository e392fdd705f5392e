"""A node's Ed25519 key: its node id, the text of the key file, and signatures.

What was signed for one purpose (`domain`) is not valid for another.
"""

from __future__ import annotations

import base64
import binascii
from functools import lru_cache
from typing import Final

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from p2pmods.errors import MalformedData, printable

SEED_SIZE: Final = 32  # bytes, RFC 8032
PUBLIC_SIZE: Final = 32  # bytes
NODE_ID_SIZE: Final = 52  # characters
REMEMBERED: Final = 4096  # ids and checked records: the same few come with nearly every message
_HEADER: Final = "p2pmods-ed25519-seed-v1:"


def node_id(key: Ed25519PrivateKey) -> str:
    """Unpadded lower-case base32 of the public key: 52 characters, which fit a DNS label."""
    return id_of_public(public_bytes(key))


def public_bytes(key: Ed25519PrivateKey) -> bytes:
    return key.public_key().public_bytes(Encoding.Raw, PublicFormat.Raw)


@lru_cache(REMEMBERED)
def id_of_public(public: bytes) -> str:
    """The node id of a public key of 32 bytes."""
    if len(public) != PUBLIC_SIZE:
        raise ValueError(f"public key must be {PUBLIC_SIZE} bytes, not {len(public)}")
    return base64.b32encode(public).decode("ascii").rstrip("=").lower()


@lru_cache(REMEMBERED)
def public_of_id(text: str) -> bytes:
    """The public key of a node id. Raises MalformedData for anything but a valid node id."""
    try:
        public = base64.b32decode(f"{text.upper()}====") if len(text) == NODE_ID_SIZE else b""
    except (binascii.Error, ValueError):
        public = b""
    if len(public) != PUBLIC_SIZE or id_of_public(public) != text:
        raise MalformedData("node id", f"{printable(text, 80)!r} is not a valid node ID")
    return public


def format_key(seed: bytes) -> bytes:
    """The text of `identity.key` for a secret seed of 32 random bytes."""
    if len(seed) != SEED_SIZE:
        raise ValueError(f"key seed must be {SEED_SIZE} bytes, not {len(seed)}")
    return f"{_HEADER}{seed.hex()}{_checksum(seed)}\n".encode()


def parse_key(data: bytes) -> Ed25519PrivateKey:
    """The key in the text of `identity.key`. Raises MalformedData when a single bit was changed."""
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
    """Four bytes of the public key: without them a damaged seed would silently be another node."""
    return public_bytes(Ed25519PrivateKey.from_private_bytes(seed))[:4].hex()


SIGNATURE_SIZE: Final = 64  # bytes, RFC 8032


def sign(key: Ed25519PrivateKey, domain: str, data: bytes) -> bytes:
    """A signature of 64 bytes. `domain` says what `data` is, such as "node record"."""
    return key.sign(_signed(domain, data))


def check_signature(public_key: bytes, domain: str, data: bytes, signature: bytes) -> None:
    """Raises MalformedData unless the owner of the 32-byte `public_key` signed `data` as a `domain`."""
    try:
        Ed25519PublicKey.from_public_bytes(public_key).verify(signature, _signed(domain, data))
    except (InvalidSignature, ValueError) as error:
        raise MalformedData(domain, "invalid signature") from error


def _signed(domain: str, data: bytes) -> bytes:
    return b"p2pmods v1 %s\0%s" % (domain.encode(), data)
