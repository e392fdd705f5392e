"""Tests that a link requires TLS 1.3 between two members of the swarm."""

from __future__ import annotations

import ssl
from typing import TYPE_CHECKING

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.base.errors import PeerError
from p2pmods.mesh.links.tls_sockets import TlsContexts, peer_node_id, tls_contexts
from p2pmods.protocol.identity.key import node_id
from p2pmods.protocol.identity.swarm import Swarm
from p2pmods.protocol.wire.tls import TlsMachine

if TYPE_CHECKING:
    from pathlib import Path

ANN = Ed25519PrivateKey.from_private_bytes(bytes(32))
BOB = Ed25519PrivateKey.from_private_bytes(bytes([1]) * 32)
OFFICE = Swarm("office", bytes(32))


@pytest.fixture
def ann(tmp_path: Path) -> TlsContexts:
    return tls_contexts(OFFICE, ANN, tmp_path)


@pytest.fixture
def bob(tmp_path: Path) -> TlsContexts:
    return tls_contexts(OFFICE, BOB, tmp_path)


def handshake(client: ssl.SSLContext, server: ssl.SSLContext) -> tuple[TlsMachine, TlsMachine]:
    """Perform a handshake and return both ends. Raise ssl.SSLError on failure."""
    ends = dialer, acceptor = TlsMachine(client), TlsMachine(server, server_side=True)
    is_done = False
    while not is_done:
        is_done = dialer.handshake()
        acceptor.receive(dialer.to_send())
        is_done &= acceptor.handshake()
        dialer.receive(acceptor.to_send())
    return ends


def test_members_authenticate_by_key(ann: TlsContexts, bob: TlsContexts) -> None:
    client, server = handshake(ann.client, bob.server)
    assert client.object.version() == "TLSv1.3"
    assert (peer_node_id(client.object, "there"), peer_node_id(server.object, "there")) == (
        node_id(BOB),
        node_id(ANN),
    )


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_older_tls_is_refused_on_both_sides(ann: TlsContexts, bob: TlsContexts) -> None:
    for old in (bob.client, bob.server):
        old.minimum_version = old.maximum_version = ssl.TLSVersion.TLSv1_2
    for client, server in ((bob.client, ann.server), (ann.client, bob.server)):
        with pytest.raises(ssl.SSLError, match=r"(?i)protocol|version"):
            handshake(client, server)


def test_missing_certificate_is_refused(ann: TlsContexts) -> None:
    anonymous = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    anonymous.check_hostname = False
    anonymous.verify_mode = ssl.CERT_NONE
    client, server = TlsMachine(anonymous), TlsMachine(ann.server, server_side=True)
    client.handshake()
    server.receive(client.to_send())
    server.handshake()
    client.receive(server.to_send())
    assert client.handshake(), "in TLS 1.3 the client is told afterwards"
    server.receive(client.to_send())
    with pytest.raises(ssl.SSLError, match="PEER_DID_NOT_RETURN_A_CERTIFICATE"):
        server.handshake()


def test_wrong_alpn_is_rejected(ann: TlsContexts, bob: TlsContexts) -> None:
    bob.server.set_alpn_protocols(["http/1.1"])
    client, _ = handshake(ann.client, bob.server)
    with pytest.raises(PeerError, match="incompatible protocol"):
        peer_node_id(client.object, "there")
