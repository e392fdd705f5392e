"""Tests that standard TLS verification of node certificates admits only members of the swarm."""

from __future__ import annotations

import ssl
from datetime import UTC, datetime
from typing import TYPE_CHECKING

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.identity.certificate import (
    MAX_CERTIFICATE,
    Certificate,
    issue_certificate,
    node_id_from_certificate,
)
from p2pmods.protocol.identity.key import node_id
from p2pmods.protocol.identity.swarm import PUBLIC, Swarm

if TYPE_CHECKING:
    from pathlib import Path

ANN = Ed25519PrivateKey.from_private_bytes(bytes(32))
BOB = Ed25519PrivateKey.from_private_bytes(bytes([1]) * 32)
OFFICE = Swarm("office", bytes(32))


def context(kind: ssl._SSLMethod, certificate: Certificate, directory: Path) -> ssl.SSLContext:
    result = ssl.SSLContext(kind)
    result.check_hostname = False
    result.verify_mode = ssl.CERT_REQUIRED
    result.minimum_version = ssl.TLSVersion.TLSv1_3
    result.load_verify_locations(cadata=certificate.ca_pem.decode())
    path = directory / "pair.pem"
    path.write_bytes(certificate.key_pem + certificate.chain_pem)
    result.load_cert_chain(path)
    return result


def handshake(client: ssl.SSLContext, server: ssl.SSLContext) -> tuple[str, str]:
    """Run a handshake, and return the node IDs that the client and the server see. Raises ssl.SSLError."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = (client.wrap_bio(down, up), server.wrap_bio(up, down, server_side=True))
    waiting = list(ends)
    while waiting:
        for end in list(waiting):
            try:
                end.do_handshake()
                waiting.remove(end)
            except ssl.SSLWantReadError:
                continue
    seen = [end.getpeercert(binary_form=True) for end in ends]
    assert seen[0]
    assert seen[1]
    return node_id_from_certificate(seen[0]), node_id_from_certificate(seen[1])


def test_two_members_see_each_others_node_ids(tmp_path: Path) -> None:
    client = context(ssl.PROTOCOL_TLS_CLIENT, issue_certificate(OFFICE, ANN), tmp_path)
    server = context(ssl.PROTOCOL_TLS_SERVER, issue_certificate(OFFICE, BOB), tmp_path)
    assert handshake(client, server) == (node_id(BOB), node_id(ANN))


@pytest.mark.parametrize(
    "other", [PUBLIC, Swarm("office", bytes([9]) * 32), Swarm("lab", bytes(32))], ids=lambda s: s.name
)
def test_a_member_of_another_swarm_is_refused_on_both_sides(other: Swarm, tmp_path: Path) -> None:
    members = issue_certificate(OFFICE, ANN), issue_certificate(OFFICE, BOB)
    outsider = issue_certificate(other, BOB)
    for client, server in ((members[0], outsider), (outsider, members[1])):
        with pytest.raises(ssl.SSLError):
            handshake(
                context(ssl.PROTOCOL_TLS_CLIENT, client, tmp_path), context(ssl.PROTOCOL_TLS_SERVER, server, tmp_path)
            )


def test_a_leaf_cannot_sign_for_others(tmp_path: Path) -> None:
    ann = issue_certificate(OFFICE, ANN)
    as_authority = Certificate(
        issue_certificate(OFFICE, BOB).chain_pem, issue_certificate(OFFICE, BOB).key_pem, ann.chain_pem
    )
    with pytest.raises(ssl.SSLError):
        handshake(
            context(ssl.PROTOCOL_TLS_CLIENT, as_authority, tmp_path),
            context(ssl.PROTOCOL_TLS_SERVER, issue_certificate(OFFICE, BOB), tmp_path),
        )


@pytest.mark.parametrize("data", [b"", b"\x30\x00", bytes(100)], ids=len)
def test_a_malformed_certificate_is_refused(data: bytes) -> None:
    with pytest.raises(MalformedData, match=r"invalid X\.509"):
        node_id_from_certificate(data)


def test_a_certificate_that_is_too_long_is_not_parsed() -> None:
    with pytest.raises(MalformedData, match="more than"):
        node_id_from_certificate(bytes(MAX_CERTIFICATE + 1))


def test_the_key_is_not_in_the_repr() -> None:
    assert "PRIVATE" not in repr(issue_certificate(OFFICE, ANN))


def test_a_certificate_with_another_kind_of_key_is_refused() -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "node")])
    other = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(datetime(2026, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(2036, 1, 1, tzinfo=UTC))
        .sign(key, hashes.SHA256())
    )
    with pytest.raises(MalformedData, match="Ed25519"):
        node_id_from_certificate(other.public_bytes(Encoding.DER))
