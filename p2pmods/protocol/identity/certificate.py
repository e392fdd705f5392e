"""Issues the TLS certificates that authenticate links, and reads a peer's node ID from its certificate.

The key of a swarm's certificate authority (CA) is derived from the swarm's secret. Every member can therefore sign
its own certificate, and standard TLS verification rejects everyone else. That certificate contains the node's own
public key, which identifies the node.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.identity.key import id_from_public_key, node_id

if TYPE_CHECKING:
    from p2pmods.protocol.identity.swarm import Swarm

# Certificates never expire, because laptop clocks are often wrong and a new secret replaces them all anyway. RFC 5280
# defines 9999-12-31 as "no expiry".
_NOT_BEFORE: Final = datetime(1970, 1, 1, tzinfo=UTC)
_NOT_AFTER: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
MAX_CERTIFICATE: Final = 4 << 10  # bytes in a leaf certificate; a normal one has about 400


@dataclass(frozen=True, slots=True)
class Certificate:
    """A node's certificate, its private key, and the CA certificate that it is signed by and trusts, all in PEM."""

    chain_pem: bytes
    key_pem: bytes = field(repr=False)
    ca_pem: bytes


def issue_certificate(swarm: Swarm, key: Ed25519PrivateKey) -> Certificate:
    """Issue a certificate that makes the node with this `key` a member of `swarm`."""
    ca_key = Ed25519PrivateKey.from_private_bytes(swarm.ca_seed)
    # The CA's name contains its public key, so that the certificates of different swarms have different issuers.
    issuer = _name(f"p2pmods {node_id(ca_key)}")
    ca = (
        _builder(issuer, issuer, ca_key.public_key())
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(signs_certificates=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(ca_key.public_key()), critical=False)
        .sign(ca_key, None)
    )
    server_and_client = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
    leaf = (
        _builder(_name(node_id(key)), issuer, key.public_key())
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(signs_certificates=False), critical=True)
        .add_extension(server_and_client, critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), critical=False)
        .sign(ca_key, None)
    )
    key_pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return Certificate(leaf.public_bytes(Encoding.PEM), key_pem, ca.public_bytes(Encoding.PEM))


def node_id_from_certificate(certificate: bytes) -> str:
    """Return the node ID in a peer's DER-encoded leaf certificate, which TLS has verified. Raises MalformedData."""
    if len(certificate) > MAX_CERTIFICATE:
        raise MalformedData("certificate", f"too large: {len(certificate)} bytes, more than {MAX_CERTIFICATE}")
    try:
        public = x509.load_der_x509_certificate(certificate).public_key()
    except (ValueError, TypeError, x509.InvalidVersion) as error:
        raise MalformedData("certificate", "invalid X.509 data") from error
    if not isinstance(public, Ed25519PublicKey):
        raise MalformedData("certificate", "not an Ed25519 key")
    return id_from_public_key(public.public_bytes(Encoding.Raw, PublicFormat.Raw))


def _builder(subject: x509.Name, issuer: x509.Name, public: Ed25519PublicKey) -> x509.CertificateBuilder:
    raw = public.public_bytes(Encoding.Raw, PublicFormat.Raw)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public)
        .serial_number(int.from_bytes(raw[:8], "big") >> 1 | 1)
        .not_valid_before(_NOT_BEFORE)
        .not_valid_after(_NOT_AFTER)
    )


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=False,
        encipher_only=False,
        decipher_only=False,
    )
