"""The faults and attacks that scenarios inject."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.protocol.directory.messages import MAX_DELTAS, Claim, LeafAdvert
from p2pmods.protocol.identity.key import public_bytes
from p2pmods.protocol.identity.records import DIRECTOR, SERVES_LEAVES, Endpoint, NodeRecord, sign_record
from p2pmods.protocol.membership.messages import Gossip, News
from p2pmods.protocol.wire.codec import encode
from p2pmods.protocol.wire.datagram_encryption import NONCE_SIZE, seal
from simulations.virtual.mesh_node import DATAGRAM_KEY, MeshNode

if TYPE_CHECKING:
    from simulations.virtual.mesh_cluster import MeshCluster

FAKE_DIRECTORS: Final = 1000  # Fabricated directors, each claiming to be as well connected as the attacker.
FAKE_ADVERTS: Final = 100  # Full adverts. More than a leaf is allowed.
FLOOD_INTERVAL: Final = 0.05  # Seconds between messages.


class ForgetfulNode(MeshNode):
    """A node with an injected bug: as a home, it forgets each lease as soon as it has granted it."""

    def _handle_request(self, peer: str, message: object, call: int, now: float) -> None:
        super()._handle_request(peer, message, call, now)
        if isinstance(message, Claim) and (lease := self.home.find_lease(self._cluster.key_of(message.module))):
            lease.renewed_at = now - 60


def flood(cluster: MeshCluster, attacker: str) -> None:
    """Make `attacker` flood the directors with fabricated directors, and with files that it does not have."""
    network, node = cluster.network, cluster.node(attacker)
    directors = sorted(node.roles.view.directors - {attacker})
    for number in range(FAKE_DIRECTORS):
        key = Ed25519PrivateKey.from_private_bytes(network.rng.randbytes(32))
        endpoint = Endpoint(f"172.16.{number >> 8}.{number & 255}", 7000)
        record = NodeRecord(public_bytes(key), bytes(8), 1, (endpoint,), DIRECTOR | SERVES_LEAVES | node.member.flags)
        data = seal(DATAGRAM_KEY, encode(Gossip(News((sign_record(record, key).raw,)))), bytes(NONCE_SIZE))
        to = network.nodes[network.rng.choice(directors)].address
        network.at(
            network.now + number * FLOOD_INTERVAL,
            partial(network.inject, data, to, sender=network.nodes[attacker].address),
        )
    for number in range(FAKE_ADVERTS):
        added = tuple([cluster.zips.holding(network.rng.randbytes(16)) for _ in range(MAX_DELTAS)])
        advert = LeafAdvert(b"flooding", number, not number, node.member.record, added, ())
        network.at(
            network.now + number * FLOOD_INTERVAL, partial(_send_advert, cluster, attacker, directors[0], advert)
        )


def _send_advert(cluster: MeshCluster, attacker: str, director: str, advert: LeafAdvert) -> None:
    cluster.network.touch(attacker, lambda _, now: cluster.node(attacker).send(director, advert, now=now))
