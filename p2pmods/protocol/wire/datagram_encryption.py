"""Encrypts and authenticates datagrams with ChaCha20-Poly1305, so that only swarm members can read or write them."""

from __future__ import annotations

from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from p2pmods.base.errors import MalformedData

MAX_DATAGRAM: Final = 1200  # bytes after encryption; every IPv6 path carries this without fragmentation
NONCE_SIZE: Final = 12  # random bytes (RFC 8439)
MAGIC: Final = b"p2p\x01"  # the last byte is the version
OVERHEAD: Final = len(MAGIC) + NONCE_SIZE + 16
MAX_PLAIN: Final = MAX_DATAGRAM - OVERHEAD


def seal(key: bytes, plain: bytes, nonce: bytes) -> bytes:
    """Encrypt `plain`, which has at most MAX_PLAIN bytes. `nonce` must be 12 random bytes that are never reused."""
    if len(plain) > MAX_PLAIN:
        raise ValueError(f"datagram too large: {len(plain)} bytes, more than {MAX_PLAIN}")
    return MAGIC + nonce + ChaCha20Poly1305(key).encrypt(nonce, plain, MAGIC)


def unseal(key: bytes, sealed: bytes) -> bytes:
    """Decrypt a datagram. Raises MalformedData for a wrong length or version, or if it was not sealed with `key`."""
    if not OVERHEAD <= len(sealed) <= MAX_DATAGRAM:
        raise MalformedData("datagram", f"invalid length of {len(sealed)} bytes")
    if not sealed.startswith(MAGIC):
        raise MalformedData("datagram", "unknown protocol or version")
    nonce = sealed[len(MAGIC) : len(MAGIC) + NONCE_SIZE]
    try:
        return ChaCha20Poly1305(key).decrypt(nonce, sealed[len(MAGIC) + NONCE_SIZE :], MAGIC)
    except InvalidTag as error:
        raise MalformedData("datagram", "not encrypted with this swarm's key") from error
