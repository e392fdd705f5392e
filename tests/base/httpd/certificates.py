"""A certificate authority for servers on localhost, and a client context that trusts it."""

from __future__ import annotations

import ssl
from typing import TYPE_CHECKING, Any

import trustme

if TYPE_CHECKING:
    from pathlib import Path

CA = trustme.CA()


def issue(directory: Path, **options: Any) -> tuple[Path, Path]:
    """Write a new certificate for localhost and its key, and return both files."""
    issued, cert, key = CA.issue_cert("localhost", "127.0.0.1", **options), directory / "cert", directory / "key"
    issued.cert_chain_pems[0].write_to_path(cert)
    issued.private_key_pem.write_to_path(key)
    return cert, key


def client_context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    CA.configure_trust(context)
    return context
