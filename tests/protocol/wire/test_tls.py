"""A cut TLS connection is reported as an error, with every release of Python and OpenSSL."""

from __future__ import annotations

import ssl
from typing import TYPE_CHECKING, Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.mesh.links import sockets as mesh_tls
from p2pmods.protocol.identity.swarm import PUBLIC
from p2pmods.protocol.wire.tls import TlsMachine
from p2pmods.upstream.net import tls as upstream_tls

if TYPE_CHECKING:
    from pathlib import Path

CUT_IS_END = getattr(ssl, "OP_IGNORE_UNEXPECTED_EOF", 0)

pytestmark = pytest.mark.skipif(not CUT_IS_END, reason="an OpenSSL that never takes a cut for an end")


class LenientSsl:
    """The module, in a Python whose contexts take a cut for an end by default, as in Debian 12."""

    def __getattr__(self, name: str) -> Any:
        return getattr(ssl, name)

    def SSLContext(self, protocol: int) -> ssl.SSLContext:
        made = ssl.SSLContext(protocol)
        made.options |= CUT_IS_END
        return made


@pytest.fixture(autouse=True)
def lenient_python(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (mesh_tls, upstream_tls):
        monkeypatch.setattr(module, "ssl", LenientSsl())


def test_links_report_a_cut(tmp_path: Path) -> None:
    made = mesh_tls.contexts(PUBLIC, Ed25519PrivateKey.generate(), tmp_path)
    assert not made.server.options & CUT_IS_END
    assert not made.client.options & CUT_IS_END


def test_upstream_connections_report_a_cut(tmp_path: Path) -> None:
    context = upstream_tls.client_context({"SSL_CERT_DIR": str(tmp_path)}, ["http/1.1"])
    assert not context.options & CUT_IS_END


def test_connections_with_the_systems_authorities_report_a_cut() -> None:
    assert not upstream_tls.client_context({}, ["http/1.1"]).options & CUT_IS_END


class CutObject:
    """A connection that was cut, in a Python that does not raise SSLEOFError for that."""

    def _cut(self, *_: object) -> None:
        error = ssl.SSLError(1, "unexpected eof while reading")
        error.reason = "UNEXPECTED_EOF_WHILE_READING"
        raise error

    do_handshake = read = _cut


def test_a_cut_raises_the_same_error_in_every_python() -> None:
    machine = TlsMachine(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), server_hostname="example.org")
    machine.object = CutObject()  # type: ignore[assignment]
    with pytest.raises(ssl.SSLEOFError):
        machine.handshake()
    with pytest.raises(ssl.SSLEOFError):
        machine.decrypt_into(memoryview(bytearray(10)))
