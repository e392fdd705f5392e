"""Node records: a node's addresses and flags, signed by itself. Other nodes pass them on unchanged."""

from __future__ import annotations

import ipaddress
from functools import lru_cache
from typing import TYPE_CHECKING, Final

import attrs

from p2pmods.errors import MalformedData
from p2pmods.protocol.identity.key import (
    PUBLIC_SIZE,
    REMEMBERED,
    SIGNATURE_SIZE,
    check_signature,
    id_of_public,
    public_bytes,
    sign,
)
from p2pmods.protocol.wire.codec import MAX_INT, at_most, between, decode_part, encode_part, part, size

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

SESSION_SIZE: Final = 8  # bytes
MAX_ENDPOINTS: Final = 8
MAX_RECORD: Final = 640  # bytes of a signed record, so that one fits a datagram beside its ping

DIRECTOR: Final = 1  # others can reach it: a node has dialled its address
SEED: Final = 2  # `p2pmods up --seed`: always on, with disk space
WIRED: Final = 4
MAINS: Final = 8  # not on battery
LONG_UP: Final = 16  # for an hour in this network
SERVES_LEAVES: Final = 32  # it knows how a crowd works: as a director it speaks for leaves

_DOMAIN: Final = "node record"


def _check_host(_: object, __: object, host: str) -> None:
    """A unicast IP address in canonical form; no link-local IPv6, which differs in meaning from link to link."""
    address = ipaddress.ip_address(host)
    link_local = address.version == 6 and address.is_link_local
    if str(address) != host or "%" in host or address.is_unspecified or address.is_multicast or link_local:
        raise ValueError("not a dialable address")


@part
class Endpoint:
    """Where a node listens: an IP address as text, and a port."""

    host: str = attrs.field(validator=[at_most(39), _check_host])
    port: int = attrs.field(validator=between(1, 65535))

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


@part
class NodeRecord:
    """A node in one session, which begins with its process. The record with the highest incarnation is valid."""

    public_key: bytes = attrs.field(validator=size(PUBLIC_SIZE))
    session: bytes = attrs.field(validator=size(SESSION_SIZE))
    incarnation: int = attrs.field(validator=between(0, MAX_INT))
    endpoints: tuple[Endpoint, ...] = attrs.field(validator=at_most(MAX_ENDPOINTS))
    flags: int = attrs.field(validator=between(0, 0xFFFF))

    @property
    def node_id(self) -> str:
        return id_of_public(self.public_key)

    @property
    def is_director(self) -> bool:
        return bool(self.flags & DIRECTOR)


@part
class _Signed:
    record: bytes = attrs.field(validator=at_most(MAX_RECORD))
    signature: bytes = attrs.field(validator=size(SIGNATURE_SIZE))


@attrs.frozen
class SignedRecord:
    """A record whose signature was checked, and its signed bytes `raw`, to pass on."""

    raw: bytes
    record: NodeRecord


def sign_record(record: NodeRecord, key: Ed25519PrivateKey) -> SignedRecord:
    """Sign `record` with the key of the node that it is about."""
    if record.public_key != public_bytes(key):
        raise ValueError("a node record must be signed with that node's key")
    data = encode_part(record)
    raw = encode_part(_Signed(data, sign(key, _DOMAIN, data)))
    if len(raw) > MAX_RECORD:
        raise ValueError(f"node record too large: {len(raw)} bytes, more than {MAX_RECORD}")
    return SignedRecord(raw, record)


@lru_cache(REMEMBERED)
def open_record(raw: bytes) -> SignedRecord:
    """The record in `raw`. Raises MalformedData when it is malformed, or not signed by its own node."""
    if len(raw) > MAX_RECORD:
        raise MalformedData("node record", f"too large: {len(raw)} bytes, more than {MAX_RECORD}")
    signed = decode_part(_Signed, raw)
    record = decode_part(NodeRecord, signed.record)
    check_signature(record.public_key, _DOMAIN, signed.record, signed.signature)
    return SignedRecord(raw, record)
