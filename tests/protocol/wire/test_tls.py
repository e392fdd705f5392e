"""Tests that a truncated TLS connection is an error with every release of Python and OpenSSL."""

from __future__ import annotations

import ssl
from typing import TYPE_CHECKING, Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.mesh.links import tls_sockets as mesh_tls
from p2pmods.protocol.identity.swarm import PUBLIC
from p2pmods.protocol.wire.tls import TlsMachine
from p2pmods.sources.upstream.net import tls as upstream_tls

if TYPE_CHECKING:
    from pathlib import Path

IGNORE_UNEXPECTED_EOF = getattr(ssl, "OP_IGNORE_UNEXPECTED_EOF", 0)

pytestmark = pytest.mark.skipif(not IGNORE_UNEXPECTED_EOF, reason="this OpenSSL never ignores an unexpected EOF")


class LenientSsl:
    """Stands in for the `ssl` module of a Python that ignores an unexpected EOF by default, as in Debian 12."""

    def __getattr__(self, name: str) -> Any:
        return getattr(ssl, name)

    def SSLContext(self, protocol: int) -> ssl.SSLContext:
        context = ssl.SSLContext(protocol)
        context.options |= IGNORE_UNEXPECTED_EOF
        return context


@pytest.fixture(autouse=True)
def lenient_python(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (mesh_tls, upstream_tls):
        monkeypatch.setattr(module, "ssl", LenientSsl())


def test_links_detect_truncation(tmp_path: Path) -> None:
    contexts = mesh_tls.tls_contexts(PUBLIC, Ed25519PrivateKey.generate(), tmp_path)
    assert not contexts.server.options & IGNORE_UNEXPECTED_EOF
    assert not contexts.client.options & IGNORE_UNEXPECTED_EOF


def test_upstream_connections_detect_truncation(tmp_path: Path) -> None:
    context = upstream_tls.client_context({"SSL_CERT_DIR": str(tmp_path)}, ["http/1.1"])
    assert not context.options & IGNORE_UNEXPECTED_EOF


def test_connections_with_the_system_trust_store_detect_truncation() -> None:
    assert not upstream_tls.client_context({}, ["http/1.1"]).options & IGNORE_UNEXPECTED_EOF


class TruncatedConnection:
    """A truncated connection, in a Python that does not raise SSLEOFError for it."""

    def _raise_eof(self, *_: object) -> None:
        error = ssl.SSLError(1, "unexpected eof while reading")
        error.reason = "UNEXPECTED_EOF_WHILE_READING"
        raise error

    do_handshake = read = _raise_eof


def test_truncation_raises_the_same_error_in_every_python() -> None:
    machine = TlsMachine(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), server_hostname="example.org")
    machine.object = TruncatedConnection()  # type: ignore[assignment]
    machine.receive(b"")
    with pytest.raises(ssl.SSLEOFError):
        machine.handshake()
    with pytest.raises(ssl.SSLEOFError):
        machine.decrypt_into(memoryview(bytearray(10)))
