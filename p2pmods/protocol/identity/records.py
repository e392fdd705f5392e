"""Node records: a node's addresses and flags, signed by that node so that others can forward them unchanged.

The flags give the node's role and rank. `roles/machine.py` explains directors, leaves and crowd mode.
"""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData
from p2pmods.base.util.addresses import join_host_port
from p2pmods.protocol.identity.key import (
    CACHE_SIZE,
    PUBLIC_SIZE,
    SIGNATURE_SIZE,
    check_signature,
    id_from_public_key,
    public_bytes,
    sign,
)
from p2pmods.protocol.wire.codec import MAX_INT, at_most, between, checked, decode_part, encode_part, part, size

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

SESSION_SIZE: Final = 8  # bytes
MAX_ENDPOINTS: Final = 8
MAX_RECORD: Final = 640  # bytes in a signed record, so that a Ping with one record fits in a datagram

DIRECTOR: Final = 1  # the node is a director: another node has reached it at its address
SEED: Final = 2  # `p2pmods up --seed`: always on, with spare disk space
WIRED: Final = 4  # on a wired network
MAINS: Final = 8  # on mains power, not on battery
LONG_UP: Final = 16  # on this network for at least an hour
SERVES_LEAVES: Final = 32  # implements crowd mode, in which a director acts for its leaves
# Why the node is not uploading. These are set only in a team.
PAUSED: Final = 64
METERED: Final = 128
LOW_BATTERY: Final = 256
SPARED: Final = 512  # with LOW_BATTERY: it still serves a command that has no other source

_DOMAIN: Final = "node record"


def _check_host(name: str, host: str) -> None:
    """Validate that `host` is a unicast IP address in canonical form.

    Link-local IPv6 addresses are rejected, because their meaning depends on the interface.
    """
    at_most(39)(name, host)
    address = ipaddress.ip_address(host)
    link_local = address.version == 6 and address.is_link_local
    if str(address) != host or "%" in host or address.is_unspecified or address.is_multicast or link_local:
        raise ValueError("not a dialable address")


@part
class Endpoint:
    """An IP address and port at which a node listens."""

    host: str = checked(_check_host)
    port: int = checked(between(1, 65535))

    def __str__(self) -> str:
        return join_host_port(self.host, self.port)


@part
class NodeRecord:
    """A node's description of itself.

    `session` identifies one run of the node's process. `incarnation` is the record's version: the highest one is
    current.
    """

    public_key: bytes = checked(size(PUBLIC_SIZE))
    session: bytes = checked(size(SESSION_SIZE))
    incarnation: int = checked(between(0, MAX_INT))
    endpoints: tuple[Endpoint, ...] = checked(at_most(MAX_ENDPOINTS))
    flags: int = checked(between(0, 0xFFFF))

    @property
    def node_id(self) -> str:
        return id_from_public_key(self.public_key)

    @property
    def is_director(self) -> bool:
        return bool(self.flags & DIRECTOR)


@part
class _SignedEnvelope:
    """The wire form of a signed record."""

    record: bytes = checked(at_most(MAX_RECORD))
    signature: bytes = checked(size(SIGNATURE_SIZE))


@dataclass(frozen=True, slots=True)
class SignedRecord:
    """A record whose signature has been verified, with the signed bytes (`raw`) for forwarding."""

    raw: bytes
    record: NodeRecord


def sign_record(record: NodeRecord, key: Ed25519PrivateKey) -> SignedRecord:
    """Sign `record`. Raises ValueError if `key` is not that of the node it describes, or if it is too large."""
    if record.public_key != public_bytes(key):
        raise ValueError("a node record must be signed with that node's key")
    data = encode_part(record)
    raw = encode_part(_SignedEnvelope(data, sign(key, _DOMAIN, data)))
    if len(raw) > MAX_RECORD:
        raise ValueError(f"node record too large: {len(raw)} bytes, more than {MAX_RECORD}")
    return SignedRecord(raw, record)


@lru_cache(CACHE_SIZE)
def open_record(raw: bytes) -> SignedRecord:
    """Decode and verify a signed record. Raises MalformedData if it is malformed or not signed by its own node."""
    if len(raw) > MAX_RECORD:
        raise MalformedData("node record", f"too large: {len(raw)} bytes, more than {MAX_RECORD}")
    signed = decode_part(_SignedEnvelope, raw)
    record = decode_part(NodeRecord, signed.record)
    check_signature(record.public_key, _DOMAIN, signed.record, signed.signature)
    return SignedRecord(raw, record)
