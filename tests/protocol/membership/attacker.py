"""A simulated attacker that knows the swarm's secret, as everyone does in the public swarm."""

from __future__ import annotations

import hashlib
from functools import cache
from random import Random
from typing import TYPE_CHECKING, Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.protocol.identity.key import public_bytes, public_key_from_id
from p2pmods.protocol.identity.records import DIRECTOR, Endpoint, NodeRecord, SignedRecord, sign_record
from p2pmods.protocol.membership.messages import Accusation, Gossip, News, Ping, accuse
from p2pmods.protocol.wire.codec import encode
from p2pmods.protocol.wire.datagram_encryption import seal

if TYPE_CHECKING:
    from p2pmods.protocol.membership.actions import Address
    from simulations.virtual.membership_cluster import MembershipCluster

ATTACKER_ADDRESS: Address = ("192.0.2.66", 6666)


@cache
def key_number(number: int) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(hashlib.sha256(f"attacker {number}".encode()).digest())


@cache
def make_record(
    key: Ed25519PrivateKey, host: str = "192.0.2.66", incarnation: int = 1, flags: int = DIRECTOR
) -> SignedRecord:
    return sign_record(NodeRecord(public_bytes(key), bytes(8), incarnation, (Endpoint(host, 6666),), flags), key)


class Attacker:
    """Injects arbitrary messages, from any address, into a simulated cluster."""

    def __init__(self, cluster: MembershipCluster) -> None:
        self.cluster = cluster
        self.key = key_number(0)
        self.rng = Random(66)

    def seal(self, plain: bytes) -> bytes:
        return seal(self.cluster.datagram_key, plain, self.rng.randbytes(12))

    def send(self, to: str, message: Any, sender: Address = ATTACKER_ADDRESS) -> int:
        """Send a message, and return the size of the datagram."""
        return self.send_plain(to, encode(message), sender)

    def send_plain(self, to: str, plain: bytes, sender: Address = ATTACKER_ADDRESS) -> int:
        data = self.seal(plain)
        self.cluster.network.inject(data, self.cluster.network.nodes[to].address, sender=sender)
        return len(data)

    def gossip(
        self, to: str, *records: bytes, accusations: tuple[Accusation, ...] = (), sender: Address = ATTACKER_ADDRESS
    ) -> None:
        self.send(to, Gossip(News(records, accusations)), sender)

    def ping(self, to: str, *records: bytes, sender: Address = ATTACKER_ADDRESS, padding: bytes = b"") -> int:
        return self.send(to, self._make_ping(to, records, padding), sender)

    def sealed_ping(self, to: str) -> bytes:
        """Return a datagram that can be injected many times."""
        return self.seal(encode(self._make_ping(to)))

    def _make_ping(self, to: str, records: tuple[bytes, ...] = (), padding: bytes = b"") -> Ping:
        target = public_key_from_id(self.cluster.id_of(to))
        return Ping(self.rng.randbytes(8), public_bytes(self.key), target, bytes(8), News(records), padding)

    def accuse(self, name: str, *, key: Ed25519PrivateKey | None = None) -> Accusation:
        """Return an accusation against the current record of `name`."""
        record = self.cluster[name].members()[self.cluster.id_of(name)].record
        return accuse(record, key or self.key)
