"""The TLS context for upstream connections, which trusts the same root certificates as the `go` command."""

from __future__ import annotations

import os
import re
import ssl
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

import truststore

from p2pmods.base.system.files import read_regular
from p2pmods.go.gocmd.run_go import go_release
from p2pmods.protocol.wire.tls import reject_truncation

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

MAX_BUNDLE_SIZE: Final = 16 << 20  # bytes read from one file; a typical system bundle has about 220 kB

# The first Go release that reads SSL_CERT_FILE and SSL_CERT_DIR on macOS and Windows too.
_FIRST_GO_WITH_CERT_ENV: Final = (1, 27)

# Like loadSystemRoots in crypto/x509, use the first of these files that can be read, and all the directories.
_SYSTEM_FILES: Final = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
)
_SYSTEM_DIRECTORIES: Final = ("/etc/ssl/certs", "/etc/pki/tls/certs")

# Python's default ciphers, plus what crypto/tls also accepts from old servers: HMAC-SHA1 and 1024-bit RSA keys.
_CIPHERS: Final = "@SECLEVEL=1:ECDH+AESGCM:ECDH+CHACHA20:ECDH+AES:DHE+AES:!aNULL:!eNULL:!aDSS:!AESCCM"
# Accept servers without RFC 5746; the ssl module defines this from Python 3.12.
_OP_LEGACY_SERVER_CONNECT: Final = 0x4

_CERTIFICATE: Final = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----")


def client_context(environ: Mapping[str, str], alpn: Sequence[str]) -> ssl.SSLContext:
    """Return a context that verifies servers. Raises OSError if certificates exist but none can be read."""
    locations = cert_locations(environ)
    context: ssl.SSLContext
    if sys.platform in ("win32", "darwin") and not any(locations):
        context = truststore.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    else:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.hostname_checks_common_name = False
        # As in Go, every certificate in the pool is a trust anchor.
        context.verify_flags |= ssl.VerifyFlags.VERIFY_X509_PARTIAL_CHAIN
        _load_roots(context, _read_roots(*locations))
    reject_truncation(context)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers(_CIPHERS)
    context.options |= _OP_LEGACY_SERVER_CONNECT
    context.set_alpn_protocols(list(alpn))
    return context


def cert_locations(environ: Mapping[str, str], platform: str = sys.platform) -> tuple[str, str]:
    """Return SSL_CERT_FILE and SSL_CERT_DIR, or empty strings if the installed `go` command ignores them."""
    locations = environ.get("SSL_CERT_FILE", ""), environ.get("SSL_CERT_DIR", "")
    if any(locations) and platform in ("win32", "darwin") and go_release(environ) < _FIRST_GO_WITH_CERT_ENV:
        return "", ""
    return locations


def _read_roots(file: str, directories: str) -> list[bytes]:
    """Return all root certificates in PEM format, without duplicates. Missing files are skipped."""
    found: dict[bytes, None] = {}
    failure: OSError | None = None
    for name in [file] if file else _SYSTEM_FILES:
        try:
            found.update(_read_certificates(Path(name)))
            break
        except FileNotFoundError:
            continue
        except OSError as error:
            failure = failure or error
    for name in directories.split(os.pathsep) if directories else _SYSTEM_DIRECTORIES:
        try:
            entries = sorted(path for path in Path(name).iterdir() if not _is_same_dir_symlink(path))  # as in Go
        except FileNotFoundError:
            continue
        except OSError as error:
            failure = failure or error
            continue
        for entry in entries:
            try:
                found.update(_read_certificates(entry))
            except OSError:  # as in Go, unreadable files in a directory are ignored
                continue
    if failure is not None and not found:
        raise failure
    return list(found)


def _is_same_dir_symlink(path: Path) -> bool:
    """Return whether `path` is a symbolic link within its directory. Many systems have one for each certificate."""
    try:
        return path.is_symlink() and path.readlink().parent == Path()
    except OSError:
        return False


def _read_certificates(path: Path) -> dict[bytes, None]:
    return dict.fromkeys(_CERTIFICATE.findall(read_regular(path, MAX_BUNDLE_SIZE)))


def _load_roots(context: ssl.SSLContext, roots: Sequence[bytes]) -> None:
    """Load all certificates at once. If that fails, load them one by one and skip the invalid ones."""
    try:
        if roots:
            context.load_verify_locations(cadata=b"\n".join(roots).decode("latin-1"))
    except (ssl.SSLError, ValueError):
        if len(roots) > 1:
            for root in roots:
                _load_roots(context, [root])
